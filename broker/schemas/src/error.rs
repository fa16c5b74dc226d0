//! The reasons why the key or value of a record cannot be shown as JSON.
//!
//! Its raw bytes stay readable in every case.

use std::fmt::Display;

use tidelog_wire::codes::Coded;

use crate::framing::SchemaId;

/// Most bytes of a reason, which can quote a schema.
const REASON_BYTES_MAX: usize = 400;

/// Why a key or a value that names a schema was not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub enum SchemaError {
    /// The registry does not have the schema.
    #[error(
        "E1701 the registry has no schema {0}; the bytes may have no schema at all, otherwise check that \
         `schemas.registry` is the registry of the producer"
    )]
    Unknown(SchemaId),
    /// Whether the registry has the schema is unknown.
    #[error(
        "E1702 cannot get schema {0} from the registry: {1}; check the registry, and the keys `schemas.*`"
    )]
    Unavailable(SchemaId, String),
    /// The schema is invalid, or exceeds a limit.
    #[error(
        "E1703 cannot use schema {0}: {1}; check it in the registry, or decode the raw bytes in a client"
    )]
    Unusable(SchemaId, String),
    /// The bytes are no value of the schema.
    #[error(
        "E1704 the bytes do not match schema {0}: {1}; check that `schemas.registry` is the registry of the producer"
    )]
    Mismatch(SchemaId, String),
    /// The value exceeds a limit.
    #[error("E1705 a value of schema {0} needs more than {1} {2}; decode the raw bytes in a client")]
    Limit(SchemaId, usize, &'static str),
    /// Several message types fit the bytes.
    #[error(
        "E1706 the record does not say which message of schema {0} it is, and fits {1}; decode the raw bytes in a \
         client that knows the type"
    )]
    Ambiguous(SchemaId, String),
    /// The caller has used up its lookups.
    #[error(
        "E1707 schema {0} was not looked up, because other lookups of this read have failed or were slow; read \
         again, from this record on"
    )]
    NotAsked(SchemaId),
    /// The header with the id is invalid.
    #[error(
        "E1708 the header with the schema id has {0} bytes, which are neither byte 1 and a GUID nor byte 0 and an \
         id; check the serializer of the producer"
    )]
    Header(usize),
}

/// The error of a decoder, which does not know the id of its schema.
#[derive(Debug)]
pub(crate) enum DecodeError {
    Mismatch(String),
    /// The limit, and its unit.
    Limit(usize, &'static str),
    Ambiguous(String),
}

impl DecodeError {
    pub(crate) fn of(self, id: SchemaId) -> SchemaError {
        match self {
            Self::Mismatch(reason) => SchemaError::Mismatch(id, one_line(&reason)),
            Self::Limit(max, unit) => SchemaError::Limit(id, max, unit),
            Self::Ambiguous(types) => SchemaError::Ambiguous(id, one_line(&types)),
        }
    }
}

pub(crate) fn mismatch(reason: impl Display) -> DecodeError {
    DecodeError::Mismatch(reason.to_string())
}

/// The beginning of `text`, without control characters.
pub(crate) fn one_line(text: &str) -> String {
    let (kept, rest) = text.split_at(text.floor_char_boundary(REASON_BYTES_MAX));
    kept.replace(char::is_control, " ") + if rest.is_empty() { "" } else { "…" }
}

/// Checks a limit of schemas.
pub(crate) fn at_most(found: usize, max: usize, unit: &str) -> Result<(), String> {
    if found > max { Err(format!("it has more than {max} {unit}")) } else { Ok(()) }
}
