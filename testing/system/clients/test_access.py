"""Clients of other machines: TLS with verified host names, passwords, and permissions."""

import json

import pytest

from system.clients.features import CLIENTS, Client
from system.harness import install
from system.harness.driver import ClientError, Driver
from system.harness.network import free_ports, metric
from system.harness.processes import in_parallel

MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
PASSWORD = "open sesame"
# Regression: before release 1.41, sarama used SaslHandshake 0 by default, and the node refused that version.
OLD_HANDSHAKE = Client("sarama-handshake-0", lambda: [*install.go("sarama"), "-sasl-handshake=0"])


@pytest.mark.quick
@pytest.mark.clients([*CLIENTS, OLD_HANDSHAKE])
def test_access(cluster, client):
    """A user needs permissions and the right password, and logs in by each mechanism."""
    folder, line, [port] = cluster.folder, client.line(), free_ports(1)
    cluster.run("certs", "kafka", "--dir", folder, "--host", "localhost")
    addresses = {"kafka_listen": f"127.0.0.1:{port}", "kafka_advertise": f"localhost:{port}"}
    files = {"kafka_tls_cert": folder / "localhost.pem", "kafka_tls_key": folder / "localhost.key"}
    cluster.start_alone(kafka_security="sasl_tls", **addresses, **files)

    def log_in(mechanism, user="alice", password=PASSWORD):
        file = folder / f"{mechanism}-{user}-{password}.json"
        file.write_text(
            json.dumps({"ca": f"{folder}/ca.pem", "mechanism": mechanism, "user": user, "password": password})
        )
        return Driver(cluster, file.stem, [*line, f"localhost:{port}", file])

    def is_denied(driver):
        with pytest.raises(ClientError):
            driver.check()

    cluster.add_user("alice", PASSWORD)
    cluster.create("orders")
    # Without it, some clients wait for the topic to appear.
    cluster.run("acl", "add", "user:alice", "describe", "channel:orders")
    records = [["key", f"value {number}", []] for number in range(10)]
    sent = {"topic": "orders", "partition": 0, "codec": "none", "records": records}
    with pytest.raises(ClientError, match="(?i)authoriz"):
        log_in("PLAIN").send(**sent)
    cluster.run("acl", "add", "user:alice", "read,write", "channel:orders")
    # Some clients look for a coordinator even if they read without a group.
    cluster.run("acl", "add", "user:alice", "read", "group:*")
    for count, driver in enumerate(map(log_in, MECHANISMS), 1):
        driver.send(**sent)
        assert driver.read(topic="orders", partition=0) == records * count

    before = metric(cluster.get(0, "/metrics"), "tidelog_kafka_logins_failed_total")
    denied = [*(log_in(mechanism, password="sesame") for mechanism in MECHANISMS), log_in(MECHANISMS[-1], "mallory")]
    # Clients retry for some seconds.
    in_parallel(is_denied, denied)
    after = metric(cluster.get(0, "/metrics"), "tidelog_kafka_logins_failed_total")
    assert after >= before + len(denied), "a client failed for another reason"
