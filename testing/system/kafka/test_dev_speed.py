"""Developers start a broker for each run of their tests. So this compares the start of `tidelog dev` and Apache Kafka.

The clock runs from the start of the process to the first acknowledged record, in a topic that does not exist yet.
Kafka's storage is formatted before, and its JVM has the options of its start script. Real clients pause for up to a
second between attempts, which would decide the result. So both brokers get a minimal client that hardly pauses.

Measure release builds, on a machine that does nothing else.
"""

import contextlib
import dataclasses
import os
import re
import statistics
import struct
import time
from pathlib import Path

from kafka.record import MemoryRecordsBuilder

from system.compare.brokers import JVM
from system.harness import install
from system.harness.apache import START_SECONDS_MAX, ApacheKafka
from system.harness.kafka import Connection, Kafka, compare, send, text
from system.harness.namespaces import namespace
from system.harness.network import free_ports
from system.harness.pairs import alternate
from system.harness.processes import MIB, during, run

SPEED_TARGET = 20
MEMORY_TARGET = 1 / 5
WRITTEN_BYTES_MAX = 16 * MIB
TMPFS_BYTES = 64 * MIB

TOPIC = "orders"
PAUSE_SECONDS = 0.005
PRODUCE = 0
METADATA = 3


@dataclasses.dataclass(frozen=True)
class Start:
    """The figures at the first acknowledgement. Memory and writes are those of all processes of the broker."""

    seconds: float
    resident_bytes: int
    # The resident memory without the pages of programs and other files.
    anonymous_bytes: int
    written_bytes: int


def produce_request():
    builder = MemoryRecordsBuilder(magic=2, compression_type=0, batch_size=MIB)
    builder.append(int(time.time() * 1_000), None, b"first")
    builder.close()
    batch = bytes(builder.buffer())
    return struct.pack(">hhii", -1, -1, 30_000, 1) + text(TOPIC) + struct.pack(">iii", 1, 0, len(batch)) + batch


def send_first_record(process, server):
    """Asks for the topic, which creates it, and sends the record. Repeats both until the broker acknowledges."""
    metadata = struct.pack(">i", 1) + text(TOPIC) + b"\1"
    produce = produce_request()
    for _ in during(START_SECONDS_MAX):
        with contextlib.suppress(OSError, struct.error), contextlib.closing(Connection(server)) as connection:
            connection.send(METADATA, 4, metadata)
            connection.receive()
            connection.send(PRODUCE, 3, produce)
            [error] = struct.unpack_from(">h", connection.receive(), 12 + len(text(TOPIC)))
            if error == 0:
                return
        process.check()
        time.sleep(PAUSE_SECONDS)
    raise AssertionError(f"{server} has acknowledged no record")


def process_tree(pid):
    children = [child for file in Path(f"/proc/{pid}/task").glob("*/children") for child in words_of(file)]
    return [pid, *(descendant for child in children for descendant in process_tree(child))]


def words_of(file):
    """Empty if its thread has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return file.read_text().split()
    return []


def total(pids, file, field):
    return sum(int(re.search(rf"(?m)^{field}:\s*(\d+)", Path(f"/proc/{pid}/{file}").read_text())[1]) for pid in pids)


def measure(spawn, server, data):
    """`spawn` starts the broker, which keeps its files below `data`."""
    os.sync()
    started = time.monotonic()
    process = spawn()
    send_first_record(process, server)
    seconds = time.monotonic() - started

    pids = process_tree(process.pid)
    # Two processes of `tidelog dev` map the same program. A sum of RSS counts its pages twice, and PSS only once.
    resident = total(pids, "smaps_rollup", "Pss") * 1_024
    anonymous = total(pids, "smaps_rollup", "Anonymous") * 1_024
    # The kernel does not count writes to a tmpfs, and the files do not show what was overwritten.
    allocated = int(run("du", "--summarize", "--block-size=1", data).split()[0])
    return Start(seconds, resident, anonymous, max(total(pids, "io", "write_bytes"), allocated))


class ColdKafka(ApacheKafka):
    """One broker with one plain listener. `start` formats it, and then measures its start."""

    def __init__(self, folder):
        super().__init__(folder)
        self.java = ["java", *JVM.split(), "-cp", install.kafka_jars(self.version, "kafka_2.13")]

    def settings_of(self, node):
        listeners = f"PLAINTEXT://{self.address(node)},CONTROLLER://127.0.0.1:{self.controller_port}"
        return super().settings_of(node) | {"listeners": listeners}

    def spawn_node(self, node):
        def spawn():
            ApacheKafka.spawn_node(self, node)
            return self.processes[node]

        self.measured = measure(spawn, self.address(node), self.folder / f"kafka-{node}")


def start_dev(cluster, data):
    """Starts `tidelog dev` with its temporary files below `data`. Returns its Kafka address, and its figures."""
    [port] = free_ports(1)
    server = f"127.0.0.1:{port}"
    line = [cluster.programs / "tidelog", "dev", "--kafka-port", port, "--base-port", 0]
    # The user's own commands must not find this cluster.
    variables = cluster.variables | {"TMPDIR": str(data), "XDG_CONFIG_HOME": str(cluster.folder)}

    def spawn():
        process = cluster.spawn("dev", *line, env=variables)
        cluster.callback(process.stop)
        return process

    return server, measure(spawn, server, data)


def median_of(name, starts):
    median = Start(*map(statistics.median, zip(*map(dataclasses.astuple, starts))))
    times = [start.seconds for start in starts]
    print(
        f"\n{name}: {median.seconds:.3f} s ({min(times):.3f} to {max(times):.3f}), "
        f"{median.resident_bytes / MIB:.0f} MiB resident, of which {median.anonymous_bytes / MIB:.0f} anonymous, "
        f"{median.written_bytes / MIB:.1f} MiB written"
    )
    return median


def test_the_first_record_comes_sooner_than_with_apache_kafka(new_cluster, new_sandbox, option):
    def start_tidelog():
        with new_cluster() as cluster:
            data = cluster.folder / "temporary"
            data.mkdir()
            return start_dev(cluster, data)[1]

    def start_kafka():
        with new_sandbox(ColdKafka) as kafka:
            return kafka.start().measured

    dev_starts, kafka_starts = zip(*alternate(start_tidelog, start_kafka, option("--rounds", 5)))
    dev = median_of("tidelog dev", dev_starts)
    kafka = median_of(f"Apache Kafka {install.KAFKA}", kafka_starts)
    speed = kafka.seconds / dev.seconds
    memory = dev.resident_bytes / kafka.resident_bytes
    print(f"\n{speed:.1f} times as fast, in {memory:.2f} of the memory")

    assert max(start.written_bytes for start in dev_starts) <= WRITTEN_BYTES_MAX
    assert memory <= MEMORY_TARGET
    assert speed >= SPEED_TARGET


def test_it_works_on_a_small_tmpfs(new_cluster, tmp_path):
    """Needs root."""
    values = [f"{number:01000}".encode() for number in range(5_000)]
    with namespace("mnt"), new_cluster() as cluster:
        run("mount", "-t", "tmpfs", "-o", f"size={TMPFS_BYTES}", "tmpfs", tmp_path)
        server, _ = start_dev(cluster, tmp_path)
        kafka = Kafka(server)
        send(kafka.producer(), values, topic="payments", partition=0)
        compare([record.value() for record in kafka.read("payments")], values)
        print(f"\n{run('df', '--human-readable', tmp_path)}")
