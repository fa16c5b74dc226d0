"""Checks that quotas hold for librdkafka and the Java client.

Quotas hold for each node, so the cluster has one. All loads run at the same time, each as fast as it can, with a client
id and a quota of its own. The time of a load begins with its first record, so the first burst counts too. Written
records are counted in the log, because a client with `acks=0` cannot know them.
"""

import collections
import subprocess
import time

import pytest
from confluent_kafka import TopicPartition

from system.harness import install
from system.harness.kafka import send
from system.harness.processes import MIB, SECONDS_MAX, background, until

RECORD_BYTES = 1_024
# The consumers read this topic. It has batches of 1 MB, and twice as much as one of them may read.
STORED = "stored"

# `size` is that of a batch for producers, and that of a fetch for consumers.
Case = collections.namedtuple("Case", "name direction rate connections size acks")
CASES = [
    Case("small-batches", "produce", MIB // 2, 1, 16_384, "all"),
    Case("no-acks", "produce", MIB // 2, 1, 16_384, "0"),
    Case("large-batches", "produce", MIB, 1, 1_000_000, "all"),
    Case("four-producers", "produce", 2 * MIB, 4, 1_000_000, "all"),
    Case("large-fetches", "consume", MIB, 1, 50_000_000, "-"),
    Case("four-consumers", "consume", 2 * MIB, 4, 50_000_000, "-"),
]


@pytest.fixture(scope="module")
def rates(new_cluster, option):
    """The future of the bytes per second of each load."""
    lines = {"librdkafka": install.python("quota_load.py"), "java": install.java("QuotaLoad", "-Xmx192m")}
    loads = {f"{client}-{case.name}": (line, case) for client, line in lines.items() for case in CASES}
    seconds = int(option("--seconds", 30))
    with new_cluster() as cluster:
        cluster.start(nodes=1).create(STORED)
        producer = cluster.kafka.producer({"linger.ms": 500, "queue.buffering.max.messages": 0}, is_idempotent=False)
        send(producer, [bytes(RECORD_BYTES)] * (2 * seconds * MIB // RECORD_BYTES), topic=STORED, partition=0)
        for name, (_, case) in loads.items():
            if case.direction == "produce":
                cluster.create(name)
            cluster.run("quota", "set", "--client-id", name, f"--{case.direction}", case.rate)
        yield {name: background(measure, cluster, name, *load, seconds) for name, load in loads.items()}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
@pytest.mark.parametrize("library", ["librdkafka", "java"])
def test_the_rate_is_within_a_tenth_of_the_quota(rates, library, case):
    rate = rates[f"{library}-{case.name}"].result()
    print(f"{rate:,.0f} of {case.rate:,} bytes/s: {rate / case.rate:.1%}")
    assert rate == pytest.approx(case.rate, rel=0.1)


def test_a_producer_with_our_short_timeouts_gets_most_of_its_quota(cluster):
    """Regression: librdkafka 2.16 gave up each waiting request, and the repetitions used up its quota."""
    rate = 100_000
    cluster.start(nodes=1).create("orders")
    cluster.run("quota", "set", "--client-id", "impatient", "--produce", rate)
    settings = {"client.id": "impatient", "socket.timeout.ms": 2_500, "batch.size": 4 * rate, "linger.ms": 100}
    values = [bytes(10_000)] * 400

    began = time.monotonic()
    send(cluster.kafka.producer(settings), values, topic="orders", partition=0)
    share = sum(map(len, values)) / (time.monotonic() - began) / rate

    print(f"{share:.0%} of the quota")
    assert share > 0.5


def measure(cluster, name, line, case, seconds):
    topic = name if case.direction == "produce" else STORED
    arguments = [cluster.servers, case.direction, topic, name, case.connections, case.size, case.acks, seconds]
    load = cluster.spawn(name, *line, *arguments, stdout=subprocess.PIPE)
    if case.direction == "consume":
        output = load.communicate(timeout=seconds + SECONDS_MAX)[0]
        assert load.returncode == 0, load.output()
        return int(output.split()[-1]) * RECORD_BYTES / seconds
    with cluster.kafka.consumer("watcher") as watcher:

        def end():
            load.check()
            return watcher.get_watermark_offsets(TopicPartition(topic, 0), SECONDS_MAX)[1]

        until("the first record", end, pause_max=0.1)
        time.sleep(seconds)
        records = end()
    load.close()
    return records * RECORD_BYTES / seconds
