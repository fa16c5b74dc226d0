//! Repairs the damage that `verify` finds, with the help of another copy of the log if there is one.
//!
//! A wrong repair is worse than none. So the tool first makes a plan, and executes it only on request. It
//! accepts replacement bytes only if the chain, the running hash of the log, proves that they are the
//! original bytes.
//!
//! 1. Each file is repaired in memory: its header is rebuilt, holes (ranges without valid frames, that is,
//!    stored batches) are filled from the other copy, index and footer are computed from the frames. Each
//!    change is a patch over the file. The patched file is verified like any other file. A patch is accepted
//!    only if the hole is gone and nothing else is worse. Then the chain runs from the frames before the hole
//!    through the filled bytes to the frames after it, and only the original bytes can achieve that.
//! 2. A hole at the end has no frames after it. It is filled only if the next segment, the footer or a
//!    checkpoint states the chain at its end.
//! 3. A torn tail (an unsynced write that a crash left incomplete) is cut only if nothing valid follows its
//!    first bytes, or if a raft log contains all of it. A file with valid frames is moved to quarantine (a
//!    directory that keeps such data for the operator) only if another file replaces it, or if it is certain
//!    which log it belongs to. A tail that may be damage to acknowledged frames (`super::verify`) is filled
//!    or left, never cut.
//! 4. A segment with a wrong name gets its own name back, if that name is free and the neighbors do not
//!    contradict.
//! 5. Missing segments are copied from the other copy, with the same proof at both ends.
//! 6. The execution holds the lock of the data directory. Everything that a step overwrites, cuts or
//!    displaces is first copied to quarantine, durably, except for zeros and unreadable blocks. Only bytes
//!    that do not verify are overwritten, so a crash leaves holes that are found again. Whole segments are
//!    written to a temporary file and renamed.
//!
//! Not here: damaged checkpoints and identity. The engine has a second copy of each.

mod apply;
mod file;
mod names;
mod patched;
mod plan;
mod torn;

use std::ops::Range;
use std::path::PathBuf;

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{LogId, Offset};

use super::error::OfflineError;
use super::finding::Finding;
use crate::directory::lock::LockError;
use crate::directory::quarantine::QuarantineError;

pub use apply::repair;
pub use plan::plan;

/// One step of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The file that the step changes or creates.
    pub path: PathBuf,
    /// The log that the file belongs to.
    pub log: Option<LogId>,
    /// The change.
    pub action: Action,
}

/// A change to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the actions explain the fields")]
pub enum Action {
    /// Rewrites the header. The chain of the first frame proves it.
    Header { bytes: Vec<u8> },
    /// Fills a hole with the same byte range of the other copy, the file `from`. `offsets` are those
    /// of the recovered records.
    Fill { bytes: Range<u64>, offsets: Option<Range<Offset>>, from: PathBuf },
    /// Writes index and footer after the frames, which end at `at`, and ends the file there.
    Seal { at: u64, bytes: Vec<u8> },
    /// Cuts a torn tail. `offsets` are those of valid frames in it. A raft log contains them and
    /// restores them at the next start.
    CutTail { bytes: Range<u64>, offsets: Option<Range<Offset>> },
    /// Moves the file to quarantine.
    Quarantine,
    /// Gives a renamed segment of this log its own name back. No file has that name.
    Rename { to: PathBuf },
    /// Copies the first `len` bytes of a segment of the other copy to its place. `offsets` are those
    /// of the recovered records.
    Place { from: PathBuf, len: u64, offsets: Range<Offset> },
}

/// The steps that repair a target, and the damage that remains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Damage that cannot be repaired.
    pub left: Vec<Finding>,
}

/// Result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairOutcome {
    /// The plan, completely executed.
    pub plan: Plan,
    /// The backups in quarantine. Each has a note.
    pub backups: Vec<PathBuf>,
}

/// The repair failed completely or in part.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
pub enum RepairError {
    /// Another process uses the data directory. Nothing was changed.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The files could not be examined. Nothing was changed.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The backup for a step failed, so the step was not done. All earlier steps were.
    #[error(transparent)]
    Backup(#[from] QuarantineError),
}
