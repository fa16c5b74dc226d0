"""Runs librdkafka's own test suite against a local cluster, and prints a table of the results.

Usage: librdkafka.py TIDELOG FOLDER SUITE [NUMBER...]

TIDELOG is the command line program. FOLDER gets the directories of the clusters and the output of the
tests. SUITE is the built source tree of librdkafka. The numbers select tests; the default is all that
need a broker, except for those of features that tidelog does not have.

1. Each test is a process, and a few run at the same time.
2. A failed test runs again, alone: many of them measure time, and fail on a busy machine.
3. Some tests need a cluster where topics are not created by use, or where clients log in. Each kind of
   cluster is a new one (`KINDS`).
4. Each node must still be running at the end, and its log must be free of panics.
"""

import concurrent.futures
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time
import typing

from cluster import Cluster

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
LOGINS = ["0135", "0142"]
# Tests that need something that tidelog does not have.
MISSING = {
    "0081": "settings that tidelog refuses",
    "0092": "message format 1",
    "0142": "logins that expire",
}
# Tests of which only the parts with this text in their names run. The others test share groups, as `queues.py` does.
PARTS = {"0135": "do_test:"}
# The settings of clients that log in.
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "suite",
    "sasl.password": "open sesame",
}


class Kind(typing.NamedTuple):
    """A kind of cluster, and the tests that need it."""

    tests: list
    # The variant of the tests.
    scenario: str = "default"
    # A setting of the nodes for Kafka clients.
    nodes: str = ""
    # Settings of the clients.
    clients: dict = {}


KINDS = {
    "default": Kind([number for number in RECORDS + GROUPS + TRANSACTIONS if number not in ["0107", "0111"]]),
    # These tests, or parts of them, create their topics themselves.
    "without-creation-by-use": Kind(["0045", "0107", "0111"], "noautocreate", "auto_create = false"),
    "logins": Kind(LOGINS, nodes='security = "sasl_plaintext"', clients=LOGIN),
}

# The release of Kafka that the tests assume. Earlier ones had message formats that tidelog does not serve.
KAFKA_VERSION = "4.0.0"
# As many tests at a time keep two cores busy. Most wait for timeouts.
RUNS_MAX = 5
# The tests have limits of their own, far below this one.
SECONDS_MAX = 900
# The limits of the tests are for idle machines and optimized programs.
PATIENCE = 3

COLOUR = re.compile(r"\x1b\[[\d;]*m")
# A line of the summary: name, state, seconds, reason.
SUMMARY = re.compile(r"^\| +(\d{4}_\w+) +\| +([A-Z]+) +\| +([\d.]+)s +\| ?(.*)$", re.MULTILINE)
NOT_CHOSEN = ["", "Filtered due to negative test flags"]
# The reason of a failure, after a line with its place. The first one causes the others.
REASON = re.compile(r"^### Test .* ###\n(.*)$", re.MULTILINE)


class Suite:
    """The tests for one cluster."""

    def __init__(self, cluster, kind, folder, source):
        self.cluster = cluster
        self.scenario = kind.scenario
        self.logs = folder / "logs"
        self.source = source
        self.config = folder / "test.conf"
        settings = {
            "bootstrap.servers": cluster.servers,
            "test.topic.random": "true",
            "test.timeout.multiplier": PATIENCE,
            **kind.clients,
        }
        self.config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def run(self, number, attempt=1):
        """Runs the tests with this number. Returns a list of name, state, seconds and reason."""
        environment = {
            **os.environ,
            "BROKERS": self.cluster.servers,
            "KAFKA_PATH": str(pathlib.Path(__file__).parent.resolve()),
            "LD_LIBRARY_PATH": f"{self.source}/src:{self.source}/src-cpp",
            "RDKAFKA_TEST_CONF": str(self.config),
            "SUBTESTS": PARTS.get(number, ""),
            "TESTS": number,
            "TEST_KAFKA_VERSION": KAFKA_VERSION,
            "TEST_SCENARIO": self.scenario,
            "TIDELOG": str(pathlib.Path(self.cluster.tidelog).resolve()),
            "TIDELOG_PROFILE": str((self.cluster.dir / "client.toml").resolve()),
        }
        started = time.monotonic()
        log = self.logs / f"{number}-{self.scenario}-{attempt}.log"
        with log.open("w") as out:
            # One test at a time, without those that need no broker. The quick mode (-Q) reports tests as passed
            # whose parts it has all left out.
            line = [self.source / "tests/test-runner", "-p1", "-L"]
            process = subprocess.Popen(line, env=environment, cwd=self.logs, stdout=out, stderr=out)
            try:
                ended = f"exit code {process.wait(SECONDS_MAX)}"
            except subprocess.TimeoutExpired:
                process.kill()
                ended = f"killed after {process.wait() and SECONDS_MAX} s"
        text = COLOUR.sub("", log.read_text(errors="replace"))
        # Variants for another scenario, or without a broker, are skipped.
        found = [row for row in SUMMARY.findall(text) if row[1] != "SKIPPED" or row[3] not in NOT_CHOSEN]
        # A test that exceeds its time ends the process, without a summary.
        if process.returncode != 0 and all(state == "PASSED" for _, state, _, _ in found):
            reason = (REASON.findall(text) or [ended])[0]
            found.append((number, "FAILED", f"{time.monotonic() - started:.1f}", reason))
        for name, state, seconds, reason in found:
            print(f"{name:<48} {state:<8} {seconds:>8} s  {reason}", flush=True)
        return found


