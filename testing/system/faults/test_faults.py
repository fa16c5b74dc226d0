"""Provokes faults on real nodes, and lets the doctor heal them. `conftest.py` has the checks."""

import os
import re
import shutil
import signal
import socket
import struct
import subprocess
from pathlib import Path

from system.faults.conftest import also_local
from system.faults.machines import ANONYMOUS, Machines
from system.harness.kafka import Connection, text
from system.harness.namespaces import namespace
from system.harness.processes import until

OFFSET_COMMIT, API_VERSIONS = 8, 18
# A worker that rejects one job.
REJECT = ["work", "orders", "--group", "billing", "--max", 1, "--", "sh", "-c", "exit 65"]


def overwrite(path, start, count):
    with open(path, "r+b") as file:
        file.seek(start)
        file.write(b"\xa5" * count)


def start_with_anonymous_clients(cluster, operator, settings=()):
    cluster.prepare(1)
    cluster.set_variables(0, ANONYMOUS)
    operator.start(nodes=1, settings=settings)


def load_certificate(cluster, node, issued, name):
    if isinstance(cluster, Machines):
        for part, end in ("key", "key"), ("cert", "pem"):
            shutil.copyfile(issued[part], cluster.etc(node) / f"{name}.{end}")
    cluster.signal(signal.SIGHUP, node)


def test_at_most_ten_faults_need_a_person():
    assert 0 < len(re.findall(r"operator\.needs_person", Path(__file__).read_text())) <= 10


def test_leader_killed(cluster, operator):
    operator.start()
    cluster.kill(
        *until("a leader", lambda: [one["leader"] for one in operator.verdict()["groups"][:1] if one["in_sync"]])
    )
    operator.heals("node_down")


@also_local
def test_majority_killed(cluster, operator):
    operator.start()
    cluster.kill(0, 1)
    operator.heals("no_majority")


def test_all_killed(cluster, operator):
    operator.start()
    cluster.kill(0, 1, 2)
    operator.heals("unknown")


@also_local
def test_process_frozen(cluster, operator):
    operator.start()
    cluster.signal(signal.SIGSTOP, 1)
    operator.heals("node_down")


def test_directory_deleted(cluster, operator):
    operator.start()
    # The node runs, and must notice that by itself.
    cluster.data(2).rename(cluster.node(2) / "deleted")
    operator.heals("node_down")


def test_raft_log_damaged(cluster, operator):
    operator.start()
    cluster.kill(1)
    for path in cluster.data(1).glob("raft/*.raftlog"):
        overwrite(path, 0, min(path.stat().st_size, 1 << 20))
    operator.heals("node_down")


@also_local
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


@also_local
def test_only_replica_lost(cluster, operator):
    operator.start()
    operator.fill("single", "--replicas", 1)
    [node] = cluster.leaders("single")
    cluster.kill(node)
    shutil.rmtree(cluster.data(node))
    operator.heals("partitions_offline", loses="single")


@also_local
def test_majority_of_disks_lost(cluster, operator):
    operator.start()
    cluster.kill(1, 2)
    for node in 1, 2:
        shutil.rmtree(cluster.data(node))
    operator.heals("no_majority", loses="")


@also_local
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
    # systemd does not wait until the nodes serve.
    until("a loss", lambda: cluster.attempt("cluster", "compare", "--deep") and "records_lost" in cluster.findings())
    operator.heals("records_lost", loses="rotten")


def test_removal_interrupted(cluster, operator):
    operator.start(nodes=4)
    # Without a slow copy, the removal may end before the node is killed, or before the alert fires.
    cluster.create("ballast", partitions=4)
    cluster.run("produce", "ballast", given="\n".join(os.urandom(8_000).hex() for _ in range(3_000)))
    assert cluster.shares("ballast")[1][3] > 0
    cluster.run("cluster", "rebalance", "--bandwidth", "64KiB")
    removal = cluster.spawn("removal", *cluster.line("cluster", "remove-node", 3))
    until("a leaving node", lambda: removal.check() or operator.verdict()["nodes"][3]["membership"] == "draining")
    removal.close()
    cluster.kill(0)
    operator.notices("removal_stuck")
    operator.follow(operator.doctor())
    until("the return of node 0", lambda: operator.verdict()["nodes"][0]["presence"]["state"] == "up")
    cluster.run("cluster", "rebalance", "--bandwidth", "none")
    cluster.run("cluster", "remove-node", 3)
    cluster.on(3, "systemctl stop tidelog")
    operator.recover("removal_stuck", None)


def test_too_many_consumer_groups(cluster, operator):
    start_with_anonymous_clients(cluster, operator, {"raft.data_groups": 1})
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


@also_local
def test_node_certificate_expires(cluster, operator):
    operator.start()
    ca = cluster.dir / ("ca" if cluster.hosts else "tls")
    load_certificate(cluster, 1, cluster.json("certs", "issue", "--dir", ca, "--node", 1, "--days", 2), "node")
    operator.heals("certificate_expiring")


@also_local
def test_kafka_certificate_expires(cluster, operator):
    operator.start(*[] if isinstance(cluster, Machines) else ["--kafka-tls"], nodes=1)
    ca, host = ("kafka-ca", cluster.hosts[0]) if cluster.hosts else ("kafka-tls", "127.0.0.1")
    issued = cluster.json("certs", "kafka", "--dir", cluster.dir / ca, "--host", host, "--days", 2)
    load_certificate(cluster, 0, issued, "host")
    operator.heals("certificate_expiring")


def test_store_unreachable(cluster, operator):
    cluster.prepare(1)
    store, elsewhere = cluster.node(0) / "store", cluster.node(0) / "elsewhere"
    cluster.on(0, "sudo -u tidelog mkdir /var/lib/tidelog/store")
    operator.start(nodes=1, settings={"archive.url": "file:///var/lib/tidelog/store"})
    store.rename(elsewhere)
    operator.send("orders")
    with operator.needs_person("archive_lagging"):
        elsewhere.rename(store)


def test_disk_filling(cluster, operator):
    cluster.prepare(3)
    cluster.on(1, "mount -t tmpfs -o size=100g,mode=700,uid=tidelog,gid=tidelog disk /var/lib/tidelog")
    operator.start()
    cluster.on(1, f"mount -o remount,size={shutil.disk_usage(cluster.node(1)).used + (100 << 20)} /var/lib/tidelog")
    with operator.needs_person("disk_filling"):
        cluster.on(1, "mount -o remount,size=100g /var/lib/tidelog")


def test_link_broken(cluster, operator):
    operator.start()
    cluster.drop(0, f"ip saddr {cluster.hosts[1]}")
    with operator.needs_person("broken_link"):
        cluster.drop(0)


def test_node_isolated(cluster, operator):
    operator.start()
    cluster.drop(0, "udp dport 7401")
    with operator.needs_person("node_down"):
        cluster.drop(0)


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
    start_with_anonymous_clients(cluster, operator)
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
    start_with_anonymous_clients(cluster, operator, {"limits.connections": 40})
    links = [Connection(cluster.servers) for _ in range(38)]
    for link in links:
        link.send(API_VERSIONS, 0)
    with operator.needs_person("limit_near"):
        for link in links:
            link.close()


def test_port_taken(cluster, operator):
    operator.start()
    cluster.kill(2)
    with namespace("net", f"/proc/{cluster.machines[2].process.pid}/ns/net"):
        other = cluster.own(socket.socket(type=socket.SOCK_DGRAM))
    other.bind(("0.0.0.0", 7400))
    with operator.needs_person("node_down", cluster.hosts[2]):
        other.close()
