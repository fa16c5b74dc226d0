"""Rolls a loaded cluster of three nodes from an older build to the current one.

1. The older programs create the cluster. A Kafka producer writes all the time, and so does `tidelog produce` of the
   older build. A member of a consumer group reads and commits.
2. The nodes get the current program, one after the other. Before the last one, node 0 goes back and forward again.
   After each step the node must run the expected program, and every partition must take records.
   A transactional producer tries all the time. If the older build has no transactions, they start with the last node.
   So do work queues. Until then, share groups and the settings of queues must be refused.
3. Each acknowledged record must be at its offset. Commits and a cursor must have their values, and the replicas must be
   equal and intact. The same must be true after a restart of all nodes.
4. The cluster grows to six nodes. The topic of the older build must spread over them, and step 3 must hold again.
5. The cluster enables encryption, which it has refused before its last upgrade. Step 3 must hold once more.
"""

import functools
import os
import tempfile

import pytest
from confluent_kafka import KafkaException, ShareConsumer, TopicPartition

from system.encryption.sites import SECRET, contents
from system.harness import install
from system.harness.cluster import configure
from system.harness.kafka import Kafka, compare
from system.harness.load import Ledger, Load, NativeLoad
from system.harness.processes import ROOT, attempt, poll, run, until

STEPS = [(0, "new"), (1, "new"), (0, "old"), (0, "new"), (2, "new")]
# The apply versions that introduced transactions, work queues, encryption and denials.
TRANSACTIONS_VERSION = QUEUES_VERSION = KEYS_VERSION = DENIALS_VERSION = 2
PARTITIONS = {"kafka": 24, "native": 1, "ledger": 3}


def build(commit, programs):
    """Builds the programs of `commit` into the folder `programs`.

    All commits share one target directory of their own, so dependencies are compiled once. The files of a commit get
    the present time, so that cargo never takes the crates of another commit for them.
    """
    target = install.HOME / "upgrade-target"
    with tempfile.TemporaryDirectory(dir=install.HOME) as source:
        run("git", "archive", "--output", f"{source}/files.tar", commit, cwd=ROOT)
        run("tar", "--extract", "--touch", "--file", "files.tar", cwd=source)
        packages = ["--package", "tidelog-tools", "--package", "tidelog-frontends"]
        install.run("cargo", "build", "--locked", "--bins", "--target-dir", target, *packages, cwd=source)
    programs.mkdir()
    for name in ["tidelog", "tidelogd"]:
        (target / "debug" / name).replace(programs / name)


@pytest.fixture
def builds(option, programs):
    if not (old := option("--from-programs")):
        assert option("--from"), "name the older build: --from COMMIT, or --from-programs DIR"
        commit = run("git", "rev-parse", "--verify", f"{option('--from')}^{{commit}}", cwd=ROOT).strip()
        old = install.installed("upgrade", commit, functools.partial(build, commit))
    return {"old": old, "new": programs}


class Member:
    """A member of a consumer group, which commits what it reads."""

    def __init__(self, cluster):
        self.consumer, self.seen, self.ends, self.committed = cluster.own(cluster.kafka.consumer("readers")), {}, {}, {}
        self.consumer.subscribe(["kafka"])
        self.loop = cluster.loop(self.read)

    def read(self):
        for record in self.consumer.consume(1000, 0.2):
            if not record.error():
                self.seen[record.partition(), record.offset()] = record.value()
                self.ends[record.partition()] = record.offset() + 1
        if self.ends != self.committed:
            try:
                offsets = [TopicPartition("kafka", *end) for end in self.ends.items()]
                done = self.consumer.commit(offsets=offsets, asynchronous=False)
                self.committed.update({one.partition: one.offset for one in done if not one.error})
            except KafkaException as error:
                print(f"a commit is repeated: {error}")

    def finish(self, acknowledged):
        """Waits until the member has read and committed all records, and leaves the group."""
        ends = {partition: offset + 1 for partition, offset in sorted(acknowledged)}
        until("the last commit", lambda: self.committed == ends)
        self.loop.close()
        self.consumer.close()
        compare(sorted(self.seen.items()), sorted(acknowledged.items()))


