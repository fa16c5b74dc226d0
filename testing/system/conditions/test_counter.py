"""Two writers must never both succeed with the same condition, whichever front-ends they use and whoever leads.

So 16 writers raise one counter. Each reads the last value, and appends the next one if the log still ends there.
Meanwhile the test kills the leader again and again. Porcupine then searches for one order of all appends that explains
their results and their times. The reads are no part of that history, because they may be stale.
"""

import collections
import dataclasses
import functools
import itertools
import json
import random
import time
from pathlib import Path

import pytest

from system.conditions.writers import (
    CHANNEL,
    HttpWriter,
    KafkaWriter,
    NativeWriter,
    Outcome,
    Result,
    RetryingHttpWriter,
)
from system.harness import install
from system.harness.processes import run, until, write_script

WRITERS = [KafkaWriter] * 5 + [NativeWriter] * 5 + [HttpWriter] * 3 + [RetryingHttpWriter] * 3
KILLS = 10
# Each result changes the longest pause of all writers by its factor. So there are two conflicts for each success on
# any machine, and the history stays small enough for Porcupine. With pauses of their own, slow writers would starve.
PAUSE_FACTORS = {Outcome.STORED: 0.96, Outcome.CONFLICT: 1.02}
PAUSE_SECONDS_MAX = 2
# The longest time between two kills.
PHASE_SECONDS_MAX = 600


@dataclasses.dataclass(frozen=True)
class Attempt:
    writer: int
    # That of the record. No other attempt has it.
    key: str
    expected: int
    called: int
    returned: int
    result: Result


class Counter:
    """The writers, and the history of their appends."""

    def __init__(self, cluster, goal, seed):
        self.cluster = cluster
        self.goal = goal
        self.random = random.Random(seed)
        self.keys = itertools.count()
        self.pause_seconds = 0.1
        # The highest value that a writer has read.
        self.value = 0
        self.attempts = []

        cluster.create(CHANNEL, "--set", "conditional.append.enable=true")
        self.writers = [kind(cluster, self.random) for kind in WRITERS]
        self.loops = [cluster.loop(functools.partial(self.step, number)) for number in range(len(WRITERS))]

    def step(self, number):
        writer = self.writers[number]
        time.sleep(self.random.uniform(0, self.pause_seconds))
        end, text = writer.read() or (0, "0")
        value = int(text)
        self.value = max(self.value, value)
        if value >= self.goal:
            return

        key = str(next(self.keys))
        called = time.monotonic_ns()
        result = writer.append(end, key, str(value + 1))
        self.attempts.append(Attempt(number, key, end, called, time.monotonic_ns(), result))
        self.pause_seconds = min(self.pause_seconds * PAUSE_FACTORS.get(result.outcome, 1), PAUSE_SECONDS_MAX)

    def wait_for(self, value):
        def is_reached():
            for loop in self.loops:
                loop.check()
            return self.value >= value

        until(f"the counter is {value}", is_reached, PHASE_SECONDS_MAX)

    def kill_leader(self):
        [leader] = until("a leader", lambda: [node for node in self.cluster.leaders(CHANNEL) if node is not None])
        self.cluster.restart(leader, "--kill")

    def finish(self):
        """Returns the records of the log."""
        self.wait_for(self.goal)
        for loop in self.loops:
            loop.close()
        return self.cluster.records(CHANNEL)

    def outcomes(self):
        """How often each kind of writer has got each outcome."""
        counts = {kind.name: collections.Counter() for kind in WRITERS}
        for attempt in self.attempts:
            counts[WRITERS[attempt.writer].name][attempt.result.outcome.value] += 1
        return counts


