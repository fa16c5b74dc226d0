//! Partition logs: appends, idempotent producers, cursors, and the removal of old records.
//!
//! All replicas of a raft group must write the same bytes to its logs. The files of this folder apply the
//! entries that change a log, and decide which batches are new, repeated or refused.
//!
//! | file | content |
//! |---|---|
//! | `command`, `apply` | [`LogCommand`], and its effect |
//! | `appends` | checks and appends batches |
//! | `bundles` | one entry appends to many logs |
//! | `ahead` | frames of large batches are written before their entries are committed |
//! | `buffers` | small frames wait in memory, and share a write call |
//! | `marks` | cursors and other positions in a log |
//! | `closed` | remembers deleted channels, so that their logs never open again |
//! | `producer_ids` | assigns producer ids, and tells whether a producer may be older than a channel |
//! | `producers` | which client owns each idempotent producer, and which producers are evicted |
//! | `group_producers` | limits the producers in all logs of a raft group |
//! | `retry_hashes` | whether a retry has the same records, also if they are encrypted |
//! | `idempotency` | the keys of requests that clients may repeat |
//! | `expiry`, `expiry_commands` | which producers have expired; when a leader proposes to remove producers and idempotency keys |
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

pub(crate) use appends::{Append, BatchVerdict, Candidate, Source, is_damage, judge};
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
