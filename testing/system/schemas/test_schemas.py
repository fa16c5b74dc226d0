"""Records with schemas go through a real node, and come back as JSON: the page "Schemas"."""

import base64
import importlib
import json
import ssl
import struct
import sys
import tarfile
import uuid

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.json_format import ParseDict

from system.harness.cluster import configure
from system.harness.kafka import send
from system.harness.network import free_ports
from system.harness.processes import run, until
from system.schemas.registries import TESTDATA, StandIn, lines, registered, text
from system.stores.servers import make_certificate

RECORDS = {record["name"]: record for record in lines("records.jsonl")}
ADA = RECORDS["avro-plain"]["expected"]


def framed(number, payload=b"\x02"):
    return struct.pack(">bi", 0, number) + payload


def fill(cluster, channel, records):
    cluster.create(channel)
    send(cluster.kafka.producer(), records, topic=channel)


def shown(cluster, channel, *options):
    """The JSON of each value, or else the code of its error."""
    records = cluster.records(channel, *options)
    return [record["value_error"][:5] if "value_error" in record else record["value_decoded"] for record in records]


def raw(record):
    return base64.b64decode(record["value_base64"]) if "value_base64" in record else record["value"].encode()


def test_recorded_values_are_shown_and_searched_everywhere(cluster):
    registry, sent = cluster.own(StandIn()), []
    for name, record in RECORDS.items():
        value = bytes.fromhex(record["value_hex"])
        if name == "protobuf-nested-javascript":
            # Its id is from another registry, and collides.
            value = framed(9, value[5:])
        headers = [(name, bytes.fromhex(value)) for name, value in record.get("headers_hex", {}).items()]
        path = f"guids/{uuid.UUID(bytes=headers[0][1][1:17])}" if headers else f"ids/{value[4]}"
        registry.answers[f"/schemas/{path}"] = registered(record["schema"])
        sent.append({"value": value, "headers": headers})
    fill(cluster.start("--schema-registry", registry.url, nodes=1), "all", sent)

    expected = [record["expected"] for record in RECORDS.values()]
    assert shown(cluster, "all") == expected
    assert [raw(record) for record in cluster.records("all")] == [record["value"] for record in sent]
    asked = len(registry.requests)
    assert [json.loads(line) for line in cluster.values("all")] == expected
    assert shown(cluster, "all", "--text", '"amount":"1234.50"') == [RECORDS["avro-logical-types"]["expected"]]
    found = json.loads(cluster.get(0, "/v1/channels/all/records?from=earliest&count=100"))["records"]
    assert [json.loads(record["value_decoded"]["json"]) for record in found] == expected
    page = cluster.get(0, "/console/records?name=all")
    assert "1234.50" in page and "Protobuf shop.Order.Line, schema 9" in page
    assert len(registry.requests) == asked


@pytest.mark.parametrize("kind", ["prefix", "header"])
def test_keys_and_values_of_real_serializers(cluster, kind, monkeypatch):
    [port] = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    cluster.start("--schema-registry", url, nodes=1)
    cluster.own(StandIn(port))
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{TESTDATA}", f"--python_out={cluster.folder}"]
    run(*protoc, "shop.proto", "money.proto")
    monkeypatch.syspath_prepend(cluster.folder)
    monkeypatch.setenv("no_proxy", "*")
    shop, client = importlib.import_module("shop_pb2"), SchemaRegistryClient({"url": url})
    conf = {"schema.id.serializer": header_schema_id_serializer} if kind == "header" else {}

    note = {"text": "Tromsø"}
    cases = [
        ("avro", AvroSerializer(client, text("user.avsc"), conf=conf), ADA, ADA),
        ("json", JSONSerializer(text("note.schema.json"), client, conf=conf), note, note),
    ]
    for name, message in [("first", shop.Order), ("second", shop.Refund), ("nested", shop.Order.Line)]:
        expected = RECORDS[f"protobuf-{name}"]["expected"]
        cases.append((name, ProtobufSerializer(message, client, conf), ParseDict(expected, message()), expected))
    for channel, serializer, value, expected in cases:
        headers, of_keys = [], AvroSerializer(client, '"string"', conf=conf)
        key = of_keys("order-17", SerializationContext(channel, MessageField.KEY, headers))
        value = serializer(value, SerializationContext(channel, MessageField.VALUE, headers))
        assert len(headers) == (2 if kind == "header" else 0)
        fill(cluster, channel, [b"other", {"key": key, "value": value, "headers": headers}])
        assert shown(cluster, channel, "--key", "order-17") == [expected]
    assert shown(cluster, "json", "--text", "Tromsø") == [note]


