"""The contracts of the simulated disk, on real file systems. See docs/testing/disks-and-links.md.

The program `tidelog-disk-contracts` has the contracts. It prints each event that it needs, and this test causes it.
"""

import json
import subprocess

import pytest

from system.disks.volume import Volume
from system.harness.namespaces import namespace
from system.harness.processes import SECONDS_MAX, run


class Events:
    """One method for each `Event` of testing/crash/src/disk_contracts/disks.rs."""

    def __init__(self, volume):
        self.volume = volume

    def power_cut(self):
        self.volume.tell("cut_power", 0, 0)
        self.volume.remount()

    def writes_fail(self, text):
        self.volume.tell("fail_writes_with", text)

    def bad_block(self, path, position):
        self.volume.damage(path, position)

    def filled(self, free_bytes):
        self.volume.fill(free_bytes)

    def read_only(self):
        run("mount", "-o", "remount,ro", self.volume.path)

    def healed(self):
        self.volume.tell("heal")
        run("mount", "-o", "remount,rw", self.volume.path)
        if self.volume.filler.exists():
            self.volume.filler.unlink()
            # XFS and btrfs count the space as free only later.
            self.volume.remount()


@pytest.fixture
def volume(new_sandbox, file_system):
    with new_sandbox() as sandbox:
        volume = Volume(sandbox, "disk", file_system, sandbox.folder / "mount")
        sandbox.enter_context(namespace("mnt"))
        volume.attach()
        yield volume


def check_contracts(volume, programs):
    line = [programs / "tidelog-disk-contracts", volume.path]
    contracts = volume.sandbox.spawn("contracts", *line, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    for request in contracts.stdout:
        arguments = json.loads(request)
        getattr(Events(volume), arguments.pop("event"))(**arguments)
        print("done", file=contracts.stdin, flush=True)
    assert contracts.wait(SECONDS_MAX) == 0, contracts.output()


def test_the_file_system_keeps_the_contracts(volume, programs):
    check_contracts(volume, programs)


def test_a_disk_that_ignores_flushes_breaks_a_contract(volume, programs):
    volume.tell("ignore_flushes")
    with pytest.raises(AssertionError, match=r"a_power_cut_keeps_synced_bytes_and_lengths\s+thread 'main'"):
        check_contracts(volume, programs)
