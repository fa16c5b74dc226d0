"""Appends with idempotency keys are stored once, while nodes are killed and partitions are added.

Each append is a raw body, or a batch for several partitions. Its client tries random nodes until one answers. In the
next round it sends the append again, and must get the same places. In the end the channel has exactly these records.
"""

import collections
import contextlib
import http.client
import json
import random

from system.harness.cluster import NODES, PARTITIONS
from system.harness.processes import SECONDS_MAX, background, in_parallel, until

CLIENTS = 16
# Each round kills one node.
ROUNDS = 2 * NODES


def values_of(number):
    return [f"{number}.{part}" for part in range(1 + number % 4)]


class Clients:
    def __init__(self, cluster, seed):
        self.nodes, self.random = list(cluster.admin.values()), random.Random(seed)
        self.places, self.outcomes = {}, []

    def attempt(self, number):
        """The answer, or `None` if a client should try again."""
        values = values_of(number)
        batch = json.dumps({"records": [{"key": value, "value": value} for value in values]})
        route, body = ("raw", values[0]) if len(values) == 1 else ("batch", batch)
        headers = {"Idempotency-Key": str(number), "Content-Type": "application/json"}
        connection = http.client.HTTPConnection(self.random.choice(self.nodes), timeout=SECONDS_MAX)
        try:
            with contextlib.closing(connection):
                connection.request("POST", f"/v1/channels/orders/{route}", body, headers)
                response = connection.getresponse()
                answer = json.load(response)
        except (OSError, http.client.HTTPException) as error:
            self.outcomes.append(type(error).__name__)
            return None
        assert response.status in (201, 503, 504), answer
        self.outcomes.append(answer.get("code") or ("duplicate" if answer["duplicate"] else "stored"))
        return answer if response.status == 201 else None

    def append(self, number):
        answer = until(f"an answer to append {number}", lambda: self.attempt(number))
        places = [(one["partition"], one["offset"]) for one in answer.get("records", [answer])]
        assert answer["duplicate"] or number not in self.places
        assert self.places.setdefault(number, places) == places

    def send(self, numbers):
        in_parallel(lambda client: [self.append(number) for number in numbers[client::CLIENTS]], range(CLIENTS))

    def wait_for(self, count):
        until(f"{count} stored appends", lambda: len(self.places) >= count, pause_max=0.02)


def test_each_retried_append_is_stored_once(cluster, option):
    # With small checkpoints, a node also gets its keys from them.
    cluster.start(settings={"checkpoint.bytes": 1 << 16}).create("orders", partitions=PARTITIONS)
    clients, appends, earlier = Clients(cluster, option("--seed", 1)), option("--appends", 10_000), []
    for turn in range(ROUNDS):
        new = range(turn, appends, ROUNDS)
        under_way = len(clients.places) + len(new) // 10
        sending = background(clients.send, [*new, *earlier])
        clients.wait_for(under_way)
        cluster.restart(turn % NODES, "--kill")
        if turn == NODES:
            grow = ["channel", "configure", "orders", "--partitions", PARTITIONS + 3]
            until("more partitions", lambda grow=grow: cluster.succeeds(*grow))
        sending.result()
        earlier = new
    clients.send(earlier)

    print(f"\nattempts: {dict(collections.Counter(clients.outcomes))}")
    assert set(clients.outcomes) > {"stored", "duplicate"}, "no kill has hit a request"
    expected = {pair for number in range(appends) for pair in zip(clients.places[number], values_of(number))}
    stored = {((record["partition"], record["offset"]), record["value"]) for record in cluster.records("orders")}
    assert sorted(stored ^ expected)[:10] == []
