"""Real clients and Chromium, with the tokens of a real provider."""

import os
import shutil
import time

from confluent_kafka import AcknowledgeType, ShareConsumer
from playwright.sync_api import sync_playwright

from system.clients.features import CLIENTS
from system.console.conftest import OFFLINE
from system.harness.driver import Driver, Member
from system.harness.kafka import Kafka, compare, login, send, text
from system.harness.processes import SECONDS_MAX, during, in_parallel, until, write_properties
from system.logins.signed import HANDSHAKE, TOKEN, Sasl, count, http

SIX = ["java", "confluent-kafka", "kafka-python", "aiokafka", "kafkajs", "platformatic"]


class Application:
    """A client that writes to a topic of its own, and reads it in a group."""

    def __init__(self, site, name, line):
        self.name, self.sent = name, []
        site.create(name)
        self.driver = Driver(site, name, [*line, site.servers, site.folder / "login.json"])
        self.member = Member(self.driver, name, name, "earliest", session_ms=30_000)
        self.step()

    def step(self):
        self.sent.append(str(len(self.sent)))
        self.driver.send(topic=self.name, partition=0, codec="none", records=[["key", self.sent[-1], []]])
        self.member.poll()


def test_six_clients_lose_nothing_over_three_token_lifetimes_and_a_new_key(site, option):
    lines = {client.name: client.line() for client in CLIENTS if client.name in SIX}
    site.start_provider()
    site.begin(option("--nodes", 3))
    applications = in_parallel(lambda name: Application(site, name, lines[name]), SIX)
    loops = [site.loop(application.step, 0.3) for application in applications]

    def run_for(lifetimes):
        for _ in during(lifetimes * site.TOKEN_SECONDS):
            time.sleep(1)
            for loop in loops:
                loop.check()

    run_for(1.2)
    site.provider.close()
    site.start_provider()
    run_for(2.2)
    for loop in loops:
        loop.close()
    for one in applications:
        until(f"{one.name} has read all", lambda: set(one.member.poll()) == set(one.sent))
        compare(site.values(one.name), one.sent)
        print(f"{one.name} has written {len(one.sent)} records, and read {len(one.member.values)}")
    names = ["tokens_accepted", "tokens_refused", "kafka_connections_opened", "kafka_sessions_expired"]
    totals = {name: sum(count(site, name, node) for node in site.admin) for name in names}
    print(totals)
    assert totals["tokens_refused"] == 0 and all(TOKEN not in site.log(node) for node in site.admin)


def test_a_transaction_and_a_lock_survive_new_logins(site):
    site.start_provider()
    site.begin()
    kafka = site.with_tokens()
    site.create("jobs")
    site.create("results")
    kafka.configure_group("workers", {"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": 600_000})
    site.run("produce", "jobs", given="job\n")
    worker = site.own(ShareConsumer(kafka.settings | {"group.id": "workers", "share.acknowledgement.mode": "explicit"}))
    worker.subscribe(["jobs"])
    [job] = until("the job", lambda: list(worker.poll(0.3)))
    producer = kafka.producer({"transactional.id": "worker", "transaction.timeout.ms": 600_000})
    producer.init_transactions(SECONDS_MAX)
    producer.begin_transaction()

    sent, opened, accepted = [], count(site, "kafka_connections_opened"), count(site, "tokens_accepted")
    for _ in during(1.2 * site.TOKEN_SECONDS):
        sent.append(str(len(sent)))
        send(producer, sent[-1:], topic="results")
        time.sleep(1)
    producer.commit_transaction(SECONDS_MAX)
    worker.acknowledge(job, AcknowledgeType.ACCEPT)
    assert list(worker.commit_sync(float(SECONDS_MAX)).values()) == [None]
    assert site.values("results") == sent
    renewals = count(site, "tokens_accepted") - accepted - (count(site, "kafka_connections_opened") - opened)
    assert renewals >= 2 and count(site, "kafka_sessions_expired") == 0


