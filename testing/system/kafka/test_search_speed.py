"""Compares the search for one key with `kcat | grep`, on one node with 64 partitions.

Measure release builds, on a machine that does nothing else.
"""

import os
import random
import shlex
import subprocess
import time

from system.harness.pairs import alternate, median_ratio
from system.harness.processes import SECONDS_MAX

PARTITIONS, VALUE_BYTES, TARGET = 64, 1_024, 3


def fill(cluster, count):
    """Each record has a key of its own, and random text as its value."""
    failed, chance = [], random.Random(1)
    settings = {
        "linger.ms": 100,
        "enable.idempotence": True,
        "delivery.report.only.error": True,
        "on_delivery": lambda error, _: failed.append(error),
    }
    producer = cluster.kafka.producer(settings)
    for number in range(count):
        producer.produce("orders", chance.randbytes(VALUE_BYTES // 2).hex(), f"order-{number:09}")
        if number % 20_000 == 0 or number == count - 1:
            assert producer.flush(SECONDS_MAX) == 0 and not failed, failed[:3]
    os.sync()


def test_one_key_is_found_faster_than_with_kcat_and_grep(cluster, option):
    count = option("--mebibytes", 2_048) * 2**20 // VALUE_BYTES
    cluster.start(nodes=1).create("orders", partitions=PARTITIONS)
    fill(cluster, count)
    key = f"order-{count // 2:09}"

    def rate(command):
        start = time.monotonic()
        printed = subprocess.run(command, shell=True, check=True, capture_output=True, text=True).stdout
        assert len(printed.splitlines()) == 1 and key in printed, printed[:500]
        return count / (time.monotonic() - start)

    search = shlex.join(cluster.line("consume", "orders", "--json", "--key", key))
    # By default, kcat pauses for a second whenever its queue is full, and waits at the end of the partitions.
    tuned = "-X fetch.wait.max.ms=10 -X queued.min.messages=1000000 -X queued.max.messages.kbytes=1048576"
    kcat = f"kcat -b {cluster.servers} -C -t orders -e -q -K , {tuned} | LC_ALL=C grep -F {key},"
    pairs = alternate(lambda: rate(search), lambda: rate(kcat), option("--rounds", 5))
    assert median_ratio("tidelog consume --key / kcat | grep", pairs) >= TARGET
