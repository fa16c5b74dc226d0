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
