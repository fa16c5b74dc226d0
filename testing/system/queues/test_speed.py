"""Compares a work queue with JetStream of nats-server: three nodes each, 16 workers, and records of 1 KiB.

One partition stands against one stream. A worker fetches 1, 10 or 100 records, acknowledges them, and waits for the
confirmation. tidelog syncs each lock and each acknowledgement on a quorum. nats-server has no fsync and no TLS.

1. Each system gets a backlog. Every round takes its first records with a new group or consumer, and ends before the
   backlog does. A round fails unless each record arrives once, and the server then counts it as finished.
2. For each size of a fetch, short trials find the fastest variant of each system. Workers have a connection each, or
   share one. They fetch after the confirmation, or together with the acknowledgements; they then wait for both answers.
   The stream has the retention `limits` or `workqueue`.
3. These two variants run in pairs, in alternating order, the peer first. A row has the medians of the pairs.
4. At the end, 16 producers append as many records at a time, for comparison.

`--before DIR` compares this build with an older one in the same way, and `--only-before` leaves out the rest. DIR has
`tidelog`, `tidelogd` and `queue-load` of that commit: `cargo build --release --manifest-path xtask/queues/load/Cargo.toml`.

A round begins when both systems are idle. It is repeated if the other system has used the processor meanwhile.
The exit code is 1 if a row misses its target. Measure release builds, on a machine that does nothing else.
"""

import contextlib
import itertools
import json
import os
import pathlib
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

from harness import WORKERS, Load, new_nodes, parser, row

# The records of a fetch, and the lowest ratio to the peer.
TARGETS = {1: 1.0, 10: 1.5, 100: 1.5}
# The same for the build before `Worker::accept_and_take`.
TARGETS_BEFORE = {1: 1.3, 10: 1.0, 100: 1.0}
CONNECTIONS = [WORKERS, 1]
PATTERNS = [{"connections": one, "overlaps": other} for one in CONNECTIONS for other in (False, True)]
SERVERS = 3
# A system is idle if its three processes together use less than this share of one core.
IDLE = 0.1
IDLE_SECONDS = 0.3
SECONDS_MAX = 60
REPEATS_MAX = 3
NUMBERS = itertools.count()


def processor_seconds(pids):
    fields = (pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(own[11]) + int(own[12]) for own in fields) / os.sysconf("SC_CLK_TCK")


def with_usage(systems, work):
    """The result of `work`, and the largest share of a core that one of the systems has used meanwhile."""
    start, before = time.monotonic(), [processor_seconds(system.pids) for system in systems]
    result = work()
    used = max(processor_seconds(system.pids) - seconds for system, seconds in zip(systems, before))
    return result, used / max(time.monotonic() - start, IDLE_SECONDS)


def wait_until(what, condition):
    end = time.monotonic() + SECONDS_MAX
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"waited {SECONDS_MAX} s in vain until {what}")
        time.sleep(0.02)


class Tidelog:
    def __init__(self, name, nodes, load, backlog):
        self.nodes, self.load, self.backlog, self.pids = nodes, load, backlog, list(nodes.pids().values())
        self.name, self.variants = name, PATTERNS
        nodes.administer("channel", "create", "backlog")
        load.run("fill", profile=nodes.profile, channel="backlog", records=backlog)

    @contextlib.contextmanager
    def prepared(self, shape, appends=False):
        """A function that runs one round, and returns its records per second."""
        name, profile = f"round-{next(NUMBERS)}", self.nodes.profile
        shape = shape | {"backlog": self.backlog}
        if appends:
            self.nodes.administer("channel", "create", name)
            yield lambda: self.load.run("append", profile=profile, channel=name, round=shape)
        else:
            yield lambda: self.load.run("work", profile=profile, channel="backlog", group=name, round=shape)


class Nats:
    name = "nats-server"

    def __init__(self, server, pids, load, backlog):
        self.server, self.pids, self.load, self.backlog = server, pids, load, backlog
        retentions = ["limits", "workqueue"]
        self.variants = [{"retention": one} | pattern for one in retentions for pattern in PATTERNS]
        # The best records per second so far, by the records of a fetch.
        self.best = {}
        load.run("nats-fill", server=server, stream="backlog", retention="limits", records=backlog)

    @contextlib.contextmanager
    def prepared(self, shape, retention):
        """As for tidelog. `workqueue` removes finished records, so each round gets a stream that should just last."""
        stream, backlog, fetch = "backlog", self.backlog, shape["fetch"]
        if retention == "workqueue":
            stream = f"round-{next(NUMBERS)}"
            backlog = min(backlog, int(1.5 * self.best[fetch] * shape["seconds"]) + 2 * WORKERS * fetch)
            self.load.run("nats-fill", server=self.server, stream=stream, retention=retention, records=backlog)

        def run():
            rate = self.load.run("nats-work", server=self.server, stream=stream, round=shape | {"backlog": backlog})
            self.best[fetch] = max(rate, self.best.get(fetch, 0))
            return rate

        yield run
        if retention == "workqueue":
            self.load.run("nats-delete", server=self.server, stream=stream)


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def leads_all_servers(monitor):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{monitor}/jsz", timeout=5) as answer:
        followers = json.load(answer).get("meta_cluster", {}).get("replicas", [])
        return sum(follower["current"] for follower in followers) == SERVERS - 1
    return False


