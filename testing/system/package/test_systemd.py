"""The unit under a real systemd, with its whole sandbox. systemd-nspawn boots the minimal system."""
import contextlib
import os
import time
from pathlib import Path

from system import CLIENT, CONFIG, PATH, SINGLE_NODE, attempt, copy_with_package, run, running, shown, until

WATCHDOG_SECONDS = 6
# Only the times differ from the packaged unit.
SHORTER = f"[Service]\nWatchdogSec={WATCHDOG_SECONDS}\nTimeoutStartSec=3\nRestartSec=1\n"
HOSTS = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]


class Machine:
    """The booted system. `init` is the id of its first process."""

    def __init__(self, root, init):
        self.root, self.init = root, init

    def command(self, *command):
        return ["nsenter", "--target", self.init, "--all", "env", "-i", f"PATH={PATH}", *command]

    def run(self, *command, **options):
        return run(*self.command(*command), **options)

    def attempt(self, *command):
        return attempt(*self.command(*command))

    def unit(self, name):
        return self.run("systemctl", "show", "--value", "--property", name, "tidelog")

    def journal(self):
        return self.attempt("journalctl", "--no-pager", "--output=cat", "--unit=tidelog").stdout

    def signal(self, name):
        self.run("systemctl", "kill", "--signal", name, "tidelog")

    def wait_for_start(self, restarts):
        until("a restart", lambda: (self.unit("NRestarts"), self.unit("StatusText")) == (str(restarts), "ready")
              and self.unit("ActiveState") == "active")


def check(packages, minimal, scratch):
    root = copy_with_package(minimal, packages, scratch)
    boot = ["systemd-nspawn", "--directory", root, "--boot", "--register=no", "--keep-unit", "--private-network",
            "--link-journal=no", "--console=pipe"]
    with control_group() as enter, running(boot, scratch / "console.log", preexec_fn=enter) as nspawn:
        machine = Machine(root, until("the first process", lambda: first_process(nspawn)))
        until("the boot", lambda: machine.attempt("systemctl", "is-system-running").stdout.strip() in ("running", "degraded"))
        try:
            machine.run("dpkg", "--install", "/tidelog.deb")
            assert (machine.unit("ActiveState"), machine.unit("UnitFileState")) == ("inactive", "disabled")
            (root / "etc/systemd/system/tidelog.service.d").mkdir()
            (root / "etc/systemd/system/tidelog.service.d/shorter.conf").write_text(SHORTER)
            machine.run("systemctl", "daemon-reload")
            for scenario in [refuses_once, serves, restarts, upgrades, starts_slowly, waits_for_others, purges]:
                scenario(machine)
        except BaseException:
            print(machine.journal()[-4000:])
            raise


@contextlib.contextmanager
def control_group():
    """A control group below ours, for the booted system to manage. Yields the function that enters it."""
    top, groups = Path("/sys/fs/cgroup"), []
    mounts = {"name=systemd": top / "systemd", "": top / "unified" if (top / "unified").is_dir() else top}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        if controllers in mounts:
            groups.append(mounts[controllers] / own[1:] / f"tidelog-package-{os.getpid()}")
            groups[-1].mkdir()
    try:
        yield lambda: [(group / "cgroup.procs").write_text("0") for group in groups]
    finally:
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)


def first_process(nspawn):
    assert nspawn.poll() is None, "systemd-nspawn has ended"
    for process in Path("/proc").glob("[0-9]*"):
        try:
            status = (process / "status").read_text()
        except OSError:
            continue
        if status.startswith("Name:\tsystemd\n") and f"\nPPid:\t{nspawn.pid}\n" in status:
            return process.name


def refuses_once(machine):
    refused = 'tls = { ca = "a", cert = "b", key = "c" }\n' + SINGLE_NODE
    for config, code in [("colour = 1\n", "2"), (refused, "1")]:
        (machine.root / CONFIG).write_text(config)
        assert machine.attempt("systemctl", "start", "tidelog").returncode != 0
        state = [machine.unit(name) for name in ("SubState", "ExecMainStatus", "NRestarts")]
        assert state == ["failed", code, "0"], state
    shown("a wrong configuration and a refused start are not repeated")


