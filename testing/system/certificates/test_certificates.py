"""Revokes certificates and replaces both authorities of a real cluster under load.

Follows docs/operations/certificates.md with three nodes on a loopback address of their own. A Kafka producer and a
native producer write all the time. In the end, each acknowledged record must be there.
"""

import os
import shutil
import signal

import pytest

from system.harness.kafka import Kafka, compare
from system.harness.load import Load, NativeLoad
from system.harness.processes import run, until

pytestmark = pytest.mark.story

HOST = f"127.77.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
# How long a removed user may keep its access.
BOUND_SECONDS = 10


def certificate_id(path):
    """Computes the id as the documentation describes it."""
    script = 'openssl x509 -in "$0" -pubkey -noout | openssl pkey -pubin -outform der | sha256sum'
    return run("sh", "-c", script, path)[:32]


class Site:
    """A cluster whose Kafka clients need a certificate of the authority in the folder `kafka_ca`."""

    def __init__(self, cluster, port, nodes, kafka_ca):
        self.cluster, self.nodes, self.kafka_ca = cluster, range(nodes), kafka_ca
        self.archive = cluster.folder / "archive"
        self.archive.mkdir()
        cluster.found([HOST] * nodes, port)
        for node in self.nodes:
            self.issue_host(node)
            self.start(node, "--bootstrap")
        until("the cluster serves", lambda: cluster.succeeds("health"))

    def start(self, name, *flags, node=None):
        files = {
            "kafka_tls_cert": "kafka-own.pem",
            "kafka_tls_key": "kafka-own.key",
            "kafka_tls_client_ca": "kafka-ca.pem",
        }
        settings = {"kafka_security": "tls", "access_admins": "client:*,user:*", "archive_url": self.archive.as_uri()}
        self.cluster.start_node(name, *flags, node=node, **files, **settings)

    def issue_host(self, node):
        issued = self.cluster.json("certs", "kafka", "--dir", self.kafka_ca, "--host", HOST)
        self.cluster.install(issued, self.kafka_ca, f"node-{node}", "kafka-")

    def issue_user(self, name):
        """Returns the id, and the settings of librdkafka. No later certificate replaces their files."""
        issued = self.cluster.json("certs", "kafka", "--dir", self.kafka_ca, "--user", name)
        folder = self.cluster.dir / self.cluster.install(issued, self.kafka_ca, issued["id"])
        files = {"ca": "ca.pem", "certificate": "own.pem", "key": "own.key"}
        settings = {f"ssl.{kind}.location": str(folder / file) for kind, file in files.items()}
        return issued["id"], {"security.protocol": "SSL", **settings}

    def new_load(self, topic):
        load = Load(self.cluster, Kafka(self.cluster.servers, self.issue_user("load")[1]), topic, partitions=3)
        load.wait_for_progress()
        return load

    def follow(self, name):
        """A running native consumer with the certificate of the client `reader`."""
        return self.cluster.spawn(name, *self.cluster.line("consume", "native", "--follow", profile=self.reader))

    def logs(self):
        return "".join(map(self.cluster.log, self.nodes))

    def connected(self):
        """The ids of the certificates of all connected clients."""
        return {
            one["id"] for node in self.cluster.report("certs", "status")["nodes"] for one in node.get("clients", [])
        }

    def step(self, name, folder, *flags):
        """Repeats a step of a replacement until the nodes have loaded their files."""
        until(f"step {name}", lambda: self.cluster.succeeds("certs", "authority", name, "--dir", folder, *flags))

    def refuses_step(self, name, folder, text):
        return self.cluster.refuses(text, "certs", "authority", name, "--dir", folder)

    def distribute(self, folder, name, *clients):
        for holder in [*clients, *(f"node-{node}" for node in self.nodes)]:
            self.cluster.hand_out(folder / "ca.pem", holder, name)
        self.cluster.signal(signal.SIGHUP, *self.nodes)


