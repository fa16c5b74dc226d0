//! Records: append them, read them, and find them by offset, time or leader epoch.
//!
//! | file | content |
//! |---|---|
//! | `checks` | the permissions, limits and quotas that records pass, whatever their protocol |
//! | `produce`, `batches` | appends: one validation, then one proposal a batch |
//! | `pipeline`, `retries` | requests with many batches, and their order on a connection |
//! | `shares` | a principal's share of the waiting appends |
//! | `unanswered` | repeats the refused batches of a client that takes no answers |
//! | `fetch` | reads from one or several logs, waiting for new records |
//! | `committed` | hides the records of aborted transactions |
//! | `browse` | pages of decoded records, for people |
//! | `watch` | which of many logs have new records |
//! | `zone_reads` | which replica serves a consumer in a zone |
//! | `offsets` | ends of a log, and what its replica on this node lacks |
//! | `history` | records by time, ends of leader epochs |
//! | `verify` | reads that look for damage |
//! | `sizes` | sizes of logs on disk |

mod archive;
mod archive_questions;
pub(crate) mod batches;
pub(crate) mod browse;
mod checks;
pub(crate) mod committed;
pub(crate) mod fetch;
mod history;
pub(crate) mod offsets;
pub(crate) mod pipeline;
pub(crate) mod produce;
mod retries;
pub(crate) mod shares;
pub(crate) mod sizes;
#[cfg(feature = "traces")]
pub(crate) mod traces;
mod unanswered;
mod verify;
pub(crate) mod watch;
pub(crate) mod zone_reads;
