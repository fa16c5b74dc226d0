"""A node answers "duplicate" to the retry of a batch, and to nothing else."""

import collections
import random

import pytest

from system.clients.features import Client, Feature
from system.clients.proxy import Api, Fate, Proxy
from system.harness import install
from system.harness.cluster import PARTITIONS
from system.harness.kafka import CODECS, compare
from system.harness.processes import until

# Release 1.62 numbers whole batches when it sends them. Release 1.60 numbers each record when it queues it.
SARAMAS = [Client("sarama", install.go, "sarama"), Client("sarama-1.60", install.go, "sarama", "old-sarama")]
BATCH_BYTES_MAX = 2_000
# After each election, so many further records are acknowledged.
RECORDS_PER_LEADER = 600


@pytest.mark.needs(Feature.IDEMPOTENCE)
def test_true_retries(run):
    """The answer to a batch of each codec is lost. The client's retry succeeds, and the log has the batch once."""
    run.cluster.create(run.topic)
    proxy = run.sandbox.own(Proxy(run.cluster.servers))
    driver, expected = run.driver(proxy.servers), []
    for codec in CODECS:
        records = [[f"{codec}-{number}", f"{number:0100}", [["name", "value"]]] for number in range(20)]
        proxy.disturb(Api.PRODUCE, Fate.LOSE_ANSWER, 1)
        driver.send(topic=run.topic, partition=0, codec=codec, records=records)
        assert proxy.count == 0, "no answer was lost"
        expected += records
    compare(run.read(), expected)


@pytest.mark.clients(SARAMAS)
@pytest.mark.kills
def test_refused_batches(run, client):
    """Regression: after a failed batch, sarama 1.60 gave other records an epoch and sequences that it had used. The
    node took them for a retry, so it acknowledged them and dropped them.

    The topic refuses every batch that has a large record, and each node is killed in turn.
    """
    cluster, rng = run.cluster, random.Random(1)
    cluster.create(run.topic, "--set", f"max.message.bytes={BATCH_BYTES_MAX}", partitions=PARTITIONS)
    padding = [" " * BATCH_BYTES_MAX if rng.random() < 0.1 else "" for _ in range(500)]
    plan = [[rng.randrange(PARTITIONS), f"{number}{pad}"] for number, pad in enumerate(padding)]
    run.client.stream(topic=run.topic, plan=plan, pause_ms=2)

    def wait_for_records():
        goal = run.client.delivered() + RECORDS_PER_LEADER
        until("more acknowledged records", lambda: run.client.delivered() >= goal)

    wait_for_records()
    for node in cluster.admin:
        cluster.restart(node, "--kill")
        wait_for_records()
    delivered, errors = run.client.finish()
    causes = collections.Counter(error.partition(": ")[2] for error in errors)
    print(f"{len(delivered)} records were acknowledged. The others: {causes}")
    assert any("too large" in cause for cause in causes), "no batch was refused"
    lost = set(delivered) - set(cluster.values(run.topic))
    assert not lost, f"{len(lost)} of {len(delivered)} acknowledged records are in no log"
    has_reused_sequences = any("failed the validation" in cause for cause in causes)
    assert has_reused_sequences == (client.name == "sarama-1.60"), "only that release sends other records as a retry"
