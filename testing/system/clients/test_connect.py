"""A distributed worker of Kafka Connect copies a file through a topic into another file.

1. The worker creates its three topics. It gets a file source and a file sink through its REST API.
2. It restarts. Connectors and positions must come back from the cluster, so no line is copied twice.
3. Each node is killed in turn while the file grows. Every line must arrive, in order. Connect may repeat lines then.

With exactly-once sources, the topic must have each line once even then. A sink is always at-least-once.
"""

import concurrent.futures
import contextlib
import json
import socket
import subprocess
import time
import urllib.request

from cluster import Cluster
from scenarios import SECONDS_MAX, compare, until

LINES_AT_ONCE = 500
CONVERTER = "org.apache.kafka.connect.storage.StringConverter"


class Worker:
    """A running worker. It stops gracefully at the end of the `with` block."""

    def __init__(self, line, folder, servers, output, is_exactly_once):
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            self.address = f"http://127.0.0.1:{free.getsockname()[1]}"
        settings = {
            "bootstrap.servers": servers,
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
        file = folder / "worker.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self.process = subprocess.Popen([*line, file], stdout=output, stderr=output)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        try:
            self.process.wait(SECONDS_MAX)
        finally:
            self.process.kill()

    def ask(self, path, content=None):
        """The answer of the REST API, or None while it has none. `content` is sent with PUT."""
        assert self.process.poll() is None, "the worker has ended"
        body, method = (None, "GET") if content is None else (json.dumps(content).encode(), "PUT")
        request = urllib.request.Request(self.address + path, body, {"Content-Type": "application/json"}, method=method)
        with contextlib.suppress(OSError):
            return json.load(urllib.request.urlopen(request, timeout=SECONDS_MAX))

    def runs_both_tasks(self):
        found = self.ask("/connectors?expand=status") or {}
        states = [task["state"] for connector in found.values() for task in connector["status"]["tasks"]]
        assert "FAILED" not in states, found
        return states == ["RUNNING", "RUNNING"]


class Files:
    """The file that the source reads, and the one that the sink writes."""

    def __init__(self, folder):
        self.source, self.sink, self.lines = folder / "source.txt", folder / "sink.txt", []
        self.source.write_text("")
        self.sink.write_text("")

    def grow(self):
        more = [f"line {len(self.lines) + number}" for number in range(LINES_AT_ONCE)]
        with open(self.source, "a") as file:
            file.write("".join(f"{line}\n" for line in more))
        self.lines += more

    def copied(self, worker):
        """Waits for the last line, and returns all that the sink has."""
        last = f"{self.lines[-1]}\n"
        until("the last line", lambda: worker.runs_both_tasks() and last in self.sink.read_text())
        return self.sink.read_text().splitlines()


def test_exactly_once(*arguments):
    test(*arguments, is_exactly_once=True)


def test(tidelog, folder, line, output, is_exactly_once=False):
    cluster, files = Cluster(tidelog, folder), Files(folder)
    creation = {"topic.creation.default.partitions": 1, "topic.creation.default.replication.factor": 3}
    connectors = {
        "source": {"connector.class": "FileStreamSource", "file": str(files.source), "topic": "lines", **creation},
        "sink": {"connector.class": "FileStreamSink", "file": str(files.sink), "topics": "lines"},
    }
    try:
        with Worker(line, folder, cluster.servers, output, is_exactly_once) as worker:
            files.grow()
            until("the source", lambda: worker.ask("/connectors/source/config", connectors["source"]))
            # Otherwise the sink would create the topic by asking for it, with more partitions.
            until("the topic", lambda: "lines" in cluster.administer("channel", "list").split())
            until("the sink", lambda: worker.ask("/connectors/sink/config", connectors["sink"]))
            compare(files.copied(worker), files.lines)
        files.grow()
        with Worker(line, folder, cluster.servers, output, is_exactly_once) as worker:
            compare(files.copied(worker), files.lines)
            with concurrent.futures.ThreadPoolExecutor() as threads:
                killing = threads.submit(cluster.kill_each)
                while not killing.done():
                    files.grow()
                    time.sleep(0.5)
                killing.result()
            files.grow()
            compare(list(dict.fromkeys(files.copied(worker))), files.lines)
            if is_exactly_once:
                compare(cluster.administer("consume", "lines").splitlines(), files.lines)
    finally:
        cluster.down()
