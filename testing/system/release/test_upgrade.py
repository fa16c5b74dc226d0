"""Rolls a loaded cluster of three nodes from an older build to the current one.

    upgrade.py PROGRAMS --from COMMIT
    upgrade.py PROGRAMS --from-programs DIR

1. The older programs create the cluster. A Kafka producer writes all the time, and so does `tidelog produce` of the older
   build. A member of a consumer group reads and commits.
2. The nodes get the current program, one after the other. Before the last one, node 0 goes back and forward again.
   After each step the node must run the expected program, and every partition must take records.
   A transactional producer tries all the time. If the older build has no transactions, they start with the last node.
   So do work queues. Until then, share groups and the settings of queues must be refused.
3. Each acknowledged record must be at its offset. Commits and a cursor must have their values, and the replicas must be
   equal and intact. The same must be true after a restart of all nodes.
"""

import argparse
import os
import pathlib
import subprocess
import sys
import tempfile
import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from cluster import PATIENCE, ROOT, Cluster, wait

sys.path.append(str(ROOT / "xtask/hosts"))
from load import Load

STEPS = [(0, "new"), (1, "new"), (0, "old"), (0, "new"), (2, "new")]
TRANSACTIONS_VERSION = 2
"""The apply version that introduced transactions."""
QUEUES_VERSION = 2
"""The apply version that introduced work queues."""


def git(*arguments, **options):
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE, **options).stdout


def build(commit):
    """Builds the programs of `commit`, and returns their folder.

    All commits share one target directory of their own, so dependencies are compiled once. They do not share it with the
    workspace: cargo would replace the current programs there. The files of a commit get the present time, so that cargo
    never takes the crates of another commit for them.
    """
    commit = git("rev-parse", "--verify", f"{commit}^{{commit}}", text=True).strip()
    home = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "upgrade"
    programs = home / commit
    if not (programs / "tidelogd").exists():
        programs.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=home) as source:
            subprocess.run(["tar", "--extract", "--touch"], input=git("archive", commit), cwd=source, check=True)
            line = ["cargo", "build", "--locked", "--bin", "tidelog", "--bin", "tidelogd", "--target-dir", home / "target"]
            subprocess.run([*line, "--package", "tidelog-tools", "--package", "tidelog-frontends"], cwd=source, check=True)
        for name in ["tidelog", "tidelogd"]:
            (home / "target/debug" / name).replace(programs / name)
    return programs


class Member:
    """A member of a consumer group, which commits what it reads."""

    def __init__(self, servers, topic):
        self.consumer = Consumer({"bootstrap.servers": servers, "group.id": "readers", "log_level": 0,
                                  "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        self.consumer.subscribe([topic])
        self.topic, self.seen, self.committed = topic, {}, {}
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.read, daemon=True)
        self.thread.start()

    def read(self):
        ends = {}
        while not self.stopping.is_set():
            for message in self.consumer.consume(1000, 0.2):
                if not message.error():
                    self.seen[message.partition(), message.offset()] = message.value()
                    ends[message.partition()] = message.offset() + 1
            if ends != self.committed:
                offsets = [TopicPartition(self.topic, *end) for end in ends.items()]
                try:
                    done = self.consumer.commit(offsets=offsets, asynchronous=False)
                    self.committed.update({one.partition: one.offset for one in done if not one.error})
                except KafkaException as error:
                    print(f"a commit is repeated: {error}")

    def finish(self, acknowledged):
        """Waits until the member has read and committed all records, and leaves the group."""
        ends = {partition: offset + 1 for partition, offset in sorted(acknowledged)}
        wait("the last commit", lambda: self.committed == ends)
        self.stopping.set()
        self.thread.join()
        self.consumer.close()
        assert self.seen == acknowledged, "the member read other records than the acknowledged ones"


class NativeProducer:
    """One `tidelog produce` that runs through the whole upgrade."""

    def __init__(self, cluster, channel):
        line = [cluster.programs / "tidelog", "--profile", cluster.dir / "client.toml", "produce", channel]
        self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
        self.sent, self.stopping = [], threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self):
        while not self.stopping.wait(0.02):
            self.sent.append(f"record {len(self.sent)} ".ljust(200, "."))
            print(self.sent[-1], file=self.process.stdin, flush=True)

    def finish(self):
        self.stopping.set()
        self.thread.join()
        self.process.stdin.close()
        assert self.process.wait(PATIENCE) == 0, "the older `tidelog produce` has failed"


