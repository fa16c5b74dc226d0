"""Where master keys come from: files, commands and bundles, also wrong ones."""

import signal
import tarfile
import tomllib

import pytest

from system.encryption.sites import SECRET, contents
from system.harness.processes import SECONDS_MAX, attempt, run, until

pytestmark = pytest.mark.quick


def start(site, **settings):
    (site.data(0) / "addresses.json").unlink(missing_ok=True)
    return site.start_alone(kafka_listen="127.0.0.1:0", **settings)


def test_a_start_without_the_right_key_changes_no_byte(site):
    right, wrong = site.new_key(), site.new_key()
    good, bad = site.write_keys(site.folder / "good", right), site.write_keys(site.folder / "bad", wrong)
    start(site, encryption_key_file=good, encryption_required="true")
    site.create("orders")
    site.write("orders", 20)
    site.kill(0)
    (site.folder / "link").symlink_to(site.write_keys(site.data(0), right))
    before = contents(site.data(0))
    for settings, code, words in [
        ({}, 1, ["E1901", right]),
        ({"key_file": bad}, 1, ["E1901", right, wrong]),
        ({"key_file": "missing"}, 1, ["E2640"]),
        ({"key_file": site.folder / "link"}, 1, ["E2642"]),
        ({"key_file": good, "key_command": "true"}, 2, ["E2205"]),
        ({"key_command": f"echo {site.lines[right]} | tee /dev/stderr; exit 7"}, 5, ["E2641", "status: 7"]),
        ({"key_command": f"head -c 40 {good}"}, 1, ["E1904"]),
        ({"key_command": "sleep 600 | cat", "key_command_seconds": 1}, 5, ["E2641", "within 1s"]),
        ({"key_command": "yes"}, 5, ["E2641", "more than"]),
    ]:
        node = site.start_node(0, base_port=0, **{f"encryption_{key}": value for key, value in settings.items()})
        assert node.wait(SECONDS_MAX) == code, settings
        assert all(word in site.log(0).splitlines()[-1] for word in words), settings
        assert contents(site.data(0)) == before, settings
    assert site.lines[right][:40] not in site.log(0) and not site.files_with(SECRET)

    config, bundle = site.node(0) / "config.toml", site.folder / "bundle.tar.gz"
    doctor = [site.programs / "tidelog", "--json", "doctor", "--config", config]
    for file in bad, good:
        config.write_text(f'data_dir = "data"\nbase_port = 0\nencryption.key_file = "{file}"\n')
        assert ("master_key_missing" in attempt(*doctor).stdout) == (file == bad)
    config.write_text(f'data_dir = "data"\nencryption.key_command = "get -p {SECRET}"\n')
    attempt(*doctor, "--bundle", bundle)
    assert "key_command" in (packed := run("tar", "-xOf", bundle)) and SECRET not in packed

    (site.data(0) / "master.keys").unlink()
    start(site, encryption_key_file=good)
    site.check("orders")


def test_a_command_runs_again_after_sighup_and_its_failure_keeps_the_keys(site):
    file = site.folder / "service"
    site.run("keys", "generate", "--file", "service")
    assert file.stat().st_mode & 0o777 == 0o600
    start(site, encryption_key_command=f"cat {file}")
    site.run("keys", "enable")
    away = file.rename(site.folder / "away")
    site.signal(signal.SIGHUP, 0)
    until("the finding", lambda: "master_key_missing" in site.findings())
    site.create("orders")
    site.write("orders", 5)
    new = site.json("keys", "generate", "--file", away.rename(file))["id"]
    site.signal(signal.SIGHUP, 0)
    until("its end", lambda: "master_key_missing" not in site.findings())
    site.run("keys", "rotate", "--to", new)
    site.check("orders")


def test_a_client_without_permissions_can_neither_see_nor_change_keys(site):
    key = site.new_key()
    start(site, encryption_key_file=site.write_keys(site.folder, key), access_admins="anonymous")
    site.refuses("permission to describe", "keys", "status")
    site.refuses("permission to alter", "keys", "enable")
    site.refuses("permission to alter", "keys", "rotate", "--to", key)


@pytest.mark.parametrize("flags", [["--encrypt"], ["--key-command", "get \"a\" 'b'"]])
def test_cluster_init_gives_first_and_added_machines_the_source_of_the_keys(site, flags):
    site.variables["XDG_CONFIG_HOME"] = str(site.folder)
    site.run("cluster", "init", "--dir", "prod", "--hosts", "127.0.0.1", *flags)
    site.run("cluster", "init", "--dir", "prod", "--add", "127.0.0.2")
    source = {"key_command": flags[1]} if flags[1:] else {"key_file": "master.keys"}
    for host in "127.0.0.1", "127.0.0.2":
        bundle, installed = site.folder / f"prod/bundles/{host}.tar", site.folder / host / "etc/tidelog"
        (site.folder / host / "var/lib/tidelog").mkdir(parents=True)
        site.run("cluster", "install", bundle, "--root", host)
        assert tomllib.loads((installed / "config.toml").read_text())["encryption"] == source | {"required": True}
        run(site.programs / "tidelogd", "--config", installed / "config.toml", "--check-config")
        with tarfile.open(bundle) as packed:
            assert ("master.keys" in packed.getnames()) == ("key_file" in source)
        if "key_file" in source:
            assert (installed / "master.keys").read_text() == (site.folder / "prod/master.keys").read_text()
