//! Executes a repair plan on the files.
//!
//! If the files are in a data directory, it holds the lock of that directory, so no node runs meanwhile.
//! Before it overwrites or cuts bytes, it copies them to quarantine (a directory that keeps such data for the
//! operator). Only zeros and unreadable blocks get no copy. After an interruption, a repeated call completes
//! the repair.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::TimestampMs;
use tidelog_wire::lengths::{narrow, wide};

use super::plan::plan;
use super::{Action, RepairError, RepairOutcome, Step};
use crate::directory::lock;
use crate::directory::quarantine::{Limits, Quarantine};
use crate::offline::error::{OfflineError, failed};
use crate::offline::target::find;
use crate::segment::header::SEGMENT_HEADER_BYTES;
use crate::storage::io_errors::if_there;
use crate::storage::moving::move_to;
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Position, Storage, WHOLE_FILE, create_dir_durably, is_zeros, parent};

/// Bytes copied per step.
const STEP_BYTES: u64 = 1 << 20;

/// A repair evicts nothing from quarantine.
const KEEP_ALL: Limits = Limits { is_permanent: false, ..Limits::PERMANENT };

/// Repairs the files at `path` at the time `now`, with another copy at `from`. Durable on return.
///
/// If the files are in a data directory, its lock is held. After an interruption the call may be
/// repeated. `progress` gets the same values as from [`plan`].
///
/// # Errors
/// [`RepairError::Lock`]: nothing was changed. Otherwise some steps may have been done. A repeated
/// call completes the repair.
pub fn repair(
    storage: &dyn Storage,
    path: &Path,
    from: Option<&Path>,
    now: TimestampMs,
    progress: &mut dyn FnMut(u64),
) -> Result<RepairOutcome, RepairError> {
    let data_dir = find(storage, path)?.data_dir;
    let held = data_dir.as_deref().map(|dir| lock::take(storage, dir)).transpose()?;
    let target = find(storage, path)?;
    let from = from.map(|from| find(storage, from)).transpose()?;
    let plan = plan(storage, &target, from.as_ref(), progress);
    let mut work = Work { storage, data_dir, now, backups: Vec::new() };
    for steps in plan.steps.chunk_by(|one, next| one.path == next.path) {
        work.clear_bad_blocks(steps)?;
        steps.iter().try_for_each(|step| work.step(step))?;
    }

    drop(held);
    Ok(RepairOutcome { plan, backups: work.backups })
}

struct Work<'a> {
    storage: &'a dyn Storage,
    data_dir: Option<PathBuf>,
    now: TimestampMs,
    backups: Vec<PathBuf>,
}

/// The bytes that these steps replace or cut in their file, as ranges that do not touch.
fn replaced_ranges(steps: &[Step]) -> Vec<Range<u64>> {
    let replaced = |step: &Step| match &step.action {
        Action::Header { .. } => Some(0..wide(SEGMENT_HEADER_BYTES)),
        Action::Fill { bytes, .. } => Some(bytes.clone()),
        Action::Seal { at, .. } => Some(*at..u64::MAX),
        Action::CutTail { bytes, .. } => Some(bytes.start..u64::MAX),
        Action::Quarantine | Action::Rename { .. } | Action::Place { .. } => None,
    };

    let mut ranges: Vec<Range<u64>> = steps.iter().map_while(replaced).collect();
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches {
            kept.end = kept.end.max(next.end);
        }
        touches
    });
    ranges
}

