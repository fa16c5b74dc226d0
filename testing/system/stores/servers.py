"""Installs and runs real object stores on loopback.

| store | server | comes from | version |
|---|---|---|---|
| Azure Blob Storage | Azurite | npm | `azurite/package-lock.json` |
| S3 | SeaweedFS | conda-forge, with `micromamba` | `SEAWEEDFS` |

An installation does nothing if the same version is already there, so a later run needs no network. The requests
here are signed without the code under test, so they show what the store really has.
"""

import base64
import datetime
import email.utils
import hashlib
import hmac
import http.client
import json
import os
import pathlib
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time

SEAWEEDFS = "seaweedfs=4.18"
HOST = "127.0.0.1"
BUCKET = "logs"
ACCOUNT = "test"


def run(*line, **options):
    if shutil.which(line[0]) is None:
        sys.exit(f"`{line[0]}` is not installed")
    subprocess.run([*map(str, line)], stdout=sys.stderr, check=True, **options)


def until(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.2)


def make_certificate(folder):
    """Writes `ca.pem`, and `server.pem` with `server.key` for this machine."""
    new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
    quiet = {"cwd": folder, "stderr": subprocess.DEVNULL}
    run(*new, "-subj", "/CN=authority", "-keyout", "ca.key", "-out", "ca.pem", "-addext", "keyUsage=keyCertSign", **quiet)
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
    run(*new, "-subj", "/CN=store", "-keyout", "server.key", "-out", "server.pem", *signed, **quiet)


class Relay:
    """Passes connections on to a port. While it is closed, the store behind it seems to be down."""

    def __init__(self, port, to):
        self.port, self.to, self.sockets = port, to, []

    def open(self):
        listener = socket.create_server((HOST, self.port))
        self.sockets.append(listener)
        threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def close(self):
        while self.sockets:
            self.end(self.sockets.pop(0))

    def accept(self, listener):
        try:
            while True:
                pair = [listener.accept()[0], socket.create_connection((HOST, self.to))]
                self.sockets += pair
                for ends in pair, pair[::-1]:
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()
        except OSError:
            listener.close()

    def copy(self, source, sink):
        try:
            while data := source.recv(1 << 16):
                sink.sendall(data)
        except OSError:
            pass
        self.end(sink)

    @staticmethod
    def end(connection):
        try:
            connection.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass


