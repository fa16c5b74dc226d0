#!/usr/bin/env bash
# librdkafka 2.16.0 (confluent-kafka): an idempotent producer has one batch of a partition in flight, not five.
#
# Guess:  with `max.in.flight=5`, idempotence changes nothing about pipelining. Ten batches take about two round trips,
#         and the producer sleeps while it waits.
# Result: with 100 records in a batch, ten batches take ten round trips, and the waiting producer uses most of a
#         processor. Without idempotence, or with one record in a batch, they take under three.
# Reason: the limit of five seems to count records instead of batches.
# Hits:   a partition gets one batch for each round trip, so the latency of an append limits the throughput. In a
#         benchmark on one machine, the producers also take the processors from the broker.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install --quiet --disable-pip-version-check confluent-kafka==2.16.0
"$folder/bin/python" - <<'PYTHON'
import time

import confluent_kafka

ROUND_TRIP_MS = 400


def send_ten_batches(is_idempotent, records):
    """Returns the round trips that they take, and the share of a processor that the producer uses meanwhile."""
    # The library brings a broker for tests.
    broker = {"test.mock.num.brokers": 1, "test.mock.broker.rtt": ROUND_TRIP_MS, "log_level": 0}
    producer = confluent_kafka.Producer(
        broker | {"enable.idempotence": is_idempotent, "max.in.flight": 5, "batch.num.messages": records}
    )
    producer.produce("orders", b"x", partition=0)
    assert producer.flush(30) == 0
    begun, used = time.monotonic(), time.process_time()
    for _ in range(10):
        for _ in range(records):
            producer.produce("orders", b"x", partition=0)
        time.sleep(0.02)
    assert producer.flush(30) == 0
    took = time.monotonic() - begun
    trips, busy = took * 1_000 / ROUND_TRIP_MS, (time.process_time() - used) / took
    print(f"idempotent {is_idempotent}, {records} in a batch: {trips:.1f} round trips, {busy:.0%} of a processor")
    return trips, busy


print("librdkafka", confluent_kafka.libversion()[0])
plain, single, full = send_ten_batches(False, 100), send_ten_batches(True, 1), send_ten_batches(True, 100)
assert plain[0] < 4 and plain[1] < 0.1 and single[0] < 4, "batches are no longer pipelined"
assert full[0] > 9, "an idempotent producer now has several large batches in flight"
assert full[1] > 0.3, "it now sleeps while it waits"
PYTHON
