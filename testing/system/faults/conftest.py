"""An operator with a cluster and a Prometheus, who does what the doctor says. See docs/testing/doctor.md.

For each fault:
1. The cluster is healthy, and no alert for a finding fires.
2. After the fault, the verdict has the expected finding, and Prometheus fires its alert.
3. The operator runs the commands that `tidelog doctor --json` prints, and nothing else, until it finds nothing.
   If one of them runs the doctor on the machine of a node, the operator follows that doctor there.
   If the fault needs a person, the doctor must say so, and the test plays that person first.
4. The verdict is healthy, the alert has ended, and the acknowledged records are there.

Each test has a network of its own. So its ports are fixed, and it may drop packets. It needs root.
"""

import contextlib
import glob
import itertools
import json
import os
import pty
import re
import shlex
import shutil

import pytest

from system.faults.machines import Machines
from system.harness.cluster import Cluster
from system.harness.kafka import compare
from system.harness.namespaces import namespace
from system.harness.processes import SECONDS_MAX, attempt, until
from system.harness.prometheus import Prometheus

RECORDS = 2000
EXIT_CODES = {"healthy": 0, "unknown": 3, "degraded": 4, "unavailable": 5, "data_lost": 6}
COMMANDS_MAX = 10
CONFIRMATION = "accept the loss"
GIVES_UP = r"channel (delete|trim)|replace-node.*--force|--join"
# The doctor has other commands for a cluster of `tidelog up`.
also_local = pytest.mark.parametrize("cluster", [Machines, Cluster], ids=["systemd", "up"], indirect=True)


@pytest.fixture
def cluster(request, new_sandbox, programs):
    with new_sandbox(getattr(request, "param", Machines), programs) as cluster:
        # The machines have the network of their lab.
        if not isinstance(cluster, Machines):
            cluster.enter_context(namespace("net"))
        yield cluster


@pytest.fixture
def operator(cluster):
    return Operator(cluster)


