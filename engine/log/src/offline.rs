//! Offline tools for segment files: they label every byte, find damage and repair it.
//!
//! An operator may have to examine files whose node or program does not start, or a copy of such files. So
//! these tools need no open engine:
//!
//! 1. [`find`] lists the logs, segments and checkpoints at a path: a data directory, part of one, a copy of a
//!    log, or a single file. It also reads the surrounding data directory, whose checkpoints record how far
//!    each log was durable.
//! 2. [`map`](fn@map) labels every byte of one file, for example as header, valid batches or damage.
//! 3. [`verify`](fn@verify) compares the files of a log with each other and with the checkpoint, and lists
//!    the damage.
//! 4. [`dump`](fn@dump) reads past damage, [`compare`](fn@compare) finds the first difference of two copies,
//!    [`repair`](mod@repair) repairs.
//!
//! Only the execution of a repair takes a lock and writes. Everything else also works while a node runs on
//! the files; data that the node is just writing then looks like a torn tail (an unsynced write that a crash
//! left incomplete). The bytes are classified by the same code as in recovery (`crate::classifier`), so both
//! agree on what is a torn tail and what is damage.
//!
//! Not here: `DATA/raft`, which verifies itself, and the identity files of the directory, whose valid copy
//! repairs the other copy at the next start.

mod compare;
mod dump;
mod error;
mod finding;
mod inspect;
pub mod repair;
mod target;
mod verify;

pub use crate::classifier::label::{DamageCause, Label, Part, SegmentMap};
pub use crate::classifier::map::map;
pub use crate::classifier::{Context, Detail, DurableMark};
pub use compare::{Comparison, FrameLocation, compare};
pub use dump::{DumpItem, dump};
pub use error::OfflineError;
pub use finding::Finding;
pub use inspect::{Outline, outline};
pub use target::{Durability, LogFiles, SegmentPath, Target, find};
pub use verify::{LogVerdict, UnjudgedLog, UnjudgedPart, VerificationReport, verify, verify_log};
