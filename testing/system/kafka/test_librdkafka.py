"""Runs librdkafka's own tests: all that need a broker.

1. Each test is a process with a new cluster. Some need one that creates no topics by use, or one with logins.
2. A failed test runs again, alone and with another new cluster: many of them measure time, and fail on a busy machine.
3. Each node must still be running at the end, and its log must be free of panics.
"""

import fcntl
import os
import re
import subprocess
from pathlib import Path

import pytest

from system.harness import install
from system.harness.processes import write_properties

# This npm package contains the source tree of librdkafka 2.16.0, with its tests.
PACKAGE = "@confluentinc/kafka-javascript@1.11.1"
# Tests of producers and consumers without groups.
RECORDS = """
    0001 0002 0003 0005 0007 0008 0011 0012 0013 0014 0015 0017 0020 0021 0022 0029 0031 0034 0035 0036 0038
    0041 0042 0048 0052 0054 0055 0057 0059 0060 0061 0063 0065 0067 0070 0073 0075 0076 0082 0083 0085 0086
    0088 0093 0114 0123 0125 0127 0137
""".split()
# Tests of consumer groups and administration.
GROUPS = """
    0018 0019 0026 0030 0033 0040 0044 0045 0049 0050 0051 0056 0064 0068 0069 0081 0084 0089 0090 0091 0092
    0094 0099 0102 0107 0111 0112 0113 0118 0122 0130 0132 0140
""".split()
TRANSACTIONS = ["0103", "0129"]
# The tests for each kind of cluster.
KINDS = {
    "default": [number for number in RECORDS + GROUPS + TRANSACTIONS if number not in ["0107", "0111"]],
    # These tests, or parts of them, create their topics themselves.
    "noautocreate": ["0045", "0107", "0111"],
    "logins": ["0135", "0142"],
    "denials": ["0109", "0115", "0119"],
}
NODE_SETTINGS = {
    "noautocreate": {"kafka.auto_create": False},
    "logins": {"kafka.security": "sasl_plaintext"},
    "denials": {"access.admins": ["client:*"]},
}
# Tests that need something that tidelog does not have.
MISSING = {"0081": "settings that tidelog refuses", "0092": "message format 1", "0142": "logins that expire"}
# Tests of which only the parts with this text in their names run. The others test share groups, as `clients/` does.
PARTS = {"0135": "do_test:"}
# The settings of clients that log in.
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "suite",
    "sasl.password": "open sesame",
}
# The release of Kafka that the tests assume. Earlier ones had message formats that tidelog does not serve.
KAFKA_VERSION = "4.0.0"
# The tests have limits of their own, far below this one.
SECONDS_MAX = 900
# The limits of the tests are for idle machines and optimized programs.
PATIENCE = 3

COLOUR = re.compile(r"\x1b\[[\d;]*m")
# A line of the summary: name, state, seconds, reason.
SUMMARY = re.compile(r"^\| +(\d{4}_\w+) +\| +([A-Z]+) +\| +([\d.]+)s +\| ?(.*)$", re.MULTILINE)
NOT_CHOSEN = ["", "Filtered due to negative test flags"]


def build(folder):
    folder.mkdir()
    archive = install.run("npm", "pack", "--silent", PACKAGE, cwd=folder).strip()
    install.run("tar", "--extract", "--strip-components=3", "--file", archive, "package/deps/librdkafka", cwd=folder)
    install.run("./configure", "--disable-gssapi", cwd=folder)
    install.run("make", f"--jobs={os.cpu_count()}", "libs", cwd=folder)
    install.run("make", f"--jobs={os.cpu_count()}", "test-runner", cwd=folder / "tests")


@pytest.fixture(scope="session")
def source(option):
    return option("--librdkafka") or install.installed("librdkafka", PACKAGE, build)


def prepare(cluster, source, kind, number):
    """Starts the cluster. Returns the environment of the test."""
    # The tests keep all cores busy. A node that gets no time must not lose its leaders.
    cluster.start(settings={"raft.tick_ms": 200, "kafka.replicas_min": 1, **NODE_SETTINGS.get(kind, {})}).settle()
    settings = {"bootstrap.servers": cluster.servers, "test.topic.random": "true", "test.timeout.multiplier": PATIENCE}
    resources = ["cluster", "channel:*", "group:*", "transaction:*"]
    if kind == "denials":
        for resource in resources:
            cluster.run("acl", "add", "anonymous", "all", resource)
    if kind == "logins":
        cluster.add_user(LOGIN["sasl.username"], LOGIN["sasl.password"], *resources)
        settings |= LOGIN
    return cluster.variables | {
        "BROKERS": cluster.servers,
        "KAFKA_PATH": Path(__file__).parent,
        "LD_LIBRARY_PATH": f"{source}/src:{source}/src-cpp",
        "RDKAFKA_TEST_CONF": write_properties(cluster.folder / "test.conf", settings),
        "SUBTESTS": PARTS.get(number, ""),
        "TESTS": number,
        "TEST_KAFKA_VERSION": KAFKA_VERSION,
        "TEST_SCENARIO": kind if kind == "noautocreate" else "default",
        "TIDELOG": cluster.programs / "tidelog",
        "TIDELOG_PROFILE": cluster.profile,
    }


@pytest.mark.parametrize(("kind", "number"), [(kind, number) for kind in KINDS for number in KINDS[kind]])
def test_librdkafka(cluster, new_cluster, source, kind, number):
    with install.locked("suite", fcntl.LOCK_SH):
        failure = attempt(cluster, "first", source, prepare(cluster, source, kind, number))
    check_nodes(cluster)
    if failure and number not in MISSING:
        print(f"the first attempt has failed: {failure}")
        # A subscription by pattern would match the topics that the first attempt has left.
        with install.locked("suite"), new_cluster() as second:
            failure = attempt(second, "second", source, prepare(second, source, kind, number))
            check_nodes(second)
            # Inside of the block, so that a failure keeps the logs of this cluster.
            assert not failure
    if failure:
        pytest.xfail(f"needs {MISSING[number]}")


def check_nodes(cluster):
    assert not [node for node in cluster.up() if node["started"]], "nodes have ended"
    assert not [node for node in cluster.admin if "panicked at" in cluster.log(node)]


def attempt(cluster, name, source, variables):
    """Returns why the test has failed, or `None`."""
    # One test at a time, without those that need no broker. The quick mode (-Q) reports tests as passed whose parts
    # it has all left out.
    process = cluster.spawn(name, source / "tests/test-runner", "-p1", "-L", env=variables)
    try:
        process.wait(SECONDS_MAX)
    except subprocess.TimeoutExpired:
        process.close()
    # Variants for another scenario, or without a broker, are skipped.
    rows = [
        row
        for row in SUMMARY.findall(COLOUR.sub("", process.output()))
        if row[1] != "SKIPPED" or row[3] not in NOT_CHOSEN
    ]
    if process.returncode != 0 or {state for _, state, _, _ in rows} != {"PASSED"}:
        return f"exit code {process.returncode}, {rows}: see {process.log}"
