"""Measures ten million delayed records of 100 bytes, in one partition on three nodes.

1. A producer stores the records. From a fixed time on, 1,000 of them become due each second, until the last one. Their
   order in the log is random. With `--ascending` it is that of their times, as with equal delays.
2. Each node restarts. Its memory then is its baseline: it has the same log, but no queue. Without the restart, the
   producer's freed buffers could hide the growth. Memory is the resident set without files, sampled ten times a second.
3. The group subscribes, and 16 workers accept what they get. Lateness is the time from the delivery time to the arrival
   at a worker. It counts for all records that become due in five minutes (`--seconds`).
4. The test kills the partition's leader, which stays down. It waits for all records that become due until the workers
   have caught up. Records that the old leader had locked but not sent arrive when their locks expire.
5. The workers stop. Each record must now be accepted, or still be in the queue.

Measure release builds, on a machine that does nothing else.
"""

import json
import math
import os
import signal
import subprocess
import time
import typing

import pytest

from system.harness.processes import MIB, SECONDS_MAX, background, memory, poll, until

CHANNEL, GROUP = "delayed", "workers"
WORKERS, FETCH = 16, 100
GROWTH_MAX = 64 * MIB
LATENESS_MS_MAX = 1_000
SAMPLE_SECONDS = 0.1
# The leader begins to read records ahead so long before their time. It reads only those that the queue knows by then.
AHEAD_SECONDS = 30
# Longest wait for the records around the failover. A lock lasts 30 s.
FAILOVER_MS_MAX = 90_000
# Records that arrive so soon after the kill may have come from the old leader.
IN_FLIGHT_MS = 100


def now_ms():
    return time.time_ns() // 1_000_000


