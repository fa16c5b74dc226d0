//! A registry in memory, and the records that real serializers have written.

mod avro;
mod cache;
mod json_schema;
mod protobuf;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use prost_reflect::prost::encoding::encode_varint;
use serde_json::{Value, json};

use crate::limits::DEPTH_MAX;
use crate::{Answer, Cache, DecodedJson, Lookups, Registry, SchemaError};

#[derive(Default)]
struct State {
    answers: BTreeMap<String, Answer>,
    requests: usize,
    now: Duration,
    latency: Duration,
}

impl Registry for Arc<Mutex<State>> {
    async fn get(&self, path: &str, within: Duration) -> Result<Answer, String> {
        let state = &mut *self.lock().unwrap();
        state.requests += 1;
        state.now += state.latency.min(within);
        let answer = state.answers.get(path).cloned().unwrap_or(Answer { status: 404, body: Vec::new() });
        if state.latency > within { Err("timed out".to_owned()) } else { Ok(answer) }
    }

    fn now(&self) -> Duration {
        self.lock().unwrap().now
    }
}

struct Reader {
    registry: Arc<Mutex<State>>,
    cache: Cache<Arc<Mutex<State>>>,
}

impl Reader {
    /// `text` gets the id 1.
    fn of(format: &str, text: &str) -> Self {
        let registry = Arc::default();
        let reader = Self { cache: Cache::new(Arc::clone(&registry)), registry };
        reader.serve("/schemas/ids/1", &json!({"schemaType": format, "schema": text}));
        reader
    }

    fn registry(&self) -> MutexGuard<'_, State> {
        self.registry.lock().unwrap()
    }

    fn serve(&self, path: &str, body: &Value) {
        self.registry()
            .answers
            .insert(path.to_owned(), Answer { status: 200, body: body.to_string().into() });
    }

    fn decode(
        &self,
        bytes: &[u8],
        header: Option<&[u8]>,
        page: &mut Lookups,
    ) -> Result<Option<DecodedJson>, SchemaError> {
        let polled =
            pin!(self.cache.decode(bytes, header, page)).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(decoded) = polled else { panic!("this registry never waits") };
        decoded
    }

    /// The JSON, or the message of the error.
    fn show_in(&self, page: &mut Lookups, id: usize, payload: &[u8]) -> String {
        let bytes = [&[0][..], &u32::try_from(id).unwrap().to_be_bytes(), payload].concat();
        self.decode(&bytes, None, page)
            .map_or_else(|error| error.to_string(), |decoded| decoded.unwrap().json)
    }

    fn show(&self, payload: &[u8]) -> String {
        self.show_in(&mut Lookups::default(), 1, payload)
    }

    #[track_caller]
    fn refuses(&self, payload: &[u8], code: &str, reason: &str) {
        let shown = self.show(payload);
        assert!(shown.starts_with(code) && shown.contains(reason), "{shown:.500}");
    }
}

fn varint(number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number.try_into().unwrap(), &mut bytes);
    bytes
}

fn hex(text: &Value) -> Option<Vec<u8>> {
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    Some(text.as_str()?.as_bytes().chunks(2).map(byte).collect())
}

