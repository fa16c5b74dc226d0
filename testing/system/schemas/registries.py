"""A stand-in for Karapace that can also fail on request."""

import base64
import http.server
import json
import threading
import urllib.parse
import uuid

from system.harness.install import ROOT
from system.harness.processes import background

TESTDATA = ROOT / "broker/schemas/testdata"


def text(name):
    return (TESTDATA / name).read_text()


def lines(name):
    return [json.loads(line) for line in text(name).splitlines()]


RECORDED = {line["get"]: line["body"] for line in lines("registry.jsonl") if line["status"] == 200}


def registered(name):
    """The answer for a file of the test data. It is that of Karapace, where one was recorded."""
    if number := {"user.avsc": 1, "invoice.avsc": 5, "shop.proto": 9, "note.schema.json": 10}.get(name):
        return RECORDED[f"/schemas/ids/{number}"]
    return {"schema": text(name)} | ({"schemaType": "PROTOBUF"} if name.endswith(".proto") else {})


class StandIn(http.server.ThreadingHTTPServer):
    """Serves `answers`. With a `login`, it demands that. While `awake` is cleared, requests hang."""

    def __init__(self, port=0, tls=None):
        super().__init__(("127.0.0.1", port), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.answers = RECORDED | {"/subjects/avro-plain-value/versions/1": registered("user.avsc")}
        self.requests, self.login, self.awake = [], None, threading.Event()
        self.awake.set()
        background(self.serve_forever)

    def handle_error(self, *_):
        """A node closes its connection after a timeout."""

    def close(self):
        self.awake.set()
        self.shutdown()
        self.server_close()

    def register(self, subject, schema):
        """A subject has only one version."""
        path = f"/subjects/{subject}/versions/1"
        if path not in self.answers:
            if schema.get("schemaType") == "PROTOBUF":
                # Imported here, because the test of the console does not install it.
                from google.protobuf.descriptor_pb2 import FileDescriptorProto

                # A serializer sends a descriptor, and a registry returns text.
                schema = registered(FileDescriptorProto.FromString(base64.b64decode(schema["schema"])).name)
            number, guid = 100 + len(self.answers), str(uuid.uuid4())
            self.answers[f"/schemas/ids/{number}"] = self.answers[f"/schemas/guids/{guid}"] = schema
            self.answers[path] = schema | {"id": number, "guid": guid, "subject": subject, "version": 1}
        return self.answers[path]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        self.server.awake.wait()
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        if self.server.login not in (None, login):
            self.answer(401, {"error_code": 401, "message": "Unauthorized"})
        elif found := self.server.answers.get(self.path):
            self.answer(200, found)
        else:
            self.answer(404, {"error_code": 40403, "message": "Schema not found"})

    def do_POST(self):
        schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(200, self.server.register(urllib.parse.urlsplit(self.path).path.split("/")[2], schema))

    def answer(self, status, body):
        body = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
