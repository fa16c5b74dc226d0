"""The scenarios of transactions. `history` has their applications and their checks."""

import itertools

import pytest

from system.clients.features import Feature
from system.clients.history import History, Processor, Writer, subscribe
from system.clients.proxy import Api, Fate, Proxy
from system.clients.run import Sent
from system.harness.cluster import PARTITIONS
from system.harness.driver import ClientError
from system.harness.processes import during, until

pytestmark = pytest.mark.needs(Feature.TRANSACTIONS)

SHORT_TIMEOUT_MS = 5_000
# Behind the proxy, a send fails after this time.
SHORT_SEND_MS = 3_000
# Longer than a node lets a request for stable offsets wait.
UNSTABLE_SECONDS = 4


@pytest.fixture
def history(run):
    return History(run)


def test_commit(history):
    """The records of a transaction appear with its commit, and an open transaction holds later records back."""
    first, second = Writer(history, "first"), Writer(history, "second")
    before = first.complete(first.commit)
    first.open()
    behind = second.complete(second.commit)
    assert sorted(history.read_to(before)) == before.values, "the reader has passed an open transaction"
    first.commit()
    history.verify(behind)


@pytest.mark.quick
def test_abort(history):
    """Aborted transactions overlap each other and a committed one. Their records never appear."""
    first, second = Writer(history, "first"), Writer(history, "second")
    first.open()
    second.complete(second.abort)
    second.complete(second.commit)
    second.open()
    first.abort()
    second.abort()
    history.verify(first.complete(first.commit))


def test_zombie(history):
    """A new producer takes over an id. The former one can neither commit nor write."""
    first = Writer(history, "shared")
    fenced = first.open()
    second = Writer(history, "shared")
    second.complete(second.commit)
    with pytest.raises(ClientError):
        first.driver.commit()
    second.begin()
    second.write([0])
    first.start()
    first.complete(first.commit)
    with pytest.raises(ClientError):
        second.write([1])
    assert not set(fenced.values) & set(history.verify(first.complete(first.commit)))


def test_timeout(history):
    """A producer stalls. Its transaction is aborted, readers continue, and its commit fails."""
    other = Writer(history, "other")
    stalled = Writer(history, "stalled", timeout_ms=SHORT_TIMEOUT_MS, send_ms=SHORT_TIMEOUT_MS)
    stalled.open()
    history.read_to(other.complete(other.commit))
    with pytest.raises(ClientError):
        stalled.driver.commit()
    history.verify(other.complete(other.commit))


@pytest.mark.needs(Feature.TRANSACTION_OFFSETS)
def test_process(run, history):
    """Read-process-write. The application commits, aborts and crashes, and each input has one output."""
    sent = inputs(run)
    first = Processor(history, "shared", sent.topic)
    until("the first has inputs", first.take)
    first.complete(first.commit)
    first.complete(first.abort)
    first.start()
    until("the first has inputs again", first.take)
    first.complete(first.commit)
    first.open()
    first.driver.close()
    Processor(history, "shared", sent.topic).finish(sent)


@pytest.mark.needs(Feature.STABLE_OFFSETS, Feature.EARLY_OFFSETS)
def test_handover(run, history):
    """Partitions move while their offsets are in an open transaction. The next member waits for its outcome."""
    sent = inputs(run)
    first = Processor(history, "first", sent.topic)
    until("the first has inputs", first.take)
    first.open()
    # Its consumer leaves the group, and its producer stays.
    subscribe(first.driver, f"{run.group}-other", sent.topic)
    second = Processor(history, "second", sent.topic)
    for _ in during(UNSTABLE_SECONDS):
        assert not set(first.taken) & set(second.take()), "the next member has read the records again"
    first.commit()
    second.finish(sent)


@pytest.mark.needs(Feature.REPEATED_TRANSACTIONS)
def test_late(run, history):
    """Requests arrive during the next transaction. No aborted read, lost write or torn transaction follows."""
    proxy = run.sandbox.own(Proxy(run.cluster.servers))
    writer = Writer(history, "late", servers=proxy.servers, send_ms=SHORT_SEND_MS)
    for anomaly in ANOMALIES:
        writer.commit_one()
        anomaly(writer, proxy)
    assert all(proxy.late.values()), f"the proxy has delivered too little late: {proxy.late}"
    history.verify(writer.commit_one())


@pytest.mark.needs(Feature.TRANSACTION_OFFSETS)
@pytest.mark.kills
def test_late_failover(run, history):
    """Read-process-write with such requests, while each node is killed."""
    sent, proxy = inputs(run, 50), run.sandbox.own(Proxy(run.cluster.servers))
    processor = Processor(history, "late", sent.topic, servers=proxy.servers, send_ms=SHORT_SEND_MS)
    until("the processor has inputs", processor.take)
    processor.commit_one()
    with run.cluster.killing_each() as killing:
        for count, anomaly in enumerate(itertools.cycle(ANOMALIES)):
            if killing.done() and count >= len(ANOMALIES):
                break
            anomaly(processor, proxy)
            processor.attempt(processor.commit)
    processor.finish(sent)


def late_commit(writer, proxy):
    """A commit arrives in the middle of the next transaction, which is aborted."""
    proxy.disturb(Api.END_TXN, Fate.HOLD, 1)
    writer.attempt(writer.commit)
    writer.attempt(writer.abort, between=proxy.release)


def late_abort(writer, proxy):
    """An abort arrives in the middle of the next transaction, which is committed."""
    proxy.disturb(Api.END_TXN, Fate.HOLD, 1)
    writer.attempt(writer.abort)
    writer.attempt(writer.commit, between=proxy.release)


def late_batch(writer, proxy):
    """A send fails, and the application aborts. The batch arrives just before the first one of the next transaction."""
    proxy.disturb(Api.PRODUCE, Fate.HOLD)
    writer.attempt(writer.abort, after_failure=proxy.calm)
    proxy.calm()
    proxy.release_before(Api.PRODUCE)
    writer.attempt(writer.commit)


def lost_answer(writer, proxy):
    """A batch is stored, but its send fails. Some clients use its sequence number again after the abort."""
    proxy.disturb(Api.PRODUCE, Fate.LOSE_ANSWER)
    writer.attempt(writer.abort, after_failure=proxy.calm)
    proxy.calm()
    writer.attempt(writer.commit)


def inputs(run, count=10):
    """Fills another topic with `count` records in each partition."""
    run.cluster.create(f"{run.topic}-in", partitions=PARTITIONS)
    return Sent(run, count, topic=f"{run.topic}-in")


ANOMALIES = [late_commit, late_abort, late_batch, lost_answer]
