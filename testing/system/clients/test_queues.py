"""What each share consumer must be able to do.

The client under test only consumes. confluent-kafka creates the topics, configures the group, produces, and reads the
dead letters. To show that a record does not come back, a scenario sends a last record, which must be the next one.

The Java client sometimes fetches once more than its application polls. So an idle worker may hold further records.
"""

import collections
import functools
import time

import pytest
from confluent_kafka.admin import NewPartitions, NewTopic

from system.clients.features import SHARE_CLIENTS, Feature
from system.clients.run import LeaderChanged
from system.harness import install, processes
from system.harness.cluster import NODES
from system.harness.driver import ClientError
from system.harness.kafka import Kafka, compare, only, send
from system.harness.processes import SECONDS_MAX, during, until

pytestmark = pytest.mark.clients(SHARE_CLIENTS)

LOCK_MS = "share.record.lock.duration.ms"
FAILURES_MAX = "share.delivery.count.limit"

Delivery = collections.namedtuple("Delivery", "partition offset count value")


class Queue:
    """The topic of a run, with its share group and dead letters. No lock expires unless `settings` say so."""

    def __init__(self, run, settings=(), partitions=1, topic_settings=()):
        self.run, self.kafka, self.letters_topic = run, Kafka(run.cluster.servers), f"dlq.{run.group}"
        self.producer = self.kafka.producer()
        for topic in NewTopic(run.topic, partitions, config=dict(topic_settings)), NewTopic(self.letters_topic, 1):
            only(self.kafka.admin.create_topics([topic]))
        settings = {
            "share.auto.offset.reset": "earliest",
            LOCK_MS: 3_600_000,
            "errors.deadletterqueue.topic.name": self.letters_topic,
            "errors.deadletterqueue.copy.record.enable": "true",
            **dict(settings),
        }
        self.kafka.configure_group(run.group, settings)

    def send(self, values, producer=None, partition=0, **fields):
        send(
            self.producer if producer is None else producer, values, topic=self.run.topic, partition=partition, **fields
        )

    def partitions(self):
        return self.kafka.admin.list_topics(self.run.topic).topics[self.run.topic].partitions.values()

    def worker(self, records_max=500, record_limit=False, driver=None):
        return Worker(driver or self.run.client, self.run, records_max, record_limit)

    def holder(self):
        """A worker of confluent-kafka that locks exactly one record."""
        return self.worker(1, driver=self.run.driver(line=install.python("confluent_share.py")))

    def letters(self, count):
        """Waits for so many dead letters. Returns all that exist then, each as value and headers."""
        found = until(
            f"{count} dead letters", lambda: len(read := self.kafka.read(self.letters_topic)) >= count and read
        )
        return [(one.value().decode(), {name: value.decode() for name, value in one.headers()}) for one in found]

    def is_finished(self, worker):
        """Checks that no earlier record of partition 0 is ready."""
        self.send(["last"])
        compare(counts(worker.take()), [("last", 1)])
        worker.confirm("accept")


class Worker:
    """A share consumer that acknowledges explicitly."""

    def __init__(self, driver, run, records_max, record_limit):
        self.driver, self.held = driver, []
        self.number = driver.share(group=run.group, topic=run.topic, records_max=records_max, record_limit=record_limit)

    def poll(self):
        self.held = [Delivery(*fields) for fields in self.driver.lock(worker=self.number)]
        return self.held

    def take(self):
        until("a record", self.poll)
        return self.held

    def settle(self, verdict):
        """`verdict` is a type, or a function from a delivery to one. Returns the error or `None` of each partition."""
        types = [verdict(one) if callable(verdict) else verdict for one in self.held]
        return {
            int(partition): error for partition, error in self.driver.settle(worker=self.number, types=types).items()
        }

    def confirm(self, verdict):
        expected = {one.partition: None for one in self.held}
        found = self.settle(verdict)
        if "notleader" in normalized(found):
            raise LeaderChanged(found)
        assert found == expected, found

    def work(self, count, verdict="accept"):
        """Settles at least `count` deliveries, and returns them."""
        found = []
        for _ in during(SECONDS_MAX):
            if len(found) >= count:
                return found
            if self.poll():
                found += self.held
                self.confirm(verdict)
        raise AssertionError(f"only {len(found)} of {count} deliveries within {SECONDS_MAX} s")

    def stop(self):
        self.driver.stop(worker=self.number)


