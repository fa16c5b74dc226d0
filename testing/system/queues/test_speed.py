"""Compares a work queue with JetStream of nats-server: three nodes each, 16 workers, and records of 1 KiB.

One partition stands against one stream. A worker fetches 1, 10 or 100 records, acknowledges them, and waits for the
confirmation. tidelog syncs each lock and each acknowledgement on a quorum. nats-server has no fsync and no TLS.

1. Each system gets a backlog. Every round takes its first records with a new group or consumer, and ends before the
   backlog does. A round fails unless each record arrives once, and the server then counts it as finished.
2. For each size of a fetch, short trials find the fastest variant of each system. Workers have a connection each, or
   share one. They fetch after the confirmation, or together with the acknowledgements; they then wait for both answers.
   The stream has the retention `limits` or `workqueue`.
3. These two variants run in pairs, in alternating order, the peer first. The test prints the median. It has no
   limit, because the ratio to a peer without fsync depends on the disk.
4. Then 16 producers append as many records at a time, for comparison.

`--before DIR` also compares this build with an older one, and judges that ratio. DIR has `tidelog`, `tidelogd` and
`queue-load` of that commit: `cargo build --release` in `load/` makes the last one.

A round begins when both systems are idle. It is repeated if the other system has used the processor meanwhile.
Measure release builds, on a machine that does nothing else.
"""

import contextlib
import itertools
import json
import os
import time
from functools import partial

import pytest

from system.harness.network import free_ports, get
from system.harness.pairs import alternate, median_ratio
from system.harness.processes import processor_seconds, run, until
from system.queues.conftest import LoadProgram

WORKERS = 16
# The records of a fetch, and the lowest ratio to the build before `Worker::accept_and_take`.
TARGETS_BEFORE = {1: 1.3, 10: 1.0, 100: 1.0}
CONNECTIONS = [WORKERS, 1]
PATTERNS = [{"connections": one, "overlaps": other} for one in CONNECTIONS for other in (False, True)]
SERVERS = 3
IDLE_SECONDS = 0.3
REPEATS_MAX = 3
NUMBERS = itertools.count()


def with_usage(systems, work):
    """The result of `work`, and the largest share of a core that one of the systems has used meanwhile."""
    start, before = time.monotonic(), [sum(map(processor_seconds, system.pids)) for system in systems]
    result = work()
    used = [sum(map(processor_seconds, system.pids)) - seconds for system, seconds in zip(systems, before)]
    return result, max(used) / max(time.monotonic() - start, IDLE_SECONDS)


class Tidelog:
    variants = PATTERNS

    def __init__(self, name, cluster, load, backlog):
        cluster.start().settle().create("backlog")
        self.name, self.cluster, self.load, self.backlog = name, cluster, load, backlog
        self.pids = [cluster.pid(node) for node in cluster.admin]
        load.run("fill", profile=cluster.profile, channel="backlog", records=backlog)

    @contextlib.contextmanager
    def prepared(self, shape, appends=False):
        """A function that runs one round, and returns its records per second."""
        name, profile = f"round-{next(NUMBERS)}", self.cluster.profile
        shape = shape | {"backlog": self.backlog}
        if appends:
            self.cluster.create(name)
            yield lambda: self.load.run("append", profile=profile, channel=name, round=shape)
        else:
            yield lambda: self.load.run("work", profile=profile, channel="backlog", group=name, round=shape)


