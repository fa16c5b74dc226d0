"""Builds the image from the tar file, and runs it with Docker and with Compose, as docs/operations/install.md says."""

import contextlib
import json

import pytest

from system.harness import install
from system.harness.image import build_image
from system.harness.lab import TOOLS, Lab
from system.harness.processes import run, until

pytestmark = pytest.mark.story

# The only one of these tools that the test needs. So a release does not depend on builds of Kubernetes for arm64.
[COMPOSE] = (tool for tool in TOOLS.split() if tool.startswith("docker-compose="))
DEVELOPMENT = "--env=TIDELOG_DEVELOPMENT=true"
PORTS = ["--publish=127.0.0.1:9092:9092", "--publish=127.0.0.1:7403:7403"]
# An application beside the node. It has the programs of the machine.
APPLICATION = {
    "image": "base",
    "volumes": ["/usr:/usr:ro", "/lib:/lib:ro", "/etc/alternatives:/etc/alternatives:ro"],
    "depends_on": {"tidelog": {"condition": "service_healthy"}},
}


@pytest.fixture(scope="module")
def machine(new_sandbox, packages):
    with new_sandbox() as sandbox:
        tools = install.conda("compose", COMPOSE).parent
        lab = Lab(sandbox)
        lab.tools = tools
        [archive] = packages.glob("*.tar.gz")
        (lab.share / "tidelog").mkdir()
        # As for a user who is not root, the files get the modes of the umask.
        run("tar", "-xf", archive, "--no-same-permissions", "--strip-components=1", "-C", lab.share / "tidelog")
        machine = lab.machine(1)
        build_image(machine, "/share/tidelog", "tidelog")
        yield machine


@contextlib.contextmanager
def node(machine, *options):
    machine.run("docker", "run", "--detach", "--name=node", DEVELOPMENT, *options, "tidelog")
    try:
        until("the start", lambda: machine.succeeds("docker", "exec", "node", "tidelog", "channel", "list"))
        yield
        machine.run("docker", "stop", "--time=60", "node")
        assert machine.run("docker", "wait", "node") == "0"
    finally:
        print(machine.run("docker", "logs", "--tail=5", "node"))
        machine.run("docker", "rm", "--force", "node")


def kcat(server, value):
    """A script that writes `value`, and prints all values."""
    return f"echo {value} | kcat -b {server} -P -t orders -p 0 && kcat -b {server} -C -t orders -p 0 -e -q"


def test_it_refuses_plaintext_unless_for_development(machine):
    refused = machine.attempt("docker", "run", "--rm", "--volume=data:/var/lib/tidelog", "tidelog")
    assert refused.returncode == 2 and "E2206" in refused.stdout
    assert not any(machine.path("var/lib/docker/volumes/data/_data").iterdir())


def test_it_serves_kafka_http_and_the_console_through_published_ports(machine):
    """Regression: HTTP and the console listened only on the container's loopback address."""
    with node(machine, "--volume=data:/var/lib/tidelog", *PORTS):
        assert machine.shell(kcat("localhost:9092", "paid")) == "paid"
        machine.run("curl", "-fsS", "localhost:7403/v1/channels", "--json", '{"name": "clicks", "partitions": 1}')
        assert "clicks" in machine.run("curl", "-fsS", "localhost:7403/console/channels")
        assert not machine.succeeds("curl", "-fsS", "--header", "Host: other.example.com", "localhost:7403/v1/channels")
        assert "E2290" in machine.run("docker", "logs", "node")
    assert {path.stat().st_uid for path in machine.path("var/lib/docker/volumes/data/_data").rglob("*")} == {65532}


def test_a_new_container_on_another_port_has_the_records(machine):
    other = ["--publish=127.0.0.1:19092:9092", "--env=TIDELOG_KAFKA_ADVERTISE=127.0.0.1:19092"]
    with node(machine, "--volume=data:/var/lib/tidelog", *other):
        assert machine.shell(kcat("localhost:19092", "shipped")).split() == ["paid", "shipped"]


@pytest.mark.parametrize("user", ["1000:1000", "1000660000"])
def test_it_runs_with_any_user(machine, user):
    """Regression: only the user 65532 could write to a new volume."""
    with node(machine, f"--user={user}", "--read-only", "--cap-drop=ALL", *PORTS):
        assert machine.shell(kcat("localhost:9092", "paid")) == "paid"
        assert "E2244" not in machine.run("docker", "logs", "node"), "other users can read keys or records"


def test_compose_serves_other_containers_and_the_host(machine):
    machine.write("share/tidelog/compose.override.yaml", json.dumps({"services": {"application": APPLICATION}}))
    compose = ["docker-compose", "--progress=quiet", "--project-directory=/share/tidelog"]
    inside = [*compose, "run", "--rm", "--no-tty", "application", "/usr/bin/bash", "-c"]
    assert machine.run(*inside, kcat("tidelog:9092", "inside")).split() == ["inside"]
    assert "orders" in machine.run(*inside, "curl -fsS http://tidelog:7403/v1/channels")
    assert "orders" in machine.run("curl", "-fsS", "localhost:7403/console/channels")
    machine.run(*compose, "down")
    machine.run(*compose, "up", "--wait", "tidelog")
    assert machine.shell(kcat("localhost:9092", "outside")).split() == ["inside", "outside"]