class KafkaUser:
    """A connected Kafka producer that notes its errors."""

    def __init__(self, cluster, settings):
        self.errors, self.written = [], []
        more = {"error_cb": self.errors.append, "reconnect.backoff.max.ms": 500}
        self.producer = Kafka(cluster.servers, settings).producer(more, is_idempotent=False)

    def write(self):
        self.producer.produce("others", b"record", on_delivery=lambda error, _: self.written.append(error is None))
        self.producer.poll(0.1)
        return any(self.written)

    def has_error(self, text):
        self.write()
        return any(text in error.str() for error in self.errors)

    def close(self):
        self.producer.purge()
        self.producer = None


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def site(cluster):
    site = Site(cluster, 7400, 3, cluster.folder / "kafka-ca")
    for channel in "others", "native":
        cluster.create(channel)
    cluster.issue_client("writer")
    site.native = NativeLoad(cluster, "native", cluster.dir / "writer/client.toml")
    site.load, site.reader = site.new_load("first"), cluster.dir / "reader/client.toml"
    return site


def test_a_native_client_is_revoked_reinstated_and_issued_again(cluster, site):
    stolen = cluster.issue_client("reader")
    assert certificate_id(cluster.ca / "reader.pem") == stolen
    reader = site.follow("stolen")
    until("the status lists the reader", lambda: stolen in site.connected())
    revoked = cluster.json("certs", "revoke", stolen, "--reason", "lost")
    assert revoked == {"id": stolen, "holder": "client reader", "unconfirmed": []}
    until("its connections end", lambda: stolen not in site.connected(), BOUND_SECONDS)
    cluster.refuses("E1413", "channel", "list", profile=site.reader)
    reader.wait(60)
    # Its open request may be refused a moment before its connection ends.
    assert "E1413" in reader.output() or "E2190" in reader.output(), "the running client does not name the cause"
    assert f"E1413 the certificate {stolen} of client reader" in site.logs()
    cluster.run("certs", "reinstate", stolen)
    cluster.run("channel", "list", profile=site.reader)
    cluster.refuses("E3362", "certs", "reinstate", stolen)
    cluster.run("certs", "revoke", cluster.ca / "reader.pem")
    cluster.issue_client("reader")
    cluster.run("channel", "list", profile=site.reader)
    cluster.refuses("E2192", "certs", "revoke", cluster.ca / "admin.pem")
    cluster.refuses("E3363", "certs", "revoke", cluster.ca / "ca.pem")
    cluster.refuses("E3363", "certs", "revoke", site.kafka_ca / "ca.pem")
    assert f"revoked certificate {stolen} (client reader: lost)" in cluster.run("events")


def test_a_revoked_node_is_out_and_returns_only_with_a_new_certificate(cluster, site):
    cluster.run("certs", "revoke", cluster.ca / "node-2.pem")
    until("the node logs the cause", lambda: "E1413" in cluster.log(2), BOUND_SECONDS)
    cluster.refuses("E2191", "certs", "revoke", cluster.ca / "node-1.pem")
    site.load.wait_for_progress()
    cluster.kill(2)
    shutil.copytree(cluster.node(2), cluster.node("thief"), ignore=shutil.ignore_patterns("data", "log"))
    site.start("thief", "--join", node=2)
    until("both nodes refuse the thief", lambda: cluster.log("thief").count("E1413") >= 2)
    site.load.wait_for_progress()
    assert not list(cluster.node("thief").rglob("*.seg")), "the thief has got records"
    cluster.kill("thief")
    site.start(2)
    until("the node is refused again", lambda: cluster.log(2).count("E1413") >= 2)
    cluster.issue_node(2)
    until("the node has started", lambda: cluster.succeeds("certs", "status"))
    cluster.signal(signal.SIGHUP, 2)
    until("the node is back", lambda: cluster.succeeds("health"))


