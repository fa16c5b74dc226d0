"""Uses a million transactional ids once each, as Flink does, and checks that the state of the nodes stays bounded.

Each id gets a producer, and commits one record with the old protocol. The test sends the requests itself, because a
real client needs new connections and threads for each id. After each tenth of the ids, it prints the largest checkpoint
and the largest memory of a node. It fails if

- a checkpoint exceeds its bound in `docs/reference/transactions.md`;
- memory still grows in the second half, although the homes are full by then;
- the topic does not have one committed record for each id.

The homes are full after about 200,000 ids. With fewer than twice as many, the growth of memory is not judged.
"""

import contextlib
import struct
import time

from system.harness.cluster import NODES, PARTITIONS
from system.harness.kafka import Connection, text
from system.harness.processes import MIB, SECONDS_MAX, during, in_parallel, memory

TOPIC = "checkpoints"
CLIENTS = 64
STEPS = 10
# The ids of a home, and the producers of a partition with their last batches.
CHECKPOINT_BYTES_MAX = 16 * MIB + 2 * MIB
IDS_UNTIL_FULL = 200_000
GROWTH_MAX = 1.25
PRODUCE, FIND_COORDINATOR, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 0, 10, 22, 24, 26
NETWORK_EXCEPTION = 13
# A leader or a coordinator has moved or is not ready, a request has timed out, or its connection was closed.
RETRIABLE = {5, 6, 7, NETWORK_EXCEPTION, 14, 15, 16, 19, 20, 51}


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


def batch_of(producer):
    """A transactional batch with the first record of this producer id and epoch. Its value is `x`."""
    now = int(time.time() * 1_000)
    record = bytes([14, 0, 0, 0, 1, 2]) + b"x\0"
    checked = struct.pack(">hiqq", 0x10, 0, now, now) + producer + struct.pack(">ii", 0, 1) + record
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


class Client:
    """A connection to each node. It finds a leader by asking one node after the other."""

    def __init__(self, servers):
        self.servers, self.leaders = servers.split(","), {}
        self.nodes = [Connection(server) for server in self.servers]

    def succeed(self, subject, request, error_at):
        """Repeats a request until the leader of `subject` accepts it. `error_at` is the place of the error code."""
        for _ in during(SECONDS_MAX):
            node = self.leaders.get(subject, 0)
            try:
                self.nodes[node].send(*request)
                answer = self.nodes[node].receive()
                [error] = struct.unpack_from(">h", answer, error_at)
            except ConnectionError, struct.error:
                # A node closes connections that are idle, and all after a pause of the machine.
                self.nodes[node], error = Connection(self.servers[node]), NETWORK_EXCEPTION
            if error == 0:
                return answer
            assert error in RETRIABLE, f"API {request[0]}: error {error}"
            self.leaders[subject] = (node + 1) % len(self.nodes)
            time.sleep(0.01)
        raise AssertionError(f"API {request[0]}: still error {error}")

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


def test_memory_and_checkpoints_stay_bounded(cluster, option):
    cluster.start(nodes=option("--nodes", NODES)).create(TOPIC, partitions=PARTITIONS)
    ids, clients, sizes = option("--ids", 1_000_000), [Client(cluster.servers) for _ in range(CLIENTS)], []
    for step in range(STEPS):
        numbers, start = range(ids * step // STEPS, ids * (step + 1) // STEPS), time.monotonic()
        in_parallel(lambda place: [clients[place].use(number) for number in numbers[place::CLIENTS]], range(CLIENTS))
        rate, checkpoint = len(numbers) / (time.monotonic() - start), largest_checkpoint(cluster)
        sizes.append(max(memory(cluster.pid(node)) for node in cluster.admin))
        figures = f"checkpoint {checkpoint / MIB:.1f} MiB, memory {sizes[-1] / MIB:.0f} MiB"
        print(f"{numbers.stop:>9,} ids, {rate:,.0f} a second: {figures}", flush=True)
        assert checkpoint <= CHECKPOINT_BYTES_MAX
    if ids >= 2 * IDS_UNTIL_FULL:
        assert sizes[-1] <= GROWTH_MAX * max(sizes[: STEPS // 2]), "memory has grown in the second half"
    else:
        print("too few ids to judge the growth of memory")
    assert len(cluster.values(TOPIC)) == ids
