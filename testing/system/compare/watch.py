"""Records what a broker, its disk and the machine do, and says what they did in the slowest second of a run.

Nobody knows that second before the end. So threads take samples during the whole run. The metrics have their own
thread, because a stalled node may not answer. The report compares the samples around the second with the whole run.
"""

import contextlib
import os
import re
import time
from pathlib import Path

from system.harness.network import get
from system.harness.processes import MIB, Loop, processor_seconds

PAUSE_SECONDS = 0.5
# A figure gets a mark if it exceeds so many times its mean.
UNUSUAL = 2
LOG_LINES_MAX = 40
PROCESSOR_STATES = {"user": 1, "system": 3, "idle": 4, "iowait": 5, "softirq": 7, "steal": 8}
# The column of each figure in the `stat` of a block device, and its unit there.
DISK = {
    "reads": (0, 1),
    "MiB read": (2, 512 / MIB),
    "writes": (4, 1),
    "MiB written": (6, 512 / MIB),
    "ms busy": (9, 1),
    "ms in its queue": (10, 1),
    "MiB discarded": (13, 512 / MIB),
    "flushes": (15, 1),
    "ms in flushes": (16, 1),
}
HISTOGRAMS = ["fsync_seconds", "checkpoint_seconds", "append_seconds"]
COUNTERS = [
    "disk_written_bytes_total",
    "retention_removed_bytes_total",
    "scrub_verified_bytes_total",
    "raft_ticks_total",
]
# These figures are levels. All others only grow.
LEVELS = ("machine: MiB dirty", "machine: MiB in writeback", "tidelog_checkpoints_running")
READ = "broker: MiB read from the disk"


def numbers(path):
    """The lines of a file in /proc that have a name and a number."""
    return {name: int(value) for name, value in re.findall(r"(?m)^(\w+):? +(\d+)", Path(path).read_text())}


def broker_figures(pid):
    io = numbers(f"/proc/{pid}/io")
    return {
        "broker: ms of processor time": 1_000 * processor_seconds(pid),
        READ: io["read_bytes"] / MIB,
        "broker: MiB written": io["write_bytes"] / MIB,
    }


def disk_figures(folder):
    """Empty for a file system without a block device of its own, such as an overlay."""
    device = folder.stat().st_dev
    stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    columns = stat.read_text().split() if stat.exists() else []
    return {f"disk: {name}": int(columns[at]) * unit for name, (at, unit) in DISK.items() if at < len(columns)}


def machine_figures():
    ticks = Path("/proc/stat").read_text().split()
    tick_ms = 1_000 / os.sysconf("SC_CLK_TCK")
    figures = {f"machine: ms {state}": int(ticks[at]) * tick_ms for state, at in PROCESSOR_STATES.items()}
    for resource in "cpu", "io", "memory":
        # A kernel may lack these files, or refuse to read them.
        with contextlib.suppress(OSError):
            total = re.search(r"total=(\d+)", Path(f"/proc/pressure/{resource}").read_text())[1]
            figures[f"machine: ms of {resource} pressure"] = int(total) / 1_000
    memory = numbers("/proc/meminfo")
    figures["machine: MiB dirty"] = memory["Dirty"] / 1_024
    figures["machine: MiB in writeback"] = memory["Writeback"] / 1_024
    return figures


def node_figures(page):
    names = "|".join([*(rf"{name}_(?:sum|count|bucket)" for name in HISTOGRAMS), *COUNTERS, "checkpoints_running"])
    found = re.findall(rf"(?m)^(tidelog_(?:{names})(?:{{.*}})?) (\S+)$", page)
    return {name: float(value) for name, value in found}


class Watch:
    """Takes samples until `close`. A sample has its time since 1970, and figures by their names."""

    def __init__(self, broker):
        self.broker = broker
        self.system = []
        self.metrics = []
        # The size of the broker's log at the time of each sample.
        self.log_sizes = []
        self.sample_system()
        self.loops = [Loop(self.sample_system, PAUSE_SECONDS)]
        if broker.metrics:
            self.loops.append(Loop(self.sample_metrics, PAUSE_SECONDS))

    def sample_system(self):
        figures = broker_figures(self.broker.process.pid) | disk_figures(self.broker.data) | machine_figures()
        self.system.append((time.time(), figures))
        self.log_sizes.append((time.time(), self.broker.process.log.stat().st_size))

    def sample_metrics(self):
        if page := get(self.broker.metrics, may_fail=True):
            self.metrics.append((time.time(), node_figures(page)))

    def close(self):
        for loop in self.loops:
            loop.close()

    def log_lines(self, start, end):
        sizes = around(self.log_sizes, start, end)
        return self.broker.process.log.read_bytes()[sizes[0][1] : sizes[-1][1]].decode(errors="replace").splitlines()


