//! Records that are JSON, and match their schema or do not.

use super::*;

/// Regression: every record that was JSON counted as a value of its schema.
#[test]
fn a_mismatch_names_its_place_and_its_rule() {
    let schema = json!({
        "type": "object", "required": ["id"], "additionalProperties": false,
        "properties": {
            "id": {"type": "integer", "allOf": [{"minimum": 1}, {"maximum": 9}]},
            "state": {"oneOf": [{"type": ["null"]}, {"enum": ["paid", 2]}, {"const": true}]},
            "parts": {"items": {"$ref": "#"}},
        },
    });

    let reader = Reader::of("JSON", &schema.to_string());
    let valid = r#"{"id":1.0,"state":2.0,"parts":[{"id":9,"state":null},{"id":2,"state":true}]}"#;
    assert_eq!(reader.show(valid.as_bytes()), valid);
    for (record, reason) in [
        ("[]", r#"`$` breaks the rule `type`: "object""#),
        ("{}", r#"`required`: "id""#),
        (r#"{"id":0}"#, "`minimum`: 1"),
        (r#"{"id":10}"#, "`maximum`: 9"),
        (r#"{"id":1,"other":1}"#, "`$.other` is not allowed"),
        (r#"{"id":1,"state":"lost"}"#, "`oneOf`"),
        (r#"{"id":1,"parts":[{"id":1.5}]}"#, "`$.parts.0.id` breaks the rule `type`"),
    ] {
        reader.refuses(record.as_bytes(), "E1704", reason);
    }
}

#[test]
fn what_the_check_skips_refuses_no_valid_record() {
    for (schema, record) in [
        (json!({"patternProperties": {"a": {}}, "additionalProperties": false}), r#"{"a":1}"#),
        (json!({"prefixItems": [{}], "items": false}), "[1]"),
        (json!({"oneOf": [{"pattern": "a"}, {"pattern": "b"}], "not": {"pattern": "c"}}), r#""a""#),
        (json!({"$ref": "other.json", "type": "string"}), "1"),
        (json!({"type": "array", "items": {"$id": "inner", "items": {"$ref": "#"}}}), "[[1]]"),
    ] {
        assert_eq!(Reader::of("JSON", &schema.to_string()).show(record.as_bytes()), record);
    }
}

#[test]
fn the_check_ends_when_its_work_is_used_up() {
    let rules = |count| json!({"allOf": vec![json!({}); count], "type": "string"}).to_string();
    Reader::of("JSON", &rules(1_000)).refuses(b"1", "E1704", "`type`");
    assert_eq!(Reader::of("JSON", &rules(5_000)).show(b"1"), "1");
}
