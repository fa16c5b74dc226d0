"""The files and the archive of a standby are all that is left."""

import os
import shutil

import pytest

from system.harness.processes import SECONDS_MAX, until
from system.mirror.sites import numbered

FIRST = numbered("first", 3)
# The tests take each segment that they find for one of the copy.
ONE_LOG = {"audit_create": "false"}


def without_checkpoints(site):
    """Recovers the stopped node after the loss of the checkpoints of its data groups."""
    for file in (site.data(0) / "checkpoints").glob("[1-9]*/*"):
        file.write_bytes(b"damaged")
    site.run("cluster", "recover", "--data-dir", site.data(0), "--accept-loss", "--yes")
    return site.boot(0)


def last_segment(site):
    return max((site.data(0) / "logs").rglob("*.seg"))


def test_a_restore_takes_the_copies_behind_the_newest_checkpoint(source, new_site):
    """Regression: their leader epochs are below that of the checkpoint, so they counted as a discarded history."""
    (archive := source.folder / "archive").mkdir()
    standby = new_site().begin(archive_url=archive.as_uri(), checkpoint_seconds=1, **ONE_LOG)
    source.create("orders", "--set", "segment.ms=1000")
    source.write("orders", FIRST)
    standby.follow("old", source, topics="orders")
    trials = (["--channel", "orders", "--as", f"trial-{number}"] for number in range(1000))

    def restored_end():
        done = source.attempt("restore", "--from", archive.as_uri(), *(trial := next(trials)))
        return done.returncode == 0 and len(source.stored(trial[-1]))

    until("the first segment", lambda: restored_end() == 3, pause_max=2)
    standby.run("backup", "--name", "first")
    source.write("orders", ["later"])
    until("the second segment", lambda: len(list(archive.glob("*/logs/*/0/*.json"))) == 2)
    standby.kill(0)
    [groups] = archive.glob("*/groups")
    shutil.rmtree(groups)
    shutil.copytree(groups.parent / "backups/first", groups, ignore=shutil.ignore_patterns("*.json"))
    assert restored_end() == 4


@pytest.mark.parametrize("way_out", ["repair", "trim of the source"])
def test_a_backup_of_a_damaged_copy_names_two_ways_out(source, new_site, way_out):
    """Regression: only the source may trim a copy, so the backup named no way out. Later it named a mere dry run."""
    (archive := source.folder / "archive").mkdir()
    standby = new_site().begin(archive_url=archive.as_uri(), **ONE_LOG)
    source.create("orders")
    source.write("orders", FIRST)
    source.write("orders", ["later"])
    standby.follow("old", source, topics="orders")
    standby.gets("orders", dict(enumerate([*FIRST, "later"])))
    source.run("channel", "trim", "orders", "--to", 3)
    standby.gets("orders", {3: "later"})

    standby.processes[0].stop()
    intact = shutil.copytree(standby.data(0), source.folder / "intact")
    segment = last_segment(standby)
    segment.write_bytes(segment.read_bytes().replace(b"first-1", b"first-9"))
    standby.boot(0)

    def advice():
        error = standby.attempt("backup", "--wait-seconds", 3).stderr
        return "`tidelog segment repair --apply DATA_DIR`" in error and error

    error = until("the advice of a backup", advice)
    assert "save the records 3..4, and then wait until the source deletes them" in error and "channel trim" not in error

    if way_out == "repair":
        standby.processes[0].stop()
        standby.run("segment", "repair", "--apply", standby.data(0), "--from", intact)
        standby.boot(0)
        standby.gets("orders", {3: "later"})
    else:
        source.run("channel", "trim", "orders", "--to", 4)
        standby.gets("orders", {})
    standby.run("backup")


def test_an_import_notices_that_a_power_cut_has_taken_a_part_of_an_entry(source, new_site):
    """Regression: the first frame of an entry counted for all of its batches."""
    standby = new_site().begin(checkpoint_seconds=86400, **ONE_LOG)
    source.create("orders")
    for value in FIRST:
        source.write("orders", [value])
    standby.follow("old", source, topics="orders")
    standby.gets("orders", dict(enumerate(FIRST)))
    standby.kill(0)
    options = ["--data-dir", standby.data(0), "--unproven", "take"]
    source.run("import", "whole", *options)
    # A record ends with the number of its headers.
    os.truncate(last_segment(standby), last_segment(standby).read_bytes().index(b"first-1") + len("first-1") + 1)
    source.refuses("only the raft log", "import", "torn", *options)


def test_recoveries_keep_the_records_behind_a_failover(source, new_site):
    """Regression: they counted as copies after a lost failover. A rebuild skipped those that only the raft log had."""
    standby = new_site().begin(checkpoint_seconds=86400, **ONE_LOG)
    source.create("orders")
    source.write("orders", FIRST)
    standby.follow("old", source, topics="orders")
    standby.run("mirror", "status", "old", "--wait", SECONDS_MAX)
    standby.processes[0].stop()
    standby.boot(0).run("mirror", "failover", "old", "--gap", 10, "--accept-loss")
    standby.write("orders", ["mine"])
    standby.kill(0)
    shutil.rmtree(standby.data(0) / "raft")
    standby.run("cluster", "recover", "--data-dir", standby.data(0), "--accept-loss", "--yes")
    standby.boot(0)
    until("a halt for the forgotten failover", lambda: "E1802" in standby.problems("old"))

    standby.run("mirror", "failover", "old", "--gap", 10, "--accept-loss")
    standby.processes[0].stop()
    synced = last_segment(standby).stat().st_size
    standby.boot(0).write("orders", ["unsynced"])
    standby.kill(0)
    os.truncate(last_segment(standby), synced)
    assert without_checkpoints(standby).stored("orders") == dict(enumerate(FIRST)) | {13: "mine", 24: "unsynced"}
