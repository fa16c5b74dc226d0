"""Checks the traces of a server that was built with the feature `otlp`.

The receiver decodes each request with the messages of the OpenTelemetry project. Then it stops answering, and
appends must go on.
"""

import http.server
import statistics
import threading
import time

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from system.harness import install
from system.harness.kafka import send
from system.harness.processes import ROOT, background, until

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
                Receiver.spans.append(
                    (span, {one.key: getattr(one.value, one.value.WhichOneof("value")) for one in attributes})
                )
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def append(producer, count):
    """Appends batches of one record, one after the other. Returns the time of each."""
    times = []
    for _ in range(count):
        begun = time.monotonic()
        send(producer, ["secret"], topic="orders", partition=1)
        times.append(time.monotonic() - begun)
    return times


def test_every_second_append_has_a_span_and_no_receiver_delays_it(cluster):
    # In a directory of its own, so that it does not replace the server of the other tests.
    cluster.programs = install.cargo(ROOT / "frontends/tidelogd", "--features", "otlp") / "debug"
    receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    background(receiver.serve_forever)
    endpoint = f"http://127.0.0.1:{receiver.server_port}/v1/traces"
    # The appends to an audit log would be sampled too.
    server = cluster.start_alone(
        kafka_listen="127.0.0.1:0", otlp_sample_ratio=0.5, otlp_endpoint=endpoint, audit_create="false"
    )
    producer, begun = cluster.kafka.producer({"linger.ms": 0}), time.time_ns()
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
    print(f"{len(Receiver.spans)} spans for {APPENDS} appends; median append {statistics.median(heard) * 1e3:.2f} ms")

    Receiver.hangs = True
    append(producer, 2)
    until("the receiver holds a request", lambda: Receiver.is_holding)
    unheard = append(producer, APPENDS_UNHEARD)
    print(f"with a receiver that hangs: median {statistics.median(unheard) * 1e3:.2f} ms, longest {max(unheard):.2f} s")
    assert max(unheard) < APPEND_SECONDS_MAX
    assert server.stop(15) == 0, "the receiver must not delay a stop"
