//! Records: append them, read them, and find them by offset, time or leader epoch.
//!
//! | file | content |
//! |---|---|
//! | `produce`, `batches` | appends: one validation, then one proposal a batch |
//! | `fetch` | reads from one or several logs, waiting for new records |
//! | `offsets` | ends of a log, and what its replica on this node lacks |
//! | `history` | records by time, ends of leader epochs |
//! | `verify` | reads that look for damage |
//! | `sizes` | sizes of logs on disk |

mod archive;
pub(crate) mod batches;
pub(crate) mod fetch;
mod history;
mod offsets;
pub(crate) mod produce;
pub(crate) mod sizes;
mod verify;
