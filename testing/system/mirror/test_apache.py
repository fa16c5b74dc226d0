"""What only real brokers of Kafka show: their replicas, their cleaner and their crashes."""

import pytest
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import NewTopic, OffsetSpec

from system.harness.kafka import Kafka, only, send
from system.harness.processes import SECONDS_MAX, run, until
from system.mirror.sites import numbered, stored

REASSIGN = """
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.TopicPartition;

class Reassign {
    public static void main(String[] arguments) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            var replicas = new NewPartitionReassignment(List.of(Integer.parseInt(arguments[1])));
            var moves = Map.of(new TopicPartition("orders", 0), Optional.of(replicas));
            admin.alterPartitionReassignments(moves).all().get();
        }
    }
}
"""


@pytest.fixture
def brokers(new_apache_kafka):
    with new_apache_kafka() as brokers:
        yield brokers


def create(brokers, replicas, settings=()):
    topic = NewTopic("orders", 1, replica_assignment=[replicas], config=dict(settings))
    only(brokers.kafka.admin.create_topics([topic]))
    until("the topic has a leader", lambda: offset(brokers.kafka, OffsetSpec.latest()) == 0)


def offset(kafka, which):
    """`None` while the partition has no leader."""
    try:
        return only(kafka.admin.list_offsets({TopicPartition("orders", 0): which}, request_timeout=10)).offset
    except KafkaException:
        return None


def partition(brokers):
    return brokers.kafka.admin.list_topics("orders", timeout=SECONDS_MAX).topics["orders"].partitions[0]


def follow(target, brokers):
    target.follow("kafka", brokers, topics="orders")
    target.run("mirror", "status", "kafka", "--wait", SECONDS_MAX)


def test_a_promotion_waits_for_acknowledged_records_above_the_high_watermark(brokers, target):
    """Regression: `promote` left behind the `acks=1` records that Kafka hides below `min.insync.replicas`."""
    brokers.start(2)
    create(brokers, [0, 1], {"min.insync.replicas": "2"})
    send(brokers.kafka.producer(), numbered("early", 10), topic="orders")
    follow(target, brokers)
    brokers.stop(1)
    until("the follower is out of sync", lambda: partition(brokers).isrs == [0])
    send(brokers.kafka.producer({"acks": 1}, is_idempotent=False), numbered("late", 10), topic="orders")

    def obstacles():
        return [one["code"] for one in target.report("mirror", "promote", "kafka", "--wait", 0)["obstacles"]]

    until("the obstacle", lambda: obstacles() == ["E2582"], pause_max=1)
    brokers.restart(1)
    target.run("mirror", "promote", "kafka", "--wait", SECONDS_MAX)
    assert list(target.stored("orders").values()) == numbered("early", 10) + numbered("late", 10)


def test_a_compacted_copy_continues_after_a_reassignment(brokers, target):
    """Regression: the new replica did not know the copy's last leader epoch, and the copy halted."""

    def move(node):
        run(*brokers.java, program, brokers.servers, node)
        until("the move", lambda: partition(brokers).replicas == [node] and offset(brokers.kafka, OffsetSpec.latest()))

    def update(value):
        send(producer, [{"key": key, "value": value} for key in numbered("key", 10)], topic="orders")

    def last_values(kafka):
        return {record.key(): record.value() for record in kafka.read("orders")}

    def has_compacted():
        update("second")
        return "first" not in stored(brokers.kafka, "orders").values()

    brokers.start(2)
    program = brokers.folder / "Reassign.java"
    program.write_text(REASSIGN)
    create(brokers, [0], {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"})
    producer = brokers.kafka.producer()
    send(producer, ["value"], topic="orders", key="constant")
    move(1)
    update("first")
    follow(target, brokers)
    target.run("mirror", "pause", "kafka")
    target.reaches("kafka", "orders", "paused")
    move(0)
    until("the cleaner", has_compacted, pause_max=1)
    move(1)
    update("third")

    target.run("mirror", "resume", "kafka")

    target.reaches("kafka", "orders", "unproven")
    target.insists("mirror", "verify", "kafka")
    target.run("mirror", "promote", "kafka", "--wait", SECONDS_MAX)
    assert last_values(target.kafka) == last_values(brokers.kafka)


def test_a_copy_outlasts_a_crash_that_brings_deleted_records_back_and_fails_back(brokers, target):
    """Regression: Kafka had not saved its log start, and `verify` halted the copy that lacked the deleted records."""
    brokers.start(settings={"log.flush.start.offset.checkpoint.interval.ms": 3_600_000})
    create(brokers, [0])
    send(brokers.kafka.producer(), numbered("old", 10), topic="orders")
    follow(target, brokers)
    only(brokers.kafka.admin.delete_records([TopicPartition("orders", 0, 5)]))
    until("the copy follows the deletion", lambda: offset(target.kafka, OffsetSpec.earliest()) == 5)
    brokers.kill(0)
    brokers.restart(0)
    until("the earlier log start", lambda: offset(Kafka(brokers.servers), OffsetSpec.earliest()) == 0, pause_max=1)
    target.run("mirror", "status", "kafka", "--wait", SECONDS_MAX)

    assert "shows the offsets 0..5 again" in target.run("mirror", "verify", "kafka")
    target.run("mirror", "promote", "kafka", "--wait", SECONDS_MAX)

    target.write("orders", numbered("new", 4))
    target.kafka.commit("billing", [("orders", 0, 12)])
    for _ in range(2):
        target.run("mirror", "failback", "kafka")
    assert list(stored(brokers.kafka, "orders").values()) == numbered("old", 10) + numbered("new", 4)
    with brokers.kafka.consumer("billing") as consumer:
        assert consumer.committed([TopicPartition("orders", 0)], SECONDS_MAX)[0].offset == 12
