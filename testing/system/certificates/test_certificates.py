"""Revokes certificates and replaces both authorities of a real cluster under load.

    python run.py PROGRAMS

Follows docs/operations/certificates.md with three nodes on a loopback address of their own. A Kafka
producer and a native producer write all the time. In the end, each acknowledged record must be there.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from confluent_kafka import Producer

sys.path.insert(0, str(Path(__file__).parent.parent / "hosts"))
from load import Load  # noqa: E402

PROGRAMS = Path(sys.argv[1]).resolve()
HOST = f"127.77.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
BOUND_SECONDS = 10
"""How long a removed user may keep its access."""
PROCESSES = []


def until(what, condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.1)
    return found


def spawn(argv, **options):
    PROCESSES.append(subprocess.Popen([str(word) for word in argv], start_new_session=True, **options))
    return PROCESSES[-1]


def passed(what):
    print(f"ok: {what}", flush=True)


def certificate_id(path):
    """Computes the id as the documentation describes it."""
    command = f"openssl x509 -in {path} -pubkey -noout | openssl pkey -pubin -outform der | sha256sum"
    return subprocess.check_output(command, shell=True, text=True)[:32]


class Site:
    """The files and processes of one cluster. Each node and client has its own copies."""

    def __init__(self, folder, port, nodes, kafka_ca):
        self.folder, self.port, self.nodes, self.kafka_ca = folder, port, range(nodes), kafka_ca
        self.ca, self.running = folder / "ca", {}
        self.cluster_id = self.json("certs", "create", "--dir", self.ca)["cluster_id"]
        self.issue_client("admin")
        for node in self.nodes:
            self.issue_node(node)
            self.issue_host(node)
            self.start(node, "--bootstrap")
        until("the cluster serves", lambda: self.run("health").returncode == 0)

    def argv(self, *words, client="admin"):
        profile = self.folder / client / "client.toml"
        return [PROGRAMS / "tidelog", *(["--profile", profile] if profile.exists() else []), *words]

    def run(self, *words, client="admin"):
        return subprocess.run(self.argv(*words, client=client), capture_output=True, text=True, timeout=90)

    def json(self, *words, client="admin"):
        done = self.run(*words, "--json", client=client)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return json.loads(done.stdout)

    def refused(self, expected, *words, client="admin"):
        done = self.run(*words, client=client)
        assert done.returncode == 1 and expected in done.stderr, f"{words}: {done.stdout}{done.stderr}"
        return done.stderr

    def copy(self, source, holder, name):
        (self.folder / holder).mkdir(exist_ok=True)
        shutil.copy(source, self.folder / holder / "new")
        os.replace(self.folder / holder / "new", self.folder / holder / name)

    def install(self, issued, holder, name):
        self.copy(issued["key"], holder, f"{name}.key")
        self.copy(issued["cert"], holder, f"{name}.pem")
        return issued["id"]

    def issue_client(self, name):
        self.copy(self.ca / "ca.pem", name, "ca.pem")
        issued = self.json("certs", "issue", "--dir", self.ca, "--client", name)
        nodes = ", ".join(f'{{ id = {n}, native = "{HOST}:{self.port + 10 * n}" }}' for n in self.nodes)
        (self.folder / name / "client.toml").write_text(
            f'cluster_id = "{self.cluster_id}"\nca = "ca.pem"\ncert = "own.pem"\nkey = "own.key"\n'
            f"nodes = [{nodes}]\n")
        return self.install(issued, name, "own")

    def issue_node(self, node):
        self.copy(self.ca / "ca.pem", f"node-{node}", "ca.pem")
        issued = self.json("certs", "issue", "--dir", self.ca, "--node", str(node))
        return self.install(issued, f"node-{node}", "own")

    def issue_host(self, node):
        issued = self.json("certs", "kafka", "--dir", self.kafka_ca, "--host", HOST)
        self.copy(self.kafka_ca / "ca.pem", f"node-{node}", "kafka-ca.pem")
        self.install(issued, f"node-{node}", "kafka")

    def issue_user(self, name):
        """Returns the id, and the settings of librdkafka. No later certificate replaces their files."""
        issued = self.json("certs", "kafka", "--dir", self.kafka_ca, "--user", name)
        self.install(issued, issued["id"], "own")
        self.copy(self.kafka_ca / "ca.pem", issued["id"], "ca.pem")
        files = self.folder / issued["id"]
        return issued["id"], {
            "security.protocol": "SSL", "ssl.ca.location": str(files / "ca.pem"),
            "ssl.certificate.location": str(files / "own.pem"), "ssl.key.location": str(files / "own.key")}

    def start(self, node, *flags, holder=None):
        holder = holder or f"node-{node}"
        peers = ", ".join(f'{{ node = {n}, address = "{HOST}:{self.port + 10 * n + 1}" }}' for n in self.nodes)
        config = self.folder / holder / "config.toml"
        config.write_text(f"""node = {node}
