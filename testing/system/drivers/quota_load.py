"""A load of `test_quotas.py` for librdkafka: several clients with one client id, each as fast as it can.

Usage: quota_load.py SERVERS produce|consume TOPIC CLIENT_ID CONNECTIONS SIZE ACKS SECONDS

Producers write batches of SIZE bytes until they are killed. Consumers fetch SIZE bytes at once for SECONDS from their
first record on, and print the number of records. The exit code after any error is 1.
"""

import os
import sys
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

VALUE = bytes(1_024)
IN_FLIGHT = 5
PAUSE_SECONDS = 0.01

servers, direction, topic, client_id, connections, size, acks, seconds = sys.argv[1:]
connections, size, seconds = int(connections), int(size), int(seconds)
shared = {"bootstrap.servers": servers, "client.id": client_id}


def fail(error):
    print(f"{client_id}: {error}", file=sys.stderr, flush=True)
    os._exit(1)


def produce():
    settings = shared | {
        "acks": acks,
        "enable.idempotence": acks == "all",
        "max.in.flight": IN_FLIGHT,
        "batch.size": size,
        "linger.ms": 5,
        "queue.buffering.max.kbytes": max((IN_FLIGHT + 1) * size // 1_024, 1_024),
        "delivery.report.only.error": True,
        "on_delivery": lambda error, _: fail(error),
    }
    producers = [Producer(settings) for _ in range(connections)]
    while True:
        for producer in producers:
            producer.poll(0)
            try:
                while True:
                    producer.produce(topic, VALUE, partition=0)
            except BufferError:
                pass
        time.sleep(PAUSE_SECONDS)


def consume():
    sizes = {"fetch.max.bytes": size, "max.partition.fetch.bytes": size}
    settings = shared | sizes | {"group.id": client_id, "enable.auto.commit": False}
    consumers = [Consumer(settings) for _ in range(connections)]
    for consumer in consumers:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    records, end = 0, None
    while end is None or time.monotonic() < end:
        for consumer in consumers:
            for message in consumer.consume(10_000, PAUSE_SECONDS):
                if message.error():
                    fail(message.error())
                records, end = records + 1, end or time.monotonic() + seconds
    print(records, flush=True)
    os._exit(0)


{"produce": produce, "consume": consume}[direction]()
