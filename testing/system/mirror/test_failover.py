"""One of the two clusters is lost."""

import shutil

from system.harness.processes import SECONDS_MAX, until
from system.mirror.sites import numbered

GAP = 1_000_000


def test_a_repeated_promotion_admits_the_records_that_the_source_has_taken_since(source, target):
    """Regression: it warned of these records, and said in the next line that nothing was left behind."""
    source.create("orders")
    source.write("orders", numbered("copied", 10))
    target.follow("old", source, topics="orders")
    assert "nothing was left behind" in target.run("mirror", "promote", "old", "--wait", SECONDS_MAX)

    source.write("orders", numbered("late", 5))
    until("a finding about the source", lambda: "mirror_source_written" in target.findings())

    printed = target.run("mirror", "promote", "old")
    assert "the source has records that were not copied" in printed
    assert "nothing was left behind" not in printed


def test_after_a_failover_the_old_side_saves_its_tail_and_becomes_the_standby(source, target):
    copied, lost, later = numbered("copied", 10), numbered("lost", 5), numbered("later", 3)
    source.create("orders", "--set", "retention.records=100", "--set", "segment.ms=1000")
    source.create("small")
    source.write("orders", copied)
    target.follow("old", source, topics="orders,small")
    target.run("mirror", "status", "old", "--wait", SECONDS_MAX)
    target.run("mirror", "pause", "old")
    target.reaches("old", "orders", "paused")
    source.write("orders", lost)
    source.write("small", lost)
    source.kill(0)

    assert not target.succeeds("mirror", "promote", "old")
    assert not target.report("mirror", "failover", "old")["applied"]
    target.refuses("E2580", "produce", "orders", given="early\n")
    target.run("mirror", "failover", "old", "--topics", "small", "--gap", 2, "--accept-loss")
    target.run("mirror", "failover", "old", "--accept-loss")
    target.write("orders", later)
    target.write("small", later)
    expected = dict(enumerate(copied)) | dict(enumerate(later, len(copied) + GAP))
    assert target.stored("orders") == expected

    source.boot(0)
    until("a finding about the source", lambda: "mirror_source_written" in target.findings())
    until("the lost and the reused offsets", lambda: all(part in target.problems("old") for part in ["10..15", "2..5"]))

    source.run("channel", "configure", "orders", "--read-only")
    assert source.follow("new", target, "--adopt", topics="orders")["adopted"] == []
    assert source.stored("orders") == dict(enumerate(copied + lost)), "no log is truncated"
    for _ in range(2):
        source.run("mirror", "copy-tail", "new", "--to", "new", "--prefix", "lost.")
        assert list(target.stored("lost.orders").values()) == lost
    # Regression: the job ran as the node, so nothing said who had copied records to another cluster.
    assert "asked to copy the tail of partition 0 of channel `orders` to `new`" in source.run("events")
    source.run("mirror", "recopy", "new", "--topics", "orders")
    # By now, retention would have removed the first records if it counted the gap.
    source.gets("orders", expected)
    source.insists("mirror", "verify", "new")


def test_a_mirror_returns_paused_from_a_backup_and_from_an_unsafe_recovery(source, new_site):
    (source.folder / "archive").mkdir()
    archive, first = (source.folder / "archive").as_uri(), numbered("first", 5)
    # On a slow machine, a periodic checkpoint would have the transaction, and the recovery would leave no doubt.
    standby = new_site().begin(archive_url=archive, checkpoint_seconds=86_400)
    source.create("orders")
    source.write("orders", first)
    source.kafka.commit("billing", [("orders", 0, 2)])
    source.run("acl", "add", "user:ann", "read", "channel:orders")
    standby.follow("old", source, "--acls", topics="orders")
    until("the offset", lambda: standby.committed("billing", "orders") == 2)
    until("the rule", lambda: "user:ann" in standby.run("acl", "list"))
    # A stop writes checkpoints. So only the segments will show the transaction.
    standby.processes[0].stop()
    standby.boot(0)
    producer = source.open_transaction("orders", "open")
    until("the open transaction", standby.copied_transactions)
    standby.run("mirror", "status", "old", "--wait", SECONDS_MAX)

    def is_paused(site):
        assert site.status("old")["state"] == "paused"
        site.refuses("E2580", "produce", "orders", given="early\n")
        assert [one["first_offset"] for one in site.copied_transactions()] == [5]
        assert site.stored("orders") == dict(enumerate(first))

    standby.kill(0)
    shutil.rmtree(standby.data(0) / "raft")
    standby.run("cluster", "recover", "--data-dir", standby.data(0), "--accept-loss", "--yes")
    is_paused(standby.boot(0))
    assert standby.states("old") == {"orders": "unproven"}
    standby.run("mirror", "resume", "old")
    standby.run("backup", "--name", "nightly")
    restored = new_site().begin()
    for _ in range(2):
        assert restored.json("restore", "--from", archive, "--backup", "nightly")["paused_mirrors"] == ["old"]
        is_paused(restored)
        assert restored.states("old") == {"orders": "unproven"}, "the doubt of the recovery stays"
    restored.run("restore", "--from", archive, "--backup", "nightly", "--channel", "orders", "--as", "trial")
    restored.write("trial", ["an ordinary channel"])

    producer.commit_transaction(SECONDS_MAX)
    source.kafka.commit("billing", [("orders", 0, 4)])
    source.run("acl", "remove", "user:ann", "read", "channel:orders")
    restored.add_source("old", source.servers)
    for site in [standby, restored]:
        site.run("mirror", "resume", "old")
        site.gets("orders", dict(enumerate([*first, "open"])))
        until("the new offset", lambda: site.committed("billing", "orders") == 4)
        until("the withdrawn rule", lambda: "user:ann" not in site.run("acl", "list"))
        site.insists("mirror", "verify", "old")


def test_a_chain_of_mirrors_and_a_backup_keep_trims_and_the_gap_of_a_failover(source, target, new_site):
    (source.folder / "archive").mkdir()
    archive, values = (source.folder / "archive").as_uri(), numbered("value", 15)
    last = new_site().begin(archive_url=archive)
    source.create("orders")
    source.write("orders", values[:5])
    target.follow("first", source)
    target.gets("orders", dict(enumerate(values[:5])))
    last.follow("second", target)
    last.gets("orders", dict(enumerate(values[:5])))

    # The log start passes the end of the last copy, into the middle of a batch.
    last.run("mirror", "pause", "second")
    source.write("orders", values[5:10])
    source.write("orders", values[10:])
    source.run("channel", "trim", "orders", "--to", 12)
    expected = dict(enumerate(values[12:], 12))
    target.gets("orders", expected)
    last.run("mirror", "resume", "second")
    target.run("mirror", "failover", "first", "--accept-loss")
    target.write("orders", ["new"])
    expected[15 + GAP] = "new"
    last.gets("orders", expected)
    last.run("backup", "--name", "nightly")

    source.delete("orders")
    source.run("restore", "--from", archive, "--backup", "nightly", "--channel", "orders")
    source.add_source("second", target.servers)
    source.run("mirror", "resume", "second")
    target.write("orders", ["newer"])
    source.gets("orders", expected | {16 + GAP: "newer"})
    source.insists("mirror", "verify", "second")
