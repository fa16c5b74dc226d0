"""Applications move from three brokers of Apache Kafka to three nodes and back, as the page "From Kafka" says."""

import contextlib
import time

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewTopic, OffsetSpec

from system.harness import install
from system.harness.kafka import Kafka, only
from system.harness.processes import SECONDS_MAX, in_parallel, until
from system.mirror.applications import PARTITIONS, GoApplication, StreamsApplication

REPLICAS = 3
SETTINGS = {"default.replication.factor": REPLICAS, "min.insync.replicas": 2, "auto.create.topics.enable": "false"}
FAILBACK = ["mirror", "failback", "kafka", "--wait", 60]


@pytest.fixture(params=[install.KAFKA, install.OLD_KAFKA])
def brokers(request, new_apache_kafka):
    # Each version runs six virtual machines of Java, so the versions take turns.
    with install.locked("move"), new_apache_kafka(request.param) as brokers:
        yield brokers.start(REPLICAS, SETTINGS, has_own_controller=True)


@pytest.fixture
def nodes(brokers, new_site):
    site = new_site().begin(REPLICAS)
    site.add_source("kafka", brokers.servers)
    return site


@pytest.fixture
def clients(brokers, nodes, new_sandbox):
    with new_sandbox() as sandbox:
        yield Clients(sandbox, brokers)


class Clients:
    """All applications. Both of Streams count the records of franz-go."""

    def __init__(self, sandbox, brokers):
        self.franz = GoApplication(sandbox, "franz-go")
        self.sarama = GoApplication(sandbox, "sarama")
        self.kafka_go = GoApplication(sandbox, "kafka-go")
        self.kept = StreamsApplication(sandbox, "kept", brokers.version, self.franz)
        self.wiped = StreamsApplication(sandbox, "wiped", brokers.version, self.franz)
        self.go = [self.franz, self.sarama, self.kafka_go]
        self.streams = [self.kept, self.wiped]
        for application in self.go + self.streams:
            only(brokers.kafka.admin.create_topics([NewTopic(application.topic, PARTITIONS, REPLICAS)]))
        wait_for_replicas(brokers)

    def start(self, side):
        in_parallel(lambda application: application.start(side), self.go + self.streams)
        self.advance()

    def advance(self):
        in_parallel(GoApplication.advances, self.go)
        in_parallel(StreamsApplication.advances, self.streams)
        note(f"all advance; franz-go has {len(self.franz.acknowledged)} records")

    def stop_for_a_move(self):
        """Each group leaves unread records, so an offset that is too high after the move loses some."""
        in_parallel(StreamsApplication.stop, self.streams)
        in_parallel(lambda application: application.stop(unread_batches=2), self.go)

    def finish(self):
        in_parallel(GoApplication.stop, self.go)
        in_parallel(StreamsApplication.advances, self.streams)
        in_parallel(StreamsApplication.stop, self.streams)


def note(text):
    print(time.strftime("%T"), text)


def command(nodes, *arguments):
    note(" ".join(map(str, arguments)))
    note(nodes.run(*arguments))


def partitions(brokers):
    """The state of all partitions in Kafka, by topic and number."""
    topics = Kafka(brokers.servers).admin.list_topics(timeout=SECONDS_MAX).topics
    return {(name, number): one for name, topic in topics.items() for number, one in topic.partitions.items()}


def wait_for_replicas(brokers):
    def are_in_sync():
        return all(len(partition.isrs) == REPLICAS for partition in partitions(brokers).values())

    until("all replicas of Kafka are in sync", are_in_sync, pause_max=1)


def end_in_kafka(admin, topic):
    return only(admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.latest()})).offset


def leading_broker(brokers, topic):
    return partitions(brokers)[topic, 0].leader


def leading_node(nodes, topic):
    def leaders():
        found = nodes.leaders(topic)
        return None not in found and found

    return until(f"the leaders of {topic}", leaders)[0]


@contextlib.contextmanager
def killed(brokers, broker, nodes, node):
    """A broker and a node are down during the block."""
    nodes.kill(node)
    brokers.kill(broker)
    note(f"broker {broker} and node {node} are killed")
    yield
    nodes.boot(node)
    brokers.restart(broker)
    wait_for_replicas(brokers)
    note("both have restarted")


def advance_through_kills(clients, brokers, nodes, topic):
    """Kills the broker that leads `topic`, and the node that leads the input of Streams."""
    broker = leading_broker(brokers, topic)
    node = leading_node(nodes, clients.franz.topic)
    with killed(brokers, broker, nodes, node):
        clients.advance()
    clients.advance()


def interrupt_a_failback(brokers, nodes, topic):
    """Kills both leaders of `topic` as soon as Kafka has new records in it. The command may succeed or fail."""
    broker = leading_broker(brokers, topic)
    node = leading_node(nodes, topic)
    admin = Kafka(brokers.servers).admin
    end = end_in_kafka(admin, topic)
    failback = nodes.spawn("failback", *nodes.line(*FAILBACK), env=nodes.variables)

    def has_begun():
        failback.check()
        return end_in_kafka(admin, topic) > end

    until("the first records return", has_begun, pause_max=0.02)
    with killed(brokers, broker, nodes, node):
        failback.check()
    code = failback.wait(SECONDS_MAX)
    note(f"the interrupted failback has ended with {code}: {failback.output()}")


def test_streams_and_go_clients_move_over_and_back_while_brokers_and_nodes_are_killed(brokers, nodes, clients):
    """Streams counts each record once, franz-go stores and reads each once, and sarama and kafka-go lose none.

    A broker and a node are killed during the copy, after the promotion, during the failback, and after it.

    Regression: Streams deletes the processed records of its repartition topic, and `failback` failed with E2528.
    """
    clients.start(brokers)
    command(nodes, "mirror", "plan", "kafka", "--topics", "*", "--acls")
    command(nodes, "mirror", "create", "kafka", "--topics", "*", "--acls")
    nodes.reaches("kafka", clients.franz.topic)
    advance_through_kills(clients, brokers, nodes, "__consumer_offsets")
    command(nodes, "mirror", "status", "kafka", "--wait", SECONDS_MAX)
    command(nodes, "mirror", "verify", "kafka")

    clients.stop_for_a_move()
    command(nodes, "mirror", "promote", "kafka", "--wait", 60)
    clients.wiped.wipe_state()
    clients.start(nodes)
    assert clients.kept.restored == 0
    assert clients.wiped.restored > 0
    advance_through_kills(clients, brokers, nodes, clients.franz.topic)

    clients.stop_for_a_move()
    interrupt_a_failback(brokers, nodes, clients.franz.topic)
    command(nodes, *FAILBACK)
    # A state directory has offsets of the changelog, and the returned records have other ones.
    clients.kept.wipe_state()
    clients.wiped.wipe_state()
    clients.start(brokers)
    advance_through_kills(clients, brokers, nodes, "__transaction_state")

    clients.finish()
    clients.franz.check_exactly_once(brokers)
    clients.kept.check_exactly_once(brokers)
    clients.wiped.check_exactly_once(brokers)
    clients.sarama.check_at_least_once(brokers)
    clients.kafka_go.check_at_least_once(brokers)