class Nats:
    """The name of a server is its port for clients."""

    name = "nats-server"
    variants = [{"retention": one} | pattern for one in ["limits", "workqueue"] for pattern in PATTERNS]

    def __init__(self, sandbox, load, backlog):
        print(run("nats-server", "--version"))
        ports = free_ports(3 * SERVERS)
        clients, routes, monitors = (ports[first::3] for first in range(3))
        self.server, self.pids, self.load, self.backlog = f"127.0.0.1:{clients[0]}", [], load, backlog
        for client, route, monitor in zip(clients, routes, monitors):
            line = ["--jetstream", "--store_dir", client, "--name", client, "--addr", "127.0.0.1", "--port", client]
            line += ["--http_port", monitor, "--cluster_name", "peer", "--cluster", f"nats://127.0.0.1:{route}"]
            line += ["--routes", ",".join(f"nats://127.0.0.1:{port}" for port in routes)]
            self.pids.append(sandbox.spawn(client, "nats-server", *line).pid)
        until("nats-server has formed a cluster", lambda: any(map(leads_all_servers, monitors)))
        # The best records per second so far, by the records of a fetch.
        self.best = {}
        load.run("nats-fill", server=self.server, stream="backlog", retention="limits", records=backlog)

    @contextlib.contextmanager
    def prepared(self, shape, retention):
        """As for tidelog. `workqueue` removes finished records, so each round gets a stream that should just last."""
        stream, backlog, fetch = "backlog", self.backlog, shape["fetch"]
        if retention == "workqueue":
            stream = f"round-{next(NUMBERS)}"
            backlog = min(backlog, int(1.5 * self.best[fetch] * shape["seconds"]) + 2 * WORKERS * fetch)
            self.load.run("nats-fill", server=self.server, stream=stream, retention=retention, records=backlog)

        def work():
            rate = self.load.run("nats-work", server=self.server, stream=stream, round=shape | {"backlog": backlog})
            self.best[fetch] = max(rate, self.best.get(fetch, 0))
            return rate

        yield work
        if retention == "workqueue":
            self.load.run("nats-delete", server=self.server, stream=stream)


def leads_all_servers(monitor):
    state = json.loads(get(f"http://127.0.0.1:{monitor}/jsz", may_fail=True, timeout=5) or "{}")
    return sum(follower["current"] for follower in state.get("meta_cluster", {}).get("replicas", [])) == SERVERS - 1


class Rounds:
    def __init__(self, systems, fetch, option):
        self.systems, self.fetch, self.seconds = systems, fetch, option("--seconds", 2)
        # A system is idle if its three processes together use less than this share of one core.
        self.idle = option("--idle", 0.1)

    def run(self, system, is_trial=False, connections=1, overlaps=False, **variant):
        """The records per second of one round that the other system has not disturbed. A trial takes half the time."""
        shape = {"workers": WORKERS, "connections": connections, "overlaps": overlaps, "fetch": self.fetch}
        others = [other for other in self.systems if other is not system]
        for _ in range(REPEATS_MAX):
            with system.prepared(shape | {"seconds": self.seconds / (1 + is_trial)}, **variant) as work:
                # Otherwise this round would pay for the write-back of the last one.
                os.sync()
                until(
                    "all are idle", lambda: with_usage(self.systems, partial(time.sleep, IDLE_SECONDS))[1] < self.idle
                )
                rate, usage = with_usage(others, work)
            if usage < self.idle:
                return rate
            print(f"  {others[0].name} has used {usage:.0%} of a core in a round of {system.name}")
        pytest.fail(f"{REPEATS_MAX} rounds in a row were disturbed")

    def fastest(self, system):
        """A function that runs a round of the fastest variant."""
        rates = [self.run(system, True, **variant) for variant in system.variants]
        for rate, variant in zip(rates, system.variants):
            print(f"  trial of {system.name} {variant}: {rate:,.0f} records/s{' (fastest)' * (rate == max(rates))}")
        return partial(self.run, system, **system.variants[rates.index(max(rates))])


@pytest.fixture(scope="module")
def ours(new_cluster, load, option):
    with new_cluster() as cluster:
        yield Tidelog("tidelog", cluster, load, option("--backlog", 300_000))


@pytest.fixture(scope="module", params=[pytest.param("before", marks=pytest.mark.given("--before")), "nats"])
def peer(request, new_cluster, new_sandbox, option, ours):
    if request.param == "nats":
        with new_sandbox() as sandbox:
            yield Nats(sandbox, ours.load, ours.backlog)
    else:
        with new_cluster(option("--before")) as cluster:
            yield Tidelog("the older build", cluster, LoadProgram(cluster.programs / "queue-load"), ours.backlog)


@pytest.mark.parametrize("fetch", TARGETS_BEFORE)
def test_workers(ours, peer, option, fetch):
    rounds = Rounds([ours, peer], fetch, option)
    pairs = alternate(rounds.fastest(ours), rounds.fastest(peer), option("--rounds", 5))
    ratio = median_ratio(f"tidelog / {peer.name}", pairs)
    appends = max(rounds.run(ours, True, connections, appends=True) for connections in CONNECTIONS)
    print(f"producers of as many records: {appends:,.0f} records/s")
    if isinstance(peer, Tidelog):
        assert ratio >= TARGETS_BEFORE[fetch]
