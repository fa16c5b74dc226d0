"""Producers and a worker that run all the time, and the check that no acknowledged record is lost."""

import collections
import subprocess
import time
import uuid

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer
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
    """A Kafka producer that writes numbered records to `topic`, which it creates if need be.

    `partitions` is their number, or else those of an existing topic that get records.
    """

    def __init__(self, sandbox, kafka, topic, partitions=6, pause=PAUSE_SECONDS, times=TIMES):
        self.kafka, self.topic, self.errors = kafka, topic, []
        self.partitions = range(partitions) if isinstance(partitions, int) else partitions
        until(f"the topic {topic}", self.create)
        # The value for each partition and offset.
        self.acknowledged = {}
        # By partition: the records that have not failed, and those of them that are acknowledged.
        self.sent, self.progress = collections.Counter(), collections.Counter()
        # The longest wait for an acknowledgement, in seconds. A test may reset it.
        self.longest_wait = 0
        self.producer = kafka.producer(times | {"error_cb": self.errors.append})
        self.loop = sandbox.loop(self.produce, pause)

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
                self.producer.produce(self.topic, self.next_value(), partition=partition, on_delivery=self.note)
        self.producer.poll(0)

    def next_value(self):
        return uuid.uuid4().hex.ljust(100, ".")

    def note(self, error, record):
        if error:
            self.sent[record.partition()] -= 1
            self.errors.append(error)
        else:
            self.acknowledged[record.partition(), record.offset()] = record.value()
            self.progress[record.partition()] += 1
            self.longest_wait = max(self.longest_wait, record.latency() or 0)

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


class Ledger:
    """Writes the number of each transaction to all partitions, and aborts every third. Begins again after an error."""

    def __init__(self, cluster, partitions, pause=PAUSE_SECONDS):
        self.partitions, self.errors = range(partitions), []
        self.kafka, self.producer, self.number, self.committed, self.unknown = cluster.kafka, None, 0, [], set()
        self.loop = cluster.loop(self.attempt, pause)

    def attempt(self):
        try:
            if self.producer is None:
                self.producer = self.kafka.producer({"transactional.id": "ledger"})
                self.producer.init_transactions(5)
            self.write(self.producer)
        except KafkaException as error:
            self.errors.append(error)
            self.producer = None
            self.loop.stopping.wait(0.2)

    def write(self, producer):
        self.number += 1
        producer.begin_transaction()
        for partition in self.partitions:
            producer.produce("ledger", str(self.number), partition=partition)
        producer.flush(30)
        if self.number % 3 == 0:
            return producer.abort_transaction(30)
        self.unknown.add(self.number)
        producer.commit_transaction(30)
        self.unknown.remove(self.number)
        self.committed.append(self.number)

    def wait_for_progress(self, transactions=2):
        goal = len(self.committed) + transactions
        until("transactions", lambda: self.loop.check() or len(self.committed) >= goal)

    def finish(self):
        self.wait_for_progress(20)
        self.loop.close()

    def verify(self):
        read = [self.kafka.read("ledger", [partition]) for partition in self.partitions]
        first, *others = ([int(record.value()) for record in records] for records in read)
        assert all(other == first for other in others), "a transaction is torn"
        assert [number for number in first if number not in self.unknown] == self.committed, "a transaction has changed"


class Worker:
    """Accepts each record. None may come again after its accept was confirmed."""

    GROUP = "workers"

    def __init__(self, cluster, topic):
        cluster.run("group", "configure", self.GROUP, "--set=share.auto.offset.reset=earliest")
        settings = {"group.id": self.GROUP, "share.acknowledgement.mode": "explicit"}
        self.consumer, self.seen, self.confirmed = (
            cluster.own(ShareConsumer(cluster.kafka.settings | settings)),
            {},
            set(),
        )
        self.consumer.subscribe([topic])
        self.deliveries = 0
        self.loop = cluster.loop(self.attempt, 0.1)

    def attempt(self):
        try:
            self.work()
        except KafkaException as error:
            assert not error.args[0].fatal(), error
            print(f"the worker retries: {error}")

    def work(self):
        records = {(one.partition(), one.offset()): one for one in self.consumer.poll(0.5)}
        for place, record in records.items():
            assert not record.error() and place not in self.confirmed, f"{place}: {record.error() or 'repeated'}"
            self.seen[place] = record.value()
            self.deliveries += 1
            self.consumer.acknowledge(record, AcknowledgeType.ACCEPT)
        if records:
            done = {place.partition for place, error in self.consumer.commit_sync(30.0).items() if error is None}
            self.confirmed.update(place for place in records if place[0] in done)

    def wait_for(self, records):
        until("the worker has all records", lambda: self.loop.check() or records.items() <= self.seen.copy().items())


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
