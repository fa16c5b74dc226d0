"""Backups, restores and imports between clusters with and without encryption. Each cluster has one node."""

import contextlib
import hashlib
import shutil

import pytest

from system.harness.cluster import Cluster
from system.harness.kafka import Kafka, send
from system.harness.processes import SECONDS_MAX, attempt

pytestmark = pytest.mark.story

# The values that were written before `keys enable`, and after it.
PLAIN = [f"written-before-{number}" for number in range(80)]
SECRET = [f"written-after-{number}" for number in range(80)]
KAFKA = {"kafka_listen": "127.0.0.1:0"}
PASSWORD = "a long enough password"


class Source(Cluster):
    """The cluster with the archive, and the owner of all master keys."""

    def begin(self):
        self.store, names = self.folder / "store", ["old", "new", "other"]
        self.store.mkdir()
        self.ids = {name: self.json("keys", "generate", "--file", self.folder / name)["id"] for name in names}
        self.start_alone(encryption_key_file=self.key_file("old", "new"), archive_url=self.store.as_uri(), **KAFKA)

    def key_file(self, *names):
        file = self.folder / f"{'-'.join(names)}.keys"
        file.touch(0o600)
        file.write_text("".join((self.folder / name).read_text() for name in names))
        return file

    def key_files(self):
        return {file: hashlib.sha256(file.read_bytes()).digest() for file in self.store.glob("*/keys/*/*.key")}

    def restore(self, backup):
        [cluster] = (self.store / "clusters").iterdir()
        return ["restore", "--from", self.store.as_uri(), "--cluster", cluster.name, "--backup", backup]


def write(cluster, channel, values):
    cluster.run("produce", channel, "--batch-records", 1, given="\n".join(values))


def with_text(text, *folders):
    return attempt("grep", "-rlF", text, *folders).stdout.splitlines()


def chains(result):
    return {partition["channel"]: partition["chain"] for partition in result["partitions"]}


@pytest.fixture(scope="module")
def source(new_sandbox, programs):
    with new_sandbox(Source, programs) as source:
        source.begin()
        source.add_user("alice", PASSWORD, "channel:*")
        source.create("mixed")
        write(source, "mixed", PLAIN)
        source.run("backup", "--name", "plain")
        source.run("keys", "enable")
        source.run("channel", "create", "orders", "erased", "paid")
        for channel in ["mixed", "orders", "erased"]:
            write(source, channel, SECRET)
        producer = source.kafka.producer({"transactional.id": "shop"})
        producer.init_transactions(SECONDS_MAX)
        for value, end in zip(SECRET, [producer.commit_transaction, producer.abort_transaction] * 2):
            producer.begin_transaction()
            send(producer, [value], topic="paid")
            end(SECONDS_MAX)
        source.run("backup", "--name", "encrypted")
        yield source


@pytest.fixture
def target(source, new_cluster):
    """Starts a new cluster with the named master keys. If it has one, none of its files may show a record."""

    @contextlib.contextmanager
    def start(*keys, **settings):
        with new_cluster() as cluster:
            if keys:
                settings |= {"encryption_key_file": source.key_file(*keys), "encryption_required": "true"}
            cluster.start_alone(**settings, **KAFKA)
            yield cluster
            assert not (keys and with_text("written-", cluster.data(0)))

    return start


@pytest.mark.quick
def test_no_object_shows_a_record_that_was_written_after_enabling(source):
    assert with_text("written-before", source.store) and not with_text("written-after", source.store)
    assert set(source.json("keys", "status")["plain_backups"]) == {"plain", "encrypted"}


def test_a_cluster_without_encryption_takes_only_the_plain_backup(source, target):
    with target() as cluster:
        assert source.ids["old"] in cluster.refuses("E2620", *source.restore("encrypted"))
        assert "mixed" not in cluster.run("channel", "list")
        cluster.run(*source.restore("plain"))
        assert cluster.values("mixed") == PLAIN


@pytest.mark.quick
def test_a_wrong_master_key_changes_nothing_and_a_plain_backup_gets_encrypted(source, target):
    with target("other") as cluster:
        error = cluster.refuses("E1901", *source.restore("encrypted"))
        assert source.ids["old"] in error and source.ids["other"] in error
        assert "mixed" not in cluster.run("channel", "list") and "alice" not in cluster.run("user", "list")
        cluster.run(*source.restore("plain"))
        assert cluster.values("mixed") == PLAIN


