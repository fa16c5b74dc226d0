"""A network that delivers Kafka requests late, or loses their answers.

The proxy listens on the ports of the nodes, at a loopback address of its own. It puts that address into the answers, so
a client that starts at the proxy stays behind it. Each connection of a client has its own connection to the node.

To delay a request, the proxy closes the client's side and keeps the node's side open. The client continues on a new
connection, and the node later gets the request on the old one. A network does the same when it recovers from a loss.
"""

import concurrent.futures
import contextlib
import enum
import math
import socket
import threading

from system.harness.network import shut
from system.harness.processes import background

NODE_HOST = "127.0.0.1"
# As long as the address of the nodes, so no length in an answer changes.
HOSTS = [f"127.0.{third}.{fourth}" for third in range(1, 10) for fourth in range(1, 10)]
# Longest wait for the answer to a late request.
ANSWER_SECONDS = 10


class Api(enum.IntEnum):
    PRODUCE = 0
    END_TXN = 26


class Fate(enum.Enum):
    PASS = enum.auto()
    HOLD = enum.auto()
    LOSE_ANSWER = enum.auto()


def frames(connection):
    """The requests or answers of a connection, each with its length, until the connection ends."""
    with contextlib.suppress(OSError), connection.makefile("rb") as stream:
        while len(length := stream.read(4)) == 4:
            yield length + stream.read(int.from_bytes(length, "big"))


class Link:
    """The two connections between a client and a node."""

    def __init__(self, client, node, host):
        self.client, self.node = client, node
        # The last request, if the client gets no answer to it.
        self.last = None
        self.answers = background(self.pass_answers, host)

    def pass_answers(self, host):
        for answer in frames(self.node):
            if self.last and answer[4:8] == self.last[8:12]:
                break
            with contextlib.suppress(OSError):
                self.client.sendall(answer.replace(NODE_HOST.encode(), host.encode()))
        shut(self.client)

    def deliver_last(self):
        """Returns when the node has answered, or is gone."""
        with contextlib.suppress(OSError):
            self.node.sendall(self.last)
        concurrent.futures.wait([self.answers], ANSWER_SECONDS)
        shut(self.node)


class Proxy:
    """Passes everything on until `disturb` is called."""

    def __init__(self, servers):
        ports = [int(server.split(":")[1]) for server in servers.split(",")]
        # Other processes have proxies for the same cluster.
        for host in HOSTS:
            with contextlib.suppress(OSError):
                self.host, self.listeners = host, [socket.create_server((host, port)) for port in ports]
                break
        self.servers = servers.replace(NODE_HOST, self.host)
        self.lock = threading.Lock()
        self.api, self.fate, self.count = None, Fate.PASS, 0
        self.held, self.release_at = [], None
        # Requests that were sent late, by API.
        self.late = dict.fromkeys(Api, 0)
        for listener, port in zip(self.listeners, ports):
            background(self.accept, listener, port)

    def close(self):
        for connection in self.listeners + [link.node for _, link in self.held]:
            shut(connection)

    def disturb(self, api, fate, count=math.inf):
        """Gives the next `count` requests of `api` this fate."""
        with self.lock:
            self.api, self.fate, self.count = api, fate, count

    def calm(self):
        self.disturb(None, Fate.PASS)

    def release(self):
        """Delivers the held requests, and waits for their answers."""
        with self.lock:
            held, self.held, self.release_at = self.held, [], None
        for api, link in held:
            link.deliver_last()
            self.late[api] += 1

    def release_before(self, api):
        """The held requests arrive just before the next request of `api`."""
        self.release_at = api

    def accept(self, listener, port):
        while True:
            background(self.serve, listener.accept()[0], port)

    def fate_of(self, api):
        with self.lock:
            if api != self.api or self.count == 0:
                return Fate.PASS
            self.count -= 1
            return self.fate

    def serve(self, client, port):
        try:
            node = socket.create_connection((NODE_HOST, port))
        except OSError:
            return shut(client)
        for connection in (client, node):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link = Link(client, node, self.host)
        with contextlib.suppress(OSError):
            for request in frames(client):
                api = int.from_bytes(request[4:6], "big")
                if api == self.release_at:
                    self.release()
                fate = self.fate_of(api)
                if fate is Fate.PASS:
                    node.sendall(request)
                    continue
                link.last = request
                if fate is Fate.HOLD:
                    with self.lock:
                        self.held.append((api, link))
                else:
                    link.deliver_last()
                return shut(client)
        shut(node)
