"""Plans and group offsets, with real sources and several nodes."""

from confluent_kafka import Producer, TopicPartition

from system.harness.kafka import Kafka, send
from system.harness.processes import SECONDS_MAX, until
from system.mirror.sites import numbered


def commit(kafka, offset):
    with kafka.consumer("billing") as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)


def reaches(site, offset):
    until(f"offset {offset}", lambda: site.committed("billing", "orders") == offset, pause_max=1)


def test_a_source_without_lists_gives_the_offsets_of_named_groups(target):
    owner = Producer({"test.mock.num.brokers": 3, "log_level": 0})
    servers = ",".join(f"{one.host}:{one.port}" for one in owner.list_topics("orders", SECONDS_MAX).brokers.values())
    mock = Kafka(servers)
    send(mock.producer(), numbered("order", 5), topic="orders", partition=0)
    commit(mock, 3)
    target.add_source("mock", servers)
    plan = target.json("mirror", "create", "mock", "--topics", "orders", "--groups", "billing,*")["plan"]
    unknown = " ".join(one["message"] for one in plan["warnings"] if one["code"] == "E2550")
    assert all(what in unknown for what in ["sizes", "settings", "permissions", "its groups"])
    assert (plan["groups"], plan["needed_bytes"]) == (["billing"], None)
    reaches(target, 3)
    commit(mock, 5)
    target.run("mirror", "promote", "mock")
    assert target.committed("billing", "orders") == 5


def test_a_plan_names_a_node_without_the_source_and_each_leader_copies_offsets(source, new_site):
    target = new_site().begin(3)
    source.run("channel", "create", "orders")
    source.write("orders", numbered("order", 9))
    target.add_source("old", source.servers)
    target.kill(2)
    target.settings = {"mirror_sources": target.dir / "elsewhere"}
    target.boot(2)
    target.settings = {}

    def names_the_node():
        said = target.attempt("mirror", "plan", "old", "--topics", "*")
        return said.returncode != 0 and "node 2 cannot copy from the source: E2561" in said.stdout + said.stderr

    until("a plan that names the node", names_the_node, pause_max=1)
    target.crash(2)
    target.insists("mirror", "create", "old", "--topics", "*")
    for node, offset in enumerate([4, 9, 2]):
        target.kill(node)
        commit(source.kafka, offset)
        reaches(target, offset)
        target.boot(node)


def test_a_failback_waits_for_the_members_of_a_group(source, target):
    """Regression: it succeeded while a consumer still ran here."""
    source.create("orders")
    source.write("orders", numbered("order", 3))
    target.follow("old", source)
    target.insists("mirror", "promote", "old")
    with target.kafka.consumer("billing") as consumer:
        consumer.subscribe(["orders"])
        until("a record", lambda: consumer.poll(1) is not None)
        refused = target.attempt("mirror", "failback", "old", "--wait", 0)
        assert refused.returncode == 3 and "E2584 consumer group `billing` has members" in refused.stdout

    target.run("mirror", "failback", "old")
