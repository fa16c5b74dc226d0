"""Does the least work that evenly spaced durable records need. Prints their p50 and p99 in ms.

Usage: python3 benches/paced_syncs.py DIR [--rate N] [--seconds S] [--no-sync]

One thread sleeps until a record of 1 KiB is due. It writes all due records into an allocated file, and syncs that. The latency
of a record begins when it is due. Run this beside a load to see which delays come from the machine and not from a node.
"""

import argparse
import os
import pathlib
import statistics
import tempfile
import time

RECORD = os.urandom(1_024)


def latencies(file, rate, records, syncs):
    """Returns the seconds that each record has waited."""
    start, waited = time.monotonic(), []
    while len(waited) < records:
        first = len(waited)
        time.sleep(max(0, start + first / rate - time.monotonic()))
        due = range(first, min(records, max(first, int((time.monotonic() - start) * rate)) + 1))
        os.pwrite(file, RECORD * len(due), first * len(RECORD))
        if syncs:
            os.fdatasync(file)
        done = time.monotonic()
        waited.extend(done - (start + record / rate) for record in due)
    return waited


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("dir", type=pathlib.Path)
    parser.add_argument("--rate", type=int, default=1_000, help="records per second")
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--no-sync", action="store_true", help="measure only the wait for a processor")
    options = parser.parse_args()
    records = options.rate * options.seconds
    with tempfile.TemporaryFile(dir=options.dir, buffering=0) as file:
        for _ in range(records):
            file.write(RECORD)
        os.fsync(file.fileno())
        percentiles = statistics.quantiles(latencies(file.fileno(), options.rate, records, not options.no_sync), n=100)
    print(f"{percentiles[49] * 1e3:.1f} {percentiles[98] * 1e3:.1f}")


main()
