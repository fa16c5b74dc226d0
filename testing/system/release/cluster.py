"""A cluster of `tidelog up` in a temporary folder, on free ports."""

import json
import os
import pathlib
import re
import signal
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
PATIENCE = 90
"""Longest wait for a condition, and for one command, in seconds."""


def wait(what, look):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited {PATIENCE} s for {what}"
        time.sleep(0.2)
    return found


class Cluster:
    """Runs the commands of the folder `programs`. Leaving the context stops the nodes."""

    def __init__(self, programs, folder):
        self.programs, self.dir = programs, folder

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for log in sorted(self.dir.glob("node-*/log")) if failure else []:
            print(f"--- {log.parent.name}", *log.read_text().splitlines()[-10:], sep="\n")
        self.run("down", "--dir", self.dir, "--force", "--wait-seconds", 5, check=False)

    def run(self, *arguments, given="", check=True):
        line = [self.programs / "tidelog", "--profile", self.dir / "client.toml", "--json", *arguments]
        done = subprocess.run(list(map(str, line)), input=given, capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0 or not check, f"{arguments}: {done.stdout}{done.stderr}"
        return done

    def json(self, *arguments, **options):
        return json.loads(self.run(*arguments, **options).stdout)

    def lines(self, *arguments):
        """The result of a command that prints one object per line."""
        return [json.loads(line) for line in self.run(*arguments).stdout.splitlines()]

    def create(self, options, change):
        """Creates the cluster with the `options` of `up`. `change` edits the configuration of each node."""
        # A server that exits at once leaves the files of a stopped cluster.
        self.run("up", "--dir", self.dir, *options, "--tidelogd", "/bin/false", check=False)
        for config in self.dir.glob("node-*/config.toml"):
            config.write_text(change(config.read_text()))

    def up(self):
        """Starts the nodes that are down. Returns the addresses for Kafka clients."""
        return self.json("up", "--dir", self.dir)["bootstrap_servers"]

    def kill(self, node):
        """Ends the node as a crash does."""
        record = (self.dir / f"node-{node}/process.toml").read_text()
        os.kill(int(re.search(r"pid = (\d+)", record)[1]), signal.SIGKILL)
        # The command returns when the process has ended.
        self.run("down", "--dir", self.dir)