class Operator:
    def __init__(self, cluster):
        # `sent` has the acknowledged records of each channel.
        self.cluster, self.sent, self.commands, self.shells = cluster, {}, [], itertools.count()

    def start(self, *options, nodes=3, settings=()):
        """Starts the nodes, and fills the channel `orders`."""
        # Many clusters share the processors, and a late heartbeat must not cause an election.
        settings = {"checkpoint.seconds": 1, "raft.tick_ms": 150, **dict(settings)}
        self.cluster.start(*options, nodes=nodes, settings=settings)
        until("a founded cluster", lambda: not self.cluster.findings())
        self.prometheus = Prometheus(self.cluster, is_impatient=True)
        self.fill("orders", partitions=2)

    def fill(self, channel, *options, partitions=1):
        self.cluster.create(channel, "--segment-bytes", "64KiB", *options, partitions=partitions)
        self.send(channel)
        self.wait_for_quiet()

    def send(self, channel):
        sent = self.sent.setdefault(channel, [])
        records = [f"{channel} {number:06} {'.' * 80}" for number in range(len(sent), len(sent) + RECORDS)]
        self.cluster.run("produce", channel, "--batch-records", 50, given="\n".join(records))
        sent += records

    def false_clock(self, node):
        """Returns the file with the seconds by which the node's clock is wrong."""
        libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        assert libraries, "Debian's package `faketime` is not installed"
        shutil.copy(libraries[0], self.cluster.machines[node].path("opt/faketime.so"))
        clock = self.cluster.machines[node].path("opt/clock")
        clock.write_text("+0")
        false = {"TIMESTAMP_FILE": "/opt/clock", "CACHE_DURATION": 1, "DONT_FAKE_MONOTONIC": 1}
        variables = {f"FAKETIME_{name}": value for name, value in false.items()}
        self.cluster.set_variables(node, variables | {"LD_PRELOAD": "/opt/faketime.so"})
        self.cluster.restart(node)
        self.wait_for_quiet()
        return clock

    def verdict(self):
        """Waits for one, because on a busy machine no node may answer in time."""
        return until("a verdict", lambda: "nodes" in (health := self.cluster.report("health")) and health)

    def alerts(self):
        """The firing alerts by the kind of their finding. That of a missing verdict is `unknown`."""
        kinds = {"TidelogVerdictUnknown": "unknown"}
        return {one.get("kind", kinds.get(one["alertname"])): one["alertname"] for one in self.prometheus.alerts()}

    def wait_for_quiet(self):
        until("a healthy cluster", lambda: not self.cluster.findings())
        until("the first scrape", lambda: self.prometheus.values("tidelog_health_level"))
        until("no alert for a finding", lambda: not any(self.alerts()))

    def notices(self, kind):
        until(f"the finding {kind}", lambda: kind in self.cluster.findings())
        print(until(f"an alert for {kind}", lambda: self.alerts().get(kind)), "fires")

    def heals(self, kind, loses=None):
        """`loses` names the channel that may lose records, and the doctor must say so.

        It is empty if only the nodes cannot know that all records are left.
        """
        self.notices(kind)
        self.recover(kind, loses)
        assert self.commands, "the fault has ended without a command"

    @contextlib.contextmanager
    def needs_person(self, kind, host=None):
        """The block does what the doctor has asked for, perhaps that on `host`."""
        self.notices(kind)
        findings = self.doctor(host)
        assert any(host or one["kind"] == kind for one in steps_of(findings, "person")), "it asks for no person"
        assert not steps_of(findings, "run"), "it prints a command that cannot help"
        yield
        self.recover(kind, None)

    def doctor(self, host=None, user="root"):
        if host:
            done = attempt("ssh", host, f"sudo -u {user} tidelog --json doctor --quick")
        else:
            done = self.cluster.attempt("--json", "doctor")
        with open(self.cluster.folder / "doctor.log", "a") as log:
            log.write(done.stdout)
        report = json.loads(done.stdout)
        assert done.returncode == EXIT_CODES[report["level"]]
        assert all(finding["risk"] and finding["summary"] for finding in report["findings"])
        return report["findings"]

    def recover(self, kind, loses):
        levels = set()

        def finds_nothing():
            findings = self.doctor()
            levels.update(finding["level"] for finding in findings)
            self.follow(findings)
            return not findings

        until("the doctor finds nothing", finds_nothing)
        assert ("data_lost" in levels) == (loses is not None), "the doctor must announce a loss, and only a real one"
        until("a healthy verdict", lambda: not self.cluster.findings())
        until("the end of the alert", lambda: kind not in self.alerts())
        channels = [channel["name"] for channel in self.cluster.json("channel", "list")["channels"]]
        for channel, sent in self.sent.items():
            read = sorted(self.cluster.values(channel)) if channel in channels else []
            compare(read, sent[len(sent) - len(read) :] if channel == loses else sent)
        self.send("orders")

    def follow(self, findings, host=None):
        """Takes the steps in their order, on the machine where the doctor has printed them."""
        commands = []
        for step in (finding["next"] for finding in findings):
            if step["action"] == "run":
                assert not re.search(GIVES_UP, step["command"]), "it gives records up"
                commands.append(step["command"])
            # Only a person gives records up. This one has nothing to save.
            for typed in re.findall(r"Only then [^`]*`([^`]+)`", step.get("task", "")):
                commands.append(re.sub("^tidelog", lambda _: shlex.join(self.cluster.line()), typed))
        for command in dict.fromkeys(commands):
            self.paste(command, host)

    def paste(self, command, host):
        """Runs a command as an operator would: in a shell, elsewhere, and ready to confirm a recovery."""
        print(f"{host or ''}$ {command}")
        # A node that catches up may still show an acknowledged loss.
        if " --acknowledge " not in command or command not in self.commands:
            self.commands.append(command)
        assert len(self.commands) <= COMMANDS_MAX, "the commands do not help"
        keyboard, terminal = pty.openpty()
        line, name = ["ssh", "-t", host] if host else ["sh", "-c"], f"shell-{next(self.shells)}"
        shell = self.cluster.spawn(name, *line, command, stdin=terminal, cwd="/", env=self.cluster.variables)
        # An earlier `ssh` of the command would take what is typed ahead.
        until("a question, or the end", lambda: shell.poll() is not None or CONFIRMATION in shell.output())
        os.write(keyboard, f"{CONFIRMATION}\n".encode())
        code = shell.wait(SECONDS_MAX)
        os.close(keyboard)
        os.close(terminal)
        if code in (4, 5, 6) and (visit := re.match(r"ssh (\S+) sudo tidelog doctor ", command)):
            return self.follow(self.doctor(visit[1]), visit[1])
        # `health` ends with the verdict, which may have further findings.
        assert code in (EXIT_CODES.values() if " health --acknowledge " in command else [0]), shell.output()


def steps_of(findings, action):
    return [finding for finding in findings if finding["next"]["action"] == action]
