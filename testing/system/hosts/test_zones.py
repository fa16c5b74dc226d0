"""Five nodes in three zones, under load, on machines that are network namespaces. Needs root, `nft` and `javac`."""

import collections
import re

import pytest

from system.harness import install
from system.harness.load import Load
from system.harness.namespaces import Network
from system.harness.network import get, metric
from system.harness.processes import SECONDS_MAX, run, until

pytestmark = pytest.mark.story

# The zone of each node. Node n is machine n + 1.
ZONES = ["north", "north", "south", "south", "west"]
NODES = range(len(ZONES))
WEST = ZONES.index("west")
TOPIC = "orders"


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        cluster.network = Network(cluster, "zones", len(ZONES))
        cluster.found([cluster.network.address(node + 1) for node in NODES])
        yield cluster


@pytest.fixture(scope="module")
def load(cluster):
    """Starts the nodes."""
    for node in NODES:
        start(cluster, node)
    wait_until_a_zone_may_be_lost(cluster)
    load = Load(cluster, cluster.kafka, TOPIC)
    load.wait_for_progress()
    wait_until_a_zone_may_be_lost(cluster)
    return load


@pytest.fixture(scope="module")
def readers(cluster, load):
    """Consumers in the zone `west`."""
    lines = {"librdkafka": install.python("zone_consumer.py"), "java": install.java("ZoneConsumer")}
    lines = {
        name: cluster.network.command(WEST + 1, [*line, cluster.servers, TOPIC, "west"]) for name, line in lines.items()
    }
    return [cluster.spawn(name, *line) for name, line in lines.items()]


def start(cluster, node, zone=None, zones="north,south,west"):
    listeners = {"listen_admin": "127.0.0.1:7403", "listen_metrics": f"{cluster.hosts[node]}:7404"}
    # The machines share the processors, and a late heartbeat must not cause an election.
    settings = {"kafka_allow_plaintext": "true", "raft_tick_ms": 200}
    return cluster.start_node(node, "--bootstrap", zone=zone or ZONES[node], zones=zones, **listeners, **settings)


def wait_until_a_zone_may_be_lost(cluster):
    def is_safe():
        health = cluster.report("health")
        return health.get("level") == "healthy" and health["loss_budget"]["zones"] == 1

    until("healthy, and any zone may be lost", is_safe)


def catch_up(load, readers):
    """Also checks that no reader has skipped or repeated a record."""

    def has_read(reader):
        reader.check()
        ends = collections.Counter()
        for partition, offset in re.findall(r"(?m)^(\d+) (\d+)\n", reader.output()):
            assert int(offset) == ends[int(partition)], f"{reader.log.stem} has jumped in partition {partition}"
            ends[int(partition)] += 1
        return all(offset < ends[partition] for partition, offset in places)

    load.wait_for_progress()
    places = list(load.acknowledged)
    until("the consumers read all records", lambda: all(map(has_read, readers)))


def refuses_a_misspelled_zone(cluster):
    def state():
        files = {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in cluster.data(WEST).rglob("*")}
        return files, cluster.log(WEST).count("did you mean `west`?")

    (cluster.node(WEST) / "log").touch()
    files, hints = state()
    assert start(cluster, WEST, zone="wset").wait(SECONDS_MAX) == 2
    assert state() == (files, hints + 1)


def test_a_new_node_with_a_misspelled_zone_writes_no_file(cluster):
    refuses_a_misspelled_zone(cluster)


def test_consumers_get_all_bytes_from_their_zone(cluster, load, readers):
    def fetched():
        return [metric(get(f"http://{host}:7404/metrics"), "tidelog_fetch_bytes_total") for host in cluster.hosts]

    def only_west_serves():
        before = fetched()
        catch_up(load, readers)
        served = [now - then for now, then in zip(fetched(), before)]
        print(f"fetched bytes by node: {served}")
        return served[WEST] == sum(served) > 0

    catch_up(load, readers)
    until("all bytes come from the zone of the consumers", only_west_serves)
    assert set(cluster.leaders(TOPIC)) - {WEST}, "no follower has served"


def test_they_go_on_while_their_follower_is_cut_off_from_the_other_nodes(cluster, load, readers):
    chains = (
        f"chain {hook} {{ type filter hook {hook} priority 0; meta l4proto udp drop; }};"
        for hook in ["input", "output"]
    )
    run(*cluster.network.command(WEST + 1, ["nft", f"table inet cut {{ {' '.join(chains)} }}"]))
    catch_up(load, readers)
    run(*cluster.network.command(WEST + 1, ["nft", "delete table inet cut"]))


@pytest.mark.parametrize(("zone", "how"), [("north", "isolated"), ("south", "killed"), ("west", "killed")])
def test_writes_go_on_without_a_zone(cluster, load, readers, zone, how):
    wait_until_a_zone_may_be_lost(cluster)
    nodes, network = [node for node in NODES if ZONES[node] == zone], cluster.network
    for node in nodes:
        network.isolate(node + 1) if how == "isolated" else cluster.kill(node)
    print(f"all partitions take writes after {load.wait_for_progress():.1f} s")
    until(
        "a verdict that allows no further zone",
        lambda: cluster.report("health").get("loss_budget", {}).get("zones") == 0,
    )
    for node in nodes:
        network.reconnect(node + 1) if how == "isolated" else start(cluster, node)
    catch_up(load, readers)


def test_a_member_with_a_misspelled_zone_changes_no_file(cluster, load):
    wait_until_a_zone_may_be_lost(cluster)
    cluster.kill(WEST)
    refuses_a_misspelled_zone(cluster)
    start(cluster, WEST)


def test_the_last_node_of_a_zone_stays_and_a_new_zone_needs_its_command(cluster, load):
    wait_until_a_zone_may_be_lost(cluster)
    cluster.refuses("E1291", "cluster", "remove-node", WEST)
    assert not cluster.succeeds("cluster", "zone", "remove", "west")
    cluster.kill(WEST)
    start(cluster, WEST, zone="west2", zones="north,south,west2")
    until(
        "the refusal of a zone that only the node has",
        lambda: re.search("E1290.*did you mean `west`", cluster.log(WEST)),
    )
    cluster.run("cluster", "zone", "add", "west2")
    moved = {"name": "west2", "nodes": [WEST]}
    until("the node is in the new zone", lambda: moved in cluster.report("cluster", "zone", "list")["zones"])
    cluster.run("cluster", "zone", "remove", "west")
    wait_until_a_zone_may_be_lost(cluster)


def test_no_record_is_lost_and_force_removes_the_last_node_of_a_zone(cluster, load):
    print(f"{load.verify()} acknowledged records")
    cluster.run("cluster", "remove-node", WEST, "--force")
