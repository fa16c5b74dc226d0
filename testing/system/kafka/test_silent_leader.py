"""A machine that loses its power or its network closes no connection. Only their own timeouts tell the clients.

Three nodes run on machines of their own. Five clients write to one partition, and then all packets of its leader are
dropped. The timeouts of librdkafka and Java are those in the files of `tidelog cluster init`. The drivers for Go have
those of the page "Failover".
"""

import json
import re
import statistics
import time

import pytest

from system.harness import install
from system.harness.cluster import NODES, PARTITIONS
from system.harness.driver import Driver, Member
from system.harness.kafka import compare
from system.harness.namespaces import Network
from system.harness.processes import during, in_parallel, until

FILES = {"librdkafka": "kafka.properties", "java": "kafka-java.properties"}
GO_CLIENTS = ["franz-go", "sarama", "kafka-go"]
# With our timeouts, the clients of `FILES` write again within this time.
PAUSE_SECONDS_MAX = 5
# Longer than each of our timeouts.
IDLE_SECONDS = 8
# What the clients log if they give a request up.
TIMED_OUT = re.compile("REQTMOUT|due to request timeout|i/o timeout")


@pytest.fixture(scope="module")
def default_lines():
    lines = {"librdkafka": install.python("confluent.py"), "java": install.java("ApacheClient")}
    return lines | {name: install.go(name) for name in GO_CLIENTS}


@pytest.fixture
def our_lines(cluster, default_lines):
    cluster.run("cluster", "init", "--dir", "init", "--hosts", "127.0.0.1", variables={"HOME": cluster.folder})
    lines = {name: [*default_lines[name], "-short-timeouts"] for name in GO_CLIENTS}
    for name, file in FILES.items():
        settings = (cluster.folder / "init" / file).read_text().splitlines()
        timeouts = dict(line.split("=") for line in settings if ".timeout." in line)
        lines[name] = ["env", f"KAFKA_SETTINGS={json.dumps(timeouts)}", *default_lines[name]]
    return lines


@pytest.fixture
def machines(cluster):
    cluster.network = Network(cluster, "silent", NODES)
    cluster.found([cluster.network.address(node + 1) for node in range(NODES)])
    for node in range(NODES):
        cluster.start_node(node, listen_admin="127.0.0.1:0", kafka_allow_plaintext="true")
    until("a healthy cluster", lambda: cluster.succeeds("health"))
    return cluster


class Writer:
    """Sends one record after the other, and notes when each is acknowledged."""

    def __init__(self, cluster, topic, name, line):
        self.topic, self.name, self.values, self.times = topic, name, [], []
        self.driver = Driver(cluster, name, [*line, cluster.servers])
        self.send()
        self.loop = cluster.loop(self.send, 0.05)

    def send(self):
        self.values.append(f"{self.name} {len(self.values)}")
        self.driver.send(topic=self.topic, partition=0, codec="none", records=[[None, self.values[-1], []]])
        self.times.append(time.monotonic())

    def pause(self, since):
        """Returns the longest time without an acknowledgement from `since` on. The first may have been on its way."""
        until(f"{self.name} writes again", lambda: self.loop.check() or sum(at > since for at in self.times) > 2)
        self.loop.close()
        self.driver.close()
        times = [since, *(at for at in self.times if at > since)]
        return max(later - earlier for earlier, later in zip(times, times[1:]))


def silence_leader(cluster, topic, lines):
    """Returns the pause of each client. Each must have all its records in the log, in order."""
    cluster.settle().create(topic)
    writers = in_parallel(lambda name: Writer(cluster, topic, name, lines[name]), lines)
    until("all clients write", lambda: all(len(writer.times) > 20 for writer in writers))
    [leader] = cluster.leaders(topic)
    cluster.network.isolate(leader + 1)
    since = time.monotonic()
    pauses = dict(zip(lines, in_parallel(lambda writer: writer.pause(since), writers)))
    print(f"without node {leader}:", {name: round(seconds, 1) for name, seconds in pauses.items()})
    cluster.network.reconnect(leader + 1)
    until("a healthy cluster", lambda: cluster.succeeds("health"))
    stored = cluster.values(topic)
    for writer in writers:
        found = [value for value in stored if value.startswith(writer.name)]
        # kafka-go has no idempotence.
        compare(list(dict.fromkeys(found)) if writer.name == "kafka-go" else found, writer.values)
    return pauses


def test_with_our_timeouts_clients_write_again_within_seconds(machines, our_lines, option):
    """Regression: the nodes elected a leader within a second, but Java waited for 30 s, and librdkafka for 62 s."""
    rounds = [silence_leader(machines, f"round-{number}", our_lines) for number in range(option("--rounds", 10))]
    for name in our_lines:
        pauses = [one[name] for one in rounds]
        print(f"{name}: median {statistics.median(pauses):.1f} s, from {min(pauses):.1f} to {max(pauses):.1f} s")
    assert max(one[name] for one in rounds for name in FILES) <= PAUSE_SECONDS_MAX


def test_with_their_defaults_clients_wait_much_longer(machines, default_lines):
    """Also shows that nothing but a timeout tells them of the silence."""
    pauses = silence_leader(machines, "defaults", default_lines)
    assert min(pauses[name] for name in FILES) > PAUSE_SECONDS_MAX


def test_our_timeouts_end_no_request_that_has_to_wait(cluster, our_lines):
    """Fetches wait for records, and a JoinGroup waits for a member that has crashed."""
    cluster.start().settle()

    def use(name):
        def driver(role):
            return Driver(cluster, f"{name}-{role}", [*our_lines[name], cluster.servers])

        def member(role):
            return Member(driver(role), name, name, "earliest", session_ms=IDLE_SECONDS * 1_000)

        admin = driver("admin")
        admin.create(topic=name, partitions=PARTITIONS)
        crashing = member("crashing")
        until(f"{name}: the first member has joined", crashing.assigned)
        second = driver("waiting")
        second.check()
        crashing.kill()
        waiting = Member(second, name, name, "earliest")
        until(f"{name}: the second member has taken over", lambda: len(waiting.assigned()) == PARTITIONS)
        for _ in during(IDLE_SECONDS):
            assert waiting.poll() == [] and len(waiting.assigned()) == PARTITIONS
        admin.send(topic=name, partition=0, codec="none", records=[[None, "late", []]])
        assert until(f"{name}: the record arrives", waiting.poll) == ["late"]
        log = second.process.output()
        assert not [line for line in log.splitlines() if TIMED_OUT.search(line)], name
        waiting.leave()
        admin.delete(topic=name)

    in_parallel(use, our_lines)
