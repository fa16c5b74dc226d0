"""The mixed workload of the checks `file-systems` and `links`, and the promise that must hold after each fault.

| client | topic | must hold |
|---|---|---|
| a producer of small records | `orders` | each acknowledged record is at its offset, unchanged, once and in order |
| a producer of records that skip the raft log | `images` | the same |
| a transactional producer | `ledger` | committed transactions are whole, and aborted ones are invisible |
| a worker of a queue | `orders` | it gets each record, no other one, and none again after a confirmed accept |

The clients are those of librdkafka. Not here: the faults.
"""

import itertools
import os

from system.harness.load import Ledger, Load, Worker
from system.harness.processes import poll

PARTITIONS = 4
# Each value of `orders` and `images` begins with it, so a test can find records in a file.
MARK = b"numbered record "
# More than `raft.write_ahead_bytes`.
LARGE_BYTES = 300_000
LARGE_PAUSE_SECONDS = 0.7


class NumberedLoad(Load):
    """Its values have rising numbers, and `size` random bytes that no file system can compress.

    It writes to a list of `partitions` of a topic that exists.
    """

    def __init__(self, cluster, topic, partitions, size, pause):
        self.numbers, self.size = itertools.count(), size
        # The partition, offset and value of each acknowledgement.
        self.reports = []
        super().__init__(cluster, cluster.kafka, topic, partitions, pause)

    def next_value(self):
        return b"%s%012d " % (MARK, next(self.numbers)) + os.urandom(self.size)

    def note(self, error, record):
        if not error:
            self.reports.append((record.partition(), record.offset(), record.value()))
        # librdkafka knows no offset if only the response to a later batch has shown that a record is stored.
        if not error and record.offset() is None:
            self.progress[record.partition()] += 1
        else:
            super().note(error, record)

    def verify(self):
        """Stops. Each acknowledged record must be stored once, in order, and at its offset. Returns their number."""
        self.stop()
        assert self.reports, f"no record of {self.topic} was acknowledged"
        stored = self.kafka.read(self.topic, self.partitions)
        places = {record.value(): (record.partition(), record.offset()) for record in stored}
        is_unique = len(places) == len(stored)
        assert is_unique, f"{self.topic} has a record twice"
        lost = [(partition, offset) for partition, offset, value in self.reports if value not in places]
        assert not lost, f"{len(lost)} acknowledged records are lost or changed in {self.topic}, first {lost[:5]}"
        moved = [
            f"{partition, offset} is at {places[value]}"
            for partition, offset, value in self.reports
            if places[value][0] != partition or offset not in (None, places[value][1])
        ]
        assert not moved, f"{len(moved)} records of {self.topic} are not where they were acknowledged: {moved[:5]}"
        for partition in self.partitions:
            offsets = [places[value][1] for value in sorted(v for one, _, v in self.reports if one == partition)]
            is_ordered = offsets == sorted(offsets)
            assert is_ordered, f"partition {partition} of {self.topic} has another order than its producer"
        if without_offset := len(self.reports) - len(self.acknowledged):
            print(f"{without_offset} acknowledgements of {self.topic} had no offset")
        return len(self.reports)


class Workload:
    def __init__(self, cluster):
        self.cluster = cluster
        wait_for_health(cluster)
        cluster.create("orders", "--segment-bytes", "64KiB", partitions=PARTITIONS)
        cluster.create("images", "--segment-bytes", "2MiB")
        cluster.create("ledger", partitions=PARTITIONS)
        self.orders = NumberedLoad(cluster, "orders", range(PARTITIONS), 1_000, pause=0.05)
        self.images = NumberedLoad(cluster, "images", [0], LARGE_BYTES, pause=LARGE_PAUSE_SECONDS)
        self.ledger, self.worker = Ledger(cluster, PARTITIONS, pause=0.1), Worker(cluster, "orders")
        self.wait_for_progress()

    def wait_for_progress(self, records=20):
        """Waits until each client has completed work that began after this call."""
        self.orders.wait_for_progress(records)
        self.images.wait_for_progress(1)
        self.ledger.wait_for_progress()
        self.worker.wait_for(self.orders.acknowledged.copy())

    def read_orders(self):
        """A new consumer must get all orders that are acknowledged by now. The producer may go on."""
        unread = self.orders.acknowledged.copy()
        with self.cluster.kafka.reader("orders", self.orders.partitions) as reader:

            def has_read_all():
                for record in reader.consume(10_000, 0.2):
                    if not record.error():
                        assert unread.pop((record.partition(), record.offset()), record.value()) == record.value()
                return not unread

            assert poll(has_read_all), f"a consumer does not get {len(unread)} records, first {min(unread)}"

    def stop(self):
        """Returns once no client waits for an acknowledgement."""
        self.wait_for_progress()
        self.ledger.loop.close()
        self.orders.stop()
        self.images.stop()
        self.worker.wait_for(self.orders.acknowledged)
        self.worker.loop.close()
        self.worker.consumer.close()

    def verify_records(self):
        """Reads all topics, after `stop`."""
        records = self.orders.verify() + self.images.verify()
        self.ledger.verify()
        stored = self.cluster.kafka.read("orders", self.orders.partitions)
        is_equal = self.worker.seen == {(one.partition(), one.offset()): one.value() for one in stored}
        assert is_equal, "the worker got other records than `orders` has"
        print(f"verified {records} records and {len(self.ledger.committed)} commits")

    def verify(self):
        """Call it after the fault has ended. The cluster must heal by itself, and keep the promise."""
        wait_for_health(self.cluster)
        self.stop()
        self.verify_records()
        wait_for_equal_replicas(self.cluster)
        wait_for_health(self.cluster)


def wait_for_health(cluster):
    """All nodes must run."""

    def is_healthy():
        for process in cluster.processes.values():
            process.check()
        return cluster.succeeds("health")

    assert poll(is_healthy, pause_max=1), f"the cluster is not healthy: {cluster.attempt('health').stdout}"


def wait_for_equal_replicas(cluster):
    """Each node reads all of its records. A replica may still catch up, or repair what that read has found."""
    compare = ["cluster", "compare", "--deep"]
    is_equal = poll(lambda: cluster.succeeds(*compare), pause_max=2)
    assert is_equal, f"the replicas are not equal: {cluster.attempt(*compare)}"
