"""Serves the commands of a driver: one JSON object a line on standard input, one answer a line.

`{"do": "send", ...}` calls the method `send`. The answer is `{"ok": RESULT}` or `{"error": TEXT}`.
A driver for another language implements the same commands:

| command | arguments | result |
|---|---|---|
| `send` | topic, partition, codec, records | after all records are acknowledged |
| `read` | topic, partition | all records up to the current end |
| `join` | group, topic, reset, session_ms, heartbeat_ms | starts a member of a consumer group |
| `poll` | | the new values of the member, after waiting a moment for the first one |
| `assigned` | | the partitions of the member |
| `leave` | | commits, and leaves the group |
| `create` | topic, partitions | |
| `describe` | topic | the number of partitions and the segment size |
| `groups` | | names of the consumer groups |
| `delete` | topic | |
| `check` | | after the client has connected, or after a few seconds with an error |

For `test_conditions.py`, each of these drivers also has a producer that gives each record a batch of its own:

| command | arguments | result |
|---|---|---|
| `new_producer` | idempotent | replaces that producer |
| `append` | topic, records | sends all to partition 0, and then waits. For each it returns `{"offset": N}`, `{"conflict": TEXT}` or `{"error": TEXT}` |

A driver recognizes a conflict as an application would: by the type or code of the error, and not by its text.

The drivers of clients with transactions have these commands, for `history.py`:

| command | arguments | result |
|---|---|---|
| `transactional` | id, timeout_ms, send_ms | a new producer has fenced all others of this id. Its sends fail after about `send_ms` |
| `begin`, `commit`, `abort` | | |
| `write` | topic, records | after all are acknowledged. A record is a partition and a value here, and gets the key `ZERO_KEY` |
| `subscribe` | group, topic, session_ms, heartbeat_ms | replaces the consumer of committed records. It commits no offsets itself |
| `take` | | its next records as partition, offset and value, after waiting a moment for the first one |
| `stage` | topic, positions | adds its offsets to the transaction. A position is a partition and its next offset |

The drivers of share consumers have only these commands, for `test_queues.py` and `test_jobs.py`:

| command | arguments | result |
|---|---|---|
| `share` | group, topic, records_max, record_limit | the number of a new worker, which acknowledges explicitly |
| `lock` | worker | its next records as partition, offset, delivery count and value, after waiting a moment for the first one |
| `settle` | worker, types | commits `accept`, `release`, `reject` or `renew` for each of those records. Returns the error or null of each partition |
| `stop` | worker | closes its sessions, and leaves the group |

The drivers for confluent-kafka and Java have four more commands, for `test_leader_changes.py` and `mirror/`:

| command | arguments | result |
|---|---|---|
| `stream` | topic, plan, pause_ms | starts to send. `plan` lists partitions and values. After its last record, a new producer repeats it. Each value gets the number of its producer and a space before it |
| `delivered` | | the number of records that were reported as delivered |
| `finish` | | ends the stream and waits for all reports. Returns the delivered values, and the errors |
| `offsets` | | after `finish`: the acknowledged offset of each delivered value |

The driver for sarama has the first three of them, for `test_retries.py`.

The drivers for confluent-kafka and kafka-python have the command `rebalances`, for `test_rolling_restart.py`. It
returns how often the client has told the member that it gets or loses partitions.

The `topic` of `join` is a pattern if it begins with `^`. Only clients with `group.protocol=consumer` need
to know that.

A record is a list of key, value and headers. Keys and values are texts or null.

The first argument of a driver has the addresses of the brokers. If there is a second one, it names a
JSON file with `ca`, `mechanism`, `user` and `password`: the client uses TLS, verifies the host names
of the brokers, and logs in. For OAUTHBEARER the file also has `token_url`, where user and password get a token.

The drivers for confluent-kafka and Java give all their clients the settings in the variable `KAFKA_SETTINGS`, an object of JSON.
"""

import base64
import json
import logging
import os
import queue
import sys
import threading
import time
import traceback
import urllib.request

# How long `poll` waits for the first record.
POLL_MS = 300
# Time limit for everything that has to succeed.
SECONDS_MAX = 60
# Time limit of `check`.
CHECK_SECONDS = 15
# Equals the key of a control record that aborts: findings/kafkajs-aborted-records.sh.
ZERO_KEY = bytes(4)
# Longest pause before a transactional producer connects again. The proxy closes many of its connections.
RECONNECT_MS = 500


def login():
    """The contents of the JSON file, or `None`."""
    return json.load(open(sys.argv[2])) if len(sys.argv) > 2 else None


def fetch_token(login):
    """Gets a token by client credentials. Retries while the provider restarts."""
    basic = base64.b64encode(f"{login['user']}:{login['password']}".encode()).decode()
    headers, deadline = {"Authorization": f"Basic {basic}"}, time.monotonic() + SECONDS_MAX
    request = urllib.request.Request(login["token_url"], b"grant_type=client_credentials", headers)
    while True:
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
                return json.load(answer)["access_token"]
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(POLL_MS / 1_000)


def serve(client):
    """Answers until the standard input ends."""
    logging.basicConfig(format="%(asctime)s %(name)s %(message)s", level=os.environ.get("LEVEL", "INFO"))
    answers = os.fdopen(os.dup(1), "w")
    # Whatever a client prints is no answer.
    os.dup2(2, 1)
    for line in sys.stdin:
        request = json.loads(line)
        try:
            answer = {"ok": getattr(client, request.pop("do"))(**request)}
        except Exception:
            answer = {"error": traceback.format_exc()}
        print(json.dumps(answer), file=answers, flush=True)
    # The threads of a client must not keep the process alive.
    os._exit(0)


class Member:
    """Reads for ever, as applications do. A client that is not polled takes part in no rebalance.

    `poll` returns new values after at most `POLL_MS`, `assigned` the partitions.
    """

    def __init__(self, poll, assigned, close):
        self.steps = (poll, assigned, close)
        self.values = queue.SimpleQueue()
        self.partitions = []
        self.is_leaving = False
        self.error = None
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        poll, assigned, close = self.steps
        try:
            while not self.is_leaving:
                for value in poll():
                    self.values.put(value)
                self.partitions = sorted(assigned())
            close()
        except Exception as error:
            self.error = error

    def take(self):
        """The values since the last call."""
        if self.error:
            raise self.error
        return drain(self.values)

    def leave(self):
        self.is_leaving = True
        self.thread.join()
        if self.error:
            raise self.error


def drain(waiting):
    """Takes all values from a queue. Waits a moment for the first one."""
    values = []
    try:
        values.append(waiting.get(timeout=POLL_MS / 1_000))
        while True:
            values.append(waiting.get_nowait())
    except queue.Empty:
        return values


def encode(text):
    return None if text is None else text.encode()


def decode(data):
    return None if data is None else data.decode()
