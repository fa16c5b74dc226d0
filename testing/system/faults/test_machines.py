"""Faults of owners and addresses, and the tools on the machine of a node."""

import json
import shutil

from system.faults.machines import ANONYMOUS, DATA
from system.faults.test_faults import overwrite
from system.harness.processes import until


def test_own_machine(cluster, operator):
    """Regression: without a profile, the doctor called a healthy node degraded, and `health` failed."""
    operator.start()
    machine = cluster.machines[0]
    for user in "root", "tidelog":
        cluster.on(0, f"sudo -u {user} tidelog health --wait 60")
        until("nothing is found", lambda: not operator.doctor(cluster.hosts[0], user))
    stranger = machine.attempt("sudo", "-u", "nobody", "tidelog", "health")
    assert stranger.returncode == 2 and "E3460" in stranger.stdout
    assert "E3201" in machine.attempt("tidelog", "channel", "delete", "orders").stdout

    cluster.kill(0)
    until("a verdict of the others", lambda: machine.attempt("tidelog", "health").returncode == 4)
    operator.follow(operator.doctor(cluster.hosts[0]), cluster.hosts[0])
    assert operator.commands == ["sudo systemctl start tidelog"]
    operator.recover("node_down", None)


def test_new_disk_of_root(cluster, operator):
    """Regression: the doctor did not notice that the node's user cannot write to an empty data directory."""
    operator.start()
    cluster.kill(1)
    cluster.on(1, f"rm -r {DATA} && mkdir -m 755 {DATA}")
    assert operator.doctor(cluster.hosts[1], "tidelog")[0]["kind"] == "no_permission"
    operator.heals("node_down")


def test_key_of_root(cluster, operator):
    operator.start()
    cluster.on(1, "chgrp root /etc/tidelog/node.key")
    assert operator.doctor(cluster.hosts[1])[0]["summary"].startswith("the next start may fail")
    cluster.kill(1)
    operator.heals("node_down")


def test_majority_runs_empty(cluster, operator):
    """Regression: the doctor said "No record is lost", and advised to wait."""
    operator.start()
    cluster.kill(1, 2)
    for node in 1, 2:
        shutil.rmtree(cluster.data(node))
    cluster.up()
    until("two empty nodes", lambda: sum("empty" in one["summary"] for one in operator.doctor()) == 2)
    assert "No record is lost" not in json.dumps(operator.doctor())
    operator.heals("no_majority", loses="")


def test_ports_closed(cluster, operator):
    """Regression: the doctor found nothing although clients could not reach a node."""
    cluster.prepare(3)
    for node in cluster.admin:
        cluster.set_variables(node, ANONYMOUS)
        cluster.drop(node, "tcp dport 9093")
    operator.start()
    until("no finding about the listener of another network", lambda: not operator.doctor())
    assert sum(":9093" in line for line in cluster.report("doctor")["not_checked"]) == 3

    for node, rule in enumerate(["udp dport 7400", "tcp dport 9092", "tcp dport 7403"]):
        cluster.drop(node, rule, "tcp dport 9093")
    found = [one["summary"].split()[-4] for one in operator.doctor() if one["kind"] == "address_unreachable"]
    assert found == ["a.example.com:7400", "b.example.com:9092", "c.example.com:7403"]


def test_offline_tools_of_root(cluster, operator):
    """Regression: with sudo, offline tools left files of root, and the node could not start."""
    operator.start(nodes=1)
    cluster.down()
    overwrite(min(cluster.data(0).glob("logs/*/0/*.seg")), 12, 4)
    volume = "/var/lib/tidelog/volume"
    for script in [
        f"rm {DATA}/lock && tidelog segment repair --apply {DATA}",
        f"mkdir {volume} && tidelog cluster move-raft-log --data-dir {DATA} --to {volume}",
        f"rm -f {volume}/raft/LOCK && ! tidelog cluster recover --data-dir {DATA}",
        f"tidelog cluster move-raft-log --data-dir {DATA} --back",
        f"rm {DATA}/lock && tidelog doctor --config /etc/tidelog/config.toml",
        f"rm -r {DATA}/raft && tidelog cluster recover --data-dir {DATA} --accept-loss --yes",
        f"sudo -u tidelog tidelog certs create --dir {volume}/ca && tidelog certs issue --dir {volume}/ca --node 0",
    ]:
        cluster.on(0, script)
        assert cluster.foreign_files(0) == [], script
    cluster.up()
    operator.heals("records_lost", loses="")
