"""Grows a cluster from three nodes to nine, shrinks it to five, and changes the number of replicas of a topic.

All the time, an idempotent producer writes to the 72 partitions of that topic, and a worker takes their records from a
queue. A transactional producer writes to a second topic. The clients are those of librdkafka.

The necessary bytes of a change follow from the size of the logs before it. The moved bytes are all that nodes have
fetched for snapshots. So records that arrive meanwhile count against the cluster.
"""

import os
import re

import pytest

from system.harness.kafka import send
from system.harness.load import Ledger, Load, Worker
from system.harness.processes import MIB, poll, until

pytestmark = pytest.mark.story

TOPIC = "orders"
PARTITIONS = 72
LEDGER_PARTITIONS = 9
# Each partition begins with so many large records.
OLD_RECORDS, OLD_BYTES = 16, 32 << 10


class Story:
    def __init__(self, cluster):
        # On a busy machine, a late heartbeat must not cause an election.
        self.cluster = cluster.start(settings={"raft.tick_ms": 150})
        cluster.create(TOPIC, "--segment-bytes", "256KiB", partitions=PARTITIONS)
        cluster.create("ledger", partitions=LEDGER_PARTITIONS)
        old = [
            {"partition": partition, "value": os.urandom(OLD_BYTES)} for partition in [*range(PARTITIONS)] * OLD_RECORDS
        ]
        send(cluster.kafka.producer(), old, topic=TOPIC)
        self.old = {(one["partition"], number // PARTITIONS): one["value"] for number, one in enumerate(old)}
        self.load = Load(cluster, cluster.kafka, TOPIC, PARTITIONS, pause=1)
        self.ledger, self.worker = Ledger(cluster, LEDGER_PARTITIONS, pause=0.3), Worker(cluster, TOPIC)
        self.generation = cluster.json("channel", "describe", TOPIC)["generation"]
        # By process, so that a restart or a removal forgets nothing.
        self.fetched = {}

    def fetched_by(self, node):
        found = re.search(r"(?m)^tidelog_snapshot_fetched_bytes_total (\d+)$", self.cluster.get(node, "/metrics"))
        self.fetched[self.cluster.pid(node)] = int(found[1])
        return int(found[1])

    def moved_bytes(self):
        for node in self.cluster.admin:
            self.fetched_by(node)
        return sum(self.fetched.values())

    def check_disks(self):
        """The files of a replica stay for a minute after it has served a copy."""
        _, stored = self.cluster.shares(TOPIC)
        assert poll(lambda: self.partitions_on_disks() == stored), f"{self.partitions_on_disks()} instead of {stored}"

    def stored_bytes(self, nodes):
        self.check_disks()
        return sum(file.stat().st_size for node in nodes for file in self.cluster.data(node).glob("logs/*/*/*"))

    def partitions_on_disks(self):
        return [len(list(self.cluster.data(node).glob(f"logs/{self.generation}/*"))) for node in self.cluster.admin]

    def check_shares(self, replicas=3):
        """Each node has about its share. All clients make progress."""
        led, stored = self.cluster.shares(TOPIC)
        print(f"\n{len(led)} nodes lead {led} partitions, and store {stored}")
        assert (sum(led), sum(stored)) == (PARTITIONS, replicas * PARTITIONS)
        for counts in [led, stored]:
            assert all(0.7 <= count * len(counts) / sum(counts) <= 1.3 for count in counts)
        self.wait_for_progress()

    def wait_for_progress(self):
        self.load.wait_for_progress(records=1)
        self.ledger.wait_for_progress()
        self.worker.wait_for(self.load.acknowledged.copy())

    def check_moved(self, before, necessary):
        moved = self.moved_bytes() - before
        print(f"{moved / MIB:.1f} MiB have moved: {moved / necessary:.2f} x the necessary bytes")
        assert 0.7 <= moved / necessary <= 1.5


@pytest.fixture(scope="module")
def story(new_cluster):
    with new_cluster() as cluster:
        yield Story(cluster)


def test_three_nodes_store_the_topic(story):
    assert story.cluster.shares(TOPIC)[1] == story.partitions_on_disks() == [PARTITIONS] * 3
    story.wait_for_progress()


def test_nine_nodes_share_it_although_one_is_killed_during_a_copy(story):
    cluster, new = story.cluster, range(3, 9)
    before, necessary = story.moved_bytes(), story.stored_bytes(range(3)) * 6 / 9
    cluster.run("cluster", "rebalance", "--bandwidth", "512KiB")
    cluster.add_nodes(len(new))

    def is_copying(node):
        staging = cluster.data(node) / "staging"
        return sum(len(files) for _, _, files in os.walk(staging)) > 3

    node = until("a copy", lambda: next(filter(is_copying, new), None))
    story.fetched_by(node)
    cluster.kill(node)
    assert is_copying(node), "the copy was complete before the kill"
    cluster.up()
    cluster.run("cluster", "rebalance", "--bandwidth", "none")
    story.check_shares()
    story.check_moved(before, necessary)


def test_five_nodes_share_it_after_four_removals(story):
    cluster, leaving = story.cluster, [0, 8, 1, 5]
    before, necessary = story.moved_bytes(), story.stored_bytes(leaving)
    # Otherwise the cluster would balance four times, also with nodes that are about to leave.
    cluster.run("cluster", "rebalance", "--pause")
    for node in leaving:
        story.fetched_by(node)
        cluster.run("cluster", "remove-node", node, "--dir", cluster.dir)
        del cluster.admin[node]
    cluster.run("cluster", "rebalance", "--resume")
    story.check_shares()
    story.check_moved(before, necessary)


def test_the_number_of_replicas_changes(story):
    for replicas in [5, 1, 3]:
        story.cluster.run("channel", "configure", TOPIC, "--replicas", replicas)
        story.check_shares(replicas)


def test_nothing_is_lost_or_repeated(story):
    cluster, load, ledger, worker = story.cluster, story.load, story.ledger, story.worker
    ledger.finish()
    ledger.verify()
    load.verify()
    records = story.old | load.acknowledged
    stored = {(one.partition(), one.offset()): one.value() for one in cluster.kafka.read(TOPIC, load.partitions)}
    assert not [place for place in stored | records if stored.get(place) != records.get(place)]
    assert load.progress == load.sent
    worker.wait_for(records)
    until("all accepts", lambda: cluster.report("group", "describe", worker.GROUP).get("accepted") == len(records))
    worker.loop.close()
    cluster.run("cluster", "compare", "--deep")
    story.check_disks()
    print(f"\n{len(records)} records, {worker.deliveries - len(records)} delivered again without a confirmed accept")
    print(f"{len(ledger.committed)} commits, and these errors: {ledger.errors}")
