"""Kafka clients in the process of the test: those of librdkafka, and a bare connection."""

import functools
import socket
import struct

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from system.harness.processes import SECONDS_MAX, during

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


class Kafka:
    """Makes clients for `servers`. All of them get `settings`, such as those of TLS."""

    def __init__(self, servers, settings=()):
        self.settings = {"bootstrap.servers": servers, "log_level": 0, **dict(settings)}

    @functools.cached_property
    def admin(self):
        return AdminClient(self.settings)

    def producer(self, settings=(), is_idempotent=True):
        return Producer(self.settings | {"enable.idempotence": is_idempotent} | dict(settings))

    def consumer(self, group, settings=()):
        known = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        return Consumer(self.settings | known | dict(settings))

    def reader(self, topic, partitions, settings=()):
        """A consumer at the beginning of `partitions`, without a group."""
        consumer = self.consumer("unused", {"auto.offset.reset": "error", **dict(settings)})
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
        return consumer

    def read(self, topic, partitions=(0,)):
        """All committed records."""
        found, unread = [], set(partitions)
        with self.reader(topic, partitions, {"enable.partition.eof": True}) as reader:
            for _ in during(SECONDS_MAX):
                for record in reader.consume(1_000, 0.2):
                    if not record.error():
                        found.append(record)
                    elif record.error().code() == KafkaError._PARTITION_EOF:
                        unread.discard(record.partition())
                if not unread:
                    return found
        raise AssertionError(f"cannot read the partitions {unread} of {topic}")

    def commit(self, group, positions):
        """Each position has a topic, a partition and an offset."""
        change = ConsumerGroupTopicPartitions(group, [TopicPartition(*position) for position in positions])
        for partition in only(self.admin.alter_consumer_group_offsets([change])).topic_partitions:
            assert partition.error is None, f"{group}: {partition}"

    def configure_group(self, group, settings):
        entries = [ConfigEntry(*map(str, one), incremental_operation=AlterConfigOpType.SET) for one in settings.items()]
        resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)
        only(self.admin.incremental_alter_configs([resource]))


def only(futures):
    """The result of a call of an admin client for one subject."""
    [future] = futures.values()
    return future.result(SECONDS_MAX)


def login(mechanism, user, password, ca):
    """The settings for TLS and a password."""
    tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(ca)}
    return tls | {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}


def send(producer, records, seconds=SECONDS_MAX, **fields):
    """Returns once all are acknowledged. A record is a value, or has the arguments of `produce` that `fields` lacks."""
    errors = []
    for record in records:
        record = record if isinstance(record, dict) else {"value": record}
        producer.produce(**fields, **record, on_delivery=lambda error, _: error and errors.append(str(error)))
    assert producer.flush(seconds) == 0 and not errors, f"not all records are acknowledged: {set(errors)}"


def compare(found, expected):
    """As `==`, for lists that are too long for a report of all differences."""
    assert len(found) == len(expected), f"{len(found)} records instead of {len(expected)}"
    for place, (one, other) in enumerate(zip(found, expected)):
        assert one == other, f"record {place}: {str(one)[:200]} instead of {str(other)[:200]}"


def text(value):
    """A string of the protocol."""
    return struct.pack(">h", len(value)) + value.encode()


class Connection:
    """Sends requests that the test has encoded."""

    def __init__(self, server):
        with socket.create_connection(tuple(server.split(":")), SECONDS_MAX) as connection:
            self.stream = connection.makefile("rwb")

    def send(self, api, version, body=b""):
        request = struct.pack(">hhi", api, version, 0) + text("test") + body
        self.stream.write(struct.pack(">i", len(request)) + request)
        self.stream.flush()

    def receive(self):
        [length] = struct.unpack(">i", self.stream.read(4))
        return self.stream.read(length)[4:]

    def close(self):
        self.stream.close()
