//! The types and the limits of Avro.

use serde_json::{Value, json};

use super::{Reader, varint};
use crate::limits::{DECIMAL_MAX, DEFINITIONS_MAX, DEPTH_MAX, NAME_BYTES_MAX};

fn avro(schema: &Value) -> Reader {
    Reader::of("AVRO", &schema.to_string())
}

fn long(number: usize) -> Vec<u8> {
    varint(2 * number)
}

fn record(name: &str, field: &Value) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "next", "type": field}]})
}

#[test]
fn logical_types_are_readable_also_at_their_ends() {
    for (base, logical, payload, expected) in [
        ("int", "date", long(2_932_896), r#""9999-12-31""#),
        ("int", "time-millis", long(61_000), r#""00:01:01.000""#),
        ("long", "time-micros", vec![1], "-1"),
        ("long", "local-timestamp-micros", vec![1], r#""1969-12-31T23:59:59.999999""#),
        ("long", "timestamp-millis", long(usize::MAX / 2), "9223372036854775807"),
        ("bytes", "big-decimal", vec![6, 2, 0xfb, 6], r#""-0.005""#),
        ("fixed", "duration", vec![1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0], r#""P1M2DT0.003S""#),
    ] {
        let reader = avro(&json!({"type": base, "logicalType": logical, "name": "N", "size": 12}));
        assert_eq!(reader.show(&payload), expected);
    }
}

#[test]
fn a_map_keeps_its_order_in_both_kinds_of_blocks() {
    let reader = avro(&json!({"type": "map", "values": ["null", "int", "string"]}));
    assert_eq!(reader.show(&[1, 6, 2, b'z', 0, 2, 2, b'a', 2, 14, 0]), r#"{"z":null,"a":{"int":7}}"#);
}

#[test]
fn names_and_defaults_that_only_writers_accept_are_readable() {
    let field = json!({"name": "order-id", "type": {"type": "string", "logicalType": "uuid"}, "default": ""});
    let reader = avro(&json!({"type": "record", "name": "Key", "namespace": "my-shop", "fields": [field]}));
    assert_eq!(reader.show(&[0]), r#"{"order-id":""}"#);
}

#[test]
fn a_value_must_use_exactly_its_bytes() {
    let reader = avro(&json!(["null", "string"]));
    reader.refuses(&[2, 2, b'a', b'b'], "E1704", "ends after 3 of 4 bytes");
    reader.refuses(&[2, 6, b'a', b'b'], "E1704", "claims 3 bytes, but 2 are left");
    reader.refuses(&[4], "E1704", "2 choices has the index 2");
}

#[test]
fn a_record_is_limited_in_depth_in_empty_items_and_in_digits() {
    let list = avro(&record("Link", &json!(["null", "Link"])));
    let links = |count: usize| [vec![2; count - 1], vec![0]].concat();
    assert_eq!(list.show(&links(DEPTH_MAX)).matches("next").count(), DEPTH_MAX);
    list.refuses(&links(DEPTH_MAX + 1), "E1705", "levels");

    let nulls = avro(&json!({"type": "array", "items": "null"}));
    assert_eq!(nulls.show(&[long(800), vec![0]].concat()).matches("null").count(), 800);
    nulls.refuses(&[long(900), vec![0]].concat(), "E1705", "bytes of JSON");

    let decimal =
        |scale| avro(&json!({"type": "bytes", "logicalType": "decimal", "precision": 2000, "scale": scale}));
    decimal(0).refuses(&[long(DECIMAL_MAX + 1), vec![1; DECIMAL_MAX + 1]].concat(), "E1705", "decimal");
    decimal(DECIMAL_MAX + 1).refuses(&[2, 1], "E1705", "decimal");
}

#[test]
fn a_schema_is_limited_in_depth_in_names_and_in_definitions() {
    let arrays = |depth| (0..depth).fold(json!("int"), |inner, _| json!({"type": "array", "items": inner}));
    assert_eq!(avro(&arrays(127)).show(&[0]), "[]");
    avro(&arrays(128)).refuses(&[0], "E1703", "recursion limit");
    avro(&record(&"n".repeat(NAME_BYTES_MAX + 1), &json!("int"))).refuses(&[0], "E1703", "bytes in a name");
    let symbols: Vec<_> = (0..DEFINITIONS_MAX / 10).map(|number| format!("s{number}")).collect();
    let inner = json!({"type": "enum", "name": "E", "symbols": symbols});
    let nested = (0..10).fold(inner, |inner, level| record(&format!("R{level}"), &inner));
    avro(&nested).refuses(&[0], "E1703", "definitions");
}
