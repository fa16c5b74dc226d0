"""Measures one node beside one broker of Apache Kafka, and writes a report and charts.

1. Both start once, see `brokers`.
2. For each listener and part, Kafka warms up, see `steady`. Then `tidelog bench kafka` alternates the rounds.
3. The part `long` runs a fixed rate with retention, and explains its slowest second, see `watch`.

A fault or a lost record ends the run. Its part then has no figures, and there is no chart of all parts. A slow broker
is no failure.
"""

import contextlib
import json
import os
import time

import pytest

from system.compare import chart, steady
from system.compare.brokers import LISTENERS, Bench, Tls, WarmKafka, start_tidelog
from system.compare.watch import PAUSE_SECONDS, READ, Watch, around, explain, growth
from system.harness.install import KAFKA, TARGET
from system.harness.processes import Loop, run

PARTS = {
    "writes": ["single", "services", "keyed", "spread", "large"],
    "reads": ["replay-single", "replay-spread", "replay-large"],
    "latency": ["latency", "fan-out"],
    "long": ["lagging"],
}
BROKERS = ["kafka", "kafka-fsync", "tidelog"]
COLUMNS = "records_per_s min_per_s max_per_s ratio p50_us p99_us p999_us server_us_per_record server_us_per_request"
WARM_UP_SECONDS_MAX = 5
# Those of the load `lagging`.
LONG_RATE = 20_000
LONG_PARTITIONS = 4
# In a shorter run, retention may remove nothing.
LONG_SECONDS_MIN = 30
LAG_SECONDS_MIN = 4


def chosen(option, name, known):
    """The values of an option with a list, in the order of `known`. Without the option, all."""
    values = option(name, ",".join(known)).split(",")
    if not set(values) <= set(known):
        pytest.exit(f"{name} takes {', '.join(known)}", pytest.ExitCode.USAGE_ERROR)
    return [value for value in known if value in values]


def table(results):
    head = ["load", "cluster", *COLUMNS.split()]
    rows = [head, *(["-" if result[name] is None else str(result[name]) for name in head] for result in results)]
    widths = [max(map(len, column)) for column in zip(*rows)]
    return "\n".join("  ".join(cell.rjust(width) for cell, width in zip(row, widths)) for row in rows)


def evict_sealed_segments(folder, lag):
    """Takes segments out of the page cache after their last write, and before the lagging consumers reach them.

    Linux drops only clean pages, so this is repeated.
    """
    for parent, _, names in os.walk(folder):
        # The last one is active, also while its broker stalls.
        sealed = sorted(name for name in names if name.endswith((".seg", ".log")))[:-1]
        for path in (os.path.join(parent, name) for name in sealed):
            # Retention may have removed it.
            with contextlib.suppress(FileNotFoundError):
                if PAUSE_SECONDS < time.time() - os.stat(path).st_mtime < lag / 2:
                    with open(path, "rb") as file:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def remove_earlier_results(out):
    """No file of an earlier run may pass for one of this run."""
    out.mkdir(parents=True, exist_ok=True)
    for name in "compare", *PARTS:
        for suffix in "", "-tls", *(f"-{broker}{tls}" for broker in BROKERS for tls in ("", "-tls")):
            for extension in "svg", "json", "txt":
                (out / f"{name}{suffix}.{extension}").unlink(missing_ok=True)


