//! Reads a record as `consume --json` prints it.
//!
//! An unknown or repeated field is an error, and so is a missing value. Otherwise other JSON would become tombstones, and a
//! misspelled field would vanish from the copy. The copy takes the raw bytes, never what a schema has decoded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Error;
use tidelog_client::NewRecord;

use super::Problem;
use crate::output::printable;
use crate::times;

/// Longest reason in an error. The reason may quote the input.
const REASON_CHARS_MAX: usize = 300;

/// A field that may be missing, or else `null`.
type Text = Option<Option<String>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Record {
    partition: Option<u32>,
    timestamp: Option<String>,
    #[serde(deserialize_with = "present")]
    key: Text,
    key_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    value: Text,
    value_base64: Option<String>,
    headers: Vec<Header>,
    #[serde(rename = "offset")]
    _offset: IgnoredAny,
    #[serde(rename = "key_schema")]
    _key_schema: IgnoredAny,
    #[serde(rename = "key_decoded")]
    _key_decoded: IgnoredAny,
    #[serde(rename = "key_error")]
    _key_error: IgnoredAny,
    #[serde(rename = "value_schema")]
    _value_schema: IgnoredAny,
    #[serde(rename = "value_decoded")]
    _value_decoded: IgnoredAny,
    #[serde(rename = "value_error")]
    _value_error: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Header {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    value: Text,
    value_base64: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Text, D::Error> {
    Option::deserialize(field).map(Some)
}

pub(super) fn parse(line: &[u8]) -> Result<NewRecord, Problem> {
    record(line).map_err(|error| {
        let reason: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
        Problem::NotJson { reason: printable(&reason.replace(" at line 1 column ", " at byte ")) }
    })
}

fn record(line: &[u8]) -> Result<NewRecord, Error> {
    // serde also reads a struct from an array.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(Error::custom("expected an object"));
    }

    let record: Record = serde_json::from_slice(line)?;
    if record.value.is_none() && record.value_base64.is_none() {
        return Err(Error::missing_field("value"));
    }

    let time = |text: String| {
        times::from_rfc3339(&text).ok_or_else(|| {
            Error::custom(format!("expected a timestamp such as 2026-12-14T10:00:00Z, found `{text}`"))
        })
    };
    Ok(NewRecord {
        partition: record.partition,
        timestamp: record.timestamp.map(time).transpose()?,
        key: bytes("key", record.key, record.key_base64)?,
        value: bytes("value", record.value, record.value_base64)?,
        headers: record.headers.into_iter().map(header).collect::<Result<_, _>>()?,
    })
}

fn header(header: Header) -> Result<(Bytes, Option<Bytes>), Error> {
    let key = bytes("key", header.key.map(Some), header.key_base64)?;
    let key = key.ok_or_else(|| Error::custom("a header has no `key`"))?;
    Ok((key, bytes("value", header.value, header.value_base64)?))
}

fn bytes(name: &str, text: Text, base64: Option<String>) -> Result<Option<Bytes>, Error> {
    match (text, base64) {
        (text, None) => Ok(text.flatten().map(Bytes::from)),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(Error::custom(format!("`{name}_base64`: {error}"))),
        },
        (Some(_), Some(_)) => Err(Error::custom(format!("it has both `{name}` and `{name}_base64`"))),
    }
}
