"""The faults. Each is a generator: it starts a cluster, yields, and provokes the fault.

A fault that needs a person then yields once more, and does what the doctor has asked for.
"""

import collections
import os
import shutil
import signal
import socket
import struct
import subprocess

from cluster import port, system, wait

# `kind` is what the verdict must find. `asks` is the kind of the doctor's finding that needs a person. `loses` names
# the channel that may lose records, and the doctor must say so. It is empty if only the nodes cannot know that all
# records are left.
Fault = collections.namedtuple("Fault", "name kind asks loses steps")
FAULTS = []


def fault(kind, asks=None, loses=None):
    return lambda steps: FAULTS.append(Fault(steps.__name__.replace("_", "-"), kind, asks, loses, steps))


def overwrite(path, start, count):
    with open(path, "r+b") as file:
        file.seek(start)
        file.write(b"\xa5" * count)


def damage_records(cluster, channel, nodes):
    """Damages the first segment on these nodes while they are stopped, and lets them read it."""
    generation = cluster.json("channel", "describe", channel)["generation"]
    cluster.run("down", "--dir", cluster.dir)
    for node in nodes:
        overwrite(min((cluster.data(node) / f"logs/{generation}/0").glob("*.seg")), 20_000, 100)
    cluster.run("up", "--dir", cluster.dir)
    cluster.run("cluster", "compare", "--deep", check=False)


@fault("node_down")
def leader_killed(cluster):
    cluster.start()
    yield
    cluster.kill(cluster.meta_leader())


@fault("no_majority")
def majority_killed(cluster):
    cluster.start()
    yield
    cluster.kill(0, 1)


@fault("unknown")
def all_killed(cluster):
    cluster.start()
    yield
    cluster.kill(0, 1, 2)


@fault("node_down")
def process_frozen(cluster):
    cluster.start()
    yield
    cluster.signal(1, signal.SIGSTOP)


@fault("node_down")
def directory_deleted(cluster):
    cluster.start()
    yield
    # The node runs, and must notice that by itself.
    os.rename(cluster.data(2), cluster.folder / "deleted")


@fault("node_down")
def raft_log_damaged(cluster):
    cluster.start()
    yield
    cluster.kill(1)
    for path in (cluster.data(1) / "raft").glob("*.raftlog"):
        overwrite(path, 0, min(path.stat().st_size, 1 << 20))


@fault("node_down")
def identity_damaged(cluster):
    cluster.start()
    yield
    cluster.kill(0)
    for path in (cluster.data(0) / "identity").iterdir():
        overwrite(path, 20, 8)


@fault("partitions_offline")
def only_replica_down(cluster):
    cluster.start()
    cluster.fill("single", "--replicas", 1)
    yield
    cluster.kill(cluster.leader("single"))


@fault("partitions_offline", loses="single")
def only_replica_lost(cluster):
    cluster.start()
    cluster.fill("single", "--replicas", 1)
    yield
    node = cluster.leader("single")
    cluster.kill(node)
    shutil.rmtree(cluster.data(node))


@fault("no_majority", loses="")
def majority_of_disks_lost(cluster):
    cluster.start()
    yield
    cluster.kill(1, 2)
    shutil.rmtree(cluster.data(1)), shutil.rmtree(cluster.data(2))


@fault("replica_halted", loses="")
def single_raft_log_lost(cluster):
    cluster.start(nodes=1)
    yield
    cluster.run("down", "--dir", cluster.dir)
    shutil.rmtree(cluster.data(0) / "raft")
    cluster.run("restart-node", "--dir", cluster.dir, "--node", 0, "--no-wait")


@fault("records_lost", loses="rotten")
def damaged_on_all_replicas(cluster):
    cluster.start()
    cluster.fill("rotten")
    yield
    damage_records(cluster, "rotten", range(3))


@fault("removal_stuck")
def removal_interrupted(cluster):
    cluster.start(nodes=4)
    yield
    removal = subprocess.Popen(cluster.line("cluster", "remove-node", 3, "--dir", cluster.dir))
    while cluster.verdict()["nodes"][3]["membership"] != "draining":
        assert removal.poll() is None, "the removal has ended before it could be interrupted"
    removal.kill()
    cluster.kill(0)


@fault("limit_near")
def too_many_consumer_groups(cluster):
    cluster.start("--groups", 1, nodes=1)
    yield
    text = lambda value: struct.pack(">h", len(value)) + value.encode()
    links = [socket.create_connection(("127.0.0.1", port(0, 2))).makefile("rwb") for _ in range(50)]
    for run in range(76):
        for number, link in enumerate(links):
            # OffsetCommit in version 2, from a client that is no member of its group.
            body = struct.pack(">hhi", 8, 2, 1) + text("job") + text(f"job-{run}-{number}") + struct.pack(">i", -1)
            body += text("") + struct.pack(">qi", -1, 1) + text("orders") + struct.pack(">iiq", 1, 0, 0) + text("")
            link.write(struct.pack(">i", len(body)) + body)
            link.flush()
        for link in links:
            link.read(struct.unpack(">i", link.read(4))[0])


