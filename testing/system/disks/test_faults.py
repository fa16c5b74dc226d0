"""The mixed workload on real file systems, with faults of their disks. See docs/testing/disks-and-links.md.

Each test causes a fault, shows that it has happened, and ends it. It starts the nodes that have stopped, and touches
none of their files. Then the cluster must heal, and keep the promise of `harness/workload.py`.
"""

import contextlib
import os
import re

import pytest
from confluent_kafka import KafkaError

from system.disks.device import BLOCK
from system.disks.volume import FILE_SYSTEMS, is_readable
from system.harness.kafka import send
from system.harness.network import get, metric
from system.harness.processes import MIB, SECONDS_MAX, poll, run, until
from system.harness.workload import MARK, wait_for_equal_replicas, wait_for_health

# The exit code after a failed write or sync.
DISK_FAILED = 3
# With less free space, a node refuses appends.
APPENDS_NEED_BYTES = 64 * MIB
# A single node has no peer that could hide a loss.
also_alone = pytest.mark.parametrize("nodes", [1, 3], ids=["alone", "three"])


@also_alone
def test_power_cuts_lose_nothing(site, option):
    workload = site.begin()
    for number in range(option("--rounds", 4)):
        nodes = [site.rng.choice(site.nodes)] if number % 2 else site.nodes
        site.cut_power(*nodes)
        site.start_nodes(*nodes)
        workload.wait_for_progress(site.rng.randrange(5, 60))
    workload.verify()
    assert any(volume.count("lost_blocks") for volume in site.volumes), "no power cut has torn a flush"


@pytest.mark.parametrize("nodes", [1], ids=["alone"])
def test_this_check_notices_a_disk_that_ignores_flushes(site):
    workload = site.begin()
    site.volumes[0].tell("ignore_flushes")
    workload.stop()
    site.cut_power(0, share_kept=0)
    site.start_nodes(0)
    wait_for_health(site)
    with pytest.raises(AssertionError, match="acknowledged records are lost"):
        workload.verify_records()


@also_alone
def test_a_restart_after_a_failed_sync_survives_a_power_cut(site):
    """Regression: the restart trusted pages that Linux never writes, and the power cut lost the records behind them."""
    # A checkpoint would make a hole in the raft log harmless. Without spare files, the writes need new extents.
    workload = site.begin(checkpoint_seconds=600, raft_prefill=0)
    site.create("probe")
    # Only the writes of one record fail. So the journal stays intact, and the page cache outlives the node.
    for volume in site.volumes:
        volume.tell("fail_writes_with", "cannot be written")
    # It fills whole pages, which no later entry makes dirty again.
    producer = site.kafka.producer()
    producer.produce("probe", os.urandom(3 * BLOCK) + b"cannot be written" + os.urandom(3 * BLOCK))

    def stopped():
        return [node for node in site.nodes if site.processes[node].poll() is not None]

    until("a majority stops", lambda: 2 * len(stopped()) > len(site.nodes))
    for volume in site.volumes:
        volume.tell("heal")
    failed = [node for node in site.nodes if site.volumes[node].count("failed_writes")]
    for node in stopped():
        assert site.processes[node].returncode == DISK_FAILED and node in failed, site.log(node)[-2_000:]
    assert any("E1106" in site.log(node) for node in failed), "no sync of a raft log has failed"
    site.crash(*site.nodes)
    assert all(volume.is_writable() for volume in site.volumes), "the fault has also hit the file system"
    site.start_nodes(*site.nodes)
    workload.wait_for_progress()
    site.cut_power(*site.nodes)
    site.start_nodes(*site.nodes)
    workload.verify()


def test_a_node_stops_if_its_disk_fails_flushes(site):
    workload = site.begin()
    node = site.first_leader("orders")
    site.volumes[node].tell("fail_flushes")
    assert site.processes[node].wait(SECONDS_MAX) == DISK_FAILED
    assert site.volumes[node].count("failed_flushes")
    workload.wait_for_progress()
    site.volumes[node].remount()
    site.start_nodes(node)
    workload.verify()


def segments(site, node):
    """Those of the first partition of `orders`, the oldest first."""
    generation = site.json("channel", "describe", "orders")["generation"]
    return sorted(site.data(node).glob(f"logs/{generation}/0/*.seg"))


def record_in(file, place):
    """The offset of a record that lies at this share of the file's records."""
    content = file.read_bytes()
    first, last = content.index(MARK), content.rindex(MARK)
    return content.index(MARK, first + int(place * (last - first)))


