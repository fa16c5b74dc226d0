"""Compares batches of 100 records over HTTP with the same batches over Kafka's protocol, on three nodes.

Both loads have the same number of connections, each with one request in flight for one partition. They repeat a request
that is encoded in advance, so that the nodes decide the rate. A Kafka connection goes to the leader. The HTTP
connections log in with a password, and spread over all nodes, so most of their requests are forwarded.

Measure release builds, on a machine that does nothing else.
"""

import base64
import contextlib
import itertools
import json
import os
import struct
import time
from functools import partial

import pytest
from confluent_kafka import TopicPartition
from kafka.record import MemoryRecordsBuilder

from system.harness.cluster import NODES, PARTITIONS
from system.harness.kafka import Connection, text
from system.harness.pairs import alternate, median_ratio
from system.harness.processes import SECONDS_MAX, during, in_parallel, until

RECORDS = 100
# One for each pair of a node and a partition.
CONNECTIONS = NODES * PARTITIONS
LOGIN = base64.b64encode(b"shop:secret").decode()
NOT_LEADER = 6
NUMBERS = itertools.count()


def kafka(cluster, topic, partition, _node, value):
    """Returns a connection, and a function that appends one batch with it."""
    builder = MemoryRecordsBuilder(magic=2, compression_type=0, batch_size=1 << 20)
    for _ in range(RECORDS):
        builder.append(int(time.time() * 1_000), None, value.encode())
    builder.close()
    batch = bytes(builder.buffer())
    body = struct.pack(">hhii", -1, -1, 30_000, 1) + text(topic) + struct.pack(">iii", 1, partition, len(batch)) + batch
    opened = contextlib.ExitStack()

    def connect():
        known = cluster.kafka.admin.list_topics(topic, SECONDS_MAX)
        leader = known.brokers.get(known.topics[topic].partitions[partition].leader)
        return leader and opened.enter_context(contextlib.closing(Connection(f"{leader.host}:{leader.port}")))

    def attempt():
        nonlocal connection
        connection.send(0, 3, body)
        [error] = struct.unpack_from(">h", connection.receive(), 12 + len(text(topic)))
        assert error in (0, NOT_LEADER)
        if error:
            connection = until("a leader", connect)
        return not error

    connection = until("a leader", connect)
    return opened, partial(until, "an acknowledgement", attempt)


def http(cluster, topic, partition, node, value, has_keys=False):
    body = json.dumps({"records": [{"partition": partition, "value": value}] * RECORDS}).encode()
    head = f"POST /v1/channels/{topic}/batch HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {LOGIN}\r\n"
    head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    stream = Connection(cluster.admin[node]).stream

    def append():
        key = f"Idempotency-Key: {next(NUMBERS)}\r\n" if has_keys else ""
        stream.write(f"{head}{key}\r\n".encode() + body)
        stream.flush()
        status, length = stream.readline(), 0
        while line := stream.readline().strip():
            if line.startswith(b"content-length:"):
                length = int(line.split()[1])
        answer = stream.read(length)
        assert b" 201 " in status or b" 503 " in status, answer
        return b" 201 " in status

    return stream, partial(until, "an acknowledgement", append)


def rate(cluster, seconds, value, connect):
    """The records per second of one load, in a new topic."""
    topic = f"speed-{next(NUMBERS)}"
    cluster.create(topic, partitions=PARTITIONS)
    with contextlib.ExitStack() as connections:
        appends = []
        for partition, node in itertools.product(range(PARTITIONS), range(NODES)):
            connection, append = connect(cluster, topic, partition, node, value)
            connections.callback(connection.close)
            appends.append(append)
        in_parallel(lambda append: append(), appends)
        start = time.monotonic()
        batches = sum(in_parallel(lambda append: len([append() for _ in during(seconds)]), appends))
        took = time.monotonic() - start
    with cluster.kafka.consumer("unused") as reader:
        ends = [reader.get_watermark_offsets(TopicPartition(topic, one), SECONDS_MAX)[1] for one in range(PARTITIONS)]
    assert sum(ends) == (batches + CONNECTIONS) * RECORDS
    cluster.delete(topic)
    # Otherwise the next load would pay for the write-back of this one.
    os.sync()
    return batches * RECORDS / took


@pytest.mark.parametrize("size", [100, 1_024])
def test_batches_reach_half_of_the_rate_of_kafka(cluster, option, size):
    cluster.start().settle().add_user("shop", "secret", "channel:*")
    # A move would slow one of the loads down.
    cluster.run("cluster", "rebalance", "--pause")
    load, rounds = partial(rate, cluster, option("--seconds", 3), "x" * size), option("--rounds", 5)
    keyed = alternate(partial(load, partial(http, has_keys=True)), partial(load, kafka), rounds)
    median_ratio(f"{size} bytes: HTTP with idempotency keys / Kafka", keyed)
    plain = alternate(partial(load, http), partial(load, kafka), rounds)
    assert median_ratio(f"{size} bytes: HTTP / Kafka", plain) >= 0.5
