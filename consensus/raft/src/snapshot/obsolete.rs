//! Makes disk space for a snapshot, by dropping local records that the snapshot no longer has.
//!
//! A node that was away still has old records, and its disk may not hold the snapshot's files beside them. A
//! snapshot has only committed state. So no replica will ever need a record before the first file that the
//! snapshot lists for a partition log, or a record of a deleted log. Such records are **obsolete**.
//!
//! 1. Write the first needed offset of each log durably to the file `obsolete` in the snapshot's staging
//!    directory. That offset is at most the log end in this replica's checkpoints. If the other replicas are
//!    lost, an operator may restart the raft group from these checkpoints (an *unsafe recovery*), and the
//!    records written after that must never count as obsolete.
//! 2. Let the engine free the space of the records before these offsets.
//! 3. Each start repeats step 2 before it opens the logs, so that it does not report the missing records as
//!    lost.
//!
//! The replica keeps its checkpoints, its raft log and its vote. The file stays until a snapshot is installed,
//! or until an unsafe recovery.
//!
//! | at | size | field | meaning |
//! |---:|-----:|---|---|
//! |  0 |    4 | crc32c | of the rest; a file that does not verify is ignored |
//! |  4 |    4 | `logs` | how many follow |
//! |  8 |   20 | each log | `generation` (8), `partition` (4), the first offset that is not obsolete (8) |
//! |    |    4 | `trimmed` | how many follow |
//! |    |   20 | each log | as above, with the log start of the snapshot |

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::replica::{Checkpoint, Engine};
use tidelog_engine::storage::{Storage, is_full, read_whole, replace_file};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use super::error::{SnapshotError, io, unsynced};
use super::install::staging_of;
use super::manifest::LOGS_MAX;
use super::staging::{OBSOLETE, Staging, staged_groups};
use crate::core::MANIFEST_BYTES_MAX;

/// The first offset of each log that is not obsolete.
#[derive(Debug, Default)]
struct Starts {
    logs: BTreeMap<LogId, Offset>,
    /// The log starts in the snapshot. They may be above the checkpoints of this replica.
    trimmed: BTreeMap<LogId, Offset>,
}

encode_struct!(Starts { logs: map LOGS_MAX, trimmed: map LOGS_MAX });

/// Drops the records of `group` that the staged snapshot with this digest has made obsolete. That includes all records of the
/// logs that the group has `deleted` before it. No installation or repair of the group may be under way.
///
/// # Errors
/// [`SnapshotError::Io`], [`SnapshotError::Manifest`]: nothing was removed.
pub fn remove_obsolete(
    engine: &Engine,
    group: GroupId,
    digest: u64,
    deleted: &[LogId],
) -> Result<(), SnapshotError> {
    let staging = staging_of(engine, group);
    let Some((manifest, _)) = staging.manifest(digest)? else { return Ok(()) };
    let checkpoint =
        manifest.checkpoint().map_err(|fault| SnapshotError::Manifest { group, digest, fault })?;
    let mut trimmed: BTreeMap<LogId, Offset> =
        checkpoint.logs.iter().map(|log| (log.log, log.state.start)).collect();
    let mut of_snapshot = trimmed.clone();
    for (log, file) in manifest.files() {
        of_snapshot.entry(log).and_modify(|start| *start = file.base.min(*start));
    }

    for log in deleted {
        trimmed.insert(*log, Offset(u64::MAX));
        of_snapshot.insert(*log, Offset(u64::MAX));
    }

    // Another leader may have offered a newer snapshot before.
    let mut starts = recorded(&staging)?;
    for (log, start) in of_snapshot {
        let Some(end) = engine.checkpointed_end(log) else { continue };
        raise(&mut starts.logs, log, start.min(end));
    }

    for (log, start) in trimmed {
        raise(&mut starts.trimmed, log, start);
    }

    let path = staging.dir().join(OBSOLETE);
    let content = starts.to_bytes();
    let file = [crc32c::crc32c(&content).to_le_bytes().as_slice(), &content].concat();
    let write = || replace_file(staging.storage.as_ref(), &path, &file);
    engine.with_reserve(write, is_full).map_err(io(&path, "write the file"))?;
    remove(engine, &starts);
    Ok(())
}

