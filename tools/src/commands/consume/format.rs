//! The formats of a record: its value, its headers and value, or JSON.

use std::io::{self, Write as _};
use std::sync::Once;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use tidelog_messages::protocol::DecodedPart;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::Partition;
use tidelog_wire::records::{Record, RecordHeader};

use crate::output::{printable, to_json, warn};
use crate::times::rfc3339;

/// What the schemas of a record say.
#[derive(Debug, Default)]
pub(super) struct Decodings {
    pub(super) key: Option<DecodedPart>,
    pub(super) value: Option<DecodedPart>,
}

impl Decodings {
    /// Reports the first value of this process that cannot be decoded. A registry that is down affects all of them.
    pub(super) fn warn_once(&self) {
        static WARNED: Once = Once::new();
        if let Some(DecodedPart::Failed(ErrorText { message, .. })) = &self.value {
            WARNED.call_once(|| {
                warn(&format!("some values are printed raw; --json has each reason. The first: {message}"));
            });
        }
    }

    /// Adds fields to the JSON object at the end of `out`. The JSON is not parsed, so its numbers and its order stay.
    fn add_fields(&self, out: &mut Vec<u8>) -> io::Result<()> {
        out.pop();
        for (part, decoded) in [("key", &self.key), ("value", &self.value)] {
            match decoded {
                Some(DecodedPart::Json { schema, json }) => {
                    write!(out, r#","{part}_schema":{},"{part}_decoded":{json}"#, to_json(schema))?;
                }
                Some(DecodedPart::Failed(ErrorText { message, .. })) => {
                    write!(out, r#","{part}_error":{}"#, to_json(message))?;
                }
                None => {}
            }
        }
        out.write_all(b"}")
    }
}

/// How `consume` prints a record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Values,
    /// `name=value,name=value`, a tab, and the value.
    WithHeaders,
    Json,
}

impl Format {
    pub(super) const fn of(json: bool, headers: bool) -> Self {
        match (json, headers) {
            (true, _) => Self::Json,
            (false, true) => Self::WithHeaders,
            (false, false) => Self::Values,
        }
    }

    /// Appends the line of a record to `out`.
    pub(super) fn write(
        self,
        partition: Partition,
        record: &Record,
        decoded: &Decodings,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let value = match &decoded.value {
            Some(DecodedPart::Json { json, .. }) => json.as_bytes(),
            Some(DecodedPart::Failed(_)) | None => record.value.as_deref().unwrap_or_default(),
        };
        match self {
            Self::Values => out.extend_from_slice(value),
            Self::WithHeaders => {
                let headers: Vec<String> = record.headers.iter().map(header_text).collect();
                out.extend_from_slice(headers.join(",").as_bytes());
                out.push(b'\t');
                out.extend_from_slice(value);
            }
            Self::Json => {
                serde_json::to_writer(&mut *out, &RecordLine { partition, record })?;
                decoded.add_fields(out)?;
            }
        }

        out.push(b'\n');
        Ok(())
    }
}

/// A header without a tab or a newline. One without a value has no `=`.
fn header_text(header: &RecordHeader) -> String {
    let text = |bytes: &[u8]| printable(&String::from_utf8_lossy(bytes));
    let value = header.value.as_deref().map(|value| format!("={}", text(value)));
    format!("{}{}", text(&header.key), value.unwrap_or_default())
}

/// A record as `--json` prints it. Bytes that are not UTF-8 are in base64, in a field with another
/// name.
pub(crate) struct RecordLine<'a> {
    pub(crate) partition: Partition,
    pub(crate) record: &'a Record,
}

impl Serialize for RecordLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Record { offset, timestamp, key, value, headers, .. } = self.record;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("partition", &self.partition)?;
        map.serialize_entry("offset", offset)?;
        map.serialize_entry("timestamp", &rfc3339(*timestamp))?;
        bytes_entry(&mut map, "key", "key_base64", key.as_deref())?;
        bytes_entry(&mut map, "value", "value_base64", value.as_deref())?;
        map.serialize_entry("headers", &headers.iter().map(HeaderLine).collect::<Vec<_>>())?;
        map.end()
    }
}

/// A header. It is an object, because keys can repeat and their order matters.
struct HeaderLine<'a>(&'a RecordHeader);

impl Serialize for HeaderLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        bytes_entry(&mut map, "key", "key_base64", Some(&self.0.key))?;
        bytes_entry(&mut map, "value", "value_base64", self.0.value.as_deref())?;
        map.end()
    }
}

fn bytes_entry<M: serde::ser::SerializeMap>(
    map: &mut M,
    text_name: &'static str,
    base64_name: &'static str,
    bytes: Option<&[u8]>,
) -> Result<(), M::Error> {
    match bytes.map(|bytes| (bytes, str::from_utf8(bytes))) {
        None => map.serialize_entry(text_name, &()),
        Some((_, Ok(text))) => map.serialize_entry(text_name, text),
        Some((bytes, Err(_))) => map.serialize_entry(base64_name, &STANDARD.encode(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidelog_wire::ids::{Offset, TimestampMs};

    use super::*;

    #[test]
    fn a_record_is_one_object_with_text_as_text_and_bytes_as_base64() {
        let header = |value| RecordHeader { key: Bytes::from_static(b"k"), value };
        let record = Record {
            offset: Offset(7),
            timestamp: TimestampMs(0),
            key: Some(Bytes::from_static(b"UA")),
            value: Some(Bytes::from_static(&[0xff])),
            headers: vec![header(None), header(Some(Bytes::from_static(b"v")))],
        };

        let line = RecordLine { partition: Partition(1), record: &record };
        assert_eq!(
            serde_json::to_string(&line).unwrap(),
            "{\"partition\":1,\"offset\":7,\"timestamp\":\"1970-01-01T00:00:00Z\",\"key\":\"UA\",\
             \"value_base64\":\"/w==\",\"headers\":[{\"key\":\"k\",\"value\":null},{\"key\":\"k\",\"value\":\"v\"}]}"
        );
    }
}