class Queues:
    """Tries the settings of work queues with the new programs, and share groups with a Kafka client."""

    # Their coordinators differ, so some are at upgraded nodes.
    GROUPS = [f"workers-{number}" for number in range(6)]
    ADVICE = "upgrade all nodes"
    CHANGES = [
        ["channel", "create", "delayed", "--partitions", 1, "--set", "delivery.delay.enable=true"],
        ["channel", "configure", "ledger", "--set", "retention.finished=true"],
    ]

    def __init__(self, cluster, programs):
        self.cluster, self.tidelog = cluster, [programs / "tidelog", "--profile", cluster.profile]

    def configure(self):
        """Returns the error. Each call has a new client, which looks for the controller."""
        try:
            Kafka(self.cluster.servers).configure_group(self.GROUPS[0], {"share.auto.offset.reset": "earliest"})
        except KafkaException as error:
            return str(error)

    def worker(self, group):
        consumer = ShareConsumer({**self.cluster.kafka.settings, "group.id": group})
        consumer.subscribe(["native"])
        return consumer

    def check_refused(self):
        """An upgraded node asks for the upgrade. An older one knows no such setting, and lets a share consumer wait."""
        for change in self.CHANGES:
            done = attempt(*self.tidelog, *change)
            assert done.returncode != 0 and (self.ADVICE in done.stderr or "there is no setting" in done.stderr)

        def gives_advice():
            assert (error := self.configure()), "a share group has got a setting before the last node was upgraded"
            return self.ADVICE in error

        # Settings go to the controller. After its restart, node 0 takes that role back.
        until("the advice of an upgraded controller", gives_advice)
        print(f"a share consumer is refused: {until('a refused share consumer', self.refusals)}")

    def refusals(self):
        """The errors of new workers. Just after a restart, the older node may coordinate all groups."""
        workers, errors = [self.worker(group) for group in self.GROUPS], set()
        for worker in workers * 3:
            try:
                assert not worker.poll(0.2), "a share group works before the last node was upgraded"
            except KafkaException as error:
                errors.add(error.args[0].str())
        for worker in workers:
            worker.close()
        return errors

    def check_working(self, values):
        """A group that was refused gets `values`, which the older nodes have stored in part."""
        for change in self.CHANGES:
            until(
                change,
                lambda: (done := attempt(*self.tidelog, *change)).returncode == 0 or "exists already" in done.stderr,
            )
        until("the settings of a share group", lambda: self.configure() is None)
        worker, found = self.worker(self.GROUPS[0]), set()

        def has_all():
            while records := worker.poll(0.2):
                found.update(record.value().decode() for record in records)
            return found == set(values)

        until("all records in the share group", has_all)
        worker.close()


def wait_until_healthy(cluster):
    """Other programs may fill the disk meanwhile, so that forecast does not count."""
    assert poll(lambda: cluster.findings() <= {"disk_filling"}), f"the cluster stays unhealthy: {cluster.findings()}"


def roll(cluster, builds, load, ledger, queues):
    wait_until_healthy(cluster)
    # The exit code follows the verdict, which is `unavailable` for a moment while a new cluster spreads its leaders.
    version = cluster.report("cluster", "status")["nodes"][0]["apply_version"]
    keys = [builds["new"] / "tidelog", "--profile", cluster.profile, "keys"]
    run(*keys, "generate", "--file", cluster.dir / "master.keys")
    configurations = {node: (cluster.node(node) / "config.toml").read_text() for node, _ in STEPS}
    for node, name in STEPS:
        wait_until_healthy(cluster)
        assert version >= TRANSACTIONS_VERSION or ledger.number == 0, "a transaction has begun before the last upgrade"
        if version < QUEUES_VERSION and (node, name) == STEPS[-1]:
            queues.check_refused()
            wait_until_healthy(cluster)
        if version < KEYS_VERSION and (node, name) == STEPS[-1]:
            refused = attempt(*keys, "enable")
            assert refused.returncode == 1 and "upgrade all nodes" in refused.stderr, refused
        # Release 0.1 refuses a configuration with this key.
        (cluster.node(node) / "config.toml").write_text(configurations[node])
        if name == "new":
            configure(cluster.node(node) / "config.toml", {"encryption.key_file": "../master.keys"})
        cluster.restart(node, "--tidelogd", builds[name] / "tidelogd")
        assert os.path.samefile(f"/proc/{cluster.pid(node)}/exe", builds[name] / "tidelogd")
        load.wait_for_progress(records=50)
        print(f"node {node} runs the {name} program: {len(load.acknowledged)} records so far")


