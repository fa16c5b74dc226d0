//! Decodes one Protobuf message of a known type to the standard JSON, with the field names of the schema.
//!
//! The library alone is not enough. Its JSON hides unknown fields, has maps in a random order, and fails for
//! an `Any` of an unknown type. A hostile message could also take too much memory. So there are three steps:
//!
//! 1. `check` walks the bytes without allocating. It refuses unknown fields, and a message that is too deep
//!    or would need too much memory.
//! 2. The library decodes the bytes.
//! 3. `Writer` writes the JSON. The library writes only the well-known types other than `Any`.

use std::collections::BTreeSet;

use prost_reflect::prost::encoding::{WireType, decode_key};
use prost_reflect::prost_types::Any;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value,
};

use super::compile::WELL_KNOWN;
use super::map_entry;
use crate::error::{DecodeError, mismatch};
use crate::framing::{take, varint};
use crate::json::{Json, TOO_DEEP, WriteResult};
use crate::limits::{DEPTH_MAX, MESSAGE_MEMORY_BYTES_MAX};

/// Estimated memory of a decoded value, and that of a message without its values.
const VALUE_BYTES: usize = 128;
const MESSAGE_BYTES: usize = 1024;

pub(super) fn decode(of: &MessageDescriptor, payload: &[u8]) -> Result<String, DecodeError> {
    let mut writer = Writer { json: Json::for_payload(payload), memory_bytes: 0 };
    let message = writer.read(of, payload)?;
    writer.message(&message)?;
    writer.json.finish()
}

struct Writer {
    json: Json,
    /// Estimated memory of the message, and of the messages in its fields of the type `Any`.
    memory_bytes: usize,
}

impl Writer {
    fn read(&mut self, of: &MessageDescriptor, bytes: &[u8]) -> Result<DynamicMessage, DecodeError> {
        // The content of an `Any` is copied twice.
        self.reserve(bytes.len().saturating_mul(2))?;
        self.check(of, &mut { bytes }, 1)?;
        DynamicMessage::decode(of.clone(), bytes).map_err(mismatch)
    }

    fn reserve(&mut self, bytes: usize) -> WriteResult {
        self.memory_bytes = self.memory_bytes.saturating_add(bytes);
        if self.memory_bytes > MESSAGE_MEMORY_BYTES_MAX {
            return Err(DecodeError::Limit(MESSAGE_MEMORY_BYTES_MAX, "bytes of memory"));
        }
        Ok(())
    }

