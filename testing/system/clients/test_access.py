"""Clients of other machines: TLS with verified host names, passwords, and permissions."""

import concurrent.futures
import contextlib
import json
import pathlib
import re
import shutil
import socket
import subprocess
import time
import urllib.request

from driver import ClientError

SECONDS_MAX = 120
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
PASSWORD = "open sesame"


def access(run):
    """A user needs permissions and the right password, and logs in by each mechanism."""
    with Node(run) as node:
        node.tidelog("user", "set", "alice", "--password-file", "-", text=PASSWORD)
        node.tidelog("channel", "create", "orders")
        # Without it, some clients wait for the topic to appear.
        node.tidelog("acl", "add", "user:alice", "describe", "channel:orders")
        records = [["key", f"value {number}", []] for number in range(10)]
        sent = {"topic": "orders", "partition": 0, "codec": "none", "records": records}
        error = error_of(node.client("PLAIN", "alice", PASSWORD).send, **sent)
        assert re.search("authoriz", error, re.IGNORECASE), error
        node.tidelog("acl", "add", "user:alice", "read,write", "channel:orders")
        # Some clients look for a coordinator even if they read without a group.
        node.tidelog("acl", "add", "user:alice", "read", "group:*")
        for number, mechanism in enumerate(MECHANISMS):
            client = node.client(mechanism, "alice", PASSWORD)
            client.send(**sent)
            assert client.read(topic="orders", partition=0) == records * (number + 1)
        node.denies([*((each, "alice", "sesame") for each in MECHANISMS), (MECHANISMS[-1], "mallory", PASSWORD)])


def error_of(command, **arguments):
    """The error that the client reports."""
    try:
        command(**arguments)
    except ClientError as error:
        return str(error)
    raise AssertionError("the client must report an error")


class Node:
    """A node that demands TLS and a password from Kafka clients."""

    def __init__(self, run):
        self.run = run
        self.program = pathlib.Path(run.cluster.tidelog)
        self.dir = pathlib.Path(run.folder) / f"access-{run.name}"

    def __enter__(self):
        shutil.rmtree(self.dir, ignore_errors=True)
        self.tidelog("certs", "kafka", "--dir", self.dir, "--host", "localhost", profile=False)
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port = free.getsockname()[1]
        self.servers = f"localhost:{port}"
        settings = {
            "base-port": 0,
            "data-dir": self.dir / "data",
            "kafka-listen": f"127.0.0.1:{port}",
            "kafka-advertise": self.servers,
            "kafka-security": "sasl_tls",
            "kafka-tls-cert": self.dir / "localhost.pem",
            "kafka-tls-key": self.dir / "localhost.key",
        }
        flags = [str(part) for name, value in settings.items() for part in (f"--{name}", value)]
        with open(f"{self.run.folder}/logs/{self.run.topic}-node.log", "w") as log:
            self.process = subprocess.Popen([self.program.with_name("tidelogd"), *flags], stderr=log)
        end = time.monotonic() + SECONDS_MAX
        while not self.is_ready():
            assert self.process.poll() is None and time.monotonic() < end, "the node did not start"
            time.sleep(0.05)
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()

    def get(self, path):
        addresses = json.loads((self.dir / "data/addresses.json").read_text())
        return urllib.request.urlopen(f"http://{addresses['admin']}{path}").read().decode()

    def is_ready(self):
        with contextlib.suppress(OSError, ValueError):
            return bool(self.get("/readyz"))

    def failed_logins(self):
        [line] = [line for line in self.get("/metrics").splitlines() if line.startswith("tidelog_kafka_logins_failed")]
        return int(line.split()[1])

    def denies(self, logins):
        """Tries all `logins` at the same time, because clients retry for some seconds."""
        before = self.failed_logins()
        clients = [self.client(*login) for login in logins]
        with concurrent.futures.ThreadPoolExecutor(len(clients)) as threads:
            list(threads.map(lambda client: error_of(client.check), clients))
        assert self.failed_logins() >= before + len(logins), "a client failed for another reason"

    def tidelog(self, *arguments, text=None, profile=True):
        """Runs a command. `text` is its standard input."""
        line = [self.program, *map(str, arguments)]
        line += ["--profile", self.dir / "data/client.toml"] if profile else []
        done = subprocess.run(line, input=text, capture_output=True, text=True)
        assert done.returncode == 0, f"{line}: {done.stderr}"

    def client(self, mechanism, user, password):
        """A client that logs in."""
        number = len(self.run.drivers)
        login = self.dir / f"login-{number}.json"
        content = {"ca": f"{self.dir}/ca.pem", "mechanism": mechanism, "user": user, "password": password}
        login.write_text(json.dumps(content))
        return self.run.driver(self.servers, login)
