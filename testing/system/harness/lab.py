"""Machines with a real systemd, sshd and Docker, without a virtual machine. It needs root and `debootstrap`.

Machine N has the address 10.77.0.N, from 1 to 9. All machines see the folder `lab.share` as /share.

These rules keep the machines away from the host. `boot.sh` has those for /proc, /sys and /dev.
- Each machine has its own mount, network, pid, uts, ipc and cgroup namespace, and an overlay of one shared Debian.
- Its cgroups are children of ours, and exist before its cgroup namespace. So our limits hold for all that it starts.
- No process of a machine has the capabilities for the clock, for modules or for the kernel's log.
- The bridge has no link to the host. The test moves into its network, so install all programs before you make a lab.

`HOSTS_CACHE` names another folder for the downloads and the disks of the machines. It must not be on an overlay.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from system.harness import cgroups, install
from system.harness.namespaces import namespace
from system.harness.processes import ROOT, Process, attempt, output_of, run, until

CACHE = Path(os.environ.get("HOSTS_CACHE", install.HOME / "hosts")).resolve()
DEBIAN = (
    "systemd,systemd-sysv,dbus,iproute2,iptables,nftables,conntrack,openssh-server,sudo,procps,curl,ca-certificates,kcat,"
    "busybox-static,containerd,runc,containernetworking-plugins,docker.io,jq"
)
TOOLS = (
    "kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 kubernetes-helm=4.2.0 coredns=1.8.4 "
    "docker-compose=5.5.1"
)
DROPPED = "sys_time sys_module sys_rawio syslog wake_alarm audit_control audit_read mac_admin sys_tty_config"
WITHOUT_CAPABILITIES = ["setpriv", "--bounding-set", ",".join(f"-{name}" for name in DROPPED.split())]
NAMESPACES = {"mount": "mnt", "net": "net", "pid": "pid_for_children", "uts": "uts", "ipc": "ipc", "cgroup": "cgroup"}
VARIABLES = ["PATH=/opt/tools/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"]
NUMBERS = range(1, 10)
# The machine that answers for DNS, if a test starts a server there.
NAME_SERVER = 9
# The steps of docs/operations/install.md for the tar file.
INSTALL = """
ln -s /share/bin/* /usr/bin/
cp /share/packaging/tidelog.service /lib/systemd/system/
systemd-sysusers /share/packaging/tidelog.sysusers
install -d -g tidelog -m 750 /etc/tidelog
install -d -o tidelog -g tidelog -m 700 /var/lib/tidelog
"""
ADMINISTRATOR = """
useradd --create-home --shell /bin/bash --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
install -D --owner admin /share/admin.pub ~admin/.ssh/authorized_keys
"""
# For the computer of that administrator.
SSH_CONFIG = "User admin\nStrictHostKeyChecking accept-new\nLogLevel ERROR\n"


def address(number):
    return f"10.77.0.{number}"


def debian():
    # debootstrap mounts /proc, and the scripts of packages may start programs.
    alone = ["unshare", "--mount", "--pid", "--fork", "--mount-proc"]
    line = [*alone, "debootstrap", "--variant=minbase", f"--include={DEBIAN}", "bookworm"]
    return install.installed(CACHE / "root", DEBIAN, lambda folder: install.run(*line, folder))


class Lab:
    """The network of the machines, until the end of `sandbox`. With `has_tools`, they have Kubernetes and Compose."""

    def __init__(self, sandbox, has_tools=False):
        CACHE.mkdir(parents=True, exist_ok=True)
        self.sandbox, self.system = sandbox, debian()
        self.tools = install.conda(CACHE / "tools", *TOOLS.split()).parent if has_tools else ""
        self.folder = Path(sandbox.enter_context(tempfile.TemporaryDirectory(prefix="lab-", dir=CACHE)))
        self.share, self.cgroups = self.folder / "share", cgroups.own_cgroups()
        sandbox.callback(os.umask, os.umask(0o022))
        shutil.copytree(ROOT / "packaging", self.share / "packaging")
        self.join_network()

    def join_network(self):
        """This thread, and all that it starts, then reach the machines and their pods, and resolve the same names."""
        self.sandbox.enter_context(namespace("net"))
        run("ip", "link", "add", "lan", "up", "type", "bridge")
        run("ip", "address", "add", f"{address(254)}/24", "dev", "lan")
        for number in NUMBERS:
            run("ip", "route", "add", f"10.78.{number}.0/24", "via", address(number))
        self.sandbox.enter_context(namespace("mnt"))
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n")
        (self.folder / "resolv.conf").write_text(f"nameserver {address(NAME_SERVER)}\nsearch cluster.local\n")
        for name in "hosts", "resolv.conf":
            run("mount", "--bind", self.folder / name, f"/etc/{name}")

    def add_names(self, addresses):
        """The test, and the machines that are made later, find these names in /etc/hosts."""
        with open(self.folder / "hosts", "a") as hosts:
            hosts.writelines(f"{address} {name}\n" for name, address in addresses.items())

    def add_programs(self, programs):
        """Copies them to /share/bin."""
        (self.share / "bin").mkdir()
        for name in "tidelog", "tidelogd":
            run("strip", "-o", self.share / "bin" / name, programs / name)

    def add_controllers(self):
        """The machines that boot later can limit processors and memory. With cgroup v1, they always can."""
        if cgroups.is_v2():
            self.sandbox.enter_context(cgroups.passing_controllers_on(self.cgroups[""]))

    def machine(self, number, name=None):
        """Boots a new machine."""
        machine = self.sandbox.own(Machine(self, number, name or f"machine-{number}"))
        machine.boot()
        return machine


class Machine:
    def __init__(self, lab, number, name):
        self.lab, self.number, self.name, self.address = lab, number, name, address(number)
        self.folder, self.process, self.cgroups = lab.folder / name, None, None
        self.log = lab.sandbox.folder / f"{name}.log"
        (etc := self.folder / "upper/etc").mkdir(parents=True)
        (etc / "hostname").write_text(f"{name}\n")
        for file in "hosts", "resolv.conf":
            shutil.copy(lab.folder / file, etc)

    def boot(self):
        """Returns when systemd has started the enabled units, or has failed to."""
        lab, self.cgroups = self.lab, cgroups.Cgroups(self.lab.cgroups, f"tidelog-{self.lab.folder.name}-{self.number}")
        # The machine also ends if the test is killed.
        unshare = ["setpriv", "--pdeathsig=KILL", "unshare", *(f"--{kind}" for kind in NAMESPACES), "--kill-child"]
        boot = [Path(__file__).with_name("boot.sh"), lab.system, lab.tools, lab.share, self.address]
        line = [*unshare, *boot, *WITHOUT_CAPABILITIES, "/lib/systemd/systemd"]
        self.process = Process(line, self.log, cwd=self.folder, preexec_fn=self.cgroups.enter)
        self.connect()
        # Until then, a command would run in the files of the host.
        until("the root of the machine", lambda: self.process.check() or self.path("etc/lab-machine").exists())
        until(f"the boot of {self.name}", lambda: self.succeeds("systemctl", "is-active", "multi-user.target"))

    def connect(self):
        ours, its = Path("/proc/thread-self/ns/net"), Path(f"/proc/{self.process.pid}/ns/net")
        until("the network of the machine", lambda: self.process.check() or its.readlink() != ours.readlink())
        self.cgroups.release(self.process.pid)
        # The same hardware address at each boot, because the other machines remember it.
        peer = ["peer", "name", "eth0", "address", f"02:00:00:00:00:0{self.number}", "netns", self.process.pid]
        run("ip", "link", "add", f"port{self.number}", "up", "master", "lan", "type", "veth", *peer)

    def cut(self):
        """Ends all processes at once, as a power cut does. But the page cache survives."""
        attempt("ip", "link", "delete", f"port{self.number}")
        if self.process:
            self.process.close()
        until(f"the end of all processes of {self.name}", self.cgroups.remove)
        self.process = self.cgroups = None

    def reboot(self):
        self.cut()
        self.boot()

    def close(self):
        """Adds the journal to the log."""
        try:
            if self.process and self.path("etc/lab-machine").exists():
                with open(self.log, "a") as log:
                    self.attempt("journalctl", "--no-pager", stdout=log)
        finally:
            if self.cgroups:
                self.cut()

    def path(self, name):
        """Where the test finds a file of the running machine. It must not pass a link with an absolute target."""
        return Path(f"/proc/{self.process.pid}/root", name)

    def write(self, name, text):
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def line(self, *command):
        """The command that runs `command` on the machine, as root."""
        enter = [f"--{kind}=/proc/{self.process.pid}/ns/{file}" for kind, file in NAMESPACES.items()]
        return ["nsenter", *enter, "env", "--ignore-environment", *VARIABLES, *WITHOUT_CAPABILITIES, *command]

    def attempt(self, *command, **options):
        """Standard error is a part of the output."""
        return attempt(*self.line(*command), **{"stderr": subprocess.STDOUT} | options)

    def succeeds(self, *command):
        return self.attempt(*command).returncode == 0

    def run(self, *command, **options):
        return output_of(self.attempt(*command, **options)).strip()

    def shell(self, script, **options):
        return self.run("bash", "-e", "-o", "pipefail", "-c", script, **options)

    def journal(self, unit="tidelog"):
        return self.run("journalctl", "--no-pager", "--output=cat", f"--unit={unit}")

    def unit(self, name):
        """A property of the unit `tidelog`."""
        return self.run("systemctl", "show", "--value", "--property", name, "tidelog")

    def install(self, package=None):
        """Installs a Debian package, or else the programs of the lab."""
        if not package:
            return self.shell(INSTALL)
        shutil.copy(package, self.path("tidelog.deb"))
        return self.run("dpkg", "--install", "/tidelog.deb")

    def add_administrator(self):
        """The user `admin` logs in with the key of /share/admin.pub, and may use `sudo`."""
        self.shell(ADMINISTRATOR)