class Comparison:
    """The parts of one run, and their files in the folder of `--out`."""

    def __init__(self, option, cluster, kafka, out):
        self.option = option
        self.scratch = cluster.folder
        self.kafka = kafka
        self.seconds = max(1, round(option("--seconds", 10)))
        # Time for the kernel and the brokers to finish the last round, and for caches to fill.
        self.pause = min(2, self.seconds // 3)
        self.pictures = []
        self.unsteady = []
        version = run(cluster.programs / "tidelogd", "--version").splitlines()[0]
        self.conditions = (
            f"Apache Kafka {KAFKA} and {version}, one broker each. They share {len(os.sched_getaffinity(0))} "
            "processors with the benchmark. tidelog and kafka-fsync sync before they acknowledge; kafka does not."
        )
        self.out = out
        self.say(f"\n{self.conditions}")

    def say(self, text):
        print(text, flush=True)
        with open(self.out / "compare.txt", "a") as report:
            print(text, file=report)

    def notes(self, unsteady):
        warning = f"Kafka was NOT STEADY after its warm-up, and may be faster than shown: {', '.join(unsteady)}."
        return [self.conditions, *([warning] if unsteady else [])]

    def warm_up(self, bench, brokers, part, loads, *flags):
        """Runs those of the `brokers` that are Kafka, and returns the loads in which the first is not steady."""
        kafkas = [broker for broker in brokers if broker.process is self.kafka.process]
        if not kafkas:
            return []
        # A fixed rate cannot rise. The processor time for a request falls instead, and includes that of the compiler.
        figure = "server_us_per_request" if part in ("latency", "long") else "records_per_s"
        seconds = min(self.seconds, WARM_UP_SECONDS_MAX)
        timing = ["--rounds", 1, "--seconds", seconds, "--warm-up-seconds", 0, "--pause-seconds", 0]

        def measure(load):
            return bench.run(kafkas, [load], *timing, *flags)["results"][0][figure]

        unsteady = []
        for load, figures in steady.warm_up(loads, measure, self.option("--warm-ups", 30)).items():
            is_steady = steady.is_steady(figures)
            self.say(f"Kafka is {'steady' if is_steady else 'NOT STEADY'} in {load}; {figure}: {figures}")
            if not is_steady:
                unsteady.append(load + bench.suffix)
        return unsteady

    def alternate(self, bench, brokers, part, loads):
        name = part + bench.suffix
        self.say(f"\n== {name}")
        unsteady = self.warm_up(bench, brokers, part, loads)
        drawn = self.scratch / "part.svg"
        timing = ["--seconds", self.seconds, "--warm-up-seconds", max(1, self.pause), "--pause-seconds", self.pause]
        report = bench.run(brokers, loads, "--rounds", self.option("--rounds", 5), *timing, "--svg", drawn)

        self.say(f"\n{table(report['results'])}")
        self.warn(report)
        self.pictures.append(drawn.read_text())
        self.unsteady += unsteady
        (self.out / f"{name}.json").write_text(json.dumps(report | {"kafka_not_steady": unsteady}))
        (self.out / f"{name}.svg").write_text(chart.join(self.pictures[-1:], self.notes(unsteady)))

    def warn(self, report):
        for one, timeline in zip(report["rounds"], report["timelines"]):
            place = f"Round {one['round']} of {one['load']} on {one['cluster']}"
            if (one["client_cores"] or 0) > 0.9:
                self.say(f"{place} was limited by the benchmark.")
            if timeline and timeline["has_backlog"]:
                self.say(f"{place} ended with a backlog.")

    def run_long(self, bench, broker):
        name = f"long-{broker.name}{bench.suffix}"
        seconds = self.option("--long-seconds", 600)
        rate = self.option("--rate", LONG_RATE)
        lag = max(seconds // 10, LAG_SECONDS_MIN)
        self.say(f"\n== {name}: {rate:,} records/s for {seconds} s, read again after {lag} s, kept for {3 * lag} s")
        self.warm_up(bench, [broker], "long", PARTS["long"], "--rate", rate, "--lag-seconds", 1)
        # A segment is sealed and evicted well before the lagging consumer reaches it. Kafka needs at least 1 MiB.
        segment_bytes = max(rate * 1_024 // LONG_PARTITIONS * lag // 3, 1 << 20)
        flags = ["--rounds", 1, "--seconds", seconds, "--rate", rate, "--lag-seconds", lag, "--warm-up-seconds", lag]
        flags += ["--set", f"retention.ms={3_000 * lag}", "--set", f"segment.bytes={segment_bytes}"]
        evicting = Loop(lambda: evict_sealed_segments(broker.data, lag), PAUSE_SECONDS)
        with contextlib.closing(evicting), contextlib.closing(Watch(broker)) as watch:
            report = bench.run([broker], PARTS["long"], *flags)

        [timeline] = report["timelines"]
        start = timeline["start_ms"] / 1_000
        disk_mib = growth(around(watch.system, start, start + seconds), READ)
        lagging_mib = timeline["lagging_records"] / 1_024
        reading = (
            f"The lagging consumers got {lagging_mib:,.0f} MiB, and the broker read {disk_mib:,.0f} MiB from disk."
        )
        assert timeline["removed_records"] > 0, "no figures: retention has removed nothing"
        assert disk_mib > lagging_mib / 2, f"no figures: the consumers did not read from the disk. {reading}"
        self.say(f"\n{table(report['results'])}\n")
        self.warn(report)
        self.say(f"{reading} Retention removed {timeline['removed_records']:,} records.")
        self.say("\n".join(explain(timeline, watch)))
        (self.out / f"{name}.json").write_text(json.dumps(report | {"system": watch.system, "metrics": watch.metrics}))

    def finish(self):
        if self.pictures:
            (self.out / "compare.svg").write_text(chart.join(self.pictures, self.notes(self.unsteady)))
        print(f"\nThe report and the charts are in {self.out}")


def test_compare(option, cluster, new_sandbox):
    listeners = chosen(option, "--listeners", LISTENERS)
    names = chosen(option, "--brokers", BROKERS)
    wanted = chosen(option, "--loads", [load for loads in PARTS.values() for load in loads])
    parts = {part: [load for load in PARTS[part] if load in wanted] for part in chosen(option, "--parts", list(PARTS))}
    assert any(parts.values()), "no load of --loads belongs to --parts"
    assert option("--long-seconds", LONG_SECONDS_MIN) >= LONG_SECONDS_MIN, "--long-seconds is too short for retention"
    file_system = run("stat", "--file-system", "--format=%T", cluster.folder).strip()
    assert file_system not in ("tmpfs", "ramfs"), "a sync in memory costs nothing: set TMPDIR to a folder on a disk"

    out = option("--out", TARGET / "compare")
    remove_earlier_results(out)
    tls = Tls(cluster)
    with new_sandbox(WarmKafka, tls) as apache:
        kafka, with_fsync = apache.start().brokers()
        brokers = [broker for broker in (kafka, with_fsync, start_tidelog(cluster, tls)) if broker.name in names]
        # A sync does not change a replay, and the long run is too long for a third turn.
        distinct = [broker for broker in brokers if broker is not with_fsync or kafka not in brokers]
        comparison = Comparison(option, cluster, kafka, out)
        for bench in (Bench(cluster, tls, listener) for listener in listeners):
            for part, loads in parts.items():
                if loads and part != "long":
                    comparison.alternate(bench, distinct if part == "reads" else brokers, part, loads)
        for broker in distinct if parts.get("long") else []:
            comparison.run_long(Bench(cluster, tls, listeners[0]), broker)
        comparison.finish()
