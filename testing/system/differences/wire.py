"""Single requests and answers of Kafka's protocol, as dictionaries.

A client would retry, translate and hide errors. So this module takes only the message classes of kafka-python.
"""

import socket
import sys
import zipfile
from pathlib import Path

from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.protocol.api_message import ApiMessage
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords

from system.harness import install
from system.harness.processes import SECONDS_MAX

CLASSES = {name: kind for module in [admin, consumer, metadata, producer, sasl] for name, kind in vars(module).items()}


def add_classes(*apis):
    """For APIs that kafka-python lacks. It makes their classes from the definitions in Kafka's own jar."""
    [jar] = Path(install.kafka_jars(install.KAFKA, "kafka_2.13")).parent.glob("kafka-clients-*.jar")

    def extract(folder):
        with zipfile.ZipFile(jar) as files:
            files.extractall(folder, [name for name in files.namelist() if name.startswith("common/message/")])

    sys.path.append(str(install.installed("kafka-messages", install.KAFKA, extract)))
    for name in [api + kind for api in apis for kind in ["Request", "Response"]]:
        CLASSES[name] = type(ApiMessage)(name, (ApiMessage,), {}, load_json="common.message")


def build(kind, values):
    """The message or structure of the class `kind`. Encoding leaves out the fields that a version lacks."""

    def convert(field, value):
        if value is not None and field.is_struct_array():
            return [build(field.data_class, item) for item in value]
        return build(field.data_class, value) if value is not None and field.is_struct() else value

    return kind(**{name: convert(kind.fields[name], value) for name, value in values.items()})


def unpack(message, version):
    """All fields that the version has. A tagged field that is absent has its default."""

    def convert(field, value):
        if value is not None and field.is_struct_array():
            return [unpack(item, version) for item in value]
        if value is not None and field.is_struct():
            return unpack(value, version)
        return bytes(value) if isinstance(value, memoryview | bytearray) else value

    fields = type(message).fields.items()
    return {name: convert(field, getattr(message, name)) for name, field in fields if field.for_version_q(version)}


def encode_batch(records, codec=0, producer_id=-1, producer_epoch=-1, sequence=-1, is_transactional=False):
    """Each record is a list of timestamp, key, value and headers."""
    builder = DefaultRecordBatchBuilder(2, codec, is_transactional, producer_id, producer_epoch, sequence, 1 << 30)
    for offset, record in enumerate(records):
        builder.append(offset, *record)
    return bytes(builder.build())


def decode_batches(data):
    def fields(batch):
        found = {"has_valid_crc": batch.validate_crc(), "kind": "transactional" if batch.is_transactional else "plain"}
        names = "base_offset last_offset leader_epoch compression_type timestamp_type producer_id producer_epoch"
        found |= {name: getattr(batch, name) for name in [*names.split(), "base_sequence"]}
        if batch.is_control_batch:
            return found | {"kind": "commit" if next(iter(batch)).commit else "abort"}
        names = ["offset", "timestamp", "key", "value", "headers"]
        content = [{name: getattr(record, name) for name in names} for record in batch]
        return found | {"max_timestamp": batch.max_timestamp, "content": content}

    return [fields(batch) for batch in MemoryRecords(data)]


class Connection:
    def __init__(self, address, login=None):
        """`login` is a user and its password."""
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.count = 0
        if login:
            self.ask("SaslHandshake", 1, {"mechanism": "PLAIN"})
            answer = self.ask("SaslAuthenticate", 2, {"auth_bytes": "\0".join(["", *login]).encode()})
            assert answer["error_code"] == 0, answer

    def send(self, api, version, body):
        self.count += 1
        request = build(CLASSES[f"{api}Request"], body)
        request.API_VERSION = version
        request.with_header(self.count, "differences")
        self.socket.sendall(request.encode(header=True, framed=True))

    def receive(self, api, version):
        length = self.reader.read(4)
        assert length, f"{self.socket.getpeername()} has closed the connection instead of answering {api} {version}"
        data = self.reader.read(int.from_bytes(length))
        answer = CLASSES[f"{api}Response"].decode(data, version=version, header=True)
        assert answer.header.correlation_id == self.count
        return unpack(answer, version)

    def ask(self, api, version, body):
        self.send(api, version, body)
        return self.receive(api, version)

    def close(self):
        self.reader.close()
        self.socket.close()
