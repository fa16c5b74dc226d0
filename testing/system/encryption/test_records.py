"""Real clients write and read encrypted records on one node, and no file shows them."""

import base64
import os

import pytest
from confluent_kafka import TopicPartition

from system.harness.kafka import CODECS, send
from system.harness.network import get
from system.harness.processes import SECONDS_MAX, attempt, until

pytestmark = pytest.mark.quick

MARKER = b"a-marker-in-each-record"
# A multiple of the polynomial of CRC-32C, so flipping these bits keeps every checksum.
KEEPS_CRC = (0x1_05EC_76F1).to_bytes(5, "little")


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        keys = cluster.folder / "master.keys"
        keys.touch(0o600)
        keys.write_bytes(base64.encodebytes(os.urandom(32)))
        cluster.start_alone(kafka_listen="127.0.0.1:0", encryption_key_file=keys)
        cluster.run("keys", "enable")
        yield cluster


def marked(cluster):
    return attempt("grep", "-rlF", MARKER.decode(), cluster.data(0)).stdout.splitlines()


def test_each_protocol_gets_back_what_any_of_them_has_written(cluster):
    cluster.create("orders")
    for number, codec in enumerate(CODECS):
        records = [{"timestamp": 10 * number + later} for later in (1, 2)]
        producer = cluster.kafka.producer({"compression.type": codec, "linger.ms": 500})
        send(producer, records, topic="orders", key=MARKER, value=MARKER, headers={"h": MARKER})
    cluster.run("produce", "orders", given=MARKER.decode())
    get(f"http://{cluster.admin[0]}/v1/channels/orders/batch", body={"records": [{"value": MARKER.decode()}]})
    assert [record.value() for record in cluster.kafka.read("orders")] == [MARKER] * 12
    assert cluster.values("orders") == [MARKER.decode()] * 12
    assert len(cluster.values("orders", "--key", MARKER.decode())) == 10
    with cluster.kafka.consumer("unused") as consumer:
        assert consumer.offsets_for_times([TopicPartition("orders", 0, 22)], SECONDS_MAX)[0].offset == 5
    assert not marked(cluster)


@pytest.mark.parametrize("times", ["CreateTime", "LogAppendTime"])
def test_a_batch_of_exactly_16_mib_passes(cluster, times):
    cluster.create(times, "--set", f"max.message.bytes={16 << 20}", "--set", f"message.timestamp.type={times}")
    # The header of the batch has 61 bytes, and the framing of this record 13.
    value, producer = MARKER.ljust((16 << 20) - 74, b"."), cluster.kafka.producer({"message.max.bytes": 17 << 20})
    send(producer, [value], topic=times)
    with pytest.raises(AssertionError, match="TOO_LARGE"):
        send(producer, [value + b"."], topic=times)
    assert [record.value() == value for record in cluster.kafka.read(times)] == [True]
    assert not marked(cluster)


def test_neither_a_dead_letter_nor_the_output_of_its_worker_is_stored_plain(cluster):
    cluster.create("jobs")
    cluster.run("produce", "jobs", given=(MARKER * 100).decode())
    cluster.attempt("work", "jobs", "--group", "failing", "--until-empty", "--", "sh", "-c", "cat >&2; exit 65")
    assert MARKER.decode() in cluster.run("--json", "group", "dead-letters", "failing")
    assert not marked(cluster)


def test_consumers_wait_at_a_batch_with_a_wrong_tag(cluster):
    older, values = set(cluster.data(0).rglob("*.seg")), [b"before", bytes(200_000), b"after"]
    cluster.create("forged")
    producer = cluster.kafka.producer()
    for value in values:
        send(producer, [value], topic="forged")
    [segment] = set(cluster.data(0).rglob("*.seg")) - older

    def flip():
        with segment.open("r+b") as file:
            old = os.pread(file.fileno(), len(KEEPS_CRC), 1_000)
            os.pwrite(file.fileno(), bytes(one ^ other for one, other in zip(old, KEEPS_CRC)), 1_000)

    flip()
    with cluster.kafka.reader("forged", [0]) as reader:
        assert reader.poll(SECONDS_MAX).value() == b"before"
        until("the refusal of the next fetch", lambda: "E2602" in cluster.log(0))
        done = cluster.attempt("consume", "forged")
        assert done.returncode and "E2602" in done.stderr and "after" not in done.stdout, done.stderr
        assert cluster.attempt("health").returncode
        flip()
        assert [reader.poll(SECONDS_MAX).value() for _ in range(2)] == values[1:]
