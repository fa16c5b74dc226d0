"""The plan for an Apache Kafka: what only a real broker shows about its settings, groups, sizes and users."""

import os
from pathlib import Path

import pytest
from confluent_kafka.admin import AclBinding, NewTopic

from system.harness import install
from system.harness.apache import USERS
from system.harness.kafka import only, send
from system.harness.processes import SECONDS_MAX, run, until

OPEN_WITHOUT_ACL = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
}
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "mirror",
    "sasl.password": USERS["mirror"],
}


@pytest.fixture(scope="module")
def apache(new_apache_kafka):
    with new_apache_kafka() as apache:
        yield apache.start(settings=OPEN_WITHOUT_ACL)


@pytest.fixture
def plan(apache, target):
    """Makes a plan as the user `mirror`. Adds the outcome and the codes of each name."""
    target.add_source("kafka", apache.sasl_servers, LOGIN)

    def made(*options):
        found = target.report("mirror", "plan", "kafka", *options)
        reasons = {one["name"]: [reason["code"] for reason in one["reasons"]] for one in found["verdicts"]}
        return found | {"of": {one["name"]: (one["outcome"], reasons[one["name"]]) for one in found["verdicts"]}}

    return made


def create(apache, topic, records, settings=()):
    only(apache.kafka.admin.create_topics([NewTopic(topic, 1, config=dict(settings))]))
    send(apache.kafka.producer(), records, topic=topic, key="key")


def test_a_topic_that_is_open_for_lack_of_an_acl_is_named(apache, plan):
    """Regression: the plan was silent, and each record of a user without an ACL failed after the promotion."""
    for topic in ["shop-orders", "shop-salaries"]:
        create(apache, topic, ["one"])
    only(
        apache.kafka.admin.create_acls(
            [AclBinding("TOPIC", "shop-salaries", "LITERAL", "User:mirror", "*", "ALL", "ALLOW")]
        )
    )

    until("the ACL", lambda: plan("--topics", "shop-*", "--acls")["rules"], pause_max=1)
    found = plan("--topics", "shop-*", "--acls")
    assert found["of"] == {
        "shop-orders": ("unknown", ["E2591"]),
        "shop-salaries": ("works", []),
        "mirror": ("unknown", ["E2552"]),
    }
    omitted = {one["what"] for one in found["omitted"]}
    assert "super users" in omitted and not {"quotas", "passwords"} & omitted


def test_a_first_copy_that_outlasts_the_tombstones_is_named(apache, plan):
    """Regression: the plan passed a copy that halted with E2525, also after each `recopy`."""
    settings = {"cleanup.policy": "compact", "delete.retention.ms": "10000"}
    create(apache, "balances", [os.urandom(1_000) for _ in range(100)], settings)

    assert "E2590" in plan("--topics", "balances", "--rate", "10KiB")["of"]["balances"][1]
    assert "E2590" not in plan("--topics", "balances", "--rate", "1MiB")["of"]["balances"][1]


def test_a_streams_group_is_named_and_continues_with_the_classic_protocol(apache, target, plan):
    """Regression: the plan had no objection, and the application failed at its first start."""
    java = [*install.JAVA, "-cp", install.kafka_jars(install.KAFKA, "kafka-streams")]

    def handles(servers, protocol):
        program = Path(__file__).with_name("StreamsGroup.java")
        return run(*java, program, servers, "events", protocol, target.folder / protocol).split()

    create(apache, "events", ["first"])
    assert handles(apache.servers, "streams") == ["first"]
    outcome, codes = plan("--topics", "events")["of"]["enricher"]
    assert (outcome, codes[0]) == ("will_not_work", "E2555")

    target.run("mirror", "create", "kafka", "--topics", "events")
    target.run("mirror", "status", "kafka", "--wait", SECONDS_MAX)
    target.insists("mirror", "promote", "kafka")
    target.write("events", ["second"])
    assert handles(target.servers, "classic") == ["second"]
