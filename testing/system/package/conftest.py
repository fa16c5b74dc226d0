"""The files of `cargo xtask package`, and a minimal Debian for them. The tests need root."""

import shutil

import pytest

from system.harness import install
from system.harness.processes import run

PATH = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
CONFIG = "etc/tidelog/config.toml"
# The configuration of a single node in docs/operations/install.md.
SINGLE_NODE = 'data_dir = "/var/lib/tidelog/data"\nkafka.listen = "127.0.0.1:9092"\n'
CLIENT = ("tidelog", "--profile", "/var/lib/tidelog/data/client.toml")


@pytest.fixture(scope="session")
def packages(programs):
    assert (programs / "SHA256SUMS").exists(), f"{programs} lacks packages: run `cargo xtask package`"
    run("sha256sum", "--check", "SHA256SUMS", cwd=programs)
    return programs


@pytest.fixture(scope="session")
def minimal(option, new_sandbox):
    with new_sandbox() as sandbox:
        if not (root := option("--root")):
            root = sandbox.folder / "minimal"
            install.run("debootstrap", "--variant=minbase", "--include=systemd", "bookworm", root)
        yield root


@pytest.fixture(scope="module")
def sandbox(new_sandbox):
    with new_sandbox() as sandbox:
        yield sandbox


@pytest.fixture(scope="module")
def root(packages, minimal, sandbox):
    """A copy of the minimal system that has the Debian package as the file /tidelog.deb."""
    run("cp", "--archive", "--one-file-system", minimal, sandbox.folder / "system")
    [package] = packages.glob("*.deb")
    shutil.copy(package, sandbox.folder / "system/tidelog.deb")
    return sandbox.folder / "system"
