"""Runs each test that has the argument `run` or `client` with each Kafka client that has what the test needs.

Each client is a process that obeys commands (`drivers/`). Tests that kill no node share one cluster, because more would
overload two cores. Each run has a topic and a group of its own. The logs of these nodes stay in `SHARED`.
"""

import shutil

import pytest

from system.clients.features import CLIENTS, QUICK
from system.clients.run import LeaderChanged, Run
from system.harness import install
from system.harness.cluster import Cluster

SHARED = install.HOME / "clients"
REPEATS_MAX = 3


def pytest_configure(config):
    """The first process of pytest removes the former cluster, and ends the new one."""
    if not hasattr(config, "workerinput"):
        cluster = Cluster(SHARED, config.getoption("--programs"))
        cluster.kill_all()
        shutil.rmtree(SHARED, ignore_errors=True)
        config.add_cleanup(cluster.kill_all)


def pytest_generate_tests(metafunc):
    if "client" in metafunc.fixturenames:
        marks = {name: list(metafunc.definition.iter_markers(name)) for name in ["clients", "only", "needs"]}
        clients = marks["clients"][0].args[0] if marks["clients"] else CLIENTS
        clients = [client for client in clients if all(client.name in mark.args for mark in marks["only"])]
        clients = [client for client in clients if all(client.lacks.isdisjoint(mark.args) for mark in marks["needs"])]
        metafunc.parametrize("client", clients, ids=[client.name for client in clients])


def pytest_collection_modifyitems(config, items):
    def client_of(item):
        return item.callspec.params["client"].name if "client" in item.fixturenames else ""

    if config.getoption("--quick"):
        items[:] = [item for item in items if item.get_closest_marker("quick") and client_of(item) in [*QUICK, ""]]
    # A process gets neighbours, so the long runs of one test must be apart.
    items.sort(key=client_of)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem):
    """Repeats a test with a new topic and group if an election disturbs it."""
    try:
        return (yield)
    except LeaderChanged as error:
        run = pyfuncitem.funcargs["run"]
        if run.topic.count("-again") == REPEATS_MAX:
            raise
        print(f"{run.topic} begins again after a change of the leader: {error}")
        run.topic = run.group = f"{run.topic}-again"
        return pyfuncitem.runtest() or True


@pytest.fixture(scope="session")
def shared_cluster(programs):
    cluster = Cluster(SHARED, programs)
    with install.locked(SHARED.name):
        if SHARED.exists():
            cluster.up()
            return cluster
        SHARED.mkdir()
        # Other clusters share the processors, and a late heartbeat must not cause an election.
        return cluster.start(settings={"raft.tick_ms": 200}).settle()


@pytest.fixture
def run(request, client, new_sandbox):
    if request.node.get_closest_marker("kills"):
        cluster = request.getfixturevalue("cluster").start().settle()
    else:
        cluster = request.getfixturevalue("shared_cluster")
    with new_sandbox() as sandbox:
        yield Run(cluster, sandbox, client, f"{client.name}-{request.function.__name__}")