def test_bad_records_and_a_silent_registry_leave_the_bytes_readable(cluster):
    registry = cluster.own(StandIn())
    registry.answers["/schemas/ids/20"] = {"schema": '"int"'}
    registry.answers["/schemas/ids/21"] = {"schema": " " * 2**20}
    cluster.start("--schema-registry", registry.url, nodes=1)
    bad = [framed(999), framed(21), framed(1), framed(10, b"[" * 65 + b"]" * 65), framed(10, b'{"text":1}')]
    fill(cluster, "bad", bad)
    assert shown(cluster, "bad") == ["E1701", "E1703", "E1704", "E1705", "E1704"]
    assert [raw(record) for record in cluster.records("bad")] == bad

    fill(cluster, "binary-keys", [{"key": framed(1_000 + number), "value": framed(20)} for number in range(200)])
    assert shown(cluster, "binary-keys") == [1] * 200
    # Each scan may fail 16 times, and a slow machine ends a scan after 32 records.
    assert len(registry.requests) < 150

    registry.answers["/schemas/ids/22"] = {"schema": '"long"'}
    fill(cluster, "later", [framed(20), *[framed(22)] * 50])
    registry.awake.clear()
    assert shown(cluster, "later") == [1, *["E1702"] * 50]
    assert registry.requests.count("/schemas/ids/22") == 1
    search = cluster.attempt("consume", "later", "--text", "absent")
    assert search.returncode == 3 and "E1702" in search.stderr, search
    registry.awake.set()
    until("the node asks again", lambda: shown(cluster, "later") == [1] * 51, pause_max=2)


def test_a_leader_without_the_registry_does_not_say_not_found(cluster):
    """Regression: it searched only the bytes, and the search counted as complete."""
    registry = cluster.own(StandIn())
    fill(cluster.start(), "users", [bytes.fromhex(RECORDS["avro-plain"]["value_hex"])])
    cluster.run("cluster", "rebalance", "--pause")

    def search(node):
        # Only the JSON has a quote before a colon.
        return json.loads(cluster.get(node, "/v1/channels/users/records?text=%22:"))

    until("no alarm without any registry", lambda: all(search(node)["complete"] for node in cluster.admin))
    other = min(set(cluster.admin) - set(cluster.leaders("users")))
    configure(cluster.node(other) / "config.toml", {"schemas.registry": registry.url})
    cluster.restart(other)
    until(
        "each node reports the record, or finds it after an election",
        lambda: all("E2198" in str(page["gaps"]) or page["records"] for page in map(search, cluster.admin)),
    )


def test_tls_and_a_password_that_changes_and_stays_secret(cluster):
    folder, tls = cluster.folder, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    make_certificate(folder)
    tls.load_cert_chain(folder / "server.pem", folder / "server.key")
    registry, password = cluster.own(StandIn(tls=tls)), folder / "password"
    registry.login = "reader:sesame-2"
    password.write_text("sesame-1\n")
    keys = {"ca": str(folder / "ca.pem"), "user": "reader", "password_file": str(password)}
    cluster.start("--schema-registry", registry.url, nodes=1, settings={f"schemas.{key}": keys[key] for key in keys})
    fill(cluster, "users", [bytes.fromhex(RECORDS["avro-plain"]["value_hex"])])
    assert "refuses the login" in cluster.records("users")[0]["value_error"]
    password.write_text("sesame-2\n")
    until("the new password", lambda: shown(cluster, "users") == [ADA], pause_max=2)

    cluster.attempt("doctor", "--dir", cluster.dir, "--bundle", folder / "bundle.tar")
    with tarfile.open(folder / "bundle.tar") as bundle:
        content = b"".join(bundle.extractfile(file).read() for file in bundle if file.isfile())
    assert b"password_file" in content and b"sesame" not in content and "sesame" not in cluster.log(0)

    # The node does not trust a registry of another authority.
    make_certificate(folder)
    cluster.restart(0)
    assert "certificate" in cluster.records("users")[0]["value_error"]


def test_a_cluster_setting_moves_the_registry_only_where_the_file_allows_the_password(cluster):
    allowed, stranger, password = cluster.own(StandIn()), cluster.own(StandIn()), cluster.folder / "password"
    allowed.login = "reader:sesame"
    password.write_text("sesame\n")
    cluster.start_alone(
        kafka_listen="127.0.0.1:0", schemas_user="reader", schemas_password_file=password, secrets_addresses=allowed.url
    )
    fill(cluster, "users", [bytes.fromhex(RECORDS["avro-plain"]["value_hex"])])
    change = ["cluster", "config", "set"]

    def found():
        # Only the JSON has a quote before a colon.
        return json.loads(cluster.get(0, "/v1/channels/users/records?text=%22:"))["records"]

    cluster.refuses("E2812", *change, f"schemas.registry={stranger.url}")
    cluster.refuses("status 401", *change, f"schemas.registry={allowed.url}", "schemas.user=other")
    assert not stranger.requests and not found()
    cluster.run(*change, f"schemas.registry={allowed.url}")
    assert found()
    cluster.run("cluster", "config", "revert")
    assert not found()
