//! The error type for all operations of a [`Log`](crate::Log).
//!
//! Its variant tells the caller whether the records of a failed append may be in the log.

use std::fmt;

use tidelog_wire::codes::Coded;
use tidelog_wire::records::{BuildError, RecordsError};

use crate::directory::OpenError;
use crate::embedded::EmbeddedError;
use crate::encryption::KeyError;
use crate::log::{AppendError, ReadError};

/// Why an operation on a [`Log`](crate::Log) failed.
///
/// The text begins with a stable code, which has a page in `docs/errors`, and ends with the next
/// step. `Debug` gives the same text, so a `main` that returns this error prints it.
#[derive(thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// The directory was not opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log refused the operation. Nothing was appended or removed.
    #[error(transparent)]
    Refused(#[from] EmbeddedError),
    /// A write or sync of the group failed. After the log is opened again, it contains the whole
    /// group or nothing of it. Until then it takes no more appends, except after
    /// [`SyncError::NotYet`](crate::log::SyncError::NotYet).
    #[error(
        "{0}; this group may or may not be in the log: open the log again and read its end before you \
         append the group again"
    )]
    InDoubt(EmbeddedError),
    /// The group does not fit into one batch. Nothing was appended.
    #[error(
        "E0250 a group of {records} records or more does not fit into {bytes_max} bytes and \
         {records_max} records; nothing was appended: append it as several groups"
    )]
    GroupTooLarge {
        /// The number of records up to the first that does not fit.
        records: u32,
        bytes_max: usize,
        records_max: u32,
    },
    /// The log does not end where a conditional append has expected. Nothing was appended.
    #[error(
        "E0253 the log ends at offset {end}, but the append expects {expected}; nothing was appended: read the \
         log up to its end, and decide again"
    )]
    Conflict { expected: u64, end: u64 },
    /// The group cannot be encoded. Nothing was appended.
    #[error(transparent)]
    Encode(#[from] BuildError),
    /// The records from the requested offset up to `start` were removed. Reading continues at
    /// `start`.
    #[error(
        "E0251 the records before offset {start} were removed; reading continues there: keep more of \
         the log if you need them"
    )]
    Trimmed { start: u64 },
    /// A part of the log cannot be read. Reading continues behind damaged and unreadable ranges,
    /// and ends after any other error.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The records of one group cannot be decoded. Reading continues at `next`.
    #[error("{source}; the group begins at offset {offset}, and reading continues at {next}")]
    Decode { offset: u64, next: u64, source: RecordsError },
    /// The log was closed or dropped.
    #[error(
        "E0252 the log was closed while it was read: open it again and continue behind the last record \
         that you read"
    )]
    Closed,
    /// A key is missing or damaged. No record was appended or removed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// One group cannot be decrypted. Reading ends. To skip the group, read again from `next`.
    #[error("{source}; reading ends at offset {offset}, and the next group begins at {next}")]
    Decrypt { offset: u64, next: u64, source: KeyError },
}

impl Error {
    /// The error of a failed append.
    pub(super) fn of_append(error: EmbeddedError) -> Self {
        match error {
            EmbeddedError::Append(AppendError::Io { .. }) | EmbeddedError::Sync(_) => Self::InDoubt(error),
            EmbeddedError::Append(_) | EmbeddedError::Log(_) | EmbeddedError::Checkpoint(_) => {
                Self::Refused(error)
            }
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
