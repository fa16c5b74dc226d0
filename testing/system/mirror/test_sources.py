"""Foreign, protected and bad sources. A bad one stops only what it affects, and the mirror removes nothing."""

from confluent_kafka import Producer

from system.harness.kafka import CODECS, Kafka, login, send
from system.harness.network import Relay
from system.harness.processes import SECONDS_MAX, until
from system.mirror.sites import OWN, RELAYED, SHARED, new_host, numbered, port, stored

PASSWORD = "open sesame"
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
FIRST = numbered("first", 5)


def test_the_mock_cluster_of_librdkafka_is_a_source(target):
    owner = Producer({"test.mock.num.brokers": 3, "log_level": 0})
    found = owner.list_topics("orders", timeout=SECONDS_MAX)
    servers = ",".join(f"{broker.host}:{broker.port}" for broker in found.brokers.values())
    mock, partitions = Kafka(servers), found.topics["orders"].partitions

    def write(codec):
        records = [{"value": value * 20, "partition": one} for one in partitions for value in numbered(codec, 10)]
        send(mock.producer({"compression.type": codec}), records, topic="orders")

    write("none")
    target.add_source("mock", servers)
    target.run("mirror", "create", "mock", "--topics", "orders", "--no-groups")
    for codec in CODECS:
        write(codec)
    for partition in partitions:
        target.gets("orders", stored(mock, "orders", partition), partition)
    assert {one["result"]["outcome"] for one in target.report("mirror", "verify", "mock")["partitions"]} == {"ok"}

    [channel] = target.json("mirror", "promote", "mock")["channels"]
    assert channel["promotion"]["kind"] == "quiet"
    target.write("orders", ["after"])
    target.run("channel", "configure", "orders", "--read-only")
    target.run("mirror", "copy-tail", "mock", "--to", "mock")
    assert stored(mock, "orders") == target.stored("orders")


def test_each_login_works_over_tls_and_a_refused_one_removes_nothing(new_site, target):
    source, host = new_site(), new_host()
    folder, ca = source.folder, source.folder / "ca.pem"
    source.run("certs", "kafka", "--dir", folder, "--host", host)
    source.run("certs", "kafka", "--dir", folder, "--user", "mirror")
    files = {"kafka_tls_cert": folder / f"{host}.pem", "kafka_tls_key": folder / f"{host}.key"}
    listeners = {"kafka_security": "shared=sasl_tls,own=tls", "kafka_advertise": f"own={source_address(host, OWN)}"}
    source.begin(host=host, kafka_tls_client_ca=ca, **files, **listeners)
    source.add_user("mirror", PASSWORD)
    with_password = source_address(host, SHARED)
    logins = {name.lower(): (with_password, login(name, "mirror", PASSWORD, ca)) for name in MECHANISMS}
    own = {"ssl.certificate.location": folder / "user-mirror.pem", "ssl.key.location": folder / "user-mirror.key"}
    logins["certificate"] = (source_address(host, OWN), {"security.protocol": "SSL", "ssl.ca.location": ca} | own)
    for name in logins:
        source.create(name)
        source.write(name, FIRST)
        source.run("acl", "add", "user:mirror", "read,describe-configs", f"channel:{name}")

    def refusal(password):
        target.add_source("plain", with_password, login("PLAIN", "mirror", password, ca))
        done = target.attempt("mirror", "create", "plain", "--topics", "plain")
        assert done.returncode == 1 and password not in done.stdout + done.stderr + target.log(0)
        return done.stdout + done.stderr

    assert "password" in refusal("a wrong guess")
    assert "describe" in refusal(PASSWORD).lower(), "without it, the source could hide topics and groups"
    assert target.json("mirror", "status")["mirrors"] == []
    source.run("acl", "add", "user:mirror", "describe", "cluster")
    source.run("acl", "add", "user:mirror", "describe", "group:*")
    for name, (servers, settings) in logins.items():
        target.add_source(name, servers, settings)
        target.run("mirror", "create", name, "--topics", name)
    for name in logins:
        target.gets(name, dict(enumerate(FIRST)))

    source.run("acl", "remove", "user:mirror", "all", "channel:certificate")
    source.add_user("mirror", "a new password")
    source.crash(0)
    until("the hidden topic is named", lambda: "`certificate`" in target.problems("certificate"))
    until("the password is named", lambda: "password" in target.problems("plain"))
    for name in ["plain", "certificate"]:
        source.write(name, ["later"])
        assert not target.succeeds("mirror", "promote", name)
        assert target.stored(name) == dict(enumerate(FIRST))
    target.add_source("plain", with_password, login("PLAIN", "mirror", "a new password", ca))
    source.run("acl", "add", "user:mirror", "read,describe-configs", "channel:certificate")
    for name in ["plain", "certificate"]:
        target.gets(name, dict(enumerate([*FIRST, "later"])))


