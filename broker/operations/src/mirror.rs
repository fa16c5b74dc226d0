//! The commands of a mirror that take many requests. Only nodes reach a source, so these are loops over their steps.
//!
//! Not here: what a node does for each step (`tidelog-mirror`).

mod jobs;
mod promotion;

pub use jobs::{JobReport, PartitionResult, copy_tail, failback, verify};
pub use promotion::{Promoted, failover, promote};