def test_a_restore_continues_after_a_rotation_and_ciphertext_keeps_its_chains(source, target):
    original = chains(source.json(*source.restore("encrypted")))
    with target("old", "other") as cluster:
        cluster.run(*source.restore("encrypted"), "--channel", "mixed", "--until", 40)
        cluster.run("keys", "rotate", "--to", source.ids["other"])
        copied = chains(cluster.json(*source.restore("encrypted")))
        assert [channel for channel in original if copied[channel] != original[channel]] == ["mixed"]
        assert chains(cluster.json(*source.restore("encrypted"))) == copied
        assert cluster.values("mixed") == PLAIN + SECRET and cluster.values("paid") == SECRET[0:4:2]
        cluster.run("keys", "retire", source.ids["old"])


def test_a_copy_beside_the_original_has_no_plain_record(source):
    """Regression: until the archive had the keys of a new channel, the status reported an unfinished rotation."""
    source.run(*source.restore("encrypted"), "--channel", "mixed", "--as", "copy")
    assert source.values("copy") == PLAIN + SECRET
    source.run("backup", "--name", "copy", "--channel", "copy")
    source.run(*source.restore("copy"), "--channel", "copy", "--as", "second")
    assert source.values("second") == PLAIN + SECRET
    status = source.json("keys", "status")
    # The audit log has events from before `keys enable`, unless the cluster has created it later.
    assert {channel["name"] for channel in status["plain_channels"]} - {"__tidelog_audit"} == {"mixed"}
    assert "copy" not in status["plain_backups"]


@pytest.mark.quick
def test_a_channel_that_is_in_the_way_gets_no_key_of_its_predecessor(source):
    source.delete("erased")
    source.create("erased", "--start-offset", 0)
    write(source, "erased", ["another record"])
    before = set(source.data(0).rglob("*.key"))
    source.refuses("E3283", *source.restore("encrypted"), "--channel", "erased")
    assert set(source.data(0).rglob("*.key")) <= before


@pytest.mark.quick
def test_an_old_backup_restores_live_channels_and_users_after_a_retirement(source, target):
    before = source.key_files()
    source.run("keys", "rotate", "--to", source.ids["new"])
    after = source.key_files()
    assert before.items() < after.items()
    [old] = [key for key in source.json("keys", "status")["keys"] if key["id"] == source.ids["old"]]
    assert [channel["name"] for channel in old["deleted_channels"]] == ["erased"] and old["backups"] == ["encrypted"]
    for file in source.store.rglob(f"*-{source.ids['new']}.key"):
        file.write_bytes(bytes(file.stat().st_size))
    source.run("keys", "retire", source.ids["old"], "--yes")
    assert source.key_files() == after
    with target("new", kafka_security="sasl_plaintext") as cluster:
        [missing] = cluster.report(*source.restore("encrypted"))["missing"]
        assert "`erased`" in missing and source.ids["old"] in missing
        assert cluster.values("orders") == SECRET and cluster.values("mixed") == PLAIN + SECRET
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "alice"}
        send(Kafka(cluster.servers, login | {"sasl.password": PASSWORD}).producer(), SECRET, topic="orders")


def test_the_master_key_of_its_time_still_opens_a_backup(source, target):
    with target("old") as cluster:
        cluster.run(*source.restore("encrypted"))
        assert cluster.values("erased") == SECRET


def test_key_files_replace_a_lost_catalogue(source, target):
    generations = {name: source.json("channel", "describe", name)["generation"] for name in ["mixed", "paid"]}
    source.processes[0].stop()
    shutil.rmtree(source.data(0) / "checkpoints/0")
    for folder in [*source.store.glob("*/groups/0"), *source.store.glob("*/backups/*/0")]:
        shutil.rmtree(folder)
    with target("new") as cluster:
        cluster.refuses("E3283", *source.restore("encrypted"), "--channel", "orders")
        assert cluster.values("orders") == SECRET
        for name, generation in [*generations.items()] * 2:
            cluster.run("import", name, "--data-dir", source.data(0), "--generation", generation)
        assert cluster.values("mixed") == PLAIN + SECRET and cluster.values("paid") == SECRET[0:4:2]
