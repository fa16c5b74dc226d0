"""Runs real Kafka clients against a local cluster, and prints a table of the results.

Usage: clients.py TIDELOG FOLDER [--quick] [NAME...]

TIDELOG is the command line program. FOLDER has the installed clients, and gets the directory of the
cluster and the output of the clients. The names of clients, scenarios and applications select what runs;
the default is everything, or with `--quick` the clients and scenarios of the gate. `transactions` selects all scenarios
of transactions, and `queues` all those of share groups.

Each client is a process that obeys commands (`drivers`). Each run has a topic and a group of its own,
so several run at the same time. The applications follow one after the other, each with a cluster of its own.
"""

import concurrent.futures
import functools
import os
import pathlib
import shutil
import sys
import threading
import time
import traceback

import connect
import install
import management
import queues
import quix
import scenarios
import transactions
from cluster import REPEATS_MAX, Cluster
from driver import Driver, Member
from features import CannotApply, Feature

# As many runs at a time keep two cores busy, although each mostly waits.
RUNS_MAX = 8

# Installs each client, and returns the command line of its driver.
CLIENTS = {
    "kcat": install.kcat,
    "confluent-kafka": install.python("confluent.py"),
    # The coordinator assigns the partitions of its groups.
    "kip-848": install.python("confluent.py", "group.protocol=consumer"),
    "kafka-python": install.python("kafka_python.py"),
    "aiokafka": install.python("aio.py"),
    "kafkajs": install.node("kafkajs.mjs"),
    "platformatic": install.node("platformatic.mjs"),
    "rskafka": install.rust("rskafka"),
    "java": install.java(),
    "java-kip-848": install.java("-Dgroup.protocol=consumer"),
}
# The same for the scenarios of share groups.
SHARE_CLIENTS = {
    "confluent-kafka": install.python("confluent_share.py"),
    "java": install.java(main="ApacheShare"),
    "krafka": install.rust("krafka"),
}
# The tables of the output, each with its clients.
TABLES = [(scenarios, CLIENTS), (transactions, CLIENTS), (queues, SHARE_CLIENTS)]
# The clients of the gate, whose time is limited.
QUICK = ["kcat", "confluent-kafka", "kafka-python", "aiokafka"]
# Installs each application, and tests it with the resulting command line.
APPLICATIONS = {
    "java-admin": (install.java(main="ApacheAdmin"), management.test),
    "java-share-admin": (install.java(main="ApacheShareAdmin"), queues.test_tools),
    "confluent-admin": (install.python("confluent_admin.py"), management.test),
    "connect": (install.connect, connect.test),
    "connect-exactly-once": (install.connect, connect.test_exactly_once),
    "quix-streams": (install.quix, quix.test),
}
SCENARIOS = [*scenarios.ALL, *transactions.ALL, *queues.ALL]
QUICK_SCENARIOS = [*scenarios.QUICK, *transactions.QUICK, *queues.QUICK]
LACKS = {
    "kcat": {Feature.ADMINISTRATION, Feature.REPEATED_TRANSACTIONS, Feature.STABLE_OFFSETS, Feature.TRANSACTION_OFFSETS},
    "confluent-kafka": {Feature.RECORD_LIMIT, Feature.RENEW},
    "aiokafka": {Feature.STABLE_OFFSETS},
    "kafkajs": {Feature.HEADER_ORDER, Feature.STABLE_OFFSETS},
    "krafka": {Feature.ADDED_PARTITIONS, Feature.RECREATED_TOPICS},
    "platformatic": {Feature.STABLE_OFFSETS},
    "rskafka": {Feature.GROUPS, Feature.IDEMPOTENCE, Feature.REPEATED_HEADERS, Feature.SETTINGS, Feature.TRANSACTIONS},
}


class Run:
    """A client that runs a scenario."""

    def __init__(self, cluster, folder, name, line, scenario):
        self.cluster = cluster
        self.folder = folder
        self.name = name
        self.line = line
        self.scenario = scenario
        self.topic = self.group = f"{name}-{scenario.__name__}"
        self.is_under_way = threading.Event()
        self.is_over = threading.Event()
        self.drivers = []
        # What the scenario has left out, because the client lacks it.
        self.left_out = set()
        # The cell of the table.
        self.result = "FAILED"

    def has(self, feature):
        """Whether the client has `feature`. If not, the output says that the scenario ran without it."""
        if feature in LACKS.get(self.name, ()):
            self.left_out.add(feature)
            return False
        return True

    def needs(self, feature):
        if not self.has(feature):
            raise CannotApply(f"no {feature.value}")

    def driver(self, *arguments, line=None):
        """Starts the client, or the one with the command `line`, for the cluster unless the arguments name other servers."""
        log = f"{self.folder}/logs/{self.name}-{self.scenario.__name__}-{len(self.drivers)}.log"
        line = [*(line or self.line), *(arguments or [self.cluster.servers])]
        self.drivers.append(Driver(line, log, scenarios.SECONDS_MAX))
        return self.drivers[-1]

    @functools.cached_property
    def client(self):
        """The driver that sends, reads and administers."""
        return self.driver()

    def member(self, reset="earliest"):
        return Member(self.driver(), self.group, self.topic, reset)

    def play(self):
        """Runs the scenario. Repeats it with a new topic and group if an election disturbs it."""
        for _ in range(REPEATS_MAX):
            try:
                return self.scenario(self)
            except queues.LeaderChanged as error:
                print(f"{self.topic} begins again after a change of the leader: {error}", file=sys.stderr)
                self.topic = self.group = f"{self.topic}-again"
        return self.scenario(self)

    def attempt(self):
        started = time.monotonic()
        try:
            self.play()
            self.result = f"passed {time.monotonic() - started:.0f} s" + " *" * bool(self.left_out)
        except CannotApply as reason:
            self.left_out.clear()
            self.result = str(reason)
        except Exception:
            logs = f"{self.folder}/logs/{self.name}-{self.scenario.__name__}-*.log"
            print(f"\n{self.topic} failed; the client's output: {logs}", file=sys.stderr)
            traceback.print_exc()
        finally:
            self.is_under_way.set()
            for driver in self.drivers:
                driver.close()


