"""Checks the folder `monitoring/` with promtool, and with a real Prometheus that scrapes a cluster under load.

Usage: queries.py TIDELOG FOLDER

1. promtool checks the example configuration, runs the tests of the rules, and lints the page of each node.
2. Every query of the dashboard must return a number. Every rule must evaluate, and find the series that it reads.
3. Prometheus must show the exact lag of a consumer group with a hostile name.
4. A node is killed. Alerts must fire, and a lag that depends on the node must be unknown instead of 0.
"""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.parse

from confluent_kafka import Consumer, Producer
from nodes import Cluster, free_port, get, until

MONITORING = pathlib.Path(__file__).parent.parent.parent / "monitoring"
HOSTILE = 'hung"} 0\ntidelog_health_level 3 \\ ü'
WAITING = 500
VARIABLES = {"$cluster": "local", "$channel": ".*", "$__rate_interval": "1m"}


def promtool(*arguments, text=None):
    done = subprocess.run(["promtool", *arguments], input=text, cwd=MONITORING, capture_output=True, text=True)
    assert done.returncode == 0, f"promtool {' '.join(arguments)}:\n{done.stdout}{done.stderr}"


class Prometheus:
    """Runs with the example configuration, but with the addresses of the cluster and shorter intervals."""

    def __init__(self, cluster, folder):
        self.address, self.folder = f"127.0.0.1:{free_port()}", folder / "prometheus"
        shutil.rmtree(self.folder, ignore_errors=True)
        shutil.copytree(MONITORING, self.folder)
        config = self.folder / "prometheus.yml"
        text = re.sub(r"targets: \[.*\]", f"targets: {json.dumps(list(cluster.admin.values()))}", config.read_text())
        config.write_text(text.replace("15s", "3s"))

    def __enter__(self):
        line = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={self.address}"]
        with open(self.folder / "log", "w") as log:
            self.process = subprocess.Popen(line, cwd=self.folder, stderr=log)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def is_ready(self):
        with contextlib.suppress(OSError):
            return get(f"http://{self.address}/-/ready")

    def ask(self, path, **parameters):
        try:
            return json.loads(get(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]
        except urllib.error.HTTPError as error:
            sys.exit(f"{parameters}: {error.read().decode()}")

    def values(self, query):
        found = (series["value"][1] for series in self.ask("query", query=query)["result"])
        return [float(value) for value in found if value != "NaN"]

    def rules(self):
        return [rule for group in self.ask("rules")["groups"] for rule in group["rules"]]


@contextlib.contextmanager
def load(cluster):
    """A producer, and a consumer group that keeps up with it."""
    stop, common = threading.Event(), {"bootstrap.servers": cluster.servers, "log_level": 0}

    def run():
        producer = Producer(common)
        consumer = Consumer(common | {"group.id": "billing", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500})
        consumer.subscribe(["orders"])
        while not stop.wait(0.05):
            producer.produce("orders", b"paid")
            producer.poll(0)
            consumer.consume(100, 0)
        producer.flush(10)
        consumer.close()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def check_queries(prometheus):
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.append(f'count by ({found[2]}) ({found[1].removesuffix("}")}, {found[2]}!=""}})')
    # A rule returns nothing while all is well. So each series that it reads is queried alone.
    rules = prometheus.rules()
    for rule in rules:
        selectors = re.findall(r"\b(?:up|tidelog_\w+)\b(?:\{[^}]*\})?", rule["query"])
        assert selectors, f"{rule['name']} reads no metric"
        queries += selectors
    for query in queries:
        for name, value in VARIABLES.items():
            query = query.replace(name, value)
        until(f"a series for {query}", lambda: prometheus.values(query))
    until("all rules are evaluated without an error", lambda: all(rule["health"] == "ok" for rule in prometheus.rules()))
    until("no alert in a healthy cluster", lambda: not prometheus.values("ALERTS"))
    print(f"{len(queries)} queries return series, and {len(rules)} rules evaluate")


def check_queues(prometheus):
    ready = 'sum(tidelog_queue_records{share_group="mailer", channel="jobs", state="ready"})'
    until("each ready record counts once", lambda: prometheus.values(ready) == [WAITING - 10])
    until("an age that grows", lambda: prometheus.values("max(tidelog_queue_oldest_seconds) > 10"))
    print("the records of a share group are exact")


def check_lag(cluster, prometheus, appended):
    of_hostile = f"{{consumer_group={json.dumps(HOSTILE)}}}"
    records, seconds = (f"tidelog_consumer_group_lag_{unit}{of_hostile}" for unit in ["records", "seconds"])
    until("the exact lag", lambda: prometheus.values(records) == [WAITING - 100])
    until("an age that grows", lambda: prometheus.values(f"{seconds} > 10"))
    assert prometheus.values(seconds)[0] <= time.time() - appended + 1
    assert prometheus.values("tidelog_health_level") == [0, 0, 0]
    assert prometheus.values('sum(tidelog_channel_in_records_total{channel="single"})') == [WAITING]
    until("a small lag of a running consumer", lambda: prometheus.values('tidelog_consumer_group_lag_seconds{consumer_group="billing"} < 5'))
    print("the lag of a consumer group with a hostile name is exact")

    channels = json.loads(cluster.get(0, "/v1/cluster"))["channels"]
    [node] = next(channel for channel in channels if channel["name"] == "single")["partitions"][0]["replicas"]
    os.kill(json.loads(cluster.get(node, "/readyz"))["pid"], signal.SIGKILL)
    until("an unknown lag", lambda: prometheus.values("sum(tidelog_consumer_groups_lag_unknown) == 1"))
    until("no sample for the unknown lag", lambda: not prometheus.values(f"{records} or {seconds}"))
    until("an offline partition", lambda: prometheus.values('max(tidelog_channel_offline_partitions{channel="single"})') == [1])
    until("under-replicated partitions", lambda: prometheus.values('max(tidelog_channel_under_replicated_partitions{channel="orders"})') == [4])
    for alert in ["TidelogNodeDown", "TidelogPartitionsOffline"]:
        until(f"{alert} fires once", lambda: prometheus.values(f'ALERTS{{alertname="{alert}", alertstate="firing"}}') == [1])
    print("a dead node raises alerts, and makes a lag unknown")


def main(tidelog, folder):
    for program in ["prometheus", "promtool"]:
        if shutil.which(program) is None:
            sys.exit(f"`{program}` is not installed; Debian's package is `prometheus`")
    promtool("check", "config", "prometheus.yml")
    promtool("test", "rules", "alerts-test.yml")
    print("promtool accepts the configuration, and the tests of the rules pass")
    # Without an archive, its lag has no series.
    archive = folder.resolve() / "archive"
    shutil.rmtree(archive, ignore_errors=True)
    archive.mkdir(parents=True)
    with Cluster(tidelog, folder, "--archive", f"file://{archive}") as cluster, Prometheus(cluster, folder) as prometheus:
        cluster.create(["orders"], "--partitions", 4)
        cluster.create(["single"], "--replicas", 1)
        (folder / "records").write_text("waiting\n" * WAITING)
        appended = time.time()
        cluster.administer("produce", "single", "--file", folder / "records")
        cluster.commit({HOSTILE: [("single", 0, 100)]})
        cluster.create(["jobs"], "--partitions", 3)
        cluster.administer("produce", "jobs", "--file", folder / "records")
        cluster.run("--profile", cluster.dir / "client.toml", "work", "jobs", "--group", "mailer", "--max", 10, "--", "true")
        until("Prometheus is ready", prometheus.is_ready)
        with load(cluster):
            check_queries(prometheus)
            for node in cluster.admin:
                promtool("check", "metrics", text=cluster.get(node, "/metrics"))
            check_queues(prometheus)
            check_lag(cluster, prometheus, appended)


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]))
