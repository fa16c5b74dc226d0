//! Tests of the codec: random messages, malformed bytes, and the frames around them.

mod frames;
mod hostile;
mod sample;

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use tidelog_testkit::sized;

use super::api::ApiKey;
use super::field::Field;
use super::reader::Reader;
use super::writer::Writer;
pub(super) use sample::{Random, Sample};

#[test]
fn every_message_agrees_with_the_crate_kafka_protocol() {
    super::api::compare_all_with_kafka_protocol();
}

/// Encodes random messages, decodes and encodes them with `kafka-protocol`, and decodes them again.
/// Bytes, field names and values must agree.
pub(super) fn compare<Ours, Theirs>(api: ApiKey, header_version: fn(bool) -> i16)
where
    Ours: Field + Sample + Default + Debug + PartialEq,
    Theirs: Encodable + Decodable + HeaderVersion + Debug,
{
    let unset = fields(&Ours::default());
    for version in api.versions() {
        let flexible = api.is_flexible(version);
        assert_eq!(header_version(flexible), Theirs::header_version(version), "{api:?} version {version}");
        for seed in 0..sized(10, 50) {
            let message = Ours::sample(&mut Random(seed), version);
            let case = || format!("{api:?} version {version}: {message:?}");
            let bytes = encoded(&message, flexible, version);

            let mut rest = bytes.clone();
            let theirs =
                Theirs::decode(&mut rest, version).unwrap_or_else(|error| panic!("{error}: {}", case()));
            assert!(rest.is_empty(), "{} bytes left: {}", rest.len(), case());

            let their_fields = fields(&theirs);
            for (field, count) in fields(&message) {
                let found = their_fields.get(&field).copied().unwrap_or_default();
                assert!(found >= count || unset.contains_key(&field), "{field:?}: {}, {theirs:?}", case());
            }

            let mut again = BytesMut::new();
            theirs.encode(&mut again, version).unwrap_or_else(|error| panic!("{error}: {}", case()));
            assert_eq!(again, bytes, "{}", case());

            let mut from = Reader::new(bytes);
            from.flexible = flexible;
            assert_eq!(Ours::read(&mut from, version).as_ref(), Ok(&message));
        }
    }
}

fn encoded<T: Field>(message: &T, flexible: bool, version: i16) -> Bytes {
    let mut to = Writer::new(false);
    to.put(&[0; 4]);
    to.flexible = flexible;
    message.write(&mut to, version);
    to.finish().0.split_off(4).freeze()
}

/// Counts the pairs of field name and value in the debug output. Leaves out the names of types, and
/// `None`.
fn fields(message: &impl Debug) -> BTreeMap<(String, String), usize> {
    let text = format!("{message:?}");
    let mut name = String::new();
    let mut fields = BTreeMap::new();
    for word in text.split(|c: char| "(){}[], ".contains(c)).filter(|word| !word.is_empty()) {
        if let Some(field) = word.strip_suffix(':') {
            field.clone_into(&mut name);
        } else if !word.starts_with(|c: char| c.is_ascii_uppercase()) {
            let uuid = (word.len() == 36).then(|| u128::from_str_radix(&word.replace('-', ""), 16).ok());
            let value = uuid.flatten().map_or_else(|| word.to_owned(), |uuid| uuid.to_string());
            *fields.entry((name.clone(), value)).or_default() += 1;
        }
    }
    fields
}
