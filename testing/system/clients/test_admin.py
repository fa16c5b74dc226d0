"""Admin clients manage a cluster of four nodes, over TLS and with a login.

With three replicas on four nodes, each node lacks some groups, and must still answer for them.
"""

import pytest
from confluent_kafka import ElectionType, KafkaError, KafkaException, TopicPartition
from confluent_kafka import admin as types

from system.harness import install
from system.harness.kafka import Kafka, login, only
from system.harness.processes import run, until

PASSWORD = "root's password"
SHA_512 = types.ScramMechanism.SCRAM_SHA_512


@pytest.fixture
def authority(cluster):
    """Starts the cluster. Returns the certificate that its clients must trust."""
    cluster.start("--kafka-tls", nodes=4)
    cluster.add_user("root", PASSWORD, "cluster", "channel:*", "group:*")
    cluster.create("orders", partitions=12)
    return (cluster.dir / "kafka.properties").read_text().split("ssl.ca.location=")[1].strip()


@pytest.fixture
def admin(cluster, authority):
    return Kafka(cluster.servers, login("SCRAM-SHA-256", "root", PASSWORD, authority)).admin


def test_java_admin(cluster, authority):
    """The program has the checks."""
    run(*install.java("ApacheAdmin"), cluster.servers, authority, PASSWORD, cluster.programs / "tidelog", cluster.dir)


def test_confluent_admin_users_and_rules(cluster, authority, admin):
    def shop(mechanism="SCRAM-SHA-512"):
        return Kafka(cluster.servers, login(mechanism, "shop", "sesame", authority))

    password = types.ScramCredentialInfo(SHA_512, 5000)
    only(admin.alter_user_scram_credentials([types.UserScramCredentialUpsertion("shop", password, b"sesame")]))
    users = admin.describe_user_scram_credentials().result()
    assert sorted(users) == ["root", "shop"]
    assert [info.iterations for info in users["shop"].scram_credential_infos] == [5000]
    assert write(shop()) == KafkaError.TOPIC_AUTHORIZATION_FAILED

    rule = types.AclBinding("TOPIC", "ord", "PREFIXED", "User:shop", "*", "WRITE", "ALLOW")
    only(admin.create_acls([rule]))
    refused = types.AclBinding("TOPIC", "orders", "LITERAL", "User:shop", "localhost", "READ", "DENY")
    with pytest.raises(KafkaException, match="E2230"):
        only(admin.create_acls([refused]))
    covering = types.AclBindingFilter("TOPIC", "orders", "MATCH", "User:shop", None, "ANY", "ANY")
    assert admin.describe_acls(covering).result() == [rule]
    assert "channel:ord*" in cluster.run("acl", "list")
    assert [write(shop(mechanism)) for mechanism in ["SCRAM-SHA-512", "PLAIN"]] == [None, None]
    assert write(shop("SCRAM-SHA-256")) == KafkaError._AUTHENTICATION

    other = shop().admin
    with pytest.raises(KafkaException, match="CLUSTER_AUTHORIZATION_FAILED"):
        only(other.delete_acls([covering]))
    assert only(admin.delete_acls([covering])) == [rule]
    assert write(shop()) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    only(admin.alter_user_scram_credentials([types.UserScramCredentialDeletion("shop", SHA_512)]))
    assert write(shop()) == KafkaError._AUTHENTICATION


def test_confluent_admin_leaders_and_settings(cluster, admin):
    cluster.settle()
    partition = [TopicPartition("orders", 0)]
    [error] = admin.elect_leaders(ElectionType.UNCLEAN, partition).result().values()
    assert "E2232" in str(error)
    [error] = admin.elect_leaders(ElectionType.PREFERRED, partition).result().values()
    assert error is None or "ELECTION_NOT_NEEDED" in repr(error)
    settings = only(admin.describe_configs([types.ConfigResource("BROKER", "1")]))
    values = [settings[name].value for name in ["broker.id", "default.replication.factor", "log.retention.ms"]]
    assert values == ["1", "3", "-1"]


def write(kafka):
    """The code of the first error with which a producer writes a record, or `None`."""
    results = []

    def note(error, *_):
        if error is None or error.code() in (KafkaError._AUTHENTICATION, KafkaError.TOPIC_AUTHORIZATION_FAILED):
            results.append(error and error.code())

    producer = kafka.producer({"error_cb": note}, is_idempotent=False)
    producer.produce("orders", b"paid", on_delivery=note)
    until("the result of a record", lambda: producer.poll(0.1) and results)
    producer.purge()
    return results[0]
