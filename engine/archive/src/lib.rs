//! The archive: a copy of logs in an object store, from which a cluster can be restored.
//!
//! An upload can stop at any point, and an old and a new leader may upload at the same time. So objects
//! normally never change, and the name of an object determines its content. As a result:
//! - Two leaders that upload the same segment write the same objects.
//! - Every step can be repeated, and an upload continues at the first missing piece.
//! - No piece of a segment is overwritten with other content, so no reader sees half of a change.
//!
//! There are two exceptions. Each node overwrites its [`Coverage`] report, which says how recent the archive
//! is. And the upload of a compacted segment overwrites the manifest of the older copy.
//!
//! A sealed (complete) segment file becomes pieces of 8 MiB, and a manifest that lists the pieces.
//! [`Archive::upload`] writes the manifest last, after it has read every piece back. So a manifest proves a
//! complete and verified copy.
//!
//! All input and output goes through [`Objects`], which a simulator implements, too. Nothing here spawns a
//! task, sleeps or reads a clock, except in the module `remote`.
//!
//! | for | use |
//! |---|---|
//! | storing, listing and removing segments, checkpoints and backups | [`Archive`] |
//! | copying a segment back to a disk | [`download()`], [`salvage`] |
//! | reading old records without a copy | [`ArchiveReader`] |
//! | S3, Azure, Google Cloud and directories | [`remote::open`]; clouds need the Cargo feature `cloud` |
//! | tests and simulations | [`MemoryObjects`] |
//!
//! `docs/formats/archive.md` describes the names and the manifest.
//!
//! Not here: when to upload and what to remove (`tidelog-node`).

mod archive;
mod backup;
mod checkpoints;
mod counting;
mod coverage;
mod digest;
mod download;
mod error;
mod history;
mod inventory;
mod isolating;
mod keys;
mod manifest;
mod names;
mod objects;
mod reading;
pub mod remote;

pub use archive::{Archive, CheckDepth};
pub use backup::{Backup, BackupLog, StoredBackup};
pub use checkpoints::{CHECKPOINTS_KEPT, FoundCheckpoint};
pub use coverage::{Coverage, CurrentCheckpoint, GroupCoverage};
pub use digest::Digest;
pub use download::{download, salvage};
pub use error::ArchiveError;
pub use history::{Inclusion, complete_from, history_up_to, history_without_overlap};
pub use inventory::{MissingOffsets, PieceBytes, StoredLog};
pub use keys::{KEY_FILES_AT_ONCE, ListedKeys};
pub use manifest::{AppendTimes, Manifest, ManifestFault};
pub use names::{
    ArchiveId, ArchivedSegment, BACKUP_NAME_BYTES_MAX, BackupName, PIECE_BYTES, StoredCheckpoint,
};
pub use objects::memory::MemoryObjects;
pub use objects::{ObjectError, ObjectFuture, ObjectInfo, Objects};
pub use reading::{ArchiveReader, ArchivedRead, RANGE_BYTES_MIN};