def test_a_provider_that_is_down_stops_no_node_and_no_password(site):
    def passwords_work(level):
        producer = Kafka(site.servers, login("SCRAM-SHA-512", "ops", "sesame", site.login["ca"])).producer()
        send(producer, ["record"], topic="orders")
        until("the finding", lambda: "oidc_keys_stale" in site.findings())
        [found] = [one for one in site.report("health")["findings"] if one["kind"] == "oidc_keys_stale"]
        assert found["level"] == level

    site.begin()
    site.add_user("ops", "sesame", "channel:*")
    passwords_work("degraded")
    client = Sasl(site.without_tls)
    client.send(HANDSHAKE, 1, text("OAUTHBEARER"))
    assert client.is_closed(), "without keys, the node closes before the client can take that for a refusal"

    site.start_provider()
    until("the stored keys", (site.data(0) / "oidc-keys.json").exists)
    assert "oidc_keys_stale" not in site.findings()
    token = site.token()
    site.provider.close()
    site.kill(0)
    site.boot(0)
    Sasl(site.without_tls).log_in(token)
    assert http(site, token).status == 200
    passwords_work("healthy")


def test_a_mirror_gets_tokens_for_its_source(site, cluster):
    site.start_provider()
    site.begin()
    site.run("acl", "add", "role:programs", "all", "cluster")
    site.create("orders")
    cluster.start_alone(kafka_listen="127.0.0.1:0", mirror_sources=cluster.folder)
    file, create = cluster.folder / "old.properties", ["mirror", "create", "old", "--topics", "orders"]
    write_properties(file, site.with_tokens("billing", "sesame").settings)
    assert "sesame" not in cluster.refuses("invalid_client", *create)
    write_properties(file, site.with_tokens("billing", "secret+of/billing=").settings)
    cluster.run(*create)
    sent = []
    for _ in during(1.2 * site.TOKEN_SECONDS):
        sent.append(str(len(sent)))
        site.run("produce", "orders", given=sent[-1])
        time.sleep(2)
    until("the copy", lambda: cluster.values("orders") == sent)
    until("a new login", lambda: count(site, "tokens_accepted") > count(site, "kafka_connections_opened"))
    assert count(site, "kafka_sessions_expired") == 0 and TOKEN not in cluster.log(0)


def test_chromium_logs_in_to_the_console(site):
    site.start_provider()
    site.begin()
    site.run("acl", "add", "role:ops", "describe", "cluster")
    flags = [*OFFLINE[:-1], f"{OFFLINE[-1]}, EXCLUDE localhost, EXCLUDE {site.host}"]
    options = {"executable_path": shutil.which("chromium"), "chromium_sandbox": os.getuid() != 0, "args": flags}
    with sync_playwright() as playwright:
        browser, requested = playwright.chromium.launch(**options), []
        page = browser.new_page()
        page.set_default_timeout(1_000 * SECONDS_MAX)
        page.on("request", lambda request: requested.append(request.url))
        assert page.goto(f"{site.console}/console/access").status == 401
        page.get_by_role("link", name="Log in with single sign-on").click()
        page.fill("[name=login]", "ann")
        page.fill("[name=password]", "any")
        page.get_by_role("button", name="Sign-in").click()
        page.get_by_role("button", name="Continue").click()

        # Only `userinfo` has the role that may see the rules.
        page.get_by_text("role:programs").first.wait_for()
        assert page.url == f"{site.console}/console/access" and "sso.ann" in page.locator(".session").inner_text()
        [cookie] = page.context.cookies(site.console)
        assert cookie["sameSite"] == "Strict" and cookie["expires"] <= time.time() + 3_600

        [returned] = [url for url in requested if "/console/oidc?" in url]
        stranger = browser.new_page()
        assert stranger.goto(returned).status == 401 and "E2711" in stranger.content()
    assert any("sso.ann" in line and "from=127." in line for line in site.log(0).splitlines())
    assert TOKEN not in site.log(0) and "secret-of" not in site.log(0)
