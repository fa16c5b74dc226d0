"""Passwords at a node that may lack the newest users."""

import signal
import struct
import time

from system.harness.processes import until
from system.logins.signed import AUTHENTICATE, REFUSED, Sasl


def test_a_password_that_looks_wrong_waits_for_the_majority(site):
    """Regression: the node closed the connection at once, which ends a consumer of kafkajs."""

    def send(password):
        client, message = Sasl(site.without_tls), f"\0ann\0{password}".encode()
        assert client.choose("PLAIN") == 0
        client.send(AUTHENTICATE, 1, struct.pack(">i", len(message)) + message)
        return client

    def answer(client):
        return int.from_bytes(client.receive()[:2]) if client.stream.peek(1) else "closed"

    site.begin(3)
    site.add_user("ann", "sesame")
    until("the user", lambda: answer(send("sesame")) == 0)
    site.signal(signal.SIGSTOP, 1, 2)
    try:
        waiting = send("wrong")
        time.sleep(0.2)
    finally:
        site.signal(signal.SIGCONT, 1, 2)
    assert answer(waiting) == REFUSED

    site.kill(1, 2)
    assert [answer(send("sesame")), answer(send("wrong"))] == [0, "closed"]
