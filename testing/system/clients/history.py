"""Transactional applications that note what their client has told them, and a reader that checks it.

Each transaction writes one value to each partition, and no value occurs twice. So the committed records show what
became of each transaction:

| the application | its values must be |
|---|---|
| saw the commit succeed | all there, once |
| never asked for a commit | all missing |
| saw the commit fail | all there once, or all missing |
"""

import collections
import enum
import itertools

from system.harness.cluster import PARTITIONS
from system.harness.driver import HEARTBEAT_MS, SESSION_MS, ClientError
from system.harness.kafka import compare
from system.harness.processes import until

TIMEOUT_MS = 60_000
# A send fails after this time, unless a scenario wants it to fail sooner.
SEND_MS = 30_000
ATTEMPTS_MAX = 10
# A processor puts at most as many inputs into a transaction.
INPUTS_MAX = 8


class Outcome(enum.Enum):
    COMMITTED = "committed"
    ABORTED = "aborted"
    UNKNOWN = "unknown"


class Transaction:
    def __init__(self, name, inputs):
        self.name = name
        self.values = [" ".join([f"{name}/{place}", *inputs[place::PARTITIONS]]) for place in range(PARTITIONS)]
        self.outcome = Outcome.ABORTED


def subscribe(driver, group, topic):
    driver.subscribe(group=group, topic=topic, session_ms=SESSION_MS, heartbeat_ms=HEARTBEAT_MS)


class History:
    """The transactions of a run, and what the client's consumer has read of them."""

    def __init__(self, run):
        self.run = run
        self.transactions = []
        self.records = None
        run.cluster.create(run.topic, partitions=PARTITIONS)

    def add(self, inputs):
        self.transactions.append(Transaction(f"transaction-{len(self.transactions)}", inputs))
        return self.transactions[-1]

    def read_to(self, transaction):
        """Reads until `transaction` has arrived from all partitions. Returns all values so far."""
        if self.records is None:
            subscribe(self.run.client, f"{self.run.group}-reader", self.run.topic)
            self.records = {}

        def has_arrived():
            # A consumer that joins its group again repeats records, with the same offsets.
            self.records |= {(partition, offset): value for partition, offset, value in self.run.client.take()}
            return set(transaction.values) <= set(self.records.values())

        until(f"the reader has the committed {transaction.name}", has_arrived)
        return list(self.records.values())

    def verify(self, last):
        """Checks all transactions. `last` was committed after all others. Returns the committed values."""
        values = self.read_to(last)
        counts = collections.Counter(values)
        allowed = {Outcome.COMMITTED: [{1}], Outcome.ABORTED: [{0}], Outcome.UNKNOWN: [{0}, {1}]}
        for transaction in self.transactions:
            found = [counts.pop(value, 0) for value in transaction.values]
            problem = f"{transaction.name} is {transaction.outcome.value}, but the partitions have it {found} times"
            assert set(found) in allowed[transaction.outcome], problem
        assert not counts, f"nobody has written {list(counts)}"
        compare(sorted(self.run.cluster.values(self.run.topic)), sorted(values))
        return values


class Writer:
    """An application with a transactional producer. Its steps raise the errors of the client."""

    def __init__(self, history, name, servers=None, timeout_ms=TIMEOUT_MS, send_ms=SEND_MS):
        self.history, self.run = history, history.run
        self.settings = {"id": f"{self.run.topic}-{name}", "timeout_ms": timeout_ms, "send_ms": send_ms}
        self.driver = self.run.driver(servers)
        self.current = None
        self.start()

    def start(self):
        """Continues with a new producer, which fences the former one."""
        self.driver.transactional(**self.settings)

    def inputs(self):
        return []

    def begin(self):
        self.current = self.history.add(self.inputs())
        self.driver.begin()
        return self.current

    def write(self, partitions=range(PARTITIONS)):
        records = [[partition, self.current.values[partition]] for partition in partitions]
        self.driver.write(topic=self.run.topic, records=records)

    def stage(self):
        pass

    def commit(self):
        self.current.outcome = Outcome.UNKNOWN
        self.driver.commit()
        self.current.outcome = Outcome.COMMITTED

    def abort(self):
        self.driver.abort()

    def open(self):
        """Does all of a transaction but its end."""
        transaction = self.begin()
        self.write()
        self.stage()
        return transaction

    def complete(self, end):
        transaction = self.open()
        end()
        return transaction

    def attempt(self, end, between=lambda: None, after_failure=lambda: None):
        """One transaction of an application that survives errors. It calls `between` after the first record.

        After a failed send it aborts. After a failed end it takes a new producer.
        """
        try:
            self.begin()
            try:
                self.write([0])
                between()
                self.write(range(1, PARTITIONS))
                self.stage()
            except ClientError as error:
                self.note(error)
                after_failure()
                end = self.abort
            end()
        except ClientError as error:
            self.note(error)
            after_failure()
            self.restart()
        return self.current

    def restart(self):
        for attempt in itertools.count(1):
            try:
                return self.start()
            except ClientError as error:
                self.note(error)
                if attempt == ATTEMPTS_MAX:
                    raise

    def commit_one(self):
        """Attempts transactions until one is committed."""
        for _ in range(ATTEMPTS_MAX):
            if self.attempt(self.commit).outcome is Outcome.COMMITTED:
                return self.current
            # A client that has lost a sequence number recovers only with a new producer.
            self.restart()
        raise AssertionError(f"none of {ATTEMPTS_MAX} transactions was committed")

    def note(self, error):
        with open(self.run.sandbox.folder / "errors.log", "a") as log:
            print(f"{self.current.name}: {error}", file=log)


class Processor(Writer):
    """Reads the topic `source`, and commits its offsets together with the values that it makes of the records."""

    def __init__(self, history, name, source, **options):
        self.source = source
        super().__init__(history, name, **options)

    def start(self):
        # In this order, the former producer's transaction has ended when the consumer asks for its offsets.
        super().start()
        subscribe(self.driver, self.run.group, self.source)
        self.pending, self.taken, self.ends = [], [], {}
        self.is_staging = False

    def take(self):
        for partition, offset, value in self.driver.take():
            if offset >= self.ends.get(partition, 0):
                self.ends[partition] = offset + 1
                self.pending.append((partition, offset, value))
        return self.pending

    def inputs(self):
        self.taken = (self.pending or self.take())[:INPUTS_MAX]
        return [value for _, _, value in self.taken]

    def stage(self):
        if positions := {partition: offset + 1 for partition, offset, _ in self.taken}:
            self.is_staging = True
            self.driver.stage(topic=self.source, positions=list(positions.items()))
            self.is_staging = False

    def abort(self):
        super().abort()
        # The offsets were refused, so the consumer may have lost its partitions.
        if self.is_staging:
            self.start()

    def commit(self):
        super().commit()
        del self.pending[: len(self.taken)]

    def finish(self, sent):
        """Processes the rest. Then each input must be in exactly one committed value."""

        def is_done():
            last = self.commit_one()
            return set(sent.values) <= set(inputs_of(self.history.read_to(last))) and not self.take()

        until("all inputs are processed", is_done)
        compare(sorted(inputs_of(self.history.verify(self.current))), sorted(sent.values))


def inputs_of(values):
    return [word for value in values for word in value.split()[1:]]
