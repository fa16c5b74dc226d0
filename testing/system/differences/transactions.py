"""Steps of a transactional producer. `run` is the `Sequence`.

A producer uses either the old protocol or that of KIP-890, as real clients do. The versions of its requests say which.
"""

import dataclasses

from system.differences import groups, records
from system.differences.brokers import UNKNOWN

# The first version of each API that belongs to KIP-890.
NEW_FROM = {"Produce": 12, "TxnOffsetCommit": 5, "EndTxn": 5}


@dataclasses.dataclass
class Transaction:
    name: str
    is_new_protocol: bool
    producer: records.Producer | None = None
    # The partitions and groups of the open transaction.
    added: set = dataclasses.field(default_factory=set)
    # Its partitions that have no batch of it, each with its topic.
    empty: dict = dataclasses.field(default_factory=dict)
    has_aborted: bool = False
    has_refusals: bool = False
    has_lost_topic: bool = False

    def begin_epoch(self, answer):
        former = self.producer and self.producer.epoch
        self.producer = records.Producer(answer["producer_id"], answer["producer_epoch"], former_epoch=former)

    def version(self, run, api):
        return run.version(api, NEW_FROM[api]) if self.is_new_protocol else run.version(api, 0, NEW_FROM[api] - 1)

    def facts(self):
        protocol = "KIP-890" if self.is_new_protocol else "the old protocol"
        return [protocol, "an open transaction" if self.added else "no open transaction"]


def identity(run, chance=0.15):
    """The fields by which a request claims to come from the producer, and what is wrong with them."""
    producer = run.transaction.producer
    changes = {"": {}, "an unknown producer": {"producer_id": UNKNOWN["producer"]}}
    if producer.former_epoch is not None:
        changes["an old epoch"] = {"producer_epoch": producer.former_epoch}
    fact = run.fault(list(changes)[1:], chance)
    return {"producer_id": producer.id, "producer_epoch": producer.epoch} | changes[fact], fact


def with_producer(step):
    return lambda run: step(run) if run.transaction.producer else init(run)


def init(run):
    transaction = run.transaction
    body = {"transactional_id": transaction.name, "transaction_timeout_ms": 600_000}
    version = run.version("InitProducerId")
    fact = run.fault(["a bad timeout"], 0.1)
    if fact:
        body["transaction_timeout_ms"] = run.pick([0, 7_200_000])
    elif transaction.producer and version >= 3 and run.chance(0.4):
        fields, fact = identity(run, 0.3)
        body |= fields
        fact = fact or "its own epoch"
    fill_partitions(run)
    answer = run.ask("InitProducerId", body, fact, *transaction.facts(), version=version)
    if not run.errors(answer):
        transaction.begin_epoch(answer)
        note_end(run, is_abort=bool(transaction.added))
        if transaction.producer.former_epoch is not None and run.chance(0.5):
            # The producer that was just fenced may not know that yet.
            end(run, faults=1)


def fill_partitions(run):
    """A transaction with an empty partition ends its sequence, so most of them get a batch."""
    for (_, partition), topic in list(run.transaction.empty.items()):
        if run.chance(0.9):
            write(run, topic, partition, 0)


def note_end(run, is_abort):
    transaction = run.transaction
    transaction.has_aborted |= is_abort
    transaction.added.clear()
    for name, partition in transaction.empty:
        topics = [{"name": name, "partitions": [{"partition_index": partition, "timestamp": records.LATEST}]}]
        body = {"replica_id": -1, "topics": topics}
        run.ask("ListOffsets", body, "an ended transaction without a batch here", version=3, is_user=False)
    transaction.empty.clear()


def note_refusal(run):
    """With KIP-890, even a refused write may have added its partition or group."""
    transaction = run.transaction
    if transaction.is_new_protocol:
        body = {"transactional_ids": [transaction.name]}
        answer = run.ask("DescribeTransactions", body, "a refused write of KIP-890", is_user=False)
        for name, found in answer["transaction_states"][transaction.name]["topics"].items():
            for place in {(name, partition) for partition in found["partitions"]} - transaction.added:
                transaction.added.add(place)
                if name in run.topics:
                    transaction.empty[place] = run.topics[name]


