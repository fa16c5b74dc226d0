//! The limits that keep a hostile record, a hostile schema or a slow registry from using up a node's memory
//! and time.
//!
//! `docs/applications/schemas.md` lists these limits.

use std::time::Duration;

/// Most levels of objects and arrays, or of messages.
pub(crate) const DEPTH_MAX: usize = 64;
/// Most bytes of a decimal, and most digits after its point. Printing takes quadratic time.
pub(crate) const DECIMAL_MAX: usize = 512;
/// Estimated memory for one decoded Protobuf record.
pub(crate) const MESSAGE_MEMORY_BYTES_MAX: usize = 32 << 20;
/// Most message types that are tried for one record.
pub(crate) const CANDIDATES_MAX: usize = 64;
/// Most values of a JSON Schema, and of a record that is checked against it. Both become trees in memory.
pub(crate) const CHECKED_VALUES_MAX: usize = 32_000;
/// Most subschemas within each other that this check follows.
pub(crate) const CHECK_DEPTH_MAX: usize = 64;

/// Most bytes of JSON for a payload. Items without a size let a few bytes stand for any amount of JSON, so the
/// limit depends on the payload. Then the time of a search stays proportional to the bytes that it reads.
pub(crate) fn json_bytes_max(payload_bytes: usize) -> usize {
    payload_bytes.saturating_mul(128).saturating_add(4 << 10).min(4 << 20)
}

/// Most bytes of one answer of the registry.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Most bytes of a schema together with its references.
pub(crate) const SCHEMA_BYTES_MAX: usize = 512 << 10;
/// Most references of a schema, direct and indirect ones.
pub(crate) const REFERENCES_MAX: usize = 64;
/// Most bytes of a name. The libraries copy the name of a scope for each item in it.
pub(crate) const NAME_BYTES_MAX: usize = 512;
/// Most types, fields and symbols of a schema. In Avro, each of them counts once for each record around it.
pub(crate) const DEFINITIONS_MAX: usize = 50_000;
/// Most bytes in a line of a Protobuf schema, and so in a token.
pub(crate) const LINE_BYTES_MAX: usize = 16 << 10;
/// Most ranges of extensions in a Protobuf message. Each field is compared with each range.
pub(crate) const EXTENSION_RANGES_MAX: usize = 16;

/// Most bytes of text of all cached schemas.
pub(crate) const CACHE_BYTES_MAX: usize = 2 << 20;
/// In the cache, a smaller schema counts with this size.
pub(crate) const CACHED_BYTES_MIN: usize = 4 << 10;
/// Most cached failures.
pub(crate) const FAILURES_MAX: usize = 1024;
/// Time until a schema is fetched again. A registry that has lost its data gives old ids to other schemas.
pub(crate) const SCHEMA_AGE_MAX: Duration = Duration::from_secs(300);
/// Time until a failed lookup is retried.
pub(crate) const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);
/// Longest wait for a schema and its references.
pub(crate) const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);
/// A caller begins no lookup once it has waited so long.
pub(crate) const WAITED_MAX: Duration = Duration::from_secs(1);
/// A caller begins no lookup once so many have failed.
pub(crate) const FAILED_LOOKUPS_MAX: usize = 16;
