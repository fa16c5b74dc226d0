"""What takes time: the end of a session, and a node that lacks a key."""

import struct
import time

import pytest

from system.harness.kafka import text
from system.logins.signed import FETCH, METADATA, PRODUCE, Key, Sasl, count, http, start

KEY = Key("first")
SESSION_SECONDS = 30
# One topic with partition 0.
PLACE = struct.pack(">i", 1) + text("orders") + struct.pack(">ii", 1, 0)


def test_a_session_ends_at_the_next_request_and_never_by_a_timer(cluster):
    start(cluster, KEY, limits_fetch_wait_ms=60_000)
    cluster.run("quota", "set", "--user", "sso.held", "--produce", 10_000)
    idle, fetching, unaware, held = (Sasl(cluster.servers) for _ in range(4))
    idle.log_in(KEY.token(0))
    fetching.log_in(KEY.token(0))
    unaware.log_in(KEY.token(0), version=0)
    held.log_in(KEY.token(0, sub="held"))
    began = time.monotonic()
    fetching.send(FETCH, 4, struct.pack(">iiiib", -1, 50_000, 1, 1_000, 0) + PLACE + struct.pack(">qi", 0, 1_000))

    # Each request takes a second of the quota, although its batch is invalid.
    for _ in range(SESSION_SECONDS + 10):
        held.send(PRODUCE, 3, struct.pack(">hhi", -1, 1, 600_000) + PLACE + struct.pack(">i", 10_000) + bytes(10_000))
    for _ in range(SESSION_SECONDS + 10):
        held.receive()
    assert time.monotonic() - began > SESSION_SECONDS + 2

    idle.log_in(KEY.token())
    assert idle.describe() == 0
    for client in [unaware, fetching, fetching]:
        client.ask_metadata()
    assert unaware.is_closed()
    assert b"orders" in fetching.receive() and fetching.is_closed()
    assert count(cluster, "kafka_connections_broken") == 0


def test_a_client_cannot_prolong_its_session(cluster):
    """Regression: fetches start one after the other, so a pile of them read new records long after the session.
    And once anybody had a quota, the time in which a client withheld its header counted as a wait for that."""
    start(cluster, KEY)
    cluster.run("quota", "set", "--user", "other", "--produce", 10_000)
    piling, dripping = Sasl(cluster.servers), Sasl(cluster.servers)
    piling.log_in(KEY.token(0))
    dripping.log_in(KEY.token(0))
    for _ in range(11):
        piling.send(FETCH, 4, struct.pack(">iiiib", -1, 5_000, 1, 1_000, 0) + PLACE + struct.pack(">qi", 0, 1_000))

    def is_answered(client):
        return client.stream.peek(1) != b"" and b"orders" in client.receive()

    def drip():
        request = struct.pack(">hhi", METADATA, 1, 0) + text("test") + struct.pack(">i", 1) + text("orders")
        for part, pause in [(struct.pack(">i", len(request)), 4), (request, 0)]:
            dripping.stream.write(part)
            dripping.stream.flush()
            time.sleep(pause)
        return is_answered(dripping)

    assert is_answered(piling) and drip()
    assert [all(drip() for _ in range(7)), all(is_answered(piling) for _ in range(10))] == [False, False]


def test_an_unknown_key_is_refused_only_with_current_keys(cluster):
    start(cluster, KEY)
    new, client = Key("second"), Sasl(cluster.servers)
    assert "E2704" in Sasl(cluster.servers).refusal(new.token())

    (cluster.folder / "keys.json").unlink()
    assert client.choose() == 0
    client.send_token(new.token())
    assert http(cluster, new.token()).status == 503 and client.is_closed()
    assert "oidc_keys_stale" in cluster.findings()

    new.publish(cluster)
    Sasl(cluster.servers).log_in(new.token())


@pytest.mark.parametrize(("prefix", "admin"), [("", "user:shop"), ("sso.", "user:*")])
def test_an_entry_without_the_prefix_makes_no_token_an_administrator(cluster, prefix, admin):
    start(cluster, KEY, oidc_user_prefix=prefix, access_admins=f"client:*,{admin}")
    assert "access.admins" in Sasl(cluster.servers).refusal(KEY.token())