def normalized(errors):
    """The clients spell the name of an error differently."""
    return str(errors).lower().replace("_", "")


def counts(deliveries):
    return [(one.value, one.count) for one in deliveries]


def first_deliveries(values):
    return [(value, 1) for value in values]


def numbers(count):
    return [f"{number:06}" for number in range(count)]


@pytest.mark.quick
def test_verdicts(run):
    """A released record returns with the next count. One that is rejected or fails too often becomes a dead letter."""
    queue = Queue(run, {FAILURES_MAX: 3})
    queue.send(["accept", "release", "reject"], headers={"own": "header"})
    worker = queue.worker()
    found = worker.work(5, lambda one: one.value)
    compare(sorted(counts(found)), [("accept", 1), ("reject", 1), ("release", 1), ("release", 2), ("release", 3)])
    queue.is_finished(worker)
    letters = sorted(queue.letters(2), key=lambda letter: letter[0])
    compare([value for value, _ in letters], ["reject", "release"])
    for (_, headers), offset, count in zip(letters, "21", "13"):
        notice = {"topic": run.topic, "partition": "0", "offset": offset, "group": run.group, "delivery.count": count}
        compare([headers[f"__dlq.errors.{name}"] for name in notice], list(notice.values()))
        assert headers["__dlq.errors.message"] and headers["own"] == "header", headers
    worker.stop()


def test_expiry(run):
    """Another worker gets a record whose lock has expired. The first one learns that, and continues."""
    queue, started = Queue(run, {LOCK_MS: 4_000}), time.monotonic()
    queue.send(["slow"])
    slow = queue.worker()
    compare(counts(slow.take()), [("slow", 1)])
    other = queue.worker()
    assert counts(other.take()) in ([("slow", 2)], [("slow", 3)]), other.held
    assert time.monotonic() - started >= 4, "the lock ended early"
    refused = slow.settle("accept")
    assert "invalidrecordstate" in normalized(refused), refused
    other.confirm("accept")
    other.stop()
    queue.send(["next"])
    until("the next record", lambda: ("next", 1) in counts(slow.work(1)))


@pytest.mark.needs(Feature.RENEW)
def test_renew(run):
    """A worker keeps a record for more than twice the duration of its lock."""
    queue = Queue(run, {LOCK_MS: 4_000})
    queue.send(["long"])
    worker = queue.worker()
    worker.take()
    other = queue.worker()
    for _ in during(10):
        worker.confirm("renew")
        compare(other.poll(), [])
    worker.confirm("accept")
    worker.stop()
    queue.is_finished(other)


def test_max_records(run):
    """Workers that ask for 10 records of a compressed batch of 2,000 lock only those, in each mode."""
    queue, values = Queue(run), numbers(2_000)
    queue.send(values, queue.kafka.producer({"compression.type": "zstd", "linger.ms": 1_000}))
    modes = [False, True] if run.has(Feature.RECORD_LIMIT) else [False]
    workers = [queue.worker(10, record_limit) for record_limit in modes]
    compare([len(worker.take()) for worker in workers], [10] * len(modes))
    # A client may hide surplus records from its application. They would be missing here.
    found = queue.worker().work(len(values) - 2 * 10 * len(modes))
    found += [one for worker in workers for one in worker.held]
    assert len(set(found)) == len(found) and set(counts(found)) <= set(first_deliveries(values)), found


def test_backoff(run):
    """The pause after a release doubles, and other records pass meanwhile."""
    queue = Queue(run, {"share.release.backoff.mode": "exponential", "share.release.backoff.ms": 1_000})
    queue.send(["failing"])
    worker = queue.worker()
    worker.take()
    for count, seconds in [(2, 1), (3, 2), (4, 4)]:
        released = time.monotonic()
        worker.confirm("release")
        if seconds == 4:
            queue.is_finished(worker)
        compare(counts(worker.take()), [("failing", count)])
        assert time.monotonic() - released >= seconds, f"delivery {count} came early"


def test_delayed(run):
    """Records come in the order of their delivery times, and none before it."""
    queue = Queue(run, topic_settings={"delivery.delay.enable": "true"})
    worker = queue.worker()
    queue.is_finished(worker)
    now = time.time_ns() // 1_000_000
    times = [str(now + delay_ms) for delay_ms in [3_600_000, 6_000, 2_000, 4_000]]
    for due in times:
        queue.send([due], headers={"tidelog-deliver-at": due})

    def accept(one):
        assert time.time() * 1_000 >= int(one.value), f"{one} came early"
        return "accept"

    compare(counts(worker.work(3, accept)), first_deliveries(sorted(times)[:3]))
    queue.is_finished(worker)


