"""Upgrades a loaded cluster of three nodes from an older build to the current one.

The two builds have no protocol version in common, so all nodes stop once.

1. The older programs create the cluster. A Kafka producer and a transactional one write all the time, and a member of a
   consumer group reads and commits. `tidelog produce` of the older build writes until the stop.
2. All nodes stop under that load, with SIGTERM or SIGKILL. They start with the current program.
3. Each acknowledged record must be at its offset. Commits and a cursor must have their values, and the replicas must be
   equal and intact. The same must be true after another restart of all nodes.

One cluster has apply version 1, as release 0.1 leaves it. It also tests a rolling upgrade, and what follows:

4. Before step 3, the nodes get the newest apply version one after the other. Before the last one, node 0 goes back and
   forward again. Transactions, work queues and encryption must be refused until the last node is upgraded.
5. The cluster grows to six nodes. The topic of the older build must spread over them, and step 3 must hold again.
6. The cluster enables encryption. Step 3 must hold once more.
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
from system.harness.processes import ROOT, poll, run, until

STEPS = [(0, "new"), (1, "new"), (0, "old"), (0, "new"), (2, "new")]
# On a busy machine, a late heartbeat must not cause an election.
SETTINGS = {"raft.tick_ms": 150}
# With this setting, a node keeps to the rules of release 0.1.
FIRST_RULES = {"raft.apply_version_max": 1}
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
        # The packages of the programs have changed their names.
        wanted = ["--bin", "tidelog", "--bin", "tidelogd"]
        install.run("cargo", "build", "--locked", "--target-dir", target, *wanted, cwd=source)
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
    """Tries the settings of work queues, and share groups with a Kafka client."""

    # Their coordinators differ, so some are at upgraded nodes.
    GROUPS = [f"workers-{number}" for number in range(6)]
    ADVICE = "upgrade all nodes"
    CHANGES = [
        ["channel", "create", "delayed", "--partitions", 1, "--set", "delivery.delay.enable=true"],
        ["channel", "configure", "ledger", "--set", "retention.finished=true"],
    ]

    def __init__(self, cluster):
        self.cluster = cluster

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
        """The nodes ask for the upgrade."""
        for change in self.CHANGES:
            done = self.cluster.attempt(*change)
            assert done.returncode != 0 and self.ADVICE in done.stderr, done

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
                lambda: (done := self.cluster.attempt(*change)).returncode == 0 or "exists already" in done.stderr,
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


class Traffic:
    """Creates the channels, and keeps clients busy with them."""

    def __init__(self, cluster):
        self.cluster = cluster
        for channel, partitions in PARTITIONS.items():
            cluster.create(channel, "--segment-bytes", "16KiB", partitions=partitions)
        until("the cursor", lambda: cluster.succeeds("cursor", "set", "native", "reader", 0))
        self.load = Load(cluster, cluster.kafka, "kafka", PARTITIONS["kafka"], pause=0.08)
        self.member = Member(cluster)
        self.ledger = Ledger(cluster, PARTITIONS["ledger"])
        self.native = NativeLoad(cluster, "native")
        # The acknowledged records of the channel `native`.
        self.lines = []
        self.load.wait_for_progress(records=200)
        until("the first commit", lambda: self.member.committed)

    def stop_native(self):
        self.native.stop()
        self.lines += self.native.sent

    def finish(self):
        self.ledger.finish()
        self.load.stop()
        self.stop_native()
        self.member.finish(self.load.acknowledged)

    def verify(self):
        cluster = self.cluster

        def are_equal():
            compared = cluster.report("cluster", "compare", "--deep")
            assert not compared.get("differ"), compared
            # The work queue has added a log.
            return compared.get("equal") == sum(PARTITIONS.values()) + 1 and "error" not in compared

        wait_until_healthy(cluster)
        until("equal and intact replicas", are_equal)
        cluster.run("cluster", "compare", "--deep")
        self.ledger.verify()
        records = self.load.verify()
        for replica in cluster.json("channel", "describe", "native")["partitions"][0]["replicas"]:
            read = [(one["offset"], one["value"]) for one in cluster.records("native", "--node", replica["node"])]
            compare(read, list(enumerate(self.lines)))
        partitions = cluster.json("group", "describe", "readers")["partitions"]
        assert {one["partition"]: one["committed"] for one in partitions} == self.member.committed
        assert cluster.json("cursor", "get", "native", "reader")["offset"] == 0
        print(f"verified {records + len(self.lines)} records and {len(self.ledger.committed)} transactions")


def runs(cluster, node, programs):
    return os.path.samefile(f"/proc/{cluster.pid(node)}/exe", programs / "tidelogd")


def stop_and_upgrade(cluster, traffic, programs, stop):
    """Stops all nodes with the signal `stop` while the Kafka clients run, and starts them with `programs`."""
    traffic.stop_native()
    if stop == "SIGKILL":
        cluster.kill(*cluster.admin)
    else:
        cluster.down()
    print(f"{stop} after {len(traffic.load.acknowledged)} records and {len(traffic.ledger.committed)} transactions")
    cluster.programs = programs
    cluster.up("--tidelogd", programs / "tidelogd")
    assert all(runs(cluster, node, programs) for node in cluster.admin)
    traffic.native = NativeLoad(cluster, "native")
    traffic.load.wait_for_progress(records=50)


def set_rules(cluster, node, name):
    """Restarts a node with the rules of release 0.1 if `name` is "old", and otherwise with the newest ones."""
    file = cluster.node(node) / "config.toml"
    lines = file.read_text().splitlines(keepends=True)
    file.write_text("".join(line for line in lines if "apply_version_max" not in line))
    if name == "old":
        configure(file, FIRST_RULES)
    cluster.restart(node)


def roll(cluster, traffic, queues):
    cluster.run("keys", "generate", "--file", cluster.dir / "master.keys")
    cluster.settings = SETTINGS
    for node in cluster.admin:
        configure(cluster.node(node) / "config.toml", {"encryption.key_file": "../master.keys"})
    for node, name in STEPS:
        wait_until_healthy(cluster)
        assert traffic.ledger.number == 0, "a transaction has begun before the last upgrade"
        if (node, name) == STEPS[-1]:
            queues.check_refused()
            wait_until_healthy(cluster)
            cluster.refuses("upgrade all nodes", "keys", "enable")
        set_rules(cluster, node, name)
        traffic.load.wait_for_progress(records=50)
        print(f"node {node} has the {name} rules: {len(traffic.load.acknowledged)} records so far")


def finish_and_verify(cluster, traffic, queues):
    traffic.finish()
    queues.check_working(traffic.lines)
    traffic.verify()
    cluster.down()
    cluster.up()
    traffic.verify()


@pytest.mark.parametrize("stop", ["SIGTERM", "SIGKILL"])
def test_an_upgrade_after_a_stop_of_all_nodes_loses_nothing(cluster, builds, stop):
    cluster.programs = builds["old"]
    traffic = Traffic(cluster.start(settings=SETTINGS))
    traffic.ledger.wait_for_progress()
    stop_and_upgrade(cluster, traffic, builds["new"], stop)
    finish_and_verify(cluster, traffic, Queues(cluster))


def test_a_cluster_with_the_first_apply_version_rolls_to_the_newest_and_grows(cluster, builds):
    cluster.programs = builds["old"]
    traffic = Traffic(cluster.start(settings=SETTINGS | FIRST_RULES))
    stop_and_upgrade(cluster, traffic, builds["new"], "SIGKILL")
    queues = Queues(cluster)
    roll(cluster, traffic, queues)
    finish_and_verify(cluster, traffic, queues)

    cluster.add_nodes(3)
    led, stored = cluster.shares("kafka")
    print(f"six nodes lead {led} partitions, and store {stored}")
    # The four groups of the older build could have only four leaders.
    assert all(3 <= count <= 5 for count in led) and all(9 <= count <= 15 for count in stored)
    traffic.verify()

    assert set(cluster.json("keys", "enable")["plain_channels"]) >= {"kafka", "native"}
    cluster.run("produce", "native", given=SECRET)
    traffic.lines.append(SECRET)
    traffic.verify()
    assert not any(SECRET.encode() in content for content in contents(cluster.dir).values() if content)


def test_the_two_builds_refuse_each_other_and_a_cluster_can_go_back(cluster, builds):
    cluster.programs = builds["old"]
    cluster.start("--groups", 1, settings=SETTINGS)
    load = Load(cluster, cluster.kafka, "kafka", 2)
    load.wait_for_progress()
    cluster.programs = builds["new"]
    print(cluster.refuses("the client speaks versions 2 to 2, the node 1 to 1: upgrade the nodes", "channel", "list"))

    # An operator tries a rolling upgrade. The node never becomes ready, and the other two continue.
    cluster.programs = builds["old"]
    assert not cluster.succeeds(
        "restart-node", "--dir", cluster.dir, "--node", 0, "--tidelogd", builds["new"] / "tidelogd", "--wait-seconds", 5
    )
    for node in cluster.admin:
        until(f"the refusal in the log of node {node}", lambda: "E1304" in cluster.log(node))
        print(next(line for line in cluster.log(node).splitlines() if "E1304" in line))
    load.wait_for_progress()

    cluster.down()
    for node in cluster.admin:
        configure(cluster.node(node) / "config.toml", {"raft.apply_version_max": 2})
    cluster.programs = builds["new"]
    cluster.up("--tidelogd", builds["new"] / "tidelogd")
    load.wait_for_progress()
    cluster.programs = builds["old"]
    print(cluster.refuses("E1528 protocol: the client speaks versions 1 to 1, the node 2 to 2", "channel", "list"))

    # The new build has kept to the apply version and the formats of the old one.
    cluster.down()
    cluster.up("--tidelogd", builds["old"] / "tidelogd")
    assert all(runs(cluster, node, builds["old"]) for node in cluster.admin)
    load.wait_for_progress()
    load.verify()


def test_denials_wait_for_the_last_node_and_a_restore_without_them_allows_nothing(cluster, new_cluster):
    cluster.start("--groups", 1, settings=SETTINGS | FIRST_RULES)
    (archive := cluster.folder / "archive").mkdir()
    with new_cluster() as lost:
        lost.start_alone(kafka_listen="127.0.0.1:0", archive_url=archive.as_uri())
        lost.add_user("ann", "sesame", "channel:*")
        lost.run("acl", "add", "user:ann", "read", "channel:wages", "--deny")
        lost.run("backup", "--name", "nightly")
        rules = lost.json("acl", "list")
    for node in [0, 1]:
        set_rules(cluster, node, "new")
    wait_until_healthy(cluster)
    for principal, *options in [["user:bob", "--deny"], ["user:bob", "--from", "10.0.0.0/8"], ["role:ops"]]:
        cluster.refuses("upgrade all nodes", "acl", "add", principal, "read", "channel:*", *options)

    # With this option, an older cluster would take the user and the allowance.
    restore = ["restore", "--from", archive.as_uri(), "--backup", "nightly", "--undo-removals"]
    done = cluster.attempt(*restore)
    assert done.returncode == 1 and "until every denial is restored" in done.stdout + done.stderr, done
    assert cluster.json("acl", "list") == {"acls": [], "denials": []} and "ann" not in cluster.run("user", "list")

    set_rules(cluster, 2, "new")
    until("the restore", lambda: cluster.succeeds(*restore))
    assert cluster.json("acl", "list") == rules and "ann" in cluster.run("user", "list")
