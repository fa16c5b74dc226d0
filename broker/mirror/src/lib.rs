//! Mirrors: read-only copies of another cluster's topics, with the same offsets.
//!
//! Clients that move to another cluster, in a migration or after a disaster, need their records at the
//! offsets that they know. A mirror copies topics, settings, the offsets of consumer groups and share groups,
//! and ACLs from a *source*, which is any cluster that speaks Kafka's protocol. A *promotion* later makes the
//! copies writable.
//!
//! **Each offset has the source's record or none. If a mirror cannot prove that, it halts the partition and
//! says why.** A *halted* partition keeps its records, but gets no new records. A copy of a compacted topic
//! that may only have missed a tombstone continues, but is marked *unproven*.
//!
//! This crate has all code that talks to a source or decides about it. The crate is a client of its node's
//! broker, and takes time, tasks and connections from traits. So the simulator can run it.
//!
//! | module | runs on | contents |
//! |---|---|---|
//! | `service` | each node | starts the tasks, and passes each request to its module |
//! | [`source`] | each node | connections to a source, and the requests that several modules send |
//! | `copier` | the leader of each log | fetches and copies records |
//! | `sync` | the leader of the meta group | copies topics, settings, offsets of consumer groups and share groups, and ACLs |
//! | `plan` | any node | says in advance what a new mirror would copy, and what would go wrong |
//! | `lifecycle` | any node | creates, pauses and deletes a mirror; copies channels anew |
//! | `adoption` | any node | lets a new mirror continue existing channels |
//! | `protection` | any node | finds where a copy lacks the encryption or the revocations of its source |
//! | `copies`, `status` | any node | collect the progress of each log from its leader; sum it up for operators |
//! | `promotion`, `watch` | the leader of the meta group | makes channels writable; finds later records at the source |
//! | `jobs`, `verify`, `tail` | the leader of each log | run long commands: compare a copy with its source; send records that only this cluster has to another cluster |
//!
//! Not here: the replicated state (`tidelog_state::mirrors`), sockets and files (`tidelog-server`), and
//! procedures of many requests (`tidelog-operations`).

mod adoption;
pub mod copier;
mod copies;
mod error;
mod jobs;
mod lifecycle;
mod plan;
mod promotion;
mod protection;
#[cfg(test)]
mod scripted;
mod service;
pub mod source;
mod status;
mod sync;
mod tail;
mod verify;
mod watch;

use error::refused;
pub use promotion::DEPOSED_MS_MAX;
pub use service::{Mirrors, start};