class Server:
    """A store with one bucket. It uses ten ports from `port` on, and keeps its files in `folder`."""

    def __init__(self, program, folder, port, has_tls):
        self.folder, self.port, self.has_tls = folder, port + 1, has_tls
        self.secret = base64.b64encode(os.urandom(30)).decode()
        self.endpoint = f"{'https' if has_tls else 'http'}://{HOST}:{port}"
        self.relay = Relay(port, self.port)
        if has_tls:
            make_certificate(folder)
        line, variables = self.command(program)
        log = open(folder / "server.log", "w")
        options = {"cwd": folder, "env": os.environ | variables, "stdout": log, "stderr": log}
        self.process = subprocess.Popen([*map(str, line)], **options)

    def __enter__(self):
        try:
            until("the server creates a bucket", self.is_ready)
            self.relay.open()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.relay.close()
        self.process.kill()
        self.process.wait()

    def is_ready(self):
        assert self.process.poll() is None, f"the server has ended: see {self.folder}/server.log"
        try:
            return self.create_bucket()
        except OSError:
            return False

    def send(self, method, target, headers):
        if self.has_tls:
            context = ssl.create_default_context(cafile=self.folder / "ca.pem")
            connection = http.client.HTTPSConnection(HOST, self.port, timeout=30, context=context)
        else:
            connection = http.client.HTTPConnection(HOST, self.port, timeout=30)
        connection.request(method, target, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


class Azurite(Server):
    SCHEME = "az"
    NO_BUCKET_ERROR = "E1602"
    SECRET_VARIABLE = "AZURE_STORAGE_ACCOUNT_KEY"

    @staticmethod
    def install(folder):
        there = folder / "azurite"
        shutil.copytree(pathlib.Path(__file__).parent / "azurite", there, dirs_exist_ok=True)
        wanted, installed = (there / "package-lock.json").read_bytes(), there / "installed.json"
        if not installed.exists() or installed.read_bytes() != wanted:
            run("npm", "ci", "--no-audit", "--no-fund", cwd=there)
            installed.write_bytes(wanted)
        return there / "node_modules/.bin"

    def command(self, programs):
        line = [programs / "node", programs / "azurite-blob", "--disableTelemetry", "--inMemoryPersistence"]
        tls = ["--cert", "server.pem", "--key", "server.key"] if self.has_tls else []
        return [*line, "--blobHost", HOST, "--blobPort", self.port, *tls], {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{self.secret}"}

    def variables(self):
        plain = {} if self.has_tls else {"AZURE_ALLOW_HTTP": "true"}
        endpoint = f"{self.endpoint}/{ACCOUNT}"
        return plain | {"AZURE_STORAGE_ENDPOINT": endpoint, "AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT, self.SECRET_VARIABLE: self.secret}

    def ask(self, method, **query):
        query = sorted({**query, "restype": "container"}.items())
        headers = [("x-ms-date", email.utils.formatdate(usegmt=True)), ("x-ms-version", "2023-11-03")]
        path = f"/{ACCOUNT}/{BUCKET}"
        # The eleven empty lines stand for standard headers.
        lines = [method, *[""] * 11, *map(":".join, headers), f"/{ACCOUNT}{path}", *map(":".join, query)]
        signature = hmac.digest(base64.b64decode(self.secret), "\n".join(lines).encode(), "sha256")
        headers.append(("authorization", f"SharedKey {ACCOUNT}:{base64.b64encode(signature).decode()}"))
        return self.send(method, f"{path}?{'&'.join(map('='.join, query))}", dict(headers))

    def create_bucket(self):
        return self.ask("PUT")[0] == 201

    def names(self):
        status, listing = self.ask("GET", comp="list")
        assert status == 200, listing
        return set(re.findall("<Name>(.*?)</Name>", listing))


class SeaweedFS(Server):
    SCHEME = "s3"
    # It takes an upload into a missing bucket for a request to create the bucket, and denies that.
    NO_BUCKET_ERROR = "E1601"
    SECRET_VARIABLE = "AWS_SECRET_ACCESS_KEY"
    REGION = "us-east-1"

    @staticmethod
    def install(folder):
        there = folder / SEAWEEDFS.replace("=", "-")
        if not (there / "bin/weed").exists():
            run("micromamba", "create", "--yes", "--quiet", "--prefix", there, "--channel", "conda-forge", SEAWEEDFS)
        return there / "bin/weed"

    def command(self, program):
        # The upload of an administrator would create a missing bucket.
        rights = {"admin": ["Admin"], ACCOUNT: ["Read", "List", "Write"]}
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": self.secret}], "actions": actions}
            for name, actions in rights.items()
        ]
        (self.folder / "s3.json").write_text(json.dumps({"identities": identities}))
        listeners = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        ports = [f"-{listener}={port}" for port, listener in enumerate(listeners, self.port)]
        line = [program, "server", "-dir=.", f"-ip={HOST}", f"-ip.bind={HOST}", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
        small = ["-master.volumeSizeLimitMB=64", "-volume.max=20", "-volume.minFreeSpace=0", "-master.telemetry=false"]
        tls = ["-s3.cert.file=server.pem", "-s3.key.file=server.key"] if self.has_tls else []
        return [*line, *ports, *small, *tls], {}

    def variables(self):
        plain = {} if self.has_tls else {"AWS_ALLOW_HTTP": "true"}
        account = {"AWS_ACCESS_KEY_ID": ACCOUNT, self.SECRET_VARIABLE: self.secret, "AWS_REGION": self.REGION}
        return plain | account | {"AWS_ENDPOINT": self.endpoint}

    def ask(self, method, query=""):
        now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y%m%dT%H%M%SZ")
        nothing = hashlib.sha256().hexdigest()
        headers = {"host": f"{HOST}:{self.port}", "x-amz-content-sha256": nothing, "x-amz-date": now}
        request = [method, f"/{BUCKET}", query, *map(":".join, headers.items()), "", ";".join(headers), nothing]
        scope = [now[:8], self.REGION, "s3", "aws4_request"]
        text = ["AWS4-HMAC-SHA256", now, "/".join(scope), hashlib.sha256("\n".join(request).encode()).hexdigest()]
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope, "\n".join(text)]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        proof = f"Credential=admin/{'/'.join(scope)}, SignedHeaders={';'.join(headers)}, Signature={signature.hex()}"
        return self.send(method, f"/{BUCKET}?{query}", headers | {"authorization": f"AWS4-HMAC-SHA256 {proof}"})

    def create_bucket(self):
        return self.ask("PUT")[0] == 200

    def names(self):
        status, listing = self.ask("GET", "list-type=2")
        assert status == 200 and "<IsTruncated>true" not in listing, listing
        return set(re.findall("<Key>(.*?)</Key>", listing))
