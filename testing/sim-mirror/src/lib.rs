//! Simulates two clusters and the mirror between them, in one thread.
//!
//! The nodes, their brokers, the Kafka handlers, the mirror and the operations are those that ship. They run on the
//! processes, disks and networks of `tidelog-sim`, so a seed determines each run.
//!
//! | module | content |
//! |---|---|
//! | [`world`], [`cluster`] | the two clusters, and the loop that runs them |
//! | [`source`] | one cluster as the source of the other one, also with the behaviour of Kafka |
//! | [`commands`], [`contents`] | what scenarios do with a cluster, and what they read from it |
//! | `story`, `ledger` | a random run: clients, faults and checks |
//! | [`run`], [`journal`] | many seeds, their traces and their coverage |
//!
//! Not here: the checks of raft and of a single cluster (`tidelog-sim`).
#![expect(clippy::missing_errors_doc, reason = "each error is a text that says why one attempt has failed")]

pub mod cluster;
pub mod commands;
pub mod contents;
pub mod journal;
mod ledger;
pub mod run;
#[cfg(test)]
mod scenarios;
pub mod source;
mod story;
pub mod world;

/// A topic, and one of its partitions.
pub type Place = (&'static str, u32);
