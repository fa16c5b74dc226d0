"""Machines as network namespaces on one bridge, and namespaces for the test itself. Both need root.

Machines count from 1. Machine i has the address `network.address(i)` and a host name. The names resolve on every
machine, but not in the process of the test. That process reaches every address through the bridge.
"""

import contextlib
import ctypes
import os
import shutil
import signal
import zlib
from pathlib import Path

from system.harness.processes import attempt, run

# `readdress` adds this to the last byte of an address.
MACHINES_MAX = 20
LIBC = ctypes.CDLL(None)
CLONE_FLAGS = {"fs": 0x200, "mnt": 0x20000, "net": 0x40000000}


@contextlib.contextmanager
def namespace(kind, path=None):
    """Moves this thread, and all that it starts, into the namespace at `path` or into a new one."""
    folder = os.getcwd()
    with open(f"/proc/thread-self/ns/{kind}") as former, open(path or os.devnull) as other:
        assert (LIBC.setns(other.fileno(), 0) if path else LIBC.unshare(CLONE_FLAGS[kind])) == 0, "this test needs root"
        try:
            run(*(["mount", "--make-rprivate", "/"] if kind == "mnt" else ["ip", "link", "set", "lo", "up"]))
            yield
        finally:
            # A thread that shares its working directory with others cannot change its mount namespace.
            LIBC.unshare(CLONE_FLAGS["fs"])
            assert LIBC.setns(former.fileno(), 0) == 0, "cannot return to the former namespace"
            os.chdir(folder)


class Network:
    """`count` machines, until the end of `sandbox`. `name` has at most 10 characters."""

    def __init__(self, sandbox, name, count):
        assert len(name) <= 10 and count <= MACHINES_MAX
        self.name, self.machines, self.bridge = name, range(1, count + 1), f"{name}-br"
        self.hosts = [f"{name}{i}" for i in self.machines]
        self.last_bytes = {i: i for i in self.machines}
        sandbox.own(self).close()
        used, first = run("ip", "-4", "address"), zlib.crc32(name.encode())
        subnets = (f"10.231.{(first + step) % 256}" for step in range(256))
        self.subnet = next(subnet for subnet in subnets if f" {subnet}." not in used)
        run("ip", "link", "add", self.bridge, "up", "type", "bridge")
        run("ip", "address", "add", f"{self.subnet}.254/24", "dev", self.bridge)
        for i in self.machines:
            run("ip", "netns", "add", self.namespace(i))
            run("ip", "link", "add", self.port(i), "type", "veth", "peer", "name", "eth0", "netns", self.namespace(i))
            run("ip", "link", "set", self.port(i), "master", self.bridge, "up")
            run("ip", "-n", self.namespace(i), "address", "add", f"{self.address(i)}/24", "dev", "eth0")
            for device in "eth0", "lo":
                run("ip", "-n", self.namespace(i), "link", "set", device, "up")
        self.write_hosts()

    def address(self, i):
        return f"{self.subnet}.{self.last_bytes[i]}"

    def namespace(self, i):
        return f"{self.name}-{i}"

    def port(self, i):
        return f"{self.name}-v{i}"

    def command(self, i, line):
        """The command that runs `line` on machine i. The process keeps its id, so signals reach it.

        It has a mount namespace of its own, in which it may mount what only this machine sees."""
        named = 'echo "$0" > /proc/sys/kernel/hostname 2>/dev/null || hostname "$0"; exec "$@"'
        enter = ["ip", "netns", "exec", self.namespace(i), "unshare", "--uts", "sh", "-c", named, self.hosts[i - 1]]
        return [*enter, *map(str, line)]

    def pids(self, i):
        return [int(pid) for pid in attempt("ip", "netns", "pids", self.namespace(i)).stdout.split()]

    def readdress(self, i):
        """Gives machine i another address, and lets its name resolve to it. Returns the address."""
        run("ip", "-n", self.namespace(i), "address", "flush", "dev", "eth0")
        self.last_bytes[i] = (self.last_bytes[i] + MACHINES_MAX - 1) % (12 * MACHINES_MAX) + 1
        run("ip", "-n", self.namespace(i), "address", "add", f"{self.address(i)}/24", "dev", "eth0")
        self.write_hosts()
        return self.address(i)

    def isolate(self, i):
        """Drops all packets from and to machine i. The machine does not notice: its link stays up."""
        run("ip", "link", "set", self.port(i), "nomaster")

    def reconnect(self, i):
        run("ip", "link", "set", self.port(i), "master", self.bridge)

    def write_hosts(self):
        """`ip netns exec` mounts these files over /etc/hosts. Running processes see a change in place."""
        lines = ["127.0.0.1 localhost", *(f"{self.address(i)} {self.hosts[i - 1]}" for i in self.machines)]
        for i in self.machines:
            folder = Path("/etc/netns") / self.namespace(i)
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "hosts").write_text("\n".join(lines) + "\n")

    def close(self):
        """Removes the bridge and the namespaces, and kills the processes that still run in them."""
        for i in self.machines:
            for pid in self.pids(i):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            attempt("ip", "link", "delete", self.port(i))
            attempt("ip", "netns", "delete", self.namespace(i))
            shutil.rmtree(Path("/etc/netns") / self.namespace(i), ignore_errors=True)
        attempt("ip", "link", "delete", self.bridge)
