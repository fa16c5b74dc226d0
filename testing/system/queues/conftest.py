"""What the tests and measurements of work queues need: the load program, a cluster, and the rows of the verdict."""

import argparse
import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "kafka"))

from cluster import Cluster

TARGET = HERE.parents[1] / os.environ.get("CARGO_TARGET_DIR", "target")
WORKERS = 16


def parser(description):
    """The options of the scripts with a load program."""
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("programs", type=pathlib.Path)
    options.add_argument("--load", type=pathlib.Path, help="the built program of `load/`; otherwise cargo builds it")
    return options


class Load:
    """The program in `load/`. Its `main.rs` lists the loads and their parameters."""

    def __init__(self, program):
        self.program = program or self.build()

    @staticmethod
    def build():
        target = TARGET / "queue-load"
        line = ["cargo", "build", "--release", "--locked", "--manifest-path", HERE / "load/Cargo.toml"]
        subprocess.run([*line, "--target-dir", target], check=True)
        return target / "release/queue-load"

    def line(self, load, **parameters):
        return [self.program, json.dumps({"load": load} | parameters, default=str)]

    def run(self, load, **parameters):
        """Returns what the load has printed. Ends the script if it fails."""
        done = subprocess.run(self.line(load, **parameters), stdout=subprocess.PIPE, text=True)
        if done.returncode != 0:
            sys.exit(f"the load `{load}` has failed")
        return json.loads(done.stdout or "null")


class Nodes(Cluster):
    """Three nodes of tidelog."""

    @property
    def profile(self):
        return self.dir / "client.toml"

    def pids(self):
        """By node id. Starts the nodes that are down."""
        return {node["id"]: node["pid"] for node in json.loads(self.run("up", "--dir", self.dir, "--json"))["nodes"]}


@contextlib.contextmanager
def new_nodes(programs):
    with tempfile.TemporaryDirectory() as folder:
        nodes = Nodes(str(programs.resolve() / "tidelog"), folder)
        try:
            nodes.settle()
            yield nodes
        finally:
            nodes.down()


def row(text, target, is_met):
    """Prints a result with its target. Returns whether it meets the target."""
    print(f"{text}; {target}: {'met' if is_met else 'MISSED'}", flush=True)
    return is_met