def serves(machine):
    (machine.root / CONFIG).write_text(SINGLE_NODE)
    machine.run("systemctl", "enable", "--now", "tidelog")
    machine.run(*CLIENT, "channel", "create", "orders")
    machine.run(*CLIENT, "produce", "orders", input="paid\n")
    process = machine.unit("MainPID")
    status = machine.run("cat", f"/proc/{process}/status")
    assert "Seccomp:\t2" in status and "CapBnd:\t0000000000000000" in status and "Uid:\t0\t" not in status, status
    assert machine.attempt("nsenter", "--target", process, "--mount", "touch", "/etc/tidelog/x").returncode != 0
    ask = r"exec 3<>/dev/tcp/127.0.0.1/7403; printf 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; cat <&3"
    assert "process_resident_memory_bytes" in machine.run("bash", "-c", ask)
    machine.run("systemctl", "reload", "tidelog")
    until("the reload in the log", lambda: "the certificate that is in use" in machine.journal())
    assert machine.unit("MainPID") == process
    shown("serves records and metrics in its sandbox, and gets SIGHUP at a reload")


def restarts(machine):
    machine.signal("SIGKILL")
    machine.wait_for_start(1)
    machine.signal("SIGSTOP")
    machine.wait_for_start(2)
    assert "Watchdog timeout" in machine.journal()
    assert "paid" in machine.run(*CLIENT, "consume", "orders")
    shown("is restarted after SIGKILL, and by the watchdog when it hangs; the record is still there")


def upgrades(machine):
    process = machine.unit("MainPID")
    assert "one machine at a time" in machine.run("dpkg", "--install", "/tidelog.deb")
    assert machine.unit("MainPID") == process
    machine.run("systemctl", "stop", "tidelog")
    assert machine.unit("Result") == "success"
    shown("keeps running during an upgrade of the package, and stops cleanly")


def starts_slowly(machine):
    """A pipe in the place of a file holds the start for longer than TimeoutStartSec, as a long recovery does."""
    file = machine.root / "var/lib/tidelog/data/tls/ca.pem"
    file.rename(file.with_suffix(".kept"))
    os.mkfifo(file, 0o644)
    machine.run("systemctl", "start", "--no-block", "tidelog")
    until("the start", lambda: machine.unit("MainPID") != "0")
    stays(machine, "activating")
    machine.signal("SIGKILL")
    machine.run("systemctl", "stop", "tidelog")
    file.with_suffix(".kept").replace(file)
    shown("may take longer for its start than the timeout")


def waits_for_others(machine):
    machine.run("mv", "/var/lib/tidelog/data", "/var/lib/tidelog/single")
    (machine.root / CONFIG).unlink()
    run("nsenter", "--target", machine.init, "--net", "ip", "address", "add", HOSTS[0], "dev", "lo")
    machine.run("HOME=/srv", "tidelog", "cluster", "init", "--hosts", ",".join(HOSTS), "--dir", "/srv/production")
    machine.run("tidelog", "cluster", "install", f"/srv/production/bundles/{HOSTS[0]}.tar")
    machine.run("systemctl", "start", "tidelog")
    stays(machine, "active")
    until("the reason in the status", lambda: "E1281" in machine.unit("StatusText"))
    shown("starts as the first of three empty machines, and waits for the others")


def stays(machine, state):
    """Watches the process for longer than both timeouts."""
    process, end = machine.unit("MainPID"), time.monotonic() + WATCHDOG_SECONDS + 2
    while time.monotonic() < end:
        assert (machine.unit("MainPID"), machine.unit("ActiveState")) == (process, state)
        time.sleep(0.5)


def purges(machine):
    machine.run("dpkg", "--purge", "tidelog")
    assert machine.unit("ActiveState") == "inactive"
    assert not list((machine.root / "etc/systemd/system").glob("*.wants/tidelog.service"))
    assert any((machine.root / "var/lib/tidelog/single").iterdir())
    shown("is stopped and disabled by a purge")