def source_address(host, offset):
    return f"{host}:{port(0, offset)}"


class Damaging(Relay):
    """Changes one letter of each value `fragile`."""

    def answer(self, data):
        return data.replace(b"fragile", b"fragilE")


def test_a_bad_topic_stops_alone_and_keeps_its_records(source, target):
    source.own(Damaging((source.host, port(0, RELAYED)), (source.host, port(0, OWN))))
    target.add_source("old", source.address(0, RELAYED))
    topics = ["healthy", "recreated", "truncated", "damaged"]
    for topic in [*topics, "taken"]:
        source.create(topic)
    source.copy_data("data", "empty")
    target.create("taken")
    target.write("taken", ["mine"])
    [blocker] = target.report("mirror", "create", "old", "--topics", "*")["plan"]["blockers"]
    assert "taken" in blocker["message"] and target.stored("taken") == {0: "mine"}

    target.run("mirror", "create", "old", "--topics", ",".join(topics))
    source.write("truncated", FIRST)
    target.gets("truncated", dict(enumerate(FIRST)))
    target.run("mirror", "pause", "old")
    # The source returns from an older copy of its disk. It then uses the same offsets and the same epoch again.
    source.copy_data("empty", "data")
    source.write("truncated", numbered("other", 5))
    source.write("truncated", ["later"])
    target.run("mirror", "resume", "old")
    for topic in ["healthy", "recreated", "damaged"]:
        source.write(topic, FIRST)
        target.gets(topic, dict(enumerate(FIRST)))
    source.delete("recreated")
    source.create("recreated")
    source.write("recreated", ["later"])
    source.write("damaged", ["fragile"])
    source.write("damaged", ["later"])

    for topic in topics[1:]:
        target.reaches("old", topic, "halted")
        assert target.stored(topic) == dict(enumerate(FIRST))
    print(target.problems("old"))
    until("a finding", lambda: "mirror_halted" in target.findings())
    assert not target.succeeds("mirror", "promote", "old") and not target.succeeds("mirror", "verify", "old")
    source.write("healthy", ["later"])
    target.gets("healthy", dict(enumerate([*FIRST, "later"])))

    target.add_source("old", source.servers)
    target.crash(0)
    target.run("mirror", "recopy", "old")
    for topic in topics:
        target.gets(topic, source.stored(topic))
    target.insists("mirror", "verify", "old")


def test_a_wrong_file_of_a_source_names_its_cause_and_no_secret(target):
    def refusal(name="old"):
        done = target.attempt("mirror", "plan", name, "--topics", "*")
        assert done.returncode != 0 and "sesame" not in done.stdout + done.stderr + target.log(0)
        return done.stdout + done.stderr

    assert str(target.sources / "old.properties") in refusal()
    target.add_source("../outside", target.servers)
    assert "E2560" in refusal("../outside")
    for servers, settings, code in [
        ("mirror:sesame@kafka:9092", {}, "E2562"),
        (target.servers, {"security.protocol": "SSL", "ssl.ca.location": PASSWORD}, "E2562"),
        (f"{target.host}:1", {}, "E2563"),
        (target.admin[0], {}, "E2566"),
    ]:
        target.add_source("old", servers, settings)
        assert code in refusal()


def test_the_status_fails_while_the_lag_is_unknown(source, target):
    """Regression: it exited with 0 for 5 minutes, although it knew nothing about any partition."""
    source.run("channel", "create", "orders")
    target.follow("old", source)
    target.run("mirror", "status", "old", "--wait", SECONDS_MAX)
    until("a known lag", lambda: target.succeeds("mirror", "status", "old"))

    source.kill(0)

    until("an unknown lag", lambda: target.status("old")["lag"]["offsets"] is None)
    assert target.attempt("mirror", "status", "old").returncode == 4
