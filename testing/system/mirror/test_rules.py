"""Rules that deny, or name roles and addresses, in a mirror and in a restore."""

import re
import shlex

from system.harness.processes import SECONDS_MAX, until


def test_all_rules_move_and_a_promotion_names_the_fence(source, new_site):
    (source.folder / "archive").mkdir()
    archive = (source.folder / "archive").as_uri()
    target = new_site().begin(archive_url=archive)
    source.create("orders")
    source.run("acl", "add", "user:shop", "write", "channel:orders", "--from", "10.0.0.0/8")
    source.run("acl", "add", "role:Summer Interns", "read", "channel:orders", "--deny", "--from", "::1")
    rules = source.json("acl", "list")
    target.follow("old", source, "--acls")
    until("the rules", lambda: target.json("acl", "list") == rules)
    target.run("mirror", "status", "old", "--wait", SECONDS_MAX)
    target.insists("mirror", "verify", "old")

    source.run("acl", "add", "user:*", "write", "channel:*", "--deny")
    [command] = re.findall(r"E2556.*`tidelog (.*)`", target.run("mirror", "promote", "old"))
    target.run(*shlex.split(command))
    assert target.json("acl", "list") == rules

    target.run("backup", "--name", "nightly")
    restored = new_site().begin()
    restored.attempt("restore", "--from", archive, "--backup", "nightly")
    assert restored.json("acl", "list") == rules
    events = restored.run("events")
    assert events.index("denied read") < events.index("granted write")


def test_a_lifted_fence_never_returns_to_a_promoted_channel(source, target):
    """Regression: a recreated channel split the rule for `*`, and the mirror copied the parts as new rules.

    A promoted channel that no rule named also lost the rules for `*` that were still in effect.
    """

    def denials():
        return {(rule["principal"], rule["resource"]) for rule in target.json("acl", "list")["denials"]}

    for channel in ["moved", "unnamed", "own", "waiting"]:
        source.create(channel)
    source.run("acl", "add", "user:shop", "write", "channel:moved")
    source.run("acl", "add", "user:eve", "read", "channel:*", "--deny")
    fence = ["user:*", "write", "channel:*", "--deny"]
    source.run("acl", "add", *fence)
    target.follow("old", source, "--acls")
    target.run("mirror", "status", "old", "--wait", SECONDS_MAX)
    target.insists("mirror", "promote", "old", "--topics", "moved,unnamed,own")
    target.run("acl", "remove", *fence)
    assert denials() == {("user:eve", "channel:*")}

    target.delete("own")
    target.create("own")
    until("a rule for each channel", lambda: ("user:eve", "channel:*") not in denials(), pause_max=1)
    for promoted in ["channel:unnamed", "channel:moved"]:
        assert {principal for principal, resource in denials() if resource == promoted} == {"user:eve"}
