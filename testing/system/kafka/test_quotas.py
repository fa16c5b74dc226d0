"""Checks that quotas hold for librdkafka and the Java client.

Usage: quotas.py PROGRAMS [--seconds S]

Quotas hold for each node, so the cluster has one. All loads run at the same time, each as fast as it can, with a client
id and a quota of its own. The time of a load begins with its first record, so the first burst counts too. Written
records are counted in the log, because a client with `acks=0` cannot know them. The exit code is 1 if a load reports an
error, or if its rate differs from its quota by more than 10 %.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import install
from cluster import Cluster
from confluent_kafka import Consumer, Producer, TopicPartition

MIB = 1 << 20
RECORD_BYTES = 1_024
TOLERANCE = 0.1
SECONDS_MAX = 60
POLL_SECONDS = 0.1
# The consumers read this topic. It has batches of 1 MB, and twice as much as one of them may read.
STORED = "stored"
CLIENTS = {"librdkafka": install.python("quota_load.py"), "java": install.java("-Xmx192m", main="QuotaLoad")}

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


def store(cluster, seconds):
    cluster.administer("channel", "create", STORED, "--partitions", 1)
    settings = {"bootstrap.servers": cluster.servers, "linger.ms": 500, "queue.buffering.max.messages": 0}
    producer = Producer(settings)
    for _ in range(2 * seconds * MIB // RECORD_BYTES):
        producer.produce(STORED, bytes(RECORD_BYTES), partition=0)
    assert producer.flush(SECONDS_MAX) == 0, "the records for the consumers were not stored in time"


def written(cluster, topic, seconds):
    """The records that the topic gets in `seconds`, from its first one on."""
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.servers, "group.id": "watcher"})) as watcher:

        def end():
            return watcher.get_watermark_offsets(TopicPartition(topic, 0), SECONDS_MAX)[1]

        give_up = time.monotonic() + SECONDS_MAX
        while end() == 0 and time.monotonic() < give_up:
            time.sleep(POLL_SECONDS)
        time.sleep(seconds)
        return end()


def measure(cluster, line, name, case, seconds):
    """The bytes per second of one load, or `None` if it has failed."""
    topic = name if case.direction == "produce" else STORED
    arguments = [cluster.servers, case.direction, topic, name, case.connections, case.size, case.acks, seconds]
    with subprocess.Popen([*map(str, [*line, *arguments])], stdout=subprocess.PIPE, text=True) as load:
        try:
            if case.direction == "produce":
                records = written(cluster, topic, seconds)
                has_failed = load.poll() is not None
            else:
                output = load.communicate(timeout=seconds + SECONDS_MAX)[0]
                has_failed = load.returncode != 0
                records = 0 if has_failed else int(output.split()[-1])
        except subprocess.TimeoutExpired:
            return None
        finally:
            load.kill()
    return None if has_failed else records * RECORD_BYTES / seconds


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("programs", type=pathlib.Path)
    parser.add_argument("--seconds", type=int, default=30)
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        lines = {client: prepare(folder) for client, prepare in CLIENTS.items()}
        cluster = Cluster(os.fspath(options.programs.resolve() / "tidelog"), folder, nodes=1)
        stack.callback(cluster.down)
        store(cluster, options.seconds)
        loads = {f"{client}-{case.name}": (line, case) for client, line in lines.items() for case in CASES}
        for name, (_, case) in loads.items():
            if case.direction == "produce":
                cluster.administer("channel", "create", name, "--partitions", 1)
            cluster.administer("quota", "set", "--client-id", name, f"--{case.direction}", case.rate)
        with concurrent.futures.ThreadPoolExecutor(len(loads)) as threads:
            rates = {
                name: threads.submit(measure, cluster, line, name, case, options.seconds)
                for name, (line, case) in loads.items()
            }
    print("| load | quota, bytes/s | measured | of the quota | |\n|---|---:|---:|---:|---|")
    failures = 0
    for name, (_, case) in loads.items():
        rate = rates[name].result()
        holds = rate is not None and abs(rate / case.rate - 1) <= TOLERANCE
        figures = "an error | " if rate is None else f"{rate:,.0f} | {rate / case.rate:.1%}"
        print(f"| {name} | {case.rate:,} | {figures} | {'ok' if holds else 'FAILED'} |")
        failures += not holds
    sys.exit(1 if failures else 0)


main()