def failed(results):
    return any(state != "PASSED" for _, state, _, _ in results) or not results


def run_all(suite, numbers):
    """Returns the results by number, after a second attempt of what failed."""
    with concurrent.futures.ThreadPoolExecutor(RUNS_MAX) as threads:
        results = dict(zip(numbers, threads.map(suite.run, numbers)))
    for number in numbers:
        if failed(results[number]) and number not in MISSING:
            results[number] = suite.run(number, attempt=2)
    return results


def configure(cluster, kind):
    """Restarts all nodes with the settings of this kind, and adds the user that it needs."""
    if kind.clients:
        password = cluster.dir / "password"
        password.write_text(kind.clients["sasl.password"])
        principal = f"user:{kind.clients['sasl.username']}"
        cluster.administer("user", "set", kind.clients["sasl.username"], "--password-file", password)
        for resource in ["cluster", "channel:*", "group:*", "transaction:*"]:
            cluster.administer("acl", "add", principal, "all", resource)
    cluster.run("down", "--dir", cluster.dir)
    for config in cluster.dir.glob("node-*/config.toml"):
        # The tests keep all cores busy. A node that gets no time must not lose its leaders.
        text = config.read_text().replace("[raft]\n", "[raft]\ntick_ms = 200\n")
        config.write_text(text.replace("[kafka]\n", f"[kafka]\nreplicas_min = 1\n{kind.nodes}\n"))
    cluster.run("up", "--dir", cluster.dir)


def damage(cluster):
    """The nodes that crashed, and the logs with a panic."""
    nodes = json.loads(cluster.run("up", "--dir", cluster.dir, "--json"))["nodes"]
    ended = [f"node {node['id']} has ended: see {node['log']}" for node in nodes if node["started"]]
    logs = cluster.dir.glob("node-*/log")
    return ended + [f"panic: see {log}" for log in logs if "panicked at" in log.read_text(errors="replace")]


def main():
    tidelog, folder, source, *chosen = sys.argv[1:]
    if unknown := set(chosen).difference(*(kind.tests for kind in KINDS.values())):
        sys.exit(f"no such test: {', '.join(sorted(unknown))}")
    folder = pathlib.Path(folder).resolve()
    shutil.rmtree(folder / "logs", ignore_errors=True)
    os.makedirs(folder / "logs")
    results, crashed = {}, []
    for name, kind in KINDS.items():
        numbers = [number for number in kind.tests if number in chosen or not chosen]
        if not numbers:
            continue
        cluster = Cluster(tidelog, folder / name)
        try:
            configure(cluster, kind)
            suite = Suite(cluster, kind, folder, pathlib.Path(source).resolve())
            for number, found in run_all(suite, numbers).items():
                results[number] = results.get(number, []) + found
            crashed += damage(cluster)
        finally:
            cluster.down()
    print()
    groups = {"records": RECORDS, "groups and administration": GROUPS, "transactions": TRANSACTIONS, "logins": LOGINS}
    for title, group in groups.items():
        ran = [number for number in group if number in results]
        lost = [number for number in ran if failed(results[number])]
        print(f"{title}: {len(ran) - len(lost)} of {len(ran)} passed")
        for number in lost:
            print(f"  {number} " + (f"needs {MISSING[number]}" if number in MISSING else "FAILED"))
        for number in PARTS.keys() & ran:
            print(f"  {number} ran without some of its parts")
    for line in crashed:
        print(f"CRASHED: {line}")
    sys.exit(1 if crashed or any(failed(found) and number not in MISSING for number, found in results.items()) else 0)


main()
