"""Real brokers of Apache Kafka, from Maven Central.

A model of Kafka is kinder than Kafka. So the tests of the mirror and the differential test run the brokers themselves.
Broker 0 is also the only controller, unless the cluster has one of its own. Each broker has a plain listener, and one
that takes the passwords of `USERS`.
"""

import signal

from confluent_kafka import KafkaException

from system.harness import install
from system.harness.kafka import Kafka
from system.harness.network import free_ports
from system.harness.processes import Sandbox, run, until, write_properties

USERS = {"mirror": "password-of-mirror", "shop": "password-of-shop"}
CLUSTER_ID = "dGlkZWxvZy1zeXN0ZW0tMQ"
CONTROLLER = 100
# A virtual machine on a busy host starts slowly.
START_SECONDS_MAX = 600


class ApacheKafka(Sandbox):
    def __init__(self, folder, version=install.KAFKA):
        super().__init__(folder)
        self.version = version
        self.java = [*install.JAVA, "-Xms128m", "-Xmx512m", "-cp", install.kafka_jars(version, "kafka_2.13")]
        # The running processes, and the plain and the SASL port of each broker.
        self.processes, self.ports = {}, {}

    def start(self, brokers=1, settings=(), has_own_controller=False):
        """Formats and starts the brokers. With `has_own_controller`, each of them may be stopped."""
        [self.controller_port, *ports] = free_ports(1 + 2 * brokers)
        self.ports = {node: (ports[2 * node], ports[2 * node + 1]) for node in range(brokers)}
        self.controller = CONTROLLER if has_own_controller else 0
        self.servers = ",".join(self.address(node) for node in self.ports)
        self.sasl_servers = ",".join(f"127.0.0.1:{port}" for _, port in self.ports.values())
        self.kafka = Kafka(self.servers)

        for node in sorted({self.controller, *self.ports}, reverse=has_own_controller):
            file = write_properties(self.folder / f"kafka-{node}.properties", self.settings_of(node) | dict(settings))
            run(*self.java, "kafka.tools.StorageTool", "format", "--cluster-id", CLUSTER_ID, "--config", file)
            self.spawn_node(node)
        for node in self.ports:
            self.wait_for(node)
        return self

    def address(self, node):
        return f"127.0.0.1:{self.ports[node][0]}"

    def settings_of(self, node):
        roles, listeners = [], []
        if node in self.ports:
            roles.append("broker")
            listeners += [f"PLAINTEXT://{self.address(node)}", f"SASL_PLAINTEXT://127.0.0.1:{self.ports[node][1]}"]
        if node == self.controller:
            roles.append("controller")
            listeners.append(f"CONTROLLER://127.0.0.1:{self.controller_port}")

        passwords = " ".join(f'user_{user}="{password}"' for user, password in USERS.items())
        login = f"org.apache.kafka.common.security.plain.PlainLoginModule required {passwords};"
        settings = {
            "node.id": node,
            "process.roles": ",".join(roles),
            "log.dirs": self.folder / f"kafka-{node}",
            "listeners": ",".join(listeners),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_plaintext.plain.sasl.jaas.config": login,
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"{self.controller}@127.0.0.1:{self.controller_port}",
            "initial.broker.registration.timeout.ms": 1_000 * START_SECONDS_MAX,
            "group.initial.rebalance.delay.ms": 0,
            "log.initial.task.delay.ms": 1_000,
            "log.cleaner.backoff.ms": 1_000,
            "log.cleaner.dedupe.buffer.size": 16 << 20,
        }
        for topic in ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"]:
            settings[f"{topic}.replication.factor"] = len(self.ports)
            settings[f"{topic}.num.partitions"] = 1
            settings[f"{topic}.min.isr"] = len(self.ports) // 2 + 1
        return settings

    def spawn_node(self, node):
        self.processes[node] = self.spawn(f"kafka-{node}", *self.java, "kafka.Kafka", f"kafka-{node}.properties")

    def wait_for(self, node):
        """Returns once the broker serves clients."""
        admin = Kafka(self.address(node), {"reconnect.backoff.max.ms": 1_000}).admin

        def serves():
            self.processes[node].check()
            try:
                return node in admin.list_topics(timeout=5).brokers
            except KafkaException:
                return False

        until(f"broker {node} serves", serves, START_SECONDS_MAX)

    def restart(self, node):
        self.spawn_node(node)
        self.wait_for(node)

    def stop(self, node, how=signal.SIGTERM):
        process = self.processes.pop(node)
        process.signal(how)
        process.wait()

    def kill(self, node):
        self.stop(node, signal.SIGKILL)