def wait_for_repair(site, node, failed_reads):
    """The node must have met the bad block. Afterwards, only the quarantine may have it."""
    wait_for_equal_replicas(site)
    assert site.volumes[node].count("failed_reads") > failed_reads, "the node has never read the bad block"

    def unreadable():
        files = [*site.data(node).glob("logs/*/*/*"), *site.data(node).glob("raft/*")]
        return [file for file in files if not is_readable(file)]

    assert poll(lambda: not unreadable(), pause_max=2), f"the node has not replaced {unreadable()}"


def test_consumers_get_past_a_bad_block_of_the_leader(site):
    """Regression: the leader neither repaired the segment nor gave up leading, so Kafka consumers stopped there."""
    workload = site.begin()
    workload.wait_for_progress(200)
    site.settle()
    node = site.first_leader("orders")
    file = segments(site, node)[0]
    failed_reads = site.volumes[node].damage(file, record_in(file, 0.5))
    workload.read_orders()
    assert site.volumes[node].count("failed_reads") > failed_reads, "the consumer has not met the bad block"
    wait_for_repair(site, node, failed_reads)
    workload.verify()


@pytest.mark.parametrize("kind", ["segment", "raft_log"])
def test_a_node_starts_with_a_bad_block(site, kind):
    # Without a checkpoint, the start needs the whole raft log.
    workload = site.begin(checkpoint_seconds=600)
    workload.wait_for_progress(100)
    node = site.first_leader("orders")
    site.crash(node)
    workload.wait_for_progress()
    files = segments(site, node) if kind == "segment" else sorted(site.data(node).glob("raft/*.raftlog"))
    file = [file for file in files if file.read_bytes().count(MARK) > 2 * BLOCK // 1_000][-1]
    failed_reads = site.volumes[node].damage(file, record_in(file, 0.5))
    site.start_nodes(node)
    wait_for_health(site)
    wait_for_repair(site, node, failed_reads)
    workload.verify()


def is_ready(site, node):
    site.processes[node].check()
    return get(f"http://{site.address(node, 3)}/readyz", may_fail=True)


def refuses_appends(site):
    errors, producer = [], site.kafka.producer({"retries": 0, "message.timeout.ms": 5_000}, is_idempotent=False)
    producer.produce("probe", "record", on_delivery=lambda error, _: errors.append(error and error.code()))
    producer.flush(10)
    return errors == [KafkaError.KAFKA_STORAGE_ERROR] and "disk_filling" in site.findings()


def has_reserve(site, node):
    """A node writes the signature of its reserve last."""
    with contextlib.suppress(FileNotFoundError), open(site.data(node) / "reserve", "rb") as file:
        return file.read(8) == b"tlreserv"
    return False


def restore_reserves(site):
    """Frees the disk of each node that has released its reserve, and waits until the node has a new one.

    A btrfs that is filled up to 55 MiB can have no free space a moment later. A start then needs the reserve.
    """
    for node in site.nodes:
        if not has_reserve(site, node):
            site.volumes[node].filler.unlink(missing_ok=True)
    until("a reserve on each node", lambda: all(has_reserve(site, node) for node in site.nodes))


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_nodes_survive_disks_that_are_suddenly_full(site):
    """Only a write that has found no space releases the reserve.

    A node that measures its free space first refuses appends, and may write nothing more. The test then tries again.
    """
    workload = site.begin(raft_prefill=0)

    def releases(node):
        return site.log(node).count("reserve was released")

    def surprises_two_nodes():
        workload.wait_for_progress()
        before = {node: releases(node) for node in site.nodes}
        for volume in site.volumes:
            volume.fill()
        is_surprise = poll(lambda: sum(releases(node) > before[node] for node in site.nodes) >= 2, 20)
        workload.read_orders()
        for volume in site.volumes:
            volume.filler.unlink()
        return is_surprise

    assert any(surprises_two_nodes() for _ in range(6)), "fewer than two nodes have released their reserve"
    workload.verify()


@pytest.mark.parametrize("nodes", [1], ids=["alone"])
@pytest.mark.parametrize("file_system", ["btrfs_zstd"])
def test_compression_does_not_shrink_the_reserve(site):
    def is_compressed(file):
        return "encoded" in run("filefrag", "-s", "-v", file)

    workload, zeros = site.begin(), site.data(0) / "zeros"
    zeros.write_bytes(bytes(MIB))
    assert is_compressed(zeros), "the file system does not compress"
    workload.verify()
    assert not is_compressed(site.data(0) / "reserve")


@pytest.mark.parametrize("old_records", ["trimmed", "deleted"])
def test_a_returning_node_needs_no_space_for_obsolete_records(site, old_records):
    """Regression: the node needed space for the new records beside those that the others had removed."""
    workload, kept_bytes = site.begin(), 100 * MIB
    # One active segment has all records of the deleted channel.
    segment_bytes = {"trimmed": "4MiB", "deleted": "256MiB"}[old_records]
    site.create("history", "--segment-bytes", segment_bytes, "--retention-bytes", kept_bytes + 4 * MIB)
    records = [os.urandom(MIB // 2)] * (2 * kept_bytes // MIB)
    send(site.kafka.producer(), records, topic="history")
    workload.stop()
    wait_for_equal_replicas(site)
    site.crash(2)

    def log_start():
        return site.json("channel", "describe", "history")["partitions"][0]["log_start"]

    if old_records == "trimmed":
        send(site.kafka.producer(), records + records[:30], topic="history")
        until("retention removes all that node 2 has", lambda: log_start() > len(records))
    else:
        site.delete("history")
        site.create("history")
        send(site.kafka.producer(), records, topic="history")
    site.volumes[2].fill(kept_bytes - 40 * MIB)
    site.start_nodes(2)
    wait_for_equal_replicas(site)
    site.volumes[2].filler.unlink()
    wait_for_health(site)
    workload.verify_records()


@pytest.mark.parametrize("nodes", [1], ids=["alone"])
@pytest.mark.parametrize("file_system", ["xfs"])
def test_preallocated_space_is_not_a_full_disk(site):
    """Regression: 40 growing partitions of 663 MiB held 940 MiB, and the node refused records."""
    workload, volume, record, partitions = site.begin(), site.volumes[0], os.urandom(MIB // 2), 40
    site.create("growing", partitions=partitions)
    site.create("probe")
    records = [{"value": record, "partition": partition} for partition in range(partitions)]
    producer = site.kafka.producer()
    for _ in range(18):
        send(producer, records, topic="growing")
    volume.fill(40 * MIB)
    generation = site.json("channel", "describe", "growing")["generation"]
    files = [file.stat() for file in site.data(0).glob(f"logs/{generation}/*/*.seg")]
    preallocated = sum(512 * file.st_blocks - file.st_size for file in files)
    assert volume.free_bytes() < APPENDS_NEED_BYTES and preallocated > 150 * MIB, "XFS has preallocated too little"

    def free_for_node():
        return metric(get(f"http://{site.address(0, 3)}/metrics"), "tidelog_disk_free_bytes")

    until("the node has measured the full disk", lambda: free_for_node() < preallocated + APPENDS_NEED_BYTES)
    # More than the free space, in another file. So XFS must take some of its preallocation back.
    send(site.kafka.producer({"retries": 0}, is_idempotent=False), [record] * 100, topic="probe")
    assert "reserve was released" not in site.log(0)
    volume.filler.unlink()
    workload.verify()


def test_two_nodes_go_on_beside_a_full_disk(site):
    workload = site.begin()
    node = site.first_leader("orders")
    site.volumes[node].fill()
    until("the finding", lambda: "disk_filling" in site.findings())
    workload.wait_for_progress(100)
    site.processes[node].check()
    site.volumes[node].filler.unlink()
    workload.verify()


@also_alone
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_nodes_start_and_serve_reads_on_full_disks(site):
    """Regression: on XFS, the start filled the disk with spare files of the raft log, and then failed."""
    # As if the raft log had used up its spare files.
    workload = site.begin(raft_prefill=0)
    del site.settings["raft_prefill"]
    site.create("probe")
    # Just below the limit for appends, and then with nothing but the disk reserve.
    for free_bytes in [55 * MIB, 0]:
        restore_reserves(site)
        site.crash(*site.nodes)
        for volume in site.volumes:
            volume.fill(free_bytes)
        site.start_nodes(*site.nodes)
        until("ready nodes", lambda: all(is_ready(site, node) for node in site.nodes))
        until("refused appends", lambda: refuses_appends(site))
        workload.read_orders()
    site.refuses("E2117", "produce", "probe", given="record\n")
    # An operator can free space.
    site.delete("probe")
    for volume in site.volumes:
        volume.filler.unlink()
    workload.verify()


@pytest.mark.parametrize("nodes", [1], ids=["alone"])
@pytest.mark.parametrize("file_system", ["btrfs"])
def test_a_node_without_reserve_and_space_says_so_and_starts_once_there_is_space(site):
    workload = site.begin(raft_prefill=0)
    workload.wait_for_progress()
    workload.stop()
    site.crash(0)
    (site.data(0) / "reserve").unlink()
    # btrfs counts the space of a removed file as free only later.
    site.volumes[0].remount()
    site.volumes[0].fill()

    site.start_nodes(0)
    assert site.processes[0].wait(SECONDS_MAX) != 0
    assert re.search("E0206 .*No space left on device", site.log(0))

    site.volumes[0].filler.unlink()
    site.volumes[0].remount()
    site.start_nodes(0)
    wait_for_health(site)
    workload.verify_records()