@pytest.fixture(scope="module")
def judge():
    """Returns Porcupine's result for attempts and the final end of their log."""
    program = install.go_program("porcupine", Path(__file__).with_name("porcupine"))

    def flat(attempt):
        fields = dataclasses.asdict(attempt)
        return fields.pop("result") | fields

    def judge(attempts, end, folder):
        history = [flat(attempt) for attempt in attempts if attempt.result.outcome != Outcome.FAILED]
        text = json.dumps({"attempts": history, "end": end})
        # The folder of a failed test stays.
        (folder / "history.json").write_text(text)
        return run(program, given=text, timeout=None).strip()

    return judge


# Each append has its expected end, the times of its call and its return, and its result.
@pytest.mark.parametrize(
    ("appends", "end", "verdict"),
    [
        pytest.param([(0, 1, 4, Result("stored")), (0, 2, 3, Result("conflict", end=1))], 1, "Ok", id="race"),
        pytest.param([(0, 1, 4, Result("stored")), (0, 2, 3, Result("stored"))], 2, "Illegal", id="two winners"),
        pytest.param([(0, 3, 4, Result("stored")), (0, 1, 2, Result("conflict"))], 1, "Illegal", id="early conflict"),
        pytest.param([(0, 1, 2, Result("stored")), (0, 3, 4, Result("conflict", end=2))], 1, "Illegal", id="wrong end"),
        pytest.param([(0, 1, 2, Result("stored"))], 0, "Illegal", id="lost record"),
        pytest.param([(0, 1, 2, Result("unknown")), (0, 3, 4, Result("stored"))], 1, "Ok", id="unknown is lost"),
        pytest.param([(0, 1, 2, Result("unknown")), (0, 3, 4, Result("conflict"))], 1, "Ok", id="unknown is stored"),
        pytest.param([(0, 1, 2, Result("unknown")), (0, 3, 4, Result("stored"))], 2, "Illegal", id="unknown wins too"),
    ],
)
def test_the_model(judge, tmp_path, appends, end, verdict):
    attempts = [Attempt(writer, "", *append) for writer, append in enumerate(appends)]
    assert judge(attempts, end, tmp_path) == verdict


def test_a_seeded_defect_is_rejected(judge, cluster, option):
    # `tidelog up` does not pass this variable on.
    line = f'SEEDED_DEFECT=ConditionAtProposal exec "{cluster.programs}/tidelogd" "$@"'
    cluster.start(server=write_script(cluster.folder / "tidelogd", line))
    counter = Counter(cluster, 100, option("--seed", 1))
    records = counter.finish()
    print(f"\n{len(records)} records have raised the counter to {counter.value}")
    verdict = judge(counter.attempts, len(records), cluster.folder)
    assert verdict == "Illegal", "only a build of the tests or of the whole workspace has seeded defects"


def test_the_history_is_linearizable_while_leaders_are_killed(judge, cluster, option):
    goal = option("--appends", 10_000)
    counter = Counter(cluster.start(), goal, option("--seed", 1))
    for kill in range(1, KILLS + 1):
        counter.wait_for(goal * kill // (KILLS + 1))
        counter.kill_leader()
    records = counter.finish()

    print(f"\n{len(counter.attempts)} attempts, {KILLS} killed leaders")
    for name, counts in counter.outcomes().items():
        print(f"{name}: {dict(sorted(counts.items()))}")
        assert counts["stored"] and counts["conflict"], f"the writers `{name}` have not competed"

    started = time.monotonic()
    assert judge(counter.attempts, len(records), cluster.folder) == "Ok"
    print(f"Porcupine has taken {time.monotonic() - started:.1f} s")

    assert [record["value"] for record in records] == [str(value) for value in range(1, goal + 1)]
    offsets = {record["key"]: record["offset"] for record in records}
    for attempt in counter.attempts:
        found = offsets.get(attempt.key)
        if attempt.result.outcome == Outcome.STORED:
            assert found == attempt.expected == attempt.result.offset, attempt
        elif attempt.result.outcome == Outcome.UNKNOWN:
            assert found in (None, attempt.expected), attempt
        else:
            assert found is None, attempt
