"""Driver for kcat. `serve` describes the commands. kcat has no command for administration."""

import itertools
import json
import queue
import re
import subprocess
import sys
import threading
import time
import zlib

from serve import CHECK_SECONDS, SECONDS_MAX, drain, login, serve

# The number of partitions of the topics of transactions.
PARTITIONS = 4
# kcat reads its input in blocks, and skips empty lines. These fill the last block.
PADDING = "\n" * 4_096


class Client:
    def __init__(self, servers, login):
        self.servers = servers
        self.member = None
        self.login = []
        if login:
            # A password does not belong into arguments, which every user of the machine can read.
            settings = {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": login["ca"],
                "ssl.endpoint.identification.algorithm": "https",
                "sasl.mechanism": login["mechanism"],
                "sasl.username": login["user"],
                "sasl.password": login["password"],
            }
            path = f"{sys.argv[2]}.properties"
            with open(path, "w") as file:
                file.writelines(f"{name}={value}\n" for name, value in settings.items())
            self.login = ["-F", path]

    def run(self, *arguments, text=None):
        line = ["kcat", *self.login, "-m", str(SECONDS_MAX), "-b", self.servers, *arguments]
        done = subprocess.run(line, input=text, capture_output=True, text=True, timeout=SECONDS_MAX)
        # kcat may succeed although its last records were refused, or although it gave them up.
        has_failed = re.search("delivery failed|fatal", done.stderr, re.IGNORECASE)
        assert done.returncode == 0 and not has_failed, done.stderr
        return done.stdout

    def send(self, topic, partition, codec, records):
        # kcat sends the same headers with each record of a run.
        runs = []
        for key, value, headers in records:
            if not runs or runs[-1][0] != headers:
                runs.append((headers, []))
            runs[-1][1].append(f"{key or ''}\t{value or ''}\n")
        for headers, lines in runs:
            options = [option for name, text in headers for option in ("-H", f"{name}={text}")]
            settings = ["-X", "enable.idempotence=true", "-z", codec, "-Z", "-K", "\t"]
            self.run("-P", "-t", topic, "-p", str(partition), *settings, *options, text="".join(lines))

    def new_producer(self, idempotent):
        self.idempotence = f"enable.idempotence={json.dumps(idempotent)}"

    def append(self, topic, records):
        """All records of a run have the same headers. So each record gets a run, and with it a new producer."""
        return [self.append_one(topic, value, headers) for _, value, headers in records]

    def append_one(self, topic, value, headers):
        options = [option for name, text in headers for option in ("-H", f"{name}={text}")]
        line = ["kcat", "-P", "-vv", "-b", self.servers, "-t", topic, "-p", "0", "-X", self.idempotence, *options]
        done = subprocess.run(line, input=value, capture_output=True, text=True, timeout=SECONDS_MAX)
        if done.returncode == 0:
            return {"offset": int(re.search(r"delivered to partition 0 \(offset (\d+)\)", done.stderr)[1])}
        # A script has only the text.
        conflict = re.search("Delivery failed.*Offset out of range", done.stderr)
        return {"conflict": conflict[0]} if conflict else {"error": done.stderr}

    def read(self, topic, partition):
        text = self.run("-C", "-t", topic, "-p", str(partition), "-o", "beginning", "-e", "-J")
        records = []
        for record in map(json.loads, text.splitlines()):
            flat = record.get("headers") or []
            records.append((record["key"], record["payload"], list(zip(flat[::2], flat[1::2]))))
        return records

    def join(self, group, topic, reset, session_ms, heartbeat_ms):
        settings = {"auto.offset.reset": reset, "session.timeout.ms": session_ms, "heartbeat.interval.ms": heartbeat_ms}
        self.member = Member(self.servers, group, topic, settings)

    def poll(self):
        return self.member.poll()

    def assigned(self):
        return self.member.assigned

    def leave(self):
        self.member.leave()

    def transactional(self, id, timeout_ms, send_ms):
        """Each transaction is a run of kcat, which fences other producers only when it starts."""
        settings = {"transactional.id": id, "transaction.timeout.ms": timeout_ms, "message.timeout.ms": send_ms}
        self.options = [option for name, value in settings.items() for option in ("-X", f"{name}={value}")]

    def begin(self):
        self.producer = None

    def write(self, topic, records):
        line = ["kcat", "-P", "-m", str(SECONDS_MAX), "-b", self.servers, "-t", topic, "-K", "\t", *self.options]
        self.producer = self.producer or subprocess.Popen(
            line, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        self.producer.stdin.write("".join(f"{key_for(partition)}\t{value}\n" for partition, value in records) + PADDING)
        self.producer.stdin.flush()
        # kcat does not report an acknowledgement, so a second one looks for the records.
        look = ["-C", "-t", topic, "-o", "beginning", "-e", "-X", "isolation.level=read_uncommitted"]
        end = time.monotonic() + CHECK_SECONDS
        while not {value for _, value in records} <= set(self.run(*look).splitlines()):
            assert self.producer.poll() is None and time.monotonic() < end, "the records have not arrived"

    def commit(self):
        self.end("Transaction successfully committed")

    def abort(self):
        self.producer.terminate()
        self.end("Aborting transaction")

    def end(self, expected):
        _, messages = self.producer.communicate(timeout=SECONDS_MAX)
        assert expected in messages and "ERROR" not in messages, messages

    def subscribe(self, topic, **_group):
        self.topic = topic

    def take(self):
        """Without a group, each call returns all records again."""
        records = map(json.loads, self.run("-C", "-t", self.topic, "-o", "beginning", "-e", "-J").splitlines())
        return [(record["partition"], record["offset"], record["payload"]) for record in records]

    def check(self):
        self.run("-L", "-m", str(CHECK_SECONDS))


def key_for(partition):
    """A key for which librdkafka chooses this partition."""
    return next(key for key in itertools.count() if zlib.crc32(str(key).encode()) % PARTITIONS == partition)


class Member:
    """A running `kcat -G`. Threads read its records, and its messages about rebalances."""

    def __init__(self, servers, group, topic, settings):
        options = [option for name, value in settings.items() for option in ("-X", f"{name}={value}")]
        # Without -E, a quick rolling restart can end kcat: findings/kcat-rolling-restart.sh.
        line = ["kcat", "-E", "-b", servers, "-G", group, *options, "-u", "-J", topic]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.values = queue.SimpleQueue()
        self.assigned = []
        for work in (self.read_records, self.read_messages):
            threading.Thread(target=work, daemon=True).start()

    def read_records(self):
        for line in self.process.stdout:
            self.values.put(json.loads(line)["payload"])

    def read_messages(self):
        for line in self.process.stderr:
            print(line, end="", file=sys.stderr)
            if "rebalanced" in line:
                assigned = line.partition("assigned: ")[2]
                self.assigned = sorted(int(partition) for partition in re.findall(r"\[(\d+)\]", assigned))

    def poll(self):
        return drain(self.values)

    def leave(self):
        self.process.terminate()
        self.process.wait(SECONDS_MAX)


serve(Client(sys.argv[1], login()))
