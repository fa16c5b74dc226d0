"""A real provider, and clusters that trust it."""

import json
import os
import shutil
from pathlib import Path

import pytest

from system.drivers.serve import fetch_token
from system.harness import install
from system.harness.cluster import Cluster
from system.harness.kafka import Kafka
from system.harness.network import free_ports, get
from system.harness.processes import until
from system.mirror.sites import new_host

PORT = 17700


class Site(Cluster):
    """Its nodes have a listener with TLS, which `servers` names, and one without."""

    TOKEN_SECONDS = 40

    def __init__(self, folder, programs, script):
        super().__init__(folder, programs)
        packages = install.npm(Path(__file__).parent / "provider")
        (folder / "node_modules").symlink_to(packages / "node_modules")
        self.script = shutil.copy(script or packages / "provider.mjs", folder / "provider.mjs")
        self.host, [self.provider_port] = new_host(), free_ports(1)
        self.issuer, self.console = f"http://localhost:{self.provider_port}", f"http://{self.host}:{PORT + 3}"
        self.login = {"ca": f"{folder}/ca.pem", "mechanism": "OAUTHBEARER", "token_url": f"{self.issuer}/token"}
        self.login |= {"user": "shop", "password": "secret-of-shop"}
        (folder / "login.json").write_text(json.dumps(self.login))
        (folder / "secret").write_text("secret-of-console\n")

    def start_provider(self):
        """Each start has a new signing key, and withdraws the former one."""
        line = ["node", self.script, self.provider_port, f"{self.console}/console/oidc"]
        self.provider = self.spawn("provider", *line, env=os.environ | {"TOKEN_SECONDS": str(self.TOKEN_SECONDS)})
        until("the provider", lambda: self.provider.check() or get(f"{self.issuer}/jwks", may_fail=True))

    def begin(self, nodes=1):
        self.run("certs", "kafka", "--dir", self.folder, "--host", self.host)
        self.found([self.host] * nodes, PORT)
        self.admin = {node: self.address(node, 3) for node in range(nodes)}
        self.without_tls = self.address(0, 4)
        self.boot(*self.admin)
        for resource in ["channel:*", "group:*", "transaction:*"]:
            self.run("acl", "add", "role:programs", "all", resource)

    def boot(self, *nodes):
        settings = {"oidc_issuer": self.issuer, "oidc_audience": "tidelog", "oidc_console_client_id": "console"}
        settings |= {"oidc_console_url": self.console, "oidc_console_secret_file": self.folder / "secret"}
        files = self.folder / self.host
        settings |= {"kafka_tls_cert": f"{files}.pem", "kafka_tls_key": f"{files}.key"}
        # Many clients share the processors, and a late heartbeat must not cause an election.
        settings |= {"kafka_security": "sasl_tls,bare=sasl_plaintext", "raft_tick_ms": 200}
        for node in nodes:
            listen = f"{self.address(node, 2)},bare={self.address(node, 4)}"
            self.start_node(node, "--bootstrap", kafka_listen=listen, **settings)
        for node in nodes:
            ready = f"http://{self.admin[node]}/readyz"
            until("a ready node", lambda: self.processes[node].check() or get(ready, may_fail=True))

    def token(self):
        return fetch_token(self.login)

    def with_tokens(self, client="shop", secret="secret-of-shop"):
        settings = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.login["ca"],
            "sasl.mechanism": "OAUTHBEARER",
        }
        oauth = {"method": "oidc", "token.endpoint.url": self.login["token_url"], "client.id": client}
        oauth |= {"client.secret": secret}
        return Kafka(self.servers, settings | {f"sasl.oauthbearer.{key}": value for key, value in oauth.items()})


@pytest.fixture
def site(new_sandbox, programs, option):
    """A `Site` for one test, which starts its provider and its nodes."""
    with new_sandbox(Site, programs, option("--provider")) as site:
        yield site
