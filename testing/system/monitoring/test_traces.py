"""Checks the traces of a server that was built with the feature `otlp`.

Usage: traces.py TIDELOGD FOLDER

The receiver decodes each request with the messages of the OpenTelemetry project. Then it stops answering, and
appends must go on.
"""

import http.server
import json
import pathlib
import shutil
import subprocess
import sys
import threading
import time

from confluent_kafka import Producer
from nodes import until
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

APPENDS = 200
# One of two is sampled. They fill the queue of spans, which has 2,048 places.
APPENDS_UNHEARD = 6_000
# The exporter gives up a request after 10 s. An append that waited for it would take that long.
APPEND_SECONDS_MAX = 5


class Receiver(http.server.BaseHTTPRequestHandler):
    spans, hangs, is_holding = [], False, False

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if Receiver.hangs:
            Receiver.is_holding = True
            threading.Event().wait()
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            for span in (span for scope in resource.scope_spans for span in scope.spans):
                attributes = [*resource.resource.attributes, *span.attributes]
                Receiver.spans.append((span, {one.key: getattr(one.value, one.value.WhichOneof("value")) for one in attributes}))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def append(producer, count):
    """Appends batches of one record, one after the other. Returns the time of each, in ascending order."""
    times, errors = [], []
    for _ in range(count):
        begun = time.monotonic()
        producer.produce("orders", b"secret", partition=1, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0 and errors.pop() is None
        times.append(time.monotonic() - begun)
    return sorted(times)


def check(server, servers):
    producer, begun = Producer({"bootstrap.servers": servers, "linger.ms": 0, "enable.idempotence": True}), time.time_ns()
    heard = append(producer, APPENDS)
    until("a span for every second append", lambda: len(Receiver.spans) >= APPENDS // 2)
    assert [found["tidelog.base_offset"] for _, found in Receiver.spans] == list(range(1, APPENDS, 2))
    expected = {
        "service.name": "tidelog",
        "messaging.destination.name": "orders",
        "messaging.destination.partition.id": "1",
        "messaging.batch.message_count": 1,
        "tidelog.principal": "anonymous",
    }
    for span, found in Receiver.spans:
        assert span.name == "append" and expected.items() <= found.items(), found
        assert begun < span.start_time_unix_nano < span.end_time_unix_nano < time.time_ns()
        assert b"secret" not in span.SerializeToString()
    print(f"{len(Receiver.spans)} spans for {APPENDS} appends; median append {heard[len(heard) // 2] * 1e3:.2f} ms")

    Receiver.hangs = True
    append(producer, 2)
    until("the receiver holds a request", lambda: Receiver.is_holding)
    unheard = append(producer, APPENDS_UNHEARD)
    print(f"with a receiver that hangs: median append {unheard[len(unheard) // 2] * 1e3:.2f} ms, longest {unheard[-1]:.2f} s")
    assert unheard[-1] < APPEND_SECONDS_MAX
    server.terminate()
    assert server.wait(15) == 0, "the receiver must not delay a stop"


def main(tidelogd, folder):
    data = folder / "traced"
    shutil.rmtree(data, ignore_errors=True)
    receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    line = [tidelogd, "--data-dir", data, "--base-port", "0", "--kafka-listen", "127.0.0.1:0", "--otlp-sample-ratio", "0.5"]
    line += ["--otlp-endpoint", f"http://127.0.0.1:{receiver.server_port}/v1/traces"]
    with open(folder / "traced.log", "w") as log, subprocess.Popen(line, stderr=log, env={}) as server:
        try:
            until(f"the start; see {log.name}", (data / "addresses.json").exists)
            check(server, json.loads((data / "addresses.json").read_text())["kafka"])
        finally:
            server.kill()


if __name__ == "__main__":
    main(sys.argv[1], pathlib.Path(sys.argv[2]))
