"""Checks that a node stays within `limits.memory` with many idle connections, and with consumers that catch up.

A node with 512 MiB gets 10,000 Kafka connections, which are idle after one request. Then 60 consumers of librdkafka,
with its default fetch sizes, each read a quarter of a backlog of 2 GiB. The test fails if

- the peak of the node's resident set reaches the setting;
- an idle connection takes more than its allowance in `docs/reference/limits.md`;
- a consumer misses a record, or an idle connection no longer answers.

It needs a hard limit of 16,384 open files, and about 3 GiB of memory for the consumers.
"""

import os
import re
import resource
import time
from pathlib import Path

from system.harness.kafka import Connection, send
from system.harness.network import metric
from system.harness.processes import MIB, during, in_parallel, memory

TOPIC = "backlog"
MEMORY = 512 * MIB
IDLE = 10_000
CONNECTION_BYTES_MAX = 17 << 10
FILES_MIN = 16_384
CONSUMERS = 60
PARTITIONS = 32
PARTITIONS_READ = 8
RECORDS_EACH = 1_024
RECORD_BYTES = 64 << 10
# The node closes a connection that was idle for 10 minutes.
READ_SECONDS_MAX = 420
API_VERSIONS = 18
# The consumers share one process, so their queues are smaller. That would also lower the default of `fetch.max.bytes`.
SETTINGS = {"queued.max.messages.kbytes": 16_384, "fetch.max.bytes": 50 * MIB, "fetch.queue.backoff.ms": 10}


def peak(pid):
    """The largest resident set so far, with files."""
    return int(re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) * 1_024


def ask(link):
    link.send(API_VERSIONS, 0)
    assert link.receive()[:2] == b"\0\0"
    return link


def catch_up(kafka, number):
    """Reads some partitions to their ends, and checks the offsets."""
    following = {(number + step) % PARTITIONS: 0 for step in range(PARTITIONS_READ)}
    with kafka.reader(TOPIC, list(following), SETTINGS) as reader:
        for _ in during(READ_SECONDS_MAX):
            for record in reader.consume(64, 0.2):
                assert not record.error(), record.error()
                assert (record.offset(), len(record)) == (following[record.partition()], RECORD_BYTES)
                following[record.partition()] += 1
            if min(following.values()) == RECORDS_EACH:
                return
    raise AssertionError(f"consumer {number} is still at {following}")


def test_idle_connections_and_consumers_that_catch_up_fit_into_the_setting(cluster):
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert files >= FILES_MIN, f"the hard limit of open files is {files}: raise it to {FILES_MIN}"
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    cluster.start("--memory", MEMORY, nodes=1).create(TOPIC, partitions=PARTITIONS)
    assert metric(cluster.get(0, "/metrics"), "tidelog_memory_limit_bytes") == MEMORY
    pid = cluster.pid(0)

    before = memory(pid)
    links = [ask(cluster.own(Connection(cluster.servers))) for _ in range(IDLE)]
    each = (memory(pid) - before) / IDLE
    print(f"{IDLE:,} idle connections: {each / 1_024:.1f} KiB each", flush=True)

    producer, value = cluster.kafka.producer(), os.urandom(RECORD_BYTES)
    for partition in range(PARTITIONS):
        send(producer, [value] * RECORDS_EACH, topic=TOPIC, partition=partition)
    print(f"peak after writing the backlog: {peak(pid) / MIB:.0f} MiB", flush=True)

    start = time.monotonic()
    in_parallel(lambda number: catch_up(cluster.kafka, number), range(CONSUMERS))
    rate = CONSUMERS * PARTITIONS_READ * RECORDS_EACH * RECORD_BYTES / (time.monotonic() - start)
    print(f"{CONSUMERS} consumers read {rate / MIB:,.0f} MiB/s; peak: {peak(pid) / MIB:.0f} MiB", flush=True)

    for link in links:
        ask(link)
    assert peak(pid) < MEMORY
    assert each <= CONNECTION_BYTES_MAX
