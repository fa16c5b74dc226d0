"""A provider with TLS. It serves only its discovery document and its keys."""

import functools
import json
import ssl
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from system.harness.processes import background, until
from system.logins.signed import Key, Sasl, http


def serve(cluster, key, host):
    """Returns the issuer. Its certificate is for `host`, from the authority in the folder `right`."""
    for authority in ["right", "other"]:
        cluster.run("certs", "kafka", "--dir", cluster.folder / authority, "--host", host)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cluster.folder / f"right/{host}.pem", cluster.folder / f"right/{host}.key")
    public = cluster.folder / "public"
    server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=public))
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    issuer = f"https://localhost:{server.server_port}"
    (public / ".well-known").mkdir(parents=True)
    discovery = {"issuer": issuer, "jwks_uri": f"{issuer}/keys"}
    (public / ".well-known/openid-configuration").write_text(json.dumps(discovery))
    key.publish(cluster).replace(public / "keys")
    background(cluster.enter_context(server).serve_forever)
    cluster.callback(server.shutdown)
    return issuer


@pytest.mark.parametrize(
    ("host", "ca", "of_system", "is_trusted"),
    [
        ("localhost", "right", "other", True),
        ("localhost", None, "right", True),
        ("localhost", "other", "right", False),
        ("localhost", None, "other", False),
        ("login.invalid", "right", "right", False),
    ],
)
def test_keys_come_only_from_a_provider_with_a_trusted_certificate(cluster, host, ca, of_system, is_trusted):
    key = Key("first")
    issuer = serve(cluster, key, host)
    cluster.variables["SSL_CERT_FILE"] = f"{cluster.folder}/{of_system}/ca.pem"
    oidc = {"oidc_issuer": issuer, "oidc_audience": "tidelog"}
    oidc |= {"oidc_ca": cluster.folder / ca / "ca.pem"} if ca else {}
    cluster.start_alone(kafka_listen="127.0.0.1:0", kafka_security="sasl_plaintext", **oidc)
    token = key.token(iss=issuer)
    assert http(cluster, token).status == (200 if is_trusted else 503)
    if is_trusted:
        Sasl(cluster.servers).log_in(token)
    else:
        until("the reason", lambda: "invalid peer certificate" in cluster.log(0))
        assert "oidc_keys_stale" in cluster.findings()
