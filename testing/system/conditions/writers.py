"""Each front-end has its own way to a conditional append. These writers give all of them the same two methods.

`read` returns the offset behind the last record and its value, or `None` if it has found no record. The record may be
an old one. `append` returns a `Result`.
"""

import dataclasses
import enum
import http.client
import json

from confluent_kafka import KafkaError

from system.harness.driver import Driver
from system.harness.processes import SECONDS_MAX, until

CHANNEL = "counter"


class Outcome(enum.StrEnum):
    STORED = "stored"
    CONFLICT = "conflict"
    # The record is stored, may still be stored, or never will be.
    UNKNOWN = "unknown"
    # Nothing is stored, and nobody has tested the condition.
    FAILED = "failed"


@dataclasses.dataclass(frozen=True)
class Result:
    outcome: Outcome
    # Where the record is stored.
    offset: int | None = None
    # The end that a conflict has named.
    end: int | None = None


class KafkaWriter:
    """An idempotent producer of librdkafka, and a consumer that follows the log."""

    name = "kafka"

    def __init__(self, cluster, _random):
        reconnects = {"reconnect.backoff.max.ms": 500}
        self.producer = cluster.kafka.producer(reconnects | {"linger.ms": 0})
        self.consumer = cluster.own(cluster.kafka.reader(CHANNEL, [0], reconnects))
        self.last = None

    def read(self):
        for record in self.consumer.consume(10_000, 0):
            if not record.error():
                self.last = record.offset() + 1, record.value()
        return self.last

    def append(self, end, key, value):
        reports = []
        headers = {"tidelog-expected-offset": str(end)}
        self.producer.produce(CHANNEL, value, key, 0, lambda *report: reports.append(report), headers=headers)
        assert self.producer.flush(SECONDS_MAX) == 0, "a record has no report"

        [(error, record)] = reports
        if error is None:
            return Result(Outcome.STORED, offset=record.offset())
        return Result(Outcome.CONFLICT if error.code() == KafkaError.OFFSET_OUT_OF_RANGE else Outcome.UNKNOWN)


class HttpWriter:
    """Sends each append once, so a kill leaves its outcome unknown. After a failure, it connects to a random node."""

    name = "http"

    def __init__(self, cluster, random):
        self.nodes = list(cluster.admin.values())
        self.random = random
        self.connection = None

    def request(self, method, route, body=None, headers=()):
        """The status and the answer. Without an answer, the status is the one with the same meaning."""
        if self.connection is None:
            self.connection = http.client.HTTPConnection(self.random.choice(self.nodes), timeout=SECONDS_MAX)
        try:
            self.connection.request(method, f"/v1/channels/{CHANNEL}/{route}", body, dict(headers))
            response = self.connection.getresponse()
            return response.status, json.load(response)
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            self.connection = None
            return (503 if isinstance(error, ConnectionRefusedError) else 504), None

    def read(self):
        status, page = self.request("GET", "records?last=1")
        assert status in (200, 503, 504), page
        if status != 200 or not page["records"]:
            return None
        [record] = page["records"]
        return record["offset"] + 1, record["value"]["text"]

    def append(self, end, key, value, headers=()):
        status, answer = self.request("POST", f"raw?key={key}", value, {"If-Match": f'"{end}"', **dict(headers)})
        if status == 201:
            return Result(Outcome.STORED, offset=answer["offset"])
        if status == 412:
            return Result(Outcome.CONFLICT, end=answer["end"])
        assert status in (503, 504), answer
        return Result(Outcome.FAILED if status == 503 else Outcome.UNKNOWN)


class RetryingHttpWriter(HttpWriter):
    """Repeats each append with an idempotency key, until a node has decided about it."""

    name = "http with keys"

    def append(self, end, key, value):
        def decided():
            result = HttpWriter.append(self, end, key, value, {"Idempotency-Key": key})
            return result if result.outcome in (Outcome.STORED, Outcome.CONFLICT) else None

        return until(f"a decision about {key}", decided)


class NativeWriter:
    """The appender of the Rust client, in a process of its own."""

    name = "native"

    def __init__(self, cluster, _random):
        line = [cluster.programs / "tidelog-chaos", "counter", cluster.profile, CHANNEL]
        self.driver = Driver(cluster, "native", line)

    def read(self):
        return self.driver.read()

    def append(self, end, key, value):
        answer = self.driver.append(end=end, key=key, value=value)
        return Result(Outcome(answer.pop("outcome")), **answer)
