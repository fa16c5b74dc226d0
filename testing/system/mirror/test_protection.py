"""A standby is as protected as its source, or `plan` and `verify` say where it is not."""

from system.harness.processes import SECONDS_MAX, until

REVOKED = "5c0f3e7a9b1d48e2a6c4f0d17b39e852"


def test_a_permission_ends_at_the_old_primary_after_a_switch(source, target):
    """Regression: the old rule did not count as a copy, so a contractor went on reading at the new standby."""
    rule = ["user:contractor", "read", "channel:orders"]
    source.create("orders")
    source.run("acl", "add", *rule)
    target.follow("east", source, "--acls", topics="orders*")
    target.run("mirror", "status", "east", "--wait", SECONDS_MAX)
    source.run("channel", "configure", "orders", "--read-only")
    target.insists("mirror", "promote", "east")
    target.run("mirror", "delete", "east")
    source.follow("west", target, "--acls", "--adopt", topics="orders*")

    target.run("acl", "remove", *rule)
    until("the withdrawal", lambda: "contractor" not in source.run("acl", "list"), pause_max=1)
    source.insists("mirror", "verify", "west")
    source.run("acl", "add", *rule)
    assert "E2592" in str(source.report("mirror", "verify", "west"))


def test_a_standby_without_the_encryption_and_the_revocations_of_its_source_differs(cluster, target):
    """Regression: a standby stored the records of an encrypted cluster unencrypted, and no command said so."""
    cluster.start("--encrypt", nodes=1)
    cluster.create("orders")
    cluster.run("certs", "revoke", REVOKED)
    plan = target.follow("east", cluster)["plan"]
    assert {"E2594", "E2595"} <= {warning["code"] for warning in plan["warnings"]}

    target.run("certs", "revoke", REVOKED)
    [check] = [one for one in target.report("mirror", "verify", "east")["checks"] if one["subject"] == "protection"]
    assert (check["outcome"], [message[:5] for message in check["messages"]]) == ("different", ["E2594"])
