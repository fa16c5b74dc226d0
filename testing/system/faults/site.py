"""Machines with the installed package, as network namespaces. Needs root.

Each machine has its own /etc and /var/lib, and finds the programs in /usr/bin. `ssh`, `sudo` and `systemctl` are
scripts.
"""

import os
import shlex
import shutil
import subprocess
import sys
import threading
from pathlib import Path

from system.harness.processes import attempt, output_of, write_script

SERVICE_ID = 977
SUDO = """[ "$1" = -u ] || exec "$@"
user=$2; shift 2
exec setpriv --reuid "$user" --regid "$user" --clear-groups "$@"
"""
# Only `-t` gives the command a terminal.
SSH = """if [ "$1" = -t ]; then shift; elif [ -t 0 ]; then exec < /dev/null; fi
host=$1; shift
"""


class Site:
    """The machines, as they are after the installation of the package. The administrator sits at the last one."""

    def __init__(self, network, folder, programs, unit):
        self.network, self.folder = network, folder
        (folder / "bin").mkdir()
        for name in ["tidelog", "tidelogd"]:
            shutil.copy(programs / name, folder / "bin")
        write_script(folder / "bin/sudo", SUDO)
        write_script(
            folder / "bin/systemctl",
            f'exec {sys.executable} -B {Path(__file__).resolve().with_name("systemctl.py")} "$@"',
        )
        # A command on a machine first returns to the namespaces of the test.
        outside = f"nsenter --mount=/proc/{os.getpid()}/task/{threading.get_native_id()}/ns/mnt"
        cases = "".join(f'{host}) exec {outside} {shlex.join(self.on(host))} "$*";;\n' for host in self.network.hosts)
        write_script(folder / "bin/ssh", f"{SSH}case $host in\n{cases}esac\nexit 255")
        for host in self.network.hosts:
            self.install_package(folder / host, unit)

    def install_package(self, root, unit):
        for path, owner, mode in [("etc/tidelog", 0, 0o750), ("lib/tidelog", SERVICE_ID, 0o700), ("home", 0, 0o700)]:
            (root / path).mkdir(parents=True)
            (root / path).chmod(mode)
            shutil.chown(root / path, owner, SERVICE_ID)
        (root / "etc/systemd/system").mkdir(parents=True)
        shutil.copy(unit, root / "etc/systemd/system")
        for name in ["ld.so.cache", "protocols", "services"]:
            if Path("/etc", name).exists():
                shutil.copy(Path("/etc", name), root / "etc")
        shutil.copy(Path("/etc/netns", self.network.namespace(1), "hosts"), root / "etc")
        (root / "etc/passwd").write_text(f"root:x:0:0::/:/bin/sh\ntidelog:x:{SERVICE_ID}:{SERVICE_ID}::/:/bin/false\n")
        (root / "etc/group").write_text(f"root:x:0:\ntidelog:x:{SERVICE_ID}:\n")

    def on(self, host):
        """The command that runs its next argument in a shell of `host`."""
        root = self.folder / host
        enter = (
            f"mount -t overlay overlay -o lowerdir={self.folder}/bin:/usr/bin /usr/bin"
            f" && mount --rbind {root}/lib /var/lib && mount --bind {root}/etc /etc && cd {root}/home"
            f' && exec env -i HOME="$PWD" PATH=/usr/bin:/usr/sbin bash -e -o pipefail -c "$0"'
        )
        return self.network.command(self.network.hosts.index(host) + 1, ["sh", "-c", enter])

    def attempt(self, script, host=None, given=""):
        return attempt(*self.on(host or self.network.hosts[-1]), script, given=given, stderr=subprocess.STDOUT)

    def run(self, script, host=None, given=""):
        return output_of(self.attempt(script, host, given))
