"""Changes leaders under idempotent producers that keep starting on new partitions.

Usage: leader_changes.py TIDELOG FOLDER [--changes N] [--seed N] [--base-port PORT]

TIDELOG is the command line program, with `tidelogd` next to it. FOLDER gets the directory of the
cluster and the output of the clients.

librdkafka and the Java client each send a few batches to a partition, and go on to the next one. After
the last partition, a new producer takes over. Meanwhile leadership is transferred, and nodes are killed
and paused. A change counts only if the metrics show another node as the leader of a data group, in a
later term.

The run passes if every record is reported as delivered, and is in its log once and in order.
"""

import argparse
import collections
import json
import os
import pathlib
import random
import re
import signal
import sys
import time
import tomllib
import urllib.request

import install
from cluster import NODES, Cluster
from driver import Driver
from scenarios import SECONDS_MAX, until

CLIENTS = {"librdkafka": install.python("confluent.py"), "java": install.java()}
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
# How often leaders are transferred, killed, paused, and left without followers.
WEIGHTS = [2, 1, 1, 1]
# The nodes are on this machine.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Examples that the report shows of each kind of violation.
SHOWN_MAX = 5


def plan(name):
    """The partitions and values of one producer, in the order in which it sends them."""
    return [
        [partition, f"{name} {partition} {record}"]
        for first in range(0, PARTITIONS, AT_ONCE)
        for record in range(RECORDS)
        for partition in range(first, first + AT_ONCE)
    ]


class Faults:
    """Disturbs the leaders, and counts the changes that follow."""

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.random = random.Random(seed)
        self.changes = collections.Counter()
        nodes = json.loads(cluster.administer("status", "--json", check=False))["nodes"]
        self.addresses = {node["id"]: node["admin"] for node in nodes}
        # The term and the leader of each data group.
        self.leaders = {}

    def look(self):
        """Reads the metrics. Returns whether all nodes are ready and all groups have a leader."""
        leaders = {}
        for node, address in self.addresses.items():
            try:
                HTTP.open(f"http://{address}/readyz").close()
                metrics = HTTP.open(f"http://{address}/metrics").read().decode()
            except OSError:
                return False
            terms = dict(re.findall(r'^tidelog_raft_term{group="(\d+)"} (\d+)$', metrics, re.MULTILINE))
            for group in re.findall(r'^tidelog_raft_leader{group="([1-9]\d*)"} 1$', metrics, re.MULTILINE):
                leaders[group] = max(leaders.get(group, ()), (int(terms[group]), node))
        self.leaders = leaders
        return len(leaders) == GROUPS

    def next(self):
        [fault] = self.random.choices([self.transfer, self.kill, self.pause, self.pause_followers], WEIGHTS)
        until("each group has a leader", self.look)
        before = self.leaders
        fault(self.random.choice([leader for _, leader in before.values()]))
        until("the cluster has recovered", self.look)
        for group, (term, leader) in self.leaders.items():
            self.changes[fault.__name__] += term > before[group][0] and leader != before[group][1]

    def transfer(self, node):
        # It fails if an election comes in between.
        self.cluster.administer("cluster", "transfer-leader", "--node", node, check=False)

    def kill(self, node):
        self.cluster.run("restart-node", "--dir", self.cluster.dir, "--node", node, "--kill", "--force")

    def pause(self, node):
        self.stop([node])

    def pause_followers(self, node):
        """The node refuses batches for a while, and may then lead again."""
        self.stop([other for other in range(NODES) if other != node])

    def stop(self, nodes):
        processes = [(self.cluster.dir / f"node-{node}/process.toml").read_text() for node in nodes]
        pids = [tomllib.loads(process)["pid"] for process in processes]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            time.sleep(STOP_SECONDS)
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


def disturb(faults, drivers, changes):
    """Causes faults until there were `changes`. Returns an error if a client makes no progress."""
    shown = 0
    while faults.changes.total() < changes:
        for name, driver in drivers.items():
            before = driver.delivered()
            try:
                until(f"{name} delivers a record", lambda: driver.delivered() > before)
            except AssertionError as error:
                return [str(error)]
        faults.next()
        if faults.changes.total() >= shown + 100:
            shown = faults.changes.total()
            print(f"{shown} leader changes", file=sys.stderr)
    return []


def compare(cluster, delivered):
    """Reads all logs. Returns the values that break the promise, by the kind of violation."""
    found, swapped = collections.Counter(), []
    for partition in range(PARTITIONS):
        last = {}
        for value in cluster.administer("consume", TOPIC, "--partition", partition).splitlines():
            number, name, wanted, record = value.split()
            found[value] += int(wanted) == partition
            if int(record) < last.get((number, name), 0):
                swapped.append(value)
            last[number, name] = int(record)
    return {
        "missing": [value for value in delivered if not found[value]],
        "stored twice": [value for value, count in found.items() if count > 1],
        "out of order": swapped,
    }


def run(cluster, drivers, options):
    """Prints the result. Returns whether the run has passed."""
    cluster.administer("channel", "create", TOPIC, "--partitions", PARTITIONS)
    faults, started = Faults(cluster, options.seed), time.monotonic()
    for name, driver in drivers.items():
        driver.stream(topic=TOPIC, plan=plan(name), pause_ms=PAUSE_MS)
    errors, delivered = disturb(faults, drivers, options.changes), []
    causes = ", ".join(f"{count} after {fault}" for fault, count in sorted(faults.changes.items()))
    print(f"{faults.changes.total()} leader changes in {time.monotonic() - started:.0f} s: {causes}")
    for name, driver in drivers.items():
        values, failed = driver.finish()
        starts = sum(value.endswith(" 0") for value in values)
        print(f"{name}: {len(values)} records delivered, {starts} of them the first of a producer in a partition")
        delivered += values
        errors += failed
    violations = compare(cluster, delivered) | {"failed": errors}
    for kind, values in violations.items():
        print(f"{kind}: {len(values)}", *values[:SHOWN_MAX], sep="\n  ")
    return not any(violations.values())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("tidelog")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--changes", type=int, default=1_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--base-port", type=int)
    options = parser.parse_args()
    os.makedirs(options.folder / "logs", exist_ok=True)
    lines = {name: line(options.folder) for name, line in CLIENTS.items()}
    port = ["--base-port", options.base_port] if options.base_port else []
    cluster, drivers = Cluster(options.tidelog, options.folder, "--groups", GROUPS, *port), {}
    try:
        for name, line in lines.items():
            log = options.folder / f"logs/{name}-leader-changes.log"
            drivers[name] = Driver([*line, cluster.servers], log, 2 * SECONDS_MAX)
        has_passed = run(cluster, drivers, options)
    finally:
        for driver in drivers.values():
            driver.close()
        cluster.down()
    sys.exit(0 if has_passed else 1)


main()
