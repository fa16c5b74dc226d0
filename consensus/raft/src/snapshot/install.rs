//! Installs a snapshot whose files are *staged*: fetched into the staging directory, and verified. That
//! replaces the old state of a raft group on this node.
//!
//! The installation changes many files, and a crash can interrupt it at any point. A mix of old and new files
//! must never run. So the core first writes an **install mark**, which names the snapshot, and raft's hard
//! state (term, vote and commit index) to the raft log, in one synced batch. From then on, the installation can
//! only go forward, and every step can be repeated:
//! 1. Rename each staged file to its place in its partition log, and sync the log's directory. A file that is
//!    no longer in staging must be in place already. Its directory is synced again, because a killed process
//!    may not have synced the rename.
//! 2. Write the snapshot's checkpoint durably, and remove newer checkpoints. An earlier replica on this node
//!    may have had more entries than the snapshot, but the new replica does not have them. Each raft group
//!    other than the meta group also removes its older checkpoints. No raft log continues those checkpoints,
//!    and in an idle raft group they would keep the replaced segments forever.
//! 3. Durably remove the list of old records that were dropped to make space (`super::obsolete`), because it
//!    describes the old files.
//! 4. In one synced batch, remove the raft group's entries and the install mark from the raft log, and keep the
//!    hard state.
//!
//! After a crash before the mark is written, the old state is valid and the fetch continues from staging.
//! After a later crash, the next start repeats these steps before it creates the replica. Staging is removed
//! last. If a crash leaves files there, the next fetch removes them.
//!
//! The writers of the raft group's logs must be closed before the installation, and opened afterwards from the
//! returned checkpoint.

use std::io::ErrorKind;
use std::sync::Arc;

use tidelog_engine::replica::{AdoptError, Checkpoint, CheckpointError, Engine, EntryId};
use tidelog_engine::storage::{OpenMode, parent};
use tidelog_wire::ids::{GroupId, LogId};

use super::error::SnapshotError;
use super::fetch::StagedSnapshot;
use super::manifest::Manifest;
use super::obsolete::end_obsolete;
use super::staging::{Kind, Staging};
use super::verify::{Owner, is_same_sealed};
use crate::core::SnapshotInstallation;
use crate::raft_log::{GroupWrite, RaftLog};

/// Installs a snapshot, or continues an interrupted installation. Durable on return.
///
/// Returns the checkpoint from which the group must be opened. Logs of the group that are not in it
/// were deleted: the caller removes their files.
///
/// # Errors
/// The mark stays, and the installation must be retried, at the latest at the next start. Only
/// [`SnapshotError::StagingLost`] is permanent.
pub fn install(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    request: &SnapshotInstallation,
) -> Result<Checkpoint, SnapshotError> {
    let snapshot = EntryId { index: request.mark.index, term: request.mark.term };
    let checkpoint = put_in_place(engine, request.group, snapshot, request.mark.digest)?;
    if request.group != GroupId::META {
        let removed = engine.remove_checkpoints_before(request.group, snapshot.index);
        removed.map_err(|error| not_stored(request.group, error))?;
    }

    end_obsolete(engine, &checkpoint)?;
    let write = GroupWrite {
        clear: true,
        hard_state: Some(request.hard_state.clone()),
        ..GroupWrite::new(request.group)
    };
    raft_log.write(&[write], true)?;
    discard(&staging_of(engine, request.group));
    Ok(checkpoint)
}

/// Repairs a group that lost segments: replaces its files and checkpoint with those of a staged
/// snapshot. The raft log does not change. It must have every entry after the snapshot, and the
/// replica continues from there as after a restart.
///
/// The group's writers must be closed before, and opened afterwards from the returned checkpoint,
/// which must then be the newest one.
///
/// After an error or a crash in between, [`finish_repair`] must continue before the group is opened: the staged
/// segments may be compacted further than the others, or less far, and only together they are one log.
///
/// # Errors
/// As [`install`].
pub fn repair(
    engine: &Engine,
    group: GroupId,
    snapshot: EntryId,
    digest: u64,
) -> Result<Checkpoint, SnapshotError> {
    let staging = staging_of(engine, group);
    staging.begin_repair(snapshot, digest)?;
    let checkpoint = put_in_place(engine, group, snapshot, digest)?;
    end_obsolete(engine, &checkpoint)?;
    staging.end_repair()?;
    discard(&staging);
    Ok(checkpoint)
}

/// Finishes a repair that was interrupted, if there is one.
///
/// # Errors
/// As [`install`].
pub fn finish_repair(engine: &Engine, group: GroupId) -> Result<Option<Checkpoint>, SnapshotError> {
    let begun = staging_of(engine, group).repair()?;
    begun.map(|(snapshot, digest)| repair(engine, group, snapshot, digest)).transpose()
}

