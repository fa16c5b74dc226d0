//! Errors of the archive. Each names the object or the segment, and what did not happen.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_engine::encryption::KeyError;
use tidelog_engine::log::LogError;
use tidelog_engine::replica::{CopyFault, SealedFault};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{LogId, Offset};

use crate::manifest::ManifestFault;
use crate::objects::ObjectError;

/// Something could not be stored in the archive, or not be read from it.
///
/// The archive never contains a manifest of an incomplete segment, whatever failed.
#[derive(Clone, Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ArchiveError {
    /// An operation on the object store failed.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// An object does not have the content that its name or its manifest states.
    #[error(
        "E1610 archived object {object} is damaged: {what} is {found}, expected {expected}; nothing of it was used: restore \
         the object from another copy, or archive its segment again"
    )]
    Damaged { object: String, what: &'static str, expected: String, found: String },
    /// An object is not a valid manifest.
    #[error(
        "E1611 archived manifest {object} is unusable: {fault}; its segment was not read: restore the object from another \
         copy, or archive its segment again"
    )]
    Manifest { object: String, fault: ManifestFault },
    /// The local file of a segment cannot be read.
    #[error(
        "E1612 {log:#}: cannot read segment {base} to archive it: {source}; the stored pieces are kept, and a later upload \
         continues: check the disk, or archive it from another replica"
    )]
    Unreadable { log: LogId, base: Offset, source: Arc<io::Error> },
    /// The local file of a segment is damaged, or not sealed.
    #[error(
        "E1613 {log:#}: segment {base} is damaged on this node, so it was not archived: {fault}; archive it from another \
         replica"
    )]
    Unfit { log: LogId, base: Offset, fault: CopyFault },
    /// Another process removed the segment from the archive during the upload.
    #[error(
        "E1614 {log:#}: segment {base} was removed from the archive while it was copied there; it is not archived: upload \
         it again if the log still has it"
    )]
    Removed { log: LogId, base: Offset },
    /// A local file cannot be written or read.
    #[error("E1615 {path}: cannot {action}: {source}; the archive is unchanged: check the disk")]
    Disk { path: PathBuf, action: &'static str, source: Arc<io::Error> },
    /// A segment was copied from the archive, but it is not a valid segment.
    #[error(
        "E1616 archived segment {object} is not a valid segment: {source}; the local copy was removed: restore the objects \
         from another copy, or archive the segment again"
    )]
    Invalid { object: String, source: Arc<LogError> },
    /// The archive does not have the offset.
    #[error(
        "E1617 {log:#}: offset {asked} is not in the archive, which has the offsets {start}..{end}: read from an offset in \
         that range"
    )]
    NotArchived { log: LogId, asked: Offset, start: Offset, end: Offset },
    /// The archive has records before and behind these offsets, or a node has those behind them.
    #[error(
        "E1621 {log:#}: the archive has lost the records {start}..{end}, and the nodes no longer have them: copy their \
         objects back, or continue at offset {end}"
    )]
    Lost { log: LogId, start: Offset, end: Offset },
    /// All pieces of a segment have their digests, but a batch or the index in them is damaged.
    #[error(
        "E1618 archived segment {object} is damaged: {fault}; nothing was returned: restore its objects from another copy, or \
         archive the segment again"
    )]
    Unsound { object: String, fault: SealedFault },
    /// An object is not a valid manifest of a backup.
    #[error(
        "E1619 backup manifest {object} is unusable: {fault}; a restore uses the checkpoints of the backup instead: restore \
         the object from another copy, or take a new backup"
    )]
    Backup { object: String, fault: ManifestFault },
    /// An intact batch cannot be decrypted, or the archive would lack its key.
    #[error("{source} (offset {offset} in the archive)")]
    Key { offset: Offset, source: KeyError },
}

impl ArchiveError {
    /// Whether the store has answered, and an object is missing or damaged. After any other error, the object
    /// may be whole.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::Object(
                ObjectError::Missing { .. } | ObjectError::TooLong { .. } | ObjectError::Unreadable { .. }
            ) | Self::Damaged { .. }
                | Self::Manifest { .. }
                | Self::Backup { .. }
        )
    }

    /// Whether the same call may succeed later without any change by an operator.
    #[must_use]
    pub const fn is_worth_a_retry(&self) -> bool {
        matches!(self, Self::Object(error) if error.is_worth_a_retry())
    }
}
