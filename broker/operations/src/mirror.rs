//! The commands of a mirror that take many requests: promotion, failover, `verify`, `copy-tail` and
//! `failback`.
//!
//! A *mirror* keeps read-only copies of the topics of another cluster, its *source*. Promotion and failover
//! make the copies writable. `verify` compares them with the source. `copy-tail` and `failback` send the
//! records that were written after a promotion to another cluster, or back to the source.
//!
//! Only the nodes can reach a mirror's source. So each command is a loop that asks the nodes to take the next
//! step.
//!
//! Not here: what a node does for each step (`tidelog-mirror`).

mod jobs;
mod promotion;

pub use jobs::{JobReport, PartitionResult, copy_tail, failback, verify};
pub use promotion::{PromotionOutcome, failover, promote};
