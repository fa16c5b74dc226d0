//! The message indexes, the types and the limits of Protobuf.

use super::{Reader, varint};
use crate::limits::{CANDIDATES_MAX, DEPTH_MAX, LINE_BYTES_MAX, NAME_BYTES_MAX};

fn proto(text: &str) -> Reader {
    Reader::of("PROTOBUF", &format!("syntax = 'proto3';\n{text}"))
}

fn field(number: usize, content: &[u8]) -> Vec<u8> {
    [&varint(8 * number + 2), &varint(content.len()), content].concat()
}

/// With the indexes of the first message.
fn first(message: &[u8]) -> Vec<u8> {
    [&[0], message].concat()
}

#[test]
fn an_index_that_writers_use_for_two_types_is_never_guessed() {
    let reader = proto(
        "message Order {
           map<string, string> labels = 1;
           message Credit { int32 credit = 1; }
           message Debit { int32 debit = 1; bool urgent = 2; }
         }",
    );

    assert_eq!(reader.show(&[4, 0, 0, 8, 5]), r#"{"credit":5}"#);
    assert_eq!(reader.show(&[4, 0, 4, 8, 5]), r#"{"debit":5}"#);
    reader.refuses(&[4, 0, 2, 8, 5], "E1706", "both Order.Credit and Order.Debit");
    assert_eq!(reader.show(&[4, 0, 2, 8, 5, 16, 1]), r#"{"debit":5,"urgent":true}"#);
    reader.refuses(&[4, 0, 6, 8, 5], "E1704", "name no message");
}

#[test]
fn a_record_without_indexes_must_fit_only_one_message() {
    let reader = proto("message A { int32 a = 1; } message B { int32 b = 1; int32 c = 2; }");
    reader.refuses(&[8, 5], "E1706", "both A and B");
    assert_eq!(reader.show(&[16, 5]), r#"{"c":5}"#);
    let many: String = (0..=CANDIDATES_MAX).map(|number| format!("message M{number} {{}}")).collect();
    proto(&many).refuses(&[8, 5], "E1705", "attempts");
}

#[test]
fn no_field_and_no_entry_is_hidden() {
    let reader = proto("message A { A inner = 1; map<int32, bool> is_open = 2; }");
    reader.refuses(&first(&field(1, &[24, 1])), "E1704", "A has no field 3");
    reader.refuses(&first(&[12, 24, 1]), "E1704", "");
    let map = |one, other| first(&[field(2, &[8, one, 16, 1]), field(2, &[8, other])].concat());
    assert_eq!(reader.show(&map(9, 3)), r#"{"is_open":{"9":true,"3":false}}"#);
    assert_eq!(reader.show(&map(9, 9)), r#"{"is_open":[{"key":9,"value":true},{"key":9}]}"#);
}

#[test]
fn options_common_imports_and_proto2_need_no_references() {
    let reader = Reader::of(
        "PROTOBUF",
        "import 'confluent/meta.proto'; import 'google/type/date.proto'; import 'google/protobuf/struct.proto';
         message A {
           optional google.type.Date day = 1 [(confluent.field_meta) = { doc: 'x' }];
           repeated E states = 2 [packed = true];
           optional group Old = 3 { optional int32 n = 1 [default = 4]; }
           optional google.protobuf.Struct free = 4;
           extensions 10 to 12;
         }
         extend A { optional bool extra = 10; }
         enum E { option allow_alias = true; ON = 0; UP = 0; }",
    );
    let free = field(4, &field(1, &[field(1, b"k"), field(2, &[32, 1])].concat()));
    assert_eq!(
        reader
            .show(&first(&[field(1, &[16, 3]), field(2, &[0, 7]), vec![27, 8, 4, 28, 80, 1], free].concat())),
        r#"{"day":{"month":3},"states":["ON",7],"old":{"n":4},"free":{"k":true},"[extra]":true}"#
    );
}

#[test]
fn a_record_is_limited_in_depth_and_memory_also_inside_of_any() {
    let reader = proto(
        "import 'google/protobuf/any.proto';
         message A { A inner = 1; google.protobuf.Any any = 2; repeated A list = 3; }",
    );
    let nested = |depth| (1..depth).fold(Vec::new(), |inner, _| field(1, &inner));
    assert_eq!(reader.show(&first(&nested(DEPTH_MAX))).matches('{').count(), DEPTH_MAX);
    reader.refuses(&first(&nested(DEPTH_MAX + 1)), "E1705", "levels");

    let any = |url: &[u8], content: &[u8]| field(2, &[field(1, url), field(2, content)].concat());
    assert_eq!(reader.show(&first(&any(b"x/A", &nested(2)))), r#"{"any":{"@type":"x/A","inner":{}}}"#);
    assert_eq!(reader.show(&first(&any(b"x/B", b"abc"))), r#"{"any":{"@type":"x/B","value":"YWJj"}}"#);
    let packed = (1..DEPTH_MAX).fold(nested(DEPTH_MAX), |inner, _| any(b"x/A", &inner));
    reader.refuses(&first(&packed), "E1705", "levels");
    reader.refuses(&first(&field(3, &[]).repeat(33_000)), "E1705", "bytes of memory");
}

#[test]
fn a_schema_is_limited_in_depth_in_names_and_in_lines() {
    let nested = |depth| proto(&("message M {".repeat(depth) + &"}".repeat(depth)));
    assert_eq!(nested(31).show(&[0]), "{}");
    nested(32).refuses(&[0], "E1703", "recursion limit");
    proto(&format!("message {} {{}}", "M".repeat(NAME_BYTES_MAX + 1))).refuses(
        &[0],
        "E1703",
        "bytes in a name",
    );
    proto("message A { extensions 1, /* ; */ 2 [a = 1]; }").refuses(&[0], "E1703", "share options");
    assert_eq!(proto("// it's\noption a = 'b\\'//'; message /* ' */ A {} // end").show(&[0]), "{}");
    proto(&" ".repeat(LINE_BYTES_MAX + 1)).refuses(&[0], "E1703", "bytes in a line");
    proto("import 'other.proto'; message A { Other other = 1; }").refuses(&[0], "E1703", "Other");
}
