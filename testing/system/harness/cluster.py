"""A cluster of real processes, and the command line for it.

There are two ways to get nodes. `start` calls `tidelog up`. `start_node` runs `tidelogd` itself, with any settings, and
perhaps in a network namespace; `found` makes such nodes one cluster. Either way, node N has the folder `dir`/node-N.
"""

import contextlib
import functools
import json
import os
import shutil
import signal
import tomllib

from system.harness import install, processes
from system.harness.kafka import Kafka
from system.harness.network import get
from system.harness.processes import SECONDS_MAX, Process, Sandbox, background, has_ended, output_of, poll, until

NODES = 3
# A topic that a client creates by using it has as many.
PARTITIONS = 4
ATTEMPTS_MAX = 4
# Variables of the caller that could lead to another cluster or store.
FOREIGN = ("AWS_", "AZURE_", "OTEL_", "TIDELOG_", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")


class Cluster(Sandbox):
    def __init__(self, folder, programs):
        super().__init__(folder)
        self.programs = programs
        # The commands of the doctor must survive this name.
        self.dir = folder / "Ann's $cluster"
        self.profile = self.dir / "client.toml"
        self.variables = {name: value for name, value in os.environ.items() if not name.upper().startswith(FOREIGN)}
        # For the nodes of `start_node`: their processes, their hosts and first port, and their `Network`.
        self.processes, self.hosts, self.port, self.network = {}, [], None, None

    # The command line.

    def line(self, *arguments, profile=None):
        return [*map(str, [self.programs / "tidelog", "--profile", profile or self.profile, *arguments])]

    def attempt(self, *arguments, profile=None, variables=(), given=""):
        environment = self.variables | dict(variables)
        return processes.attempt(*self.line(*arguments, profile=profile), given=given, cwd=self.folder, env=environment)

    def succeeds(self, *arguments):
        return self.attempt(*arguments).returncode == 0

    def run(self, *arguments, **options):
        return output_of(self.attempt(*arguments, **options))

    def refuses(self, text, *arguments, **options):
        """The command must fail with `text` in its message. Returns the message."""
        done = self.attempt(*arguments, **options)
        assert done.returncode == 1 and text in done.stderr, f"{arguments} without {text}: {done.stdout}{done.stderr}"
        return done.stderr

    def json(self, *arguments, **options):
        return json.loads(self.run("--json", *arguments, **options))

    def report(self, *arguments):
        """As `json`, for a command that may fail, or whose exit code tells the verdict."""
        return json.loads(self.attempt("--json", *arguments).stdout)

    def change(self, is_done, *arguments):
        """Repeats a command, whose outcome may be unknown after an election. The error `is_done` then shows success."""
        for number in range(ATTEMPTS_MAX):
            done = self.attempt(*arguments)
            assert number > 0 or is_done not in done.stderr, f"no earlier attempt explains this: {done.stderr}"
            if done.returncode == 0 or is_done in done.stderr:
                return
        output_of(done)

    def create(self, channel, *options, partitions=1):
        self.change("exists already", "channel", "create", channel, "--partitions", partitions, *options)

    def delete(self, channel):
        self.change("E2103", "channel", "delete", channel)

    def values(self, channel, *options):
        return self.run("consume", channel, *options).splitlines()

    def records(self, channel, *options):
        return [json.loads(line) for line in self.values(channel, "--json", *options)]

    def add_user(self, name, password, *resources):
        """The user may do everything with `resources`."""
        self.run("user", "set", name, "--password-file", "-", given=password)
        for resource in resources:
            self.run("acl", "add", f"user:{name}", "all", resource)

    def findings(self):
        """The kinds of the findings in the verdict. Without a verdict, that is `unknown`."""
        return {finding["kind"] for finding in self.report("health").get("findings", [{"kind": "unknown"}])}

    def leaders(self, channel):
        return [partition["leader"] for partition in self.json("channel", "describe", channel)["partitions"]]

    def first_leader(self, channel):
        """The leader of partition 0. Waits while there is none, as during a transfer to the preferred node."""
        [node] = until("a leader", lambda: [node for node in self.leaders(channel)[:1] if node is not None])
        return node

    # The nodes of `tidelog up`.

    def start(self, *options, nodes=NODES, settings=None, server=None):
        """Creates the cluster with the `options` of `tidelog up`, and with `settings` in each configuration."""
        self.callback(self.kill_all)
        self.settings = settings or {}
        # `tidelog up` chooses ports before the nodes open them. Meanwhile, another test could choose the same.
        with install.locked("ports"):
            if settings:
                # A server that exits at once leaves the files of a stopped cluster.
                self.attempt("up", "--dir", self.dir, "--nodes", nodes, *options, "--tidelogd", "/bin/false")
                for node in range(nodes):
                    configure(self.node(node) / "config.toml", settings)
            self.up("--nodes", nodes, *options, *(["--tidelogd", server] if server else []))
        return self

    def up(self, *options):
        """Starts the nodes that are down. Returns all of them."""
        found = self.json("up", "--dir", self.dir, *options)
        self.servers, self.admin = found["bootstrap_servers"], {node["id"]: node["admin"] for node in found["nodes"]}
        return found["nodes"]

    def down(self):
        self.run("down", "--dir", self.dir)

    def kill_all(self):
        if self.dir.exists():
            self.attempt("down", "--dir", self.dir, "--force", "--wait-seconds", 0)

    def restart(self, node, *options):
        self.run("restart-node", "--dir", self.dir, "--node", node, *options)

    def add_nodes(self, count):
        """They get the settings of `start`, and their shares only after this call."""
        self.run("cluster", "rebalance", "--pause")
        for node in range(max(self.admin) + 1, max(self.admin) + 1 + count):
            self.attempt("cluster", "add-node", "--dir", self.dir, "--tidelogd", "/bin/false")
            configure(self.node(node) / "config.toml", self.settings)
            self.run("cluster", "add-node", "--dir", self.dir, "--tidelogd", self.programs / "tidelogd")
        self.up()
        self.run("cluster", "rebalance", "--resume")

    def mirror(self, name, source, topics="*"):
        """Creates a mirror of another cluster, and waits for its first copy."""
        (self.dir / "sources").mkdir(exist_ok=True)
        (self.dir / f"sources/{name}.properties").write_text(f"bootstrap.servers={source.servers}\n")
        self.run("mirror", "create", name, "--topics", topics)
        self.run("mirror", "status", name, "--wait", SECONDS_MAX)

    def shares(self, channel):
        """Waits for the balance. Returns how many partitions each node leads, and how many it stores."""
        plan = self.json("cluster", "rebalance", "--wait", "--change-seconds", 2 * SECONDS_MAX)
        # On a busy machine, even links over loopback can be poor. The reasons then explain uneven leaders.
        for reason in plan["reasons"]:
            print(reason)

        partitions = until("the end of the removed replicas", lambda: self.partitions_at_rest(channel))
        led = [one["leader"] for one in partitions]
        stored = [replica["node"] for one in partitions for replica in one["replicas"]]
        return [led.count(node) for node in self.admin], [stored.count(node) for node in self.admin]

    def partitions_at_rest(self, channel):
        """`None` while a node still reports a replica that has left its raft group. A node stops those one by one."""
        found = self.json("channel", "describe", channel)
        most = max(len(one["replicas"]) for one in found["partitions"])
        return found["partitions"] if found["replication"] and most <= found["replication"]["replicas"] else None

    def settle(self):
        """Waits until the cluster has spread its leaders. Two clients fail a transaction if its leader moves."""
        poll(lambda: self.report("cluster", "rebalance", "--dry-run").get("leaders") == [], 60)
        return self

    @contextlib.contextmanager
    def killing_each(self):
        """Kills and starts each node in turn, so every leader and coordinator is lost once. Yields a future."""
        killing = background(lambda: [self.restart(node, "--kill") for node in self.admin])
        try:
            yield killing
        finally:
            killing.result()

    def get(self, node, path):
        return get(f"http://{self.admin[node]}{path}")

    # The nodes of `tidelogd`.

    def found(self, hosts, port=7400):
        """Creates an authority, and certificates for the client `admin` and for a node on each host."""
        self.hosts, self.port, self.ca, self.profile = hosts, port, self.dir / "ca", self.dir / "admin/client.toml"
        self.servers = ",".join(self.address(node, 2) for node in range(len(hosts)))
        self.id = self.json("certs", "create", "--dir", self.ca)["cluster_id"]
        self.issue_client("admin")
        for node in range(len(hosts)):
            self.issue_node(node)

    def address(self, node, offset):
        return f"{self.hosts[node]}:{self.port + 10 * node + offset}"

    def hand_out(self, source, holder, name):
        """Each node and each client has a folder with its own copies. A file there changes at once."""
        (self.dir / holder).mkdir(exist_ok=True)
        os.replace(shutil.copy(source, self.dir / holder / "new"), self.dir / holder / name)

    def install(self, issued, ca, holder, prefix=""):
        """Hands out a certificate with its key, and the authority in the folder `ca`. Returns its id."""
        for source, name in [(ca / "ca.pem", "ca.pem"), (issued["key"], "own.key"), (issued["cert"], "own.pem")]:
            self.hand_out(source, holder, prefix + name)
        return issued["id"]

    def issue_node(self, node):
        return self.install(self.json("certs", "issue", "--dir", self.ca, "--node", node), self.ca, f"node-{node}")

    def issue_client(self, name):
        """Its profile is `dir`/`name`/client.toml."""
        issued = self.install(self.json("certs", "issue", "--dir", self.ca, "--client", name), self.ca, name)
        nodes = ", ".join(f'{{ id = {node}, native = "{self.address(node, 0)}" }}' for node in range(len(self.hosts)))
        profile = f'cluster_id = "{self.id}"\nca = "ca.pem"\ncert = "own.pem"\nkey = "own.key"\nnodes = [{nodes}]\n'
        (self.dir / name / "client.toml").write_text(profile)
        return issued

    def start_node(self, name, *flags, node=None, under=(), **settings):
        """Returns the process. `name` is the id of the node, unless `node` is. Paths begin at the node's folder.

        `under` is a command that runs the node, such as valgrind.
        """
        node, known = name if node is None else node, {"data_dir": "data"}
        if self.hosts:
            peers = ",".join(f"{other}={self.address(other, 1)}" for other in range(len(self.hosts)))
            known |= {"node": node, "host": self.hosts[node], "base_port": self.port, "peers": peers}
            known |= {"kafka_listen": self.address(node, 2), "tls_ca": "ca.pem", "tls_cert": "own.pem"}
            known |= {"tls_key": "own.key"}
        options = (f"--{key.replace('_', '-')}={value}" for key, value in (known | settings).items())
        line, folder = [*under, self.programs / "tidelogd", *flags, *options], self.node(name)
        folder.mkdir(parents=True, exist_ok=True)
        line = self.network.command(node + 1, line) if self.network else line
        self.processes[name] = self.own(Process(line, folder / "log", cwd=folder, env=self.variables))
        return self.processes[name]

    def start_alone(self, **settings):
        """Starts a single node, which creates its own certificates."""
        process, file = self.start_node(0, base_port=0, **settings), self.data(0) / "addresses.json"
        until("the start of the node", lambda: process.check() or file.exists())
        addresses = json.loads(file.read_text())
        self.servers, self.admin = addresses["kafka"], {0: addresses["admin"]}
        self.profile = file.parent / "client.toml"
        until("a ready node", lambda: get(f"http://{self.admin[0]}/readyz", may_fail=True))
        return process

    # Any node.

    @functools.cached_property
    def kafka(self):
        return Kafka(self.servers)

    def node(self, node):
        return self.dir / f"node-{node}"

    def data(self, node):
        return self.node(node) / "data"

    def log(self, node):
        return (self.node(node) / "log").read_text(errors="replace")

    def pid(self, node):
        if node in self.processes:
            return self.processes[node].pid
        return tomllib.loads((self.node(node) / "process.toml").read_text())["pid"]

    def signal(self, number, *nodes):
        for node in nodes:
            os.kill(self.pid(node), number)

    def kill(self, *nodes):
        """Ends the nodes as a crash does, and waits for that."""
        pids = [self.pid(node) for node in nodes]
        self.signal(signal.SIGKILL, *nodes)
        until("the end of the killed nodes", lambda: all(map(has_ended, pids)), pause_max=0.02)


def configure(file, settings):
    """Adds keys such as `raft.tick_ms` to a file of TOML."""
    text = file.read_text()
    for key, value in settings.items():
        table, _, name = key.rpartition(".")
        header, value = f"[{table}]\n", json.dumps(value)
        text = text.replace(header, f"{header}{name} = {value}\n") if header in text else f"{key} = {value}\n{text}"
    file.write_text(text)