impl Work<'_> {
    /// Overwrites the bad blocks that the steps for one file replace completely. Each step may write only a part of such a
    /// block, and that would fail.
    fn clear_bad_blocks(&self, steps: &[Step]) -> Result<(), OfflineError> {
        let Some(Step { path, .. }) = steps.first() else {
            return Ok(());
        };
        for range in replaced_ranges(steps) {
            let file = Salvage::new(self.open(path)?);
            file.overwrite_refused(range).map_err(failed(path, "overwrite the bad blocks of"))?;
        }
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), RepairError> {
        let path = step.path.as_path();
        match &step.action {
            Action::Header { bytes } => {
                let range = 0..wide(SEGMENT_HEADER_BYTES);
                self.back_up(path, &range, "invalid segment header, which was rewritten")?;
                let file = self.open(path)?;
                file.write_at(Position::ZERO, &[bytes]).map_err(failed(path, "write the header of"))?;
                sync_repaired(file.as_ref(), path)?;
            }
            Action::Fill { bytes, from, .. } => {
                self.back_up(path, bytes, "bytes that do not verify, which were replaced from another copy")?;
                let file = self.open(path)?;
                let copy = self.storage.open(from, OpenMode::Read).map_err(failed(from, "open"))?;
                copy_range(copy.as_ref(), file.as_ref(), bytes).map_err(failed(path, "fill a hole of"))?;
                sync_repaired(file.as_ref(), path)?;
            }
            Action::Seal { at, bytes } => {
                self.back_up(path, &(*at..u64::MAX), "index or footer that do not match the frames")?;
                let file = self.open(path)?;
                file.write_at(Position(*at), &[bytes]).map_err(failed(path, "write the footer of"))?;
                let end = at.saturating_add(wide(bytes.len()));
                file.truncate(end).map_err(failed(path, "cut to size"))?;
                sync_repaired(file.as_ref(), path)?;
            }
            Action::CutTail { bytes, .. } => {
                self.back_up(path, bytes, "torn tail: bytes that do not verify and were never acknowledged")?;
                let file = self.open(path)?;
                file.truncate(bytes.start).map_err(failed(path, "cut the torn tail of"))?;
                sync_repaired(file.as_ref(), path)?;
            }
            Action::Quarantine => {
                let why = "it does not belong here";
                let quarantined = self.quarantine(path).quarantine_file(self.storage, path, why, self.now)?;
                self.backups.push(quarantined.path);
            }
            Action::Rename { to } => self.rename(path, to)?,
            Action::Place { from, len, .. } => self.place(path, from, *len)?,
        }
        Ok(())
    }

    fn open(&self, path: &Path) -> Result<std::sync::Arc<dyn File>, OfflineError> {
        self.storage.open(path, OpenMode::ReadWrite).map_err(failed(path, "open"))
    }

    /// The data directory, or the parent of the log's generation directory.
    fn root<'a>(&'a self, path: &'a Path) -> &'a Path {
        self.data_dir.as_deref().unwrap_or_else(|| parent(parent(path)))
    }

    fn quarantine(&self, path: &Path) -> Quarantine {
        Quarantine::new(self.root(path), KEEP_ALL)
    }

    /// Copies a range to quarantine, durably. Skips zeros.
    fn back_up(&mut self, path: &Path, range: &Range<u64>, why: &str) -> Result<(), RepairError> {
        let file = Salvage::new(self.storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?);
        let end = file.len().map_err(failed(path, "size"))?.min(range.end);
        if is_zeros(&file, Position(range.start), end).map_err(failed(path, "read"))? {
            return Ok(());
        }

        let from = Position(range.start);
        let to = Position(end);
        let quarantined =
            self.quarantine(path).quarantine_range(self.storage, path, from, to, why, self.now)?;
        self.backups.push(quarantined.path);
        Ok(())
    }

    /// Renames a file. The new name must be free.
    fn rename(&self, path: &Path, to: &Path) -> Result<(), OfflineError> {
        let action = "rename a segment back to";
        if if_there(self.storage.open(to, OpenMode::Read)).map_err(failed(to, action))?.is_some() {
            return Err(failed(to, action)(ErrorKind::AlreadyExists.into()));
        }

        let dir = parent(to);
        self.storage.rename(path, to).map_err(failed(to, action))?;
        self.storage.sync_dir(dir).map_err(failed(dir, "sync the directory"))
    }

    /// Copies a segment to a temporary file and renames it to its place.
    fn place(&self, path: &Path, from: &Path, len: u64) -> Result<(), RepairError> {
        let storage = self.storage;
        let root = self.root(path);
        let staging = root.join("repair");
        let dir = parent(path);
        let staged = staging.join("segment.part");
        create_dir_durably(storage, root, &staging).map_err(failed(&staging, "make the directory"))?;
        create_dir_durably(storage, root, dir).map_err(failed(dir, "make the directory"))?;
        if_there(storage.remove(&staged)).map_err(failed(&staged, "remove"))?;

        let copy = storage.open(from, OpenMode::Read).map_err(failed(from, "open"))?;
        let file = storage.open(&staged, OpenMode::CreateNew).map_err(failed(&staged, "create"))?;
        copy_range(copy.as_ref(), file.as_ref(), &(0..len)).map_err(failed(&staged, "write"))?;
        file.sync().map_err(failed(&staged, "sync"))?;
        drop(file);
        move_to(storage, &staged, path).map_err(failed(path, "put a segment in place"))?;
        storage.sync_dir(dir).map_err(failed(dir, "sync the directory"))?;
        storage.remove_dir(&staging).map_err(failed(&staging, "remove"))?;
        storage.sync_dir(root).map_err(failed(root, "sync the directory"))?;
        Ok(())
    }
}

/// Syncs a file that was changed in place. After a failure it drops the cached pages, which the disk may lack. Otherwise the
/// next run would find them intact, and repair nothing.
fn sync_repaired(file: &dyn File, path: &Path) -> Result<(), OfflineError> {
    file.sync().inspect_err(|_| file.drop_cached(WHOLE_FILE)).map_err(failed(path, "sync"))
}

/// Copies a range to the same position of another file.
fn copy_range(from: &dyn File, to: &dyn File, bytes: &Range<u64>) -> io::Result<()> {
    let mut at = bytes.start;
    while at < bytes.end {
        let step = (bytes.end - at).min(STEP_BYTES);
        let mut buffer = vec![0; narrow(step)];
        from.read_at(Position(at), &mut buffer)?;
        to.write_at(Position(at), &[&buffer])?;
        at += step;
    }
    Ok(())
}
