"""Measures ten million delayed records of 100 bytes, in one partition on three nodes.

1. A producer stores the records. From a fixed time on, 1,000 of them become due each second, until the last one. Their
   order in the log is random. With `--ascending` it is that of their times, as with equal delays.
2. Each node restarts. Its memory then is its baseline: it has the same log, but no queue. Without the restart, the
   producer's freed buffers could hide the growth. Memory is the resident set without files, sampled ten times a second.
3. The group subscribes, and 16 workers accept what they get. Lateness is the time from the delivery time to the arrival
   at a worker. It counts for all records that become due in five minutes (`--seconds`).
4. The script kills the partition's leader, which stays down. It waits for all records that become due until the workers
   have caught up. Records that the old leader had locked but not sent arrive when their locks expire.
5. The workers stop. Each record must now be accepted, or still be in the queue.

The exit code is 1 if a row misses its target. Measure release builds, on a machine that does nothing else.
"""

import json
import math
import os
import pathlib
import re
import signal
import subprocess
import sys
import threading
import time
import typing

from harness import WORKERS, Load, new_nodes, parser, row

CHANNEL, GROUP = "delayed", "workers"
FETCH = 100
MIB = 1 << 20
GROWTH_MAX = 64 * MIB
LATENESS_MS_MAX = 1_000
SAMPLE_SECONDS = 0.1
# Longest wait for the records around the failover. A lock lasts 30 s.
FAILOVER_MS_MAX = 90_000
# Records that arrive so soon after the kill may have come from the old leader.
IN_FLIGHT_MS = 100


def now_ms():
    return time.time_ns() // 1_000_000


def memory(pid):
    return int(re.search(r"RssAnon:\s*(\d+) kB", pathlib.Path(f"/proc/{pid}/status").read_text())[1]) * 1_024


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
    """Runs the workers, and samples the memory of the nodes while the script waits."""

    def __init__(self, line, pids):
        """Returns once the group has subscribed."""
        self.pids, self.peaks = dict(pids), dict.fromkeys(pids, 0)
        # All deliveries, and the first arrival of each record.
        self.deliveries, self.arrivals = [], {}
        self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        if not self.process.stdout.readline():
            sys.exit("the group could not subscribe")
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            numbers, arrived_ms, is_confirmed = json.loads(line)
            for number in numbers:
                self.deliveries.append(Delivery(number, arrived_ms, is_confirmed))
                self.arrivals.setdefault(number, arrived_ms)

    def wait(self, end_ms, condition=lambda: False):
        """Waits for the condition, but not beyond `end_ms`. Returns whether it holds."""
        while not (holds := condition()) and now_ms() < end_ms:
            if self.process.poll() is not None:
                sys.exit("the workers have failed")
            for node, pid in self.pids.items():
                self.peaks[node] = max(self.peaks[node], memory(pid))
            time.sleep(SAMPLE_SECONDS)
        return holds

    def stop(self):
        self.process.stdin.close()
        if self.process.wait(FAILOVER_MS_MAX / 1_000) != 0:
            sys.exit("the workers have failed")
        self.reader.join()


def store(nodes, load, options):
    """Steps 1 and 2. Returns the schedule."""
    nodes.administer("channel", "create", CHANNEL, "--set", "delivery.delay.enable=true")
    began = now_ms()
    schedule = Schedule(options.records, options.rate, began + options.lead_seconds * 1_000, options.ascending)
    load.run("fill-delayed", profile=nodes.profile, channel=CHANNEL, schedule=schedule._asdict())
    print(f"stored {options.records:,} delayed records in {(now_ms() - began) / 1_000:.1f} s", flush=True)
    for node in nodes.pids():
        nodes.run("restart-node", "--dir", nodes.dir, "--node", node)
    nodes.settle()
    os.sync()
    return schedule


def pass_log(workers, schedule, describe):
    """Waits until the queue has read the log once. Ends the script if that takes until the first delivery time."""
    began = now_ms()
    if not workers.wait(schedule.start_ms, lambda: describe()["ready"] == 0) or now_ms() > schedule.start_ms:
        sys.exit("records became due before the queue had read its log; raise --lead-seconds")
    spare = (schedule.start_ms - now_ms()) / 1_000
    print(f"the queue has read its log after {(now_ms() - began) / 1_000:.1f} s; {spare:.0f} s to spare", flush=True)


def leader_of(nodes):
    """Waits while the partition has no leader, as during an election."""
    end_ms = now_ms() + FAILOVER_MS_MAX
    while now_ms() < end_ms:
        [partition] = json.loads(nodes.administer("channel", "describe", CHANNEL, "--json"))["partitions"]
        if partition["leader"] is not None:
            return partition["leader"]
        time.sleep(SAMPLE_SECONDS)
    sys.exit("the partition has no leader, although no node was killed")


