//! Procedures for operators that take many requests: backup, restore, import, the reset of offsets, the
//! comparison of replicas, dead letters, and the commands of mirrors and keys.
//!
//! The command line, the admin API and the simulator all need these procedures, and should run the same code.
//! So each procedure is an ordinary client of a cluster. It sends requests of the native protocol through an
//! [`AdminClient`], and returns a result that its caller prints.
//!
//! The caller also provides time, tasks, files, the object store, and a seed for random numbers. The crate
//! takes nothing from the operating system, so the simulator can repeat each run.
//!
//! Not here: arguments and texts for people (`tidelog-tools`), and what a node does for each request
//! (`tidelog-broker`).

pub mod backup;
mod client;
pub mod concurrently;
mod copy;
pub mod dead_letters;
mod error;
pub mod import;
pub mod keys;
pub mod mirror;
mod ranges;
pub mod replicas;
pub mod reset_offsets;
pub mod restore;

pub use client::AdminClient;
pub use copy::{CopiedPositions, CopiedQueues, RestoredAccess, chain_text};
pub use error::OperationError;
pub use ranges::Ranges;

/// Shows how far an operation is. `()` shows nothing.
pub trait Progress: Send + Sync {
    /// The operation begins `total` units of work, or begins them again.
    fn start(&self, _total: u64) {}

    /// It has done so many more.
    fn advance(&self, _units: u64) {}

    /// It has done all.
    fn finish(&self) {}
}

impl Progress for () {}
