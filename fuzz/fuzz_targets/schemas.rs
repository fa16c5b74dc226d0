//! Decodes arbitrary bytes with the schemas of `broker/schemas/testdata`, and with an arbitrary schema.
//!
//! The input is a record. It may begin with the text of a schema, up to the record's byte 0. The result must be
//! valid JSON on one line, or a short error.
#![no_main]

use std::pin::pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use serde_json::json;
use tidelog_schemas::{Answer, Cache, Lookups, Registry};

const SCHEMAS: [&str; 5] = [
    include_str!("../../broker/schemas/testdata/payment.avsc"),
    include_str!("../../broker/schemas/testdata/change.avsc"),
    r#"{"type": "record", "name": "T", "fields": [{"name": "t", "type": {"type": "array", "items": ["null", "T"]}}]}"#,
    "import 'google/protobuf/any.proto'; import 'google/protobuf/struct.proto';
     message A {
       map<int32, A> map = 1; repeated sint64 list = 2; optional google.protobuf.Any any = 3;
       optional google.protobuf.Value value = 4; repeated group G = 5 { optional A a = 1; optional float f = 2; }
     }",
    r##" {"properties": {"text": {"type": "string"}}, "items": {"anyOf": [{"enum": [1]}, {"$ref": "#"}]}}"##,
];

/// Has this text for every id. That of a JSON Schema begins with a space.
struct OneSchema(String);

impl Registry for OneSchema {
    async fn get(&self, _: &str, _: Duration) -> Result<Answer, String> {
        let format = match self.0.chars().next() {
            None | Some(' ') => "JSON",
            Some('{' | '[' | '"') => "AVRO",
            Some(_) => "PROTOBUF",
        };
        Ok(Answer { status: 200, body: json!({"schemaType": format, "schema": self.0}).to_string().into() })
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

static CACHES: LazyLock<[Cache<OneSchema>; 5]> =
    LazyLock::new(|| SCHEMAS.map(|text| Cache::new(OneSchema(text.to_owned()))));

fn decode(cache: &Cache<OneSchema>, record: &[u8]) {
    let lookups = &mut Lookups::default();
    match pin!(cache.decode(record, None, lookups)).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(Some(decoded))) => {
            serde_json::from_str::<serde::de::IgnoredAny>(&decoded.json).expect("the result is JSON");
            assert!(!decoded.json.contains('\n'));
        }
        Poll::Ready(Ok(None)) => {}
        Poll::Ready(Err(error)) => assert!(error.to_string().len() < 1024),
        Poll::Pending => unreachable!("this registry never waits"),
    }
}

fuzz_target!(|input: &[u8]| {
    let (text, record) = input.split_at(input.iter().position(|byte| *byte == 0).unwrap_or(0));
    if text.is_empty() {
        CACHES.iter().for_each(|cache| decode(cache, record));
    } else {
        decode(&Cache::new(OneSchema(String::from_utf8_lossy(text).into_owned())), record);
    }
});
