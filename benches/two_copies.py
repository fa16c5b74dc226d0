"""Does the disk work of nodes under large batches, and nothing else. Prints the rate in records of 1 KiB per second.

Usage: python3 benches/two_copies.py DIR [--nodes N] [--seconds S] [--copies 1|2] [--records N]

In each round, a node appends a batch to each of four segments. It writes the same batches to its raft log, and syncs
that. Another thread syncs the segments after each 64 MiB, as a checkpoint does. With `--copies 1`, the segments are
synced in each round, and the raft log gets only references. The rate is that of the slowest node.
"""

import argparse
import concurrent.futures
import os
import pathlib
import tempfile
import time

PARTITIONS = 4
REFERENCE = bytes(100)
RECORDS_OF_A_CHECKPOINT = 64_000
# The raft log uses its files again, so most of its writes allocate nothing.
RAFT_LOG_BYTES = 256 << 20


def sync_all(files):
    for file in files:
        os.fdatasync(file)


def node(folder, seconds, copies, records):
    """Returns the records per second of one node."""
    folder.mkdir()
    raft_log, *segments = (os.open(folder / str(name), os.O_WRONLY | os.O_CREAT) for name in range(1 + PARTITIONS))
    batch = os.urandom(records * 1_024)
    entries = (batch if copies == 2 else REFERENCE) * PARTITIONS
    start, rounds = time.monotonic(), 0
    with concurrent.futures.ThreadPoolExecutor(1) as checkpointer:
        checkpoint = checkpointer.submit(sync_all, [])
        while time.monotonic() < start + seconds:
            for segment in segments:
                os.write(segment, batch)
            if copies == 1:
                sync_all(segments)
            os.pwrite(raft_log, entries, rounds * len(entries) % RAFT_LOG_BYTES)
            os.fdatasync(raft_log)
            rounds += 1
            if rounds * PARTITIONS * records % RECORDS_OF_A_CHECKPOINT < PARTITIONS * records:
                checkpoint.result()
                checkpoint = checkpointer.submit(sync_all, segments)
        return rounds * PARTITIONS * records / (time.monotonic() - start)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("dir", type=pathlib.Path)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--copies", type=int, choices=[1, 2], default=2)
    parser.add_argument("--records", type=int, default=1_000, help="of a batch; 16 are 64 in flight")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.dir) as folder, concurrent.futures.ThreadPoolExecutor(options.nodes) as nodes:
        folders = [pathlib.Path(folder, str(number)) for number in range(options.nodes)]
        print(round(min(nodes.map(lambda own: node(own, options.seconds, options.copies, options.records), folders))))


main()
