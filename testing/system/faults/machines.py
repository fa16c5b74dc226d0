"""A cluster of `tidelog cluster init`, whose nodes run under systemd on the machines of a lab.

The process of the test is the administrator's computer. It reaches the machines with `ssh`, and has `sudo` there.
"""

import shutil
from pathlib import Path

from system.harness.cluster import Cluster, configure
from system.harness.lab import SSH_CONFIG, Lab, address
from system.harness.processes import in_parallel, run, until

DATA = "/var/lib/tidelog/data"
# A second listener, for tests that speak the protocol themselves.
ANONYMOUS = {
    "TIDELOG_KAFKA_LISTEN": "0.0.0.0:9092,plain=0.0.0.0:9093",
    "TIDELOG_KAFKA_ALLOW_PLAINTEXT": "true",
    "TIDELOG_ACCESS_ADMINS": "client:admin,anonymous",
}
# The only change to the unit. Otherwise systemd would heal a killed node before the doctor sees it.
STAY_DOWN = "[Service]\nRestart=no\n"


class Machines(Cluster):
    def prepare(self, nodes):
        """Boots the machines, and installs the programs and the bundles."""
        self.lab, self.hosts = Lab(self), [f"{name}.example.com" for name in "abcd"[:nodes]]
        self.lab.add_programs(self.programs)
        self.lab.add_names({host: address(node + 1) for node, host in enumerate(self.hosts)})
        self.machines = [self.lab.machine(node + 1, host) for node, host in enumerate(self.hosts)]
        self.variables["XDG_CONFIG_HOME"] = str(self.folder)
        self.prepare_ssh()
        self.run("cluster", "init", "--hosts", ",".join(self.hosts), "--dir", self.dir, "--name", "faults")
        self.admin = {node: f"{machine.address}:7404" for node, machine in enumerate(self.machines)}
        self.servers = f"{self.machines[0].address}:9093"
        in_parallel(self.install_node, self.machines)

    def prepare_ssh(self):
        """In the mount namespace of the lab, `ssh` has only the key and the settings of the test."""
        key, config = self.folder / "admin", self.folder / "ssh_config"
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        shutil.copy(key.with_suffix(".pub"), self.lab.share)
        config.write_text(f'{SSH_CONFIG}IdentityFile "{key}"\nIdentityAgent none\nUserKnownHostsFile /dev/null\n')
        run("mount", "--bind", config, "/etc/ssh/ssh_config")
        if (own := Path("~root/.ssh").expanduser()).exists():
            run("mount", "-t", "tmpfs", "empty", own)

    def install_node(self, machine):
        machine.write("etc/systemd/system/tidelog.service.d/stay-down.conf", STAY_DOWN)
        machine.install()
        machine.add_administrator()
        shutil.copy(self.dir / f"bundles/{machine.name}.tar", machine.path("srv/bundle.tar"))
        machine.run("tidelog", "cluster", "install", "/srv/bundle.tar")

    def start(self, nodes, settings):
        if not self.hosts:
            self.prepare(nodes)
        for node in self.admin:
            configure(self.etc(node) / "config.toml", settings)
        self.up()

    def on(self, node, script):
        return self.machines[node].shell(script)

    def up(self):
        in_parallel(lambda node: self.on(node, "systemctl start tidelog"), self.admin)

    def down(self):
        in_parallel(lambda node: self.on(node, "systemctl stop tidelog"), self.admin)

    def restart(self, node, *_):
        self.on(node, "systemctl restart tidelog")

    def signal(self, number, *nodes):
        in_parallel(lambda node: self.on(node, f"systemctl kill --kill-whom=main --signal={number} tidelog"), nodes)

    def kill(self, *nodes):
        self.signal("KILL", *nodes)
        until("failed units", lambda: all(self.machines[node].unit("ActiveState") == "failed" for node in nodes))

    def set_variables(self, node, variables):
        """They count from the next start on."""
        with open(self.etc(node) / "environment", "a") as file:
            file.writelines(f"{name}={value}\n" for name, value in variables.items())

    def drop(self, node, *rules):
        """Drops the incoming packets that match one of these rules of nftables. No rule: none."""
        chain = "type filter hook input priority 0; " + "".join(f"{rule} drop; " for rule in rules)
        self.on(node, f"nft 'flush ruleset; table inet faults {{ chain in {{ {chain}}}; }}'")

    def foreign_files(self, node):
        return self.on(node, "find /var/lib/tidelog ! -user tidelog -o ! -group tidelog").split()

    def etc(self, node):
        return self.machines[node].path("etc/tidelog")

    def node(self, node):
        return self.machines[node].path("var/lib/tidelog")
