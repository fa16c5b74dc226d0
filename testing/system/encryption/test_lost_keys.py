"""Key files are lost or out of sight, or a change of keys meets a producer that cannot retry."""

import re
import shutil

import pytest

from system.harness.kafka import compare, send
from system.harness.processes import background, until


def backed_up(site, nodes=1):
    """Makes the backup `first` of `orders`. Returns its master key, and another one that the nodes have."""
    old, new = site.new_key(), site.new_key()
    site.begin(old, nodes).give(range(nodes), old, new)
    site.run("keys", "enable")
    site.create("orders")
    site.write("orders", 5)
    site.run("backup", "--name", "first")
    return old, new


def remove(files):
    for file in list(files):
        file.unlink()


@pytest.mark.quick
def test_a_deleted_channel_with_damaged_key_files_needs_the_old_master_key(site):
    """Regression: the name of a file counted as proof, so `keys retire` did not name the channel."""
    old, new = backed_up(site)
    site.run("keys", "rotate", "--to", new)
    site.delete("orders")
    for file in site.store.glob(f"*/keys/1/*-{new}.key"):
        file.write_bytes(bytes(file.stat().st_size))
    until("the channel under the old key", lambda: site.key(old)["deleted_channels"], 15)
    assert site.json("keys", "retire", old)["backups"] == ["first"]


@pytest.mark.parametrize("holder", ["cluster", "later backup"])
def test_a_restore_finds_keys_whose_files_are_lost(site, holder):
    """Regression: the restore demanded the retired master key, and the list showed nothing missing."""
    old, new = backed_up(site)
    site.run("keys", "rotate", "--to", new)
    site.run("keys", "retire", old)
    site.give([0], new)
    if holder == "later backup":
        site.run("backup", "--name", "later")
        site.delete("orders")
    remove(site.store.glob("*/keys/1/*.key"))
    site.run("restore", "--backup", "first", "--channel", "orders", "--as", "copy")
    assert site.values("copy") == site.sent["orders"]
    site.down()
    remove(site.store.glob("*/keys/1/*.key"))
    [cluster] = (site.store / "clusters").iterdir()
    listed = site.run("backup", "list", "--from", site.store.as_uri(), "--cluster", cluster.name)
    assert "key files are missing" in listed


def test_a_node_without_an_archive_refers_to_one_that_has_it(site):
    """Regression: such a node skipped the archive, and retired a key that the backups still needed."""
    old, new = backed_up(site, nodes=3)
    site.down()
    for file in (site.node(node) / "config.toml" for node in (0, 1)):
        file.write_text(re.sub(r"(?m)^url = .*\n", "", file.read_text()))
    site.up()
    # After a start, the status is unfinished (E1935) until each node has checked its key files.
    until("the check of the key files", lambda: site.succeeds("keys", "status"))
    for _ in range(5):
        assert site.key(old)["backups"] == ["first"]
    site.run("keys", "rotate", "--to", new)
    remove(site.store.glob(f"*/keys/1/*-{new}.key"))
    site.run("keys", "retire", old)
    assert any(site.store.glob(f"*/keys/1/*-{new}.key"))


def test_a_retirement_says_that_it_has_seen_no_archive(site):
    """Regression: without `archive.url` on any member, it said that no backup needed the key."""
    old, new = backed_up(site)
    config = site.node(0) / "config.toml"
    with_archive = config.read_text()
    site.down()
    config.write_text(re.sub(r"(?m)^url = .*\n", "", with_archive))
    site.up()
    until("the archive is off", lambda: site.store.as_uri() not in site.run("cluster", "config"))
    site.run("keys", "rotate", "--to", new)
    blind = site.attempt("keys", "retire", old)
    site.down()
    config.write_text(with_archive)
    site.up()
    repeated = site.json("keys", "retire", old)
    assert site.key(new)["backups"] == ["first"] and not site.key(old)["backups"]
    assert "backups with such channels: unknown" in blind.stdout and "`archive.url`" in blind.stderr
    assert repeated["archive_checked"]


def test_a_restore_that_asks_for_a_retired_key_mentions_lost_key_files(site):
    """Regression: it said that nothing was damaged."""
    old, new = backed_up(site)
    site.down()
    saved = shutil.copytree(site.store, site.folder / "saved")
    site.up()
    site.run("keys", "rotate", "--to", new)
    site.run("keys", "retire", old)
    site.give([0], new)
    [cluster] = (saved / "clusters").iterdir()
    source = ["--from", saved.as_uri(), "--cluster", cluster.name, "--backup", "first"]
    error = site.refuses("E1901", "restore", *source, "--channel", "orders", "--as", "copy")
    assert "key files may be lost" in error and "Nothing is damaged" not in error


def test_an_import_that_has_failed_for_a_key_file_continues_in_its_channel(site):
    backed_up(site)
    site.down()
    saved = shutil.copytree(site.data(0), site.folder / "saved")
    site.up()
    shutil.rmtree(saved / "checkpoints/0")
    remove(saved.glob("logs/1/*.key"))
    command = ["import", "copy", "--data-dir", saved, "--generation", 1]
    site.refuses("E1902", *command)
    assert site.values("copy") == []
    for file in site.data(0).glob("logs/1/*.key"):
        shutil.copy(file, saved / "logs/1")
    site.run(*command)
    assert site.values("copy") == site.sent["orders"]


def test_verify_notices_a_missing_key_file(site):
    """Regression: it called a directory intact whose records nobody could read."""
    backed_up(site)
    site.down()
    remove(site.data(0).glob("logs/1/*.key"))
    site.refuses("E1902", "segment", "verify", site.data(0))


def test_a_recovery_that_undoes_a_rotation_says_so(site):
    """Regression: the retired master key was current again, and nothing told the operator."""
    old, new = backed_up(site)
    site.down()
    saved = shutil.copytree(site.data(0), site.folder / "saved")
    site.up()
    site.run("keys", "rotate", "--to", new)
    site.run("backup", "--name", "later")
    site.run("keys", "retire", old)
    site.down()
    shutil.rmtree(site.data(0))
    shutil.rmtree(saved / "raft")
    saved.rename(site.data(0))
    recovered = site.attempt("cluster", "recover", "--data-dir", site.data(0), "--accept-loss", "--yes")
    site.up()
    assert f"rotate --to {new}" in site.attempt("keys", "status").stdout
    assert "missed a rotation" in recovered.stderr
    site.run("keys", "rotate", "--to", new)
    site.run("keys", "status")


def test_rotations_lose_no_record_with_acks_0(site):
    """Apply refuses a batch that was encrypted just before a rotation, and the node repeats it. That race is rare."""
    old, _ = backed_up(site)
    site.create("silent")
    producer, sent = site.kafka.producer({"acks": 0, "batch.num.messages": 1}, is_idempotent=False), []
    rotations = background(lambda: [site.run("keys", "rotate", "--to", old) for _ in range(8)])
    while not rotations.done():
        values = [str(number) for number in range(len(sent), len(sent) + 200)]
        send(producer, values, topic="silent")
        sent += values
        until("the last record", lambda: site.values("silent")[-1:] == sent[-1:])
    rotations.result()
    compare(site.values("silent"), sent)
