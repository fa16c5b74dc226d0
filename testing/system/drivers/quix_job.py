"""Counts the records of the topic `events` by key. Arguments: the servers, and the folder of the state."""

import sys

from quixstreams import Application

servers, folder = sys.argv[1:]
application = Application(
    servers,
    consumer_group="counter",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    commit_interval=0.2,
    state_dir=folder,
    consumer_extra_config={"session.timeout.ms": 6_000, "heartbeat.interval.ms": 500},
    # With the same id, a new run aborts the transaction of the former one, and need not wait for its timeout.
    producer_extra_config={"transactional.id": "job"},
)


def count(_value, key, _timestamp, _headers, state):
    state.set("count", state.get("count", 0) + 1)
    return f"{key} {state.get('count')}"


events = application.topic("events", key_deserializer="str", value_deserializer="bytes")
counts = application.topic("counts", key_serializer="str", value_serializer="str")
application.dataframe(events).apply(count, stateful=True, metadata=True).to_topic(counts)
application.run()
