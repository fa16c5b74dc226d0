//! The faults that a test can inject into the simulated disk: for example into the next write to a file, into
//! every sync, or into one rename.
//!
//! Some faults report an error and some do not: a device may report success for a lost or misdirected write.
//! Damage to a file at rest is done directly: `SimDisk::flip_bit`, `SimDisk::spoil`, or removing and
//! replacing files through the disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::storage::Position;

/// Kind of a file operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Opening an existing file.
    Open,
    /// Creating a file.
    Create,
    /// Reading the length.
    Size,
    /// Reading.
    Read,
    /// Writing.
    Write,
    /// Setting the length.
    Truncate,
    /// Syncing a file.
    Sync,
    /// Listing a directory.
    List,
    /// Creating a directory.
    CreateDir,
    /// Removing a directory.
    RemoveDir,
    /// Renaming.
    Rename,
    /// Removing a file.
    Remove,
    /// Syncing a directory.
    SyncDir,
    /// Reading the free space.
    FreeBytes,
    /// Taking a lock.
    Lock,
}

impl Operation {
    /// Whether the operation can change the state that a crash leaves.
    #[must_use]
    pub const fn changes(self) -> bool {
        match self {
            Self::Create
            | Self::Write
            | Self::Truncate
            | Self::Sync
            | Self::CreateDir
            | Self::RemoveDir
            | Self::Rename
            | Self::Remove
            | Self::SyncDir
            | Self::Lock => true,
            Self::Open | Self::Size | Self::Read | Self::List | Self::FreeBytes => false,
        }
    }

    pub(super) const fn tag(self) -> u8 {
        match self {
            Self::Open => 1,
            Self::Create => 2,
            Self::Read => 3,
            Self::Write => 4,
            Self::Truncate => 5,
            Self::Sync => 6,
            Self::List => 7,
            Self::CreateDir => 8,
            Self::RemoveDir => 9,
            Self::Rename => 10,
            Self::Remove => 11,
            Self::SyncDir => 12,
            Self::FreeBytes => 13,
            Self::Lock => 14,
            Self::Size => 15,
        }
    }
}

/// The failure that is injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// EIO: the device failed.
    Io,
    /// ENOSPC: the file system is full.
    NoSpace,
    /// EDQUOT: the user has reached its quota.
    NoQuota,
    /// EMFILE: the process has reached its limit of open files.
    NoHandles,
    /// EROFS: the file system has become read-only.
    ReadOnly,
    /// A read ends early.
    Short,
    /// A write is reported as done but never reaches the disk. It is visible until the cache is
    /// dropped.
    Lost,
    /// Like `Lost`, and the bytes overwrite another position, as far as a file reaches there.
    Misdirected {
        /// The file that is overwritten. May be the same file.
        path: PathBuf,
        /// The position in that file.
        position: Position,
    },
}

impl Failure {
    /// The error that is reported. `Lost` and `Misdirected` report one only for operations other
    /// than writes.
    pub(super) fn error(&self) -> io::Error {
        match self {
            Self::Io | Self::Lost | Self::Misdirected { .. } => rustix::io::Errno::IO.into(),
            Self::NoSpace => rustix::io::Errno::NOSPC.into(),
            Self::NoQuota => rustix::io::Errno::DQUOT.into(),
            Self::NoHandles => rustix::io::Errno::MFILE.into(),
            Self::ReadOnly => rustix::io::Errno::ROFS.into(),
            Self::Short => ErrorKind::UnexpectedEof.into(),
        }
    }
}

/// How much of a failing write is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WrittenPart {
    /// A random part, chosen by the seed.
    #[default]
    ByChance,
    /// Nothing.
    Nothing,
    /// The first half.
    Half,
    /// All of it. Only the result is an error.
    All,
}

/// How often a fault occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recurrence {
    /// Only for the first matching operation.
    Once,
    /// For every matching operation, until the faults are cleared.
    Always,
}

/// A fault that waits for a matching operation.
///
/// A failing write may have written any part of its bytes. After a failing sync the unsynced bytes
/// are only in the cache: the kernel has marked the pages clean. Later syncs report success but do
/// not write these pages, also in the next process. Only [`write_again`](crate::storage::write_again)
/// makes them durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The operation that fails.
    pub operation: Operation,
    /// Only paths that contain this text. Empty for all paths.
    pub path_contains: String,
    /// Number of matching operations that succeed first.
    pub after: u32,
    /// The failure.
    pub failure: Failure,
    /// How often it occurs.
    pub lasting: Recurrence,
    /// How much a failing write has written.
    pub written: WrittenPart,
}

impl Fault {
    /// The next `operation` on any path fails once.
    #[must_use]
    pub const fn next(operation: Operation, failure: Failure) -> Self {
        Self {
            operation,
            path_contains: String::new(),
            after: 0,
            failure,
            lasting: Recurrence::Once,
            written: WrittenPart::ByChance,
        }
    }

    /// Restricts the fault to paths that contain `text`.
    #[must_use]
    pub fn on_path(self, text: &str) -> Self {
        Self { path_contains: text.to_owned(), ..self }
    }
}

/// A recorded call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The operation.
    pub operation: Operation,
    /// The file or directory.
    pub path: PathBuf,
    /// The position, for reads and writes.
    pub position: Position,
    /// The length in bytes, for reads and writes.
    pub bytes: u64,
}

/// The fault that affects an operation.
#[derive(Clone, Debug)]
pub(super) struct FaultEffect {
    pub(super) failure: Failure,
    pub(super) written: WrittenPart,
}

/// The pending faults and the recorded calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    waiting: Vec<Fault>,
    pub(super) calls: Option<Vec<Call>>,
}

impl Faults {
    pub(super) fn add(&mut self, fault: Fault) {
        self.waiting.push(fault);
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Records a call, if recording is on.
    pub(super) fn note(&mut self, operation: Operation, path: &Path) {
        if let Some(calls) = &mut self.calls {
            calls.push(Call { operation, path: path.to_path_buf(), position: Position::ZERO, bytes: 0 });
        }
    }

    /// Adds the byte range to the last recorded call.
    pub(super) fn note_range(&mut self, position: Position, len: usize) {
        if let Some(call) = self.calls.as_mut().and_then(|calls| calls.last_mut()) {
            call.position = position;
            call.bytes = u64::try_from(len).unwrap_or(u64::MAX);
        }
    }

    /// Returns the failure for this operation, if a fault matches.
    pub(super) fn strike(&mut self, operation: Operation, path: &Path) -> Option<FaultEffect> {
        let path = path.to_string_lossy();
        let mut struck = None;
        self.waiting.retain_mut(|fault| {
            let matches = fault.operation == operation && path.contains(&fault.path_contains);
            if struck.is_some() || !matches {
                return true;
            }
            if let Some(fewer) = fault.after.checked_sub(1) {
                fault.after = fewer;
                return true;
            }

            struck = Some(FaultEffect { failure: fault.failure.clone(), written: fault.written });
            fault.lasting == Recurrence::Always
        });
        struck
    }
}
