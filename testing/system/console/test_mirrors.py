"""The pages of mirrors, with one node on each side."""

import json
import re

import pytest

from system.harness.processes import SECONDS_MAX


@pytest.fixture(scope="module")
def source(new_cluster):
    with new_cluster() as source:
        source.start(nodes=1).run("channel", "create", "orders", "payments", "refunds", "--partitions", 2)
        source.run("produce", "orders", given="paid\n" * 100)
        yield source


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        yield cluster.start("--name", "west", nodes=1)


def test_a_mirror_is_shown_paused_and_halted(source, cluster, page):
    def has_row(text):
        page.get_by_role("row", name=re.compile(text)).wait_for(timeout=SECONDS_MAX * 1_000)

    page.goto("/console/mirrors")
    page.shows("There is no mirror.")
    cluster.mirror("east", source)
    has_row(r"east .*following 3 \d+ s 0 ")
    page.inspect("mirrors")
    assert 'tidelog_mirror_lag_offsets{mirror="east"} 0' in cluster.get(0, "/metrics")

    page.link("east")
    page.link("Pause")
    page.shows("A paused mirror copies nothing.")
    page.inspect("pause-mirror")
    page.press("Pause the mirror", "The mirror is paused.")
    assert json.loads(cluster.get(0, "/v1/mirrors/east"))["state"] == "paused"
    page.link("Resume")
    page.press("Resume the mirror", "The mirror continues.")

    source.delete("payments")
    source.create("payments", partitions=2)
    has_row("^payments .*halted")
    page.has_level("degraded")
    # Regression: the cause of a halt did not name its partition.
    page.shows("partition 1 of payments: ")
    page.inspect("mirror")
    assert "mirror_halted" in cluster.findings()
    assert cluster.attempt("mirror", "status").returncode == 4

    page.link("orders")
    page.shows("It gets its records from the mirror east.")
    page.inspect("mirrored-channel")
    assert page.goto("/console/mirror?name=north").status == 404
