"""Counts the instructions, allocations and system calls of a node for each produce request.

1. A new single node runs under callgrind, which counts only while `tidelog bench kafka` runs.
2. A short and a long run differ only in their number of requests. So their difference leaves out the topic and the
   connections.
3. With `--before`, both builds take turns. The producers are always those of this build.

Valgrind runs one thread at a time, and slowly. So a sync covers other requests than at full speed, and timers have a
larger share. The counts leave out the instructions of the kernel. Compare them between builds, not with rates.
"""

import collections
import json
import resource
import statistics
from functools import partial

import pytest

from system.harness.pairs import alternate
from system.harness.processes import run

# Requests on each connection, in the short and in the long run. Both must be long enough for work that a
# node does once, and after a delay. Otherwise only the long run has it, and it counts as a cost of the requests.
REQUESTS = {"services": (200, 600), "keyed": (20, 220)}
# Rust code calls these, whatever the allocator is.
ALLOCATORS = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"]
# Valgrind turns each reading of the clock into a system call. At full speed it is none.
CLOCKS = ["clock_gettime", "__clock_gettime"]
# System calls are only printed: most of them wake threads, so they depend on the scheduler.
JUDGED = ["instructions", "allocations"]
GROWTH_MAX = 1.02
CALLGRIND = "valgrind --tool=callgrind --instr-atstart=no --collect-systime=yes --compress-strings=no --fair-sched=yes"


def counts_of(dump):
    """The totals in the text of a callgrind dump."""
    header, calls, callee = {}, collections.Counter(), None
    for line in dump.splitlines():
        if line.startswith("cfn="):
            # Without the version of the symbol and the depth of a recursion.
            callee = line.removeprefix("cfn=").partition("@")[0].partition("'")[0].removeprefix("__rustc::")
        elif line.startswith("calls="):
            calls[callee] += int(line.removeprefix("calls=").split()[0])
        elif line.startswith(("events:", "totals:")):
            name, *values = line.split()
            header[name] = values
    totals = dict(zip(header["events:"], map(int, header["totals:"])))
    assert calls["__rust_alloc"], "the dump has no allocations: the program has link-time optimization, or no symbols"
    return {
        "instructions": totals["Ir"],
        "allocations": sum(calls[name] for name in ALLOCATORS),
        "system calls": totals["sysCount"] - sum(calls[name] for name in CLOCKS),
    }


def count(cluster, client, load, requests):
    """Starts the node of `cluster`. Returns its counts during one run, and the number of measured requests."""
    pipes, dump = f"--vgdb-prefix={cluster.folder}/vgdb", cluster.folder / "counts"
    valgrind = [*CALLGRIND.split(), pipes, f"--callgrind-out-file={dump}"]
    node = cluster.start_alone(under=valgrind, kafka_listen="127.0.0.1:0")
    flags = f"--loads {load} --requests {requests} --rounds 1 --warm-up-seconds 0 --pause-seconds 0 --json".split()
    run("vgdb", pipes, f"--pid={node.pid}", "instrumentation", "on")
    report = run(client, "bench", "kafka", "--servers", cluster.servers, *flags, env=cluster.variables, timeout=1_800)
    run("vgdb", pipes, f"--pid={node.pid}", "dump")
    counts = counts_of(dump.with_suffix(".1").read_text(errors="replace"))
    return counts | {"requests": json.loads(report)["rounds"][0]["requests"]}


def per_request(new_cluster, client, load, build):
    runs = []
    for requests in REQUESTS[load]:
        with new_cluster(build) as cluster:
            runs.append(count(cluster, client, load, requests))
    more = {name: runs[1][name] - runs[0][name] for name in runs[0]}
    assert min(more.values()) > 0, f"more requests must cost more: {runs}"
    return {name: value / more["requests"] for name, value in more.items() if name != "requests"}


def medians(title, rounds):
    """Prints and returns the median of each count."""
    print(f"\n{title}, for each request:")
    found = {}
    for name in rounds[0]:
        values = [counts[name] for counts in rounds]
        found[name] = statistics.median(values)
        print(f"  {name}: {found[name]:,.2f} ({min(values):,.2f} to {max(values):,.2f})")
    return found


@pytest.mark.parametrize("load", REQUESTS)
def test_the_cost_of_a_request(new_cluster, programs, option, load):
    # Under valgrind, a node cannot raise this limit itself.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 65_536), files_max))
    measure, rounds = partial(per_request, new_cluster, programs / "tidelog", load), option("--rounds", 3)
    if not option("--before"):
        medians(load, [measure(programs) for _ in range(rounds)])
        return
    these, older = zip(*alternate(partial(measure, programs), partial(measure, option("--before")), rounds))
    now, before = medians(f"{load}, this build", these), medians(f"{load}, before", older)
    ratios = {name: now[name] / before[name] for name in now}
    print("this build / before:", ", ".join(f"{name} {ratio:.3f}" for name, ratio in ratios.items()))
    assert max(ratios[name] for name in JUDGED) <= GROWTH_MAX
