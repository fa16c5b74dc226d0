"""Driver for the share consumer of confluent-kafka. `serve.py` describes the commands."""

import sys

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer
from serve import POLL_MS, SECONDS_MAX, decode, serve


class Client:
    def __init__(self):
        self.consumers = []
        # The records of each worker's last `lock`.
        self.held = {}

    def share(self, group, topic, records_max, record_limit):
        assert not record_limit, "librdkafka has no record limit"
        settings = {"group.id": group, "share.acknowledgement.mode": "explicit", "max.poll.records": records_max}
        self.consumers.append(ShareConsumer({"bootstrap.servers": sys.argv[1], **settings}))
        self.consumers[-1].subscribe([topic])
        return len(self.consumers) - 1

    def lock(self, worker):
        held = self.held[worker] = list(self.consumers[worker].poll(POLL_MS / 1_000))
        for error in filter(None, (one.error() for one in held)):
            raise KafkaException(error)
        return [[one.partition(), one.offset(), one.delivery_count(), decode(one.value())] for one in held]

    def settle(self, worker, types):
        for record, kind in zip(self.held[worker], types):
            self.consumers[worker].acknowledge(record, AcknowledgeType[kind.upper()])
        results = self.consumers[worker].commit_sync(float(SECONDS_MAX))
        return {place.partition: None if error is None else str(error) for place, error in results.items()}

    def stop(self, worker):
        self.consumers[worker].close()


serve(Client())
