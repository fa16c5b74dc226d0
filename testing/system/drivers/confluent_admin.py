"""The admin client of confluent-kafka manages rules, users and leaders. `management.py` describes the arguments."""

import subprocess
import sys

from confluent_kafka import ElectionType, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    ConfigResource,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

SERVERS, AUTHORITY, PASSWORD, TIDELOG, DIRECTORY = sys.argv[1:]
SECONDS_MAX = 60


def login(mechanism, user, password):
    return {
        "bootstrap.servers": SERVERS,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": AUTHORITY,
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
    }


def only(futures):
    [future] = futures.values()
    return future.result()


def error_of(futures):
    try:
        only(futures)
    except KafkaException as error:
        return error.args[0]
    raise AssertionError("the client must report an error")


def write_as(mechanism, password):
    """The code of the first error with which `shop` writes a record, or None."""
    results = []

    def note(error, *_):
        if error is None or error.code() in (KafkaError._AUTHENTICATION, KafkaError.TOPIC_AUTHORIZATION_FAILED):
            results.append(error and error.code())

    producer = Producer(login(mechanism, "shop", password) | {"error_cb": note})
    producer.produce("orders", b"paid", on_delivery=note)
    for _ in range(SECONDS_MAX * 10):
        producer.poll(0.1)
        if results:
            producer.purge()
            return results[0]
    raise AssertionError("the record has no result")


def users_and_rules(admin):
    password = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 5000)
    only(admin.alter_user_scram_credentials([UserScramCredentialUpsertion("shop", password, b"sesame")]))
    users = admin.describe_user_scram_credentials().result()
    assert sorted(users) == ["root", "shop"], users
    assert [info.iterations for info in users["shop"].scram_credential_infos] == [5000]
    assert write_as("SCRAM-SHA-512", "sesame") == KafkaError.TOPIC_AUTHORIZATION_FAILED

    rule = AclBinding("TOPIC", "ord", "PREFIXED", "User:shop", "*", "WRITE", "ALLOW")
    only(admin.create_acls([rule]))
    for host, permission in [("*", "DENY"), ("10.0.0.1", "ALLOW")]:
        refused = AclBinding("TOPIC", "orders", "LITERAL", "User:shop", host, "READ", permission)
        assert "E2230" in error_of(admin.create_acls([refused])).str()
    covering = AclBindingFilter("TOPIC", "orders", "MATCH", "User:shop", None, "ANY", "ANY")
    assert admin.describe_acls(covering).result() == [rule]
    line = [TIDELOG, "acl", "list", "--profile", f"{DIRECTORY}/client.toml"]
    assert "channel:ord*" in subprocess.run(line, capture_output=True, text=True, check=True).stdout
    assert [write_as(mechanism, "sesame") for mechanism in ["SCRAM-SHA-512", "PLAIN"]] == [None, None]
    assert write_as("SCRAM-SHA-256", "sesame") == KafkaError._AUTHENTICATION

    shop = AdminClient(login("SCRAM-SHA-512", "shop", "sesame"))
    error = error_of(shop.delete_acls([covering]))
    assert error.code() == KafkaError.CLUSTER_AUTHORIZATION_FAILED, error
    assert only(admin.delete_acls([covering])) == [rule]
    assert write_as("SCRAM-SHA-512", "sesame") == KafkaError.TOPIC_AUTHORIZATION_FAILED
    only(admin.alter_user_scram_credentials([UserScramCredentialDeletion("shop", ScramMechanism.SCRAM_SHA_512)]))
    assert write_as("SCRAM-SHA-512", "sesame") == KafkaError._AUTHENTICATION


def leaders_and_settings(admin):
    partition = [TopicPartition("orders", 0)]
    [error] = admin.elect_leaders(ElectionType.UNCLEAN, partition).result().values()
    assert "E2232" in str(error), error
    [error] = admin.elect_leaders(ElectionType.PREFERRED, partition).result().values()
    assert error is None or "ELECTION_NOT_NEEDED" in repr(error), error
    settings = only(admin.describe_configs([ConfigResource("BROKER", "1")]))
    values = [settings[name].value for name in ["broker.id", "default.replication.factor", "log.retention.ms"]]
    assert values == ["1", "3", "-1"], values


ADMIN = AdminClient(login("SCRAM-SHA-256", "root", PASSWORD))
users_and_rules(ADMIN)
leaders_and_settings(ADMIN)