@fault("certificate_expiring")
def node_certificate_expires(cluster):
    cluster.start()
    yield
    cluster.run("certs", "issue", "--dir", cluster.dir / "tls", "--node", 1, "--days", 2)
    cluster.signal(1, signal.SIGHUP)


@fault("certificate_expiring")
def kafka_certificate_expires(cluster):
    cluster.start("--kafka-tls", nodes=1)
    yield
    cluster.run("certs", "kafka", "--dir", cluster.dir / "kafka-tls", "--host", "127.0.0.1", "--days", 2)
    cluster.signal(0, signal.SIGHUP)


@fault("archive_lagging", asks="archive_lagging")
def store_unreachable(cluster):
    store, elsewhere = cluster.folder / "store", cluster.folder / "elsewhere"
    store.mkdir()
    cluster.start("--archive", f"file://{store}", nodes=1)
    yield
    store.rename(elsewhere)
    cluster.send("orders")
    yield
    elsewhere.rename(store)


@fault("disk_filling", asks="disk_filling")
def disk_filling(cluster):
    cluster.node(1).mkdir(parents=True)
    system("mount", "-t", "tmpfs", "-o", "size=100g", "disk", cluster.node(1))
    cluster.start()
    yield
    system("mount", "-o", f"remount,size={shutil.disk_usage(cluster.node(1)).used + (100 << 20)}", cluster.node(1))
    yield
    system("mount", "-o", "remount,size=100g", cluster.node(1))


@fault("broken_link", asks="broken_link")
def link_broken(cluster):
    cluster.start()
    yield
    one, other = port(0, 1), port(1, 1)
    cluster.drop(f"sport {one} udp dport {other}", f"sport {other} udp dport {one}")
    yield
    cluster.drop()


@fault("node_down", asks="node_down")
def node_isolated(cluster):
    cluster.start()
    yield
    cluster.drop(f"sport {port(0, 1)}", f"dport {port(0, 1)}")
    yield
    cluster.drop()


@fault("clock_skew", asks="clock_skew")
def clock_wrong(cluster):
    cluster.start()
    clock = cluster.node(2) / "clock"
    clock.write_text("+0")
    cluster.run("restart-node", "--dir", cluster.dir, "--node", 2)
    yield
    clock.write_text("-300")
    yield
    clock.write_text("+0")


@fault("time_in_doubt", asks="time_in_doubt")
def clocks_jump(cluster):
    cluster.start(nodes=1)
    clock = cluster.node(0) / "clock"
    clock.write_text("+0")
    cluster.run("restart-node", "--dir", cluster.dir, "--node", 0)
    yield
    clock.write_text("+1200")
    yield
    clock.write_text("+0")


@fault("transaction_open", asks="transaction_open")
def transaction_abandoned(cluster):
    cluster.start(nodes=1)
    clock = cluster.node(0) / "clock"
    clock.write_text("+0")
    cluster.run("restart-node", "--dir", cluster.dir, "--node", 0)
    yield
    settings = ["-X", "transactional.id=billing", "-X", "transaction.timeout.ms=3600000"]
    line = ["kcat", "-P", "-b", f"127.0.0.1:{port(0, 2)}", "-t", "orders", *settings]
    with subprocess.Popen(line, stdin=subprocess.PIPE) as producer:
        producer.stdin.write(b"never committed\n" * 1_000)
        producer.stdin.flush()
        wait("records of the transaction", lambda: "never" in cluster.run("consume", "orders", "--uncommitted").stdout)
        producer.kill()
    # A running node would take it for a jump.
    cluster.run("down", "--dir", cluster.dir)
    clock.write_text("+1200")
    cluster.run("up", "--dir", cluster.dir)
    yield
    cluster.run("transaction", "abort", "billing")


@fault("queue_stuck")
def dead_letter_channel_missing(cluster):
    cluster.start()
    cluster.run("group", "configure", "billing", "--set", "errors.deadletterqueue.topic.name=unpaid")
    yield
    cluster.run("work", "orders", "--group", "billing", "--max", 1, "--", "sh", "-c", "exit 65")


@fault("dead_letters", asks="dead_letters")
def job_rejected(cluster):
    cluster.start(nodes=1)
    yield
    cluster.run("work", "orders", "--group", "billing", "--max", 1, "--", "sh", "-c", "exit 65")


@fault("limit_near", asks="limit_near")
def too_many_connections(cluster):
    cluster.start(nodes=1, keys="[limits]\nconnections = 40\n")
    yield
    links = [socket.create_connection(("127.0.0.1", port(0, 2))) for _ in range(38)]
    for link in links:
        # ApiVersions in version 0.
        link.sendall(struct.pack(">ihhih", 10, 18, 0, 1, 0))
    yield
    for link in links:
        link.close()


@fault("node_down", asks="node_down")
def port_taken(cluster):
    cluster.start()
    yield
    cluster.kill(2)
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", port(2, 0)))
        yield
