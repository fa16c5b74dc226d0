//! Consensus: raft groups, their raft log on disk, and the transport between nodes.
//!
//! An acknowledged record must survive the loss of a node. So the replicas of each raft group agree on one
//! sequence of entries, with [Raft](https://raft.github.io/raft.pdf) as the crate raft-rs implements it. This
//! crate replicates entries and does not know what they mean. An entry takes these steps:
//! 1. The [`core`] of the leader takes a proposal. The core does no I/O: it returns effects.
//! 2. The caller executes the effects. It writes the entry to the [`raft_log`], and sends the entry over the
//!    [`transport`].
//! 3. Once a majority has synced the entry, the core returns it for apply.
//!
//! A replica promises nothing that a crash could undo: its answers wait until its entries and its vote are durable.
//!
//! | module | content |
//! |---|---|
//! | [`core`] | all replicas of a node, as one state machine |
//! | [`raft_log`], [`votes`] | the entries and the votes of all raft groups of a node, on its disk |
//! | [`transport`] | messages and files between nodes, over QUIC |
//! | [`snapshot`] | the files of a replica, for a follower that the raft log cannot bring up to date |
//! | [`invariants`] | conditions that each replica checks; a replica that breaks one stops |
//! | [`metrics`](mod@metrics) | the way to declare metrics, and the metrics of the transport |
//!
//! Not here: the meaning of entries (`tidelog-state`), and the threads that execute effects (`tidelog-node`).

pub mod core;
pub mod invariants;
pub mod metrics;
pub mod raft_log;
pub mod snapshot;
pub mod transport;
pub mod votes;
