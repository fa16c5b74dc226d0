"""Machines as network namespaces on one bridge, for tests with real processes. Needs root and `ip`.

    with Network("zones", 5) as network:
        subprocess.Popen(network.command(1, ["tidelogd", ...]))

Machines count from 1. Machine i has the address `network.address(i)` and the name `network.host(i)`,
which is also its host name. The names resolve on every machine, but not in the process of the test.
That process reaches every address through the bridge, and has the address `network.gateway`.

The exit removes the bridge and the namespaces, and kills the processes that still run in them.
"""
import os
import shutil
import signal
import subprocess
import zlib
from pathlib import Path

MACHINES_MAX = 20
# `readdress` adds this to the last byte of an address.
ADDRESS_STEP = MACHINES_MAX


def ip(*arguments, check=True):
    done = subprocess.run(["ip", *map(str, arguments)], capture_output=True, text=True)
    if check and done.returncode != 0:
        raise RuntimeError(f"ip {' '.join(map(str, arguments))}: {done.stderr.strip()}")
    return done.stdout


class Network:
    """`count` machines. `name` has at most 10 characters. `hosts` are their names: NAME1, NAME2, ... by default."""

    def __init__(self, name, count, hosts=None):
        assert len(name) <= 10 and count <= MACHINES_MAX
        self.name, self.machines = name, range(1, count + 1)
        self.hosts = list(hosts or (f"{name}{i}" for i in self.machines))
        self.last_bytes = {i: i for i in self.machines}
        self.bridge = f"{name}-br"

    def __enter__(self):
        self.remove()
        try:
            self.create()
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(self, *_):
        self.remove()

    def host(self, i):
        return self.hosts[i - 1]

    def address(self, i):
        return f"{self.subnet}.{self.last_bytes[i]}"

    def namespace(self, i):
        return f"{self.name}-{i}"

    def command(self, i, argv):
        """The command that runs `argv` on machine i. The process keeps its id, so signals reach it.

        It has a mount namespace of its own, in which it may mount what only this machine sees."""
        named = 'echo "$0" > /proc/sys/kernel/hostname 2>/dev/null || hostname "$0"; exec "$@"'
        return ["ip", "netns", "exec", self.namespace(i), "unshare", "--uts", "sh", "-c", named, self.host(i),
                *map(str, argv)]

    def readdress(self, i):
        """Gives machine i another address, and lets its name resolve to it. Returns the address."""
        inside = ("-n", self.namespace(i))
        ip(*inside, "address", "flush", "dev", "eth0")
        self.last_bytes[i] = (self.last_bytes[i] + ADDRESS_STEP - 1) % (12 * ADDRESS_STEP) + 1
        ip(*inside, "address", "add", f"{self.address(i)}/24", "dev", "eth0")
        self.write_hosts()
        return self.address(i)

    def isolate(self, i):
        """Drops all packets from and to machine i. The machine does not notice: its link stays up."""
        ip("link", "set", self.port(i), "nomaster")

    def reconnect(self, i):
        ip("link", "set", self.port(i), "master", self.bridge)

    def port(self, i):
        return f"{self.name}-v{i}"

    def create(self):
        used = ip("-4", "address")
        first = zlib.crc32(self.name.encode())
        subnets = (f"10.231.{(first + step) % 256}" for step in range(256))
        self.subnet = next(subnet for subnet in subnets if f" {subnet}." not in used)
        self.gateway = f"{self.subnet}.254"
        ip("link", "add", self.bridge, "type", "bridge")
        ip("address", "add", f"{self.gateway}/24", "dev", self.bridge)
        ip("link", "set", self.bridge, "up")
        for i in self.machines:
            inside = ("-n", self.namespace(i))
            ip("netns", "add", self.namespace(i))
            ip("link", "add", self.port(i), "type", "veth", "peer", "name", "eth0", "netns", self.namespace(i))
            ip("link", "set", self.port(i), "master", self.bridge, "up")
            ip(*inside, "address", "add", f"{self.address(i)}/24", "dev", "eth0")
            ip(*inside, "link", "set", "eth0", "up")
            ip(*inside, "link", "set", "lo", "up")
        self.write_hosts()

    def write_hosts(self):
        """`ip netns exec` mounts these files over /etc/hosts. Running processes see a change in place."""
        lines = ["127.0.0.1 localhost", *(f"{self.address(i)} {self.host(i)}" for i in self.machines)]
        for i in self.machines:
            folder = Path("/etc/netns") / self.namespace(i)
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "hosts").write_text("\n".join(lines) + "\n")

    def remove(self):
        for i in self.machines:
            for pid in ip("netns", "pids", self.namespace(i), check=False).split():
                try:
                    os.kill(int(pid), signal.SIGKILL)
                except ProcessLookupError:
                    pass
            ip("link", "delete", self.port(i), check=False)
            ip("netns", "delete", self.namespace(i), check=False)
            shutil.rmtree(Path("/etc/netns") / self.namespace(i), ignore_errors=True)
        ip("link", "delete", self.bridge, check=False)
