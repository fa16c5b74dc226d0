"""One broker of Apache Kafka and one node of tidelog, and `tidelog bench kafka` for both.

Unequal conditions would decide the comparison. So both have one replica on the same disk, a plaintext listener, and
one with TLS and client certificates. Both use the same certificates. The JVM has the options of Kafka's start script,
and not those with which our other tests start it quickly.
"""

import dataclasses
import json
import os
import shutil
from pathlib import Path

from system.harness import install
from system.harness.apache import ApacheKafka
from system.harness.network import free_ports
from system.harness.processes import Process, attempt, write_properties

HOST = "127.0.0.1"
LISTENERS = ["plaintext", "tls"]
JVM = (
    "-server -Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
    "-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Xlog:gc"
)
KAFKA_SETTINGS = {
    # Otherwise Kafka keeps a deleted topic for a minute, and the kernel writes it during the rounds of tidelog.
    "log.segment.delete.delay.ms": 200,
    # As often as tidelog.
    "log.retention.check.interval.ms": 5_000,
}


@dataclasses.dataclass(frozen=True)
class Broker:
    name: str
    process: Process
    data: Path
    # The address of each listener.
    addresses: dict
    # Those of its topics.
    settings: tuple = ()
    # The address of its metrics.
    metrics: str = ""


class WarmKafka(ApacheKafka):
    """A single broker for long runs, with a further listener for TLS."""

    def __init__(self, folder, tls):
        super().__init__(folder)
        # An interrupted long run would leave gigabytes.
        self.callback(shutil.rmtree, folder / "kafka-0", ignore_errors=True)
        self.java = ["java", *JVM.split(), "-cp", install.kafka_jars(self.version, "kafka_2.13")]
        self.tls = tls
        self.tls_address = f"{HOST}:{free_ports(1)[0]}"

    def settings_of(self, node):
        settings = super().settings_of(node)
        keystore = self.folder / "keystore.pem"
        keystore.write_text(self.tls.key.read_text() + self.tls.cert.read_text())
        settings["listeners"] += f",SSL://{self.tls_address}"
        settings["listener.security.protocol.map"] += ",SSL:SSL"
        settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": keystore, "ssl.client.auth": "required"}
        return settings | {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.tls.ca} | KAFKA_SETTINGS

    def brokers(self):
        """The same process twice: as it comes, and with the promise of tidelog."""
        addresses = {"plaintext": self.servers, "tls": self.tls_address}
        kafka = Broker("kafka", self.processes[0], self.folder / "kafka-0", addresses)
        return [kafka, dataclasses.replace(kafka, name="kafka-fsync", settings=("flush.messages=1",))]


class Tls:
    """An authority, the certificate of the brokers, and the properties of a client."""

    def __init__(self, cluster):
        folder = cluster.folder / "kafka-ca"
        host = cluster.json("certs", "kafka", "--dir", folder, "--host", HOST)
        user = cluster.json("certs", "kafka", "--dir", folder, "--user", "bench")
        self.ca = folder / "ca.pem"
        self.cert = Path(host["cert"])
        self.key = Path(host["key"])
        files = {"ssl.ca.location": self.ca, "ssl.certificate.location": user["cert"], "ssl.key.location": user["key"]}
        self.client = write_properties(folder / "client.properties", {"security.protocol": "SSL", **files})


def start_tidelog(cluster, tls):
    addresses = {listener: f"{HOST}:{port}" for listener, port in zip(LISTENERS, free_ports(2))}
    process = cluster.start_alone(
        kafka_listen=f"{addresses['plaintext']},secure={addresses['tls']}",
        kafka_security="secure=tls",
        kafka_tls_cert=tls.cert,
        kafka_tls_key=tls.key,
        kafka_tls_client_ca=tls.ca,
        access_admins="anonymous,client:*,user:bench",
    )
    return Broker("tidelog", process, cluster.data(0), addresses, metrics=f"http://{cluster.admin[0]}/metrics")


class Bench:
    """Runs `tidelog bench kafka` against one listener of the brokers."""

    def __init__(self, cluster, tls, listener):
        self.cluster = cluster
        self.listener = listener
        self.flags = ["--command-config", tls.client] if listener == "tls" else []
        self.suffix = "-tls" if listener == "tls" else ""

    def run(self, brokers, loads, *flags):
        """Returns the report. After a fault in any round it fails, and shows no figure of the other rounds."""
        line = [self.cluster.programs / "tidelog", "--json", "bench", "kafka", "--loads", ",".join(loads)]
        for broker in brokers:
            name = broker.name + self.suffix
            line += ["--servers", f"{name}={broker.addresses[self.listener]}", "--pid", f"{name}={broker.process.pid}"]
            line += [f"--set={name}:{setting}" for setting in broker.settings]
        os.sync()
        done = attempt(*line, *self.flags, *flags, env=self.cluster.variables, timeout=None)
        if done.returncode != 0:
            raise AssertionError(f"no figures for {', '.join(loads)}: the benchmark has failed:\n{done.stderr}")
        return json.loads(done.stdout)
