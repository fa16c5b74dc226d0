//! Consensus: raft groups on top of the engine, and the transport between nodes.

pub mod apply;
pub mod archived;
pub mod core;
pub mod downgrade;
pub mod entry;
pub mod invariants;
mod maintenance;
pub mod metrics;
mod node;
pub mod outcome;
pub mod placement;
pub mod raft_log;
pub mod recover;
pub mod runtime;
pub mod snapshot;
#[cfg(test)]
mod test_transactions;
pub mod transport;
pub mod votes;

pub use node::Node;