def test_key_order(run):
    """A record waits while an earlier one with its key is locked or released. Other keys pass."""
    queue = Queue(run, {"share.order": "key"})
    for value in ["a1", "a2", "b1", "b2", "a3"]:
        queue.send([value], key=value[0])
    holder = queue.holder()
    compare(counts(holder.take()), [("a1", 1)])
    other = queue.worker()
    for value in ["b1", "b2"]:
        compare(counts(other.work(1)), [(value, 1)])
    holder.confirm("release")
    holder.stop()
    compare(counts(other.work(3)), [("a1", 2), ("a2", 1), ("a3", 1)])


def test_committed(run):
    """With `read_committed`, a worker gets no aborted record, and waits for an open transaction."""
    queue = Queue(run, {"share.isolation.level": "read_committed"})
    producer = queue.kafka.producer({"transactional.id": run.topic})
    producer.init_transactions(SECONDS_MAX)
    for value, end in [("aborted", producer.abort_transaction), ("kept", producer.commit_transaction)] * 2:
        producer.begin_transaction()
        queue.send([value] * 3, producer)
        end(SECONDS_MAX)
    producer.begin_transaction()
    queue.send(["open"], producer)
    queue.send(["behind"])
    worker = queue.worker()
    compare(counts(worker.work(6)), [("kept", 1)] * 6)
    compare(worker.poll() + worker.poll(), [])
    producer.abort_transaction(SECONDS_MAX)
    compare(counts(worker.work(1)), [("behind", 1)])
    queue.is_finished(worker)


def test_sixteen(run):
    """16 workers hold different records of one partition at the same time, and finish each record once."""
    queue, values, found = Queue(run), numbers(16 * 10 * 5), []
    queue.send(values)
    workers = [queue.worker(10, record_limit) for record_limit in [run.has(Feature.RECORD_LIMIT)] * 16]
    for _ in range(4):
        for worker in workers:
            found += worker.take()
        for worker in workers:
            worker.confirm("accept")

    def has_all():
        for worker in workers:
            if len(found) < len(values) and worker.poll():
                found.extend(worker.held)
                worker.confirm("accept")
        return len(found) >= len(values)

    until("the last records", has_all)
    compare(sorted(counts(found)), first_deliveries(values))


def test_stuck(run):
    """One record stays locked while 100,000 behind it are finished."""
    queue, values = Queue(run), numbers(100_000)
    queue.send(["stuck"])
    holder = queue.holder()
    holder.take()
    queue.send(values)
    other = queue.worker()
    found = []
    # Only a pause is limited. On a busy machine, all deliveries together take minutes.
    while len(found) < len(values):
        found += other.work(1)
    compare(counts(found), first_deliveries(values))
    other.stop()
    holder.confirm("release")
    compare(counts(holder.take()), [("stuck", 2)])


def test_backlog(run):
    """One node has all the work. A client that waited 500 ms at each of the others would exceed the time limit."""
    queue, values = Queue(run, partitions=12), numbers(2 * SECONDS_MAX)
    until("a leader on each node", lambda: {one.leader for one in queue.partitions()} == set(range(NODES)))
    queue.send(values)
    compare(counts(queue.worker(1, run.has(Feature.RECORD_LIMIT)).work(len(values))), first_deliveries(values))


def test_poison(run):
    """A record kills each worker that gets it. It becomes a dead letter, and its neighbours do not."""
    queue, accepted = Queue(run, {FAILURES_MAX: 2}), []
    queue.send([*"abcd", "poison", *"efgh"])
    for count in [1, 2]:
        worker = queue.worker(driver=run.driver())
        while ("poison", count) not in counts(worker.take()):
            accepted += worker.held
            worker.confirm("accept")
        assert count == 1 or len(worker.held) == 1, f"not alone: {worker.held}"
        worker.driver.close()
    worker = queue.worker()
    accepted += worker.work(8 - len(accepted))
    compare(sorted(one.value for one in accepted), list("abcdefgh"))
    queue.is_finished(worker)
    compare([(value, headers["__dlq.errors.delivery.count"]) for value, headers in queue.letters(1)], [("poison", "2")])


