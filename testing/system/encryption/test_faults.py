"""Changes of keys while nodes are killed, or while the archive fails. The simulator tries each single step."""

import random

from system.encryption.sites import SECRET, SETTINGS
from system.harness.cluster import configure
from system.harness.load import Load
from system.harness.processes import until

NODES = [0, 1, 2]


def test_kills_during_enable_and_rotate_lose_nothing(site, option):
    chance, keys = random.Random(option("--seed", 1)), [site.new_key() for _ in range(4)]
    site.begin(keys[0])
    site.run("channel", "create", "orders", *(f"idle-{number}" for number in range(30)), "--partitions", 1)
    load = Load(site, site.kafka, "load", pause=0.1)
    for old, new in zip([None, *keys], keys):
        site.give(NODES, *filter(None, [old, new]))
        load.wait_for_progress()
        change = ["keys", "rotate", "--to", new] if old else ["keys", "enable"]
        command, watched = site.spawn("change", *site.line(*change)), site.data(chance.choice(NODES)) / "logs"
        until("the first key file", lambda: any(watched.glob(f"*/*-{new}.key")), pause_max=0.005)
        site.kill(*chance.sample(NODES, chance.randint(1, 3) if old else 3))
        command.close()
        site.up()
        site.run(*change)
        site.write("orders", 20)
        if old:
            site.run("keys", "retire", old)
    site.give(NODES, keys[-1])
    site.kill(*NODES)
    site.up()
    load.verify()
    site.check("orders")
    until("equal replicas", lambda: site.succeeds("cluster", "compare", "--deep"))
    assert not site.files_with(SECRET)


def test_a_rotation_is_not_complete_without_the_archive(site):
    old, new = site.new_key(), site.new_key()
    site.begin(old, nodes=1).run("keys", "enable")
    site.create("orders")
    site.write("orders", 5)
    site.run("backup")
    site.give([0], old, new)
    away = site.store.rename(site.folder / "away")
    failed = site.report("keys", "rotate", "--to", new)
    assert failed["error"].startswith("E3520") and failed["outcome"] == "committed"
    assert not site.succeeds("keys", "status") and not site.succeeds("keys", "retire", old)
    away.rename(site.store)
    site.run("keys", "retire", old)
    assert site.key(new)["backups"] and not site.key(old)["backups"]


def test_a_change_that_waits_for_a_partition_and_a_member_without_the_key_are_findings(site):
    site.begin(key := site.new_key())
    site.create("single", "--replicas", 1)
    [down] = site.leaders("single")
    site.kill(down)
    # In a cluster without records, this setting does not wait for all members.
    for node in set(NODES) - {down}:
        configure(site.node(node) / "config.toml", {"encryption.required": True})
        site.restart(node, "--kill", "--force", "--no-wait")
    until("a stuck change", lambda: "key_change_stuck" in site.findings())
    site.write_keys(site.node(down), site.new_key())
    site.restart(down, "--no-wait")
    until("a missing key", lambda: "master_key_missing" in site.findings())
    site.give([down], key)
    until("the end", lambda: site.succeeds("keys", "status") and site.findings() <= {"disk_filling"})


def test_a_node_that_requires_encryption_and_cannot_enable_it_is_not_healthy(site):
    file = site.write_keys(site.folder, site.new_key())
    site.start_alone(
        kafka_listen="127.0.0.1:0", encryption_key_file=file, encryption_required="true", raft_apply_version_max=1
    )
    until("the finding", lambda: "key_change_stuck" in site.findings())
    site.refuses("upgrade all nodes", "keys", "enable")


def test_added_nodes_get_the_keys(site):
    site.start("--encrypt", nodes=1, settings=SETTINGS)
    site.create("orders")
    site.write("orders", 20)
    site.add_nodes(2)
    site.shares("orders")
    site.check("orders", "--node", 2)
    assert not site.files_with(SECRET)


def test_more_channels_than_fit_into_one_entry_get_their_keys(site):
    old, new, count = site.new_key(), site.new_key(), 600
    site.begin(old, nodes=1).give([0], old, new)
    site.run("channel", "create", *(f"idle-{number}" for number in range(count)), "--partitions", 1)
    site.run("keys", "enable")
    site.run("keys", "rotate", "--to", new)
    masters = [path.stem.split("-")[1] for path in site.data(0).glob("logs/*/*.key")]
    assert masters == [new] * 2 * (count + 1)
