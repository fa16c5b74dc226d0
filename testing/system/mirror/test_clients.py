"""Running clients move to another cluster: the table of clients in docs/testing/mirror.md."""

import time

import pytest

from system.clients.features import CLIENTS
from system.harness.driver import ClientError, Driver, Member
from system.harness.kafka import compare, send
from system.harness.processes import background, in_parallel, until
from system.mirror.sites import Front, numbered

LINES = {client.name: client.line for client in CLIENTS}
PARTITIONS = 2
LIBRDKAFKA = ["confluent-kafka", "kip-848"]


def two_sites(new_site, nodes=1):
    old, new = new_site(), new_site()
    front = old.own(Front(nodes))
    in_parallel(lambda site: site.begin(nodes, front), [old, new])
    front.lead_to(old)
    return old, new, front


class Application:
    """One producer and one member of a group, which run for the whole test."""

    def __init__(self, site, name, servers):
        self.topic, self.driver = name, Driver(site, name, [*LINES[name](), servers])
        site.create(name, partitions=PARTITIONS)
        consumer = self.driver
        # librdkafka 2.16 can keep the address of its former coordinator. So its members need all addresses to move.
        if name in LIBRDKAFKA:
            consumer = Driver(site, f"{name}-member", [*LINES[name](), site.front.everything])
        self.member = Member(consumer, name, name, "earliest")
        plan = [[number % PARTITIONS, str(number)] for number in range(20_000)]
        self.driver.stream(topic=name, plan=plan, pause_ms=50)

    def advances(self):
        count = self.driver.delivered()
        until(f"{self.topic} delivers records", lambda: self.driver.delivered() > count + 20)
        until(f"{self.topic} reads them", lambda: len(set(self.member.poll())) > count + 20)

    def check(self, site):
        (delivered, errors), offsets = self.driver.finish(), self.driver.offsets()
        assert not errors, f"{self.topic}: {errors[:5]}"
        for partition in range(PARTITIONS):
            sent = [f"0 {number}" for number in range(partition, len(delivered), PARTITIONS)]
            compare(list(site.stored(self.topic, partition).items()), [(offsets[value], value) for value in sent])
        until(f"{self.topic} reads all records", lambda: set(self.member.poll()) == set(delivered))
        assert self.member.values.count("0 0") == 1, f"{self.topic} has started again at the first record"


def test_java_and_librdkafka_move_over_and_back_while_nodes_are_killed(new_site):
    old, new, front = two_sites(new_site, nodes=3)
    servers = dict.fromkeys(["java", "kip-848"], front.everything)
    servers |= dict.fromkeys(["java-kip-848", "confluent-kafka"], front.bootstrap)
    applications = in_parallel(lambda name: Application(old, name, servers[name]), servers)
    in_parallel(Application.advances, applications)

    for source, target, name, options in [(old, new, "old", []), (new, old, "new", ["--adopt"])]:
        created = target.follow(name, source, *options)
        assert sorted(created["adopted"]) == (sorted(servers) if options else [])
        for topic in servers:
            target.reaches(name, topic)
        in_parallel(lambda site: site.crash(site.leaders("java")[0] or 0), [source, target])
        in_parallel(Application.advances, applications)
        until("copied offsets", lambda: all(target.committed(topic, topic) > 0 for topic in servers))

        for topic in servers:
            source.insists("channel", "configure", topic, "--read-only")
        front.lead_to(target)
        crashing = background(target.crash, target.leaders("kip-848")[1] or 0)
        target.insists("mirror", "promote", name)
        crashing.result()
        assert {channel["promotion"]["kind"] for channel in target.status(name)["channels"]} == {"fenced"}
        in_parallel(Application.advances, applications)

    in_parallel(lambda application: application.check(old), applications)


def test_producers_keep_their_records_through_almost_a_minute_without_writes(new_site):
    old, new, front = two_sites(new_site)
    servers = dict.fromkeys(["java", "kip-848"], front.bootstrap)
    servers |= dict.fromkeys(["java-kip-848", "confluent-kafka"], front.everything)
    others = ["kafka-python", "aiokafka", "platformatic"]
    drivers = {name: Driver(old, name, [*LINES[name](), front.everything]) for name in others}
    before, held = numbered("before", 5), numbered("held", 5)

    def append(name, values):
        drivers[name].send(topic=name, partition=0, codec="none", records=[[None, one, []] for one in values])

    for name in others:
        old.create(name)
        append(name, before)
    applications = in_parallel(lambda name: Application(old, name, servers[name]), servers)
    in_parallel(Application.advances, applications)
    new.follow("old", old)
    until("copied offsets", lambda: all(new.committed(topic, topic) > 0 for topic in servers))

    for topic in [*servers, *others]:
        old.run("channel", "configure", topic, "--read-only")
    front.lead_to(new)
    sending = [background(append, name, held) for name in others]
    # The promotion waits for another 10 s. The drivers give up after 60 s.
    time.sleep(40)
    new.insists("mirror", "promote", "old")

    in_parallel(Application.advances, applications)
    in_parallel(lambda application: application.check(new), applications)
    for name, sent in zip(others, sending):
        sent.result()
        assert new.stored(name) == dict(enumerate(before + held)), name