data_dir = "data"
host = "{HOST}"
base_port = {self.port}
peers = [{peers}]
[tls]
ca = "ca.pem"
cert = "own.pem"
key = "own.key"
[kafka]
listen = "{HOST}:{self.port + 10 * node + 2}"
security = "tls"
tls_cert = "kafka.pem"
tls_key = "kafka.key"
tls_client_ca = "kafka-ca.pem"
[access]
admins = ["client:*", "user:*"]
[archive]
url = "file://{self.folder}/archive"
""")
        (self.folder / "archive").mkdir(exist_ok=True)
        with open(self.folder / holder / "log", "a") as log:
            self.running[holder] = spawn([PROGRAMS / "tidelogd", "--config", config, *flags], stdout=log, stderr=log)

    def kill(self, holder):
        self.running[holder].kill()
        self.running.pop(holder).wait()

    def reload(self, node):
        self.running[f"node-{node}"].send_signal(signal.SIGHUP)

    def log(self, holder):
        return (self.folder / holder / "log").read_text()

    def logs(self):
        return "".join(self.log(f"node-{node}") for node in self.nodes)

    def bootstrap(self):
        return ",".join(f"{HOST}:{self.port + 10 * node + 2}" for node in self.nodes)

    def connected(self):
        """The ids of the certificates of all connected clients."""
        nodes = json.loads(self.run("certs", "status", "--json").stdout)["nodes"]
        return {client["id"] for node in nodes for client in node.get("clients", [])}

    def step(self, name, folder, *flags):
        """Repeats a step of a replacement until the nodes have loaded their files."""
        words = ("certs", "authority", name, "--dir", folder, *flags)
        until(f"step {name}", lambda: self.run(*words).returncode == 0)


class NativeLoad:
    """One `tidelog produce` that gets a numbered line every 20 ms."""

    def __init__(self, site, client, channel):
        site.json("channel", "create", channel, "--partitions", "1")
        self.site, self.channel, self.sent, self.stopping = site, channel, 0, threading.Event()
        self.process = spawn(site.argv("produce", channel, client=client), text=True, bufsize=1,
                             stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        self.thread = threading.Thread(target=self.feed, daemon=True)
        self.thread.start()

    def feed(self):
        while not self.stopping.wait(0.02):
            self.process.stdin.write(f"{self.sent}\n")
            self.sent += 1

    def verify(self):
        self.stopping.set()
        self.thread.join()
        self.process.stdin.close()
        assert self.process.wait(60) == 0, "the native producer has failed"
        found = self.site.run("consume", self.channel, "--from", "0", "--until-end").stdout.split()
        assert found == [str(number) for number in range(self.sent)], f"{len(found)} of {self.sent} records"
        return self.sent


class KafkaUser:
    """A connected Kafka producer that notes its errors."""

    def __init__(self, site, settings):
        self.errors, self.written = [], 0
        self.producer = Producer({"bootstrap.servers": site.bootstrap(), "log_level": 0, "error_cb": self.errors.append,
                                  "reconnect.backoff.max.ms": 500, **settings})

    def write(self):
        def note(error, _):
            self.written += error is None
        self.producer.produce("others", b"record", on_delivery=note)
        self.producer.poll(0.1)
        return self.written

    def has_error(self, text):
        self.write()
        return any(text in error.str() for error in self.errors)

    def close(self):
        self.producer.purge()
        self.producer = None


def revoke_native_client(site):
    stolen = site.issue_client("reader")
    assert certificate_id(site.ca / "reader.pem") == stolen
    reader = spawn(site.argv("consume", "native", "--follow", client="reader"), text=True,
                   stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    until("the status lists the reader", lambda: stolen in site.connected())
    revoked = site.json("certs", "revoke", stolen, "--reason", "lost")
    assert revoked == {"id": stolen, "holder": "client reader", "unconfirmed": []}, revoked
    until("its connections end", lambda: stolen not in site.connected(), BOUND_SECONDS)
    site.refused("E1413", "channel", "list", client="reader")
    errors = reader.communicate(timeout=60)[1]
    # Its open request may be refused a moment before its connection ends.
    assert "E1413" in errors or "E2190" in errors, f"the running client does not name the cause: {errors}"
    assert f"E1413 the certificate {stolen} of client reader" in site.logs()
    site.json("certs", "reinstate", stolen)
    site.json("channel", "list", client="reader")
    site.refused("E3362", "certs", "reinstate", stolen)
    site.json("certs", "revoke", site.ca / "reader.pem")
    site.issue_client("reader")
    site.json("channel", "list", client="reader")
    site.refused("E2192", "certs", "revoke", site.ca / "admin.pem")
    site.refused("E3363", "certs", "revoke", site.ca / "ca.pem")
    site.refused("E3363", "certs", "revoke", site.kafka_ca / "ca.pem")
    assert f"revoked certificate {stolen} (client reader: lost)" in site.run("events").stdout
    passed("a native client is revoked, reinstated and issued again")


def revoke_kafka_user(site):
    """Returns the settings of the revoked user."""
    stolen, settings = site.issue_user("eve")
    eve = KafkaUser(site, settings)
    until("the user writes", eve.write)
    site.json("certs", "revoke", stolen)
    until("its connections end", lambda: stolen not in site.connected(), BOUND_SECONDS)
    until("the client names the cause", lambda: eve.has_error("certificate revoked"))
    # A node limits the rate of these lines, and has just refused another client from this address.
    until("a node logs the cause", lambda: eve.write() and f"E1413 the certificate {stolen} of user eve" in site.logs())
    eve.close()
    again = KafkaUser(site, site.issue_user("eve")[1])
    until("a new certificate of the same user writes", again.write)
    again.close()
    passed("a Kafka user is revoked, and issued again")
    return settings


def revoke_node(site, load):
    site.json("certs", "revoke", site.ca / "node-2.pem")
    until("the node logs the cause", lambda: "E1413" in site.log("node-2"), BOUND_SECONDS)
    site.refused("E2191", "certs", "revoke", site.ca / "node-1.pem")
    load.wait_for_progress()
    site.kill("node-2")
    shutil.copytree(site.folder / "node-2", site.folder / "thief", ignore=shutil.ignore_patterns("data", "log"))
    site.start(2, "--join", holder="thief")
    until("both nodes refuse the thief", lambda: site.log("thief").count("E1413") >= 2)
    load.wait_for_progress()
    assert not list((site.folder / "thief").rglob("*.seg")), "the thief has got records"
    site.kill("thief")
    site.start(2)
    until("the node is refused again", lambda: site.log("node-2").split("E1413")[2:])
    site.issue_node(2)
    until("the node has started", lambda: site.run("certs", "status").returncode == 0)
    site.reload(2)
    until("the node is back", lambda: site.run("health").returncode == 0)
    passed("a revoked node is out, a thief cannot join, and the node returns with a new certificate")


def distribute(site, source, name, holders=()):
    for holder in holders:
        site.copy(source, holder, name)
    for node in site.nodes:
        site.copy(source, f"node-{node}", name)
        site.reload(node)


def replace_cluster_authority(site, load):
    clients, authority = ["admin", "writer"], ("certs", "authority")
    site.json(*authority, "begin", "--dir", site.ca)
    site.refused("node 1 does not trust", *authority, "switch", "--dir", site.ca)
    distribute(site, site.ca / "ca.pem", "ca.pem", [*clients, "reader"])
    site.running["node-1"].send_signal(signal.SIGSTOP)
    site.refused("node 1 did not answer", *authority, "switch", "--dir", site.ca)
    site.running["node-1"].send_signal(signal.SIGCONT)
    site.step("switch", site.ca)
    for client in clients:
        site.issue_client(client)
    for node in site.nodes:
        site.refused(f"node {node} has no valid certificate", *authority, "finish", "--dir", site.ca)
        site.issue_node(node)
        site.reload(node)
    left = spawn(site.argv("consume", "native", "--follow", client="reader"), text=True,
                 stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    until("the step names the client with an old certificate",
          lambda: "client reader is connected" in site.refused("E3360", *authority, "finish", "--dir", site.ca))
    site.step("finish", site.ca, "--disconnect-clients")
    site.refused("node 2 still trusts", *authority, "verify", "--dir", site.ca)
    distribute(site, site.ca / "ca.pem", "ca.pem", clients)
    site.step("verify", site.ca)
    load.wait_for_progress()
    assert "E1415" in left.communicate(timeout=60)[1], "the client with an old certificate is out"
    assert "E1414" in site.logs() and "E1415 the certificate of client reader" in site.logs()
    passed("the authority of the cluster is replaced")


def replace_kafka_authority(site, load):
    """Returns the load that continues with the new authority."""
    authority, folder = ("certs", "authority"), site.kafka_ca
    site.json(*authority, "begin", "--dir", folder)
    site.refused("node 0 does not trust", *authority, "switch", "--dir", folder)
    distribute(site, folder / "ca.pem", "kafka-ca.pem")
    old_id, old_settings = site.issue_user("left")
    left = KafkaUser(site, old_settings)
    until("a user with both authorities and an old certificate writes", left.write)
    site.step("switch", folder)
    restarted = Load(site.bootstrap(), "second", site.issue_user("load")[1], partitions=3)
    restarted.wait_for_progress()
    passed(f"{load.verify()} acknowledged records of the first Kafka producer are there")
    site.refused("node 0 has no valid certificate", *authority, "finish", "--dir", folder)
    for node in site.nodes:
        site.issue_host(node)
        site.reload(node)
    site.refused("user left is connected", *authority, "finish", "--dir", folder)
    site.step("finish", folder, "--disconnect-clients")
    distribute(site, folder / "ca.pem", "kafka-ca.pem")
    site.step("verify", folder)
    until("the old user's connections end", lambda: old_id not in site.connected(), BOUND_SECONDS)
    # librdkafka sends no certificate if the node does not name its authority.
    until("its client gets an alert", lambda: left.has_error("certificate required"))
    left.close()
    restarted.wait_for_progress()
    passed("the authority of Kafka clients is replaced")
    return restarted


def restore(site, settings):
    (folder := site.folder.parent / "restored").mkdir()
    new = Site(folder, site.port + 100, 1, site.kafka_ca)
    in_use = certificate_id(folder / "node-0" / "own.pem")
    site.json("certs", "revoke", in_use)
    site.json("backup")
    revoked = site.json("certs", "revoked")
    for holder in list(site.running):
        site.kill(holder)
    words = ("restore", "--from", f"file://{site.folder}/archive")
    new.refused("E3365", *words)
    assert new.json("certs", "revoked") != revoked and "native" not in new.run("channel", "list").stdout
    passed("a restore that would revoke the certificate of a node does not begin")
    new.issue_node(0)
    new.reload(0)
    until("the node has its new certificate", lambda: in_use not in new.run("certs", "status", "--json").stdout)
    new.json(*words)
    assert new.json("certs", "revoked") == revoked
    eve = KafkaUser(new, settings)
    until("the restored cluster refuses the user", lambda: eve.has_error("certificate revoked"))
    eve.close()
    passed("a restore keeps the revocations")


def main(folder):
    (folder / "first").mkdir()
    site = Site(folder / "first", 7400, 3, folder / "kafka-ca")
    site.json("channel", "create", "others")
    site.issue_client("writer")
    native = NativeLoad(site, "writer", "native")
    load = Load(site.bootstrap(), "first", site.issue_user("load")[1], partitions=3)
    load.wait_for_progress()
    revoke_native_client(site)
    revoke_node(site, load)
    replace_cluster_authority(site, load)
    load = replace_kafka_authority(site, load)
    settings = revoke_kafka_user(site)
    passed(f"{load.verify()} records of the second Kafka producer and {native.verify()} native ones are there")
    restore(site, settings)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    work = Path(tempfile.mkdtemp(prefix="tidelog-certificates-"))
    try:
        main(work)
    except BaseException:
        print(f"the files and logs are in {work}", file=sys.stderr)
        raise
    finally:
        for process in PROCESSES:
            process.kill()
            process.wait()
    shutil.rmtree(work)
