//! Finds the raft log of a node: in `DATA/raft`, or on a volume of its own.
//!
//! An operator may put the raft log on a separate disk, the raft volume. That volume can be unmounted, belong
//! to another node, or be an old copy. A node must notice each of these cases before it writes anything.
//!
//! So a small file, the binding, ties the two directories together. With a volume, `DATA/raft` is that file,
//! and it names the volume. `VOLUME/owner` has the same binding, and the raft log is in `VOLUME/raft`.
//!
//! 1. A start compares its setting `raft.dir` with the data directory ([`check`]). Only a directory that was
//!    never opened is bound to the configured volume ([`attach`]). Later, a different setting is refused, and
//!    the operator must move the raft log ([`moves`]).
//! 2. Each opening of the data directory verifies both bindings and locks the volume, before it writes
//!    anything. So no caller can mistake a missing volume for a lost raft log.
//! 3. The volume has its own quarantine (a directory for damaged files) and its own disk reserve (space that
//!    is freed when the disk is full). So a damaged raft log moves by one rename, and needs no space on the
//!    data disk.
//! 4. Each opening writes its boot epoch (a counter of the starts) into both bindings. So a copy of either
//!    directory from before the last opening is refused.
//!
//! An older release that knows no volumes does not start, because it cannot create the directory `DATA/raft`
//! where the binding is.
//!
//! A rename cannot replace a directory by a file. So a move keeps the binding in `DATA/raft.moving`, which
//! counts only while there is no `DATA/raft`. The next opening removes or renames that file.
//!
//! Not here: the content of the raft log (`consensus`).

mod binding;
mod error;
pub mod moves;
#[cfg(test)]
#[cfg(not(feature = "interleave"))]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{BootEpoch, Incarnation, TimestampMs};

use super::disk_reserve::{DiskReserve, DiskSpace};
use super::error::OpenError;
use super::identity::{Identity, IdentityError};
use super::lock;
use super::quarantine::{Limits, Quarantine, QuarantineError};
use crate::data_directory::{Options, sync_name};
use crate::locks::Arc;
use crate::storage::moving::remove_if_there;
use crate::storage::{DirectoryLock, Storage, is_gone};
use binding::Binding;
pub use error::VolumeError;
use error::{failed, unusable};

/// The directory of the raft log. In a data directory with a volume, the binding.
pub const LOG: &str = "raft";
/// The binding on the volume.
const OWNER: &str = "owner";
/// The binding in the data directory during a move.
const MOVING: &str = "raft.moving";
/// A copy of the raft log that does not count.
const COPY: &str = "raft.copy";
/// What a volume without an owner may contain.
const LEFT_OVER: [&str; 3] = ["lock", "owner.tmp", "quarantine"];

/// The verified and locked volume of an open data directory.
#[derive(Debug)]
pub struct RaftVolume {
    dir: PathBuf,
    pub(crate) quarantine: Quarantine,
    pub(crate) reserve: DiskReserve,
    lock: Box<dyn DirectoryLock>,
}

impl RaftVolume {
    /// Opens the volume of `data_dir`, if it has one. The caller holds the lock of `data_dir`.
    pub(crate) fn open(
        storage: &Arc<dyn Storage>,
        data_dir: &Path,
        options: &Options,
    ) -> Result<Option<Self>, OpenError> {
        let Some(dir) = end_move(storage.as_ref(), data_dir, options.now)? else { return Ok(None) };
        let lock = lock::take(storage.as_ref(), &dir)?;
        let quarantine = Quarantine::new(&dir, options.quarantine);
        let reserve = DiskReserve::new(Arc::clone(storage), &dir, options.reserve_bytes);
        Ok(Some(Self { dir, quarantine, reserve, lock }))
    }

