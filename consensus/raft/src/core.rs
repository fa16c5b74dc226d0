//! The raft core: all replicas of a node as one state machine without I/O.
//!
//! Bugs in consensus depend on the timing of disks, networks and clocks, so they are hard to repeat. The core
//! therefore uses none of these. [`NodeCore`] takes an [`Input`] (tick, message, proposal, finished write)
//! and returns [`Effects`] as data: messages to send, data to persist, entries to apply, replies. The runtime
//! executes the effects. The simulator executes them too, with faults.
//!
//! There is one exception. The core reads the raft log itself if raft cannot wait for entries that are no
//! longer in memory. That happens after a start and when leadership changes.
//!
//! In this module, "raft" is the crate raft-rs, which implements [Raft](https://raft.github.io/raft.pdf), and
//! a "group" is a raft group. A **ready** is one batch of raft's output. A **persist** is one synced write
//! with the entries and votes of all groups. A **collection** is one call of [`NodeCore::collect`].
//!
//! The path of an entry:
//! 1. The leader takes [`Input::Propose`] and gives the entry to raft.
//! 2. It persists the entry ([`Effects::persists`]) and sends it to the followers
//!    ([`Effects::sends`]) at the same time.
//! 3. [`Input::Persisted`] reports its own write, and responses report the writes of the followers.
//! 4. Once a quorum has persisted the entry, it comes out in [`Effects::applies`], with the
//!    proposer's token.
//!
//! | file | content |
//! |---|---|
//! | `node` | entry point: passes inputs to replicas, collects effects |
//! | `replica` | one replica: raft and the state around it |
//! | `delays` | the length of election timeouts, from measured delays |
//! | `memory` | the memory for entries, which the replicas share |
//! | `members` | members of a raft group, and the format of the entries that change them |
//! | `membership` | which senders a replica knows, and when it takes messages from unknown senders |
//! | `configurations` | members after a membership change, computed without a running replica |
//! | `snapshot_metadata` | the data of a raft snapshot |
//! | `check` | checks of a peer's message before raft sees it, as a table |
//! | `start` | detection of lost state, before raft exists |
//! | `store` | raft's storage: memory first, and never an error that stops raft |
//!
//! Not here: the meaning of entries (`tidelog_state::machine`), the execution of effects
//! (`tidelog_node::runtime`), the files of a snapshot ([`crate::snapshot`]), and which replicas a group
//! should have (`tidelog_node::placement`).

mod check;
mod config;
mod configurations;
mod delays;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod io;
mod logging;
mod members;
mod membership;
mod memory;
mod node;
mod propose_error;
mod replica;
mod snapshot_metadata;
mod start;
mod status;
mod store;

#[cfg(test)]
mod tests;

pub use tidelog_engine::replica::{EntryId, Members};

pub use check::{ENTRIES_MAX, MANIFEST_BYTES_MAX};
pub use config::{CheckpointFacts, CoreConfig, CoreLimits, ReplicaStart, RoutedLog, Ticks};
pub use configurations::members_after;
pub use delays::Delay;
pub use error::{CoreError, HaltReason, MessageRefusal, Remedy};
pub use io::{
    Answer, ApplyTask, CommittedEntry, Compaction, Effects, ExportRequest, Halt, Input, Lane, LeaderChange,
    LogRead, OutgoingMessage, PersistTask, Proposal, Refusal, Reply, SnapshotFetch, SnapshotInstallation,
    SnapshotMetadata, StagingOutcome, Token, WriteAheadRequest,
};
pub use members::{ChangeRefusal, MemberChange, lets_another_count};
pub use node::NodeCore;
pub use propose_error::{ProposeError, RETRY_MS};
pub use start::vouch;
pub use status::{GroupStatus, PeerStatus, Role, SnapshotPhase};
