//! Sorts the errors of the operating system by what they mean to the engine.
//!
//! A full disk and a lack of file descriptors may pass, so the engine can try again later. An error of the
//! medium may mean that bytes are lost. Each case needs another reaction.

use std::io::{self, ErrorKind};

use rustix::io::Errno;

/// Whether an error means that the disk is full, or that the quota of this user is used up.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Turns the error that a path does not exist into `None`.
pub(crate) fn if_there<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}

/// Whether an error of opening a file means that no file descriptor or no memory is left.
pub(crate) fn is_out_of_handles(error: &io::Error) -> bool {
    let scarce = [Errno::MFILE, Errno::NFILE, Errno::NOMEM].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|said| scarce.contains(&said)) || is_not_opened(error)
}

/// A file that is opened lazily could not be opened, for lack of a file descriptor. Nothing was
/// done with the file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LazyOpenError(io::Error);

/// Marks the error of a lazy opening if it means a lack of file descriptors. A write to an open
/// file may fail with the same error number, but then part of the data may have been written.
pub(crate) fn not_opened(error: io::Error) -> io::Error {
    if is_out_of_handles(&error) { io::Error::new(error.kind(), LazyOpenError(error)) } else { error }
}

/// Whether an error was marked by [`not_opened`].
pub(crate) fn is_not_opened(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<LazyOpenError>())
}

/// Whether an error means that the medium cannot return these bytes. False if the process lacks a
/// resource, or if the bytes do not exist.
#[must_use]
pub fn is_refusal(error: &io::Error) -> bool {
    const LACKING: [Errno; 6] =
        [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::ACCESS, Errno::PERM, Errno::BADF];
    let lacking = LACKING.iter().any(|lacking| error.raw_os_error() == Some(lacking.raw_os_error()));
    let none = matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::NotFound | ErrorKind::Interrupted | ErrorKind::NotConnected
    );
    !lacking && !none && !is_not_opened(error)
}
