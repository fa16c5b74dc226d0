"""A distributed worker of Kafka Connect copies a file through a topic into another file.

1. The worker creates its three topics. It gets a file source and a file sink through its REST API.
2. It restarts. Connectors and positions must come back from the cluster, so no line is copied twice.
3. Each node is killed in turn while the file grows. Every line must arrive, in order. Connect may repeat lines then.

With exactly-once sources, the topic must have each line once even then. A sink is always at-least-once.
"""

import json
import time

import pytest

from system.harness import install
from system.harness.kafka import compare
from system.harness.network import free_ports, get
from system.harness.processes import until, write_properties

CONVERTER = "org.apache.kafka.connect.storage.StringConverter"
LINES_AT_ONCE = 500


class Worker:
    def __init__(self, cluster, is_exactly_once):
        self.address = f"http://127.0.0.1:{free_ports(1)[0]}"
        settings = {
            "bootstrap.servers": cluster.servers,
            "listeners": self.address,
            "group.id": "connect",
            "key.converter": CONVERTER,
            "value.converter": CONVERTER,
            "offset.flush.interval.ms": 1000,
            # A task that is cancelled after the default of 5 s commits no position.
            "task.shutdown.graceful.timeout.ms": 60_000,
            "exactly.once.source.support": "enabled" if is_exactly_once else "disabled",
            "consumer.isolation.level": "read_committed" if is_exactly_once else "read_uncommitted",
            "plugin.discovery": "service_load",
            **{f"{name}.storage.topic": f"connect-{name}" for name in ["config", "offset", "status"]},
        }
        jars = install.kafka_jars(install.KAFKA, "connect-runtime", "connect-file")
        line = [*install.JAVA, "-cp", jars, "org.apache.kafka.connect.cli.ConnectDistributed"]
        self.process = cluster.spawn("worker", *line, write_properties(cluster.folder / "worker.properties", settings))

    def ask(self, path, **options):
        """The answer of the REST API, which is empty while it has none."""
        self.process.check()
        return json.loads(get(self.address + path, may_fail=True, **options) or "{}")

    def add(self, name, settings):
        until(f"the {name}", lambda: self.ask(f"/connectors/{name}/config", method="PUT", body=settings))

    def runs_both_tasks(self):
        found = self.ask("/connectors?expand=status")
        states = [task["state"] for connector in found.values() for task in connector["status"]["tasks"]]
        assert "FAILED" not in states, found
        return states == ["RUNNING", "RUNNING"]


@pytest.mark.parametrize("is_exactly_once", [False, True], ids=["at-least-once", "exactly-once"])
def test_connect(cluster, is_exactly_once):
    source, sink, lines = cluster.folder / "source.txt", cluster.folder / "sink.txt", []

    def grow():
        lines.extend([f"line {len(lines) + number}" for number in range(LINES_AT_ONCE)])
        with open(source, "a") as file:
            file.write("".join(f"{line}\n" for line in lines[-LINES_AT_ONCE:]))

    def copied():
        until("the last line", lambda: worker.runs_both_tasks() and f"{lines[-1]}\n" in sink.read_text())
        return sink.read_text().splitlines()

    sink.touch()
    grow()
    worker = Worker(cluster.start(), is_exactly_once)
    creation = {"topic.creation.default.partitions": 1, "topic.creation.default.replication.factor": 3}
    worker.add("source", {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines", **creation})
    # Otherwise the sink would create the topic by asking for it, with more partitions.
    until("the topic", lambda: "lines" in cluster.run("channel", "list").split())
    worker.add("sink", {"connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"})
    compare(copied(), lines)

    worker.process.stop()
    grow()
    worker = Worker(cluster, is_exactly_once)
    compare(copied(), lines)

    with cluster.killing_each() as killing:
        while not killing.done():
            grow()
            time.sleep(0.5)
    grow()
    compare(list(dict.fromkeys(copied())), lines)
    if is_exactly_once:
        compare(cluster.values("lines"), lines)
    worker.process.stop()
