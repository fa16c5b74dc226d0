"""Builds the image from the tar file, and runs it in a network namespace.

It needs no registry: the base has only the C libraries of the minimal system. A second namespace is the developer's
machine. There, a relay forwards a port on 127.0.0.1 to the container, as a container engine does.
"""

import contextlib
import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from system.harness.kafka import Kafka, send
from system.harness.namespaces import Network, namespace
from system.harness.network import Relay
from system.harness.processes import SECONDS_MAX, attempt, during, run, until

pytestmark = pytest.mark.story

CONTAINER, HOST = 1, 2


class Container:
    def __init__(self, sandbox, packages, minimal):
        folder, self.network = sandbox.folder, Network(sandbox, "image", 2)
        self.program = ["buildah", "--root", folder / "storage", "--runroot", folder / "run", "--storage-driver", "vfs"]
        self.build(packages, minimal, folder / "context")
        config = json.loads(self.buildah("inspect", "--type", "image", "tidelog"))["OCIv1"]["config"]
        self.entrypoint, self.volume = config["Entrypoint"], folder / "volume"
        self.name = self.buildah("from", "--pull-never", "--quiet", "tidelog")
        # An engine fills a new volume from the image.
        run("cp", "--archive", Path(self.buildah("mount", self.name)) / "var/lib/tidelog", self.volume)

    def buildah(self, *arguments):
        return run(*self.program, *arguments).strip()

    def build(self, packages, minimal, context):
        [archive] = packages.glob("*.tar.gz")
        context.mkdir()
        run("tar", "--extract", "--strip-components=1", "--file", archive, "--directory", context)
        base = self.buildah("from", "scratch")
        files = Path(self.buildah("mount", base))
        for library in (word for word in run("ldd", context / "bin/tidelogd").split() if word.startswith("/")):
            (files / library[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(minimal / run("chroot", minimal, "realpath", library).strip()[1:], files / library[1:])
        self.buildah("config", "--env", "PATH=/usr/bin", base)
        self.buildah("commit", "--rm", base, "base")
        self.buildah("build", "--pull-never", "--build-arg", "BASE=localhost/base", "--tag", "tidelog", context)

    def line(self, command, *variables):
        enter = ["nsenter", f"--net=/run/netns/{self.network.namespace(CONTAINER)}"]
        options = [f"--volume={self.volume}:/var/lib/tidelog", *(f"--env={one}" for one in variables)]
        return [*enter, *self.program, "run", "--isolation=chroot", *options, self.name, "--", *command]


@pytest.fixture(scope="module")
def container(sandbox, packages, minimal):
    return Container(sandbox, packages, minimal)


def test_it_refuses_plaintext_unless_for_development(container):
    refused = attempt(*container.line(container.entrypoint))
    assert refused.returncode == 2 and "E2206" in refused.stdout + refused.stderr
    assert not any(container.volume.iterdir())


@pytest.mark.parametrize(("count", "port"), [(1, 9092), (2, 19092)])
def test_it_serves_a_client_through_a_port_and_keeps_the_records(sandbox, container, count, port):
    advertised, network = [f"TIDELOG_KAFKA_ADVERTISE=127.0.0.1:{port}"] * (port != 9092), container.network
    engine = sandbox.spawn(port, *container.line(container.entrypoint, "TIDELOG_DEVELOPMENT=true", *advertised))
    until("the start", lambda: engine.check() or "tidelogd runs" in engine.output())
    with namespace("net", f"/run/netns/{network.namespace(HOST)}"):
        with contextlib.closing(Relay(("127.0.0.1", port), (network.address(CONTAINER), 9092))):
            write_and_read(port, count)
    assert "orders" in run(*container.line(["tidelog", "channel", "list"]))
    [node] = [pid for pid in network.pids(CONTAINER) if attempt("cat", f"/proc/{pid}/comm").stdout == "tidelogd\n"]
    os.kill(node, signal.SIGTERM)
    engine.wait(SECONDS_MAX)
    assert "E2290" in engine.output()


def test_it_runs_as_its_own_user(container):
    assert {path.stat().st_uid for path in [container.volume, *container.volume.rglob("*")]} == {65532}


def write_and_read(port, count):
    """Writes one record, and expects to read `count` in a consumer group."""
    kafka, values = Kafka(f"localhost:{port}"), []
    send(producer := kafka.producer(is_idempotent=False), [f"through {port}"], topic="orders")
    # The container's own address would work in this test, but not behind an engine.
    brokers = producer.list_topics(timeout=SECONDS_MAX).brokers.values()
    assert [(one.host, one.port) for one in brokers] == [("127.0.0.1", port)]
    with kafka.consumer(f"group-{port}") as consumer:
        consumer.subscribe(["orders"])
        for _ in during(SECONDS_MAX):
            values += [record.value() for record in consumer.consume(count, 0.5) if not record.error()]
            if len(values) >= count:
                break
    assert len(values) == count and f"through {port}".encode() in values
