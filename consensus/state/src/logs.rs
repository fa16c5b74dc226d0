//! Partition logs: appends, idempotent producers, cursors, and the removal of old records. A data group stores them.
//!
//! | file | content |
//! |---|---|
//! | `command`, `apply` | [`LogCommand`], and its effect |
//! | `appends` | batches are appended |
//! | `bundles` | one entry appends to many logs |
//! | `ahead` | frames of large batches are written before their entries are committed |
//! | `buffers` | small frames wait in memory, and share a write call |
//! | `marks` | cursors and other positions in a log |
//! | `closed` | which generations are closed permanently |
//! | `producer_ids` | the ids that the catalogue assigns, and which of them may be older than a channel |
//! | `producers` | whose the idempotent producers are, and which are evicted |
//! | `group_producers` | their limit for all logs together |
//! | `retry_hashes` | whether a retry has the same records, also if they are encrypted |
//! | `idempotency` | the keys of requests that clients may repeat |
//! | `expiry`, `expiry_commands` | which producers have expired; when a leader proposes to remove them, and old keys |
//!
//! Not here: segments and their recovery ([`tidelog_engine::log`]).

mod ahead;
mod appends;
mod apply;
mod buffers;
mod bundles;
mod closed;
mod command;
mod expiry;
mod expiry_commands;
mod group_producers;
mod idempotency;
mod marks;
mod producer_ids;
mod producers;
mod retry_hashes;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use appends::{Append, Candidate, Judged, Source, is_damage, judge};
pub(crate) use closed::{CLOSED_MAX, ClosedGenerations};
pub use command::{LogCommand, OpenLog};
pub use expiry::EXPIRY_MS;
pub(crate) use expiry::{Expiry, expire_before};
pub use expiry_commands::{Expiries, IDEMPOTENCY_WINDOW, PRODUCER_EXPIRY_DELAY};
pub(crate) use group_producers::GroupProducers;
pub(crate) use idempotency::IdempotencyKeys;
pub use marks::{CURSORS_PER_GROUP_MAX, CURSORS_PER_LOG_MAX, Marks, SharedMarks};
pub use producers::Producers;
pub(crate) use producers::{OwnedProducers, SharedProducers};
pub(crate) use retry_hashes::records_checksum;
