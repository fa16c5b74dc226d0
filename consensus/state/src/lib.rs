//! The replicated state: what every replica computes from the committed entries of its group.
//!
//! 1. A leader proposes a [`command`] as a raft entry.
//! 2. Each replica applies the committed entries in order to the [`machine`] of its group. The meta group has the
//!    catalogue, and a data group has logs. Each command has an [`outcome`].
//! 3. A [`checkpoint`] stores the state after one entry. A restart continues there.
//!
//! **Same entries, same bytes.** An outcome depends only on the entry and on the state of its group. So this crate
//! uses no tokio, no network, no clock and no randomness. [`versions`] keeps that true while the nodes run different
//! releases.
//!
//! Each feature has a folder with its commands, its refusals, its state and their encoding:
//!
//! | feature | in the catalogue | in a data group |
//! |---|---|---|
//! | [`cluster`] | nodes, zones, raft groups, events | |
//! | [`channels`] | generations and settings | |
//! | [`access`] | users, permissions, quotas, revocations | |
//! | [`audit`] | the changes that wait for the audit log | |
//! | [`keys`] | the wrapped keys of each channel | the key of each log |
//! | [`logs`] | producer ids | records, producers, cursors |
//! | [`groups`] | the raft group of each consumer group | offsets and members |
//! | [`transactions`] | | transactional ids, parts of open transactions |
//! | [`queues`] | share groups | work queues |
//! | [`mirrors`] | mirrors, links to topics, promotions | the mode of each log, facts about its copy |
//! | [`splits`] | planned splits, the parent of each group | the logs that it has given away |
//!
//! [`archived`] reads the same state from the checkpoints in an archive.
//!
//! Not here: which entries are committed (`tidelog-consensus`), and the threads that apply them (`tidelog-node`).

pub mod access;
pub mod archived;
pub mod audit;
pub mod channels;
pub mod checkpoint;
pub mod cluster;
pub mod command;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod groups;
pub mod keys;
pub mod logs;
pub mod machine;
pub mod mirrors;
pub mod outcome;
pub mod queues;
pub mod shared;
pub mod splits;
#[cfg(test)]
mod test_transactions;
pub mod transactions;
pub mod versions;

// The tests of `tidelog-node` compile `test_transactions.rs` too, so it names this crate as they do.
#[cfg(test)]
extern crate self as tidelog_state;
