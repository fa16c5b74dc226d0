"""Provokes faults on real nodes, and lets the doctor heal them. `conftest.py` has the checks."""

import re
import shutil
import signal
import socket
import struct
import subprocess
from pathlib import Path

from system.faults.conftest import BASE_PORT
from system.harness.kafka import Connection, text
from system.harness.processes import run, until

OFFSET_COMMIT, API_VERSIONS = 8, 18
# A worker that rejects one job.
REJECT = ["work", "orders", "--group", "billing", "--max", 1, "--", "sh", "-c", "exit 65"]


def overwrite(path, start, count):
    with open(path, "r+b") as file:
        file.seek(start)
        file.write(b"\xa5" * count)


def peer_port(node):
    return BASE_PORT + 10 * node + 1


def drop(*rules):
    """Drops the UDP packets that match one of these rules of nftables. No rule: none."""
    chain = "".join(f"udp {rule} drop; " for rule in rules)
    run("nft", f"flush ruleset; table inet faults {{ chain in {{ type filter hook input priority 0; {chain}}}; }}")


def test_at_most_ten_faults_need_a_person():
    assert 0 < len(re.findall(r"operator\.needs_person", Path(__file__).read_text())) <= 10


def test_leader_killed(cluster, operator):
    operator.start()
    cluster.kill(
        *until("a leader", lambda: [one["leader"] for one in operator.verdict()["groups"][:1] if one["in_sync"]])
    )
    operator.heals("node_down")


def test_majority_killed(cluster, operator):
    operator.start()
    cluster.kill(0, 1)
    operator.heals("no_majority")


def test_all_killed(cluster, operator):
    operator.start()
    cluster.kill(0, 1, 2)
    operator.heals("unknown")


def test_process_frozen(cluster, operator):
    operator.start()
    cluster.signal(signal.SIGSTOP, 1)
    operator.heals("node_down")


def test_directory_deleted(cluster, operator):
    operator.start()
    # The node runs, and must notice that by itself.
    cluster.data(2).rename(cluster.folder / "deleted")
    operator.heals("node_down")


def test_raft_log_damaged(cluster, operator):
    operator.start()
    cluster.kill(1)
    for path in cluster.data(1).glob("raft/*.raftlog"):
        overwrite(path, 0, min(path.stat().st_size, 1 << 20))
    operator.heals("node_down")


def test_identity_damaged(cluster, operator):
    operator.start()
    cluster.kill(0)
    for path in (cluster.data(0) / "identity").iterdir():
        overwrite(path, 20, 8)
    operator.heals("node_down")


def test_only_replica_down(cluster, operator):
    operator.start()
    operator.fill("single", "--replicas", 1)
    cluster.kill(*cluster.leaders("single"))
    operator.heals("partitions_offline")


def test_only_replica_lost(cluster, operator):
    operator.start()
    operator.fill("single", "--replicas", 1)
    [node] = cluster.leaders("single")
    cluster.kill(node)
    shutil.rmtree(cluster.data(node))
    operator.heals("partitions_offline", loses="single")


def test_majority_of_disks_lost(cluster, operator):
    operator.start()
    cluster.kill(1, 2)
    for node in 1, 2:
        shutil.rmtree(cluster.data(node))
    operator.heals("no_majority", loses="")


def test_single_raft_log_lost(cluster, operator):
    operator.start(nodes=1)
    cluster.down()
    shutil.rmtree(cluster.data(0) / "raft")
    cluster.restart(0, "--no-wait")
    operator.heals("replica_halted", loses="")


def test_damaged_on_all_replicas(cluster, operator):
    operator.start()
    operator.fill("rotten")
    generation = cluster.json("channel", "describe", "rotten")["generation"]
    cluster.down()
    for node in cluster.admin:
        overwrite(min(cluster.data(node).glob(f"logs/{generation}/0/*.seg")), 20_000, 100)
    cluster.up()
    cluster.attempt("cluster", "compare", "--deep")
    operator.heals("records_lost", loses="rotten")


def test_removal_interrupted(cluster, operator):
    operator.start(nodes=4)
    removal = cluster.spawn("removal", *cluster.line("cluster", "remove-node", 3, "--dir", cluster.dir))
    while operator.verdict()["nodes"][3]["membership"] != "draining":
        removal.check()
    removal.close()
    cluster.kill(0)
    operator.heals("removal_stuck")


