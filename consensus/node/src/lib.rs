//! A node: runs the raft groups of one machine, and applies their entries.
//!
//! The raft core and the state machines only compute. This crate gives them threads, files and connections,
//! and does the background work that keeps a cluster healthy.
//!
//! [`Node::start`] takes these steps:
//! 1. The [`runtime`] recovers the data directory. A replica that may have lost votes or entries does not
//!    start.
//! 2. The runtime's threads execute the effects of the raft core, and apply committed entries.
//! 3. The runtime's tasks register the node, and bring its replicas to the state that the catalogue (the
//!    cluster's replicated metadata) intends.
//! 4. Maintenance begins. Like the broker, it uses only the [`NodeHandle`](runtime::NodeHandle).
//!
//! The caller provides the clock, the files, the network and the executor. So the simulator runs the same
//! code as a server.
//!
//! | module | content |
//! |---|---|
//! | [`runtime`] | start, threads, membership, snapshots, and the handle |
//! | `maintenance` | retention, compaction, archiving and scrubs |
//! | [`keys`] | the keyring: master keys, key files, enabling and rotation |
//! | [`placement`] | pure rules: where replicas and leaders should be, and when a node is ready |
//! | `entry_repair` | rules: which copies from other replicas repair damaged raft entries |
//! | [`unsafe_recovery`] | continues from the files of a stopped node after a loss |
//! | [`downgrade`] | refuses a data directory that a newer release has taken over |
//! | [`metrics`] | the metrics of a node below its broker |
//!
//! Not here: raft (`tidelog-consensus`), the effect of a command (`tidelog-state`), and requests of clients
//! (`tidelog-broker`).

pub mod downgrade;
mod entry_repair;
pub mod keys;
mod maintenance;
pub mod metrics;
mod node;
pub mod placement;
pub mod runtime;
#[cfg(test)]
mod test_messages;
#[cfg(test)]
#[path = "../../state/src/test_transactions.rs"]
mod test_transactions;
pub mod unsafe_recovery;

pub use maintenance::stricter::{LimitsInArchive, StricterLimits};
pub use node::Node;
