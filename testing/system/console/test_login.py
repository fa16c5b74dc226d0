"""The console of a node whose clients need a password. The command line verifies each change."""

import re

import pytest


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        cluster.start("--kafka-tls", nodes=1).create("private")
        cluster.run("produce", "private", given="a secret record\n")
        cluster.add_user("ops", "correct horse", "cluster", "channel:*")
        yield cluster


def log_in(page, user="ops", password="correct horse"):
    page.goto("/console/login")
    page.enter({"User": user, "Password": password})
    page.press("Log in")
    page.get_by_role("button", name="Log out").wait_for()
    return page


def test_login(page):
    assert page.goto("/").status == 200
    assert page.goto("/console/records?name=private").status == 401
    page.enter({"User": "ops", "Password": "wrong"})
    page.press("Log in", "the password is wrong")
    page.inspect("login")
    page.enter({"Password": "correct horse"})
    page.keyboard.press("Enter")
    page.shows("a secret record")


def test_users_permissions_and_quotas(cluster, page, new_tab):
    log_in(page).goto("/console/access")
    page.link("Add a user")
    page.enter({"Name": "alice", "Password": "first", "Password again": "first"})
    page.inspect("set-user")
    page.press("Add the user", "The user has the new password.")
    assert "alice" in cluster.run("user", "list")
    page.link("Add a permission")
    page.enter({"Principal": "user:alice", "Resource": "channel:orders-*"})
    for operation in ["read", "write"]:
        page.get_by_label(operation, exact=True).check()
    page.inspect("allow")
    page.press("Add the permission", "The permission is added.")
    page.inspect("access")
    assert re.search(r"user:alice +read,write +channel:orders-\*", cluster.run("acl", "list"))
    page.link(re.compile("^Withdraw.*alice"))
    page.get_by_label("read", exact=True).uncheck()
    page.inspect("withdraw")
    page.press("Withdraw the permission", "The permission is withdrawn.")
    assert re.search(r"user:alice +read +channel:orders-\*", cluster.run("acl", "list"))
    page.link("Add a denial")
    page.enter({"Principal": "user:alice", "Resource": "channel:orders-*", "From": "10.0.0.0/8"})
    page.get_by_label("read", exact=True).check()
    page.press("Add the denial", "The denial is added.")
    page.inspect("denial")
    assert [rule["from"] for rule in cluster.json("acl", "list")["denials"]] == ["10.0.0.0/8"]
    page.link(re.compile("^Lift.*alice"))
    page.press("Lift the denial", "The denial is lifted.")
    assert cluster.json("acl", "list")["denials"] == []

    page.link("Quotas")
    page.link("Add a quota")
    page.enter({"User": "alice", "Writing": "1048576"})
    page.inspect("set-quota")
    page.press("Add the quota", "The quota is set.")
    page.inspect("quotas")
    page.link(re.compile("^Change.*alice"))
    page.enter({"Reading": "2048"})
    page.press("Change the quota", "The quota is set.")
    assert re.search("alice +- +1048576 +2048", cluster.run("quota", "list"))
    page.link(re.compile("^Remove.*alice"))
    page.press("Remove the quota", "The quota is removed.")

    page.goto("/console/access")
    page.link(re.compile("^Change the password.*alice"))
    page.enter({"Password": "second", "Password again": "second"})
    page.press("Change the password", "The user has the new password.")
    alice = log_in(new_tab(), "alice", "second")
    alice.has_level("unknown")
    alice.inspect("overview-limited")
    assert alice.goto("/console/records?name=private").status == 403
    page.link(re.compile("^Remove.*alice"))
    page.inspect("remove-user")
    page.press("Remove the user", "The user is removed.")
    assert "alice" not in cluster.run("user", "list")


def test_a_logout_ends_the_streams_of_its_session(cluster, page, new_tab):
    tail = new_tab(context=log_in(page).context)
    tail.goto("/console/records?name=private&follow=on")
    tail.is_live()
    page.goto("/")
    page.press("Log out")
    page.get_by_role("link", name="Log in").wait_for()
    cluster.run("produce", "private", given="after the logout\n")
    tail.shows("this request needs a login")
    assert tail.get_by_text("after the logout").count() == 0
    assert page.goto("/console/access").status == 401
