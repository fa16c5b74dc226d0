//! Converts the errors and the panics of raft-engine, the library that stores the raft log, to
//! [`RaftLogError`].
//!
//! Callers react differently to a full disk, a failed disk and damaged data. So they need these cases as
//! variants.

use std::any::Any;
use std::io;
use std::path::Path;

use raft_engine::Error as E;
use tidelog_engine::storage::is_full;

use super::{BadBlock, RaftLogError};

/// Converts an error of the disk.
pub(super) fn disk_error(dir: &Path, action: &'static str, source: io::Error) -> RaftLogError {
    if let Some(block) = BadBlock::within(&source) {
        return block.clone().into();
    }

    let path = dir.to_path_buf();
    if is_full(&source) {
        // raft-engine's text says less than the error kind.
        return RaftLogError::Full { path, source: source.kind().into() };
    }
    RaftLogError::Io { path, action, source }
}

/// Converts an error of raft-engine. If the disk was full, raft-engine has truncated the file to
/// its old length and changed nothing in memory.
pub(super) fn engine_error(dir: &Path, action: &'static str, error: E) -> RaftLogError {
    let damaged = |found| RaftLogError::Damaged {
        path: dir.to_path_buf(),
        place: action.to_owned(),
        expected: "intact files".to_owned(),
        found,
    };
    match error {
        E::Io(source) => disk_error(dir, action, source),
        // Neither the current file nor the next one had enough space.
        E::TryAgain(_) => disk_error(dir, action, io::ErrorKind::StorageFull.into()),
        E::Corruption(found) => damaged(found),
        E::Codec(_) | E::Protobuf(_) => damaged(error.to_string()),
        E::InvalidArgument(_) | E::EntryCompacted | E::EntryNotFound | E::Full | E::Other(_) => {
            disk_error(dir, action, io::Error::other(error.to_string()))
        }
    }
}

/// Converts a panic that ended a purge.
pub(super) fn purging_panic(panic: &(dyn Any + Send)) -> E {
    let says = |what: &str| panic.downcast_ref::<String>().is_some_and(|words| words.contains(what));
    if says("StorageFull") || says("QuotaExceeded") || says("TryAgain") {
        return E::Io(io::ErrorKind::StorageFull.into());
    }
    E::Other("it panicked; see the lines above".into())
}

/// Converts a panic that ended the opening. Its causes: damaged files, no thread available, or a
/// disk error while raft-engine created its next files.
pub(super) fn opening_panic(dir: &Path, panic: &(dyn Any + Send)) -> RaftLogError {
    let words = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    let says = |what| words.is_some_and(|words| words.contains(what));
    let refused = |source| disk_error(dir, "open the raft log", source);
    if says("ThreadPoolBuildError") {
        return refused(io::Error::other("the system cannot create a thread"));
    }
    if says("StorageFull") || says("QuotaExceeded") {
        return refused(io::ErrorKind::StorageFull.into());
    }
    if says("`Err` value: Io(") {
        return refused(io::Error::other("cannot create the next file; see the log lines above"));
    }

    RaftLogError::Damaged {
        path: dir.to_path_buf(),
        place: "some file".to_owned(),
        expected: "a raft log".to_owned(),
        found: "content on which recovery panicked; see the log lines above".to_owned(),
    }
}
