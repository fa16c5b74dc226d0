//! Several logs in one data directory, with record batches, files and a clock of your own.
//!
//! Most programs need one log and [`Log`](crate::Log), which is built on this module. Use [`Engine`] directly
//! - for several logs in one directory: [`Engine::open_log`] gives each as a [`BatchLog`];
//! - to build batches yourself, compressed or with a producer id, and to append them without waiting for the
//!   disk;
//! - to run on the simulated disk of [`storage::sim_disk`](crate::storage::sim_disk) in tests.
//!
//! [`batch`], [`records`] and [`ids`] are the types that batches and logs are made of.
//!
//! How an append becomes durable:
//! 1. The appending thread joins the queue of `group_commit`. One thread becomes the leader of the queue: it
//!    writes the batches of all waiting threads with one call under the log's lock, and syncs after it has
//!    released the lock.
//! 2. The file is filled with zeros ahead of the batches, so that a sync need not write its length. If the
//!    batches ran past these zeros, the leader writes more zeros before it syncs. That sync has to write the
//!    new file length anyway. Later syncs then write data only. Appends that do not wait write no zeros.
//! 3. A failed sync fences the log: it refuses all appends until it is opened again. All waiting threads get
//!    an error, and the sync is never retried.
//!
//! After a crash, damage to the last batches looks like a write that the crash tore. So the caller says when
//! the log is idle ([`BatchLog::idle`]). The engine then writes an end marker after the last batch, which
//! proves that these batches were synced.
//!
//! Where each log starts is recorded in checkpoints, which use the raft group number 0 although no raft runs
//! here: see `starts`.

mod batch_log;
pub(crate) mod engine;
mod error;
mod group_commit;
pub(crate) mod key_copies;
pub(crate) mod removal;
mod starts;

pub use crate::checkpoint::LogConfig;
pub use batch_log::{BatchLog, OpenedBatchLog};
pub use engine::Engine;
pub use error::EmbeddedError;
pub use tidelog_wire::{batch, ids, records};
