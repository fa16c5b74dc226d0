"""Measures what transactions cost, with librdkafka and three nodes.

Each test compares two loads in pairs, and judges the median. Short loads have several pairs in a round. With
`--before`, new clusters of both builds show whether logs without transactions have become slower.

Measure release builds, on a machine that does nothing else.
"""

import contextlib
import itertools
import os
import time
from functools import partial

import pytest

from system.harness.cluster import PARTITIONS
from system.harness.pairs import alternate, median_ratio
from system.harness.processes import SECONDS_MAX, during

VALUE = bytes(1_024)
TRANSACTION_SECONDS = 0.1
# A producer of batches has at most as many records without an acknowledgement.
QUEUED_MAX = 4_000
# The log that the consumers read, and the records of each of its transactions.
READ_RECORDS, READ_TRANSACTION = 200_000, 1_000
# Pairs in a round. A read takes a quarter of a second, and differs by a fifth from the next one.
READ_PAIRS, WRITE_PAIRS = 10, 4
# Two builds count as equally fast down to this ratio, because two runs of one build differ too.
EQUAL = 0.95
NUMBERS = itertools.count()


class Loads:
    """Each load returns its records per second."""

    def __init__(self, cluster, seconds):
        self.cluster, self.seconds, self.topics = cluster.start().settle(), seconds, {}

    @contextlib.contextmanager
    def producing(self, is_transactional, linger_ms, keep=False):
        """A producer that has written to all partitions of a new topic, and that topic."""
        topic, failed = f"speed-{next(NUMBERS)}", []
        self.cluster.create(topic, partitions=PARTITIONS)
        settings = {
            "linger.ms": linger_ms,
            "queue.buffering.max.messages": QUEUED_MAX,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: failed.append(error),
        }
        producer = self.cluster.kafka.producer(settings | ({"transactional.id": topic} if is_transactional else {}))
        producer.list_topics(topic, SECONDS_MAX)
        if is_transactional:
            producer.init_transactions(SECONDS_MAX)
        with unit(producer, is_transactional):
            for partition in range(PARTITIONS):
                producer.produce(topic, VALUE, partition=partition)
        yield producer, topic
        assert not failed, failed[:3]
        if not keep:
            self.cluster.delete(topic)
        # Otherwise the next load would pay for the write-back of this one.
        time.sleep(1)
        os.sync()

    def singles(self, is_transactional, pairs=1):
        """One record at a time. The partitions take turns, so most are not in the home of the transactional id."""
        with self.producing(is_transactional, linger_ms=0) as (producer, topic):
            start, count = time.monotonic(), 0
            for _ in during(self.seconds / pairs):
                with unit(producer, is_transactional):
                    producer.produce(topic, VALUE, partition=count % PARTITIONS)
                count += 1
            return count / (time.monotonic() - start)

    def batches(self, is_transactional, pairs=1):
        """As many records as possible. Without transactions, the producer waits for all of them only at the end."""
        with self.producing(is_transactional, linger_ms=5) as (producer, topic):
            start, count, seconds = time.monotonic(), 0, self.seconds / pairs
            for _ in during(seconds):
                with unit(producer, is_transactional):
                    for _ in during(TRANSACTION_SECONDS if is_transactional else seconds):
                        count += offer(producer, topic, count % PARTITIONS)
            return count / (time.monotonic() - start)

    def fill(self, is_transactional):
        with self.producing(is_transactional, linger_ms=5, keep=True) as (producer, topic):
            for _ in range(READ_RECORDS // READ_TRANSACTION):
                with unit(producer, is_transactional):
                    for number in range(READ_TRANSACTION):
                        producer.produce(topic, VALUE, partition=number % PARTITIONS)
            return topic

    def read(self, is_transactional, isolation):
        if is_transactional not in self.topics:
            self.topics[is_transactional] = self.fill(is_transactional)
        # By default, the client pauses for a second whenever its queue is full.
        settings = {"isolation.level": isolation, "fetch.queue.backoff.ms": 1}
        consumer = self.cluster.kafka.reader(self.topics[is_transactional], range(PARTITIONS), settings)
        assert consumer.poll(SECONDS_MAX) is not None, "the consumer gets nothing"
        start, count = time.monotonic(), 0
        while count < READ_RECORDS:
            records = consumer.consume(min(1_000, READ_RECORDS - count), SECONDS_MAX)
            assert records and not records[-1].error(), "the consumer has stopped"
            count += len(records)
        rate = count / (time.monotonic() - start)
        consumer.close()
        return rate


@contextlib.contextmanager
def unit(producer, is_transactional):
    """At its end, the records of the block are committed or acknowledged."""
    if is_transactional:
        producer.begin_transaction()
    yield
    if is_transactional:
        producer.commit_transaction(SECONDS_MAX)
    else:
        assert producer.flush(SECONDS_MAX) == 0, "records are not acknowledged"


def offer(producer, topic, partition):
    """Returns 1 if the producer has taken a record, and 0 after a short wait if its queue is full."""
    try:
        producer.produce(topic, VALUE, partition=partition)
        return 1
    except BufferError:
        producer.poll(0.001)
        return 0


@pytest.fixture
def loads(cluster, option):
    return Loads(cluster, option("--seconds", 3))


@pytest.mark.parametrize(("load", "target"), [(Loads.singles, 1 / 6), (Loads.batches, 0.9)])
def test_writes_in_transactions(loads, option, load, target):
    pairs = alternate(partial(load, loads, True), partial(load, loads, False), option("--rounds", 9))
    assert median_ratio("with / without transactions", pairs) >= target


def test_committed_reads(loads, option):
    both = (partial(loads.read, True, level) for level in ["read_committed", "read_uncommitted"])
    pairs = alternate(*both, option("--rounds", 9) * READ_PAIRS)
    assert median_ratio("read_committed / read_uncommitted", pairs) >= 0.9


@pytest.mark.given("--before")
def test_logs_without_transactions_are_as_fast_as_before(new_cluster, programs, option):
    plain = {
        "single appends": (WRITE_PAIRS, lambda loads: loads.singles(False, WRITE_PAIRS)),
        "idempotent batches": (WRITE_PAIRS, lambda loads: loads.batches(False, WRITE_PAIRS)),
        "reads": (READ_PAIRS, lambda loads: loads.read(False, "read_committed")),
    }
    pairs = {name: [] for name in plain}
    for order in itertools.islice(itertools.cycle([1, -1]), option("--rounds", 9)):
        # A cluster that has run other loads would still be deleting their files.
        first, second = [programs, option("--before")][::order]
        with new_cluster(first) as one, new_cluster(second) as other:
            both = [Loads(cluster, option("--seconds", 3)) for cluster in (one, other)]
            for name, (count, load) in plain.items():
                pairs[name] += [pair[::order] for pair in alternate(*(partial(load, loads) for loads in both), count)]
    assert min(median_ratio(f"{name}: this build / before", pairs[name]) for name in plain) >= EQUAL
