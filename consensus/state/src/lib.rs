//! The replicated state: what every replica computes from the committed entries of its raft group.
//!
//! Raft gives all replicas the same entries in the same order. Any replica can replace the leader only if all
//! replicas also compute the same state from these entries. This crate is that state machine (section 2 of
//! the Raft paper, <https://raft.github.io/raft.pdf>).
//!
//! 1. A leader proposes a [`command`] as a raft entry.
//! 2. Each replica applies the committed entries in order to the [`machine`] of its raft group. Raft group 0,
//!    the *meta group*, has the *catalogue*: the metadata of the cluster. Every other raft group is a *data
//!    group*, and has partition logs. Each command has an [`outcome`].
//! 3. A [`checkpoint`] stores the state after one entry. A restart continues there.
//!
//! **Same entries, same bytes.** An outcome depends only on the entry and on the state of its raft group. So
//! this crate uses no tokio, no network, no clock and no randomness. [`versions`] keeps the rule true while
//! the nodes run different releases.
//!
//! Each feature has a folder with its commands, its refusals, its state and their encoding:
//!
//! | feature | in the catalogue | in a data group |
//! |---|---|---|
//! | [`cluster`] | nodes, zones, raft groups, events | |
//! | [`channels`] | channels and their settings | |
//! | [`access`] | users, permissions, quotas, revocations | |
//! | [`audit`] | the changes that wait for the audit log | |
//! | [`keys`] | the wrapped keys of each channel | the key of each log |
//! | [`logs`] | producer ids | records, producers, cursors |
//! | [`groups`] | the raft group of each consumer group | offsets and members |
//! | [`transactions`] | | transactional ids, what open transactions have written here |
//! | [`queues`] | share groups | work queues |
//! | [`mirrors`] | copies of other clusters' topics, and their channels | who may append to each log, and how far it is copied |
//! | [`splits`] | plans to move logs to a new raft group | the logs that the raft group has given away |
//!
//! [`archived`] reads the same state from the checkpoints in an archive.
//!
//! Not here: which entries are committed (`tidelog-consensus`), and the threads that apply them
//! (`tidelog-node`).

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
