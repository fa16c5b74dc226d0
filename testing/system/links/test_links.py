"""The mixed workload on full, lossy and reordering links. See docs/testing/disks-and-links.md.

Each test causes a fault, shows with the counters of the links that it has happened, and ends it. Then the cluster must
heal, and keep the promise of `harness/workload.py`. A test compares times and rates last, so that they hide no loss.
"""

import contextlib
import itertools
import json
import statistics
import struct
import time
from pathlib import Path

import pytest

from system.harness.cluster import Cluster
from system.harness.kafka import Connection, send, text
from system.harness.namespaces import Network, namespace
from system.harness.processes import attempt, background, during, output_of, poll, run, until
from system.harness.workload import NumberedLoad, Workload
from system.links.links import HOSTS, MBIT, Links

NODES, OPERATOR = HOSTS[:3], HOSTS[3]
BETWEEN_NODES = list(itertools.combinations(NODES, 2))
# A link that carries this share of its rate is full.
FULL = 0.7
POOR = {"loss_percent": 2, "late_percent": 10, "late_ms": 5}
META_GROUP = 0
FIND_COORDINATOR = 10
# The machines share the processors, and a late heartbeat must not cause an election.
SETTINGS = {"raft_tick_ms": 100, "kafka_allow_plaintext": "true", "listen_admin": "127.0.0.1:7403"}


class Site(Cluster):
    def begin(self):
        self.enter_context(namespace("net"))
        self.enter_context(namespace("mnt"))
        # Only the links shall limit the nodes, so their data is in memory.
        for folder in [Path("/run/netns"), Path("/etc/netns"), *map(self.data, NODES)]:
            folder.mkdir(parents=True, exist_ok=True)
            run("mount", "-t", "tmpfs", "-o", "mode=700", "links", folder)
        self.network = Network(self, "links", len(HOSTS))
        self.links = Links(self, self.network)
        self.found([self.network.address(node + 1) for node in NODES])
        for node in NODES:
            self.start_node(node, "--bootstrap", **SETTINGS)
        self.workload = Workload(self)
        self.settle()

    def partitions(self, channel):
        return self.json("channel", "describe", channel)["partitions"]

    def data_leaders(self):
        return [group["leader"] for group in self.json("status")["groups"] if group["id"] != META_GROUP]

    def bad_links(self):
        """The nodes that the doctor names for bad links."""
        findings = self.report("doctor")["findings"]
        return {node for finding in findings if finding["kind"] == "bad_link" for node in finding["nodes"]}


@pytest.fixture
def site(new_sandbox, programs):
    with new_sandbox(Site, programs) as site:
        site.begin()
        yield site


class Flood:
    """A producer that writes to one partition as fast as the cluster allows. Its leader also leads `neighbor`."""

    def __init__(self, site):
        self.site = site
        site.create("small", partitions=16)
        site.create("import", partitions=16)
        # There are more data groups than nodes, and each has some of these partitions.
        busy, neighbor = next(
            (busy, other)
            for busy, other in itertools.product(site.partitions("import"), site.partitions("small"))
            if busy["leader"] == other["leader"] and busy["group"] != other["group"]
        )
        self.leader, self.neighbor = busy["leader"], neighbor["partition"]
        self.load = NumberedLoad(site, "import", [busy["partition"]], 250_000, pause=0.005)
        self.load.wait_for_progress(100)

    def use_of_links(self, seconds):
        """The share of its rate that the fuller link of the leader carries. A majority needs only one."""
        followers, links = [node for node in NODES if node != self.leader], self.site.links
        start, before = time.monotonic(), [links.counters(self.leader, node)["bytes"] for node in followers]
        time.sleep(seconds)
        carried = max(links.counters(self.leader, node)["bytes"] - old for node, old in zip(followers, before))
        return carried * 8 / (time.monotonic() - start) / (MBIT * 1e6)

    def records_per_second(self, seconds):
        start, before = time.monotonic(), self.load.progress.total()
        time.sleep(seconds)
        return (self.load.progress.total() - before) / (time.monotonic() - start)


def seconds_of(work, *arguments):
    start = time.monotonic()
    work(*arguments)
    return time.monotonic() - start


def coordinator_of(site, transactional_id):
    with contextlib.closing(Connection(site.address(0, 2))) as connection:
        connection.send(FIND_COORDINATOR, 1, text(transactional_id) + b"\x01")
        response = connection.receive()
    error, message_bytes = struct.unpack_from(">4xhh", response)
    assert error == 0, response
    return struct.unpack_from(">i", response, 8 + max(message_bytes, 0))[0]


