"""Steps that write, read and delete records. `run` is the `Sequence`."""

import dataclasses
import time

# All records have times shortly after this one. It differs from the clocks of the brokers, but is too recent to let
# Kafka begin a new segment. A fetch would stop there.
TIME = int(time.time() - 600) * 1_000
LATEST, EARLIEST, NEWEST_RECORD, EARLIEST_LOCAL, LATEST_TIERED = range(-1, -6, -1)
# The first version of ListOffsets that has each of them.
SPECIAL_TIMES = {LATEST: 0, EARLIEST: 0, NEWEST_RECORD: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9}
ZSTD = 4


@dataclasses.dataclass
class Producer:
    id: str
    epoch: int
    # For each partition, the batches of this epoch that both brokers have appended.
    batches: dict = dataclasses.field(default_factory=dict)
    former_epoch: int | None = None

    def next_batch(self, run, place):
        sent = self.batches.get(place, [])
        sequence = sum(len(batch["records"]) for batch in sent)
        return some_batch(run) | {"producer_id": self.id, "producer_epoch": self.epoch, "sequence": sequence}


def some_batch(run, value_bytes=40):
    def record():
        key = None if run.chance(0.05) else run.pick([b"", b"a", b"b"])
        value = run.pick([None, b"", run.random.randbytes(4) * (value_bytes // 4), b"v" * value_bytes])
        return [TIME + run.random.randrange(100), key, value, run.pick([[], [("h", b"1"), ("h", None)]])]

    return {"records": [record() for _ in range(run.pick([1, 1, 2, 4]))], "codec": run.pick([0, 0, 1, 2, 3])}


def send(run, topic, partition, batch, *facts, version=None, acks=-1, transactional_id=None):
    """Returns whether the brokers have accepted the batch."""
    data = {"name": topic.name, "topic_id": topic.id, "partition_data": [{"index": partition, "records": batch}]}
    body = {"transactional_id": transactional_id, "acks": acks, "timeout_ms": 60_000, "topic_data": [data]}
    answer = run.ask("Produce", body, *facts, *topic.facts_of(partition), version=version)
    if run.errors(answer):
        return False
    [result] = (one for found in answer["responses"].values() for one in found["partition_responses"].values())
    topic.ends[partition] = max(topic.ends.get(partition, 0), result["base_offset"] + len(batch["records"]))
    return True


def produce(run):
    topic = run.topic()
    fact = run.fault(["a large batch", "bad acks", "zstd"])
    batch = some_batch(run, 2_000 if fact == "a large batch" else 40)
    if fact == "zstd":
        batch["codec"] = ZSTD
    acks = 2 if fact == "bad acks" else run.pick([1, -1])
    send(run, topic, run.partition(topic), batch, fact, acks=acks)


def produce_to_several(run):
    """One partition that fails must not disturb the others."""

    def data(topic):
        partitions = [{"index": partition, "records": some_batch(run)} for partition in run.partitions(topic)]
        return {"name": topic.name, "topic_id": topic.id, "partition_data": partitions}

    run.ask("Produce", {"acks": -1, "timeout_ms": 60_000, "topic_data": [*map(data, run.some_topics())]})


def produce_idempotently(run):
    if not run.producers or run.chance(0.1):
        answer = run.ask("InitProducerId", {"transactional_id": None, "transaction_timeout_ms": -1})
        if not run.errors(answer):
            run.producers.append(Producer(answer["producer_id"], answer["producer_epoch"]))
        return
    producer = run.pick(run.producers)
    topic = run.topic()
    partition = run.partition(topic) if run.chance(0.3) else 0
    place = (topic.name, partition)
    sent = producer.batches.get(place, [])
    batch = producer.next_batch(run, place)
    faults = ["a retry", "a retry", "a gap", "a new epoch", "a new epoch with a gap", "an old epoch", "other records"]
    fact = run.fault(faults, 0.4) if sent else run.fault(["a first batch with a gap"], 0.05)
    if fact == "a retry":
        age = run.random.randrange(len(sent))
        batch = sent[-1 - age]
        fact = "a retry" if age < 5 else "a retry of an old batch"
    elif fact == "other records":
        batch = sent[-1] | {"records": [[TIME, b"other", b"other", []] for _ in sent[-1]["records"]]}
    elif fact in ("a gap", "a first batch with a gap"):
        batch["sequence"] += 3
    elif fact in ("a new epoch", "a new epoch with a gap"):
        batch |= {"producer_epoch": producer.epoch + 1, "sequence": 0 if fact == "a new epoch" else 2}
    elif fact == "an old epoch" and producer.epoch > 0:
        batch["producer_epoch"] -= 1
    else:
        fact = run.fault(["another principal"], 0.2) if sent and run.user_produces else ""
    if send(run, topic, partition, batch, fact) and fact in ("", "a new epoch"):
        if fact:
            producer.epoch += 1
            producer.batches.clear()
        producer.batches.setdefault(place, []).append(batch)


def some_offset(run, topic, partition):
    end = topic.ends.get(partition, 0)
    return run.pick([0, 0, end, run.random.randint(0, end), run.random.randint(0, end), end + 50])


def some_epoch(run):
    """None, the current one, or a later one. Kafka begins with 0, so there is no earlier one."""
    return run.pick([-1, -1, -1, 0, 0, 0, 0, 1])


def fetch(run):
    def asked(topic, partition):
        offset = some_offset(run, topic, partition)
        fields = {"partition": partition, "fetch_offset": offset, "current_leader_epoch": some_epoch(run)}
        return fields | {"partition_max_bytes": 1 if fact else 1 << 20}

    fact = run.fault(["a limit of one byte"], 0.1)
    topics = [
        {"topic": topic.name, "topic_id": topic.id, "partitions": [asked(topic, one) for one in run.partitions(topic)]}
        for topic in run.some_topics()
    ]
    body = {"max_wait_ms": 0, "min_bytes": 0, "isolation_level": run.pick([0, 1]), "topics": topics}
    has_several = sum(len(topic["partitions"]) for topic in topics) > 1
    run.ask("Fetch", body, fact, body["isolation_level"] and "read_committed", has_several and "several partitions")


def fetch_in_a_session(run):
    """After its first answer, a session only has the partitions with news."""
    topic = run.topic(may_be_unknown=False)
    version = run.version("Fetch", 7)

    def ask(session, epoch, offsets, forgotten=(), fact=""):
        asked = [{"partition": one, "fetch_offset": at, "partition_max_bytes": 1 << 20} for one, at in offsets.items()]
        names = {"topic": topic.name, "topic_id": topic.id}
        body = {"max_wait_ms": 0, "min_bytes": 0, "session_id": session, "session_epoch": epoch}
        body["topics"] = [names | {"partitions": asked}] if asked else []
        body["forgotten_topics_data"] = [names | {"partitions": list(forgotten)}] if forgotten else []
        return run.ask("Fetch", body, fact, version=version, is_user=False)

    def ends(answer):
        partitions = [one for found in answer["responses"].values() for one in found["partitions"].values()]
        return {one["partition_index"]: one["high_watermark"] for one in partitions if one["error_code"] == "NONE"}

    answer = ask(0, 0, {partition: topic.ends.get(partition, 0) for partition in range(topic.partitions)})
    session = answer["session_id"]
    for epoch in range(1, 4):
        if run.chance(0.5):
            send(run, topic, run.partition(topic), some_batch(run))
        forgotten = [1] if epoch == 2 and topic.partitions > 1 and 1 not in ends(answer) else []
        answer = ask(session, epoch, ends(answer), forgotten)
    fact = run.fault(["a wrong epoch", "an emptied session"], 0.4)
    if fact:
        ask(session, 9 if fact == "a wrong epoch" else 4, {}, range(topic.partitions), fact)
    ask(session, -1, {})


def list_offsets(run):
    version = run.version("ListOffsets")
    special = [special for special, first in SPECIAL_TIMES.items() if version >= first]
    timestamp = run.pick([run.pick(special), run.pick(special), TIME + run.random.randrange(120)])
    names = {LATEST: "latest", EARLIEST: "earliest", NEWEST_RECORD: "newest record", EARLIEST_LOCAL: "earliest"}
    topic = run.topic()
    asked = {"timestamp": timestamp, "current_leader_epoch": some_epoch(run)}
    partitions = [{"partition_index": partition} | asked for partition in run.partitions(topic)]
    body = {"replica_id": -1, "isolation_level": run.pick([0, 1]), "timeout_ms": 60_000}
    body["topics"] = [{"name": topic.name, "partitions": partitions}]
    facts = [topic.has_transactions and "transactions", topic.has_deletions and "deleted records"]
    run.ask("ListOffsets", body, names.get(timestamp, "a time"), *facts, version=version)


def offset_for_leader_epoch(run):
    topic = run.topic()
    asked = {"partition": run.partition(topic), "current_leader_epoch": some_epoch(run)}
    asked["leader_epoch"] = run.pick([0, 0, 1])
    body = {"replica_id": -1, "topics": [{"topic": topic.name, "partitions": [asked]}]}
    run.ask("OffsetForLeaderEpoch", body, asked["leader_epoch"] and "a later epoch")


def delete_records(run):
    topic = run.topic()
    partition = run.partition(topic)
    offset = run.pick([-1, -5, *[some_offset(run, topic, partition)] * 6])
    topics = [{"name": topic.name, "partitions": [{"partition_index": partition, "offset": offset}]}]
    topic.has_deletions = True
    run.ask("DeleteRecords", {"topics": topics, "timeout_ms": 60_000}, *topic.facts_of(partition))


def describe_producers(run):
    topic = run.topic()
    topics = [{"name": topic.name, "partition_indexes": run.partitions(topic)}]
    run.ask("DescribeProducers", {"topics": topics}, topic.has_transactions and "transactions")


RECORD_STEPS = {produce: 6, produce_idempotently: 9, fetch: 6, list_offsets: 5, offset_for_leader_epoch: 1}
RECORD_STEPS |= {delete_records: 1, describe_producers: 1, produce_to_several: 2, fetch_in_a_session: 1}