    /// Stops at the end of the bytes, or at the end marker of a Protobuf group. The library stops at a
    /// misplaced end marker, too.
    fn check(&mut self, of: &MessageDescriptor, rest: &mut &[u8], depth: usize) -> WriteResult {
        if depth > DEPTH_MAX {
            return Err(TOO_DEEP);
        }

        self.reserve(MESSAGE_BYTES)?;
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(rest).map_err(mismatch)?;
            if wire_type == WireType::EndGroup {
                break;
            }

            let field = of.get_field(number);
            // The library visits all fields of a `oneof`, and all extensions. Counting them bounds its time.
            let oneof = field.as_ref().and_then(FieldDescriptor::containing_oneof);
            self.reserve(oneof.map_or(0, |oneof| oneof.fields().len()) + of.extensions().len())?;

            let kind = field.map(|field| field.kind());
            let kind = kind.or_else(|| of.get_extension(number).map(|field| field.kind()));
            let kind =
                kind.ok_or_else(|| mismatch(format_args!("{} has no field {number}", of.full_name())))?;
            match (kind.as_message(), wire_type) {
                (Some(inner), WireType::StartGroup) => self.check(inner, rest, depth + 1)?,
                (Some(inner), WireType::LengthDelimited) => {
                    self.check(inner, &mut delimited(rest)?, depth + 1)?;
                }
                (None, _) if wire_type == kind.wire_type() => self.skip(wire_type, rest)?,
                (None, WireType::LengthDelimited) => {
                    let mut packed = delimited(rest)?;
                    while !packed.is_empty() {
                        self.skip(kind.wire_type(), &mut packed)?;
                    }
                }
                _ => {
                    return Err(mismatch(format_args!(
                        "field {number} of {} has another type",
                        of.full_name()
                    )));
                }
            }
        }
        Ok(())
    }

    fn skip(&mut self, wire_type: WireType, rest: &mut &[u8]) -> WriteResult {
        self.reserve(VALUE_BYTES)?;
        match wire_type {
            WireType::Varint => varint(rest).map(drop),
            WireType::ThirtyTwoBit => take(rest, 4_usize).map(drop),
            WireType::SixtyFourBit => take(rest, 8_usize).map(drop),
            WireType::LengthDelimited => delimited(rest).map(drop),
            WireType::StartGroup | WireType::EndGroup => Err(mismatch("a group is no single value")),
        }
    }

    fn message(&mut self, message: &DynamicMessage) -> WriteResult {
        let of = message.descriptor();
        match (is_well_known(&of), of.name()) {
            (true, "Any") => self.json.open(b'{').and_then(|()| self.any(message))?,
            (true, _) => return self.json.value(message),
            (false, _) => self.json.open(b'{').and_then(|()| self.fields(message))?,
        }
        self.json.close(b'}')
    }

    /// The content stays bytes if the schema lacks its type.
    fn any(&mut self, message: &DynamicMessage) -> WriteResult {
        let any: Any = message.transcode_to().map_err(mismatch)?;
        self.json.key("@type")?;
        self.json.value(any.type_url.as_str())?;

        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let Some(of) = message.descriptor().parent_pool().get_message_by_name(name) else {
            return self.json.key("value").and_then(|()| self.json.base64(&any.value));
        };
        let content = self.read(&of, &any.value)?;
        if is_well_known(&of) {
            return self.json.key("value").and_then(|()| self.message(&content));
        }
        self.fields(&content)
    }

    fn fields(&mut self, message: &DynamicMessage) -> WriteResult {
        for (field, value) in message.fields() {
            self.json.key(field.name())?;
            let Some((of, entries)) = as_map(&field, value) else {
                self.value(value, &field.kind())?;
                continue;
            };
            self.json.open(b'{')?;
            for (key, entry) in entries {
                self.json.key(&key)?;
                self.value(&entry.get_field(&of), &of.kind())?;
            }
            self.json.close(b'}')?;
        }
        for (field, value) in message.extensions() {
            self.json.key(field.json_name())?;
            self.value(value, &field.kind())?;
        }
        Ok(())
    }

    fn value(&mut self, value: &Value, kind: &Kind) -> WriteResult {
        match value {
            Value::Bool(value) => self.json.value(value),
            Value::I32(number) => self.json.value(number),
            Value::U32(number) => self.json.value(number),
            Value::I64(number) => self.json.value(format_args!("{number}")),
            Value::U64(number) => self.json.value(format_args!("{number}")),
            Value::F32(number) => self.json.float(*number),
            Value::F64(number) => self.json.float(*number),
            Value::String(text) => self.json.value(text),
            Value::Bytes(bytes) => self.json.base64(bytes),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|of| of.get_value(*number)) {
                Some(symbol) if symbol.full_name() == "google.protobuf.NULL_VALUE" => self.json.value(()),
                Some(symbol) => self.json.value(symbol.name()),
                None => self.json.value(number),
            },
            Value::Message(message) => self.message(message),
            Value::List(items) => {
                self.json.open(b'[')?;
                for item in items {
                    self.value(item, kind)?;
                }
                self.json.close(b']')
            }
            // Only `Struct` has the option `map_entry`, and the library writes that type.
            Value::Map(_) => Err(mismatch("a field has the entry type of google.protobuf.Struct")),
        }
    }
}

/// A schema can declare any name, but cannot replace these files.
fn is_well_known(of: &MessageDescriptor) -> bool {
    WELL_KNOWN.contains(&of.parent_file().name())
}

fn delimited<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    varint(rest).and_then(|length| take(rest, length))
}

/// The entries of a map with their keys.
type Entries<'a> = Vec<(String, &'a DynamicMessage)>;

/// Also returns the field with the value of an entry. If a key repeats, the entries stay a list, which hides none.
fn as_map<'a>(field: &FieldDescriptor, value: &'a Value) -> Option<(FieldDescriptor, Entries<'a>)> {
    let of = map_entry(field)?.get_field(2)?;
    let mut keys = BTreeSet::new();
    let entries = value.as_list()?.iter().map(|entry| {
        let entry = entry.as_message()?;
        let key = match entry.get_field_by_number(1)?.into_owned().into_map_key()? {
            MapKey::Bool(key) => key.to_string(),
            MapKey::I32(key) => key.to_string(),
            MapKey::I64(key) => key.to_string(),
            MapKey::U32(key) => key.to_string(),
            MapKey::U64(key) => key.to_string(),
            MapKey::String(key) => key,
        };
        keys.insert(key.clone()).then_some((key, entry))
    });
    Some((of, entries.collect::<Option<_>>()?))
}
