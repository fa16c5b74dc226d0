"""The program in `load/`. Its `main.rs` lists the loads and their parameters."""

import json
from pathlib import Path

import pytest

from system.harness import install
from system.harness.processes import run


class LoadProgram:
    def __init__(self, path):
        self.path = path

    def line(self, load, **parameters):
        return [self.path, json.dumps({"load": load} | parameters, default=str)]

    def run(self, load, **parameters):
        """Returns what the load has printed."""
        return json.loads(run(*self.line(load, **parameters), timeout=None) or "null")


@pytest.fixture(scope="session")
def load(option):
    return LoadProgram(
        option("--load") or install.cargo(Path(__file__).parent / "load", "--release") / "release/queue-load"
    )
