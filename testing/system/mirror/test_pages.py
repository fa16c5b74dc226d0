"""Runs the commands of the pages "A standby region" and "From Kafka", and the examples of `tidelog mirror --help`."""

import re

import pytest

from system.harness import install
from system.harness.processes import ROOT, SECONDS_MAX, attempt, output_of, until

STANDBY, FROM_KAFKA = "operations/standby.md", "start/from-kafka.md"
EAST, WEST = "tidelog --profile east", "tidelog --profile west"


def commands(page, heading):
    """The blocks for a shell below a heading. A wait that fails must not take an hour."""
    section = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    assert blocks, f"{heading} has no commands"
    return "".join(blocks).replace("--wait 3600", f"--wait {SECONDS_MAX}")


@pytest.fixture
def shell(cluster):
    """Runs a script beside the two clusters that the page about the standby begins with."""
    own = {"PATH": f"{cluster.programs}:{cluster.variables['PATH']}", "XDG_CONFIG_HOME": str(cluster.folder)}

    def run(script):
        done = attempt("bash", "-exc", script, cwd=cluster.folder, env=cluster.variables | own)
        print(done.stdout)
        return output_of(done)

    for name in "east", "west":
        cluster.callback(run, f"tidelog down --dir {name} --force --wait-seconds 0 || true")
    with install.locked("ports"):
        run(commands(STANDBY, "A standby region"))
    return run


def test_a_switch_to_the_standby_and_back_loses_nothing(shell):
    switch, other = commands(STANDBY, "Switch without a loss"), {"east": "west", "west": "east"}
    shell(commands(STANDBY, "Set it up"))
    assert "mirrored from east" in shell(f"{WEST} channel list")

    printed = shell(switch)
    assert all(text in printed for text in ["mode: read-only", "fenced", "\nadopted: orders"])
    shell(f"seq 101 110 | {WEST} produce orders")
    shell(re.sub("east|west", lambda name: other[name[0]], switch))

    for side in EAST, WEST:
        assert shell(f"{side} consume orders") == shell("seq 110")
        assert "mirror_" not in shell(f"{side} health --json || true")


def test_the_way_back_after_a_failover_saves_the_lost_records(shell):
    shell(commands(STANDBY, "Set it up"))
    shell(f"tidelog down --dir west; echo late | {EAST} produce orders; tidelog down --dir east; tidelog up --dir west")
    assert shell(f"{WEST} mirror status east --wait 1 || echo $?").endswith("\n4\n")

    assert "1000100" in shell(commands(STANDBY, "Fail over"))
    shell(f"echo new | {WEST} produce orders; tidelog up --dir east")
    until("the finding", lambda: "behind the promotion point" in shell(f"{WEST} doctor || true"), pause_max=5)
    shell(commands(STANDBY, "Go back after a failover"))

    assert shell(f"{WEST} consume lost.orders") == "late\n"
    assert shell(f"{EAST} consume orders") == shell("seq 100; echo new")


def test_a_move_from_kafka_and_back(shell):
    shell(f"mv west/sources/{{east,kafka}}.properties; {EAST} consume orders --group billing --max 98")
    shell("tidelog profile use west")

    shell(commands(FROM_KAFKA, "Copy the topics"))
    assert "quiet" in shell(commands(FROM_KAFKA, "Switch the clients"))
    assert (
        shell("seq 101 102 | tidelog produce orders >&2; tidelog consume orders --group billing --max 3")
        == "99\n100\n101\n"
    )
    shell(commands(FROM_KAFKA, "Go back"))

    assert shell(f"{EAST} consume orders --group billing") == "102\n"


def test_the_examples_of_the_help_work(shell):
    shell(f"{EAST} channel create orders-eu payments; tidelog profile use west")
    for command in re.findall(r"^  (?!help)([a-z][a-z-]+) ", shell("tidelog mirror --help"), re.MULTILINE):
        shell(shell(f"tidelog mirror {command} --help").split("Examples:")[1])
