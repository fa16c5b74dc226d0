"""Changes leaders under idempotent producers that keep starting on new partitions.

librdkafka and the Java client each send a few batches to a partition, and go on to the next one. After the last
partition, a new producer takes over. Meanwhile leadership is transferred, and nodes are killed and paused. A change
counts only if the metrics show another node as the leader of a data group, in a later term.
"""

import collections
import random
import re
import signal
import time

from system.harness import install
from system.harness.driver import Driver
from system.harness.processes import SECONDS_MAX, until

TOPIC = "orders"
GROUPS = 12
PARTITIONS = 120
# A producer sends as many records to each partition: the batches that it may have in flight.
RECORDS = 5
# It takes turns between as many partitions, so each record gets a batch of its own.
AT_ONCE = 5
PAUSE_MS = 15
# Longer than the longest election timeout.
STOP_SECONDS = 0.8


def test_each_record_is_delivered_and_stored_once_and_in_order(cluster, option):
    lines = {"librdkafka": install.python("confluent.py"), "java": install.java("ApacheClient")}
    cluster.start("--groups", GROUPS).create(TOPIC, partitions=PARTITIONS)
    drivers = {name: Driver(cluster, name, [*line, cluster.servers], 2 * SECONDS_MAX) for name, line in lines.items()}
    for name, driver in drivers.items():
        driver.stream(topic=TOPIC, plan=plan(name), pause_ms=PAUSE_MS)

    rng, changes = random.Random(option("--seed", 1)), collections.Counter()
    while changes.total() < option("--changes", 1_000):
        for name, driver in drivers.items():
            count = driver.delivered()
            until(f"{name} delivers a record", lambda: driver.delivered() > count)
        [fault] = rng.choices([transfer, kill, pause, pause_followers], [2, 1, 1, 1])
        before = until("each group has a leader", lambda: leaders(cluster))
        fault(cluster, rng.choice([leader for _, leader in before.values()]))
        for group, (term, leader) in until("the cluster has recovered", lambda: leaders(cluster)).items():
            changes[fault.__name__] += term > before[group][0] and leader != before[group][1]
    print(f"\n{changes.total()} leader changes, after: {dict(changes)}")

    reports, found = {name: driver.finish() for name, driver in drivers.items()}, stored(cluster)
    assert not [value for value, count in found.items() if count > 1], "stored twice"
    for name, (values, errors) in reports.items():
        starts = sum(value.endswith(" 0") for value in values)
        print(f"{name}: {len(values)} records delivered, {starts} of them the first of a producer in a partition")
        assert not [value for value in values if not found[value]], "missing"
        assert not errors


def plan(name):
    """The partitions and values of one producer, in the order in which it sends them."""
    return [
        [partition, f"{name} {partition} {record}"]
        for first in range(0, PARTITIONS, AT_ONCE)
        for record in range(RECORDS)
        for partition in range(first, first + AT_ONCE)
    ]


def leaders(cluster):
    """The term and the leader of each data group, if all nodes are ready and all groups have one."""
    found = {}
    for node in cluster.admin:
        try:
            cluster.get(node, "/readyz")
            metrics = cluster.get(node, "/metrics")
        except OSError:
            return None
        terms = dict(re.findall(r'(?m)^tidelog_raft_term{group="(\d+)"} (\d+)$', metrics))
        for group in re.findall(r'(?m)^tidelog_raft_leader{group="([1-9]\d*)"} 1$', metrics):
            found[group] = max(found.get(group, ()), (int(terms[group]), node))
    return len(found) == GROUPS and found


def transfer(cluster, node):
    # It fails if an election comes in between.
    cluster.attempt("cluster", "transfer-leader", "--node", node)


def kill(cluster, node):
    cluster.restart(node, "--kill", "--force")


def pause(cluster, *nodes):
    cluster.signal(signal.SIGSTOP, *nodes)
    time.sleep(STOP_SECONDS)
    cluster.signal(signal.SIGCONT, *nodes)


def pause_followers(cluster, node):
    """The node refuses batches for a while, and may then lead again."""
    pause(cluster, *cluster.admin.keys() - {node})


def stored(cluster):
    """How often each value is in its partition. Checks their order."""
    found = collections.Counter()
    for partition in range(PARTITIONS):
        last = {}
        for value in cluster.values(TOPIC, "--partition", partition):
            number, name, wanted, record = value.split()
            found[value] += int(wanted) == partition
            assert int(record) >= last.get((number, name), 0), f"out of order: {value}"
            last[number, name] = int(record)
    return found
