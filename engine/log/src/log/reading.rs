//! Reading a log: by offset, by time, and to verify it.

mod append_time;
pub(crate) mod hints;
pub(crate) mod locate;
pub(crate) mod reader;
pub(crate) mod refusals;
pub(crate) mod tail_cache;
pub(crate) mod verify;
pub(crate) mod watch;