class Ledger:
    """Writes the number of each transaction to all partitions, and aborts every third. Begins again after an error."""

    PARTITIONS = 3

    def __init__(self, servers, topic):
        self.config, self.topic = {"bootstrap.servers": servers, "log_level": 0}, topic
        self.number, self.committed, self.unknown = 0, [], set()
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopping.wait(0.2):
            try:
                self.write(Producer({**self.config, "transactional.id": "ledger"}))
            except KafkaException as error:
                print(f"the transactional producer begins again: {error.args[0].str()}", flush=True)

    def write(self, producer):
        producer.init_transactions(5)
        while not self.stopping.wait(0.02):
            self.number += 1
            producer.begin_transaction()
            for partition in range(self.PARTITIONS):
                producer.produce(self.topic, str(self.number), partition=partition)
            producer.flush(30)
            if self.number % 3 == 0:
                producer.abort_transaction(30)
                continue
            self.unknown.add(self.number)
            producer.commit_transaction(30)
            self.unknown.remove(self.number)
            self.committed.append(self.number)

    def finish(self):
        goal = len(self.committed) + 20
        wait("transactions", lambda: len(self.committed) >= goal)
        self.stopping.set()
        self.thread.join()

    def read(self, partition):
        consumer = Consumer({**self.config, "group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True})
        consumer.assign([TopicPartition(self.topic, partition, OFFSET_BEGINNING)])
        numbers = []
        while (message := consumer.poll(PATIENCE)) is not None and not message.error():
            numbers.append(int(message.value()))
        assert message is not None and message.error().code() == KafkaError._PARTITION_EOF, f"cannot read {self.topic}"
        consumer.close()
        return numbers

    def verify(self):
        first, *others = map(self.read, range(self.PARTITIONS))
        assert all(other == first for other in others), "a transaction is torn"
        assert [number for number in first if number not in self.unknown] == self.committed, "a transaction has changed"


class Queues:
    """Tries the settings of work queues with the new programs, and share groups with a Kafka client."""

    # Their coordinators differ, so some are at upgraded nodes.
    GROUPS = [f"workers-{number}" for number in range(6)]
    ADVICE = "upgrade all nodes"
    CHANGES = [
        ["channel", "create", "delayed", "--partitions", 1, "--set", "delivery.delay.enable=true"],
        ["channel", "configure", "ledger", "--set", "retention.finished=true"],
    ]

    def __init__(self, cluster, servers, topic):
        self.cluster, self.topic = cluster, topic
        self.config = {"bootstrap.servers": servers, "log_level": 0}

    def configure(self, group):
        admin = AdminClient(self.config)
        entry = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=[entry])
        [done] = admin.incremental_alter_configs([resource]).values()
        return done.exception(PATIENCE)

    def worker(self, group):
        consumer = ShareConsumer({**self.config, "group.id": group})
        consumer.subscribe([self.topic])
        return consumer

    @staticmethod
    def error_of(worker):
        try:
            assert not worker.poll(0.2), "a share group works before the last node was upgraded"
        except KafkaException as error:
            return error.args[0].str()

    def check_refused(self):
        """An upgraded node asks for the upgrade. An older one knows no such setting, and lets a share consumer wait."""
        for change in self.CHANGES:
            done = self.cluster.run(*change, check=False)
            is_clear = any(text in done.stdout for text in (self.ADVICE, "there is no setting"))
            assert done.returncode != 0 and is_clear, f"{change} before the last node was upgraded: {done.stdout}"

        def gives_advice():
            error = self.configure(self.GROUPS[0])
            assert error, "a share group has got a setting before the last node was upgraded"
            return self.ADVICE in str(error)

        # Settings go to the controller. After its restart, node 0 takes that role back.
        wait("the advice of an upgraded controller", gives_advice)
        print(f"a share consumer is refused: {wait('a refused share consumer', self.refusals)}", flush=True)

    def refusals(self):
        """The errors of new workers. Just after a restart, the older node may coordinate all groups, and its workers keep waiting."""
        workers = [self.worker(group) for group in self.GROUPS]
        errors = {self.error_of(worker) for worker in workers * 3} - {None}
        for worker in workers:
            worker.close()
        return errors

    def check_working(self, values):
        """A group that was refused gets `values`, which the older nodes have stored in part."""
        for change in self.CHANGES:
            attempt = lambda: self.cluster.run(*change, check=False)
            wait(change, lambda: (done := attempt()).returncode == 0 or "exists already" in done.stderr)
        wait("the settings of a share group", lambda: self.configure(self.GROUPS[0]) is None)
        worker, found = self.worker(self.GROUPS[0]), set()

        def has_all():
            while records := worker.poll(0.2):
                found.update(record.value().decode() for record in records)
            return found == set(values)

        wait("all records in the share group", has_all)
        worker.close()


def wait_until_healthy(cluster):
    """Other programs may fill the disk meanwhile, so that forecast does not count. Prints each other finding once."""
    shown = set()

    def is_healthy():
        health = cluster.json("health", check=False)
        findings = {one["kind"] for one in health.get("findings", [{"kind": "unknown"}])} - {"disk_filling"}
        for kind in sorted(findings - shown):
            print(f"waiting for the end of {kind}", flush=True)
        shown.update(findings)
        return not findings

    wait("a healthy cluster", is_healthy)


def roll(cluster, builds, load, ledger, queues):
    runs = dict.fromkeys(range(3), "old")
    wait_until_healthy(cluster)
    # The exit code follows the verdict, which is `unavailable` for a moment while a new cluster spreads its leaders.
    version = cluster.json("cluster", "status", check=False)["nodes"][0]["apply_version"]
    had_transactions = version >= TRANSACTIONS_VERSION
    for node, name in STEPS:
        wait_until_healthy(cluster)
        assert had_transactions or ledger.number == 0, "a transaction has begun before the last node was upgraded"
        if version < QUEUES_VERSION and (node, name) == STEPS[-1]:
            queues.check_refused()
            wait_until_healthy(cluster)
        pid = cluster.json("restart-node", "--dir", cluster.dir, "--node", node, "--tidelogd", builds[name] / "tidelogd")["pid"]
        assert os.path.samefile(f"/proc/{pid}/exe", builds[name] / "tidelogd"), f"node {node} runs another program"
        runs[node] = name
        load.wait_for_progress(records=50)
        print(f"the nodes run {', '.join(runs.values())}: {len(load.acknowledged)} records so far", flush=True)


def verify(cluster, load, member, native, ledger):
    ledger.verify()
    count = load.verify()
    for node in range(3):
        read = [(one["offset"], one["value"]) for one in cluster.lines("consume", "native", "--node", node)]
        assert read == list(enumerate(native.sent)), f"node {node} has other records than the acknowledged ones"
    commits = {one["partition"]: one["committed"] for one in cluster.json("group", "describe", "readers")["partitions"]}
    assert commits == member.committed, f"the group has {commits}, and committed {member.committed}"
    assert cluster.json("cursor", "get", "native", "reader")["offset"] == 0
    return count + len(native.sent)


def settle(cluster, logs):
    """Waits until the cluster is healthy, and all replicas are equal and intact."""
    wait_until_healthy(cluster)

    def is_equal():
        compared = cluster.json("cluster", "compare", "--deep", check=False)
        assert not compared.get("differ"), compared
        return compared.get("equal") == logs and "error" not in compared

    wait("equal replicas", is_equal)
    cluster.run("cluster", "compare", "--deep")


def upgrade(cluster, builds):
    # On a busy machine, a late heartbeat must not cause an election.
    cluster.create(["--nodes", 3], lambda config: config.replace("[raft]\n", "[raft]\ntick_ms = 150\n"))
    servers = cluster.up()
    for channel, partitions in [("kafka", 6), ("native", 1), ("ledger", Ledger.PARTITIONS)]:
        # After an election, the outcome of an attempt may be unknown.
        line = ["channel", "create", channel, "--partitions", partitions, "--segment-bytes", "16KiB"]
        wait(channel, lambda: (done := cluster.run(*line, check=False)).returncode == 0 or "exists already" in done.stderr)
    wait("the cursor", lambda: cluster.run("cursor", "set", "native", "reader", 0, check=False).returncode == 0)
    load, member, native = Load(servers, "kafka"), Member(servers, "kafka"), NativeProducer(cluster, "native")
    load.wait_for_progress(records=200)
    wait("the first commit", lambda: member.committed)
    ledger = Ledger(servers, "ledger")
    queues = Queues(Cluster(builds["new"], cluster.dir), servers, "native")
    roll(cluster, builds, load, ledger, queues)
    ledger.finish()
    load.stop()
    native.finish()
    member.finish(load.acknowledged)
    cluster.programs = builds["new"]
    queues.check_working(native.sent)
    settle(cluster, logs=11)
    verify(cluster, load, member, native, ledger)
    cluster.run("down", "--dir", cluster.dir)
    cluster.up()
    settle(cluster, logs=11)
    records = verify(cluster, load, member, native, ledger)
    print(f"passed: {records} acknowledged records, {len(ledger.committed)} transactions, the commits, a work queue, and equal replicas")


def main():
    folder = lambda path: pathlib.Path(path).resolve()
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("programs", type=folder)
    older = parser.add_mutually_exclusive_group(required=True)
    older.add_argument("--from", dest="commit", help="a commit or a tag, which is built first")
    older.add_argument("--from-programs", type=folder, metavar="DIR", help="a folder with tidelog and tidelogd")
    arguments = parser.parse_args()
    builds = {"old": arguments.from_programs or build(arguments.commit), "new": arguments.programs}
    with tempfile.TemporaryDirectory() as scratch, Cluster(builds["old"], pathlib.Path(scratch)) as cluster:
        upgrade(cluster, builds)


main()