def test_too_many_consumer_groups(cluster, operator):
    operator.start("--groups", 1, nodes=1)
    links = [Connection(cluster.servers) for _ in range(50)]
    # From a client that is no member of its group.
    commit = (
        struct.pack(">i", -1) + text("") + struct.pack(">qi", -1, 1) + text("orders") + struct.pack(">iiq", 1, 0, 0)
    )
    for turn in range(76):
        for number, link in enumerate(links):
            link.send(OFFSET_COMMIT, 2, text(f"job-{turn}-{number}") + commit + text(""))
        for link in links:
            link.receive()
    operator.heals("limit_near")


def test_node_certificate_expires(cluster, operator):
    operator.start()
    cluster.run("certs", "issue", "--dir", cluster.dir / "tls", "--node", 1, "--days", 2)
    cluster.signal(signal.SIGHUP, 1)
    operator.heals("certificate_expiring")


def test_kafka_certificate_expires(cluster, operator):
    operator.start("--kafka-tls", nodes=1)
    cluster.run("certs", "kafka", "--dir", cluster.dir / "kafka-tls", "--host", "127.0.0.1", "--days", 2)
    cluster.signal(signal.SIGHUP, 0)
    operator.heals("certificate_expiring")


def test_store_unreachable(cluster, operator):
    store, elsewhere = cluster.folder / "store", cluster.folder / "elsewhere"
    store.mkdir()
    operator.start("--archive", f"file://{store}", nodes=1)
    store.rename(elsewhere)
    operator.send("orders")
    with operator.needs_person("archive_lagging"):
        elsewhere.rename(store)


def test_disk_filling(cluster, operator):
    cluster.node(1).mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", "size=100g", "disk", cluster.node(1))
    operator.start()
    run("mount", "-o", f"remount,size={shutil.disk_usage(cluster.node(1)).used + (100 << 20)}", cluster.node(1))
    with operator.needs_person("disk_filling"):
        run("mount", "-o", "remount,size=100g", cluster.node(1))


def test_link_broken(operator):
    operator.start()
    drop(f"sport {peer_port(0)} udp dport {peer_port(1)}", f"sport {peer_port(1)} udp dport {peer_port(0)}")
    with operator.needs_person("broken_link"):
        drop()


def test_node_isolated(operator):
    operator.start()
    drop(f"sport {peer_port(0)}", f"dport {peer_port(0)}")
    with operator.needs_person("node_down"):
        drop()


def test_clock_wrong(operator):
    operator.start()
    clock = operator.false_clock(2)
    clock.write_text("-300")
    with operator.needs_person("clock_skew"):
        clock.write_text("+0")


def test_clocks_jump(operator):
    operator.start(nodes=1)
    clock = operator.false_clock(0)
    clock.write_text("+1200")
    with operator.needs_person("time_in_doubt"):
        clock.write_text("+0")


def test_transaction_abandoned(cluster, operator):
    operator.start(nodes=1)
    clock = operator.false_clock(0)
    settings = ["-X", "transactional.id=billing", "-X", "transaction.timeout.ms=3600000"]
    producer = cluster.spawn(
        "kcat", "kcat", "-P", "-b", cluster.servers, "-t", "orders", *settings, stdin=subprocess.PIPE
    )
    print("never committed\n" * 1_000, end="", file=producer.stdin, flush=True)
    until("records of the transaction", lambda: "never committed" in cluster.values("orders", "--uncommitted"))
    producer.close()
    # A running node would take it for a jump.
    cluster.down()
    clock.write_text("+1200")
    cluster.up()
    with operator.needs_person("transaction_open"):
        cluster.run("transaction", "abort", "billing")


def test_dead_letter_channel_missing(cluster, operator):
    operator.start()
    cluster.run("group", "configure", "billing", "--set", "errors.deadletterqueue.topic.name=unpaid")
    operator.wait_for_quiet()
    cluster.run(*REJECT)
    operator.heals("queue_stuck")


def test_job_rejected(cluster, operator):
    operator.start(nodes=1)
    cluster.run(*REJECT)
    with operator.needs_person("dead_letters"):
        pass


def test_too_many_connections(cluster, operator):
    operator.start(nodes=1, settings={"limits.connections": 40})
    links = [Connection(cluster.servers) for _ in range(38)]
    for link in links:
        link.send(API_VERSIONS, 0)
    with operator.needs_person("limit_near"):
        for link in links:
            link.close()


def test_port_taken(cluster, operator):
    operator.start()
    cluster.kill(2)
    other = cluster.own(socket.socket(type=socket.SOCK_DGRAM))
    other.bind(("127.0.0.1", BASE_PORT + 20))
    with operator.needs_person("node_down"):
        other.close()