class Schedule(typing.NamedTuple):
    """Records have numbers in the order of their delivery times."""

    records: int
    rate: int
    start_ms: int
    is_ascending: bool

    def due_ms(self, number):
        return self.start_ms + number * 1_000 // self.rate

    def due_before(self, time_ms):
        """The numbers of the records that are due before this time."""
        return range(min(self.records, -((self.start_ms - time_ms) * self.rate // 1_000)))


class Delivery(typing.NamedTuple):
    number: int
    arrived_ms: int
    # Whether the cluster has confirmed its accept.
    is_confirmed: bool


class Workers:
    """Runs the workers, and samples the memory of the nodes while the test waits."""

    def __init__(self, cluster, load, schedule):
        """Returns once the group has subscribed."""
        self.cluster, self.load, self.schedule = cluster, load, schedule
        self.pids = {node: cluster.pid(node) for node in cluster.admin}
        self.group = {"profile": cluster.profile, "group": GROUP}
        self.baselines = {node: memory(pid) for node, pid in self.pids.items()}
        self.peaks = dict.fromkeys(self.pids, 0)
        # All deliveries, and the first arrival of each record.
        self.deliveries, self.arrivals = [], {}
        line = load.line("work-delayed", **self.group, channel=CHANNEL, workers=WORKERS, fetch=FETCH)
        self.process = cluster.spawn("workers", *line, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdout.readline(), "the group could not subscribe"
        self.reading = background(self.read)

    def read(self):
        for line in self.process.stdout:
            numbers, arrived_ms, is_confirmed = json.loads(line)
            for number in numbers:
                self.deliveries.append(Delivery(number, arrived_ms, is_confirmed))
                self.arrivals.setdefault(number, arrived_ms)

    def queue(self):
        return self.load.run("describe", **self.group)

    def wait(self, end_ms, condition=lambda: False):
        """Waits for the condition, but not beyond `end_ms`. Returns whether it holds."""

        def sample():
            self.process.check()
            for node, pid in self.pids.items():
                self.peaks[node] = max(self.peaks[node], memory(pid))

        return poll(lambda: condition() or sample(), (end_ms - now_ms()) / 1_000, SAMPLE_SECONDS)

    def latenesses(self, numbers):
        """In ascending order. A record that never arrives is infinitely late."""
        return sorted(self.arrivals.get(number, math.inf) - self.schedule.due_ms(number) for number in numbers)

    def fail_over(self):
        """Steps 4 and 5. Notes the time of the kill, and the numbers of the records that must have arrived."""
        schedule, self.steady = self.schedule, dict(self.peaks)
        [leader] = until("a leader", lambda: [one for one in self.cluster.leaders(CHANNEL) if one is not None])
        os.kill(self.pids.pop(leader), signal.SIGKILL)
        self.killed_ms = killed_ms = now_ms()
        # The old leader cannot have delivered these.
        first, end_ms = len(schedule.due_before(killed_ms + 1)), killed_ms + FAILOVER_MS_MAX

        def has_caught_up():
            recent = [one for one in self.deliveries[-FETCH:] if one.number >= first]
            return any(one.arrived_ms - schedule.due_ms(one.number) <= LATENESS_MS_MAX for one in recent)

        punctual = "punctual" if self.wait(end_ms, has_caught_up) else "not punctual"
        print(f"killed node {leader}; records are {punctual} again after {(now_ms() - killed_ms) / 1_000:.1f} s")
        self.expected = schedule.due_before(now_ms() + LATENESS_MS_MAX)
        self.wait(end_ms, lambda: all(number in self.arrivals for number in reversed(self.expected)))
        self.process.stdin.close()
        assert self.process.wait(SECONDS_MAX) == 0, "the workers have failed"
        self.reading.result()
        resumed_ms = min((one for one in self.arrivals.values() if one > killed_ms + IN_FLIGHT_MS), default=math.inf)
        latest = self.latenesses(self.expected[len(schedule.due_before(killed_ms - LATENESS_MS_MAX)) :])[-1]
        print(f"delivery resumes after {(resumed_ms - killed_ms) / 1_000:.2f} s, at most {latest / 1_000:.1f} s late")


@pytest.fixture(scope="module")
def seconds(option):
    return int(option("--seconds", 300))


@pytest.fixture(scope="module")
def workers(new_cluster, load, option, seconds):
    """Does all steps."""
    records, rate = option("--records", 10_000_000), option("--rate", 1_000)
    assert records >= rate * (seconds + FAILOVER_MS_MAX // 1_000), "records must still become due during the failover"
    with new_cluster() as cluster:
        cluster.start().settle().create(CHANNEL, "--set", "delivery.delay.enable=true")
        began = now_ms()
        schedule = Schedule(records, rate, began + option("--lead-seconds", 140) * 1_000, option("--ascending"))
        load.run("fill-delayed", profile=cluster.profile, channel=CHANNEL, schedule=schedule._asdict())
        print(f"\nstored {records:,} delayed records in {(now_ms() - began) / 1_000:.1f} s")
        for node in cluster.admin:
            cluster.restart(node)
        cluster.settle()
        os.sync()

        workers, began = Workers(cluster, load, schedule), now_ms()
        has_read = workers.wait(schedule.start_ms, lambda: workers.queue()["ready"] == 0)
        spare = (schedule.start_ms - now_ms()) / 1_000
        assert has_read and spare >= AHEAD_SECONDS, "the queue has read its log too late; raise --lead-seconds"
        print(f"the queue has read its log after {(now_ms() - began) / 1_000:.1f} s; {spare:.0f} s to spare")
        # A record that is in time must not become late because of the kill.
        workers.wait(schedule.start_ms + seconds * 1_000 + LATENESS_MS_MAX)
        workers.fail_over()
        yield workers


def test_memory(workers):
    for node, baseline in workers.baselines.items():
        before, after = ((own[node] - baseline) / MIB for own in (workers.steady, workers.peaks))
        print(f"node {node}: baseline {baseline / MIB:.1f} MiB, {before:+.1f} before the kill, {after:+.1f} in all")
    assert max(workers.peaks[node] - baseline for node, baseline in workers.baselines.items()) <= GROWTH_MAX


def test_lateness(workers, seconds):
    late = workers.latenesses(range(seconds * workers.schedule.rate))
    median, p99, most = (late[math.ceil(len(late) * share) - 1] for share in (0.5, 0.99, 1))
    print(f"lateness of {len(late):,} records: median {median:,} ms, p99 {p99:,} ms, largest {most:,} ms")
    assert p99 <= LATENESS_MS_MAX


def test_no_record_comes_early_or_twice_or_never(workers):
    """Only the failover excuses a second delivery, and only if the first one has no confirmed accept."""
    arrived, accepted = set(), set()
    for one in sorted(workers.deliveries, key=lambda one: one.arrived_ms):
        assert one.arrived_ms >= workers.schedule.due_ms(one.number), "delivered early"
        is_repeated = one.number in accepted or one.number in arrived and one.arrived_ms < workers.killed_ms
        assert not is_repeated, f"delivered twice: {one}"
        arrived.add(one.number)
        if one.is_confirmed:
            accepted.add(one.number)
    assert not [number for number in workers.expected if number not in arrived], "due but not delivered"
    queue = workers.queue()
    unfinished = sum(queue[state] for state in ("ready", "locked", "waiting", "delayed"))
    print(f"accepted {len(accepted):,}, still in the queue {unfinished:,}")
    # An accept that has failed may have taken effect.
    assert len(accepted) <= workers.schedule.records - unfinished <= len(arrived)
