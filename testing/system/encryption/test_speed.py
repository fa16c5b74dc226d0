"""Measures what encryption costs. Two clusters of three nodes take turns, and only one of them encrypts.

Each test judges the median of its pairs. Measure release builds, on a machine that does nothing else.
"""

import base64
import json
import os
import subprocess
import time
from functools import partial

import pytest

from system.harness.kafka import send
from system.harness.pairs import alternate, median_ratio
from system.harness.processes import during, run

VALUE = b"a value of 1 KiB" * 64
# What kcat prints for each record.
PRINTED_BYTES = 8
# The benchmark fails if a leader moves.
PATIENT = {"raft.election_ticks_min": 80, "raft.election_ticks_max": 120}
# By default, kcat pauses when its queue is full, and at the end of a partition.
NO_PAUSES = ["-Xqueued.min.messages=10000000", "-Xqueued.max.messages.kbytes=2000000", "-Xfetch.wait.max.ms=1"]


@pytest.fixture(scope="module")
def clusters(new_cluster):
    with new_cluster() as encrypted, new_cluster() as plain:
        keys = encrypted.folder / "master.keys"
        keys.touch(0o600)
        keys.write_bytes(base64.encodebytes(os.urandom(32)))
        encrypted.start(settings=PATIENT | {"encryption.key_file": str(keys)}).run("keys", "enable")
        for cluster in encrypted, plain.start(settings=PATIENT):
            # The first topic that names its replicas gets new groups, whose leaders then move.
            cluster.create("first", "--replicas", 3, partitions=12)
            send(cluster.kafka.producer(), [VALUE], topic="first")
            cluster.run("cluster", "rebalance", "--wait")
            cluster.settle().run("cluster", "rebalance", "--pause")
            assert any(VALUE in file.read_bytes() for file in cluster.dir.rglob("*.seg")) == (cluster is plain)
        yield encrypted, plain


def write(cluster, load, seconds):
    os.sync()
    flags = f"--loads {load} --seconds {seconds} --rounds 1 --warm-up-seconds 1 --pause-seconds 1".split()
    bench = [cluster.programs / "tidelog", "--json", "bench", "kafka", "--servers", cluster.servers, *flags]
    return json.loads(run(*bench, env=cluster.variables))["rounds"][0]["records_per_s"]


def read(cluster, topic, records, seconds):
    """Reads the topic again and again. The start and the exit of kcat do not count, and it buffers its last output."""
    line = f"kcat -C -q -e -b {cluster.servers} -t {topic} -o beginning -f {'.' * PRINTED_BYTES}".split()
    counted, times = records - 1_024, []
    for _ in during(seconds):
        with subprocess.Popen(line + NO_PAUSES, stdout=subprocess.PIPE) as kcat:
            kcat.stdout.peek(1)
            start, output = time.monotonic(), kcat.stdout.read(counted * PRINTED_BYTES)
            times.append(time.monotonic() - start)
            kcat.kill()
        assert len(output) == counted * PRINTED_BYTES, "kcat has not read all records"
    return counted * len(times) / sum(times)


@pytest.mark.parametrize("load", ["single", "services", "keyed", "spread", "large"])
def test_writes(clusters, option, load):
    both = (partial(write, cluster, load, int(option("--seconds", 3))) for cluster in clusters)
    assert median_ratio(f"{load}: encrypted / plain", alternate(*both, option("--rounds", 7))) >= 0.9


@pytest.mark.parametrize("batch", [15, 960])
def test_reads(clusters, option, batch):
    topic, mebibytes = f"read-{batch}", option("--mebibytes", 256)
    for cluster in clusters:
        cluster.create(topic, partitions=4)
        producer = cluster.kafka.producer({"batch.num.messages": batch, "linger.ms": 100})
        for number in range(mebibytes):
            send(producer, [VALUE] * 1_024, topic=topic, partition=number % 4)
    os.sync()
    both = (partial(read, cluster, topic, mebibytes * 1_024, option("--seconds", 3)) for cluster in clusters)
    pairs = alternate(*both, option("--rounds", 7))
    assert median_ratio(f"reading batches of {batch}: encrypted / plain", pairs) >= 0.8
