"""Measures the share of a node's processor time that only one thread at a time can spend.

1. Three nodes take a load of `tidelog bench kafka`. Each applies with two threads.
2. `perf` samples the stacks of all of them, also while they are in the kernel. A thread that waits gives no sample.
3. The innermost known function decides the part of a sample. Names of threads cannot, because the raft core and apply
   run on any thread that brings them work.
4. Only the time in which the log writers are busy counts. That leaves out the creation and the deletion of the topic.

An unknown stack counts as serial. So do the groups that apply has not passed to its pool.
"""

import collections
import json

import pytest

from system.harness.processes import run

CORE, WRITER, APPLY, DISK = "raft core", "log writer", "apply, serial", "checkpointer, log reader"
RECEIVING, UNKNOWN = "receiving from nodes", "unknown"
POOL, PEERS, TASKS = PARALLEL = "apply, in the pool", "connections to nodes", "clients and other tasks"
# A piece of a function's name, and its part.
FUNCTIONS = {
    "raft_thread::EffectExecutor": CORE,
    "Applier>::write_ahead": WRITER,
    "apply_thread::ApplyThread as": APPLY,
    "pool::run_job": POOL,
    "quinn::endpoint::EndpointDriver": RECEIVING,
    "quinn::connection::ConnectionDriver": PEERS,
}
# For the other stacks.
THREADS = dict.fromkeys(["checkpointer", "log-reader"], DISK)
THREADS |= {"raft": CORE, "log-writer": WRITER, "apply": APPLY, "apply-pool": POOL}
# A stack with one of these is deep enough to show that it has none of `FUNCTIONS`.
OF_TASKS = ["tokio::runtime::", "tidelog_kafka::", "tidelog_server::", "tidelog_broker::"]
UNKNOWN_MAX = 0.1
SAMPLES_MIN = 300
RECORD = "perf record --event=cpu-clock --freq=397 --call-graph=dwarf,32768 --mmap-pages=32M --no-buildid"


def time_and_part(sample):
    head, *frames = sample.splitlines()
    thread, time = head.strip(" :").rsplit(maxsplit=1)
    other = THREADS.get(thread, TASKS if any(name in sample for name in OF_TASKS) else UNKNOWN)
    return float(time), next((part for frame in frames for name, part in FUNCTIONS.items() if name in frame), other)


def profile(cluster, load, seconds):
    """Returns the part of each sample under the load, and its records per second."""
    pids, file = ",".join(str(cluster.pid(node)) for node in cluster.admin), cluster.folder / f"{load}.data"
    flags = f"--loads {load} --seconds {seconds} --rounds 1 --warm-up-seconds 0 --pause-seconds 0 --json".split()
    bench = [cluster.programs / "tidelog", "bench", "kafka", "--servers", cluster.servers, *flags]
    report = run(*RECORD.split(), f"--output={file}", f"--pid={pids}", "--", *bench, env=cluster.variables)
    rate = json.loads(report)["rounds"][0]["records_per_s"]
    assert rate, report
    text = run("perf", "script", f"--input={file}", "--fields=comm,time,ip,sym", "--no-inline")
    assert "vfs_" in text, "the samples lack the kernel: run this as root"
    samples = [time_and_part(sample) for sample in text.strip().split("\n\n")]
    writes = sorted(time for time, part in samples if part == WRITER)
    first, last = writes[len(writes) // 10], writes[-1 - len(writes) // 10]
    return [part for time, part in samples if first <= time <= last], rate


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        # The benchmark fails if a leader moves.
        patient = {"raft.election_ticks_min": 80, "raft.election_ticks_max": 120}
        cluster.start(settings={"raft.apply_threads": 2} | patient)
        # The first topic that names its replicas gets new groups, whose leaders then move.
        cluster.run("channel", "create", "first", "--replicas", "3", "--partitions", "12")
        cluster.run("cluster", "rebalance", "--wait")
        cluster.settle().run("cluster", "rebalance", "--pause")
        yield cluster


@pytest.mark.parametrize("load", ["services", "keyed", "spread", "large"])
def test_the_serial_share(cluster, option, load):
    parts, rate = profile(cluster, load, int(option("--seconds", 4)))
    shares = {part: count / len(parts) for part, count in collections.Counter(parts).most_common()}
    serial = {part: share for part, share in shares.items() if part not in PARALLEL}
    print(f"\n{load}: {len(parts):,} samples at {rate:,.0f} records/s")
    for part, share in shares.items():
        print(f"  {share:6.1%} {'serial  ' if part in serial else 'parallel'} {part}")
    total = sum(serial.values())
    gains = ", ".join(f"{cores} cores {1 / (total + (1 - total) / cores):.1f} x" for cores in (2, 4, 8))
    print(f"  serial share {total:.0%}; by Amdahl {gains}; at most {1 / max(serial.values()):.1f} busy cores")
    assert len(parts) >= SAMPLES_MIN and shares.get(UNKNOWN, 0) <= UNKNOWN_MAX


def test_the_program_has_the_functions(programs):
    """Otherwise their samples would count for another part."""
    symbols = run("nm", "--demangle", programs / "tidelogd")
    assert not [name for name in FUNCTIONS if name not in symbols]
