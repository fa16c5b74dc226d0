"""A cluster of `tidelog cluster init`, whose nodes run as the user `tidelog` on machines of their own.

The process of the test is the administrator's computer. It must have its own network and mount namespaces.
"""

import os
import shlex
import shutil
from pathlib import Path

from system.faults.site import SERVICE_ID, Site
from system.harness.cluster import Cluster, configure
from system.harness.namespaces import Network
from system.harness.processes import ROOT, in_parallel, run

DATA = "/var/lib/tidelog/data"
# A second listener, for tests that speak the protocol themselves.
ANONYMOUS = {
    "TIDELOG_KAFKA_LISTEN": "0.0.0.0:9092,plain=0.0.0.0:9093",
    "TIDELOG_KAFKA_ALLOW_PLAINTEXT": "true",
    "TIDELOG_ACCESS_ADMINS": "client:admin,anonymous",
}


class Machines(Cluster):
    def prepare(self, nodes):
        """Creates the machines, and installs the package and the bundles."""
        for folder in map(Path, ["/run/netns", "/etc/netns"]):
            folder.mkdir(exist_ok=True)
            run("mount", "-t", "tmpfs", "names", folder)
        self.hosts = [f"{name}.example.com" for name in "abcd"[:nodes]]
        self.network = Network(self, "faults", nodes, self.hosts)
        run("mount", "--bind", f"/etc/netns/{self.network.namespace(1)}/hosts", "/etc/hosts")
        self.site = Site(self.network, self.folder, self.programs, ROOT / "packaging/tidelog.service")
        self.variables |= {"PATH": f"{self.folder}/bin:{os.environ['PATH']}", "XDG_CONFIG_HOME": str(self.folder)}
        self.run("cluster", "init", "--hosts", ",".join(self.hosts), "--dir", self.dir, "--name", "faults")
        self.admin = {node: f"{self.network.address(node + 1)}:7404" for node in range(nodes)}
        self.servers = f"{self.network.address(1)}:9093"
        for node, host in enumerate(self.hosts):
            self.on(node, f"tidelog cluster install {shlex.quote(f'{self.dir}/bundles/{host}.tar')}")

    def start(self, nodes, settings):
        if not self.hosts:
            self.prepare(nodes)
        for node in self.admin:
            configure(self.etc(node) / "config.toml", settings)
        self.up()

    def on(self, node, script):
        return self.site.run(script, self.hosts[node])

    def up(self):
        in_parallel(lambda node: self.on(node, "systemctl start tidelog"), self.admin)

    def down(self):
        in_parallel(lambda node: self.on(node, "systemctl stop tidelog"), self.admin)

    def restart(self, node, *_):
        self.on(node, "systemctl restart tidelog")

    def set_variables(self, node, variables):
        """They count from the next start on."""
        with open(self.etc(node) / "environment", "a") as file:
            file.writelines(f"{name}={value}\n" for name, value in variables.items())

    def drop(self, node, *rules):
        """Drops the incoming packets that match one of these rules of nftables. No rule: none."""
        chain = "type filter hook input priority 0; " + "".join(f"{rule} drop; " for rule in rules)
        self.on(node, f"nft 'flush ruleset; table inet faults {{ chain in {{ {chain}}}; }}'")

    def give_to_service(self, path):
        shutil.chown(path, SERVICE_ID, SERVICE_ID)

    def foreign_files(self, node):
        return self.on(node, "find /var/lib/tidelog ! -user tidelog -o ! -group tidelog").split()

    def etc(self, node):
        return self.folder / self.hosts[node] / "etc/tidelog"

    def node(self, node):
        return self.folder / self.hosts[node] / "lib/tidelog"

    def pid(self, node):
        return int(self.node(node).with_suffix(".pid").read_text())