#[expect(clippy::disallowed_methods, reason = "the records name their files")]
fn testdata(name: &str) -> String {
    std::fs::read_to_string(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn lines(name: &str) -> Vec<Value> {
    testdata(name).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A reader for each text of the record's schema: that of its file, and the one that Karapace has returned.
fn readers_of(record: &Value) -> Vec<Reader> {
    let file = record["schema"].as_str().unwrap();
    let recorded = lines("registry.jsonl");
    let answer = |path: &str| recorded.iter().find(|line| line["get"] == path).unwrap()["body"].clone();
    let of_karapace = [("user.avsc", 1), ("invoice.avsc", 5), ("shop.proto", 9), ("note.schema.json", 10)];
    let of_karapace = of_karapace.iter().find(|(name, _)| *name == file);
    let of_karapace = of_karapace.map(|(_, id)| answer(&format!("/schemas/ids/{id}")));
    let mut of_file =
        of_karapace.clone().unwrap_or(json!({"schemaType": file.contains(".proto").then_some("PROTOBUF")}));

    of_file["schema"] = testdata(file).into();
    let path = match hex(&record["headers_hex"]["__value_schema_id"]) {
        Some(header) => format!("/schemas/guids/{}", apache_avro::Uuid::from_slice(&header[1..17]).unwrap()),
        None => format!("/schemas/ids/{}", hex(&record["value_hex"]).unwrap()[4]),
    };
    let reader = |body| {
        let reader = Reader::of("JSON", "{}");
        reader.serve("/subjects/avro-plain-value/versions/1", &answer("/schemas/ids/1"));
        reader.serve("/subjects/money.proto/versions/1", &answer("/subjects/money.proto/versions/1"));
        reader.serve(&path, &body);
        reader
    };
    of_karapace.into_iter().chain([of_file]).map(reader).collect()
}

#[test]
fn the_records_of_real_serializers_have_the_values_that_their_writers_got() {
    let records = lines("records.jsonl");
    assert_eq!(records.len(), 17);
    for record in records {
        let bytes = hex(&record["value_hex"]).unwrap();
        let header = hex(&record["headers_hex"]["__value_schema_id"]);
        for reader in readers_of(&record) {
            let decoded = reader.decode(&bytes, header.as_deref(), &mut Lookups::default());
            let decoded = decoded.unwrap_or_else(|error| panic!("{}: {error}", record["name"])).unwrap();
            assert_eq!(serde_json::from_str::<Value>(&decoded.json).unwrap(), record["expected"]);
            if let Some(message) = record["message"].as_str() {
                assert!(decoded.schema.starts_with(&format!("Protobuf {message}, schema ")), "{decoded:?}");
            }
        }
    }
}

#[test]
fn a_damaged_record_gives_valid_json_or_an_error() {
    for record in lines("records.jsonl") {
        let bytes = hex(&record["value_hex"]).unwrap();
        let header = hex(&record["headers_hex"]["__value_schema_id"]);
        let reader = readers_of(&record).remove(0);
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped[..], &flipped[..=bit / 8]] {
                if let Ok(Some(decoded)) = reader.decode(damaged, header.as_deref(), &mut Lookups::default())
                {
                    serde_json::from_str::<Value>(&decoded.json).unwrap();
                }
            }
        }
    }
}

#[test]
fn text_and_small_integers_name_no_schema_and_a_header_must_be_valid() {
    let reader = Reader::of("JSON", "{}");
    let page = &mut Lookups::default();
    for bytes in [&b""[..], b"some text", &7_u32.to_be_bytes(), &7_u64.to_be_bytes(), &[0, 200, 0, 0, 1]] {
        assert_eq!(reader.decode(bytes, None, page), Ok(None));
    }
    assert_eq!(reader.decode(b"7", Some(&[1, 2, 3]), page), Err(SchemaError::Header(3)));
    assert_eq!(reader.registry().requests, 0);
    assert_eq!(reader.decode(b"7", Some(&[0, 0, 0, 0, 1]), page).unwrap().unwrap().schema, "JSON, schema 1");
}

#[test]
fn json_keeps_its_order_and_digits_and_loses_spaces_and_escapes() {
    let reader = Reader::of("JSON", "{}");
    let written = br#" {"z": [1.50, 123456789012345678901234567890, {}, "] \""], "a": "Troms\u00f8"} "#;
    assert_eq!(reader.show(written), r#"{"z":[1.50,123456789012345678901234567890,{},"] \""],"a":"Tromsø"}"#);
    reader.refuses(b"{} {}", "E1704", "trailing characters");
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(reader.show(nested(DEPTH_MAX).as_bytes()), nested(DEPTH_MAX));
    reader.refuses(nested(DEPTH_MAX + 1).as_bytes(), "E1705", "levels");
}
