"""Installs and runs real object stores on loopback.

| store | server | comes from | version |
|---|---|---|---|
| Azure Blob Storage | Azurite | npm | `azurite/package-lock.json` |
| S3 | SeaweedFS | conda-forge, with `micromamba` | `SEAWEEDFS` |

The requests here are signed without the code under test, so they show what the store really has.
"""

import base64
import datetime
import email.utils
import hashlib
import hmac
import json
import os
import pathlib
import re
import ssl

from system.harness import install
from system.harness.network import Relay, free_ports, get
from system.harness.processes import run, until

SEAWEEDFS = "seaweedfs=4.18"
HOST = "127.0.0.1"
BUCKET = "logs"
ACCOUNT = "test"


def make_certificate(folder):
    """Writes `ca.pem`, and `server.pem` with `server.key` for this machine."""
    new = "openssl req -x509 -newkey rsa:2048 -nodes -days 2"
    run(*f"{new} -subj /CN=authority -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign".split(), cwd=folder)
    signed = f"-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
    run(*f"{new} -subj /CN=store -keyout server.key -out server.pem {signed}".split(), cwd=folder)


class Server:
    """A store with one bucket. Clusters reach it through a relay. While that is closed, the store seems to be down."""

    def __init__(self, sandbox, has_tls):
        self.sandbox, self.folder, self.has_tls = sandbox, sandbox.folder, has_tls
        self.relay_port, self.port, *self.more_ports = free_ports(9)
        self.secret, self.scheme = base64.b64encode(os.urandom(30)).decode(), "https" if has_tls else "http"
        self.endpoint = f"{self.scheme}://{HOST}:{self.relay_port}"
        make_certificate(self.folder)
        self.open_relay()
        self.process = self.start()
        until("the server creates a bucket", lambda: self.process.check() or self.ask("PUT", may_fail=True) is not None)

    def open_relay(self):
        self.relay = self.sandbox.own(Relay((HOST, self.relay_port), (HOST, self.port)))

    def send(self, method, target, headers, may_fail):
        tls = ssl.create_default_context(cafile=self.folder / "ca.pem")
        return get(
            f"{self.scheme}://{HOST}:{self.port}{target}", may_fail, method=method, headers=headers, tls=tls, timeout=30
        )


class Azurite(Server):
    SCHEME = "az"
    NO_BUCKET_ERROR = "E1602"
    SECRET_VARIABLE = "AZURE_STORAGE_ACCOUNT_KEY"

    def start(self):
        programs = install.npm(pathlib.Path(__file__).parent / "azurite") / "node_modules/.bin"
        line = ["node", programs / "azurite-blob", "--disableTelemetry", "--inMemoryPersistence"]
        tls = ["--cert", "server.pem", "--key", "server.key"] if self.has_tls else []
        variables = os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{self.secret}"}
        return self.sandbox.spawn("server", *line, "--blobHost", HOST, "--blobPort", self.port, *tls, env=variables)

    def variables(self):
        plain = {} if self.has_tls else {"AZURE_ALLOW_HTTP": "true"}
        endpoint = f"{self.endpoint}/{ACCOUNT}"
        return plain | {
            "AZURE_STORAGE_ENDPOINT": endpoint,
            "AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT,
            self.SECRET_VARIABLE: self.secret,
        }

    def ask(self, method, may_fail=False, **query):
        query = sorted({**query, "restype": "container"}.items())
        headers = [("x-ms-date", email.utils.formatdate(usegmt=True)), ("x-ms-version", "2023-11-03")]
        path = f"/{ACCOUNT}/{BUCKET}"
        # The eleven empty lines stand for standard headers.
        lines = [method, *[""] * 11, *map(":".join, headers), f"/{ACCOUNT}{path}", *map(":".join, query)]
        signature = hmac.digest(base64.b64decode(self.secret), "\n".join(lines).encode(), "sha256")
        headers.append(("authorization", f"SharedKey {ACCOUNT}:{base64.b64encode(signature).decode()}"))
        return self.send(method, f"{path}?{'&'.join(map('='.join, query))}", headers, may_fail)

    def names(self):
        return set(re.findall("<Name>(.*?)</Name>", self.ask("GET", comp="list")))


class SeaweedFS(Server):
    SCHEME = "s3"
    # It takes an upload into a missing bucket for a request to create the bucket, and denies that.
    NO_BUCKET_ERROR = "E1601"
    SECRET_VARIABLE = "AWS_SECRET_ACCESS_KEY"
    REGION = "us-east-1"

    def start(self):
        program = install.conda("seaweedfs", SEAWEEDFS) / "weed"
        # The upload of an administrator would create a missing bucket.
        rights = {"admin": ["Admin"], ACCOUNT: ["Read", "List", "Write"]}
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": self.secret}], "actions": actions}
            for name, actions in rights.items()
        ]
        (self.folder / "s3.json").write_text(json.dumps({"identities": identities}))
        listeners = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        ports = [f"-{listener}={port}" for listener, port in zip(listeners, [self.port, *self.more_ports])]
        line = [program, *f"server -dir=. -ip={HOST} -ip.bind={HOST} -s3 -s3.config=s3.json -s3.port.iceberg=0".split()]
        small = ["-master.volumeSizeLimitMB=64", "-volume.max=20", "-volume.minFreeSpace=0", "-master.telemetry=false"]
        tls = ["-s3.cert.file=server.pem", "-s3.key.file=server.key"] if self.has_tls else []
        return self.sandbox.spawn("server", *line, *ports, *small, *tls)

    def variables(self):
        plain = {} if self.has_tls else {"AWS_ALLOW_HTTP": "true"}
        account = {"AWS_ACCESS_KEY_ID": ACCOUNT, self.SECRET_VARIABLE: self.secret, "AWS_REGION": self.REGION}
        return plain | account | {"AWS_ENDPOINT": self.endpoint}

    def ask(self, method, query="", may_fail=False):
        now = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%SZ")
        nothing = hashlib.sha256().hexdigest()
        headers = {"host": f"{HOST}:{self.port}", "x-amz-content-sha256": nothing, "x-amz-date": now}
        request = [method, f"/{BUCKET}", query, *map(":".join, headers.items()), "", ";".join(headers), nothing]
        scope = [now[:8], self.REGION, "s3", "aws4_request"]
        text = ["AWS4-HMAC-SHA256", now, "/".join(scope), hashlib.sha256("\n".join(request).encode()).hexdigest()]
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope, "\n".join(text)]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        proof = f"Credential=admin/{'/'.join(scope)}, SignedHeaders={';'.join(headers)}, Signature={signature.hex()}"
        return self.send(
            method, f"/{BUCKET}?{query}", headers | {"authorization": f"AWS4-HMAC-SHA256 {proof}"}, may_fail
        )

    def names(self):
        listing = self.ask("GET", "list-type=2")
        assert "<IsTruncated>true" not in listing, listing
        return set(re.findall("<Key>(.*?)</Key>", listing))