def around(samples, start, end):
    """The samples from the last one before `start` to the first one after `end`."""
    first = max((place for place, (at, _) in enumerate(samples) if at <= start), default=0)
    last = min((place for place, (at, _) in enumerate(samples) if at >= end), default=len(samples))
    return samples[first : last + 1]


def growth(samples, name):
    """A counter with labels appears only when it first grows."""
    return samples[-1][1].get(name, 0) - samples[0][1].get(name, 0)


def mean(samples, name):
    """That of a level, or the growth of a counter in a second."""
    if name in LEVELS:
        return sum(figures.get(name, 0) for _, figures in samples) / len(samples)
    return growth(samples, name) / max(samples[-1][0] - samples[0][0], 0.001)


def comparison(near, whole):
    """A line for each figure, with its mean in both lists of samples."""
    for name in whole[-1][1]:
        then = mean(near, name)
        usual = mean(whole, name)
        if "_bucket" not in name and (then or usual):
            yield f"{'*' if then > UNUSUAL * usual else ' '} {name:<68} {then:>16,.3f} {usual:>16,.3f}"


def slowest_operations(near):
    """A line for each histogram, with the highest bucket that has grown."""
    for histogram in HISTOGRAMS:
        count = growth(near, f"tidelog_{histogram}_count")
        buckets = [name for name in near[-1][1] if name.startswith(f"tidelog_{histogram}_bucket")]
        bounds = [float(re.search(r'le="(.*?)"', name)[1]) for name in buckets if growth(near, name) >= count]
        if count and bounds:
            yield f"  tidelog_{histogram}: the slowest of {count:,.0f} took at most {1_000 * min(bounds):g} ms"


def cause(second):
    """Names the step that has most of the longest wait."""
    if second["noticed_us"] > second["received_us"] / 2:
        return "The benchmark itself ran late, so look at the machine and not at the broker."
    if second["acknowledged_us"] > second["received_us"] / 2:
        return "The acknowledgements were late too, so the records waited in the write path."
    return "The acknowledgements came much earlier, so the records waited in the read path."


def explain(timeline, watch):
    """The lines about the second in which the record with the longest end-to-end latency was due."""
    seconds = timeline["seconds"]
    ranked = sorted(range(len(seconds)), key=lambda number: -seconds[number]["received_us"])
    slowest = seconds[ranked[0]]
    run_start = timeline["start_ms"] / 1_000
    start = run_start + ranked[0]
    end = start + 1 + slowest["received_us"] / 1e6

    clock = time.strftime("%H:%M:%S", time.gmtime(start))
    yield f"The slowest second is second {ranked[0]} of {len(seconds)}, from {clock} UTC. {cause(slowest)}"
    yield f"\n  {'longest wait in ms':<20}" + "".join(f"{name.removesuffix('_us'):>15}" for name in slowest)
    rows = [(f"second {number}", number) for number in ranked[:5]] + [("the median second", ranked[len(ranked) // 2])]
    for label, number in rows:
        yield f"  {label:<20}" + "".join(f"{us / 1_000:>15,.1f}" for us in seconds[number].values())

    for samples in filter(None, [watch.system, watch.metrics]):
        near = around(samples, start, end)
        span = f"from {near[0][0] - run_start:.1f} s to {near[-1][0] - run_start:.1f} s, for each second"
        yield f"\n  {span + f'; * exceeds {UNUSUAL} x the run':<68} {'then':>16} {'whole run':>16}"
        yield from comparison(near, around(samples, run_start, run_start + len(seconds)))
        yield from slowest_operations(near)

    lines = watch.log_lines(start, end)
    yield f"\n  The broker logged {len(lines)} lines in that time."
    yield from (f"  {line[:300]}" for line in lines[:LOG_LINES_MAX])
