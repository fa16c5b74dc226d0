"""Gives each test clusters of its own, because most tests kill nodes."""

import contextlib

import pytest

from system.mirror.sites import Site

# Only the task `mirror-speed` runs it, by its name.
collect_ignore = ["test_speed.py"]


def pytest_collection_modifyitems(config, items):
    if config.getoption("--quick"):
        items[:] = [item for item in items if item.get_closest_marker("quick")]


@pytest.fixture
def new_site(new_sandbox, programs):
    """Makes a `Site`, which the test has to `begin`."""
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(new_sandbox(Site, programs))


@pytest.fixture
def source(new_site):
    return new_site().begin()


@pytest.fixture
def target(new_site):
    return new_site().begin()
