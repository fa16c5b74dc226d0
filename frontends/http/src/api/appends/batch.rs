//! The JSON of a batch. It also takes the records that a read returns, unless they are clipped.
//!
//! A text without escapes stays in the body until it is copied into its record batch. The parser stops at the first
//! item that a list may not have, so that tiny items cannot take much memory.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tidelog_broker::{APPENDED_RECORDS_MAX, NewRecord};
use tidelog_wire::ids::{Offset, Partition, TimestampMs};

/// Most characters that an error repeats of the parser's message, which may quote the body.
const SHOWN_MAX: usize = 300;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchBody<'a> {
    #[serde(borrow, deserialize_with = "limited")]
    #[schemars(length(min = 1, max = APPENDED_RECORDS_MAX))]
    records: Vec<Record<'a>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["value"]))]
struct Record<'a> {
    /// Default: by the key, as Kafka's clients do it. The records without a key share one partition.
    partition: Option<Partition>,
    /// In ms since 1970. Default: now.
    time: Option<TimestampMs>,
    #[serde(borrow)]
    key: Option<Data<'a>>,
    /// `None` is a tombstone.
    #[serde(borrow, deserialize_with = "Option::deserialize")]
    value: Option<Data<'a>>,
    #[serde(borrow, default, deserialize_with = "limited")]
    #[schemars(length(max = APPENDED_RECORDS_MAX))]
    headers: Vec<Header<'a>>,
    /// If present, it must be the number of the headers.
    header_count: Option<usize>,
    /// Ignored.
    #[serde(rename = "offset")]
    _offset: Option<Offset>,
    /// Ignored.
    #[serde(rename = "key_decoded")]
    #[schemars(with = "Option<Value>")]
    _key_decoded: Option<IgnoredAny>,
    /// Ignored.
    #[serde(rename = "value_decoded")]
    #[schemars(with = "Option<Value>")]
    _value_decoded: Option<IgnoredAny>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Header<'a> {
    #[serde(borrow)]
    name: Data<'a>,
    #[serde(borrow)]
    value: Option<Data<'a>>,
}

/// A string, or an [`EncodedBytes`].
struct Data<'a>(Cow<'a, [u8]>);

/// Any bytes.
#[derive(Deserialize, JsonSchema)]
#[serde(rename = "Encoded", deny_unknown_fields)]
struct EncodedBytes<'a> {
    #[serde(borrow)]
    base64: Cow<'a, str>,
    /// If present, it must be the same bytes.
    text: Option<String>,
    /// If present, it must be their number.
    length: Option<usize>,
    /// If present, it must be true.
    whole: Option<bool>,
}

/// The records of a body, or what is wrong with it.
pub(super) fn parse(body: &[u8]) -> Result<Vec<NewRecord<'_>>, String> {
    let BatchBody { records } = serde_json::from_slice(body).map_err(|error| {
        format!("its body is not a batch: {}", error.to_string().chars().take(SHOWN_MAX).collect::<String>())
    })?;
    let mut parsed = Vec::with_capacity(records.len());
    for Record { partition, time, key, value, headers, header_count, .. } in records {
        if let Some(count) = header_count.filter(|count| *count != headers.len()) {
            return Err(format!(
                "record {} has {} headers, but its `header_count` is {count}",
                parsed.len(),
                headers.len()
            ));
        }

        let headers =
            headers.into_iter().map(|Header { name, value }| (name.0, value.map(|value| value.0))).collect();
        parsed.push(NewRecord {
            partition,
            time,
            key: key.map(|key| key.0),
            value: value.map(|value| value.0),
            headers,
        });
    }
    Ok(parsed)
}

fn limited<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    from.deserialize_seq(ListVisitor(PhantomData))
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "an array of at most {APPENDED_RECORDS_MAX} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = from.next_element()? {
            if items.len() == APPENDED_RECORDS_MAX {
                return Err(Error::invalid_length(items.len() + 1, &self));
            }
            items.push(item);
        }
        Ok(items)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Data<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(from.deserialize_any(DataVisitor)?))
    }
}

struct DataVisitor;

impl<'de> Visitor<'de> for DataVisitor {
    type Value = Cow<'de, [u8]>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a string, or an object with `base64`")
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(text.as_bytes().into())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(text.as_bytes().to_vec().into())
    }

    fn visit_map<A: MapAccess<'de>>(self, from: A) -> Result<Self::Value, A::Error> {
        let EncodedBytes { base64, text, length, whole } =
            EncodedBytes::deserialize(MapAccessDeserializer::new(from)).map_err(|error| {
                A::Error::custom(format_args!(
                    "an object stands for bytes, so send JSON as a string: {error}"
                ))
            })?;

        let bytes = STANDARD
            .decode(&*base64)
            .map_err(|error| A::Error::custom(format_args!("invalid base64: {error}")))?;
        let agrees = length.is_none_or(|length| length == bytes.len())
            && text.is_none_or(|text| text.as_bytes() == bytes);
        if whole == Some(false) || !agrees {
            return Err(Error::custom("`base64` is clipped, or differs from `text` or `length`"));
        }
        Ok(bytes.into())
    }
}

impl JsonSchema for Data<'_> {
    fn schema_name() -> Cow<'static, str> {
        "Data".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "type": "string" }, generator.subschema_for::<EncodedBytes<'_>>()] })
    }
}