def test_full_links_stop_no_other_group(site, option):
    """Regression: one producer that filled a link stopped all transactions, and the verdict said "no leader"."""
    flood, seconds = Flood(site), option("--seconds", 20)
    # A coordinator on another node is in another raft group.
    name = next(name for name in map(str, range(100)) if coordinator_of(site, name) != flood.leader)
    plain, transactional = site.kafka.producer({"linger.ms": 0}), site.kafka.producer({"transactional.id": name})
    transactional.init_transactions(30)
    levels, appends, commits = [], [], []

    def append():
        send(plain, ["append"], topic="small", partition=flood.neighbor)

    def commit():
        transactional.begin_transaction()
        transactional.produce("small", "commit", partition=flood.neighbor)
        transactional.commit_transaction(30)

    # The first ones also connect.
    append()
    commit()
    verdicts = site.loop(lambda: levels.append(site.report("health").get("level")), 0.5)
    use = background(flood.use_of_links, seconds)
    for _ in during(seconds):
        appends.append(seconds_of(append))
        commits.append(seconds_of(commit))
    verdicts.close()
    site.workload.wait_for_progress()
    bad_links = site.bad_links()
    flood.load.verify()
    site.workload.verify()
    assert len(site.kafka.read("small", [flood.neighbor])) == 2 + len(appends) + len(commits)

    median = statistics.median(appends)
    print(f"links {use.result():.0%} full; median append {median:.3f} s; slowest commit {max(commits):.2f} s")
    assert use.result() > FULL, "the producer has not filled a link"
    assert {"healthy", "degraded"} & set(levels), "no verdict has arrived"
    assert not {"unavailable", "data_lost"} & set(levels)
    assert not bad_links, "a full link is no bad link"
    assert max(commits) < 2
    assert median < 0.2


def test_late_packets_do_not_count_as_congestion(site, option):
    """Regression: with 1 % of late packets, a partition kept a tenth of its rate."""
    flood, seconds = Flood(site), option("--seconds", 10)
    use = background(flood.use_of_links, seconds)
    in_order = flood.records_per_second(seconds)
    assert total(site, "overtaken") == 0
    site.links.set(BETWEEN_NODES, late_percent=1, late_ms=0.5)
    flood.records_per_second(2)
    reordered = flood.records_per_second(seconds)
    overtaken = total(site, "overtaken")
    site.links.set(BETWEEN_NODES)
    flood.load.verify()
    site.workload.verify()

    print(f"links {use.result():.0%} full; {overtaken} packets overtaken; {reordered / in_order:.2f} x the rate")
    assert use.result() > FULL, "the producer has not filled a link"
    assert overtaken > 100, "the links have not reordered packets"
    assert reordered >= 0.6 * in_order


def total(site, counter):
    return sum(site.links.counters(*direction)[counter] for direction in itertools.permutations(NODES, 2))


def links_of(node):
    return [(node, other) for other in NODES if other != node]


def test_leaders_leave_a_node_with_lossy_links(site):
    """Regression: the node kept leading, its appends took seconds, and the doctor found nothing."""
    node = statistics.mode(site.data_leaders())
    assert not site.bad_links()
    before = {pair: site.links.counters(*pair) for pair in links_of(node)}
    site.links.set(links_of(node), loss_percent=10)
    for _ in during(30):
        site.workload.orders.wait_for_progress()
    poll(lambda: node in site.bad_links() and node not in site.data_leaders(), 15)
    named, leaders = site.bad_links(), site.data_leaders()
    changes = [site.links.counters(*pair) - counters for pair, counters in before.items()]
    site.workload.wait_for_progress()
    site.links.set(BETWEEN_NODES)
    site.workload.verify()

    losses = [round(change["lost"] / change["packets"], 3) for change in changes]
    print(f"node {node} has lost {losses} of its packets; the doctor names {named}; the leaders are {leaders}")
    assert all(0.07 < loss < 0.13 for loss in losses)
    assert node in named, "the doctor does not name the node"
    assert leaders and set(leaders) <= set(NODES) - {node}, "the node still leads a data group"
    until("the end of the finding", lambda: not site.bad_links(), pause_max=2)


def test_two_nodes_go_on_over_poor_links(site):
    """The node that has just returned must catch up, because the next one then loses its links.

    Regression: on links that hardly carry the workload, it got no snapshot for a minute.
    """
    for node in NODES:
        site.links.set(BETWEEN_NODES, **POOR)
        site.workload.wait_for_progress(50)
        site.links.set(links_of(node), loss_percent=100)
        until(f"the others miss node {node}", lambda: {"node_down", "no_majority"} & site.findings())
        site.workload.wait_for_progress()
    site.links.set(BETWEEN_NODES)
    site.workload.verify()
    print(f"of {total(site, 'packets')} packets, {total(site, 'lost')} lost and {total(site, 'overtaken')} overtaken")
    assert total(site, "lost") > 100 and total(site, "overtaken") > 100


def test_the_command_line_works_from_far_away(site):
    """Regression: at a round trip of 280 ms, `health` and `status` said that no node answers."""

    def tidelog(*arguments, given=""):
        line = site.network.command(OPERATOR + 1, site.line(*arguments))
        return output_of(attempt(*line, given=given, env=site.variables))

    site.links.set(links_of(OPERATOR), round_trip_ms=400)
    assert seconds_of(tidelog, "channel", "create", "far") > 0.8, "a handshake and a request take two round trips"
    tidelog("produce", "far", given="record")
    assert tidelog("consume", "far") == "record\n"
    assert json.loads(tidelog("--json", "health"))["level"] == "healthy"
    for command in ["status", "doctor"]:
        tidelog(command)
    site.workload.verify()