def verify(cluster, load, member, native, ledger):
    def are_equal():
        compared = cluster.report("cluster", "compare", "--deep")
        assert not compared.get("differ"), compared
        # The work queue has added a log.
        return compared.get("equal") == sum(PARTITIONS.values()) + 1 and "error" not in compared

    wait_until_healthy(cluster)
    until("equal and intact replicas", are_equal)
    cluster.run("cluster", "compare", "--deep")
    ledger.verify()
    load.verify()
    for replica in cluster.json("channel", "describe", "native")["partitions"][0]["replicas"]:
        read = [(one["offset"], one["value"]) for one in cluster.records("native", "--node", replica["node"])]
        compare(read, list(enumerate(native.sent)))
    commits = {one["partition"]: one["committed"] for one in cluster.json("group", "describe", "readers")["partitions"]}
    assert commits == member.committed
    assert cluster.json("cursor", "get", "native", "reader")["offset"] == 0


def test_upgrade(cluster, builds):
    cluster.programs = builds["old"]
    # On a busy machine, a late heartbeat must not cause an election.
    cluster.start(settings={"raft.tick_ms": 150})
    for channel, partitions in PARTITIONS.items():
        cluster.create(channel, "--segment-bytes", "16KiB", partitions=partitions)
    until("the cursor", lambda: cluster.succeeds("cursor", "set", "native", "reader", 0))
    load = Load(cluster, cluster.kafka, "kafka", PARTITIONS["kafka"], pause=0.08)
    member, native = Member(cluster), NativeLoad(cluster, "native")
    load.wait_for_progress(records=200)
    until("the first commit", lambda: member.committed)
    ledger, queues = Ledger(cluster, PARTITIONS["ledger"]), Queues(cluster, builds["new"])

    roll(cluster, builds, load, ledger, queues)
    ledger.finish()
    load.stop()
    native.stop()
    member.finish(load.acknowledged)
    cluster.programs = builds["new"]
    queues.check_working(native.sent)
    verify(cluster, load, member, native, ledger)
    cluster.down()
    cluster.up()
    verify(cluster, load, member, native, ledger)

    cluster.add_nodes(3)
    led, stored = cluster.shares("kafka")
    print(f"six nodes lead {led} partitions, and store {stored}")
    # The four groups of the older build could have only four leaders.
    assert all(3 <= count <= 5 for count in led) and all(9 <= count <= 15 for count in stored)
    verify(cluster, load, member, native, ledger)

    assert set(cluster.json("keys", "enable")["plain_channels"]) >= {"kafka", "native"}
    cluster.run("produce", "native", given=SECRET)
    native.sent.append(SECRET)
    verify(cluster, load, member, native, ledger)
    assert not any(SECRET.encode() in content for content in contents(cluster.dir).values() if content)


def test_denials_wait_for_the_last_node_and_a_restore_without_them_allows_nothing(cluster, new_cluster, builds):
    cluster.programs = builds["old"]
    cluster.start("--groups", 1, settings={"raft.tick_ms": 150})
    if cluster.report("cluster", "status")["nodes"][0]["apply_version"] >= DENIALS_VERSION:
        pytest.skip("the older build has denials")
    (archive := cluster.folder / "archive").mkdir()
    with new_cluster() as lost:
        lost.start_alone(kafka_listen="127.0.0.1:0", archive_url=archive.as_uri())
        lost.add_user("ann", "sesame", "channel:*")
        lost.run("acl", "add", "user:ann", "read", "channel:wages", "--deny")
        lost.run("backup", "--name", "nightly")
        rules = lost.json("acl", "list")
    cluster.programs, upgraded = builds["new"], ["--tidelogd", builds["new"] / "tidelogd"]
    for node in [0, 1]:
        cluster.restart(node, *upgraded)
    wait_until_healthy(cluster)
    for principal, *options in [["user:bob", "--deny"], ["user:bob", "--from", "10.0.0.0/8"], ["role:ops"]]:
        cluster.refuses("upgrade all nodes", "acl", "add", principal, "read", "channel:*", *options)

    # With this option, an older cluster would take the user and the allowance.
    restore = ["restore", "--from", archive.as_uri(), "--backup", "nightly", "--undo-removals"]
    done = cluster.attempt(*restore)
    assert done.returncode == 1 and "until every denial is restored" in done.stdout + done.stderr, done
    assert cluster.json("acl", "list") == {"acls": [], "denials": []} and "ann" not in cluster.run("user", "list")

    cluster.restart(2, *upgraded)
    until("the restore", lambda: cluster.succeeds(*restore))
    assert cluster.json("acl", "list") == rules and "ann" in cluster.run("user", "list")
