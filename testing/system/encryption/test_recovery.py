"""An unsafe recovery continues with a catalogue that lacks keys, after the first master key was destroyed."""

import json
import shutil

import pytest

from system.encryption.sites import SECRET
from system.harness.processes import until


def recover(site, before):
    """Goes back to the catalogue `before` a step. Returns the remaining master key."""
    old, new = site.new_key(), site.new_key()
    site.begin(old, nodes=1).give([0], old, new)
    checkpoints, saved = site.data(0) / "checkpoints/0", site.folder / "saved"
    steps = {
        "channel": lambda: site.create("orders"),
        "enabling": lambda: (site.run("keys", "enable"), site.write("orders", 5)),
        "rotation": lambda: (site.run("keys", "rotate", "--to", new), site.write("orders", 5)),
    }
    for name, step in steps.items():
        if name == before:
            site.down()
            shutil.copytree(checkpoints, saved)
            site.up()
        step()
    site.down()
    shutil.rmtree(site.data(0) / "raft")
    shutil.rmtree(checkpoints)
    saved.rename(checkpoints)
    site.write_keys(site.node(0), new)
    site.run("cluster", "recover", "--data-dir", site.data(0), "--accept-loss", "--yes")
    site.up()
    return new


@pytest.mark.parametrize("before", ["enabling", pytest.param("rotation", marks=pytest.mark.quick)])
def test_the_node_gives_the_catalogue_its_keys_back(site, before):
    master = recover(site, before)
    site.write("orders", 5)
    until("the end of the rotation", lambda: site.report("keys", "status").get("unfinished") == [])
    assert site.report("keys", "status")["current"] == master
    site.down()
    for path in site.data(0).glob("logs/*/*.key"):
        path.unlink()
    site.up()
    site.check("orders")
    assert not site.files_with(SECRET)


def test_a_channel_that_the_catalogue_lacks_moves_to_quarantine_with_its_keys(site):
    recover(site, "channel")
    [logs] = site.data(0).glob("quarantine/**/logs")
    site.run("import", "orders", "--data-dir", logs.parent, "--generation", 1, "--unproven", "take")
    site.check("orders")
    assert not site.files_with(SECRET)


def recover_without_a_key(site):
    """Leaves the disk of a follower that has the offsets 5 to 9 and not their key. Returns the lost key files."""
    site.begin(master := site.new_key(), nodes=1).run("keys", "enable")
    site.create("orders")
    site.write("orders", 5)
    site.down()
    checkpoints, known = site.data(0) / "checkpoints/0", set(site.folder.rglob("*.key"))
    saved = {one: shutil.copytree(one, site.folder / "old" / one.name) for one in (checkpoints, site.store)}
    site.up()
    site.run("keys", "rotate", "--to", master)
    site.write("orders", 5)
    site.down()
    lost = {file: file.read_bytes() for file in set(site.data(0).glob("logs/*/*.key")) - known}
    for file in lost:
        file.unlink()
    for folder, copy in saved.items():
        shutil.rmtree(folder)
        copy.rename(folder)
    shutil.rmtree(site.data(0) / "raft")
    site.run("cluster", "recover", "--data-dir", site.data(0), "--accept-loss", "--yes")
    site.up()
    site.write("orders", 5)
    return lost


def test_a_key_file_from_another_disk_opens_the_batches_that_came_before_their_key(site):
    lost = recover_without_a_key(site)
    assert "E2601" in site.attempt("consume", "orders").stderr
    for file, content in lost.items():
        file.write_bytes(content)
    until("the end of the finding", lambda: "records_undecryptable" not in site.findings())
    until("readable records", lambda: site.succeeds("consume", "orders"))
    site.check("orders")


def test_a_partition_continues_behind_batches_whose_key_is_lost(site):
    """Regression: the error named no offset, and its only advice was to bring back a file that nobody had."""
    recover_without_a_key(site)
    error = site.refuses("E2601", "consume", "orders")
    log, keys = site.data(0) / "logs/1/0", site.node(0) / "master.keys"
    dumped = site.attempt("segment", "dump", log, "--key-file", keys, "--from", 5, "--max", 1)
    assert json.loads(dumped.stdout)["offset"] == 10 and "E1902" in dumped.stderr
    del site.sent["orders"][:10]
    site.check("orders", "--from", 10)
    site.run("channel", "trim", "orders", "--to", 10)
    site.run("backup")
    site.down()
    site.up()
    site.check("orders")
    assert "records_undecryptable" not in site.findings()
    assert "at offset 5" in error and "tidelog explain E2601" in error
