"""Works off 20,000 jobs, 1 % of which always fail, while workers and nodes are stopped and killed.

Three nodes have one channel with six partitions. Each kind of worker has a share group of its own, with two workers
and the default of five attempts. So each kind gets all jobs, and none can make up for another.

The jobs arrive in six portions. During each, one worker of each group stops cleanly, the other one is killed, and both
start again. A Kafka worker holds jobs at that moment. Then one node is stopped or killed, and starts again.

A Kafka worker treats its jobs as one bulk: if one fails, it releases all. A bulk is a whole poll.
"""

import collections
import contextlib
import functools
import itertools
import math
import random
import signal
import time

import pytest

from system.harness import install
from system.harness.cluster import NODES
from system.harness.driver import Driver
from system.harness.kafka import send
from system.harness.processes import SECONDS_MAX, Loop, background, until

CHANNEL = "jobs"
PARTITIONS = 6
SETTINGS = {"share.release.backoff.mode": "off", "share.record.lock.duration.ms": 15_000}
KAFKA_CLIENTS = {
    "java": lambda: install.java("ApacheShare", "-Xmx192m"),
    "confluent-kafka": lambda: install.python("confluent_share.py"),
}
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
FAILS = "-fails"
# Notes a good job in the file `$0`.
SCRIPT = f'read -r job; case $job in *{FAILS}) exit 1;; esac; echo "$job" >>"$0"'


class Group:
    """A share group with one worker for each of the `ORDERS`. Each worker has a thread."""

    def __init__(self, name, cluster):
        self.name, self.cluster, self.results = name, cluster, cluster.folder / f"{name}.done"
        # How often each worker has got its order, and has followed it.
        self.ordered, self.obeyed = 0, collections.Counter()
        self.results.touch()
        configure(cluster, name, SETTINGS)
        self.is_over, work = False, self.work_natively if name == NATIVE else self.work_with_kafka
        self.loops = [Loop(functools.partial(work, order), pause=0) for order in ORDERS]

    def close(self):
        for loop in self.loops:
            loop.stopping.set()
        self.is_over = True
        for loop in self.loops:
            loop.close()

    def is_due(self, order):
        """Whether the worker has to follow its order now."""
        is_due = self.obeyed[order] < self.ordered
        self.obeyed[order] += is_due
        return is_due

    def work_with_kafka(self, order):
        # One Java worker of each mode.
        record_limit = self.name == "java" and order == "stop"
        settings = {"group": self.name, "topic": CHANNEL, "records_max": POLL_RECORDS, "record_limit": record_limit}
        with contextlib.closing(new_driver(self.cluster, self.name)) as driver:
            worker = driver.share(**settings)
            while not self.is_over:
                held = driver.lock(worker=worker)
                if held and self.is_due(order):
                    if order == "kill":
                        return
                    driver.stop(worker=worker)
                    worker = driver.share(**settings)
                elif held:
                    driver.settle(worker=worker, types=self.run_bulk([job for _, _, _, job in held]))

    def run_bulk(self, jobs):
        """Returns the type of acknowledgement for each job."""
        time.sleep(JOB_SECONDS * len(jobs))
        if any(job.endswith(FAILS) for job in jobs):
            return ["release"] * len(jobs)
        with open(self.results, "a") as results:
            results.write("".join(f"{job}\n" for job in jobs))
        return ["accept"] * len(jobs)

    def work_natively(self, order):
        line = self.cluster.line(
            "work", CHANNEL, "--group", self.name, "--jobs", 16, "--", "sh", "-c", SCRIPT, self.results
        )
        worker = self.cluster.spawn(self.name, *line)
        while not self.is_over and not self.is_due(order):
            worker.check()
            time.sleep(0.05)
        worker.send_signal(signal.SIGKILL if order == "kill" else signal.SIGTERM)
        worker.wait(SECONDS_MAX)

    def done(self):
        for loop in self.loops:
            loop.check()
        return self.results.read_text().split()

    def unfinished(self):
        """Infinite while a leader does not answer."""
        self.done()
        found = self.cluster.report("group", "describe", self.name)
        return math.inf if "error" in found else sum(found[state] for state in ["ready", "locked", "waiting", "dead"])


