"""Nodes that `tidelog up` starts: three, unless a test needs more."""

import json
import pathlib
import shutil
import subprocess
import time

NODES = 3
# A topic that a client creates by using it has as many.
PARTITIONS = 4
REPEATS_MAX = 3
SETTLE_SECONDS_MAX = 60


class Cluster:
    def __init__(self, tidelog, folder, *options, nodes=NODES):
        """`options` are more arguments of `tidelog up`."""
        self.tidelog = tidelog
        self.dir = pathlib.Path(folder) / "cluster"
        if self.dir.exists():
            self.run("down", "--dir", self.dir, "--force", check=False)
            shutil.rmtree(self.dir)
        self.run("up", "--dir", self.dir, "--nodes", nodes, *options)
        properties = (self.dir / "kafka.properties").read_text()
        self.servers = properties.split("bootstrap.servers=")[1].split()[0]

    def run(self, *arguments, check=True):
        line = [self.tidelog, *map(str, arguments)]
        done = subprocess.run(line, capture_output=True, text=True)
        assert done.returncode == 0 or not check, f"{' '.join(line)}: {done.stderr}"
        return done.stdout

    def administer(self, *arguments, check=True):
        return self.run(*arguments, "--profile", self.dir / "client.toml", check=check)

    def create(self, topic, repeats=0):
        """Creates a topic. Repeats that while the outcome is unknown (E3106), as after an election."""
        try:
            self.administer("channel", "create", topic, "--partitions", PARTITIONS)
        except AssertionError as error:
            if "E3106" in str(error) and repeats < REPEATS_MAX:
                return self.create(topic, repeats + 1)
            if repeats == 0 or "exists already" not in str(error):
                raise

    def delete(self, topic, repeats=0):
        """Deletes a topic. Repeats the deletion while its outcome is unknown (E3106), as after an election."""
        try:
            self.administer("channel", "delete", topic)
        except AssertionError as error:
            if "E3106" in str(error) and repeats < REPEATS_MAX:
                return self.delete(topic, repeats + 1)
            # Only an earlier attempt explains that the topic does not exist (E2103).
            if repeats == 0 or "E2103" not in str(error):
                raise

    def recreate(self, topic):
        """Deletes a topic and creates it again."""
        self.delete(topic)
        # A consumer that still asks for the topic may create it first.
        self.administer("channel", "create", topic, "--partitions", PARTITIONS, check=False)

    def settle(self):
        """Waits until a new cluster has spread its leaders. Two clients fail a transaction if its leader moves."""
        end = time.monotonic() + SETTLE_SECONDS_MAX
        while time.monotonic() < end:
            plan = json.loads(self.administer("cluster", "rebalance", "--dry-run", "--json", check=False))
            if plan.get("leaders") == []:
                return
            time.sleep(0.2)

    def kill_each(self):
        """Kills each node in turn, and starts it again. So every leader and coordinator is lost once."""
        for node in range(NODES):
            self.run("restart-node", "--dir", self.dir, "--node", node, "--kill")

    def down(self):
        self.run("down", "--dir", self.dir, "--force")
