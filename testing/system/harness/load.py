"""A Kafka producer that writes all the time, and the check that no acknowledged record is lost.

    load = Load("127.0.0.1:9092", "orders", {"security.protocol": "SSL", ...})
    load.wait_for_progress()
    ...                          # a fault
    load.wait_for_progress()     # writes go on, in every partition
    load.stop()
    load.verify()

The producer starts at once. It creates the topic if that is missing. A failure raises
`AssertionError`. Needs the package `confluent-kafka`.
"""

import collections
import threading
import time
import uuid

from confluent_kafka import (OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer,
                             TopicPartition)
from confluent_kafka.admin import AdminClient, NewTopic

PAUSE_SECONDS = 0.02
WAITING_MAX = 20
"""Records of one partition that may wait for an acknowledgement."""


class Load:
    """Writes numbered records to all partitions of `topic`, and notes the acknowledged ones.

    `config` has further settings of librdkafka for all clients, such as those of TLS.
    """

    def __init__(self, bootstrap, topic, config=None, partitions=6):
        self.topic = topic
        self.config = {"bootstrap.servers": bootstrap, "log_level": 0,
                       "reconnect.backoff.max.ms": 1000, **(config or {})}
        self.partitions = self._create(partitions)
        self.acknowledged = {}
        """The value for each (partition, offset)."""
        self.errors = []
        self._progress = collections.Counter()
        self._waiting = collections.Counter()
        self._changed = threading.Condition()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._produce, daemon=True)
        self._thread.start()

    def wait_for_progress(self, records=5, seconds=60):
        """Waits until every partition has acknowledged `records` that were sent after this call.

        Returns the seconds that this took.
        """
        start = time.monotonic()
        with self._changed:
            goal = {p: self._progress[p] + self._waiting[p] + records for p in self.partitions}
            behind = lambda: [p for p in self.partitions if self._progress[p] < goal[p]]
            assert self._changed.wait_for(lambda: not behind(), seconds), (
                f"partitions {behind()} of {self.topic} took no writes for {seconds} s; "
                f"last errors: {self.errors[-3:]}")
        return time.monotonic() - start

    def stop(self):
        """Ends the producer, after it has waited up to 30 s for the last acknowledgements."""
        self._stopping.set()
        self._thread.join()

    def verify(self, seconds=60):
        """Stops, and reads the topic. Each acknowledged record must be at its offset, and only there.

        Returns the number of acknowledged records.
        """
        self.stop()
        assert self.acknowledged, f"no record of {self.topic} was acknowledged"
        assert len(self.acknowledged) == sum(self._progress.values()), "two records got one offset"
        found = self._read(seconds)
        lost = [place for place, value in self.acknowledged.items() if found.get(place) != value]
        assert not lost, f"{len(lost)} acknowledged records are lost or changed, first {lost[:5]}"
        assert len(set(found.values())) == len(found), f"{self.topic} has a record twice"
        return len(self.acknowledged)

    def _create(self, partitions, seconds=60):
        admin = AdminClient(self.config)
        deadline, problem = time.monotonic() + seconds, None
        while time.monotonic() < deadline:
            try:
                known = admin.list_topics(timeout=5).topics.get(self.topic)
                if known and known.partitions:
                    return sorted(known.partitions)
                new = NewTopic(self.topic, partitions)
                admin.create_topics([new], request_timeout=10)[self.topic].result()
            except KafkaException as error:
                problem = error
            time.sleep(0.2)
        raise AssertionError(f"cannot create {self.topic} within {seconds} s: {problem}")

    def _produce(self):
        producer = Producer({"enable.idempotence": True, "topic.metadata.refresh.interval.ms": 2000,
                             "request.timeout.ms": 5000, "socket.timeout.ms": 6000,
                             "error_cb": self.errors.append, **self.config})
        run, number = uuid.uuid4().hex[:8], 0
        while not self._stopping.wait(PAUSE_SECONDS):
            for partition in self.partitions:
                with self._changed:
                    if self._waiting[partition] >= WAITING_MAX:
                        continue
                    self._waiting[partition] += 1
                number += 1
                value = f"{run}-{number}".encode().ljust(100, b".")
                producer.produce(self.topic, value, partition=partition, on_delivery=self._note)
            producer.poll(0)
        producer.flush(30)

    def _note(self, error, message):
        with self._changed:
            self._waiting[message.partition()] -= 1
            if error:
                self.errors.append(error)
            else:
                self._progress[message.partition()] += 1
                self.acknowledged[message.partition(), message.offset()] = message.value()
            self._changed.notify_all()

    def _read(self, seconds):
        consumer = Consumer({"group.id": f"verify-{uuid.uuid4().hex}", "enable.auto.commit": False,
                             "enable.partition.eof": True, "auto.offset.reset": "error",
                             **self.config})
        consumer.assign([TopicPartition(self.topic, p, OFFSET_BEGINNING) for p in self.partitions])
        found, unread = {}, set(self.partitions)
        deadline = time.monotonic() + seconds
        try:
            while unread:
                assert time.monotonic() < deadline, f"cannot read partitions {sorted(unread)}"
                for message in consumer.consume(1000, 0.2):
                    if not message.error():
                        found[message.partition(), message.offset()] = message.value()
                    elif message.error().code() == KafkaError._PARTITION_EOF:
                        unread.discard(message.partition())
        finally:
            consumer.close()
        return found
