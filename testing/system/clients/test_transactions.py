"""The scenarios of transactions. `history` has their applications and their checks."""

import itertools
import time

from access import error_of
from features import Feature
from history import History, Processor, Writer, subscribe
from proxy import Api, Fate, Proxy
from scenarios import Sent, until

SHORT_TIMEOUT_MS = 5_000
# Behind the proxy, a send fails after this time.
SHORT_SEND_MS = 3_000
# Longer than a node lets a request for stable offsets wait.
UNSTABLE_SECONDS = 4


def commit(run):
    """The records of a transaction appear with its commit, and an open transaction holds later records back."""
    history = history_of(run)
    first, second = Writer(history, "first"), Writer(history, "second")
    before = first.complete(first.commit)
    first.open()
    behind = second.complete(second.commit)
    assert sorted(history.read_to(before)) == before.values, "the reader has passed an open transaction"
    first.commit()
    history.verify(behind)


def abort(run):
    """Aborted transactions overlap each other and a committed one. Their records never appear."""
    history = history_of(run)
    first, second = Writer(history, "first"), Writer(history, "second")
    first.open()
    second.complete(second.abort)
    second.complete(second.commit)
    second.open()
    first.abort()
    second.abort()
    history.verify(first.complete(first.commit))


def zombie(run):
    """A new producer takes over an id. The former one can neither commit nor write."""
    history = history_of(run)
    first = Writer(history, "shared")
    fenced = first.open()
    second = Writer(history, "shared")
    second.complete(second.commit)
    error_of(first.driver.commit)
    second.begin()
    second.write([0])
    first.start()
    first.complete(first.commit)
    error_of(second.write, partitions=[1])
    assert not set(fenced.values) & set(history.verify(first.complete(first.commit)))


def timeout(run):
    """A producer stalls. Its transaction is aborted, readers continue, and its commit fails."""
    history = history_of(run)
    other = Writer(history, "other")
    stalled = Writer(history, "stalled", timeout_ms=SHORT_TIMEOUT_MS, send_ms=SHORT_TIMEOUT_MS)
    stalled.open()
    history.read_to(other.complete(other.commit))
    error_of(stalled.driver.commit)
    history.verify(other.complete(other.commit))


def process(run):
    """Read-process-write. The application commits, aborts and crashes, and each input has one output."""
    history, sent = history_of(run, Feature.TRANSACTION_OFFSETS), inputs(run)
    first = Processor(history, "shared", sent.topic)
    until("the first has inputs", first.take)
    first.complete(first.commit)
    first.complete(first.abort)
    first.start()
    until("the first has inputs again", first.take)
    first.complete(first.commit)
    first.open()
    first.driver.kill()
    Processor(history, "shared", sent.topic).finish(sent)


def handover(run):
    """Partitions move while their offsets are in an open transaction. The next member waits for its outcome."""
    history, sent = history_of(run, Feature.STABLE_OFFSETS), inputs(run)
    first = Processor(history, "first", sent.topic)
    until("the first has inputs", first.take)
    first.open()
    # Its consumer leaves the group, and its producer stays.
    subscribe(first.driver, f"{run.group}-other", sent.topic)
    second = Processor(history, "second", sent.topic)
    end = time.monotonic() + UNSTABLE_SECONDS
    while time.monotonic() < end:
        assert not set(first.taken) & set(second.take()), "the next member has read the records again"
    first.commit()
    second.finish(sent)


def late(run):
    """Requests arrive during the next transaction. No aborted read, lost write or torn transaction follows."""
    history = history_of(run, Feature.REPEATED_TRANSACTIONS)
    with Proxy(run.cluster.servers) as proxy:
        writer = Writer(history, "late", servers=proxy.servers, send_ms=SHORT_SEND_MS)
        for anomaly in ANOMALIES:
            writer.commit_one()
            anomaly(writer, proxy)
        assert all(proxy.late.values()), f"the proxy has delivered too little late: {proxy.late}"
        history.verify(writer.commit_one())


def late_failover(run):
    """Read-process-write with such requests, while each node is killed."""
    history, sent = history_of(run, Feature.TRANSACTION_OFFSETS), inputs(run, 50)
    with Proxy(run.cluster.servers) as proxy:
        processor = Processor(history, "late", sent.topic, servers=proxy.servers, send_ms=SHORT_SEND_MS)
        until("the processor has inputs", processor.take)
        processor.commit_one()
        run.is_under_way.set()
        for count, anomaly in enumerate(itertools.cycle(ANOMALIES)):
            if run.is_over.is_set() and count >= len(ANOMALIES):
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


def history_of(run, *features):
    for feature in (Feature.TRANSACTIONS, *features):
        run.needs(feature)
    return History(run)


def inputs(run, count=10):
    """Fills another topic with `count` records in each partition."""
    sent = Sent(run)
    sent.topic = f"{run.topic}-in"
    run.cluster.create(sent.topic)
    sent.more(count)
    return sent


ANOMALIES = [late_commit, late_abort, late_batch, lost_answer]
# The gate has time only for these.
QUICK = [abort]
# Every node is killed while these run.
DISTURBED = [late_failover]
ALL = [commit, abort, zombie, timeout, process, handover, late, *DISTURBED]
