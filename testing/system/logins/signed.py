"""Tokens that a test signs itself, and bare clients that log in with them."""

import base64
import json
import struct
import time
import urllib.error

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from system.harness.kafka import Connection, text
from system.harness.network import metric, request

ISSUER = "https://login.invalid"
PRODUCE, FETCH, METADATA, HANDSHAKE, AUTHENTICATE = 0, 1, 3, 17, 36
# Errors of Kafka's protocol.
NOT_AUTHORIZED, OTHER_MECHANISM, REFUSED = 29, 33, 58
# Each token begins like this.
TOKEN = "eyJ"


def encoded(part):
    return base64.urlsafe_b64encode(part if isinstance(part, bytes) else json.dumps(part).encode()).decode().rstrip("=")


class Key:
    def __init__(self, name):
        self.name, self.private = name, Ed25519PrivateKey.generate()

    def publish(self, cluster):
        point = encoded(self.private.public_key().public_bytes_raw())
        new = cluster.folder / "new.json"
        new.write_text(json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self.name, "x": point}]}))
        return new.replace(cluster.folder / "keys.json")

    def token(self, seconds=600, alg="EdDSA", **claims):
        usual = {"iss": ISSUER, "aud": "tidelog", "sub": "shop", "groups": ["programs"], "exp": time.time() + seconds}
        message = f"{encoded({'alg': alg, 'kid': self.name})}.{encoded(usual | claims)}"
        return f"{message}.{'' if alg == 'none' else encoded(self.private.sign(message.encode()))}"


def start(cluster, key, **settings):
    """Starts a node that trusts `key`. The role `programs` may use the channel `orders`."""
    oidc = {"oidc_issuer": ISSUER, "oidc_audience": "tidelog", "oidc_jwks_file": key.publish(cluster)}
    cluster.start_alone(kafka_listen="127.0.0.1:0", kafka_security="sasl_plaintext", **oidc, **settings)
    cluster.create("orders")
    cluster.run("acl", "add", "role:programs", "all", "channel:orders")
    return cluster


def count(cluster, name, node=0):
    return metric(cluster.get(node, "/metrics"), f"tidelog_{name}_total")


def http(cluster, token, path="/v1/session", node=0):
    """The response to a request with a bearer token, whatever its status is."""
    try:
        return request(f"http://{cluster.admin[node]}{path}", headers={"Authorization": f"Bearer {token}"})
    except urllib.error.HTTPError as response:
        return response


class Sasl(Connection):
    def choose(self, mechanism="OAUTHBEARER"):
        self.send(HANDSHAKE, 1, text(mechanism))
        return int.from_bytes(self.receive()[:2])

    def send_token(self, token, identity="", version=1):
        message = f"n,{identity},\x01extension=1\x01auth=Bearer {token}\x01\x01".encode()
        self.send(AUTHENTICATE, version, struct.pack(">i", len(message)) + message)

    def log_in(self, token, **options):
        """Returns the seconds of the session."""
        assert self.choose() == 0
        self.send_token(token, **options)
        answer = self.receive()
        assert answer[:8] == struct.pack(">hhi", 0, -1, 0), answer
        return int.from_bytes(answer[8:]) / 1_000

    def refusal(self, token, **options):
        assert self.choose() == 0
        began = time.monotonic()
        self.send_token(token, **options)
        answer = self.receive()
        assert int.from_bytes(answer[:2]) == REFUSED and time.monotonic() - began >= 0.2 and self.is_closed(), answer
        return answer[4:-12].decode()

    def ask_metadata(self):
        self.send(METADATA, 1, struct.pack(">i", 1) + text("orders"))

    def describe(self):
        """The error of the topic `orders`."""
        self.ask_metadata()
        return int.from_bytes(self.receive().partition(text("orders"))[0][-2:])

    def is_closed(self):
        return self.stream.read(1) == b""
