//! Decodes keys and values in Avro, Protobuf and JSON Schema to JSON, so that people can read and search
//! them.
//!
//! The schemas come from a Confluent-compatible registry.
//!
//! 1. `framing` finds the id of the schema, in the first bytes or in a record header.
//! 2. `cache` returns the schema if it has it, or else lets `registry` fetch it with its references.
//! 3. `schema` compiles the texts once. `avro`, `protobuf` or `json_schema` then decodes each record.
//!
//! Records and schemas may both be hostile, and `limits` bounds what they can cost. The formats are
//! recursive, so the decoders are too, up to a fixed depth. A result never hides a part of a record: a
//! decoder fails if it leaves a byte unused.
//!
//! Not here: HTTP and the clock, which are behind [`Registry`].

mod avro;
mod cache;
mod error;
mod framing;
mod json;
mod json_schema;
mod limits;
mod protobuf;
mod registry;
mod schema;
#[cfg(test)]
mod tests;

pub use cache::{Cache, Lookups};
pub use error::SchemaError;
pub use framing::SchemaId;
pub use limits::ANSWER_BYTES_MAX;
pub use registry::{Answer, Registry};
pub use schema::DecodedJson;
