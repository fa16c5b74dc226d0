//! Finds out which schema the key or value of a record has, in Confluent's wire format.
//!
//! The id of the schema is in the first bytes, or in a record header. This file also reads the varints and
//! the lengths that Avro and Protobuf have in common.

use std::fmt;

use prost_reflect::prost::encoding::decode_varint;

use crate::error::{DecodeError, SchemaError, mismatch};

/// The identity of a schema in its registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// A positive number.
    Number(i32),
    /// A GUID.
    Guid([u8; 16]),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(out, "{number}"),
            Self::Guid(bytes) => write!(out, "{}", apache_avro::Uuid::from_bytes(*bytes)),
        }
    }
}

/// | offset | prefix, or header | only header |
/// |---|---|---|
/// | 0 | byte 0 | byte 1 |
/// | 1 | id, 4 bytes, big-endian | GUID, 16 bytes |
/// | 5 or 17 | for Protobuf, the message indexes | the same |
#[derive(Clone, Copy, Debug)]
pub(crate) struct FramedPayload<'a> {
    pub(crate) id: SchemaId,
    /// The rest of the header. Without a header, the payload begins with the message indexes.
    pub(crate) indexes: Option<&'a [u8]>,
    pub(crate) payload: &'a [u8],
}

impl<'a> FramedPayload<'a> {
    /// Returns `None` if neither argument names a schema.
    pub(crate) fn find(bytes: &'a [u8], header: Option<&'a [u8]>) -> Result<Option<Self>, SchemaError> {
        let Some(header) = header else {
            return Ok(number(bytes).map(|(id, payload)| Self { id, indexes: None, payload }));
        };
        let (id, rest) = guid(header).or_else(|| number(header)).ok_or(SchemaError::Header(header.len()))?;
        Ok(Some(Self { id, indexes: Some(rest), payload: bytes }))
    }
}

/// Registries count from 1. So a small big-endian integer, which is a common key, names no schema.
fn number(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, rest) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((SchemaId::Number(id), rest))
}

fn guid(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
    Some((SchemaId::Guid(*id), rest))
}

pub(crate) fn varint(bytes: &mut &[u8]) -> Result<u64, DecodeError> {
    decode_varint(bytes).map_err(|_| mismatch("a number is cut off or too long"))
}

pub(crate) fn zigzag(bytes: &mut &[u8]) -> Result<i64, DecodeError> {
    varint(bytes).map(|number| (number >> 1).cast_signed() ^ -(number & 1).cast_signed())
}

/// Takes a claimed number of bytes, without allocating them.
pub(crate) fn take<'a>(
    bytes: &mut &'a [u8],
    length: impl TryInto<usize> + fmt::Display + Copy,
) -> Result<&'a [u8], DecodeError> {
    let taken = length.try_into().ok().and_then(|length| bytes.split_off(..length));
    taken.ok_or_else(|| mismatch(format_args!("a value claims {length} bytes, but {} are left", bytes.len())))
}
