"""Measures what transactions cost, with librdkafka and three nodes.

Usage: transaction_speed.py PROGRAMS [--before DIR] [--rounds N] [--seconds S]

Each row compares two loads. They run directly after each other, in alternating order, and the row has the median of
these pairs. So a change of the machine's speed affects both. Short loads have several pairs in a round. `--before`
names the programs of an older build: new clusters of both builds then show whether logs without transactions have
become slower. The exit code is 1 if a row misses its target.

Measure release builds, on a machine that does nothing else.
"""

import argparse
import contextlib
import functools
import itertools
import os
import pathlib
import statistics
import sys
import tempfile
import time

from cluster import PARTITIONS, Cluster
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

VALUE = bytes(1_024)
SECONDS_MAX = 60
TRANSACTION_SECONDS = 0.1
# A producer of batches has at most as many records without an acknowledgement.
QUEUED_MAX = 4_000
# The log that the consumers read, and the records of each of its transactions.
READ_RECORDS, READ_TRANSACTION = 200_000, 1_000
# Pairs in a round. A read takes a quarter of a second, and differs by a fifth from the next one.
READ_PAIRS, WRITE_PAIRS = 10, 4
# Two builds count as equally fast down to this ratio, because two runs of one build differ too.
EQUAL = 0.95
ISOLATION_LEVELS = ["read_committed", "read_uncommitted"]
NUMBERS = itertools.count()


class Loads:
    """Each load returns its records per second."""

    def __init__(self, cluster, seconds):
        self.cluster, self.seconds = cluster, seconds

    @contextlib.contextmanager
    def producing(self, is_transactional, linger_ms, keep=False):
        """A producer that has written to all partitions of a new topic, and that topic."""
        topic, failed = f"speed-{next(NUMBERS)}", []
        self.cluster.administer("channel", "create", topic, "--partitions", PARTITIONS)
        settings = {
            "bootstrap.servers": self.cluster.servers,
            "enable.idempotence": True,
            "linger.ms": linger_ms,
            "queue.buffering.max.messages": QUEUED_MAX,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: failed.append(error),
        }
        producer = Producer(settings | ({"transactional.id": topic} if is_transactional else {}))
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
            while time.monotonic() < start + self.seconds / pairs:
                with unit(producer, is_transactional):
                    producer.produce(topic, VALUE, partition=count % PARTITIONS)
                count += 1
            return count / (time.monotonic() - start)

    def batches(self, is_transactional, pairs=1):
        """As many records as possible. Without transactions, the producer waits for all of them only at the end."""
        with self.producing(is_transactional, linger_ms=5) as (producer, topic):
            start, count, seconds = time.monotonic(), 0, self.seconds / pairs
            while time.monotonic() < start + seconds:
                with unit(producer, is_transactional):
                    end = time.monotonic() + (TRANSACTION_SECONDS if is_transactional else seconds)
                    while time.monotonic() < end:
                        count += offer(producer, topic, count % PARTITIONS)
            return count / (time.monotonic() - start)

    @functools.cache
    def filled(self, is_transactional):
        with self.producing(is_transactional, linger_ms=5, keep=True) as (producer, topic):
            for _ in range(READ_RECORDS // READ_TRANSACTION):
                with unit(producer, is_transactional):
                    for number in range(READ_TRANSACTION):
                        producer.produce(topic, VALUE, partition=number % PARTITIONS)
            return topic

    def read(self, is_transactional, isolation):
        topic = self.filled(is_transactional)
        settings = {"bootstrap.servers": self.cluster.servers, "group.id": "unused", "enable.auto.commit": False}
        # By default, the client pauses for a second whenever its queue is full.
        consumer = Consumer(settings | {"isolation.level": isolation, "fetch.queue.backoff.ms": 1})
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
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


@contextlib.contextmanager
def new_cluster(programs, seconds):
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(str(programs.resolve() / "tidelog"), directory)
        try:
            cluster.settle()
            yield Loads(cluster, seconds)
        finally:
            cluster.down()


def without_transactions(builds, seconds, order):
    """The pairs of one round, by load. A cluster that has run other loads would still be deleting their files."""
    plain = {
        "single appends": (WRITE_PAIRS, lambda loads: loads.singles(False, WRITE_PAIRS)),
        "idempotent batches": (WRITE_PAIRS, lambda loads: loads.batches(False, WRITE_PAIRS)),
        "reads without transactions": (READ_PAIRS, lambda loads: loads.read(False, "read_committed")),
    }
    first, second = builds[::order]
    with new_cluster(first, seconds) as one, new_cluster(second, seconds) as other:
        results = {}
        for name, (pairs, load) in plain.items():
            both = (functools.partial(load, loads) for loads in (one, other))
            results[name] = [pair[::order] for pair in alternate(*both, pairs)]
        return results


def alternate(measured, reference, rounds):
    """The results of both in each round."""
    orders = itertools.islice(itertools.cycle([-1, 1]), rounds)
    return [[load() for load in (measured, reference)[::order]][::order] for order in orders]


def row(name, target, pairs):
    """Prints a row. Returns whether it meets its target."""
    ratios = [one / other for one, other in pairs]
    one, other, ratio = map(statistics.median, (*zip(*pairs), ratios))
    verdict = "met" if ratio >= target else "MISSED"
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    print(f"{name:<50} {one:>9,.0f} / {other:>9,.0f} records/s = {ratio:.2f} ({spread}); {target:.2f}: {verdict}", flush=True)
    return ratio >= target


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("programs", type=pathlib.Path)
    parser.add_argument("--before", type=pathlib.Path)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=3)
    options = parser.parse_args()
    with new_cluster(options.programs, options.seconds) as loads:
        committed, uncommitted = (functools.partial(loads.read, True, level) for level in ISOLATION_LEVELS)
        singles, batches = ([functools.partial(load, kind) for kind in (True, False)] for load in (loads.singles, loads.batches))
        rows = [
            ("transactions of one record / single appends", 1 / 6, singles, 1),
            ("transactions of 100 ms / idempotent batches", 0.9, batches, 1),
            ("read_committed / read_uncommitted", 0.9, (committed, uncommitted), READ_PAIRS),
        ]
        results = [row(name, target, alternate(*both, options.rounds * pairs)) for name, target, both, pairs in rows]
    if options.before:
        builds = options.programs, options.before
        rounds = [without_transactions(builds, options.seconds, (-1) ** number) for number in range(options.rounds)]
        for name in rounds[0]:
            results.append(row(f"{name}: this build / before", EQUAL, [pair for one in rounds for pair in one[name]]))
    sys.exit(0 if all(results) else 1)


main()