/// Repeats an earlier [`remove_obsolete`]. Call it after an installation or repair is finished, and before the logs are opened.
/// If the record cannot be read, the missing segments count as damaged.
pub fn remove_obsolete_again(engine: &Engine, group: GroupId) {
    match recorded(&staging_of(engine, group)) {
        Ok(starts) => remove(engine, &starts),
        Err(error) => tracing::warn!(%group, "cannot tell which segments are obsolete: {error}"),
    }
}

/// Ends the effect of [`remove_obsolete`] on later starts, durably. The removed segments then count as damaged. For an
/// unsafe recovery, after which the trims that have made them obsolete may never be applied.
///
/// # Errors
/// [`SnapshotError::Io`], [`SnapshotError::SyncFailed`].
pub fn forget_obsolete(engine: &Engine) -> Result<(), SnapshotError> {
    for group in staged_groups(engine.storage().as_ref(), engine.dir()) {
        remove_record(&staging_of(engine, group))?;
    }
    Ok(())
}

/// Ends the effect of [`remove_obsolete`] on the logs of an adopted checkpoint, at once and durably. They may have live records
/// below the recorded offsets: an unsafe recovery on another node may have lost the trim.
pub(super) fn end_obsolete(engine: &Engine, adopted: &Checkpoint) -> Result<(), SnapshotError> {
    remove_record(&staging_of(engine, adopted.group))?;
    for known in &adopted.logs {
        engine.end_obsolete(known.log);
    }
    Ok(())
}

fn remove_record(staging: &Staging) -> Result<(), SnapshotError> {
    staging.remove(&staging.dir().join(OBSOLETE))?;
    staging.storage.sync_dir(staging.dir()).map_err(unsynced(staging.dir()))
}

/// The first offset of each log that is not obsolete, for all groups in `data_dir`. Only reads, and leaves out a group whose
/// record cannot be read.
#[must_use]
pub fn obsolete_ends(storage: &Arc<dyn Storage>, data_dir: &Path) -> BTreeMap<LogId, Offset> {
    of_all_groups(storage, data_dir, |starts| starts.logs)
}

/// The offset up to which the group has trimmed each log of [`obsolete_ends`].
#[must_use]
pub fn trimmed_ends(storage: &Arc<dyn Storage>, data_dir: &Path) -> BTreeMap<LogId, Offset> {
    of_all_groups(storage, data_dir, |starts| starts.trimmed)
}

fn of_all_groups(
    storage: &Arc<dyn Storage>,
    data_dir: &Path,
    part: fn(Starts) -> BTreeMap<LogId, Offset>,
) -> BTreeMap<LogId, Offset> {
    let mut ends = BTreeMap::new();
    for group in staged_groups(storage.as_ref(), data_dir) {
        let staging = Staging::new(Arc::clone(storage), data_dir, group);
        for (log, end) in part(recorded(&staging).unwrap_or_default()) {
            raise(&mut ends, log, end);
        }
    }
    ends
}

fn raise(offsets: &mut BTreeMap<LogId, Offset>, log: LogId, to: Offset) {
    let known = offsets.entry(log).or_default();
    *known = to.max(*known);
}

/// The records that may be missing in the files of the logs. None if the record of them cannot be read.
pub(super) fn obsolete_ranges(staging: &Staging) -> Vec<(LogId, Range<Offset>)> {
    let starts = recorded(staging).unwrap_or_default();
    starts.logs.into_iter().map(|(log, start)| (log, Offset::ZERO..start)).collect()
}

fn remove(engine: &Engine, starts: &Starts) {
    for (log, start) in &starts.logs {
        if let Err(error) = engine.remove_obsolete(*log, *start) {
            tracing::warn!(%log, "cannot free the space of obsolete records: {error}");
        }
    }
}

fn recorded(staging: &Staging) -> Result<Starts, SnapshotError> {
    let path = staging.dir().join(OBSOLETE);
    let file = match read_whole(staging.storage.as_ref(), &path, MANIFEST_BYTES_MAX) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::FileTooLarge) => Vec::new(),
        read => read.map_err(io(&path, "read the file"))?,
    };
    let verified = file
        .split_first_chunk()
        .filter(|(crc, content)| u32::from_le_bytes(**crc) == crc32c::crc32c(content));
    Ok(verified.and_then(|(_, content)| Starts::from_bytes(content).ok()).unwrap_or_default())
}
