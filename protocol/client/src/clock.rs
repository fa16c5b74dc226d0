//! Reads the wall clock, for timestamps and delays of records, and for new certificates. No other module of the client
//! reads it.

#![expect(clippy::disallowed_methods, reason = "owns the wall clock of the client")]

use std::time::{SystemTime, UNIX_EPOCH};

use tidelog_wire::ids::TimestampMs;

/// Current time in milliseconds since 1970. 0 if the clock shows an earlier time.
pub(crate) fn now() -> TimestampMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
