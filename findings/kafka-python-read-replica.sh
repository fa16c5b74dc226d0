#!/usr/bin/env bash
# kafka-python 3.0.13: a consumer with `client_rack` returns to the leader after each answer of its follower.
#
# Guess:  the leader names a preferred read replica once. The consumer then fetches from that follower
#         until `metadata_max_age_ms` has passed, which is five minutes.
# Result: its fetches alternate between the leader and the follower.
# Reason: only leaders name a replica, so a follower answers -1. The client takes that for "forget it".
# Hits:   consumers that read in their zone. Each fetch costs a further round trip to another zone.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check kafka-python==3.0.13 confluent-kafka==2.16.2
"$folder/venv/bin/python" - <<'PYTHON'
import time
from ctypes import CDLL, byref, c_char_p, c_size_t, c_void_p, POINTER

import confluent_kafka  # Only for the brokers that librdkafka brings for tests.
from kafka import KafkaConsumer, TopicPartition

library = CDLL(next(line.split()[-1] for line in open("/proc/self/maps") if "librdkafka" in line))


def call(name, *arguments, returns=c_void_p):
    function = getattr(library, "rd_kafka_" + name)
    function.restype = returns
    return function(*arguments)


cluster = c_void_p(call("mock_cluster_new", c_void_p(call("new", 0, None, None, 0)), 2))
call("mock_topic_create", cluster, b"orders", 1, 2)
call("mock_partition_set_leader", cluster, b"orders", 0, 1)
call("mock_partition_set_follower", cluster, b"orders", 0, 2)
call("mock_start_request_tracking", cluster)
servers = call("mock_cluster_bootstraps", cluster, returns=c_char_p).decode()

consumer = KafkaConsumer(bootstrap_servers=servers.split(","), client_rack="b", api_version=(2, 3))
consumer.assign([TopicPartition("orders", 0)])
consumer.seek(TopicPartition("orders", 0), 0)
fetches, deadline = [], time.monotonic() + 60
while len(fetches) < 6 and time.monotonic() < deadline:
    consumer.poll(200)
    count = c_size_t()
    found = call("mock_get_requests", cluster, byref(count), returns=POINTER(c_void_p))
    requests = [c_void_p(found[place]) for place in range(count.value)]
    fetches = [call("mock_request_id", one) for one in requests if call("mock_request_api_key", one) == 1]
consumer.close()
print(f"broker 1 leads, broker 2 follows; the fetches went to {fetches[:6]}")
assert fetches[:6] == [1, 2, 1, 2, 1, 2], "the behaviour has changed"
PYTHON