def configure(cluster, group, settings):
    cluster.run("group", "configure", group, *(f"--set={name}={value}" for name, value in settings.items()))


def new_driver(cluster, kind):
    return Driver(cluster, kind, [*KAFKA_CLIENTS[kind](), cluster.servers])


@pytest.mark.parametrize("kind", KAFKA_CLIENTS)
def test_closing_a_worker_is_no_failure_of_its_job(cluster, kind):
    cluster.start().settle().create(CHANNEL)
    configure(cluster, kind, {"share.delivery.count.limit": 1})
    send(cluster.kafka.producer(), ["job"], topic=CHANNEL)
    driver = new_driver(cluster, kind)
    for expected in [1, 2]:
        worker = driver.share(group=kind, topic=CHANNEL, records_max=1, record_limit=False)
        assert [count for _, _, count, _ in until("the job", lambda: driver.lock(worker=worker))] == [expected]
        driver.stop(worker=worker)


@pytest.fixture(scope="module")
def jobs(option):
    count, seed = option("--jobs", 20_000), option("--seed", random.randrange(1 << 32))
    print(f"\nseed {seed}")
    failing = set(random.Random(seed).sample(range(count), count // 100))
    return [f"{number:06}{FAILS if number in failing else ''}" for number in range(count)]


@pytest.fixture(scope="module")
def groups(request, new_cluster, jobs):
    """Sends the jobs at a steady pace to the groups of the selected tests, and causes the faults meanwhile."""
    kinds = [item.callspec.params["kind"] for item in request.session.items if "groups" in item.fixturenames]
    records = [{"partition": number % PARTITIONS, "value": job} for number, job in enumerate(jobs)]
    count = len(FAULTS) * STEPS
    parts = (records[len(jobs) * part // count : len(jobs) * (part + 1) // count] for part in range(count))
    # The workers end before their processes.
    with new_cluster() as cluster, contextlib.ExitStack() as workers:
        producer = cluster.start().settle().kafka.producer()
        cluster.create(CHANNEL, partitions=PARTITIONS)
        groups = {kind: workers.enter_context(contextlib.closing(Group(kind, cluster))) for kind in kinds}
        for node, flags in FAULTS:
            for step, part in enumerate(itertools.islice(parts, STEPS)):
                end = time.monotonic() + len(part) / JOBS_PER_SECOND
                send(producer, part, topic=CHANNEL)
                for group in groups.values():
                    group.ordered += step == STEPS // 4
                if step == STEPS // 2:
                    restart = background(cluster.restart, node, *flags)
                time.sleep(max(0, end - time.monotonic()))
            restart.result()
            done = ", ".join(f"{kind} {len(set(group.done())):,}" for kind, group in groups.items())
            print(f"{'killed' if flags else 'stopped'} node {node}; jobs done: {done}")
        yield groups


@pytest.mark.parametrize("kind", [*KAFKA_CLIENTS, NATIVE])
def test_exactly_the_failing_jobs_become_dead_letters(groups, jobs, kind):
    group, least = groups[kind], math.inf
    while least > 0:
        [least] = until(f"progress with {least} jobs", lambda: [left] if (left := group.unfinished()) < least else None)
        time.sleep(1)
    failing, done = [job for job in jobs if job.endswith(FAILS)], group.done()
    print(f"{len(set(done)):,} jobs done, {len(done) - len(set(done)):,} repeated, after orders: {dict(group.obeyed)}")
    assert not set(jobs) - set(failing) - set(done), "good jobs are not done"
    assert sorted(group.cluster.values(f"dlq.{kind}", "--until-end")) == failing
    found = group.cluster.json("group", "describe", kind)
    assert found["accepted"] == len(jobs) - len(failing)
    assert (found["dead_letters"], found["removed"]) == (len(failing), 0)
    assert all(group.obeyed[order] for order in ORDERS), "faults have found no busy worker"
