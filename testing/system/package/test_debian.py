"""The Debian package in a minimal system without a running systemd. The test takes systemd's place."""

import json
import os
import re
import socket
import subprocess

import pytest

from system.harness.namespaces import Network
from system.harness.processes import SECONDS_MAX, run, until
from system.package.conftest import CLIENT, CONFIG, PATH, SINGLE_NODE

pytestmark = pytest.mark.story

EXPOSURE_MAX = 2.5
FILES = [
    "man/man1/tidelog.1.gz",
    "man/man1/tidelog-channel-create.1.gz",
    "man/man8/tidelogd.8.gz",
    "bash-completion/completions/tidelog",
    "zsh/vendor-completions/_tidelogd",
    "fish/vendor_completions.d/tidelog.fish",
    "doc/tidelog/copyright",
    "doc/tidelog/THIRD-PARTY-LICENSES.gz",
]


@pytest.fixture(scope="module")
def line(sandbox, root):
    """The command that runs a command in the system."""
    network, enter = Network(sandbox, "package", 1), 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"'
    return lambda *command: network.command(1, ["sh", "-c", enter, root, "env", "-i", PATH, *command])


@pytest.fixture
def inside(line):
    """Runs such a command, and returns all that it prints."""
    return lambda *command, **options: run(*line(*command), stderr=subprocess.STDOUT, **options).strip()


def test_it_installs_with_user_manual_pages_completions_and_sbom(root, inside):
    inside("dpkg", "--install", "/tidelog.deb")
    assert inside("dpkg", "--verify", "tidelog") == ""
    owners = inside("stat", "--format=%U:%G %a", "/etc/tidelog", "/var/lib/tidelog").splitlines()
    assert owners == ["root:tidelog 750", "tidelog:tidelog 700"]
    assert not list((root / "etc/systemd").rglob("tidelog*")), "the installation must not enable the unit"
    assert not [name for name in FILES if not (root / "usr/share" / name).is_file()]
    for name in ["tidelog", "tidelogd"]:
        assert ".symtab" not in run("readelf", "--sections", root / "usr/bin" / name), f"{name} is not stripped"
        inside("bash", f"/usr/share/bash-completion/completions/{name}")
        sbom = json.loads((root / f"usr/share/doc/tidelog/{name}.cdx.json").read_text())
        crates = {component["name"] for component in sbom["components"]}
        assert {"rustls", "raft"} <= crates and "proptest" not in crates, crates


def test_the_unit_is_valid_and_has_a_low_exposure(inside):
    assert inside("systemd-analyze", "verify", "--man=no", "tidelog.service") == ""
    rating = inside("systemd-analyze", "security", "--offline=true", "/lib/systemd/system/tidelog.service")
    exposure = float(re.search(r"exposure level for tidelog.service: ([\d.]+)", rating)[1])
    print(f"exposure {exposure}")
    assert exposure <= EXPOSURE_MAX, rating


def test_it_runs_as_its_own_user_reports_readiness_and_serves_a_record(sandbox, root, line, inside):
    (root / CONFIG).write_text(SINGLE_NODE)
    command = re.search(r"^ExecStart=(.*)", (root / "lib/systemd/system/tidelog.service").read_text(), re.M)[1]
    as_user = ["setpriv", "--reuid=tidelog", "--regid=tidelog", "--clear-groups"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(root / "run/notify"))
        os.chmod(root / "run/notify", 0o666)
        systemd.settimeout(SECONDS_MAX)
        node = sandbox.spawn("node", *line("NOTIFY_SOCKET=/run/notify", *as_user, *command.split()))
        for expected in ["READY=1", "WATCHDOG=1", "WATCHDOG=1", "WATCHDOG=1"]:
            until(expected, lambda: systemd.recv(1024).decode().strip() == expected)
        assert os.stat(f"/proc/{node.pid}").st_uid == int(inside("id", "-u", "tidelog")) != 0
        inside(*CLIENT, "channel", "create", "orders")
        inside(*CLIENT, "produce", "orders", given="paid\n")
        assert "paid" in inside(*CLIENT, "consume", "orders")
    assert node.stop() == 0


def test_a_purge_keeps_data_configuration_and_user(root, inside):
    def kept():
        paths = [*root.glob("var/lib/tidelog/**/*"), *root.glob("etc/tidelog/**/*")]
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = kept()
    inside("dpkg", "--purge", "tidelog")
    assert not (root / "usr/bin/tidelogd").exists()
    assert len(before) > 5 and kept() == before, "the purge has changed data or configuration"
    inside("id", "tidelog")
