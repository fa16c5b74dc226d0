"""No Kafka client knows conditional appends. Each must still report a conflict, and never call that record delivered.

A client could retry the refused batch for ever. It could also take the acknowledgement of a later batch for that of
all earlier ones. So each record here has a batch of its own, and the client sends several without waiting.
"""

import itertools
import time

import pytest

from system.clients.features import Feature
from system.clients.proxy import Api, Fate, Proxy
from system.harness.kafka import send
from system.harness.processes import until

HEADER = "tidelog-expected-offset"
# Two such values exceed the batches of the driver for franz-go.
VALUE_BYTES = 600
# Below the time after which clients give up their retries. It includes the start of a producer.
CONFLICT_SECONDS_MAX = 30


class Writer:
    """A producer for a new topic, and all that it has reported."""

    def __init__(self, run, is_idempotent, servers=None):
        self.run = run
        self.topic = f"{run.topic}-{'idempotent' if is_idempotent else 'plain'}"
        self.is_idempotent = is_idempotent
        self.numbers = itertools.count()
        # The expected offset and the outcome of each value.
        self.reports = {}

        run.cluster.create(self.topic, "--set", "conditional.append.enable=true")
        self.driver = run.driver(servers) if servers else run.client
        self.renew()

    def renew(self):
        self.driver.new_producer(idempotent=self.is_idempotent)

    def append(self, *offsets):
        """Sends a record for each expected offset, or without a condition for `None`. Returns their outcomes."""
        values = [f"{next(self.numbers):0{VALUE_BYTES}}" for _ in offsets]
        headers = [[] if offset is None else [[HEADER, str(offset)]] for offset in offsets]
        outcomes = self.driver.append(topic=self.topic, records=[["key", *fields] for fields in zip(values, headers)])
        print(f"{self.topic} {offsets}: {outcomes}")
        self.reports |= zip(values, zip(offsets, outcomes, strict=True))
        return outcomes

    def stored(self):
        return self.run.cluster.values(self.topic)

    def compare_with_log(self):
        """The log has exactly the delivered records, each at its reported offset. Returns its end."""
        delivered = {}
        for value, (expected, outcome) in self.reports.items():
            if "offset" in outcome:
                assert expected in (None, outcome["offset"]), f"record {int(value)} has not got its offset"
                delivered[int(value)] = outcome["offset"]
        assert {int(value): offset for offset, value in enumerate(self.stored())} == delivered
        return len(delivered)


def writers(run, servers=None):
    """One without idempotence, and then one with it."""
    yield Writer(run, False, servers)
    if run.has(Feature.IDEMPOTENCE):
        yield Writer(run, True, servers)


@pytest.mark.quick
def test_conflict(run):
    """A record gets its offset. One that is too early or too late meets a conflict, and the producer may go on."""
    for writer in writers(run):
        assert writer.append(0) == [{"offset": 0}]
        for end, wrong in [(1, 0), (2, 9)]:
            started = time.monotonic()
            [outcome] = writer.append(wrong)
            assert "conflict" in outcome and time.monotonic() - started < CONFLICT_SECONDS_MAX

            [outcome] = writer.append(end)
            if writer.is_idempotent and not run.has(Feature.SEQUENCE_AFTER_CONFLICT):
                assert "offset" not in outcome, "the client can now go on: change its features and the book"
                writer.renew()
                [outcome] = writer.append(end)
            assert outcome == {"offset": end}
        writer.compare_with_log()


@pytest.mark.quick
def test_pipelined_conflicts(run):
    """Further batches follow a refused one at once. The refused one is the first of its producer, or a later one."""
    for writer in writers(run):
        assert "conflict" in writer.append(9, None, None)[0]
        end = writer.compare_with_log()

        writer.renew()
        assert writer.append(end) == [{"offset": end}]
        # kafkajs may change the order, and some clients fail all records behind a refused one.
        outcomes = writer.append(end + 1, end, end + 2, None, end, None)
        assert "conflict" in outcomes[1] and any("offset" in outcome for outcome in outcomes)
        writer.compare_with_log()


def test_lost_answers_to_conditions(run):
    """The client retries a batch whose answer was lost. Only idempotence tells its own record from that of a rival."""
    proxy = run.sandbox.own(Proxy(run.cluster.servers))
    for writer in writers(run, proxy.servers):
        assert writer.append(0) == [{"offset": 0}]
        proxy.disturb(Api.PRODUCE, Fate.LOSE_ANSWER, 1)
        [outcome] = writer.append(1)
        assert proxy.count == 0, "no answer was lost"
        assert len(writer.stored()) == 2
        if not writer.is_idempotent:
            assert "offset" not in outcome
            continue

        assert outcome == {"offset": 1}
        proxy.disturb(Api.PRODUCE, Fate.LOSE_ANSWER, 1)
        assert "offset" not in writer.append(0, None, None)[0]
        writer.compare_with_log()


@pytest.mark.quick
def test_a_conflict_with_acks_0_loses_no_other_record(shared_cluster):
    """Regression: the conflict closed the connection, and librdkafka had already sent further records on it."""
    topic = "conditions-without-answers"
    shared_cluster.create(topic, "--set", "conditional.append.enable=true")
    producer = shared_cluster.kafka.producer({"acks": 0, "batch.num.messages": 1}, is_idempotent=False)
    refused = {"value": "refused", "headers": {HEADER: "9"}}
    plain = [str(number) for number in range(20)]

    send(producer, [refused, *plain], topic=topic)
    until("the last record", lambda: shared_cluster.values(topic)[-1:] == plain[-1:])
    assert shared_cluster.values(topic) == plain