    /// Writes the boot epoch of this opening into both bindings, durably. Call it before the raft log
    /// changes. After a crash the bindings still match: `owner` accepts both epochs in between.
    pub(crate) fn advance(
        &self,
        storage: &dyn Storage,
        data_dir: &Path,
        boot_epoch: BootEpoch,
    ) -> Result<(), OpenError> {
        // A killed process may not have synced the binding, and `owner` will accept no earlier one.
        sync(storage, data_dir)?;
        let old = Binding::read(storage, &data_dir.join(LOG))?;
        let between = Binding { boot_epoch, previous: old.boot_epoch, ..old };
        between.write(storage, &self.dir, OWNER)?;
        let new = Binding { previous: boot_epoch, ..between };
        new.write(storage, data_dir, LOG)?;
        new.write(storage, &self.dir, OWNER)
    }

    /// The absolute path of the volume.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The free space of the volume. Releases its reserve if it is almost full, because trims and
    /// elections write to the raft log too.
    #[must_use]
    pub fn space(&self) -> DiskSpace {
        let space = self.reserve.look();
        if space.reserve_held && space.refuses_writes && self.reserve.release() {
            return self.reserve.look();
        }
        space
    }

    /// Whether the path still leads to the volume that was opened.
    ///
    /// # Errors
    /// The error of the operating system, if it cannot tell.
    pub fn is_in_place(&self) -> io::Result<bool> {
        self.lock.is_in_place()
    }
}

/// The volume that has the raft log of `data_dir`, below [`LOG`]. `None` if `data_dir` itself has it.
/// Only reads.
///
/// # Errors
/// [`OpenError::RaftVolume`] if the volume is missing or not that of `data_dir`, or if one of the two
/// is an old copy; [`OpenError::Identity`], [`OpenError::Io`].
pub fn find(storage: &dyn Storage, data_dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    let Some(binding) = recorded(storage, data_dir)? else { return Ok(None) };
    let identity = Identity::read(storage, data_dir)?.identity;
    if !binding.is_of(&identity) {
        return Err(binding.foreign(data_dir.join(LOG), Some(&identity)));
    }

    let path = binding.dir.join(OWNER);
    if !exists(storage, &path)? {
        return Err(VolumeError::Missing { dir: binding.dir, data_dir: data_dir.to_path_buf() }.into());
    }

    let owner = Binding::read(storage, &path)?;
    if !owner.is_of(&identity) {
        return Err(owner.foreign(path, Some(&identity)));
    }
    if ![owner.boot_epoch, owner.previous].contains(&binding.boot_epoch) {
        let mut both = [(owner.boot_epoch, binding.dir), (binding.boot_epoch, data_dir.to_path_buf())];
        both.sort();
        let [(found, old), (expected, new)] = both;
        return Err(VolumeError::OldCopy { old, found, new, expected }.into());
    }
    Ok(Some(binding.dir))
}

/// Checks that a node may start on `data_dir` with the volume `configured`. Only reads. `data_dir`
/// need not be formatted.
///
/// # Errors
/// [`OpenError::RaftVolume`], [`OpenError::Identity`], [`OpenError::Io`].
pub fn check(storage: &dyn Storage, data_dir: &Path, configured: Option<&Path>) -> Result<(), OpenError> {
    let configured = configured.map(absolute).transpose()?;
    let recorded = recorded(storage, data_dir)?.map(|binding| binding.dir);
    match (recorded, configured) {
        (None, None) => Ok(()),
        (Some(recorded), Some(dir)) if recorded == dir => find(storage, data_dir).map(drop),
        (None, Some(dir)) if is_new(storage, data_dir)? => check_unused(storage, data_dir, &dir),
        (recorded, configured) => {
            Err(VolumeError::OtherSetting { data_dir: data_dir.to_path_buf(), recorded, configured }.into())
        }
    }
}

