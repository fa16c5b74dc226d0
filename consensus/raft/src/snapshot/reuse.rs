//! Finds the parts of a snapshot that this node already has.
//!
//! A follower often has most segments already, and fetching them again would take long. So for each file that
//! the snapshot's manifest lists, the follower uses the cheapest safe source:
//! 1. The complete file in *staging*, the directory for fetched files. It was verified when it was staged, and
//!    is verified again after a restart.
//! 2. The sealed segment in the partition log, if length, header and footer match. The segment is used in
//!    place, unless it is known to be damaged. Unless this node's checkpoint covers the segment, it is written
//!    again, synced and verified first.
//! 3. The first part of the file, in staging or in the partition log. The longer part is kept or copied. So
//!    for an active segment, only the missing tail is fetched.
//! 4. Otherwise the whole file is fetched.
//!
//! A first part is not verified yet. The complete file is verified by its chain (the running hash of its
//! records) before it is used.
//!
//! A part from the log ends where this node's checkpoint ends. Behind that may be frames (stored batches) that
//! were written before their commit, and were never committed. The chain does not cover their leader epoch or
//! their append time, so it cannot tell such a frame from the committed retry of its batch.

use std::sync::Arc;

use tidelog_engine::replica::LogState;
use tidelog_engine::storage::{File, OpenMode, Position, write_again};
use tidelog_wire::lengths::wide;

use super::error::{SnapshotError, io, unsynced};
use super::manifest::SegmentFile;
use super::staging::{Kind, Staging};
use super::verify::{Owner, begins_as, is_same_sealed, verified_prefix, verify};

/// Size of one copy operation, in bytes.
const COPY_BYTES: usize = 256 * 1024;

/// The local part of a file.
pub(super) enum LocalFile {
    /// The complete file, in staging.
    Staged,
    /// The complete file, in its log.
    InPlace,
    /// The first part, possibly empty, in staging.
    Part(Part),
}

/// An incomplete file in staging.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) file: Arc<dyn File>,
    pub(super) length: u64,
}

/// Looks for local copies of `wanted`. Unless a complete one exists, creates an incomplete file in
/// staging. `committed` is the state of the log in this node's checkpoint.
pub(super) fn find_local(
    staging: &Staging,
    owner: Owner,
    wanted: &SegmentFile,
    trust_own: bool,
    committed: Option<&LogState>,
) -> Result<LocalFile, SnapshotError> {
    let whole = staging.path(owner.log, wanted.base, Kind::Whole);
    let part = staging.path(owner.log, wanted.base, Kind::Part);
    if let Some(file) = staging.open(&whole, OpenMode::Read)? {
        if verify(&*file, &whole, owner, wanted).is_ok() {
            return Ok(LocalFile::Staged);
        }
        // It may belong to an older manifest and be shorter. Continue it, and verify it at the end.
        drop(file);
        staging.rename(&whole, &part)?;
    }

    let in_place = staging.open(&staging.place(owner.log, wanted.base), OpenMode::Read)?;
    let is_checkpointed = committed.is_some_and(|state| wanted.base < state.sealed_end());
    if trust_own
        && let Some(held) = &in_place
        && is_same_sealed(&**held, owner, wanted)
        && (is_checkpointed || is_whole_after_sync(staging, &**held, owner, wanted)?)
    {
        return Ok(LocalFile::InPlace);
    }

    let own = in_place.filter(|held| trust_own && begins_as(&**held, owner, wanted));
    let committed_bytes = match committed {
        Some(_) if is_checkpointed => u64::MAX,
        Some(state) if wanted.base == state.active_base => state.active_position.get(),
        _ => 0,
    };
    let own_length =
        own.as_ref().map_or(Ok(0), |held| held.len()).map_err(io(&part, "get the file length"))?;
    let own_length = own_length.min(committed_bytes).min(wanted.length);

    if let Some(file) = staging.open(&part, OpenMode::ReadWrite)? {
        let length = file.len().map_err(io(&part, "get the file length"))?;
        if length <= wanted.length && length >= own_length {
            file.sync().map_err(unsynced(&part))?;
            // With a bad block, or on a full disk, the file is fetched again.
            if write_again(&*file, 0..length).is_ok() {
                return Ok(LocalFile::Part(Part { file, length }));
            }
        }

        drop(file);
        staging.remove(&part)?;
    }

    let file = staging.storage.open(&part, OpenMode::CreateNew).map_err(io(&part, "create the file"))?;
    let length = match own {
        Some(held) => copy(&*held, &*file, own_length).map_err(io(&part, "copy the first part"))?,
        None => 0,
    };
    Ok(LocalFile::Part(Part { file, length }))
}

/// Makes a segment in its log durable, which otherwise only a checkpoint does. Returns whether it is `wanted` then. After
/// a failed sync, the cache may have dropped pages that the disk lacks.
fn is_whole_after_sync(
    staging: &Staging,
    held: &dyn File,
    owner: Owner,
    wanted: &SegmentFile,
) -> Result<bool, SnapshotError> {
    staging.sync_in_place(owner.log, wanted.base)?;
    Ok(verify(held, &staging.place(owner.log, wanted.base), owner, wanted).is_ok())
}

/// Truncates an invalid file to its valid first part, so that only the rest is fetched again. Returns the
/// length of that part in bytes.
pub(super) fn cut_back(staging: &Staging, owner: Owner, wanted: &SegmentFile) -> Result<u64, SnapshotError> {
    let part = staging.path(owner.log, wanted.base, Kind::Part);
    let Some(file) = staging.open(&part, OpenMode::ReadWrite)? else { return Ok(0) };
    let valid = verified_prefix(&*file, &part, owner, wanted).map_err(io(&part, "read the file"))?;
    file.truncate(valid).map_err(io(&part, "truncate the file"))?;
    Ok(valid)
}

/// Copies the content of `from` up to its first unreadable piece, at most `bytes_max`. Returns the copied bytes.
fn copy(from: &dyn File, to: &dyn File, bytes_max: u64) -> std::io::Result<u64> {
    let end = from.len()?.min(bytes_max);
    let mut at = 0u64;
    let mut buffer = vec![0; COPY_BYTES];
    while at < end {
        let left = usize::try_from(end.saturating_sub(at)).unwrap_or(usize::MAX).min(COPY_BYTES);
        let Some(piece) = buffer.get_mut(..left) else { break };
        if from.read_at(Position(at), piece).is_err() {
            break;
        }
        to.write_at(Position(at), &[piece])?;
        at += wide(left);
    }
    Ok(at)
}

/// Verifies and syncs a file that has its full length, and marks it as complete.
pub(super) fn complete(staging: &Staging, owner: Owner, wanted: &SegmentFile) -> Result<(), SnapshotError> {
    let part = staging.path(owner.log, wanted.base, Kind::Part);
    let file = staging.storage.open(&part, OpenMode::ReadWrite).map_err(io(&part, "open the file"))?;
    verify(&*file, &part, owner, wanted)?;
    file.sync().map_err(unsynced(&part))?;
    drop(file);
    staging.rename(&part, &staging.path(owner.log, wanted.base, Kind::Whole))
}
