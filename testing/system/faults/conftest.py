"""Provokes faults on real nodes, and lets the doctor heal them. See docs/operations/doctor.md.

For each fault:
1. The cluster is healthy, and no alert for a finding fires.
2. After the fault, the verdict has the expected finding, and Prometheus fires its alert.
3. The test runs the commands that `tidelog doctor --json` prints, and nothing else, until it finds nothing.
   If the fault needs a person, the doctor must say so, and the test plays that person first.
4. The verdict is healthy, the alert has ended, and the acknowledged records are there.
"""

import argparse
import concurrent.futures
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import time

from cluster import Cluster, system, wait
from scenarios import FAULTS

PROGRAMS = {"prometheus": "prometheus", "faketime": "faketime", "nft": "nftables", "ip": "iproute2", "kcat": "kcat"}
NAMESPACES = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
EXIT_CODES = {"healthy": 0, "unknown": 3, "degraded": 4, "unavailable": 5, "data_lost": 6}
COMMANDS_MAX = 8
PERSONS_MAX = 10


def doctor(cluster):
    done = cluster.run("--json", "doctor", check=False)
    report = json.loads(done.stdout)
    print(json.dumps(report, indent=1), flush=True)
    assert done.returncode == EXIT_CODES[report["level"]], f"exit code {done.returncode} for {report['level']}"
    for finding in report["findings"]:
        assert finding["risk"] and finding["summary"], finding
    return report["findings"]


def steps_of(findings, action):
    return [finding for finding in findings if finding["next"]["action"] == action]


def heal(cluster):
    """Runs the doctor's commands until it finds nothing. Returns them, and whether it has announced a loss."""
    commands, is_announced = [], False

    def one_round():
        nonlocal is_announced
        findings = doctor(cluster)
        is_announced |= any(finding["level"] == "data_lost" for finding in findings)
        pasted = [finding["next"]["command"] for finding in steps_of(findings, "run")]
        assert not re.search(r"channel (delete|trim)|replace-node.*--force", " ".join(pasted)), f"they give records up: {pasted}"
        # Only a person gives records up. This one has nothing to save.
        tasks = " ".join(finding["next"]["task"] for finding in steps_of(findings, "person"))
        typed = [shlex.split(command)[1:] for command in re.findall(r"Only then [^`]*`([^`]+)`", tasks)]
        for command in dict.fromkeys(pasted + [shlex.join(cluster.line(*words)) for words in typed]):
            commands.append(command)
            assert len(commands) <= COMMANDS_MAX, f"the commands do not help: {commands}"
            cluster.paste(command)
        return not findings

    wait("the doctor to find nothing", one_round)
    return commands, is_announced


def check_records(cluster, loses):
    channels = [channel["name"] for channel in cluster.json("channel", "list")["channels"]]
    for channel, sent in cluster.sent.items():
        read = sorted(cluster.run("consume", channel).stdout.splitlines()) if channel in channels else []
        expected = sent[len(sent) - len(read) :] if channel == loses else sent
        assert read == expected, f"{channel} has {len(read)} records, or other ones than the {len(sent)} that were sent"
    cluster.send("orders")


def short(command):
    """The names of the programs and subcommands in a command."""
    names = []
    for part in command.split(" && "):
        words = shlex.split(part)
        own = [word for word in words[1:] if re.fullmatch(r"[a-z][a-z-]+|--acknowledge|--force|-[A-Z]+", word)]
        own = own[:2] + [word for word in own[2:] if word.startswith("-")]
        names.append(" ".join((own if words[0].endswith("tidelog") else [words[0], *own])))
    return " && ".join(names)


def provoke(fault, tidelog, folder):
    """Runs one fault, inside of its namespaces. Returns the alert and what has healed it."""
    system("ip", "link", "set", "lo", "up")
    system("mount", "-t", "tmpfs", "shm", "/dev/shm")
    cluster = Cluster(tidelog, folder)
    steps = fault.steps(cluster)
    next(steps)
    wait("a healthy cluster", lambda: not cluster.kinds())
    wait("the first scrape", lambda: cluster.query("tidelog_health_level"))
    wait("no alert for a finding", lambda: not any(cluster.alerts()))
    next(steps, None)
    wait(f"the finding {fault.kind}", lambda: fault.kind in cluster.kinds())
    alert = wait(f"an alert for {fault.kind}", lambda: cluster.alerts().get(fault.kind))
    if fault.asks:
        findings = doctor(cluster)
        assert fault.asks in [finding["kind"] for finding in steps_of(findings, "person")], "it asks for no person"
        assert not steps_of(findings, "run"), "it prints a command that cannot help"
        next(steps, None)
    commands, is_announced = heal(cluster)
    assert commands or fault.asks, "the fault has ended without a command"
    assert is_announced == (fault.loses is not None), f"the doctor has announced a loss: {is_announced}"
    wait("a healthy verdict", lambda: not cluster.kinds())
    wait("the end of the alert", lambda: fault.kind not in cluster.alerts())
    check_records(cluster, fault.loses)
    return alert, "; ".join(["a person"] * bool(fault.asks) + [short(command) for command in commands])


def run_apart(fault, tidelog, folder):
    """Returns the row of the table, and whether the fault has passed. The folder of a failed one stays."""
    folder, started = folder / fault.name, time.monotonic()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    line = [*NAMESPACES, sys.executable, "-B", __file__, "--inside", tidelog, folder, fault.name]
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith(("_profile", "_proxy"))}
    with open(folder / "output", "w") as output:
        passed = subprocess.run(line, stdout=output, stderr=output, env=environment).returncode == 0
    last = (folder / "output").read_text().strip().rpartition("\n")[2]
    alert, healed = json.loads(last) if passed else ("-", f"FAILED, see {folder}/output: {last[:200]}")
    if passed:
        shutil.rmtree(folder)
    print(f"{fault.name}: {healed}", file=sys.stderr, flush=True)
    return [fault.name, fault.kind, alert, f"{time.monotonic() - started:.0f} s", healed], passed


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("tidelog", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("folder", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("names", nargs="*", help="only these faults: " + ", ".join(fault.name for fault in FAULTS))
    parser.add_argument("--jobs", type=int, default=4, help="faults at a time")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_intermixed_args()
    chosen = [fault for fault in FAULTS if fault.name in given.names or not given.names]
    if len(chosen) < len(set(given.names)):
        parser.error("unknown fault; --help lists all")
    if given.inside:
        return print(json.dumps(provoke(chosen[0], given.tidelog, given.folder)))
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if missing := [package for program, package in PROGRAMS.items() if not shutil.which(program)]:
        sys.exit(f"error: install these Debian packages first: {' '.join(missing)}")
    assert sum(bool(fault.asks) for fault in FAULTS) <= PERSONS_MAX
    with concurrent.futures.ThreadPoolExecutor(given.jobs) as pool:
        results = list(pool.map(lambda fault: run_apart(fault, given.tidelog, given.folder), chosen))
    rows = [["fault", "verdict", "alert", "time", "healed by"], *(row for row, _ in results)]
    widths = [max(len(row[column]) for row in rows) for column in range(5)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
    passed = sum(passed for _, passed in results)
    print(f"{passed} of {len(results)} faults were seen, raised an alert, and were healed")
    sys.exit(passed < len(results))


main()