/// As [`check`], and binds a formatted directory that was never opened to `configured`. Durable on
/// return. If a crash interrupted an earlier call, this one finishes its work.
///
/// # Errors
/// As [`check`], and [`OpenError::Lock`]. Only after [`OpenError::Io`] may a binding be written.
pub fn attach(storage: &dyn Storage, data_dir: &Path, configured: Option<&Path>) -> Result<(), OpenError> {
    let Some(dir) = configured else { return check(storage, data_dir, None) };
    let _lock = lock::take(storage, data_dir)?;
    check(storage, data_dir, configured)?;
    if recorded(storage, data_dir)?.is_some() {
        return Ok(());
    }

    let binding = Binding::new(&Identity::read(storage, data_dir)?.identity, absolute(dir)?);
    let _volume_lock = lock_unused(storage, data_dir, &binding.dir)?;
    // A killed formatting may not have synced the identity, and the volume must not outlast it.
    sync(storage, &data_dir.join("identity"))?;
    sync(storage, data_dir)?;
    sync_name(storage, data_dir)?;
    binding.write(storage, &binding.dir, OWNER)?;
    binding.write(storage, data_dir, LOG)
}

/// Makes both bindings valid for `renewed` too, before the directory gets that incarnation. The
/// caller holds the lock of `data_dir`.
pub(crate) fn renew(storage: &dyn Storage, data_dir: &Path, renewed: Incarnation) -> Result<(), OpenError> {
    let Some(binding) = recorded(storage, data_dir)? else { return Ok(()) };
    find(storage, data_dir)?;
    // As in `RaftVolume::advance`.
    sync(storage, data_dir)?;
    let incarnation = Identity::read(storage, data_dir)?.identity.incarnation;
    let binding = Binding { incarnation, renewed, ..binding };
    binding.write(storage, &binding.dir, OWNER)?;
    binding.write(storage, data_dir, LOG)
}

/// The binding in the data directory. Without one, this only looks up names.
fn recorded(storage: &dyn Storage, data_dir: &Path) -> Result<Option<Binding>, OpenError> {
    for path in [LOG, MOVING].map(|name| data_dir.join(name)) {
        if exists(storage, &path)? {
            let below = storage.facts(&path.join(OWNER));
            let is_file = below.is_err_and(|error| error.kind() == ErrorKind::NotADirectory);
            return is_file.then(|| Binding::read(storage, &path)).transpose();
        }
    }
    Ok(None)
}

/// As [`find`]. Then finishes a move that has removed `DATA/raft`, and drops what any other move has left.
fn end_move(storage: &dyn Storage, data_dir: &Path, now: TimestampMs) -> Result<Option<PathBuf>, OpenError> {
    // Without the volume, the copy may be the only complete raft log.
    let volume = find(storage, data_dir)?;
    let [log, moving, copy] = [LOG, MOVING, COPY].map(|name| data_dir.join(name));
    let is_moving = exists(storage, &moving)?;
    let has_copy = (is_moving || volume.is_some()) && exists(storage, &copy)?;
    if is_moving || has_copy {
        // A killed process may not have synced the rename that decides which copy counts.
        sync(storage, data_dir)?;
    }
    if has_copy && exists(storage, &volume.as_deref().unwrap_or(data_dir).join(LOG))? {
        remove(storage, data_dir, COPY)?;
    } else if has_copy {
        quarantine(storage, data_dir, COPY, "the raft log is lost, and a move has left this copy", now)?;
    }

    if is_moving && exists(storage, &log)? {
        remove(storage, data_dir, MOVING)?;
    } else if is_moving {
        rename(storage, data_dir, MOVING, LOG)?;
    }
    Ok(volume)
}

/// Whether the data directory was never opened, and so has never had a raft log.
fn is_new(storage: &dyn Storage, data_dir: &Path) -> Result<bool, OpenError> {
    let is_unopened = identity(storage, data_dir)?.is_none_or(|found| found.boot_epoch == BootEpoch::ZERO);
    Ok(is_unopened && !exists(storage, &data_dir.join(LOG))?)
}

