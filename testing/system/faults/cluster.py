"""A cluster of `tidelog up` with a Prometheus, and the means to harm it.

Each one has its own namespaces for processes, network and mounts. So its ports are fixed, it may mount disks and
drop packets without being root, and nothing of it survives the test.
"""

import glob
import json
import os
import pathlib
import pty
import re
import shlex
import signal
import subprocess
import time
import urllib.request

BASE_PORT = 7400
PROMETHEUS = "127.0.0.1:9090"
RULES = pathlib.Path(__file__).resolve().parents[2] / "monitoring/alerts.yml"
# Longest wait for a condition, and for one command.
PATIENCE = 120
RECORDS = 2000


def wait(what, look):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited {PATIENCE} s for {what}"
        time.sleep(0.5)
    return found


def system(*line):
    subprocess.run(list(map(str, line)), check=True)


def port(node, place):
    return BASE_PORT + 10 * node + place


class Cluster:
    def __init__(self, tidelog, folder):
        self.tidelog, self.folder = tidelog, folder
        # The commands of the doctor must survive this name.
        self.dir = folder / "Ann's $cluster"
        # The acknowledged records of each channel.
        self.sent = {}

    def line(self, *arguments):
        return [str(word) for word in (self.tidelog, "--profile", self.dir / "client.toml", *arguments)]

    def run(self, *arguments, check=True, given=None):
        done = subprocess.run(self.line(*arguments), capture_output=True, text=True, input=given, timeout=PATIENCE)
        assert done.returncode == 0 or not check, f"{arguments}: {done.stderr}"
        return done

    def json(self, *arguments):
        return json.loads(self.run("--json", *arguments, check=False).stdout)

    def start(self, *options, nodes=3, keys=""):
        """Starts the nodes with more `keys` in their configurations, and fills the channel `orders`."""
        up = ["up", "--dir", self.dir, "--nodes", nodes, "--base-port", BASE_PORT, *options]
        # A server that exits at once leaves the files of a stopped cluster.
        self.run(*up, "--tidelogd", "/bin/false", check=False)
        for node in range(nodes):
            self.configure(node, f"\n[checkpoint]\nseconds = 1\n{keys}")
        self.run(*up, "--tidelogd", self.server())
        self.fill("orders", "--partitions", 2)
        self.start_prometheus(nodes)

    def server(self):
        """A program that starts tidelogd, with a false clock if the node's folder has a file `clock`."""
        library = next(iter(glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")), "")
        script = self.folder / "server"
        script.write_text(
            "#!/bin/sh\n"
            # Many clusters share the processors, and a late heartbeat must not cause an election.
            "export TIDELOG_RAFT_TICK_MS=150\n"
            f"[ -e clock ] && export LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE=clock FAKETIME_CACHE_DURATION=1"
            " FAKETIME_DONT_FAKE_MONOTONIC=1\n"
            f'exec {shlex.quote(str(self.tidelog.with_name("tidelogd")))} "$@"\n'
        )
        script.chmod(0o755)
        return script

    def fill(self, channel, *options):
        # On a busy machine, the outcome of the first attempt may be unknown.
        create = lambda: self.run("channel", "create", channel, "--segment-bytes", "64KiB", *options, check=False)
        wait(f"the channel {channel}", lambda: (done := create()).returncode == 0 or "exists already" in done.stderr)
        self.send(channel)

    def send(self, channel):
        sent = self.sent.setdefault(channel, [])
        records = [f"{channel} {number:06} {'.' * 80}" for number in range(len(sent), len(sent) + RECORDS)]
        self.run("produce", channel, "--batch-records", 50, given="\n".join(records))
        sent += records

    def start_prometheus(self, nodes):
        """It has the rules of the project, but waits only for a second before an alert fires."""
        (self.folder / "alerts.yml").write_text(re.sub(r"(?m)^(\s+for:) \w+", r"\1 1s", RULES.read_text()))
        targets = [f"127.0.0.1:{port(node, 3)}" for node in range(nodes)]
        settings = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "tidelog", "static_configs": [{"targets": targets}]}],
        }
        (self.folder / "prometheus.yml").write_text(json.dumps(settings))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={PROMETHEUS}"]
        with open(self.folder / "prometheus.log", "w") as log:
            subprocess.Popen(["prometheus", *flags], cwd=self.folder, stderr=log)

    def query(self, expression):
        """The labels of each series. None while Prometheus starts."""
        try:
            with urllib.request.urlopen(f"http://{PROMETHEUS}/api/v1/query?query={expression}", timeout=10) as answer:
                return [series["metric"] for series in json.load(answer)["data"]["result"]]
        except OSError:
            return None

    def alerts(self):
        """The firing alerts by the kind of their finding. That of a missing verdict is `unknown`."""
        firing = [alert for alert in self.query("ALERTS") if alert["alertstate"] == "firing"]
        kinds = {"TidelogVerdictUnknown": "unknown"}
        return {alert.get("kind", kinds.get(alert["alertname"])): alert["alertname"] for alert in firing}

    def verdict(self):
        """Waits for one, because on a busy machine no node may answer in time."""
        return wait("a verdict", lambda: "nodes" in (health := self.json("health")) and health)

    def kinds(self):
        """The kinds of the findings in the verdict."""
        health = self.json("health")
        return {finding["kind"] for finding in health["findings"]} if "findings" in health else {"unknown"}

    def paste(self, command):
        """Runs a command as an operator would: in a shell, elsewhere, and ready to confirm a recovery."""
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"accept the loss\n")
        done = subprocess.run(["sh", "-c", command], stdin=terminal, cwd="/", timeout=PATIENCE)
        os.close(keyboard), os.close(terminal)
        # `health` ends with the verdict, which may have further findings.
        expected = (0, 3, 4, 5, 6) if " health --acknowledge " in command else (0,)
        assert done.returncode in expected, f"the doctor's command has failed with {done.returncode}: {command}"

    def node(self, node):
        return self.dir / f"node-{node}"

    def data(self, node):
        return self.node(node) / "data"

    def configure(self, node, keys):
        with open(self.node(node) / "config.toml", "a") as config:
            config.write(keys)

    def signal(self, node, number):
        pid = int(re.search(r"pid = (\d+)", (self.node(node) / "process.toml").read_text())[1])
        os.kill(pid, number)
        return pid

    def kill(self, *nodes):
        for pid in [self.signal(node, signal.SIGKILL) for node in nodes]:
            # This process is the first of its namespace, so it has adopted the nodes.
            os.waitpid(pid, 0)

    def meta_leader(self):
        return wait("a leader", lambda: [one["leader"] for one in self.verdict()["groups"][:1] if one["in_sync"]])[0]

    def leader(self, channel):
        return self.json("channel", "describe", channel)["partitions"][0]["leader"]

    def drop(self, *rules):
        """Drops the UDP packets that match one of these rules of nftables. No rule: none."""
        chain = "".join(f"udp {rule} drop; " for rule in rules)
        system("nft", f"flush ruleset; table inet faults {{ chain in {{ type filter hook input priority 0; {chain}}}; }}")
