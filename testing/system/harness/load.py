"""Producers that write all the time, and the check that no acknowledged record is lost."""

import collections
import subprocess
import time
import uuid

from confluent_kafka import KafkaException
from confluent_kafka.admin import NewTopic

from system.harness.kafka import only
from system.harness.processes import SECONDS_MAX, poll, until

PAUSE_SECONDS = 0.02
# Records of one partition that may wait for an acknowledgement.
WAITING_MAX = 20
# So the producer soon finds a new leader.
TIMES = {
    "reconnect.backoff.max.ms": 1_000,
    "topic.metadata.refresh.interval.ms": 2_000,
    "request.timeout.ms": 5_000,
    "socket.timeout.ms": 6_000,
}


class Load:
    """A Kafka producer that writes numbered records to all partitions of `topic`, which it creates if need be."""

    def __init__(self, sandbox, kafka, topic, partitions=6):
        self.kafka, self.topic, self.partitions, self.errors = kafka, topic, range(partitions), []
        until(f"the topic {topic}", self.create)
        # The value for each partition and offset.
        self.acknowledged = {}
        # By partition: the records that have not failed, and those of them that are acknowledged.
        self.sent, self.progress = collections.Counter(), collections.Counter()
        self.producer = kafka.producer(TIMES | {"error_cb": self.errors.append})
        self.loop = sandbox.loop(self.produce, PAUSE_SECONDS)

    def create(self):
        try:
            known = self.kafka.admin.list_topics(timeout=5).topics.get(self.topic)
            if known and known.partitions:
                return True
            only(self.kafka.admin.create_topics([NewTopic(self.topic, len(self.partitions))], request_timeout=10))
        except KafkaException as error:
            print(f"{self.topic} is not created yet: {error}")

    def produce(self):
        for partition in self.partitions:
            if self.sent[partition] < self.progress[partition] + WAITING_MAX:
                self.sent[partition] += 1
                value = uuid.uuid4().hex.ljust(100, ".")
                self.producer.produce(self.topic, value, partition=partition, on_delivery=self.note)
        self.producer.poll(0)

    def note(self, error, record):
        if error:
            self.sent[record.partition()] -= 1
            self.errors.append(error)
        else:
            self.acknowledged[record.partition(), record.offset()] = record.value()
            self.progress[record.partition()] += 1

    def wait_for_progress(self, records=5):
        """Waits until every partition has acknowledged `records` that were sent after this call. Returns the time."""
        start, goal = time.monotonic(), collections.Counter({one: self.sent[one] + records for one in self.partitions})
        has_reached = poll(lambda: self.loop.check() or all(self.progress[one] >= goal[one] for one in goal), 60)
        assert has_reached, (
            f"partitions {list(goal - self.progress)} of {self.topic} take no writes: {self.errors[-3:]}"
        )
        return time.monotonic() - start

    def stop(self):
        self.loop.close()
        self.producer.flush(30)

    def verify(self):
        """Stops. Each acknowledged record must be at its offset, and only there. Returns their number."""
        self.stop()
        assert self.acknowledged, f"no record of {self.topic} was acknowledged"
        assert len(self.acknowledged) == self.progress.total(), "two records got one offset"
        found = {(one.partition(), one.offset()): one.value() for one in self.kafka.read(self.topic, self.partitions)}
        lost = [place for place, value in self.acknowledged.items() if found.get(place) != value]
        assert not lost, f"{len(lost)} acknowledged records are lost or changed, first {lost[:5]}"
        assert len(set(found.values())) == len(found), f"{self.topic} has a record twice"
        return len(self.acknowledged)


class NativeLoad:
    """One `tidelog produce` that gets numbered lines."""

    def __init__(self, cluster, channel, profile=None):
        line, self.sent = cluster.line("produce", channel, profile=profile), []
        self.process = cluster.spawn("producer", *line, stdin=subprocess.PIPE)
        self.loop = cluster.loop(self.produce, PAUSE_SECONDS)

    def produce(self):
        self.sent.append(f"record {len(self.sent)} ".ljust(200, "."))
        print(self.sent[-1], file=self.process.stdin, flush=True)

    def stop(self):
        """Returns once all lines are acknowledged."""
        self.loop.close()
        self.process.stdin.close()
        assert self.process.wait(SECONDS_MAX) == 0, f"`tidelog produce` has failed: {self.process.output()}"