def fail_over(nodes, workers, schedule):
    """Step 4. Returns the time of the kill, and the numbers of the records that must have arrived."""
    leader = leader_of(nodes)
    os.kill(workers.pids.pop(leader), signal.SIGKILL)
    killed_ms = now_ms()
    print(f"killed node {leader}, the leader", flush=True)
    # The old leader cannot have delivered these.
    first, end_ms = len(schedule.due_before(killed_ms + 1)), killed_ms + FAILOVER_MS_MAX

    def has_caught_up():
        recent = [one for one in workers.deliveries[-FETCH:] if one.number >= first]
        return any(one.arrived_ms - schedule.due_ms(one.number) <= LATENESS_MS_MAX for one in recent)

    is_punctual = workers.wait(end_ms, has_caught_up)
    punctual = f"{'' if is_punctual else 'not '}punctual again after {(now_ms() - killed_ms) / 1_000:.1f} s"
    expected = schedule.due_before(now_ms() + LATENESS_MS_MAX)
    workers.wait(end_ms, lambda: all(number in workers.arrivals for number in reversed(expected)))
    workers.stop()
    arrivals = workers.arrivals
    resumed_ms = min((time_ms for time_ms in arrivals.values() if time_ms > killed_ms + IN_FLIGHT_MS), default=math.inf)
    latest = latenesses(arrivals, schedule, expected[len(schedule.due_before(killed_ms - LATENESS_MS_MAX)) :])[-1]
    print(f"delivery resumes {(resumed_ms - killed_ms) / 1_000:.2f} s after the kill", flush=True)
    print(f"records are {punctual}; the latest one is {latest / 1_000:.1f} s late", flush=True)
    return killed_ms, expected


def latenesses(arrivals, schedule, numbers):
    """In ascending order. A record that never arrives is infinitely late."""
    return sorted(arrivals.get(number, math.inf) - schedule.due_ms(number) for number in numbers)


def judge_lateness(arrivals, schedule, seconds):
    late = latenesses(arrivals, schedule, range(seconds * schedule.rate))
    median, p99, most = (late[math.ceil(len(late) * share) - 1] for share in (0.5, 0.99, 1))
    text = f"lateness of {len(late):,} records: median {median:,} ms, p99 {p99:,} ms, largest {most:,} ms"
    return row(text, f"p99 at most {LATENESS_MS_MAX:,} ms", p99 <= LATENESS_MS_MAX)


def judge_memory(baselines, steady, peaks):
    for node, baseline in baselines.items():
        before, after = ((own[node] - baseline) / MIB for own in (steady, peaks))
        print(f"  node {node}: baseline {baseline / MIB:.1f} MiB, {before:+.1f} before the kill, {after:+.1f} in all")
    growth = max(peaks[node] - baseline for node, baseline in baselines.items())
    text = f"memory of a node: {growth / MIB:+.1f} MiB"
    return row(text, f"at most {GROWTH_MAX // MIB} MiB more", growth <= GROWTH_MAX)


def judge_deliveries(deliveries, schedule, killed_ms, expected, queue):
    """Only the failover excuses a second delivery, and only if the first one has no confirmed accept."""
    early = [one.number for one in deliveries if one.arrived_ms < schedule.due_ms(one.number)]
    arrived, accepted, twice = set(), set(), []
    for one in sorted(deliveries, key=lambda one: one.arrived_ms):
        if one.number in accepted or one.number in arrived and one.arrived_ms < killed_ms:
            twice.append(one.number)
        arrived.add(one.number)
        if one.is_confirmed:
            accepted.add(one.number)
    lost = [number for number in expected if number not in arrived]
    results = []
    for what, numbers in {"delivered early": early, "delivered twice": twice, "due but not delivered": lost}.items():
        examples = f", such as {numbers[:3]}" if numbers else ""
        results.append(row(f"{what}: {len(numbers):,}{examples}", "none", not numbers))
    unfinished = sum(queue[state] for state in ("ready", "locked", "waiting", "delayed"))
    # An accept that has failed may have taken effect.
    adds_up = len(accepted) <= schedule.records - unfinished <= len(arrived)
    text = f"accepted {len(accepted):,}, still in the queue {unfinished:,}"
    return all([*results, row(text, f"together {schedule.records:,}", adds_up)])


def measure(nodes, load, options):
    schedule, pids = store(nodes, load, options), nodes.pids()
    baselines = {node: memory(pid) for node, pid in pids.items()}
    group = {"profile": nodes.profile, "group": GROUP}
    workers = Workers(load.line("work-delayed", **group, channel=CHANNEL, workers=WORKERS, fetch=FETCH), pids)
    try:
        pass_log(workers, schedule, lambda: load.run("describe", **group))
        # A record that is in time must not become late because of the kill.
        workers.wait(schedule.start_ms + options.seconds * 1_000 + LATENESS_MS_MAX)
        steady = dict(workers.peaks)
        killed_ms, expected = fail_over(nodes, workers, schedule)
    finally:
        workers.process.kill()
    return [
        judge_memory(baselines, steady, workers.peaks),
        judge_lateness(workers.arrivals, schedule, options.seconds),
        judge_deliveries(workers.deliveries, schedule, killed_ms, expected, load.run("describe", **group)),
    ]


def main():
    arguments = parser(__doc__)
    arguments.add_argument("--records", type=int, default=10_000_000)
    arguments.add_argument("--rate", type=int, default=1_000, help="records that become due each second")
    arguments.add_argument("--seconds", type=int, default=300, help="how long lateness is measured")
    arguments.add_argument("--lead-seconds", type=int, default=100, help="time until the first record is due")
    arguments.add_argument("--ascending", action="store_true", help="delivery times rise with the offsets")
    options = arguments.parse_args()
    needed = options.rate * (options.seconds + FAILOVER_MS_MAX // 1_000)
    if options.records < needed:
        arguments.error(f"--records must be at least {needed}, so that records still become due during the failover")
    load = Load(options.load)
    with new_nodes(options.programs) as nodes:
        results = measure(nodes, load, options)
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
