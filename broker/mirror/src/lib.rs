//! Mirrors: read-only copies of another cluster's topics, with the same offsets.
//!
//! **Each offset has the source's record or none. If a mirror cannot prove that, it halts the partition and says why.**
//!
//! This crate has everything that talks to a source or decides about it. It is a client of its node's broker, and
//! takes time, tasks and connections from traits. So the simulator runs it.
//!
//! | module | runs on | contents |
//! |---|---|---|
//! | `service` | each node | starts the tasks, and passes each request to its module |
//! | [`source`] | each node | connections to a source, and the common questions |
//! | `copier` | the leader of each log | fetches and copies records |
//! | `sync` | the leader of the meta group | topics, settings, group offsets and ACLs |
//! | `plan`, `lifecycle`, `adoption` | any node | what would go wrong; create, pause, copy anew and delete |
//! | `protection` | any node | where a copy is less protected than its source |
//! | `copies`, `status` | any node | what each leader knows; the same for the whole cluster |
//! | `promotion`, `watch` | the leader of the meta group | makes channels writable; finds later records at the source |
//! | `jobs`, `verify`, `tail` | the leader of each log | long work for a command: compares both sides; sends records back |
//!
//! Not here: the replicated state (`tidelog_state::mirrors`), sockets and files (`tidelog-server`), and procedures of
//! many requests (`tidelog-operations`).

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
