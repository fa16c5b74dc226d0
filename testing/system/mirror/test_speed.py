"""Measures a mirror with one node on each side: the first copy, the lag under load, and idle partitions.

The direct producers are those of `tidelog bench kafka`. They write to the mirror's own node, with the same records,
batches and partitions. The source shares the processors and the disk, so its work counts against the mirror.

Measure release builds, on a machine that does nothing else.
"""

import contextlib
import json
import os
import random
import statistics
import struct
import time

import pytest

from system.harness.kafka import Connection, send, text
from system.harness.pairs import alternate, median_ratio
from system.harness.processes import SECONDS_MAX, background, during, processor_seconds, run, until

VALUE = random.Random(1).randbytes(1_024)
# The load of the benchmark, its producers, partitions and records in a batch, the MiB to copy, and the lowest ratio.
COPIES = {"large": ("large", 4, 4, 960, 1_024, 0.5), "single": ("services", 64, 16, 1, 384, 3)}
LAG_SECONDS_MAX, CORE_PERCENT_MAX = 1, 5


def alone(site):
    """Starts a node with the default settings."""
    site.sources = site.folder / "sources"
    site.sources.mkdir()
    site.start_alone(kafka_listen="127.0.0.1:0", mirror_sources=site.sources)
    return site


@pytest.fixture
def source(new_site):
    return alone(new_site())


@pytest.fixture
def target(new_site):
    return alone(new_site())


def stored(connection, topic, partitions):
    """The sum of the log ends. It costs so little that a measurement may ask often."""
    asked = b"".join(struct.pack(">iq", partition, -1) for partition in range(partitions))
    connection.send(2, 1, struct.pack(">ii", -1, 1) + text(topic) + struct.pack(">i", partitions) + asked)
    return sum(max(end, 0) for *_, end in struct.iter_unpack(">ihqq", connection.receive()[8 + len(text(topic)) :]))


def fill(site, producers, partitions, batch, count):
    """Idempotent producers write about `count` records in full batches. Returns their number."""
    site.create("orders", partitions=partitions)
    writers = [site.kafka.producer({"batch.num.messages": batch, "linger.ms": 1_000}) for _ in range(producers)]
    turn = batch * 16
    turns = max(1, count // (turn * producers))
    for _ in range(turns):
        for number, writer in enumerate(writers):
            for _ in range(turn):
                writer.produce("orders", VALUE, partition=number % partitions)
        assert not any(writer.flush(SECONDS_MAX) for writer in writers)
    return turns * turn * producers


@pytest.mark.parametrize("batches", COPIES)
def test_the_first_copy_keeps_up_with_direct_producers(source, target, option, batches):
    load, producers, partitions, batch, mebibytes, ratio_min = COPIES[batches]
    count = fill(source, producers, partitions, batch, option("--mebibytes", mebibytes) * 2**20 // len(VALUE))
    connection = target.own(Connection(target.servers))

    def copy():
        """The time runs from the last moment without records."""
        os.sync()
        created = begun = time.monotonic()
        creation = background(target.follow, "old", source)
        for _ in during(SECONDS_MAX):
            asked, found = time.monotonic(), stored(connection, "orders", partitions)
            if found == count or creation.done() and creation.exception():
                break
            begun = begun if found else asked
            time.sleep(0.02)
        took = time.monotonic() - begun
        assert creation.result() and found == count, target.status("old")
        print(f"\nThe copy of {count:,} records began after {begun - created:.1f} s, and took {took:.1f} s.", end="")
        target.run("mirror", "delete", "old")
        target.delete("orders")
        return count / took

    def direct():
        os.sync()
        times = ["--seconds", int(option("--seconds", 3)), "--warm-up-seconds", 1, "--pause-seconds", 1]
        bench = [target.programs / "tidelog", "--json", "bench", "kafka", "--servers", target.servers]
        report = json.loads(run(*bench, "--loads", load, "--rounds", 1, *times, env=target.variables))
        return report["results"][0]["records_per_s"]

    pairs = alternate(copy, direct, option("--rounds", 3))
    assert median_ratio(f"batches of {batch}: first copy / {producers} direct producers", pairs) >= ratio_min


def test_the_lag_is_below_a_second(source, target, option):
    """From the time at which a record is due at the source's producer, until a consumer of the copy has it."""
    rate, seconds, partitions = option("--rate", 5_000), option("--seconds", 15), range(16)
    source.create("orders", partitions=len(partitions))
    producer, count, lags = source.kafka.producer(), int(rate * seconds), []
    send(producer, [{"partition": partition} for partition in partitions], topic="orders", value=VALUE)
    target.follow("old", source)
    target.reaches("old", "orders")

    def produce(begun):
        for number in range(count):
            due = begun + number / rate
            while due > time.monotonic():
                time.sleep(0.002)
                producer.poll(0)
            producer.produce("orders", VALUE, struct.pack("d", due), partition=number % len(partitions))
        assert producer.flush(SECONDS_MAX) == 0

    with target.kafka.reader("orders", partitions) as reader:
        assert len(reader.consume(len(partitions), SECONDS_MAX)) == len(partitions)
        producing = background(produce, time.monotonic())
        for _ in during(seconds + SECONDS_MAX):
            lags += [time.monotonic() - struct.unpack("d", record.key())[0] for record in reader.consume(1_000, 0.005)]
            if len(lags) >= count:
                break
    producing.result()
    assert len(lags) == count
    p50, p99 = (statistics.quantiles(lags, n=100)[place] for place in (49, 98))
    print(f"\nlag at {rate:,} records/s: p50 {p50 * 1e3:.0f} ms, p99 {p99 * 1e3:.0f} ms, max {max(lags) * 1e3:.0f} ms")
    assert p99 < LAG_SECONDS_MAX


def core_percent(sites, seconds):
    before = [processor_seconds(site.pid(0)) for site in sites]
    time.sleep(seconds)
    return [100 * (processor_seconds(site.pid(0)) - earlier) / seconds for site, earlier in zip(sites, before)]


def test_idle_partitions_are_cheap(source, target, option):
    """The limit holds for the whole process of the copy, and for what the mirror adds on both sides together."""
    names = [f"wide-{number}" for number in range(option("--channels", 100))]
    # A minute has each periodic task of a mirror at least once.
    partitions, seconds = option("--partitions", 10_000) // len(names), option("--seconds", 60)
    for name in names:
        source.create(name, partitions=partitions)
    records = [{"topic": name, "partition": partition} for name in names for partition in range(partitions)]
    send(source.kafka.producer({"linger.ms": 100}), records, 600, value="record")
    target.follow("old", source)
    with contextlib.closing(Connection(target.servers)) as connection:
        until("all copies", lambda: all(stored(connection, name, partitions) == partitions for name in names), 600)
    # The checkpoints of the new records are no cost of idle partitions.
    time.sleep(seconds * 2 / 3)
    following = core_percent([source, target], seconds)
    assert target.states("old") == dict.fromkeys(names, "following")
    target.run("mirror", "pause", "old")
    time.sleep(1)
    paused = core_percent([source, target], seconds / 4)
    print(f"\n{len(records):,} idle partitions, in % of a core:\n\n| node | following | paused |\n|---|---:|---:|")
    for node, with_mirror, without in zip(["source", "copy"], following, paused):
        print(f"| {node} | {with_mirror:.1f} | {without:.1f} |")
    assert following[1] <= CORE_PERCENT_MAX and sum(following) - sum(paused) <= CORE_PERCENT_MAX