def test_other_clients_continue_or_restart_as_the_table_says(new_site):
    old, new, front = two_sites(new_site)
    # The client, its addresses, and what it has to restart.
    table = {
        "kafka-python": ("kafka-python", front.everything, None),
        "aiokafka": ("aiokafka", front.everything, None),
        "kafkajs": ("kafkajs", front.everything, None),
        "platformatic": ("platformatic", front.everything, "consumers"),
        "kafka-python-bootstrap": ("kafka-python", front.bootstrap, "all"),
        "aiokafka-bootstrap": ("aiokafka", front.bootstrap, "all"),
        "kafkajs-bootstrap": ("kafkajs", front.bootstrap, None),
        "platformatic-bootstrap": ("platformatic", front.bootstrap, "consumers"),
    }
    before, after, producers, members = numbered("before", 10), numbered("after", 10), {}, {}

    def driver(topic):
        return Driver(old, topic, [*LINES[table[topic][0]](), table[topic][1]])

    def exchange(topic, values):
        producers[topic].send(topic=topic, partition=0, codec="none", records=[[None, one, []] for one in values])
        until(f"{topic} reads its records", lambda: values[-1] in members[topic].poll())

    def begin(topic):
        old.create(topic)
        producers[topic] = driver(topic)
        consumer = driver(topic) if table[topic][2] == "consumers" else producers[topic]
        members[topic] = Member(consumer, topic, topic, "earliest")
        exchange(topic, before)
        until(f"the commit of {topic}", lambda: old.committed(topic, topic) == len(before), pause_max=1)
        old.run("channel", "configure", topic, "--read-only")

    def resume(topic):
        if restarts := table[topic][2]:
            members[topic].kill()
            members[topic] = Member(driver(topic), topic, topic, "earliest")
            producers[topic] = members[topic].driver if restarts == "all" else producers[topic]
        exchange(topic, after)
        assert members[topic].values == (after if restarts else before + after), topic
        assert new.stored(topic) == dict(enumerate(before + after)), topic

    in_parallel(begin, table)
    new.follow("old", old)
    until("copied offsets", lambda: all(new.committed(topic, topic) == len(before) for topic in table))
    front.lead_to(new)
    new.insists("mirror", "promote", "old")
    in_parallel(resume, table)


def test_a_batch_without_an_answer_is_stored_once_and_transactions_begin_again(new_site):
    old, new, front = two_sites(new_site)
    drivers = {name: Driver(old, name, [*LINES[name](), front.everything]) for name in ["java", "confluent-kafka"]}

    def append(name, value):
        drivers[name].send(topic=name, partition=0, codec="none", records=[[None, value, []]])

    def transaction(name, value):
        drivers[name].begin()
        drivers[name].write(topic=name, records=[[1, value]])
        drivers[name].commit()

    for name, driver in drivers.items():
        old.create(name, partitions=2)
        append(name, "first")
        driver.transactional(id=name, timeout_ms=60_000, send_ms=30_000)
        transaction(name, "before")
    new.follow("old", old)
    front.shared[0].loses_answers = True
    sending = [background(append, name, "unanswered") for name in drivers]
    for name in drivers:
        new.gets(name, {0: "first", 1: "unanswered"})
        old.run("channel", "configure", name, "--read-only")
    assert not any(one.done() for one in sending)
    front.lead_to(new)
    new.insists("mirror", "promote", "old")

    for name, sent in zip(drivers, sending):
        sent.result()
        append(name, "last")
        assert new.stored(name) == {0: "first", 1: "unanswered", 2: "last"}
        with pytest.raises(ClientError):
            transaction(name, "refused")
        drivers[name].transactional(id=name, timeout_ms=60_000, send_ms=30_000)
        transaction(name, "after")
        assert list(new.stored(name, 1).values()) == ["before", "after"]


@pytest.mark.quick
def test_a_producer_keeps_its_records_and_their_order_through_a_promotion(new_site):
    old, new, front = two_sites(new_site)
    old.create("orders")
    # With one record in a batch, several refused batches are on their way at a time.
    producer = old.kafka.producer({"bootstrap.servers": front.everything, "batch.num.messages": 1})
    before, held = numbered("before", 20), numbered("held", 20)
    send(producer, before, topic="orders")
    old.kafka.commit("billing", [("orders", 0, 7)])

    new.follow("old", old)
    new.gets("orders", dict(enumerate(before)))
    new.refuses("mirror `old`", "produce", "orders", given="early\n")
    old.run("channel", "configure", "orders", "--read-only")
    old.refuses("E2581", "produce", "orders", given="late\n")
    sending = background(lambda: send(producer, held, topic="orders"))
    new.insists("mirror", "verify", "old")
    front.lead_to(new)
    assert not sending.done()
    new.run("mirror", "promote", "old")

    sending.result()
    assert new.stored("orders") == dict(enumerate(before + held))
    assert old.stored("orders") == dict(enumerate(before))
    assert new.committed("billing", "orders") == 7
