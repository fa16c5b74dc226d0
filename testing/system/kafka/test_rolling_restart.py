"""Restarts three nodes in turn under consumer groups of both protocols.

Each group has two members, and a producer sends all the time. Each node is restarted gracefully, and then each is
killed and started again. So every group loses its coordinator at least twice.
"""

import collections
import itertools
import time

from system.harness import install
from system.harness.cluster import PARTITIONS
from system.harness.driver import Driver, Member, have_equal_shares
from system.harness.processes import SECONDS_MAX, until

TOPIC = "orders"
# The drivers and settings of the members of each group.
GROUPS = {
    "classic": [["confluent.py"]] * 2,
    "cooperative": [["confluent.py", "partition.assignment.strategy=cooperative-sticky"]] * 2,
    "static": [["confluent.py", f"group.instance.id={name}"] for name in "ab"],
    "kip-848": [["confluent.py", "group.protocol=consumer"]] * 2,
    "kafka-python": [["kafka_python.py"]] * 2,
}
# The default of Kafka's clients. A shorter session could expire during an election on a busy machine.
SESSION_MS = 45_000
# Longer than the longest time between two heartbeats, so that every member hears from the new coordinator.
SETTLE_SECONDS = 6


def test_no_group_rebalances_or_reads_a_record_twice(cluster):
    def start(name, line):
        return Driver(cluster, name, install.python(*line, cluster.servers), 2 * SECONDS_MAX)

    def rebalances():
        return {name: sum(member.driver.rebalances() for member in members) for name, members in groups.items()}

    cluster.start().create(TOPIC, partitions=PARTITIONS)
    groups = {
        name: [Member(start(name, line), name, TOPIC, "earliest", SESSION_MS) for line in lines]
        for name, lines in GROUPS.items()
    }
    for name, members in groups.items():
        until(f"each member of {name} has its share", lambda: have_equal_shares(*members))
    before = rebalances()
    assert all(before.values()), "some drivers have not noticed their first rebalance"

    producer = start("producer", ["confluent.py"])
    producer.stream(topic=TOPIC, plan=[[number % PARTITIONS, str(number)] for number in range(400)], pause_ms=25)
    for options, node in itertools.product([[], ["--kill"]], cluster.admin):
        cluster.restart(node, *options)
        time.sleep(SETTLE_SECONDS)
        for member in itertools.chain(*groups.values()):
            count = len(member.poll())
            until("each member receives new records", lambda: len(member.poll()) > count)

    delivered, errors = producer.finish()
    print(f"\n{len(delivered)} records delivered")
    assert not errors
    for name, members in groups.items():
        until(f"{name} has read every record", lambda: received(members).keys() >= set(delivered))
        assert received(members).total() == len(delivered), f"{name} has read records twice"
    assert rebalances() == before


def received(members):
    return collections.Counter(value for member in members for value in member.poll())
