"""One client in one test."""

import functools

from system.harness.cluster import PARTITIONS
from system.harness.driver import Driver, Member
from system.harness.processes import SECONDS_MAX, poll


class LeaderChanged(Exception):
    """An election has ended the locks of a test that counts deliveries exactly. A busy machine may cause one."""


class Run:
    def __init__(self, cluster, sandbox, client, name):
        self.cluster, self.sandbox, self.line, self.lacks = cluster, sandbox, client.line(), client.lacks
        self.topic = self.group = name
        self.drivers = 0

    def has(self, feature):
        if feature in self.lacks:
            print(f"without {feature}, which the client does not have")
        return feature not in self.lacks

    def driver(self, servers=None, line=None):
        """Starts the client, or the one with the command `line`."""
        self.drivers += 1
        return Driver(self.sandbox, f"client-{self.drivers}", [*(line or self.line), servers or self.cluster.servers])

    @functools.cached_property
    def client(self):
        """The driver that sends, reads and administers."""
        return self.driver()

    def member(self, reset="earliest"):
        return Member(self.driver(), self.group, self.topic, reset)

    def send(self, records, codec="none"):
        self.client.send(topic=self.topic, partition=0, codec=codec, records=records)

    def read(self, partition=0):
        return self.client.read(topic=self.topic, partition=partition)

    def recreate(self):
        """Deletes the topic and creates it again."""
        self.cluster.delete(self.topic)
        # A consumer that still asks for the topic may create it first.
        self.cluster.attempt("channel", "create", self.topic, "--partitions", PARTITIONS)


class Sent:
    """Sends numbered records, at once and on request, and compares them with what members have received."""

    def __init__(self, run, count=20, partitions=PARTITIONS, topic=None):
        self.run, self.topic, self.values = run, topic or run.topic, []
        self.of_partition = [[] for _ in range(PARTITIONS)]
        # The members have to receive the values from here on.
        self.since = 0
        self.more(count, partitions)

    def more(self, count=20, partitions=PARTITIONS):
        """Sends `count` new records to each partition."""
        for partition in range(partitions):
            values = [f"{self.topic}-{len(self.values) + number}" for number in range(count)]
            records = [["key", value, []] for value in values]
            self.run.client.send(topic=self.topic, partition=partition, codec="none", records=records)
            self.values += values
            self.of_partition[partition] += values

    def missing_in(self, *members):
        received = {value for member in members for value in member.poll()}
        return [value for value in self.values[self.since :] if value not in received]

    def wait(self, what, *members):
        """Waits until the members together have all values."""
        if not poll(lambda: not self.missing_in(*members)):
            missing = self.missing_in(*members)
            raise AssertionError(f"not within {SECONDS_MAX} s: {what}; {len(missing)} missing, first {missing[:20]}")