def test_the_authority_of_the_cluster_is_replaced(cluster, site):
    clients, ca = ["admin", "writer"], cluster.ca
    cluster.run("certs", "authority", "begin", "--dir", ca)
    site.refuses_step("switch", ca, "node 1 does not trust")
    site.distribute(ca, "ca.pem", *clients, "reader")
    cluster.signal(signal.SIGSTOP, 1)
    site.refuses_step("switch", ca, "node 1 did not answer")
    cluster.signal(signal.SIGCONT, 1)
    site.step("switch", ca)
    for client in clients:
        cluster.issue_client(client)
    for node in site.nodes:
        site.refuses_step("finish", ca, f"node {node} has no valid certificate")
        cluster.issue_node(node)
        cluster.signal(signal.SIGHUP, node)
    left = site.follow("left")
    until(
        "the step names that client", lambda: "client reader is connected" in site.refuses_step("finish", ca, "E3360")
    )
    site.step("finish", ca, "--disconnect-clients")
    site.refuses_step("verify", ca, "node 2 still trusts")
    site.distribute(ca, "ca.pem", *clients)
    site.step("verify", ca)
    site.load.wait_for_progress()
    left.wait(60)
    assert "E1415" in left.output(), "the client with an old certificate is out"
    assert "E1414" in site.logs() and "E1415 the certificate of client reader" in site.logs()


def test_the_authority_of_kafka_clients_is_replaced(cluster, site):
    ca = site.kafka_ca
    cluster.run("certs", "authority", "begin", "--dir", ca)
    site.refuses_step("switch", ca, "node 0 does not trust")
    site.distribute(ca, "kafka-ca.pem")
    old_id, old_settings = site.issue_user("left")
    left = KafkaUser(cluster, old_settings)
    until("a user with both authorities and an old certificate writes", left.write)
    site.step("switch", ca)
    first, site.load = site.load, site.new_load("second")
    first.verify()
    site.refuses_step("finish", ca, "node 0 has no valid certificate")
    for node in site.nodes:
        site.issue_host(node)
        cluster.signal(signal.SIGHUP, node)
    site.refuses_step("finish", ca, "user left is connected")
    site.step("finish", ca, "--disconnect-clients")
    site.distribute(ca, "kafka-ca.pem")
    site.step("verify", ca)
    until("the old user's connections end", lambda: old_id not in site.connected(), BOUND_SECONDS)
    # librdkafka sends no certificate if the node does not name its authority.
    until("its client gets an alert", lambda: left.has_error("certificate required"))
    left.close()
    site.load.wait_for_progress()


def test_a_kafka_user_is_revoked_and_issued_again(cluster, site):
    stolen, site.revoked_user = site.issue_user("eve")
    eve = KafkaUser(cluster, site.revoked_user)
    until("the user writes", eve.write)
    cluster.run("certs", "revoke", stolen)
    until("its connections end", lambda: stolen not in site.connected(), BOUND_SECONDS)
    until("the client names the cause", lambda: eve.has_error("certificate revoked"))
    # A node limits the rate of these lines, and has just refused another client from this address.
    until("a node logs the cause", lambda: eve.write() and f"E1413 the certificate {stolen} of user eve" in site.logs())
    eve.close()
    again = KafkaUser(cluster, site.issue_user("eve")[1])
    until("a new certificate of the same user writes", again.write)
    again.close()


def test_each_acknowledged_record_is_there(cluster, site):
    site.load.verify()
    site.native.stop()
    compare(cluster.values("native", "--from", 0, "--until-end"), site.native.sent)


def test_a_restore_keeps_the_revocations_unless_one_hits_its_node(cluster, site, new_cluster):
    with new_cluster() as new:
        Site(new, 7500, 1, site.kafka_ca)
        in_use = certificate_id(new.node(0) / "own.pem")
        cluster.run("certs", "revoke", in_use)
        cluster.run("backup")
        revoked = cluster.json("certs", "revoked")
        cluster.kill(*site.nodes)
        new.refuses("E3365", "restore", "--from", site.archive.as_uri())
        assert new.json("certs", "revoked") != revoked and "native" not in new.run("channel", "list")
        new.issue_node(0)
        new.signal(signal.SIGHUP, 0)
        until("the node has its new certificate", lambda: in_use not in str(new.report("certs", "status")))
        new.run("restore", "--from", site.archive.as_uri())
        assert new.json("certs", "revoked") == revoked
        eve = new.own(KafkaUser(new, site.revoked_user))
        until("the restored cluster refuses the user", lambda: eve.has_error("certificate revoked"))
