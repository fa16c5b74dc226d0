"""An unsafe recovery continues with a catalogue that lacks keys, after the first master key was destroyed."""

import shutil

import pytest

from system.encryption.sites import SECRET
from system.harness.processes import until


def recover(site, before):
    """Goes back to the catalogue `before` a step. Returns the remaining master key."""
    old, new = site.new_key(), site.new_key()
    site.begin(old, nodes=1).give([0], old, new)
    checkpoints, saved = site.data(0) / "checkpoints/0", site.folder / "saved"
    steps = {
        "channel": lambda: site.create("orders"),
        "enabling": lambda: (site.run("keys", "enable"), site.write("orders", 5)),
        "rotation": lambda: (site.run("keys", "rotate", "--to", new), site.write("orders", 5)),
    }
    for name, step in steps.items():
        if name == before:
            site.down()
            shutil.copytree(checkpoints, saved)
            site.up()
        step()
    site.down()
    shutil.rmtree(site.data(0) / "raft")
    shutil.rmtree(checkpoints)
    saved.rename(checkpoints)
    site.write_keys(site.node(0), new)
    site.run("cluster", "recover", "--data-dir", site.data(0), "--accept-loss", "--yes")
    site.up()
    return new


@pytest.mark.parametrize("before", ["enabling", pytest.param("rotation", marks=pytest.mark.quick)])
def test_the_node_gives_the_catalogue_its_keys_back(site, before):
    master = recover(site, before)
    site.write("orders", 5)
    until("the end of the rotation", lambda: site.report("keys", "status").get("unfinished") == [])
    assert site.report("keys", "status")["current"] == master
    site.down()
    for path in site.data(0).glob("logs/*/*.key"):
        path.unlink()
    site.up()
    site.check("orders")
    assert not site.files_with(SECRET)


def test_a_channel_that_the_catalogue_lacks_moves_to_quarantine_with_its_keys(site):
    recover(site, "channel")
    [logs] = site.data(0).glob("quarantine/**/logs")
    site.run("import", "orders", "--data-dir", logs.parent, "--generation", 1, "--unproven", "take")
    site.check("orders")
    assert not site.files_with(SECRET)