/// Checks that `dir` may become the volume of `data_dir`, which has none: it is empty, or has only
/// what an interrupted attempt of this data directory has left.
fn check_unused(storage: &dyn Storage, data_dir: &Path, dir: &Path) -> Result<(), OpenError> {
    let data = absolute(data_dir)?;
    if dir.starts_with(&data) || data.starts_with(dir) {
        return Err(unusable(dir, "overlaps the data directory: name a directory outside of it"));
    }
    if dir.to_str().is_none() {
        return Err(unusable(dir, "is not UTF-8: name another directory"));
    }
    if !exists(storage, dir)? {
        return Err(unusable(dir, "does not exist: mount the volume, and create this directory"));
    }

    let path = dir.join(OWNER);
    if !exists(storage, &path)? {
        let entries = storage.list(dir).map_err(failed(dir, "list"))?;
        let is_empty = entries.iter().all(|entry| LEFT_OVER.contains(&entry.name.as_str()));
        return if is_empty { Ok(()) } else { Err(unusable(dir, "is not empty: name an empty directory")) };
    }

    let owner = Binding::read(storage, &path)?;
    let identity = identity(storage, data_dir)?;
    if identity.is_none_or(|identity| !owner.is_of(&identity)) {
        return Err(owner.foreign(path, identity.as_ref()));
    }
    if exists(storage, &dir.join(LOG))? && !exists(storage, &data_dir.join(LOG))? {
        return Err(unusable(dir, "may have the only raft log of this node: name an empty directory"));
    }
    Ok(())
}

/// Locks a volume that passes [`check_unused`], and makes its name durable.
fn lock_unused(
    storage: &dyn Storage,
    data_dir: &Path,
    dir: &Path,
) -> Result<Box<dyn DirectoryLock>, OpenError> {
    check_unused(storage, data_dir, dir)?;
    let lock = lock::take(storage, dir)?;
    // Another node may have taken the volume in between.
    check_unused(storage, data_dir, dir)?;
    sync_name(storage, dir)?;
    Ok(lock)
}

/// `None` if the directory is not formatted.
fn identity(storage: &dyn Storage, data_dir: &Path) -> Result<Option<Identity>, OpenError> {
    match Identity::read(storage, data_dir) {
        Ok(opened) => Ok(Some(opened.identity)),
        Err(IdentityError::Missing { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn absolute(path: &Path) -> Result<PathBuf, OpenError> {
    std::path::absolute(path).map_err(failed(path, "make the path absolute"))
}

fn exists(storage: &dyn Storage, path: &Path) -> Result<bool, OpenError> {
    match storage.facts(path) {
        Ok(_) => Ok(true),
        Err(error) if is_gone(&error) => Ok(false),
        Err(error) => Err(failed(path, "look at")(error)),
    }
}

/// Renames an entry of `dir`, durably.
fn rename(storage: &dyn Storage, dir: &Path, from: &str, to: &str) -> Result<(), OpenError> {
    let from = dir.join(from);
    storage.rename(&from, &dir.join(to)).map_err(failed(&from, "rename"))?;
    sync(storage, dir)
}

/// Removes an entry of `dir` if it exists, durably.
fn remove(storage: &dyn Storage, dir: &Path, name: &str) -> Result<(), OpenError> {
    let path = dir.join(name);
    remove_if_there(storage, &path).map_err(failed(&path, "remove"))?;
    sync(storage, dir)
}

/// Moves an entry of `dir` to the quarantine of `dir`, where it stays until an operator deletes it.
fn quarantine(
    storage: &dyn Storage,
    dir: &Path,
    name: &str,
    why: &str,
    now: TimestampMs,
) -> Result<(), OpenError> {
    let moved = Quarantine::new(dir, Limits::PERMANENT).quarantine_file(storage, &dir.join(name), why, now);
    moved.map(drop).map_err(|QuarantineError { path, action, source }| OpenError::Io { path, action, source })
}

fn sync(storage: &dyn Storage, dir: &Path) -> Result<(), OpenError> {
    storage.sync_dir(dir).map_err(failed(dir, "sync"))
}
