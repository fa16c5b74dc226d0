"""Checks `packaging/monitoring/` with promtool, and with a real Prometheus that scrapes a cluster under load."""

import json
import re
import time
import types

import pytest

from system.harness.processes import run, until
from system.harness.prometheus import MONITORING, Prometheus

HOSTILE = 'hung"} 0\ntidelog_health_level 3 \\ ü'
LAG_RECORDS, LAG_SECONDS = (
    f"tidelog_consumer_group_lag_{unit}{{consumer_group={json.dumps(HOSTILE)}}}" for unit in ["records", "seconds"]
)
WAITING = 500
VARIABLES = {"$cluster": "local", "$channel": ".*", "$__rate_interval": "1m"}


@pytest.fixture(scope="module")
def site(new_cluster):
    with new_cluster() as source, new_cluster() as cluster:
        # Without an archive, its lag has no series.
        (archive := cluster.folder / "archive").mkdir()
        prometheus = Prometheus(cluster.start("--archive", archive.as_uri()))
        cluster.create("orders", partitions=4)
        cluster.create("single", "--replicas", 1)
        cluster.create("jobs", partitions=3)
        source.start(nodes=1).create("copied")
        cluster.mirror("east", source, "copied")
        appended = time.time()
        for channel in "single", "jobs":
            cluster.run("produce", channel, given="waiting\n" * WAITING)
        cluster.kafka.commit(HOSTILE, [("single", 0, 100)])
        cluster.run("work", "jobs", "--group", "mailer", "--max", 10, "--", "true")

        # A producer, and a consumer group that keeps up with it.
        producer = cluster.kafka.producer(is_idempotent=False)
        consumer = cluster.kafka.consumer("billing", {"enable.auto.commit": True, "auto.commit.interval.ms": 500})
        cluster.own(consumer).subscribe(["orders"])
        cluster.loop(lambda: (producer.produce("orders", b"paid"), producer.poll(0), consumer.consume(100, 0)), 0.05)
        yield types.SimpleNamespace(cluster=cluster, prometheus=prometheus, appended=appended)


def shows(site, query, values=None):
    """Waits until the query returns `values`, or else any number."""
    found = site.prometheus.values
    until(f"{query} returns {values}", lambda: found(query) if values is None else found(query) == values)


def test_promtool_accepts_the_configuration_and_the_rules_pass_their_tests():
    run("promtool", "check", "config", "prometheus.yml", cwd=MONITORING)
    run("promtool", "test", "rules", "alerts-test.yml", cwd=MONITORING)


def test_each_query_of_the_dashboard_returns_a_number(site):
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.append(f'count by ({found[2]}) ({found[1].removesuffix("}")}, {found[2]}!=""}})')
    for query in queries:
        shows(site, re.sub("|".join(map(re.escape, VARIABLES)), lambda name: VARIABLES[name[0]], query))


def test_each_rule_evaluates_and_finds_its_series(site):
    # A rule returns nothing while all is well. So each series that it reads is queried alone.
    for rule in site.prometheus.rules():
        selectors = re.findall(r"\b(?:up|tidelog_\w+)\b(?:\{[^}]*\})?", rule["query"])
        assert selectors, f"{rule['name']} reads no metric"
        for selector in selectors:
            shows(site, selector)
    until("rules without an error", lambda: {rule["health"] for rule in site.prometheus.rules()} == {"ok"})
    shows(site, "ALERTS", [])


def test_promtool_accepts_the_page_of_each_node(site):
    for node in site.cluster.admin:
        run("promtool", "check", "metrics", given=site.cluster.get(node, "/metrics"))


def test_the_records_of_a_share_group_are_exact(site):
    shows(site, 'sum(tidelog_queue_records{share_group="mailer", channel="jobs", state="ready"})', [WAITING - 10])
    shows(site, "max(tidelog_queue_oldest_seconds) > 10")


def test_the_lag_of_a_group_with_a_hostile_name_is_exact(site):
    shows(site, LAG_RECORDS, [WAITING - 100])
    shows(site, f"{LAG_SECONDS} > 10")
    assert site.prometheus.values(LAG_SECONDS)[0] <= time.time() - site.appended + 1
    assert site.prometheus.values("tidelog_health_level") == [0, 0, 0]
    assert site.prometheus.values('sum(tidelog_channel_in_records_total{channel="single"})') == [WAITING]
    shows(site, 'tidelog_consumer_group_lag_seconds{consumer_group="billing"} < 5')


def test_a_dead_node_raises_alerts_and_makes_a_lag_unknown(site):
    site.cluster.kill(*site.cluster.leaders("single"))
    shows(site, "sum(tidelog_consumer_groups_lag_unknown)", [1])
    shows(site, f"{LAG_RECORDS} or {LAG_SECONDS}", [])
    shows(site, 'max(tidelog_channel_offline_partitions{channel="single"})', [1])
    shows(site, 'max(tidelog_channel_under_replicated_partitions{channel="orders"})', [4])
    for alert in ["TidelogNodeDown", "TidelogPartitionsOffline"]:
        shows(site, f'ALERTS{{alertname="{alert}", alertstate="firing"}}', [1])
