"""The files of the Debian package: what its installation adds, and what a purge keeps."""

import json
import platform
import re

import pytest

from system.harness.processes import run
from system.package.conftest import CLIENT, CONFIG, SINGLE_NODE

pytestmark = pytest.mark.story

EXPOSURE_MAX = 2.5
# The largest page of the kernels of each architecture.
PAGE_BYTES_MAX = {"x86_64": 4 << 10, "aarch64": 64 << 10}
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


def test_it_installs_with_user_manual_pages_completions_and_sbom(machine, package):
    machine.install(package)
    root = machine.path("")
    assert machine.run("dpkg", "--verify", "tidelog") == ""
    owners = machine.run("stat", "--format=%U:%G %a", "/etc/tidelog", "/var/lib/tidelog").splitlines()
    assert owners == ["root:tidelog 750", "tidelog:tidelog 700"]
    assert not list((root / "etc/systemd").rglob("tidelog*")), "the installation must not enable the unit"
    assert not [name for name in FILES if not (root / "usr/share" / name).is_file()]
    for name in ["tidelog", "tidelogd"]:
        assert ".symtab" not in run("readelf", "--sections", root / "usr/bin" / name), f"{name} is not stripped"
        machine.run("bash", f"/usr/share/bash-completion/completions/{name}")
        sbom = json.loads((root / f"usr/share/doc/tidelog/{name}.cdx.json").read_text())
        crates = {component["name"] for component in sbom["components"]}
        assert {"rustls", "raft"} <= crates and "proptest" not in crates, crates


def test_the_allocator_accepts_the_largest_page_of_the_architecture(machine):
    """jemalloc fixes its page size when it compiles, and aborts on a kernel with larger pages."""
    statistics = machine.run("env", "_RJEM_MALLOC_CONF=stats_print:true", "tidelogd", "--version")
    assert f"Page size: {PAGE_BYTES_MAX[platform.machine()]}" in statistics.splitlines()


def test_the_unit_is_valid_and_has_a_low_exposure(machine):
    assert machine.run("systemd-analyze", "verify", "--man=no", "tidelog.service") == ""
    rating = machine.run("systemd-analyze", "security", "--offline=true", "/lib/systemd/system/tidelog.service")
    exposure = float(re.search(r"exposure level for tidelog.service: ([\d.]+)", rating)[1])
    print(f"exposure {exposure}")
    assert exposure <= EXPOSURE_MAX, rating


def test_it_runs_as_its_own_user_and_serves_a_record(machine):
    machine.write(CONFIG, SINGLE_NODE)
    machine.run("systemctl", "start", "tidelog")
    assert machine.run("stat", "--format=%U", f"/proc/{machine.unit('MainPID')}") == "tidelog"
    machine.run(*CLIENT, "channel", "create", "orders")
    machine.run(*CLIENT, "produce", "orders", given="paid\n")
    assert "paid" in machine.run(*CLIENT, "consume", "orders")
    machine.run("systemctl", "stop", "tidelog")


def test_a_purge_keeps_data_configuration_and_user(machine):
    root = machine.path("")

    def kept():
        paths = [*root.glob("var/lib/tidelog/**/*"), *root.glob("etc/tidelog/**/*")]
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = kept()
    machine.run("dpkg", "--purge", "tidelog")
    assert not (root / "usr/bin/tidelogd").exists()
    assert len(before) > 5 and kept() == before, "the purge has changed data or configuration"
    machine.run("id", "tidelog")
