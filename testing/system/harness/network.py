"""HTTP, free ports, and a relay for TCP."""

import contextlib
import json
import re
import socket
import urllib.request

from system.harness.processes import SECONDS_MAX, background


def request(url, body=None, method=None, headers=(), tls=None, timeout=SECONDS_MAX):
    """Returns the response, or raises `OSError`. `body` is sent as JSON. Proxies in the environment do not count."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    headers = ({"Content-Type": "application/json"} if body else {}) | dict(headers)
    data = json.dumps(body).encode() if body else None
    return opener.open(urllib.request.Request(url, data, headers, method=method), timeout=timeout)


def get(url, may_fail=False, **options):
    """The text of the response. If the request `may_fail`, that is `None` after a failure."""
    with contextlib.suppress(OSError if may_fail else ()), request(url, **options) as response:
        return response.read().decode()


def metric(page, name):
    """The value of a counter without labels in a page of metrics."""
    return int(re.search(rf"(?m)^{name} (\d+)$", page)[1])


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def shut(connection):
    """Also wakes the threads that wait for it."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
    connection.close()


class Relay:
    """Passes the connections at `address` on to `target`, which may change. Without one, it ends them."""

    def __init__(self, address, target=None):
        self.address, self.target, self.sockets = address, target, [socket.create_server(address)]
        background(self.accept, self.sockets[0])

    def close(self):
        while self.sockets:
            shut(self.sockets.pop(0))

    def switch(self, target):
        """Also ends the connections to the former target."""
        self.target = target
        while len(self.sockets) > 1:
            shut(self.sockets.pop())

    def accept(self, listener):
        while True:
            background(self.serve, listener.accept()[0])

    def serve(self, client):
        with client:
            if target := self.target:
                with socket.create_connection(target, 3) as server:
                    server.settimeout(None)
                    self.sockets += [client, server]
                    requests = background(self.copy, client, server)
                    self.copy(server, client, self.answer)
                    requests.result()

    def answer(self, data):
        """What the client gets for these bytes of the target."""
        return data

    @staticmethod
    def copy(source, sink, change=bytes):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                sink.sendall(change(data))
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
