//! Moves the raft log of a stopped node to a volume (a separate disk) and back, and gives up a lost volume.
//!
//! A move between two disks is not atomic. But after a crash at any point, the data directory must name one
//! complete raft log. So a move has these steps:
//! 1. The raft log is copied and synced. The original still counts.
//! 2. The binding, a small file that names the volume, is written to `DATA/raft.moving`.
//! 3. One rename in the data directory commits the move: it takes the directory `DATA/raft` away, or puts it
//!    there.
//! 4. An original in the data directory is removed. An original on a volume is kept in the quarantine
//!    directory of that volume. This data directory might be a mere copy, and the real data directory would
//!    still need that raft log.
//!
//! Each function can be repeated after a crash.

use std::path::Path;

use tidelog_wire::ids::TimestampMs;

use super::binding::Binding;
use super::error::{failed, unusable};
use super::{
    COPY, LOG, MOVING, OWNER, absolute, end_move, exists, find, lock_unused, quarantine, remove, rename, sync,
};
use crate::directory::error::OpenError;
use crate::directory::identity::Identity;
use crate::directory::lock;
use crate::storage::io_errors::is_full;
use crate::storage::moving::{UnreadablePolicy, copy_to, kind_of};
use crate::storage::{DirectoryLock, EntryKind, Storage};

/// Moves the raft log from `data_dir` to the empty directory `dir`, which becomes its volume. A lost
/// raft log stays lost. Raises the boot epoch. Durable on return.
///
/// # Errors
/// [`OpenError`]. After [`OpenError::Io`] the raft log is complete in one of the places: call again.
pub fn to_volume(
    storage: &dyn Storage,
    data_dir: &Path,
    dir: &Path,
    now: TimestampMs,
) -> Result<(), OpenError> {
    let _lock = lock_stopped(storage, data_dir)?;
    let dir = absolute(dir)?;
    let log = data_dir.join(LOG);
    match end_move(storage, data_dir, now)? {
        Some(bound) if bound == dir => return Ok(()),
        Some(bound) => return Err(unusable(&bound, "has the raft log: move it back first")),
        None => {}
    }

    let has_log = exists(storage, &log)?;
    if has_log && !is_plain_directory(storage, data_dir, &log)? {
        return Err(unusable(
            &log,
            "is a link or a mount point: copy its files into a plain directory there",
        ));
    }

    let _volume_lock = lock_unused(storage, data_dir, &dir)?;
    // The new boot epoch distinguishes this binding from all earlier ones.
    let binding = Binding::new(&Identity::open(storage, data_dir)?.identity, dir);
    let dir = binding.dir.as_path();
    binding.write(storage, dir, OWNER)?;
    if !has_log {
        return binding.write(storage, data_dir, LOG);
    }
    if exists(storage, &dir.join(LOG))? {
        quarantine(storage, dir, LOG, "an earlier move has left this copy of the raft log", now)?;
    }

    copy_log(storage, data_dir, dir)?;
    rename(storage, dir, COPY, LOG)?;
    remove(storage, data_dir, COPY)?;
    binding.write(storage, data_dir, MOVING)?;
    rename(storage, data_dir, LOG, COPY)?;
    end_move(storage, data_dir, now).map(drop)
}

/// Moves the raft log from its volume into `data_dir`, and frees the volume for another use. The
/// original stays in the quarantine of the volume, or in its place if the volume is full. Does nothing
/// without a volume. Durable on return.
///
/// # Errors
/// As [`to_volume`].
pub fn back(storage: &dyn Storage, data_dir: &Path, now: TimestampMs) -> Result<(), OpenError> {
    let _lock = lock_stopped(storage, data_dir)?;
    let Some(dir) = end_move(storage, data_dir, now)? else { return Ok(()) };
    let _volume_lock = lock::take(storage, &dir)?;
    let has_log = exists(storage, &dir.join(LOG))?;
    if has_log {
        copy_log(storage, &dir, data_dir)?;
        rename(storage, data_dir, LOG, MOVING)?;
        rename(storage, data_dir, COPY, LOG)?;
        end_move(storage, data_dir, now)?;
    } else {
        remove(storage, data_dir, LOG)?;
    }

    // The file `owner` is removed first. If it stayed without the raft log, a copy of this data directory
    // would accept the volume, and take the raft log for lost.
    [OWNER, COPY, "reserve"].into_iter().try_for_each(|name| remove(storage, &dir, name))?;
    if !has_log {
        return Ok(());
    }

    match quarantine(storage, &dir, LOG, &format!("it was moved back to {}", data_dir.display()), now) {
        // A full volume is a reason for this move.
        Err(OpenError::Io { source, .. }) if is_full(&source) => Ok(()),
        done => done,
    }
}

/// Moves the binding of a lost volume to quarantine, with any copy that an interrupted move has left.
/// Then `data_dir` is a directory that has lost its raft log. Does nothing without a binding. Durable
/// on return.
///
/// # Errors
/// [`OpenError::RaftVolume`] if the volume is there: nothing was changed. Otherwise as [`to_volume`].
pub fn give_up(storage: &dyn Storage, data_dir: &Path, now: TimestampMs) -> Result<(), OpenError> {
    let _lock = lock_stopped(storage, data_dir)?;
    let error = match find(storage, data_dir) {
        Ok(None) => return Ok(()),
        Ok(Some(dir)) => {
            return Err(unusable(&dir, "is not lost: move the raft log back, or unmount the volume"));
        }
        Err(error) => error,
    };

    // The error may concern the data directory, whose own raft log must stay.
    let binding = if exists(storage, &data_dir.join(LOG))? { LOG } else { MOVING };
    if !matches!(kind(storage, &data_dir.join(binding)), Ok(EntryKind::File)) {
        return Err(error);
    }

    sync(storage, data_dir)?;
    // The binding goes last, so that a repeated call finds the rest.
    for name in [COPY, MOVING, LOG] {
        if exists(storage, &data_dir.join(name))? {
            quarantine(storage, data_dir, name, &format!("the volume was given up: {error}"), now)?;
        }
    }
    Ok(())
}

/// Locks a formatted data directory.
fn lock_stopped(storage: &dyn Storage, data_dir: &Path) -> Result<Box<dyn DirectoryLock>, OpenError> {
    Identity::read(storage, data_dir)?;
    Ok(lock::take(storage, data_dir)?)
}

fn kind(storage: &dyn Storage, path: &Path) -> Result<EntryKind, OpenError> {
    kind_of(storage, path).map_err(failed(path, "look at"))
}

fn is_plain_directory(storage: &dyn Storage, data_dir: &Path, log: &Path) -> Result<bool, OpenError> {
    let device = |path: &Path| storage.facts(path).map(|facts| facts.device).map_err(failed(path, "look at"));
    Ok(kind(storage, log)? == EntryKind::Directory && device(log)? == device(data_dir)?)
}

/// Copies [`LOG`] of the directory `from` to [`COPY`] of the directory `to`, durably.
fn copy_log(storage: &dyn Storage, from: &Path, to: &Path) -> Result<(), OpenError> {
    remove(storage, to, COPY)?;
    let log = from.join(LOG);
    let copy = to.join(COPY);
    copy_to(storage, &log, &copy, UnreadablePolicy::Refuse).map_err(failed(&copy, "copy the raft log"))?;
    sync(storage, to)
}
