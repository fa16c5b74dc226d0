"""What clients and operators can do with a mirrored channel."""

import json
import urllib.error

import pytest
from confluent_kafka import KafkaError, TopicPartition

from system.harness.kafka import send
from system.harness.network import request
from system.harness.processes import SECONDS_MAX, until
from system.mirror.sites import numbered

FIRST = numbered("first", 5)


def test_only_the_source_changes_a_copy(source, target):
    source.create("orders")
    source.write("orders", FIRST)
    producer = source.open_transaction("orders", "open")
    target.follow("old", source, topics="orders*")
    [copied] = until("the open transaction", target.copied_transactions)

    with pytest.raises(AssertionError, match="NOT_ENOUGH_REPLICAS"):
        send(target.kafka.producer({"retries": 0}, is_idempotent=False), ["early"], topic="orders")
    with pytest.raises(urllib.error.HTTPError) as refusal:
        request(f"http://{target.admin[0]}/v1/channels/orders/batch", {"records": [{"value": "early"}]})
    assert refusal.value.code == 503 and b"mirror `old`" in refusal.value.read()
    for command in [
        "channel trim orders --to 2",
        "channel purge orders",
        "channel delete orders",
        "channel create orders-2",
        "channel configure orders --partitions 2",
        "channel configure orders --set retention.ms=1",
        f"transaction abort --channel orders --partition 0 --producer {copied['producer']}",
    ]:
        target.refuses("mirror `old`", *command.split())
    asked = target.kafka.producer().list_topics("orders-2", SECONDS_MAX).topics["orders-2"]
    assert asked.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART, "a client waits for the mirror to create it"
    target.run("channel", "configure", "orders", "--set", "local.retention.ms=1d")

    source.run("channel", "configure", "orders", "--read-only")
    producer.commit_transaction(SECONDS_MAX)
    source.run("channel", "trim", "orders", "--to", 2)
    target.gets("orders", dict(enumerate([*FIRST[2:], "open"], 2)))

    target.run("mirror", "delete", "old")
    target.refuses("E2581", "produce", "orders", given="early\n")
    target.refuses("single channels", "channel", "configure", "orders*", "--read-only")
    target.run("channel", "configure", "orders", "--writable")
    target.run("produce", "orders", given="mine\n")
    target.delete("orders")


def take(site, count):
    """The offsets of the jobs that a worker gets and accepts."""
    queue = f"http://{site.admin[0]}/v1/share-groups/workers/channels/jobs"
    jobs = json.load(request(f"{queue}/take?count={count}&wait_ms=1000", method="POST"))["jobs"]
    if jobs:
        request(f"{queue}/acknowledge", {"receipts": [job["receipt"] for job in jobs]})
    return [job["record"]["offset"] for job in jobs]


def test_consumers_workers_and_retention_wait_for_the_source(source, target):
    short = ["--set", "retention.ms=15s"]
    source.create("logs", *short)
    source.create("jobs")
    request(f"http://{source.admin[0]}/v1/share-groups/workers/channels/jobs", method="PUT")
    source.write("jobs", FIRST)
    assert take(source, 2) == [0, 1]
    target.follow("old", source, topics="logs,jobs")

    def starts():
        return [one["start"] for one in target.report("group", "describe", "workers").get("partitions", [])]

    until("the copied queue", lambda: starts() == [2])
    source.write("logs", FIRST)
    target.gets("logs", dict(enumerate(FIRST)))
    target.run("mirror", "pause", "old")
    target.create("witness", *short)
    target.write("witness", FIRST)

    # This consumer has read more at the source than the copy has.
    source.write("jobs", ["read", "unread"])
    epoch = source.kafka.read("jobs")[-1].leader_epoch()
    consumer = target.own(target.kafka.consumer("ahead", {"auto.offset.reset": "error"}))
    consumer.assign([TopicPartition("jobs", 0, 6, leader_epoch=epoch)])
    until("retention", lambda: not target.stored("witness"), pause_max=1)
    assert target.stored("logs") == dict(enumerate(FIRST))
    assert consumer.poll(0) is None and take(target, 10) == []

    target.run("mirror", "failover", "old", "--topics", "logs", "--accept-loss")
    target.gets("logs", {})
    target.run("mirror", "resume", "old")
    assert consumer.poll(SECONDS_MAX).value() == b"unread"
    target.run("mirror", "failover", "old", "--accept-loss")
    target.write("jobs", ["new"])
    taken = []
    until("all jobs", lambda: taken.extend(take(target, 10)) or len(taken) == 6)
    assert taken == [2, 3, 4, 5, 6, 1_000_007]


def test_workers_and_consumers_continue_at_their_records_after_copy_tail(source, target):
    source.create("jobs")
    request(f"http://{source.admin[0]}/v1/share-groups/workers/channels/jobs", method="PUT")
    source.write("jobs", FIRST)
    assert take(source, 5) == [0, 1, 2, 3, 4]
    target.follow("old", source, topics="jobs")
    checks = {check["subject"]: check["compared"] for check in target.json("mirror", "verify", "old")["checks"]}
    assert checks["groups"] == 1
    target.run("mirror", "failover", "old", "--accept-loss")
    target.write("jobs", ["done", "waiting"])
    [done] = until("a job", lambda: take(target, 1))
    with target.kafka.consumer("billing") as consumer:
        consumer.commit(offsets=[TopicPartition("jobs", 0, done + 1)], asynchronous=False)
    target.run("channel", "configure", "jobs", "--read-only")

    for _ in range(2):
        target.insists("mirror", "copy-tail", "old", "--to", "old")

    assert source.stored("jobs") == dict(enumerate([*FIRST, "done", "waiting"]))
    assert (take(source, 10), source.committed("billing", "jobs")) == ([6], 6)
