"""The options of all tests, and the fixtures that give them clusters."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest

from system.harness.apache import ApacheKafka
from system.harness.cluster import Cluster
from system.harness.install import KAFKA, TARGET
from system.harness.processes import Sandbox


def path(text):
    return Path(text).resolve()


# The tests have the defaults.
OPTIONS = {
    "--before": (path, "a folder with older programs: a measurement then also compares the two builds"),
    "--seed": (int, "chooses the faults, or the failing jobs"),
    "--seconds": (float, "how long a measurement, or each of its rounds, lasts"),
    "--rounds": (int, "the pairs of a comparison; http-reading: requests for each route; file-systems: power cuts"),
    "--changes": (int, "kafka-leader-changes: how many"),
    "--sequences": (int, "kafka-differences: how many, with the seeds from `--seed` on"),
    "--librdkafka": (path, "kafka-suite: a source tree that is built already"),
    "--from": (str, "upgrade: the commit or tag to build and to begin with"),
    "--from-programs": (path, "upgrade: the older programs, if they are built already"),
    "--deb": (path, "three-machines: installs this package instead of the programs"),
    "--provider": (path, "logins: another script for oidc-provider, with the same clients"),
    "--ids": (int, "transaction-ids: how many"),
    "--nodes": (int, "transaction-ids, logins: the size of the cluster"),
    "--appends": (int, "http-retries, linearizability: how many"),
    "--mebibytes": (int, "search-speed, encryption-speed, mirror-speed: the size of the channel"),
    "--jobs": (int, "queue-jobs: how many"),
    "--load": (path, "queue-speed, queue-delays: the program of queues/load, if it is built already"),
    "--backlog": (int, "queue-speed: the records in each system"),
    "--idle": (float, "queue-speed: the share of a core below which a system is idle"),
    "--records": (int, "queue-delays: how many"),
    "--rate": (int, "queue-delays, mirror-speed, the long run of compare: the records that become due each second"),
    "--lead-seconds": (int, "queue-delays: the time until the first record is due"),
    "--partitions": (int, "monitoring-cost, mirror-speed: how many"),
    "--channels": (int, "monitoring-cost, mirror-speed: how many"),
    "--groups": (int, "monitoring-cost: how many consumer groups"),
    "--parts": (str, "compare: some of writes,reads,latency,long"),
    "--loads": (str, "compare: only these loads of `tidelog bench kafka`, separated by commas"),
    "--listeners": (str, "compare: some of plaintext,tls"),
    "--brokers": (str, "compare: some of kafka,kafka-fsync,tidelog"),
    "--warm-ups": (int, "compare: the most rounds in which Kafka warms up for one load; 12 can show that it is steady"),
    "--long-seconds": (int, "compare: how long the run with retention lasts on each broker"),
    "--out": (path, "compare: the folder for the report and the charts"),
}


def pytest_addoption(parser):
    group = parser.getgroup("tidelog")
    group.addoption("--programs", type=path, default=TARGET / "debug", help="the folder with the programs or packages")
    for name, (kind, about) in OPTIONS.items():
        group.addoption(name, type=kind, help=about)
    group.addoption("--quick", action="store_true", help="kafka-clients, encryption, mirror: only those of the gate")
    group.addoption("--ascending", action="store_true", help="queue-delays: delivery times rise with the offsets")


def pytest_configure():
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    # So the fixtures end their processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if all(config.getoption(mark.args[0]) for mark in item.iter_markers("given"))]
    # Alone, a step could pass on a cluster to which nothing has happened. So `-k` also selects the steps before it.
    for place, item in enumerate(items):
        if item.get_closest_marker("story"):
            item.extra_keyword_matches.update(later.originalname for later in items[place:] if later.path == item.path)


def pytest_exception_interact(node):
    if node.get_closest_marker("story"):
        node.session.shouldfail = "a failed step ends its story"


@pytest.fixture(scope="session")
def option(pytestconfig):
    """`option("--rounds", 5)` is the value on the command line, or else 5."""
    return lambda name, default=None: default if (value := pytestconfig.getoption(name)) is None else value


@pytest.fixture(scope="session")
def programs(option):
    return option("--programs")


@pytest.fixture(scope="session")
def new_sandbox(request, tmp_path_factory):
    """Makes a sandbox for a `with` block. If a test fails meanwhile, it shows the logs and keeps the folder."""

    @contextlib.contextmanager
    def new(kind=Sandbox, *arguments):
        folder, failures = tmp_path_factory.mktemp("sandbox"), request.session.testsfailed
        with kind(folder, *arguments) as sandbox:
            try:
                yield sandbox
            except BaseException:
                sandbox.show_logs()
                raise
            if request.session.testsfailed > failures:
                return sandbox.show_logs()
        shutil.rmtree(folder)

    return new


@pytest.fixture(scope="session")
def new_cluster(new_sandbox, programs):
    """The same for a cluster. Use it for one that several tests share, or for a second one."""
    return lambda programs=programs: new_sandbox(Cluster, programs)


@pytest.fixture(scope="session")
def new_apache_kafka(new_sandbox):
    """The same for brokers of Apache Kafka."""
    return lambda version=KAFKA: new_sandbox(ApacheKafka, version)


@pytest.fixture
def cluster(new_cluster):
    """A cluster for one test, which starts it."""
    with new_cluster() as cluster:
        yield cluster
