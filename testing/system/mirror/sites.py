"""Clusters that mirror each other, and addresses that move between them.

Each node has three listeners for Kafka. Tests and mirrors use the first one. The other two are behind relays:

| listener | advertised address | a move of the clients |
|---|---|---|
| `shared` | the same in both clusters | changes where all addresses lead |
| `own` | one of this cluster | ends these addresses, and changes where the bootstrap address leads |
"""

import random
import shutil

from confluent_kafka import TopicPartition

from system.harness.cluster import Cluster
from system.harness.kafka import send
from system.harness.network import Relay, get
from system.harness.processes import SECONDS_MAX, until, write_properties

PORT = 17500
# Added to the first port of a node.
KAFKA, ADMIN, SHARED, OWN, RELAYED = 2, 3, 4, 5, 6


def new_host():
    """A loopback address for one test, so that its ports are free."""
    return "127." + ".".join(str(random.randrange(10, 250)) for _ in range(3))


def port(node, offset):
    return PORT + 10 * node + offset


class Site(Cluster):
    """A cluster that may be a source, and may have mirrors."""

    def begin(self, nodes=1, front=None, host=None, **settings):
        """Starts a new cluster, with the `settings` of `tidelogd`."""
        self.host, self.front, self.settings = host or new_host(), front, settings
        self.found([self.host] * nodes, PORT)
        self.admin = {node: self.address(node, ADMIN) for node in range(nodes)}
        self.sources = self.dir / "sources"
        self.sources.mkdir()
        return self.boot(*self.admin, flags=["--bootstrap"])

    def boot(self, *nodes, flags=()):
        for node in nodes:
            listen = f"{self.address(node, KAFKA)},shared={self.address(node, SHARED)},own={self.address(node, OWN)}"
            shared = f"{(self.front or self).host}:{port(node, SHARED)}"
            known = {"kafka_listen": listen, "kafka_advertise": f"shared={shared},own={self.address(node, RELAYED)}"}
            # Other clusters share the processors, and a late heartbeat must not cause an election.
            known |= {"mirror_sources": self.sources, "raft_tick_ms": 100, "maintenance_interval_ms": 500}
            self.start_node(node, *flags, **known | self.settings)
        for node in nodes:
            ready = f"http://{self.admin[node]}/readyz"
            until("a ready node", lambda: self.processes[node].check() or get(ready, may_fail=True))
        return self

    def crash(self, node):
        self.kill(node)
        self.boot(node)

    def copy_data(self, source, target):
        """Replaces a folder of its only node, which is stopped meanwhile."""
        self.processes[0].stop()
        shutil.rmtree(self.node(0) / target, ignore_errors=True)
        shutil.copytree(self.node(0) / source, self.node(0) / target)
        self.boot(0)

    def write(self, channel, values, partition=0):
        send(self.kafka.producer(), values, topic=channel, partition=partition)

    def stored(self, channel, partition=0):
        return stored(self.kafka, channel, partition)

    def committed(self, group, topic):
        with self.kafka.consumer(group) as consumer:
            return consumer.committed([TopicPartition(topic, 0)], SECONDS_MAX)[0].offset

    def open_transaction(self, topic, value):
        producer = self.kafka.producer({"transactional.id": "payer", "transaction.timeout.ms": 900_000})
        producer.init_transactions(SECONDS_MAX)
        producer.begin_transaction()
        send(producer, [value], topic=topic)
        return producer

    def copied_transactions(self):
        return self.json("transaction", "list")["copied"]

    def add_source(self, name, servers, settings=()):
        write_properties(self.sources / f"{name}.properties", {"bootstrap.servers": servers, **dict(settings)})

    def follow(self, name, source, *options, topics="*"):
        """Creates a mirror of another site."""
        self.add_source(name, source.servers)
        return self.json("mirror", "create", name, "--topics", topics, *options)

    def status(self, name):
        return self.report("mirror", "status", name)

    def states(self, name):
        """The state of each channel of a mirror."""
        return {channel["name"]: channel["lag"]["state"] for channel in self.status(name).get("channels", [])}

    def problems(self, name):
        return "\n".join(f"{one['code']} {one['message']}" for one in self.status(name).get("problems", []))

    def reaches(self, name, channel, state="following"):
        until(f"{channel} is {state}", lambda: self.states(name).get(channel) == state, pause_max=1)

    def gets(self, channel, expected, partition=0):
        """Waits until the partition has exactly these offsets and values."""
        until(f"channel {channel}", lambda: self.succeeds("channel", "describe", channel), pause_max=1)
        until(f"the records of {channel}", lambda: self.stored(channel, partition) == expected, pause_max=1)

    def insists(self, *arguments):
        """Repeats a command until it succeeds, because the other cluster has to get ready."""

        def succeeds():
            done = self.attempt(*arguments)
            print(done.stdout[-1000:], done.stderr)
            return done.returncode == 0

        until(f"the success of {arguments}", succeeds, pause_max=2)


def stored(kafka, topic, partition=0):
    """The committed values of a partition, by offset."""
    return {record.offset(): record.value().decode() for record in kafka.read(topic, [partition])}


def numbered(name, count):
    return [f"{name}-{number}" for number in range(count)]


class Lossy(Relay):
    """Can drop all answers, until it gets another target."""

    loses_answers = False

    def switch(self, target):
        super().switch(target)
        self.loses_answers = False

    def answer(self, data):
        return b"" if self.loses_answers else data


class Front:
    """The addresses of clients. With `everything`, all addresses move. With `bootstrap`, only that one does."""

    def __init__(self, nodes=1):
        self.host, self.own = new_host(), []
        self.shared = [Lossy((self.host, port(node, SHARED))) for node in range(nodes)]
        self.first = [Relay((self.host, port(node, OWN))) for node in range(nodes)]
        self.everything, self.bootstrap = (
            ",".join(f"{self.host}:{port(node, offset)}" for node in range(nodes)) for offset in [SHARED, OWN]
        )

    def lead_to(self, site):
        while self.own:
            self.own.pop().close()
        for node, (shared, first) in enumerate(zip(self.shared, self.first)):
            self.own.append(Relay((site.host, port(node, RELAYED)), (site.host, port(node, OWN))))
            shared.switch((site.host, port(node, SHARED)))
            first.switch((site.host, port(node, OWN)))

    def close(self):
        for relay in self.own + self.shared + self.first:
            relay.close()
