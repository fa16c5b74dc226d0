"""Sends the packets between the machines of a `Network` through `relay.c`. Needs root and `cc`.

Hosts count from 0, as nodes do. The process of the test still reaches them through the bridge, so no fault hits the
Kafka clients. It must have its own network namespace.
"""

import collections
import contextlib
import itertools
import json
import os
import subprocess
import threading
from pathlib import Path

from system.harness.processes import run

# As in `relay.c`.
HOSTS = range(4)
MBIT = 100
# The buffer in front of a link.
QUEUE_MS = 20


class Links:
    def __init__(self, sandbox, network):
        program, self.lock = sandbox.folder / "relay", threading.Lock()
        run("cc", "-std=c23", "-O2", "-Wall", "-o", program, Path(__file__).with_name("relay.c"))
        self.relay = sandbox.spawn("relay", program, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        # A relay that waits for a processor would add delays of its own. Containers may forbid this.
        with contextlib.suppress(PermissionError):
            os.sched_setscheduler(self.relay.pid, os.SCHED_FIFO, os.sched_param(1))
        self.set(itertools.combinations(HOSTS, 2))
        for host in HOSTS:
            device, ip = f"tun{host}", ["ip", "-n", network.namespace(host + 1)]
            run("ip", "link", "set", device, "netns", network.namespace(host + 1))
            run(*ip, "link", "set", device, "txqueuelen", 10_000, "up")
            for other in set(HOSTS) - {host}:
                run(*ip, "route", "add", network.address(other + 1), "dev", device, "src", network.address(host + 1))

    def tell(self, *line):
        with self.lock:
            print(*line, file=self.relay.stdin, flush=True)
            answer = self.relay.stdout.readline()
        assert answer, f"the relay has ended: {self.relay.output()}"
        return collections.Counter(json.loads(answer))

    def set(self, pairs, round_trip_ms=4, loss_percent=0, late_percent=0, late_ms=0):
        """Sets both directions between each pair of hosts. The defaults are those of a sound link."""
        for pair in pairs:
            for direction in itertools.permutations(pair):
                self.tell(*direction, round_trip_ms / 2, MBIT, QUEUE_MS, loss_percent, late_percent, late_ms)

    def counters(self, sender, receiver):
        """Since the start: `packets` that it has sent, those `lost`, `overflowed` and `overtaken`, and the `bytes`."""
        return self.tell(sender, receiver)
