"""The files of `cargo xtask package`, and a machine with Debian for them. The tests need root."""

import pytest

from system.harness.lab import Lab
from system.harness.processes import run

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
def package(packages):
    [package] = packages.glob("*.deb")
    return package


@pytest.fixture(scope="module")
def machine(new_sandbox):
    with new_sandbox() as sandbox:
        machine = Lab(sandbox).machine(1)
        # A minimal system lacks it.
        machine.run("rm", "/bin/kill")
        yield machine