/// Forgets an interrupted repair of an earlier replica, before a new one begins.
///
/// # Errors
/// [`SnapshotError::Io`].
pub fn forget_repair(engine: &Engine, group: GroupId) -> Result<(), SnapshotError> {
    let staging = staging_of(engine, group);
    if staging.repair()?.is_some() { staging.end_repair() } else { Ok(()) }
}

/// Whether the files that a staged snapshot uses in place are still those of its manifest. Compaction may have
/// replaced them before they were pinned.
///
/// # Errors
/// [`SnapshotError::Io`].
pub fn are_in_place(engine: &Engine, staged: &StagedSnapshot) -> Result<bool, SnapshotError> {
    let staging = staging_of(engine, staged.offer.group);
    let Some((manifest, _)) = staging.manifest(staged.offer.digest)? else { return Ok(false) };
    for (log, file) in manifest.files() {
        if staged.reused.contains(&(log, file.base)) && !lies_in_place(&staging, &manifest, log, &file)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The checkpoint of the staged snapshot with this digest. `None` if its manifest is gone.
///
/// # Errors
/// [`SnapshotError::Io`], [`SnapshotError::Manifest`].
pub fn staged_checkpoint(
    engine: &Engine,
    group: GroupId,
    digest: u64,
) -> Result<Option<Checkpoint>, SnapshotError> {
    let manifest = staging_of(engine, group).manifest(digest)?;
    let checkpoint = manifest.map(|(manifest, _)| manifest.checkpoint()).transpose();
    checkpoint.map_err(|fault| SnapshotError::Manifest { group, digest, fault })
}

pub(super) fn staging_of(engine: &Engine, group: GroupId) -> Staging {
    Staging::new(Arc::clone(engine.storage()), engine.dir(), group)
}

/// Removes the staging directory after its use. If that fails, the next fetch removes the remaining
/// files.
fn discard(staging: &Staging) {
    if let Err(error) = staging.discard()
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove the staging directory");
    }
}

/// Moves the staged files of the snapshot with this digest to their places, and writes its
/// checkpoint.
fn put_in_place(
    engine: &Engine,
    group: GroupId,
    snapshot: EntryId,
    digest: u64,
) -> Result<Checkpoint, SnapshotError> {
    let staging = staging_of(engine, group);
    let lost = |missing: String| SnapshotError::StagingLost { group, digest, missing };
    let Some((manifest, _)) = staging.manifest(digest)? else {
        return Err(lost("its manifest".to_owned()));
    };
    let checkpoint =
        manifest.checkpoint().map_err(|fault| SnapshotError::Manifest { group, digest, fault })?;
    if manifest.snapshot != snapshot {
        return Err(lost("the manifest for that entry".to_owned()));
    }

    let failed = |message: String| SnapshotError::Adopt { group, message };
    for (log, file) in manifest.files() {
        let staged = staging.path(log, file.base, Kind::Whole);
        if staging.open(&staged, OpenMode::Read)?.is_some() {
            engine.adopt_segment(log, file.base, &staged).map_err(|error| match error {
                AdoptError::Unsynced { dir, source } => super::error::unsynced(dir)(source),
                AdoptError::Io(error) => failed(format!("segment {} of {log:#}: {error}", file.base)),
            })?;
        } else if lies_in_place(&staging, &manifest, log, &file)? {
            // A killed process may have renamed it without syncing the directory.
            let dir = parent(&staging.place(log, file.base)).to_path_buf();
            engine.storage().sync_dir(&dir).map_err(super::error::unsynced(&dir))?;
        } else {
            return Err(lost(format!("segment {} of {log:#}", file.base)));
        }
    }

    engine.adopt_checkpoint(&checkpoint).map_err(|error| not_stored(group, error))?;
    Ok(checkpoint)
}

fn not_stored(group: GroupId, error: CheckpointError) -> SnapshotError {
    match (error.is_transient(), error) {
        // The checkpointer ends the process for the same error.
        (false, CheckpointError::Io { path, source, .. }) => super::error::unsynced(path)(source),
        (_, error) => SnapshotError::Adopt { group, message: error.to_string() },
    }
}

/// Whether a file that is not in staging is in its log, with the required length.
fn lies_in_place(
    staging: &Staging,
    manifest: &Manifest,
    log: LogId,
    file: &super::manifest::SegmentFile,
) -> Result<bool, SnapshotError> {
    let path = staging.place(log, file.base);
    let Some(held) = staging.open(&path, OpenMode::Read)? else { return Ok(false) };
    let owner = Owner { cluster: manifest.cluster, log };
    let length = held.len().map_err(super::error::io(&path, "get the file length"))?;
    // The first part of an active segment was verified before it was staged, and then moved here.
    // No writer has changed it since, because the replica has not run.
    Ok(is_same_sealed(&*held, owner, file)
        || (!file.sealed && length >= file.length && super::verify::begins_as(&*held, owner, file)))
}
