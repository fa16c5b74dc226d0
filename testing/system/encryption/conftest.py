"""Selects the tests of the gate, and gives tests clusters with master keys."""

import pytest

from system.encryption.sites import Site

# Only the task `encryption-speed` runs it, by its name.
collect_ignore = ["test_speed.py"]


def pytest_collection_modifyitems(config, items):
    if config.getoption("--quick"):
        items[:] = [item for item in items if item.get_closest_marker("quick")]


@pytest.fixture
def site(new_sandbox, programs):
    """A `Site` for one test, which starts it."""
    with new_sandbox(Site, programs) as site:
        yield site
