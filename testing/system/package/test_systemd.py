"""The unit under a real systemd, with its whole sandbox."""

import time

import pytest

from system.harness.processes import during, until
from system.package.conftest import CLIENT, CONFIG, SINGLE_NODE

pytestmark = pytest.mark.story

WATCHDOG_SECONDS = 6
# Only the times differ from the packaged unit.
SHORTER = f"[Service]\nWatchdogSec={WATCHDOG_SECONDS}\nTimeoutStartSec=3\nRestartSec=1\n"
HOSTS = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]


def kill(machine, signal):
    machine.run("systemctl", "kill", "--signal", signal, "tidelog")


def wait_for_start(machine, restarts):
    expected = {"NRestarts": str(restarts), "StatusText": "ready", "ActiveState": "active"}
    until("a restart", lambda: all(machine.unit(name) == value for name, value in expected.items()))


def test_the_installation_starts_nothing(machine, package):
    machine.install(package)
    assert (machine.unit("ActiveState"), machine.unit("UnitFileState")) == ("inactive", "disabled")
    machine.write("etc/systemd/system/tidelog.service.d/shorter.conf", SHORTER)
    machine.run("systemctl", "daemon-reload")


def test_a_wrong_configuration_and_a_refused_start_are_not_repeated(machine):
    refused = 'tls = { ca = "a", cert = "b", key = "c" }\n' + SINGLE_NODE
    for config, code in [("colour = 1\n", "2"), (refused, "1")]:
        machine.write(CONFIG, config)
        assert machine.attempt("systemctl", "start", "tidelog").returncode != 0
        state = [machine.unit(name) for name in ("SubState", "ExecMainStatus", "NRestarts")]
        assert state == ["failed", code, "0"], state


def test_it_serves_in_its_sandbox_and_gets_sighup_at_a_reload(machine):
    machine.write(CONFIG, SINGLE_NODE)
    machine.run("systemctl", "enable", "--now", "tidelog")
    machine.run(*CLIENT, "channel", "create", "orders")
    machine.run(*CLIENT, "produce", "orders", given="paid\n")
    process = machine.unit("MainPID")
    status = machine.run("cat", f"/proc/{process}/status")
    assert "Seccomp:\t2" in status and "CapBnd:\t0000000000000000" in status and "Uid:\t0\t" not in status, status
    assert machine.attempt("nsenter", "--target", process, "--mount", "touch", "/etc/tidelog/x").returncode != 0
    ask = r"exec 3<>/dev/tcp/127.0.0.1/7403; printf 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; cat <&3"
    assert "process_resident_memory_bytes" in machine.run("bash", "-c", ask)
    machine.run("systemctl", "reload", "tidelog")
    until("the reload in the log", lambda: "the certificate that is in use" in machine.journal())
    assert machine.unit("MainPID") == process


def test_it_is_restarted_after_a_kill_and_by_the_watchdog(machine):
    kill(machine, "SIGKILL")
    wait_for_start(machine, 1)
    kill(machine, "SIGSTOP")
    wait_for_start(machine, 2)
    assert "Watchdog timeout" in machine.journal()
    assert "paid" in machine.run(*CLIENT, "consume", "orders")


def test_it_keeps_running_during_an_upgrade_and_stops_cleanly(machine):
    process = machine.unit("MainPID")
    assert "one machine at a time" in machine.run("dpkg", "--install", "/tidelog.deb")
    assert machine.unit("MainPID") == process
    machine.run("systemctl", "stop", "tidelog")
    assert machine.unit("Result") == "success"


def test_its_start_may_take_longer_than_the_timeout(machine):
    """A pipe in the place of a file holds the start for longer than TimeoutStartSec, as a long recovery does."""
    file = machine.path("var/lib/tidelog/data/tls/ca.pem")
    file.rename(file.with_suffix(".kept"))
    machine.run("mkfifo", "--mode=644", "/var/lib/tidelog/data/tls/ca.pem")
    machine.run("systemctl", "start", "--no-block", "tidelog")
    until("the start", lambda: machine.unit("MainPID") != "0")
    stays(machine, "activating")
    kill(machine, "SIGKILL")
    machine.run("systemctl", "stop", "tidelog")
    file.with_suffix(".kept").replace(file)


def test_the_first_of_three_empty_machines_waits_for_the_others(machine):
    machine.run("mv", "/var/lib/tidelog/data", "/var/lib/tidelog/single")
    machine.path(CONFIG).unlink()
    machine.run("ip", "address", "add", HOSTS[0], "dev", "lo")
    machine.run("tidelog", "cluster", "init", "--hosts", ",".join(HOSTS), "--dir", "/srv/production")
    machine.run("tidelog", "cluster", "install", f"/srv/production/bundles/{HOSTS[0]}.tar")
    machine.run("systemctl", "start", "tidelog")
    stays(machine, "active")
    until("the reason in the status", lambda: "E1281" in machine.unit("StatusText"))


def stays(machine, state):
    """Watches the process for longer than both timeouts."""
    process = machine.unit("MainPID")
    for _ in during(WATCHDOG_SECONDS + 2):
        assert (machine.unit("MainPID"), machine.unit("ActiveState")) == (process, state)
        time.sleep(0.5)


def test_a_purge_stops_and_disables_it(machine):
    machine.run("dpkg", "--purge", "tidelog")
    assert machine.unit("ActiveState") == "inactive"
    assert not list(machine.path("etc/systemd/system").glob("*.wants/tidelog.service"))
    assert any(machine.path("var/lib/tidelog/single").iterdir())