def run_all(cluster, folder, tables):
    """Returns a run for each client and each scenario of each table."""
    cells = [(name, line, scenario) for lines, chosen in tables for scenario in chosen for name, line in lines.items()]
    runs = [Run(cluster, folder, *cell) for cell in cells]
    rounds = [module.DISTURBED for module, _ in TABLES]
    calm = [run for run in runs if not any(run.scenario in disturbed for disturbed in rounds)]
    with concurrent.futures.ThreadPoolExecutor(RUNS_MAX) as threads:
        list(threads.map(Run.attempt, calm))
    for disturbed in filter(None, ([run for run in runs if run.scenario in some] for some in rounds)):
        with concurrent.futures.ThreadPoolExecutor(len(disturbed)) as threads:
            attempts = threads.map(Run.attempt, disturbed)
            disturb(cluster, disturbed)
            list(attempts)
    return runs


def disturb(cluster, runs):
    """Kills each node once all clients are under way."""
    try:
        for run in runs:
            run.is_under_way.wait()
        cluster.kill_each()
    finally:
        for run in runs:
            run.is_over.set()


def select(names):
    """The clients, scenarios and applications that the arguments select."""
    is_quick = "--quick" in names
    names = [name for name in names if name != "--quick"]
    all_clients = list(CLIENTS | SHARE_CLIENTS)
    known = [*all_clients, *(scenario.__name__ for scenario in SCENARIOS), "transactions", "queues", *APPLICATIONS]
    for name in names:
        if name not in known:
            sys.exit(f"`{name}` is no client, scenario or application; the names are {', '.join(known)}")
    if names == ["queues"] and not is_quick:
        names.append("java-share-admin")
    applications = [name for name in APPLICATIONS if name in names or not (names or is_quick)]
    if names and set(names) <= set(APPLICATIONS):
        return [], [], applications
    clients = [name for name in all_clients if name in names] or (QUICK if is_quick else all_clients)
    for module in (transactions, queues):
        if module.__name__ in names:
            names += [scenario.__name__ for scenario in module.ALL]
    chosen = [scenario for scenario in SCENARIOS if scenario.__name__ in names]
    return clients, chosen or (QUICK_SCENARIOS if is_quick else SCENARIOS), applications


def run_application(tidelog, folder, name):
    """Returns the result for the output."""
    installer, test = APPLICATIONS[name]
    log = folder / f"logs/{name}.log"
    try:
        line = installer(folder)
    except install.Missing as missing:
        print(f"{name} cannot run: {missing}", file=sys.stderr)
        return "FAILED"
    started = time.monotonic()
    (folder / name).mkdir(exist_ok=True)
    try:
        with open(log, "w") as output:
            test(tidelog, folder / name, line, output)
    except Exception:
        print(f"\n{name} failed; its output: {log}", file=sys.stderr)
        traceback.print_exc()
        return "FAILED"
    return f"passed {time.monotonic() - started:.0f} s"


@functools.cache
def install_client(folder, name, installer):
    """Returns the command line of a client. Ends the test if its program is missing."""
    try:
        return installer(folder)
    except install.Missing as missing:
        sys.exit(f"{name} cannot run: {missing}")


def install_all(folder, clients, chosen):
    """Returns each table that has something to run: the command lines of its clients, and its scenarios."""
    tables = []
    for module, installers in TABLES:
        columns = [scenario for scenario in chosen if scenario in module.ALL]
        if rows := [name for name in clients if columns and name in installers]:
            tables.append(({name: install_client(folder, name, installers[name]) for name in rows}, columns))
    return tables


def print_table(clients, chosen, runs):
    cells = {(run.name, run.scenario): run.result for run in runs}
    rows = [["client", *(scenario.__name__ for scenario in chosen)]]
    for name in clients:
        rows.append([name, *(cells[name, scenario] for scenario in chosen)])
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())
    for run in runs:
        if run.left_out:
            without = ", ".join(sorted(feature.value for feature in run.left_out))
            print(f"* {run.name} {run.scenario.__name__}: without {without}, which the client does not have")


def main():
    tidelog, folder, *names = sys.argv[1:]
    folder = pathlib.Path(folder)
    clients, chosen, applications = select(names)
    tables = install_all(folder, clients, chosen)
    shutil.rmtree(folder / "logs", ignore_errors=True)
    os.makedirs(folder / "logs")
    results = []
    if tables:
        cluster = Cluster(tidelog, folder)
        try:
            cluster.settle()
            runs = run_all(cluster, folder, tables)
        finally:
            cluster.down()
        for lines, columns in tables:
            print_table(list(lines), columns, [run for run in runs if run.scenario in columns])
        results = [run.result for run in runs]
    for name in applications:
        results.append(run_application(tidelog, folder, name))
        print(f"{name}: {results[-1]}", flush=True)
    # A run in which nothing passed has shown nothing.
    is_success = "FAILED" not in results and any(result.startswith("passed") for result in results)
    sys.exit(0 if is_success else 1)


main()
