"""Restarts three nodes in turn under consumer groups of both protocols.

Usage: rolling_restart.py TIDELOG FOLDER [--base-port PORT]

TIDELOG is the command line program, with `tidelogd` next to it. FOLDER gets the directory of the
cluster and the output of the clients.

Each group has two members, and a producer sends all the time. Each node is restarted gracefully, and then
each is killed and started again. So every group loses its coordinator at least twice.

The run passes if no member is told of a rebalance, and each group reads each record exactly once.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import sys
import time

import install
from cluster import NODES, PARTITIONS, Cluster
from driver import Driver, Member
from scenarios import SECONDS_MAX, have_equal_shares, until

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
PLAN = [[number % PARTITIONS, str(number)] for number in range(400)]
PAUSE_MS = 25


def rebalances(groups):
    """How often the members of each group have got or lost partitions so far."""
    return collections.Counter(
        {name: sum(member.driver.rebalances() for member in members) for name, members in groups.items()}
    )


def received(members):
    return collections.Counter(value for member in members for value in member.poll())


def restart_each(cluster, producer, groups):
    """Restarts each node twice. After each restart, every member must receive new records."""
    members = [member for members in groups.values() for member in members]
    for options in [[], ["--kill"]]:
        for node in range(NODES):
            cluster.run("restart-node", "--dir", cluster.dir, "--node", node, *options)
            time.sleep(SETTLE_SECONDS)
            for member in members:
                before = len(member.poll())
                until("each member receives new records", lambda: len(member.poll()) > before)
            print(f"restarted node {node}", *options, f"after {producer.delivered()} records", file=sys.stderr)


def run(cluster, start):
    """Prints the result. Returns whether the run has passed. `start` starts a driver."""
    cluster.administer("channel", "create", TOPIC, "--partitions", PARTITIONS)
    groups = {
        name: [Member(start(f"{name}-{at}", line), name, TOPIC, "earliest", SESSION_MS) for at, line in enumerate(lines)]
        for name, lines in GROUPS.items()
    }
    for name, members in groups.items():
        until(f"each member of {name} has its share", lambda: have_equal_shares(*members))
    before = rebalances(groups)
    assert all(before.values()), f"some drivers have not noticed their first rebalance: {before}"
    producer = start("producer", ["confluent.py"])
    producer.stream(topic=TOPIC, plan=PLAN, pause_ms=PAUSE_MS)
    restart_each(cluster, producer, groups)
    delivered, errors = producer.finish()
    print(f"{len(delivered)} records delivered, {len(errors)} failed", *errors[:5], sep="\n  ")
    has_passed = not errors
    for name, members in groups.items():
        until(f"{name} has read every record", lambda: received(members).keys() >= set(delivered))
        twice = received(members).total() - len(delivered)
        callbacks = rebalances(groups)[name] - before[name]
        print(f"{name}: {callbacks} callbacks of rebalances, {twice} records read twice")
        has_passed &= callbacks == twice == 0
    return has_passed


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("tidelog")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--base-port", type=int)
    options = parser.parse_args()
    os.makedirs(options.folder / "logs", exist_ok=True)
    port = ["--base-port", options.base_port] if options.base_port else []
    cluster = Cluster(options.tidelog, options.folder, *port)
    with contextlib.ExitStack() as running:
        running.callback(cluster.down)

        def start(name, line):
            line = [*install.python(*line)(options.folder), cluster.servers]
            driver = Driver(line, options.folder / f"logs/{name}-rolling-restart.log", 2 * SECONDS_MAX)
            running.callback(driver.close)
            return driver

        has_passed = run(cluster, start)
    sys.exit(0 if has_passed else 1)


main()