def add_partition(run, topic, partition):
    transaction = run.transaction
    fields, fact = identity(run)
    fields |= {"transactional_id": transaction.name, "topics": [{"name": topic.name, "partitions": [partition]}]}
    body = {f"v3_and_below_{name}": value for name, value in fields.items()}
    if not run.errors(run.ask("AddPartitionsToTxn", body, fact, *transaction.facts(), *topic.facts_of(partition))):
        transaction.added.add((topic.name, partition))
        transaction.empty[topic.name, partition] = topic


def produce(run):
    transaction = run.transaction
    topic = run.topic()
    partition = run.partition(topic)
    if not transaction.is_new_protocol and (topic.name, partition) not in transaction.added and run.chance(0.9):
        add_partition(run, topic, partition)
    write(run, topic, partition, 0.15)


def write(run, topic, partition, faults):
    transaction = run.transaction
    place = (topic.name, partition)
    topic.has_transactions = True
    fields, fact = identity(run, faults)
    sent = transaction.producer.batches.get(place, [])
    batch = transaction.producer.next_batch(run, place) | fields | {"is_transactional": True}
    if not fact and sent and place in transaction.added:
        fact = run.fault(["a gap"], faults)
        batch["sequence"] += 3 if fact else 0
    facts = [fact, *transaction.facts(), transaction.has_aborted and "an earlier abort"]
    facts += [transaction.has_refusals and "an earlier refusal", place not in transaction.added and "not added"]
    options = {"version": transaction.version(run, "Produce"), "transactional_id": transaction.name}
    if records.send(run, topic, partition, batch, *facts, **options):
        transaction.producer.batches.setdefault(place, []).append(batch)
        transaction.added.add(place)
        transaction.empty.pop(place, None)
    else:
        transaction.has_refusals = True
        note_refusal(run)


def commit_offsets(run):
    transaction = run.transaction
    group = run.group
    names = {"transactional_id": transaction.name, "group_id": group.name}
    if not transaction.is_new_protocol and run.chance(0.9):
        fields, fact = identity(run)
        if not run.errors(run.ask("AddOffsetsToTxn", names | fields, fact, *transaction.facts())):
            transaction.added.add(group.name)
    fields, fact = identity(run)
    if group.members and not fact:
        member, fact = groups.identity(run, group)
        fields |= member
    topics, other = groups.some_offsets(run)
    body = names | fields | {"topics": topics}
    facts = [fact, other, *transaction.facts(), group.name not in transaction.added and "not added"]
    answer = run.ask("TxnOffsetCommit", body, *facts, version=transaction.version(run, "TxnOffsetCommit"))
    groups.note_commit(run, group, answer)
    if run.errors(answer):
        note_refusal(run)
    else:
        transaction.added.add(group.name)


def end(run, faults=0.15):
    transaction = run.transaction
    fill_partitions(run)
    fields, fact = identity(run, faults)
    body = {"transactional_id": transaction.name, "committed": run.chance(0.6), **fields}
    facts = [fact, *transaction.facts(), "a commit" if body["committed"] else "an abort"]
    answer = run.ask("EndTxn", body, *facts, version=transaction.version(run, "EndTxn"))
    if not run.errors(answer):
        if transaction.is_new_protocol and answer["producer_epoch"] != transaction.producer.epoch:
            transaction.begin_epoch(answer)
        # A repetition of the last end leaves the open transaction alone.
        if not fact:
            note_end(run, is_abort=not body["committed"])


def describe(run):
    name = f"{run.prefix}no-transaction" if run.chance(0.15) else run.transaction.name
    run.ask("DescribeTransactions", {"transactional_ids": [name]}, *run.transaction.facts())


def list_transactions(run):
    states = run.pick([[], [], ["Ongoing"], ["Empty", "CompleteCommit", "CompleteAbort"], ["Sleeping"]])
    producers = [run.transaction.producer.id] if run.transaction.producer and run.chance(0.3) else []
    run.ask("ListTransactions", {"state_filters": states, "producer_id_filters": producers}, *run.transaction.facts())


TRANSACTION_STEPS = {with_producer(produce): 8, with_producer(commit_offsets): 3, with_producer(end): 5, init: 1}
TRANSACTION_STEPS |= {describe: 2, list_transactions: 1, records.fetch: 4, records.list_offsets: 2}
TRANSACTION_STEPS |= {records.describe_producers: 1, groups.fetch_offsets: 2}
