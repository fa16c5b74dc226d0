"""Rules that deny or name addresses. The outcomes for Kafka's clients are those of Kafka 4.3."""

import base64
import contextlib
import http.client
import json

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import AclBinding, AclBindingFilter

from system.harness.kafka import Kafka, only
from system.harness.processes import SECONDS_MAX

PASSWORD = "open sesame"
TOPIC = {"READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"}
# The rules on each topic, and the operations that they leave. Without any, the topic has no description.
CASES = {
    "read": (["ALLOW READ *", "DENY READ *"], {"DESCRIBE"}),
    "all": (["ALLOW ALL *", "DENY READ *"], TOPIC - {"READ"}),
    "hidden": (["ALLOW READ *", "DENY DESCRIBE *"], set()),
    "here": (["ALLOW READ 127.0.0.1", "DENY READ 192.0.2.7"], {"READ", "DESCRIBE"}),
    "elsewhere": (["ALLOW READ 192.0.2.7"], set()),
    # Only tidelog has ranges.
    "network": (["ALLOW READ *", "DENY READ 127.0.0.0/8"], {"DESCRIBE"}),
}


def user(cluster, name, *resources):
    cluster.add_user(name, PASSWORD, *resources)
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": name, "sasl.password": PASSWORD}
    return Kafka(cluster.servers, {"security.protocol": "SASL_PLAINTEXT", **login})


def binding(topic, text):
    permission, operation, host = text.split()
    return AclBinding("TOPIC", topic, "LITERAL", "User:ann", host, operation, permission)


def operations(description):
    return {operation.name for operation in description.authorized_operations}


def next_of(consumer):
    """The next value, or the code of an error."""
    record = consumer.poll(SECONDS_MAX)
    return record.error().code() if record.error() else record.value()


@pytest.mark.quick
def test_denials_and_hosts_mean_what_they_mean_in_kafka(cluster):
    cluster.start_alone(kafka_listen="127.0.0.1:0", kafka_security="sasl_plaintext")
    root, ann = user(cluster, "root", "cluster"), user(cluster, "ann", "group:*")
    for topic, (rules, left) in CASES.items():
        cluster.create(topic)
        cluster.run("produce", topic, given="paid\n")
        for rule in rules:
            only(root.admin.create_acls([binding(topic, rule)]))
        with contextlib.nullcontext() if left else pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            described = ann.admin.describe_topics(TopicCollection([topic]), include_authorized_operations=True)
            assert operations(only(described)) == left
        with ann.consumer(topic, {"group.protocol": "consumer"}) as consumer:
            consumer.subscribe([topic])
            assert next_of(consumer) == (b"paid" if "READ" in left else KafkaError.TOPIC_AUTHORIZATION_FAILED), topic
    assert set(ann.admin.list_topics(timeout=SECONDS_MAX).topics) == {"read", "all", "here", "network"}

    cluster.run("acl", "add", "user:*", "delete,alter-configs", "group:*", "--deny")
    for protocol in ["consumer", "classic"]:
        with ann.consumer(protocol, {"group.protocol": protocol}) as consumer:
            consumer.subscribe(["here"])
            assert next_of(consumer) == b"paid"
            group = only(ann.admin.describe_consumer_groups([protocol], include_authorized_operations=True))
            assert operations(group) == {"READ", "DESCRIBE", "DESCRIBE_CONFIGS"}
    described = root.admin.describe_cluster(include_authorized_operations=True).result()
    assert operations(described) == TOPIC - {"READ", "WRITE", "DELETE"}

    denials = AclBindingFilter("TOPIC", None, "ANY", None, "127.0.0.0/8", "ANY", "DENY")
    assert only(root.admin.delete_acls([denials])) == [binding("network", "DENY READ 127.0.0.0/8")]
    with ann.reader("network", [0]) as reader:
        assert next_of(reader) == b"paid"
        cluster.run("acl", "add", "user:ann", "read", "channel:net*", "--deny")
        assert next_of(reader) == KafkaError.TOPIC_AUTHORIZATION_FAILED, "it holds for open connections"
    assert "wins" in cluster.json("acl", "add", "user:ann", "read", "channel:network")["warning"]

    before = cluster.json("acl", "list")
    cluster.run("user", "remove", "ann")
    after = cluster.json("acl", "list")
    assert after["denials"] == before["denials"] and [rule["principal"] for rule in after["acls"]] == ["user:root"]


def test_each_request_over_http_has_the_address_of_its_socket(cluster):
    cluster.start_alone(kafka_listen="127.0.0.1:0", access_admins="client:*,user:root")
    cluster.add_user("root", PASSWORD)
    cluster.add_user("ann", PASSWORD, "cluster")

    def ask(name, address, path="", body=None):
        headers = {"Content-Type": "application/json"}
        if name:
            headers["Authorization"] = b"Basic " + base64.b64encode(f"{name}:{PASSWORD}".encode())
        with contextlib.closing(http.client.HTTPConnection(cluster.admin[0], source_address=(address, 0))) as web:
            web.request("POST" if body else "GET", f"/v1/permissions{path}", body and json.dumps(body), headers)
            response = web.getresponse()
            return json.loads(response.read() or "{}") if response.status < 300 else None

    def admitted(name):
        return [last for last in [1, 2, 3] if ask(name, f"127.0.0.{last}")]

    denial = {"principal": "user:*", "operations": ["describe"], "resource": "cluster", "from": "127.0.0.2"}
    ask("root", "127.0.0.1", "/allow", denial | {"principal": "anonymous", "from": "127.0.0.2/31"})
    ask("root", "127.0.0.1", "/deny", denial)
    assert ask("root", "127.0.0.1")["denials"] == [denial]
    assert [admitted(name) for name in ["root", "ann", None]] == [[1, 2, 3], [1, 3], [3]]
    ask("root", "127.0.0.1", "/lift", denial)
    assert [admitted(name) for name in ["ann", None]] == [[1, 2, 3], [2, 3]]