@contextlib.contextmanager
def nats_servers(program):
    """The address of one server, and the process ids of all. The name of a server is its port for clients."""
    ports = free_ports(3 * SERVERS)
    clients, routes, monitors = (ports[first::3] for first in range(3))
    urls = ",".join(f"nats://127.0.0.1:{port}" for port in routes)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        pids = []
        for client, route, monitor in zip(clients, routes, monitors):
            line = [program, "--jetstream", "--store_dir", f"{folder}/{client}", "--log", f"{folder}/{client}.log"]
            line += ["--name", client, "--addr", "127.0.0.1", "--port", client, "--http_port", monitor]
            line += ["--cluster_name", "peer", "--cluster", f"nats://127.0.0.1:{route}", "--routes", urls]
            server = stack.enter_context(subprocess.Popen([*map(str, line)]))
            stack.callback(server.kill)
            pids.append(server.pid)
        wait_until("nats-server has formed a cluster", lambda: any(map(leads_all_servers, monitors)))
        yield f"127.0.0.1:{clients[0]}", pids


class Rounds:
    def __init__(self, systems, idle):
        self.systems, self.idle = systems, idle

    def run(self, system, fetch, seconds, connections, overlaps=False, **variant):
        """The records per second of one round that the other system has not disturbed."""
        shape = {"workers": WORKERS, "connections": connections, "overlaps": overlaps, "fetch": fetch, "seconds": seconds}
        others = [other for other in self.systems if other is not system]
        for _ in range(REPEATS_MAX):
            with system.prepared(shape, **variant) as run:
                # Otherwise this round would pay for the write-back of the last one.
                os.sync()
                wait_until("both systems are idle", self.are_idle)
                rate, usage = with_usage(others, run)
            if usage < self.idle:
                return rate
            print(f"  {others[0].name} has used {usage:.0%} of a core in a round of {system.name}", flush=True)
        sys.exit(f"{REPEATS_MAX} rounds in a row were disturbed")

    def are_idle(self):
        return with_usage(self.systems, lambda: time.sleep(IDLE_SECONDS))[1] < self.idle

    def fastest(self, system, fetch, seconds):
        rates = [self.run(system, fetch, seconds, **variant) for variant in system.variants]
        for rate, variant in zip(rates, system.variants):
            words = ", ".join(f"{name} {value}" for name, value in variant.items())
            chosen = ", the fastest" if rate == max(rates) else ""
            print(f"  trial of {system.name} with {words}: {rate:,.0f} records/s{chosen}", flush=True)
        return system.variants[rates.index(max(rates))]

    def compare(self, fetch, target, options):
        """Prints a row. Returns whether the second system is `target` times as fast as the first one."""
        chosen = [(system, self.fastest(system, fetch, options.seconds / 2)) for system in self.systems]
        pairs = []
        for order in itertools.islice(itertools.cycle([1, -1]), options.rounds):
            rates = [self.run(system, fetch, options.seconds, **variant) for system, variant in chosen[::order]]
            pairs.append(rates[::order])
        ratios = [ours / peer for peer, ours in pairs]
        peer, ours, ratio = map(statistics.median, (*zip(*pairs), ratios))
        rates = f"tidelog {ours:,.0f} / {self.systems[0].name} {peer:,.0f} records/s"
        text = f"{fetch:>3} a fetch: {rates} = {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        return row(text, f"at least {target:.2f}", ratio >= target)


def nats_program():
    program = shutil.which("nats-server") or shutil.which("/usr/sbin/nats-server")
    if program is None:
        sys.exit("`nats-server` is not installed; Debian's package has the same name")
    subprocess.run([program, "--version"], check=True)
    return program


def compare_with_nats(ours, program, options):
    with nats_servers(program) as servers:
        rounds = Rounds([Nats(*servers, ours.load, options.backlog), ours], options.idle)
        results = [rounds.compare(fetch, TARGETS[fetch], options) for fetch in options.fetch]
        for fetch in options.fetch:
            rate = max(rounds.run(ours, fetch, options.seconds / 2, one, appends=True) for one in CONNECTIONS)
            print(f"{fetch:>3} an append: tidelog {rate:,.0f} records/s", flush=True)
    return results


def compare_with_before(ours, options):
    with new_nodes(options.before) as nodes:
        before = Tidelog("the older build", nodes, Load(options.before.resolve() / "queue-load"), options.backlog)
        rounds = Rounds([before, ours], options.idle)
        return [rounds.compare(fetch, TARGETS_BEFORE[fetch], options) for fetch in options.fetch]


def main():
    options = parser(__doc__)
    options.add_argument("--fetch", type=int, nargs="+", choices=TARGETS, default=list(TARGETS), help="only these rows")
    options.add_argument("--rounds", type=int, default=5, help="pairs for each row")
    options.add_argument("--seconds", type=float, default=2, help="longest time of a round; a trial takes half")
    options.add_argument("--backlog", type=int, default=300_000, help="records in each system")
    options.add_argument("--idle", type=float, default=IDLE, help="the share of a core below which a system is idle")
    options.add_argument("--before", type=pathlib.Path, metavar="DIR", help="also compares with the programs there")
    options.add_argument("--only-before", action="store_true", help="makes only that comparison, without nats-server")
    options = options.parse_args()
    if options.only_before and not options.before:
        sys.exit("--only-before needs --before DIR")
    if options.before and not (options.before / "queue-load").exists():
        sys.exit(f"{options.before} has no `queue-load`: --help says how to build it")
    program, load = None if options.only_before else nats_program(), Load(options.load)
    with new_nodes(options.programs) as nodes:
        ours = Tidelog("tidelog", nodes, load, options.backlog)
        results = compare_with_before(ours, options) if options.before else []
        results += compare_with_nats(ours, program, options) if program else []
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
