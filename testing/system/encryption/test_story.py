"""Follows docs/operations/encryption.md with three nodes: enable, use every feature, rotate, erase, and restore."""

import signal

import pytest

from system.encryption.sites import PLAIN, SECRET, SETTINGS, Site, contents, marked
from system.harness.kafka import compare, send
from system.harness.processes import until

pytestmark = [pytest.mark.story, pytest.mark.quick]

NODES = [0, 1, 2]


@pytest.fixture(scope="module")
def site(new_sandbox, programs):
    with new_sandbox(Site, programs) as site:
        site.old, site.new = site.new_key(), site.new_key()
        yield site.begin(site.old)


def test_without_encryption_the_search_finds_records_in_raft_log_segments_and_archive(site):
    site.create("orders", "--segment-bytes", "16KiB")
    site.write("orders", 20, PLAIN)
    site.run("backup", "--name", "plain")
    found = site.files_with(PLAIN)
    for folder in site.data(0) / "raft", site.data(0) / "logs", site.store:
        assert any(path.is_relative_to(folder) for path in found), folder


def test_enable_needs_the_key_on_every_member(site):
    site.give([2], site.new)
    site.refuses("node 2", "keys", "enable", "--key", site.old)
    assert site.json("keys", "status")["current"] is None
    site.give([2], site.old)
    assert site.json("keys", "enable") == {"current": site.old, "plain_channels": ["orders"]}
    site.write("orders", 100)
    site.run("keys", "enable")
    status = site.json("keys", "status")
    assert status["plain_channels"] == [{"name": "orders", "partitions": [{"partition": 0, "start": 0, "end": 20}]}]
    assert status["plain_backups"] == ["plain"] and site.key(site.old)["nodes"] == NODES
    assert site.old in site.run("events") and "tidelog_encryption_enabled 1" in site.get(1, "/metrics")


def test_readers_and_searches_get_the_records(site):
    site.check("orders")
    last = site.kafka.read("orders")[-1]
    assert (last.key(), last.headers()) == (f"{SECRET}-4".encode(), [(SECRET, SECRET.encode())])
    compare(site.values("orders", "--key", f"{SECRET}-3"), site.sent["orders"][23::5])


def test_transactions_commit_and_abort(site):
    site.create("ledger")
    producer = site.kafka.producer({"transactional.id": "ledger"})
    producer.init_transactions(60)
    for number, end in enumerate([producer.abort_transaction, producer.commit_transaction]):
        producer.begin_transaction()
        send(producer, [marked(number)], topic="ledger")
        end(60)
    site.sent["ledger"] = [marked(1)["value"]]
    until("the commit", lambda: site.values("ledger") == site.sent["ledger"])


def test_a_queue_writes_dead_letters_with_the_output_of_its_jobs(site):
    site.create("jobs")
    site.write("jobs", 2)
    site.run("work", "jobs", "--until-empty", "--", "sh", "-c", "cat >&2; exit 65")
    until("two dead letters", lambda: site.attempt("consume", "dlq.jobs").stdout.count(SECRET) == 2)


def test_compaction_keeps_the_last_value_of_each_key(site):
    site.create("prices", "--segment-bytes", "16KiB", "--set", "cleanup.policy=compact")
    site.write("prices", 400)
    for node in NODES:
        until("compaction", lambda: site.sent["prices"][0] not in site.values("prices", "--node", node))
    assert site.values("prices")[-5:] == site.sent["prices"][-5:]
    assert not site.files_with(SECRET)


def test_nothing_is_changed_or_approved_while_a_member_is_down(site):
    site.give(NODES, site.old, site.new)
    site.run("backup", "--name", "before")
    site.write("orders", 10)
    until("the last records", lambda: site.values("orders", "--node", 2) == site.sent["orders"])
    site.kill(2)
    status = site.attempt("keys", "status")
    assert status.returncode == 3 and "unknown: node 2" in status.stdout
    site.refuses("node 2", "keys", "rotate", "--to", site.new)


def test_a_torn_tail_is_cut_and_the_replicas_have_the_same_bytes(site):
    def segments(node):
        return sorted((site.data(node) / "logs").glob(f"*{generation}/*/*.seg"))

    generation = site.json("channel", "describe", "orders")["generation"]
    last = segments(2)[-1]
    last.write_bytes(last.read_bytes() + last.read_bytes()[-1500:])
    site.up()
    assert any(contents(site.data(2) / "quarantine").values())
    until("equal files", lambda: len({tuple(path.read_bytes() for path in segments(node)) for node in NODES}) == 1)
    until("equal replicas", lambda: site.succeeds("cluster", "compare", "--deep"))
    site.check("orders", "--node", 2)


def test_a_reload_without_a_needed_key_keeps_the_keys_and_forbids_a_restart(site):
    site.write_keys(site.node(1), site.new)
    site.signal(signal.SIGHUP, 1)
    until("the finding", lambda: "master_key_missing" in site.findings())
    assert not site.succeeds("health", "--for-restart")
    site.check("orders", "--node", 1)
    site.give([1], site.old, site.new)
    until("its end", lambda: "master_key_missing" not in site.findings())


def test_retire_follows_a_rotation_and_names_the_deleted_channels(site):
    site.delete("jobs")
    site.refuses("E3526", "keys", "retire", site.old)
    site.refuses("E3525", "keys", "retire", "0" * 16)
    site.run("keys", "rotate", "--to", site.new)
    retired = site.json("keys", "retire", site.old)
    assert [one["name"] for one in retired["deleted_channels"]] == ["jobs"] and retired["backups"] == ["before"]
    site.refuses("retired", "keys", "rotate", "--to", site.old)
    site.give(NODES, site.new)
    site.kill(*NODES)
    site.up()
    site.write("orders", 10)
    site.check("orders")


def test_a_trim_ends_the_plain_records(site):
    site.run("channel", "trim", "orders", "--to", 20)
    until("no plain records", lambda: site.report("keys", "status").get("plain_channels") == [])


def test_no_file_has_a_record_or_a_master_key(site):
    site.kill(*NODES)
    assert not site.files_with(SECRET)
    assert {path.name for line in site.lines.values() for path in site.files_with(line)} == {"master.keys"}


def test_the_new_key_restores_an_old_backup_except_for_the_erased_channel(site, new_sandbox, programs):
    with new_sandbox(Site, programs) as other:
        site.write_keys(other.dir, site.new)
        other.start("--encrypt", nodes=1, settings=SETTINGS)
        done = other.attempt("restore", "--from", f"file://{site.store}", "--backup", "before")
        assert done.returncode == 1 and site.old in done.stdout + done.stderr, done
        compare(other.values("orders"), site.sent["orders"][:120])
        compare(other.values("ledger"), site.sent["ledger"])
        assert other.values("prices")[-5:] == site.sent["prices"][-5:]
        assert SECRET not in other.attempt("consume", "jobs").stdout
        other.down()
        assert not other.files_with(SECRET) and not other.files_with(PLAIN)
