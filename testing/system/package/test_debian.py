"""The Debian package in a minimal system without a running systemd. The test takes systemd's place."""
import json
import os
import re
import socket

from namespaces import Network
from system import CLIENT, CONFIG, PATH, SINGLE_NODE, WAIT_SECONDS, copy_with_package, run, running, shown, until

EXPOSURE_MAX = 2.5
FILES = ["man/man1/tidelog.1.gz", "man/man1/tidelog-channel-create.1.gz", "man/man8/tidelogd.8.gz",
         "bash-completion/completions/tidelog", "zsh/vendor-completions/_tidelogd",
         "fish/vendor_completions.d/tidelog.fish", "doc/tidelog/copyright", "doc/tidelog/THIRD-PARTY-LICENSES.gz"]


def check(packages, minimal, scratch):
    root = copy_with_package(minimal, packages, scratch)
    with Network("package", 1) as network:
        enter = 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"'
        inside = lambda *command: network.command(1, ["sh", "-c", enter, root, "env", "-i", f"PATH={PATH}", *command])
        installs(root, inside)
        rates_the_unit(root, inside)
        runs(root, inside, scratch)
        purges(root, inside)


def installs(root, inside):
    run(*inside("dpkg", "--install", "/tidelog.deb"))
    assert run(*inside("dpkg", "--verify", "tidelog")) == ""
    owners = run(*inside("stat", "--format=%U:%G %a", "/etc/tidelog", "/var/lib/tidelog")).splitlines()
    assert owners == ["root:tidelog 750", "tidelog:tidelog 700"], owners
    assert not list((root / "etc/systemd").rglob("tidelog*")), "the installation must not enable the unit"
    missing = [name for name in FILES if not (root / "usr/share" / name).is_file()]
    assert not missing, missing
    for name in ["tidelog", "tidelogd"]:
        assert ".symtab" not in run("readelf", "--sections", root / "usr/bin" / name), f"{name} is not stripped"
        run(*inside("bash", f"/usr/share/bash-completion/completions/{name}"))
        sbom = json.loads((root / f"usr/share/doc/tidelog/{name}.cdx.json").read_text())
        crates = {component["name"] for component in sbom["components"]}
        assert {"rustls", "raft"} <= crates and "proptest" not in crates, crates
    shown("installs with user, manual pages, completions and SBOM")


def rates_the_unit(root, inside):
    complaints = run(*inside("systemd-analyze", "verify", "--man=no", "tidelog.service"))
    assert complaints == "", complaints
    rating = run(*inside("systemd-analyze", "security", "--offline=true", "/lib/systemd/system/tidelog.service"))
    exposure = float(re.search(r"exposure level for tidelog.service: ([\d.]+)", rating)[1])
    assert exposure <= EXPOSURE_MAX, rating
    shown(f"systemd-analyze verifies the unit, and rates it {exposure}")


def runs(root, inside, scratch):
    (root / CONFIG).write_text(SINGLE_NODE)
    command = re.search(r"^ExecStart=(.*)", (root / "lib/systemd/system/tidelog.service").read_text(), re.M)[1]
    as_user = ["setpriv", "--reuid=tidelog", "--regid=tidelog", "--clear-groups"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(root / "run/notify"))
        os.chmod(root / "run/notify", 0o666)
        systemd.settimeout(WAIT_SECONDS)
        with running(inside("NOTIFY_SOCKET=/run/notify", *as_user, *command.split()), scratch / "node.log") as node:
            for expected in ["READY=1", "WATCHDOG=1", "WATCHDOG=1", "WATCHDOG=1"]:
                until(expected, lambda: systemd.recv(1024).decode().strip() == expected)
            assert os.stat(f"/proc/{node.pid}").st_uid == int(run(*inside("id", "-u", "tidelog"))) != 0
            run(*inside(*CLIENT, "channel", "create", "orders"))
            run(*inside(*CLIENT, "produce", "orders"), input="paid\n")
            assert "paid" in run(*inside(*CLIENT, "consume", "orders"))
            systemd.close()
        assert node.returncode == 0, node.returncode
    shown("runs as its own user, sends READY=1 and WATCHDOG=1, and serves a record")


def purges(root, inside):
    kept = lambda: {path: path.read_bytes() for top in ["var/lib/tidelog", "etc/tidelog"]
                    for path in (root / top).rglob("*") if path.is_file()}
    before = kept()
    run(*inside("dpkg", "--purge", "tidelog"))
    assert not (root / "usr/bin/tidelogd").exists()
    assert len(before) > 5 and kept() == before, "the purge has changed data or configuration"
    run(*inside("id", "tidelog"))
    shown("a purge keeps data, configuration and user")
