"""Applications that stop on one cluster and start on another: those of Go clients, and of Kafka Streams.

Each of them remembers what it has done on all clusters, and `check` compares that with the records of the last one.
"""

import collections
import re
import shutil
import subprocess
from pathlib import Path

from system.harness import install
from system.harness.driver import Driver, Member
from system.harness.kafka import compare
from system.harness.processes import SECONDS_MAX, until

PARTITIONS = 3
KEYS = 47
BATCH_RECORDS = 5
PAUSE_SECONDS = 0.1
# The default of Java and franz-go. A member keeps its partitions while its coordinator fails over.
SESSION_MS = 45_000


def read(side, topic):
    """The committed records of all partitions. A side is a cluster of Kafka or of tidelog."""
    return side.kafka.read(topic, range(PARTITIONS))


def key_of(value):
    return value.split()[0]


class GoApplication:
    """A producer with `acks=all` and a member of a group. The topic and the group have the name of the client."""

    def __init__(self, sandbox, client):
        self.sandbox = sandbox
        self.topic = client
        self.line = install.go(client)
        self.acknowledged = []
        # One for each start.
        self.members = []

    def start(self, side):
        line = [*self.line, side.servers]
        consumer = Driver(self.sandbox, f"{self.topic}-member", line)
        self.members.append(Member(consumer, self.topic, self.topic, "earliest", SESSION_MS))
        self.producer = Driver(self.sandbox, f"{self.topic}-producer", line)
        self.load = self.sandbox.loop(self.send_batch, PAUSE_SECONDS)

    def send_batch(self):
        first = len(self.acknowledged)
        values = [f"key-{number % KEYS} {number}" for number in range(first, first + BATCH_RECORDS)]
        records = [[None, value, []] for value in values]
        partition = first // BATCH_RECORDS % PARTITIONS
        self.producer.send(topic=self.topic, partition=partition, codec="none", records=records)
        self.acknowledged += values

    def consumed(self):
        self.members[-1].poll()
        return [value for member in self.members for value in member.values]

    def advances(self):
        """Waits until each partition has taken new records, and the group has read them."""
        goal = len(self.acknowledged) + 2 * PARTITIONS * BATCH_RECORDS
        until(f"{self.topic} writes", lambda: self.load.check() or len(self.acknowledged) >= goal)
        self.catch_up()

    def catch_up(self):
        expected = set(self.acknowledged)
        until(f"{self.topic} reads each acknowledged record", lambda: expected <= set(self.consumed()))

    def stop(self, unread_batches=0):
        """Leaves the group. The producer then sends `unread_batches` more to each partition."""
        self.load.close()
        self.catch_up()
        self.members[-1].leave()
        for _ in range(unread_batches * PARTITIONS):
            self.send_batch()
        self.producer.close()

    def stored(self, side):
        return [record.value().decode() for record in read(side, self.topic)]

    def check_at_least_once(self, side):
        expected = sorted(self.acknowledged)
        compare(sorted(set(self.stored(side))), expected)
        compare(sorted(set(self.consumed())), expected)
        # A group without offsets would lose nothing either.
        for earlier, later in zip(self.members, self.members[1:]):
            assert earlier.values[0] not in later.values, f"the group {self.topic} has lost its offsets in a move"

    def check_exactly_once(self, side):
        expected = sorted(self.acknowledged)
        compare(sorted(self.stored(side)), expected)
        compare(sorted(self.consumed()), expected)


class StreamsApplication:
    """`StreamsCounter.java`, which counts the records of `source`, a `GoApplication`."""

    def __init__(self, sandbox, name, version, source):
        self.sandbox = sandbox
        self.name = name
        self.source = source
        self.topic = f"{name}-counts"
        self.state = sandbox.folder / f"{name}-state"
        self.jars = install.kafka_jars(version, "kafka-streams")
        self.starts = 0

    def start(self, side):
        """Returns once it processes records. `restored` then has the number of records from the changelog."""
        self.side = side
        self.starts += 1
        program = Path(__file__).with_name("StreamsCounter.java")
        java = [*install.JAVA, "-Xmx256m", "-Dorg.slf4j.simpleLogger.showDateTime=true", "-cp", self.jars]
        line = [*java, program, side.servers, self.name, self.source.topic, self.topic, self.state]
        self.process = self.sandbox.spawn(f"{self.name}-{self.starts}", *line, stdin=subprocess.PIPE)
        running = until(f"{self.name} runs", self.first_report)
        self.restored = int(running[1])

    def first_report(self):
        self.process.check()
        return re.search(r"running after (\d+) restored records", self.process.output())

    def advances(self):
        """Waits until it has committed as many counts as its input has records now."""
        goal = len(self.source.acknowledged)

        def has_counted():
            self.process.check()
            return len(read(self.side, self.topic)) >= goal

        until(f"{self.name} counts {goal} records", has_counted, pause_max=1)

    def stop(self):
        self.process.stdin.close()
        assert self.process.wait(SECONDS_MAX) == 0, f"{self.name} has not closed gracefully"

    def wipe_state(self):
        shutil.rmtree(self.state)

    def check_exactly_once(self, side):
        """The counts of a key with n input records must be 1, 2, …, n."""
        inputs = collections.Counter(map(key_of, self.source.acknowledged))
        counts = collections.defaultdict(list)
        for record in read(side, self.topic):
            counts[record.key().decode()].append(int(record.value()))
        assert counts.keys() == inputs.keys()
        for key, total in inputs.items():
            compare(counts[key], range(1, total + 1))
