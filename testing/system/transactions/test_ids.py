"""Uses a million transactional ids once each, as Flink does, and checks that the state of the nodes stays bounded.

Usage: transaction_ids.py PROGRAMS [--ids N] [--nodes N]

Each id gets a producer, and commits one record with the old protocol. The script sends the requests itself, because a
real client needs new connections and threads for each id. After each tenth of the ids, it prints the largest checkpoint
and the largest memory of a node. It fails if

- a checkpoint exceeds its bound in `docs/applications/transactions.md`;
- memory still grows in the second half, although the homes are full by then;
- the topic does not have one committed record for each id.

The homes are full after about 200,000 ids. With fewer than twice as many, the growth of memory is not judged.
"""

import argparse
import concurrent.futures
import contextlib
import json
import pathlib
import re
import socket
import struct
import tempfile
import time

from cluster import NODES, PARTITIONS, Cluster

TOPIC = "checkpoints"
CLIENTS = 64
STEPS = 10
MIB = 1 << 20
# The ids of a home, and the producers of a partition with their last batches.
CHECKPOINT_BYTES_MAX = 16 * MIB + 2 * MIB
IDS_UNTIL_FULL = 200_000
GROWTH_MAX = 1.25
SECONDS_MAX = 60
PRODUCE, FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 0, 10, 22, 24, 26
# A leader or a coordinator has moved or is not ready, or a request has timed out.
RETRIABLE = {5, 6, 7, 14, 15, 16, 19, 20, 51}


def crc_of_byte(value):
    for _ in range(8):
        value = value >> 1 ^ 0x82F63B78 * (value & 1)
    return value


CRC_TABLE = [crc_of_byte(value) for value in range(256)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def batch_of(producer):
    """A transactional batch with the first record of this producer id and epoch. Its value is `x`."""
    now = int(time.time() * 1_000)
    record = bytes([14, 0, 0, 0, 1, 2]) + b"x\0"
    checked = struct.pack(">hiqq", 0x10, 0, now, now) + producer + struct.pack(">ii", 0, 1) + record
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


class Client:
    """A connection to each node. It finds a leader by asking one node after the other."""

    def __init__(self, servers):
        addresses = (server.split(":") for server in servers.split(","))
        self.nodes = [socket.create_connection((host, int(port)), SECONDS_MAX).makefile("rwb") for host, port in addresses]
        self.leaders = {}

    def ask(self, node, api, version, body):
        request = struct.pack(">hhih", api, version, 0, -1) + body
        self.nodes[node].write(struct.pack(">i", len(request)) + request)
        self.nodes[node].flush()
        [length] = struct.unpack(">i", self.nodes[node].read(4))
        return self.nodes[node].read(length)[4:]

    def succeed(self, subject, request, error_at):
        """Repeats a request until the leader of `subject` accepts it. `error_at` is the place of the error code."""
        end = time.monotonic() + SECONDS_MAX
        while True:
            node = self.leaders.get(subject, 0)
            answer = self.ask(node, *request)
            [error] = struct.unpack_from(">h", answer, error_at)
            if error == 0:
                return answer
            assert error in RETRIABLE and time.monotonic() < end, f"API {request[0]}: error {error}"
            self.leaders[subject] = (node + 1) % len(self.nodes)
            time.sleep(0.01)

    def use(self, number):
        name, partition = text(f"flink-sink-0000000000000000-{number:09}"), number % PARTITIONS
        found = self.succeed("any", (FIND_COORDINATOR, 1, name + b"\1"), 4)
        # The answer ends with the node's id, its host and its port.
        [self.leaders["home"]] = struct.unpack_from(">i", found, len(found) - 4 - len(text("127.0.0.1")) - 4)
        producer = self.succeed("home", (INIT_PRODUCER_ID, 0, name + struct.pack(">i", 3_600_000)), 4)[6:16]
        place = struct.pack(">i", 1) + text(TOPIC) + struct.pack(">ii", 1, partition)
        self.succeed("home", (ADD_PARTITIONS_TO_TXN, 0, name + producer + place), 4 + len(place))
        batch = batch_of(producer)
        produce = name + struct.pack(">hi", -1, 30_000) + place + struct.pack(">i", len(batch)) + batch
        self.succeed(partition, (PRODUCE, 3, produce), len(place))
        self.succeed("home", (END_TXN, 0, name + producer + b"\1"), 4)


def largest_checkpoint(cluster):
    sizes = [0]
    for file in cluster.dir.glob("node-*/data/checkpoints/*/*.ckpt"):
        with contextlib.suppress(FileNotFoundError):
            sizes.append(file.stat().st_size)
    return max(sizes)


def largest_memory(pids):
    states = (pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return max(int(re.search(r"RssAnon:\s*(\d+) kB", state)[1]) * 1_024 for state in states)


def measure(cluster, ids):
    cluster.administer("channel", "create", TOPIC, "--partitions", PARTITIONS)
    pids = [node["pid"] for node in json.loads(cluster.run("up", "--dir", cluster.dir, "--json"))["nodes"]]
    clients, memory = [Client(cluster.servers) for _ in range(CLIENTS)], []
    for step in range(STEPS):
        numbers, start = range(ids * step // STEPS, ids * (step + 1) // STEPS), time.monotonic()

        def work(place):
            for number in numbers[place::CLIENTS]:
                clients[place].use(number)

        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as threads:
            list(threads.map(work, range(CLIENTS)))
        rate, checkpoint = len(numbers) / (time.monotonic() - start), largest_checkpoint(cluster)
        memory.append(largest_memory(pids))
        sizes = f"checkpoint {checkpoint / MIB:.1f} MiB, memory {memory[-1] / MIB:.0f} MiB"
        print(f"{numbers.stop:>9,} ids, {rate:,.0f} a second: {sizes}", flush=True)
        assert checkpoint <= CHECKPOINT_BYTES_MAX, f"a checkpoint has more than {CHECKPOINT_BYTES_MAX // MIB} MiB"
    growth = memory[-1] / max(memory[: STEPS // 2])
    if ids >= 2 * IDS_UNTIL_FULL:
        assert growth <= GROWTH_MAX, f"memory has grown by a factor of {growth:.2f} in the second half"
    else:
        print("too few ids to judge the growth of memory")
    records = len(cluster.administer("consume", TOPIC).splitlines())
    assert records == ids, f"{records} committed records instead of {ids}"


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("programs", type=pathlib.Path)
    parser.add_argument("--ids", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=NODES)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(str(options.programs.resolve() / "tidelog"), folder, nodes=options.nodes)
        try:
            measure(cluster, options.ids)
        finally:
            cluster.down()


main()
