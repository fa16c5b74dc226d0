"""Works off 20,000 jobs, 1 % of which always fail, while workers and nodes are stopped and killed.

Three nodes have one channel with six partitions. Each kind of worker has a share group of its own, with two workers and the
default of five attempts. So each kind gets all jobs, and none can make up for another.

1. Each Kafka client closes while it holds a job whose first failure would be its last. The job must come again.
2. The jobs arrive in six portions. During each, one worker of each group stops cleanly, the other one is killed, and both
   start again. A Kafka worker holds jobs at that moment. Then one node is stopped or killed, and starts again.
3. The exit code is 1 unless each group has done all good jobs, and has exactly one dead letter for each failing job.

A Kafka worker treats its jobs as one bulk: if one fails, it releases all. A bulk is a whole poll.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import itertools
import json
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import threading
import time

from harness import TARGET, new_nodes, row

import install
from cluster import NODES
from confluent_kafka import Producer
from driver import Driver

CHANNEL = "jobs"
PARTITIONS = 6
SETTINGS = {"share.release.backoff.mode": "off", "share.record.lock.duration.ms": 15_000}
KAFKA_CLIENTS = {"java": install.java("-Xmx192m", main="ApacheShare"), "confluent-kafka": install.python("confluent_share.py")}
NATIVE = "tidelog-work"
ORDERS = ["stop", "kill"]
# Each node is stopped once, and killed once.
FAULTS = [(node, flags) for flags in ([], ["--kill"]) for node in range(NODES)]
# The jobs of a portion are sent in so many steps.
STEPS = 12
JOBS_PER_SECOND = 250
# A Kafka worker needs this time for a job, so that faults find locked ones.
JOB_SECONDS = 0.002
POLL_RECORDS = 100
# Longest time without progress.
SECONDS_MAX = 60
FAILS = "-fails"
# Notes a good job in the file `$0`.
SCRIPT = f'read -r job; case $job in *{FAILS}) exit 1;; esac; echo "$job" >>"$0"'


class Group:
    """A share group with one worker for each of the `ORDERS`. Each worker has a thread."""

    def __init__(self, name, nodes, folder):
        self.name, self.nodes, self.folder, self.numbers = name, nodes, folder, itertools.count()
        # How often each worker has got its order, and has followed it.
        self.ordered, self.obeyed, self.is_over = 0, collections.Counter(), threading.Event()
        configure(nodes, name, SETTINGS)

    def new_log(self):
        return self.folder / f"{self.name}-{next(self.numbers)}.log"

    def is_due(self, order):
        """Whether the worker has to follow its order now."""
        is_due = self.obeyed[order] < self.ordered
        self.obeyed[order] += is_due
        return is_due

    def letters(self, group):
        return self.nodes.administer("consume", f"dlq.{group}", "--until-end").split()

    def described(self):
        return json.loads(self.nodes.administer("group", "describe", self.name, "--json", check=False))

    def unfinished(self):
        """`None` while a leader does not answer."""
        found = self.described()
        return None if "error" in found else sum(found[state] for state in ["ready", "locked", "waiting", "dead"])

    def verdict(self, jobs):
        """Prints a row. Returns whether exactly the failing jobs are dead letters."""
        letters = collections.Counter(self.letters(self.name))
        failing = collections.Counter(job for job in jobs if job.endswith(FAILS))
        done, found = self.done(), self.described()
        expected = {"accepted": len(jobs) - failing.total(), "dead_letters": failing.total(), "removed": 0}
        miscounted = [f"{name}={found.get(name)}" for name, count in expected.items() if found.get(name) != count]
        wrong = {
            "good jobs are not done": sorted(set(jobs) - set(failing) - set(done)),
            "dead letters are wrong or repeated": sorted(letters - failing),
            "failing jobs have no dead letter": sorted(failing - letters),
            "counts of the queues are wrong": miscounted,
            "faults have found no busy worker": [order for order in ORDERS if self.obeyed[order] == 0],
        }
        for what, cases in wrong.items():
            if cases:
                print(f"  {self.name}: {len(cases)} {what}: {' '.join(cases[:10])}")
        counts = f"{len(set(done)):,} jobs done, {len(done) - len(set(done)):,} repeated, {letters.total():,} dead letters"
        text = f"{self.name}: {counts}, after {self.obeyed['stop']} stops and {self.obeyed['kill']} kills of workers"
        return row(text, f"exactly the {failing.total():,} failing jobs", not any(wrong.values()))


class KafkaGroup(Group):
    def __init__(self, name, nodes, folder, line):
        super().__init__(name, nodes, folder)
        self.line, self.accepted = [*line, nodes.servers], []

    def done(self):
        return list(self.accepted)

    def new_driver(self):
        return contextlib.closing(Driver(self.line, self.new_log(), SECONDS_MAX))

    def closes_cleanly(self):
        """Prints a row. Returns whether a `close()` has returned a job without a failure."""
        name, counts = f"{self.name}-closing", []
        self.nodes.administer("channel", "create", name)
        configure(self.nodes, name, {"share.delivery.count.limit": 1})
        send(new_producer(self.nodes), name, [(0, "job")])
        with self.new_driver() as driver:
            for _ in range(2):
                worker = driver.share(group=name, topic=name, records_max=1, record_limit=False)
                end, held = time.monotonic() + SECONDS_MAX, []
                while not held and time.monotonic() < end and not self.letters(name):
                    held = driver.lock(worker=worker)
                counts += [count for _, _, count, _ in held]
                driver.stop(worker=worker)
        return row(f"{self.name}: deliveries around a close: {counts}", "[1, 2]", counts == [1, 2])

    def work(self, order):
        # One Java worker of each mode.
        record_limit = self.name == "java" and order == "stop"
        settings = {"group": self.name, "topic": CHANNEL, "records_max": POLL_RECORDS, "record_limit": record_limit}
        while not self.is_over.is_set():
            with self.new_driver() as driver:
                worker = driver.share(**settings)
                while not self.is_over.is_set():
                    held = driver.lock(worker=worker)
                    if held and self.is_due(order):
                        if order == "kill":
                            break
                        driver.stop(worker=worker)
                        worker = driver.share(**settings)
                    elif held:
                        driver.settle(worker=worker, types=self.run_bulk(held))

    def run_bulk(self, held):
        """Returns the type of acknowledgement for each job."""
        jobs = [job for _, _, _, job in held]
        time.sleep(JOB_SECONDS * len(jobs))
        if any(job.endswith(FAILS) for job in jobs):
            return ["release"] * len(jobs)
        self.accepted.extend(jobs)
        return ["accept"] * len(jobs)


class NativeGroup(Group):
    def __init__(self, name, nodes, folder):
        super().__init__(name, nodes, folder)
        self.results = folder / "results"
        self.results.touch()

    def done(self):
        return self.results.read_text().split()

    def work(self, order):
        line = [self.nodes.tidelog, "work", CHANNEL, "--group", self.name, "--profile", self.nodes.profile, "--jobs", "16"]
        line += ["--", "sh", "-c", SCRIPT, self.results]
        while not self.is_over.is_set():
            with open(self.new_log(), "w") as log, subprocess.Popen(line, stdout=log, stderr=log) as worker:
                try:
                    while not self.is_over.wait(0.05) and not self.is_due(order):
                        assert worker.poll() is None, f"`tidelog work` has ended with {worker.returncode}: see {log.name}"
                    worker.send_signal(signal.SIGKILL if order == "kill" else signal.SIGTERM)
                    worker.wait(SECONDS_MAX)
                finally:
                    worker.kill()


def configure(nodes, group, settings):
    nodes.administer("group", "configure", group, *(f"--set={name}={value}" for name, value in settings.items()))


def new_producer(nodes):
    return Producer({"bootstrap.servers": nodes.servers, "enable.idempotence": True, "log_level": 0})


def send(producer, channel, jobs):
    """Returns once all jobs are stored. Each comes with its partition."""
    errors = []
    for partition, job in jobs:
        producer.produce(channel, job, partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SECONDS_MAX) == 0 and not any(errors), f"not sent: {set(map(str, errors))}"


def supply(nodes, groups, jobs, threads, check):
    """Sends the jobs at a steady pace, and causes the faults meanwhile."""
    producer, placed = new_producer(nodes), [(number % PARTITIONS, job) for number, job in enumerate(jobs)]
    count = len(FAULTS) * STEPS
    parts = (placed[len(jobs) * part // count : len(jobs) * (part + 1) // count] for part in range(count))
    for node, flags in FAULTS:
        for step, part in enumerate(itertools.islice(parts, STEPS)):
            end = time.monotonic() + len(part) / JOBS_PER_SECOND
            send(producer, CHANNEL, part)
            if step == STEPS // 4:
                for group in groups:
                    group.ordered += 1
            elif step == STEPS // 2:
                restart = threads.submit(nodes.run, "restart-node", "--dir", nodes.dir, "--node", node, *flags)
            check()
            time.sleep(max(0, end - time.monotonic()))
        restart.result()
        done = ", ".join(f"{group.name} {len(set(group.done())):,}" for group in groups)
        print(f"  {'killed' if flags else 'stopped'} node {node}; jobs done: {done}", flush=True)


def drain(group, check):
    """Returns whether the group has finished all jobs before its progress has ended."""
    least, end = float("inf"), time.monotonic() + SECONDS_MAX
    while (left := group.unfinished()) != 0 and time.monotonic() < end:
        if left is not None and left < least:
            least, end = left, time.monotonic() + SECONDS_MAX
        check()
        time.sleep(1)
    return left == 0 or row(f"{group.name}: {left} jobs stay unfinished", "none", False)


def work_off(nodes, groups, jobs):
    """Returns whether all groups have finished all jobs."""
    with concurrent.futures.ThreadPoolExecutor(len(groups) * len(ORDERS) + 1) as threads:
        workers = [threads.submit(group.work, order) for group in groups for order in ORDERS]

        def check():
            for worker in filter(concurrent.futures.Future.done, workers):
                worker.result()

        try:
            supply(nodes, groups, jobs, threads, check)
            return all([drain(group, check) for group in groups])
        finally:
            for group in groups:
                group.is_over.set()


def main():
    kinds = [*KAFKA_CLIENTS, NATIVE]
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("programs", type=pathlib.Path)
    options.add_argument("--jobs", type=int, default=20_000)
    options.add_argument("--workers", nargs="+", choices=kinds, default=kinds, help="only these kinds")
    options.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="chooses the failing jobs")
    options = options.parse_args()
    failing = set(random.Random(options.seed).sample(range(options.jobs), options.jobs // 100))
    jobs = [f"{number:06}{FAILS if number in failing else ''}" for number in range(options.jobs)]
    folder = TARGET / "queue-jobs"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        lines = {name: client(folder) for name, client in KAFKA_CLIENTS.items() if name in options.workers}
    except install.Missing as missing:
        sys.exit(str(missing))
    print(f"seed {options.seed}; the logs of the workers are in {folder}", flush=True)
    with new_nodes(options.programs) as nodes:
        nodes.administer("channel", "create", CHANNEL, "--partitions", PARTITIONS)
        groups = [KafkaGroup(name, nodes, folder, line) for name, line in lines.items()]
        results = [group.closes_cleanly() for group in groups]
        groups += [NativeGroup(NATIVE, nodes, folder)] if NATIVE in options.workers else []
        results.append(work_off(nodes, groups, jobs))
        results += [group.verdict(jobs) for group in groups]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
