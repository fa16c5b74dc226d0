"""A consumer of librdkafka begins at the committed offsets, also if a node cannot name them at once."""

import pytest
from confluent_kafka import TopicPartition

from system.harness.kafka import only, send
from system.harness.processes import SECONDS_MAX, until

pytestmark = pytest.mark.quick
TOPIC = "orders"
PARTITIONS = [0, 1]


@pytest.fixture(scope="module")
def orders(new_cluster):
    """A cluster with three records in each partition."""
    with new_cluster() as cluster:
        cluster.start().settle().create(TOPIC, partitions=len(PARTITIONS))
        for partition in PARTITIONS:
            send(cluster.kafka.producer(), ["0", "1", "2"], topic=TOPIC, partition=partition)
        yield cluster


def consumer_at_offset_1(cluster, group, settings=()):
    """It knows its coordinator, and has no partitions yet."""
    consumer = cluster.kafka.consumer(group, settings)
    consumer.commit(offsets=[TopicPartition(TOPIC, partition, 1) for partition in PARTITIONS], asynchronous=False)
    return consumer


def assign_in_steps(consumer):
    """The second partition arrives while the consumer asks for the offset of the first one."""
    for partition in PARTITIONS:
        consumer.incremental_assign([TopicPartition(TOPIC, partition)])


def first_offsets(consumer):
    found = {}

    def has_all():
        for record in consumer.consume(10, 0.2):
            if not record.error():
                found.setdefault(record.partition(), record.offset())
        return len(found) == len(PARTITIONS)

    until("a record of each partition", has_all)
    return [found[partition] for partition in PARTITIONS]


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_a_consumer_asks_the_next_coordinator(orders, isolation):
    """Regression: the coordinator moved just before librdkafka 2.16 asked for its offsets. The consumer kept its
    partitions, and never read them (https://github.com/confluentinc/librdkafka/issues/5586)."""
    group = f"moved-{isolation}"
    with consumer_at_offset_1(orders, group, {"isolation.level": isolation}) as consumer:
        coordinator = only(orders.kafka.admin.describe_consumer_groups([group])).coordinator.id
        orders.run("cluster", "transfer-leader", "--node", coordinator)
        assign_in_steps(consumer)
        assert first_offsets(consumer) == [1, 1]


def test_a_consumer_that_gets_another_partition_still_waits_for_a_transaction(orders):
    """Regression: librdkafka 2.16 got another partition while it waited for a stable offset. It then took the -1 beside
    UNSTABLE_OFFSET_COMMIT for "no commit", and followed `auto.offset.reset`."""
    producer = orders.kafka.producer({"transactional.id": "payer"})
    producer.init_transactions(SECONDS_MAX)
    with consumer_at_offset_1(orders, "waiting") as consumer:
        producer.begin_transaction()
        offsets = [TopicPartition(TOPIC, partition, 2) for partition in PARTITIONS]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), SECONDS_MAX)
        assign_in_steps(consumer)
        # The node refuses the first request after 2 s.
        assert [record.offset() for record in consumer.consume(10, 5) if not record.error()] == []
        producer.commit_transaction(SECONDS_MAX)
        assert first_offsets(consumer) == [2, 2]
