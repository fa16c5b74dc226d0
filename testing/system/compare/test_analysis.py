"""Tests the rules of the comparison with invented figures. They start no broker."""

import itertools
import types
from xml.etree import ElementTree

import pytest

from system.compare import chart
from system.compare.steady import is_steady, warm_up
from system.compare.watch import explain


def test_a_rate_is_steady_once_it_has_stopped_rising():
    assert is_steady([10, 40] + [98, 101, 97, 100, 104, 99] * 2)


@pytest.mark.parametrize(
    "figures",
    [[100] * 11, list(range(100, 112)), list(range(111, 99, -1)), [100] * 11 + [130], [0] * 12],
    ids=["too few", "slow rise", "slow fall", "jump", "no work"],
)
def test_a_rate_is_not_steady(figures):
    assert not is_steady(figures)


@pytest.mark.parametrize(("step", "rounds"), [(0, 12), (50, 15)], ids=["steady", "rising"])
def test_the_warm_up_ends_when_all_loads_are_steady_or_at_the_limit(step, rounds):
    rates = {"flat": itertools.repeat(100), "other": itertools.count(100, step)}

    figures = warm_up(list(rates), lambda load: next(rates[load]), rounds_max=15)

    assert [len(one) for one in figures.values()] == [rounds, rounds]


def test_the_report_names_the_slowest_second_and_marks_only_what_was_unusual_in_it():
    usual = {"noticed_us": 100, "acknowledged_us": 900, "received_us": 1_000}
    seconds = [usual] * 12 + [usual | {"acknowledged_us": 790_000, "received_us": 800_000}] + [usual] * 7
    system = [(100 + at, {"disk: writes": 50 * at, "disk: ms in flushes": at + 700 * (at > 12)}) for at in range(21)]
    watch = types.SimpleNamespace(system=system, metrics=[], log_lines=lambda start, end: [f"from {start} to {end}"])

    lines = list(explain({"start_ms": 100_000, "seconds": seconds}, watch))

    assert "second 12 of 20" in lines[0] and "write path" in lines[0]
    assert [line.split() for line in lines if line.startswith("*")] == ["* disk: ms in flushes 351.000 36.000".split()]
    assert lines[-1] == "  from 112.0 to 113.8"


def test_a_joined_chart_has_each_picture_below_the_last_one_and_the_notes():
    picture = '<!-- A comment. -->\n<svg width="860" height="100"></svg>'

    root = ElementTree.fromstring(chart.join([picture, picture], ["a < b"]))

    assert [part.get("transform") for part in root.findall("{*}g")] == ["translate(0 0)", "translate(0 100)"]
    assert root.find("{*}text").text == "a < b" and int(root.get("height")) > 200