def test_added_partition(run):
    """A group that starts at the end of its topic gets the first record of a later partition."""
    queue = Queue(run, {"share.auto.offset.reset": "latest"})
    queue.send(["before"])
    worker = queue.worker()
    until("a record after the start", lambda: queue.send(["after"]) or worker.poll())
    assert "before" not in [one.value for one in worker.held]
    worker.confirm("accept")
    only(queue.kafka.admin.create_partitions([NewPartitions(run.topic, 2)]))
    until("the new partition", lambda: len(queue.partitions()) == 2)
    queue.send(["added"], queue.kafka.producer(), partition=1)
    if not run.has(Feature.ADDED_PARTITIONS):
        worker.stop()
        worker = queue.worker()
    until("the record of the new partition", lambda: ("added", 1) in counts(worker.work(1)))


def test_recreated_topic(run):
    """A group gets all records of a topic that is created again, and none of the deleted one."""
    queue = Queue(run)
    worker = queue.worker()
    queue.is_finished(worker)
    queue.send(["deleted"])
    worker.take()
    run.recreate()
    queue.producer = queue.kafka.producer()
    queue.send(["new"])
    assert worker.settle("accept").get(0, "no result") is not None, "confirmed for a deleted topic"
    if not run.has(Feature.RECREATED_TOPICS):
        worker.stop()
        worker = queue.worker()
    compare(counts(worker.work(1)), [("new", 1)])


def test_taken_name(run):
    """A worker gets an error if a consumer group has the name of its group."""
    queue = Queue(run)
    queue.send(["job"])
    queue.kafka.commit(run.group, [(run.topic, 0, 0)])
    # librdkafka drops the message of the error.
    with pytest.raises(ClientError, match="E2433|GROUP_ID_NOT_FOUND"):
        queue.worker().take()


@pytest.mark.kills
def test_killed_nodes(run):
    """Two workers accept, release and reject while each node is killed in turn."""
    queue, sent, history = Queue(run, {FAILURES_MAX: 1_000, LOCK_MS: 10_000}, partitions=6), [], []

    def work(worker):
        asked = time.monotonic()
        if worker.poll():
            errors, now = worker.settle(verdict_of), time.monotonic()
            confirmed = {partition: now for partition, error in errors.items() if error is None}
            history.extend((one, asked, confirmed.get(one.partition)) for one in worker.held)

    def send_more():
        for partition in range(6):
            values = [str(number) for number in range(len(sent), len(sent) + 7)]
            queue.send(values, partition=partition)
            sent.extend(values)
        time.sleep(0.1)

    def finished():
        for loop in loops:
            loop.check()
        return {one.value for one, _, _ in list(history) if verdict_of(one) != "release"}

    loops = [run.sandbox.loop(functools.partial(work, queue.worker(20, driver=run.driver()))) for _ in range(2)]
    until("the first delivery", lambda: send_more() or finished())
    with run.cluster.killing_each() as killing:
        while not killing.done():
            send_more()
    send_more()
    until("a last delivery of each record", lambda: finished() == set(sent))
    rejected = sorted(value for value in sent if int(value) % 10 == 0)
    compare(sorted(value for value, _ in queue.letters(len(rejected))), rejected)
    for loop in loops:
        loop.close()
    check_history(history)


def verdict_of(delivery):
    """Every tenth record is rejected, and another tenth is released once."""
    digit = int(delivery.value) % 10
    return "reject" if digit == 0 else "release" if digit == 1 and delivery.count == 1 else "accept"


def check_history(history):
    """Each entry has a delivery, when its poll began, and when its verdict was confirmed or `None`."""
    by_value = collections.defaultdict(list)
    for entry in history:
        by_value[entry[0].value].append(entry)
    for entries in by_value.values():
        assert len({one.count for one, _, _ in entries}) == len(entries), f"a count is repeated: {entries}"
        for one, asked, _ in entries:
            # A client may still hold an earlier delivery in its buffer.
            final = [other.count for other, _, at in entries if at and at < asked and verdict_of(other) != "release"]
            assert not final or one.count < max(final), f"delivered after a confirmed accept or reject: {entries}"


def test_java_share_admin(cluster):
    """The program has the checks."""
    processes.run(*install.java("ApacheShareAdmin"), cluster.start().settle().servers)
