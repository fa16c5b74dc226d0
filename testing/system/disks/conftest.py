"""A cluster whose nodes each have a real file system. Each test has its own network and mount namespaces."""

import os
import random

import pytest

from system.disks.volume import Volume
from system.harness.cluster import Cluster
from system.harness.namespaces import namespace
from system.harness.processes import MIB, poll
from system.harness.workload import Workload

# Many clusters share the processors, and a late heartbeat must not cause an election.
SETTINGS = {"raft_tick_ms": 100, "checkpoint_seconds": 3, "maintenance_interval_ms": 1_000}


class Site(Cluster):
    def prepare(self, file_system, nodes, seed):
        self.nodes, self.rng = range(nodes), random.Random(seed)
        self.volumes = [Volume(self, f"disk-{node}", file_system, self.data(node)) for node in self.nodes]
        self.enter_context(namespace("net"))
        self.enter_context(namespace("mnt"))
        for volume in self.volumes:
            volume.attach()
        self.found(["127.0.0.1"] * nodes)

    def begin(self, **settings):
        """Starts all nodes, and returns the running workload."""
        self.settings = SETTINGS | settings
        self.start_nodes(*self.nodes)
        return Workload(self)

    def start_nodes(self, *nodes):
        """After its first start, a node must not format a data directory again."""
        for node in nodes:
            self.start_node(node, "--resume" if node in self.processes else "--bootstrap", **self.settings)

    def crash(self, *nodes):
        for node in nodes:
            self.processes[node].close()

    def cut_power(self, *nodes, share_kept=None):
        """Stops the disks, then the nodes, and mounts the disks again. Shows that unsynced data is gone."""
        volumes, unsynced = [self.volumes[node] for node in nodes], os.urandom(MIB)
        share_kept = self.rng.choice([0, 0.3, 0.7]) if share_kept is None else share_kept
        name = f"unsynced-{unsynced[:8].hex()}"
        for volume in volumes:
            (volume.path / name).write_bytes(unsynced)
        cuts = [volume.tell("cut_power_in_flush", self.rng.random(), share_kept)["power_cuts"] for volume in volumes]
        # A node without clients or without a majority may flush nothing.
        poll(lambda: all(volume.count("power_cuts") > before for volume, before in zip(volumes, cuts)), 1)
        for volume in volumes:
            volume.tell("cut_power", self.rng.random(), share_kept)
        self.crash(*nodes)
        for volume in volumes:
            volume.remount()
            file = volume.path / name
            has_survived = file.exists() and file.read_bytes() == unsynced
            assert not has_survived, "the power cut has lost no unsynced data"
        print(f"power cut of {nodes}; blocks lost so far: {[volume.count('lost_blocks') for volume in volumes]}")


@pytest.fixture(params=["ext4", "xfs", "btrfs"])
def file_system(request):
    return request.param


@pytest.fixture
def nodes():
    return 3


@pytest.fixture
def site(new_sandbox, programs, option, file_system, nodes):
    with new_sandbox(Site, programs) as site:
        site.prepare(file_system, nodes, option("--seed", 1))
        yield site
