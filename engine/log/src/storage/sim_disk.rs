//! A simulated disk in memory, whose faults depend on a seed.
//!
//! Real disks fail too rarely for tests, and never twice in the same way. So tests and the simulator use this
//! disk as their [`Storage`].
//!
//! It keeps the durable state and the cached state apart. Reads see the cache. `sync` and `sync_dir` copy the
//! cache to the disk. A crash decides what happens to the difference. If only the process dies, nothing is
//! lost. After a power cut any unsynced change may be lost; `contents` and `names` describe how. After a
//! crash all handles and locks of the old process fail, and the caller opens its files again as a new process
//! would.
//!
//! The result depends only on the seed and the order of calls. The same calls produce the same bytes and the
//! same [`SimDisk::trace`].
//!
//! `tidelog-disk-contracts` checks the same behavior here and on real file systems.
//!
//! Not here: time. Operations take none. A simulator of slow disks adds its own delays.

mod chance;
mod contents;
mod fault;
mod handle;
mod image;
mod names;
mod operations;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::lengths::{narrow, wide};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

pub use chance::Decision;
pub use fault::{Call, Failure, Fault, Operation, Recurrence, WrittenPart};

use super::{Position, Storage};
use crate::locks::{Arc, Mutex, MutexGuard, locked};
use chance::Chance;
use contents::Style;
use fault::{FaultEffect, Faults};
use image::PAGE;
use names::{Ino, Names};

/// Free bytes of a new disk.
const FREE_BYTES_DEFAULT: u64 = 1 << 40;

/// What crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process. The cache survives, so a new process reads all writes, but no more of them
    /// are durable than before.
    ProcessOnly,
    /// Only the process, after a sync of each file has failed. A new process reads all writes, but no
    /// sync makes them durable unless [`write_again`](super::write_again) comes first.
    FailedSyncs,
    /// The machine. All unsynced changes are lost.
    LoseUnsynced,
    /// The machine. Each unsynced write is lost, torn or kept, in any order between syncs. Lengths
    /// and data, and names and files, are decided independently. A few seeds lose or keep
    /// everything.
    PowerCut {
        /// Decides what happens to each piece.
        seed: u64,
    },
}

/// A simulated disk. Clones are handles to the same disk; [`SimDisk::fork`] creates another one.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Debug)]
struct State {
    names: Names,
    /// Incremented at each crash. Handles of earlier sessions fail.
    session: u64,
    open: BTreeMap<Ino, u32>,
    /// The space of the open files that have no name any more.
    unlinked: BTreeMap<Ino, u64>,
    locks: BTreeMap<PathBuf, u64>,
    next_lock: u64,
    faults: Faults,
    free_bytes: u64,
    /// Space behind the end of files. The disk reports it as used, but any write can take it.
    preallocated: BTreeMap<PathBuf, u64>,
    copies_on_write: bool,
    is_read_only: bool,
    chance: Chance,
    changes: u64,
    written_bytes: u64,
    stop_at: Option<u64>,
    trace: u64,
}

impl SimDisk {
    /// Creates an empty disk with a root directory.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = State {
            names: Names::new(),
            session: 0,
            open: BTreeMap::new(),
            unlinked: BTreeMap::new(),
            locks: BTreeMap::new(),
            next_lock: 0,
            faults: Faults::default(),
            free_bytes: FREE_BYTES_DEFAULT,
            preallocated: BTreeMap::new(),
            copies_on_write: false,
            is_read_only: false,
            chance: Chance::new(seed),
            changes: 0,
            written_bytes: 0,
            stop_at: None,
            trace: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// This disk as a shared [`Storage`].
    #[must_use]
    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::new(self.clone())
    }

    /// Creates another disk in the same state, including unsynced changes. Content is copied on
    /// write, so a fork is cheap. Handles and locks stay with this disk.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut state = self.state().clone();
        state.close_all();
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Crashes. All handles and locks become invalid; pending faults and a pending stop are
    /// cleared.
    pub fn crash(&self, crash: Crash) {
        let mut state = self.state();
        match crash {
            Crash::ProcessOnly => state.end_session(),
            Crash::FailedSyncs => {
                state.names.fail_syncs();
                state.end_session();
            }
            Crash::LoseUnsynced => state.cut(Style::LoseAll, &mut Chance::new(0)),
            Crash::PowerCut { seed } => {
                let mut chance = Chance::new(seed);
                let style = match chance.up_to(15) {
                    0 => Style::LoseAll,
                    1 => Style::KeepAll,
                    _ => Style::Mixed,
                };
                state.cut(style, &mut chance);
            }
        }

        let mark = format!("{crash:?}");
        state.trace = xxh3_64_with_seed(mark.as_bytes(), state.trace);
    }

    /// Cuts the power with the choices in `path`: first whether each unsynced name is kept, then
    /// for each remaining file how many of its unsynced length changes and which of its changed
    /// sectors are kept. After the end of `path` everything is kept. Returns all choices made.
    /// [`next_path`] computes the next path from them, so that a caller can enumerate all states.
    #[must_use]
    pub fn crash_choosing(&self, path: &[u32]) -> Vec<Decision> {
        let mut state = self.state();
        let mut chance = Chance::told(path);
        state.cut(Style::Told, &mut chance);
        let mark = format!("{path:?}");
        state.trace = xxh3_64_with_seed(mark.as_bytes(), state.trace);
        chance.taken()
    }

    /// Adds a fault for a later operation.
    pub fn inject(&self, fault: Fault) {
        self.state().faults.add(fault);
    }

    /// Clears all pending faults.
    pub fn clear_faults(&self) {
        self.state().faults.clear();
    }

    /// Sets the free space. A write that needs more fails with `StorageFull`, after the pages that fit. A removed file
    /// keeps its space until it is closed.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.state().free_bytes = bytes;
    }

    /// Reports so many free bytes as used by this file, until the next crash. XFS does that for growing files.
    pub fn preallocate(&self, path: &Path, bytes: u64) {
        self.state().preallocated.insert(path.to_path_buf(), bytes);
    }

    /// Lets overwrites and new names need free space too, as on btrfs.
    pub fn set_copy_on_write(&self, copies_on_write: bool) {
        self.state().copies_on_write = copies_on_write;
    }

    /// Mounts the file system read-only, or writable again. A crash does not change that.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.state().is_read_only = is_read_only;
    }

    /// Number of operations so far that could change the state after a crash.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Bytes of all writes so far.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.state().written_bytes
    }

    /// Stops the machine when [`SimDisk::changes`] reaches `changes`. From then on every operation
    /// fails without effect, until [`SimDisk::crash`].
    pub fn stop_at(&self, changes: u64) {
        self.state().stop_at = Some(changes);
    }

    /// Whether the machine has stopped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.state().is_stopped()
    }

    /// Inverts `bit` (0..=7) of one byte, on the disk and in the cache. Simulates bit rot.
    ///
    /// # Errors
    /// `NotFound` if there is no such file, `UnexpectedEof` if it ends before `position`.
    pub fn flip_bit(&self, path: &Path, position: Position, bit: u8) -> io::Result<()> {
        let mut state = self.state();
        let ino = state.names.find(path)?;
        if state.names.contents_mut(ino)?.flip(position.get(), bit) {
            Ok(())
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }

    /// Makes the blocks of 4 KiB that have these bytes of a file unreadable (EIO). Only a write of a whole block heals it.
    /// A write or a truncation that would keep a part of it fails.
    ///
    /// # Errors
    /// `NotFound` if there is no such file.
    pub fn spoil(&self, path: &Path, bytes: std::ops::Range<u64>) -> io::Result<()> {
        let mut state = self.state();
        let ino = state.names.find(path)?;
        state.names.contents_mut(ino)?.spoil(bytes);
        Ok(())
    }

    /// Drops the cache. Files without unsynced changes are read from the disk again.
    pub fn drop_caches(&self) {
        self.state().names.drop_caches();
    }

    /// Mounts another file system at the directory `path`: no rename crosses its border any more.
    /// Both file systems share the free space of this disk.
    pub fn mount(&self, path: &Path) {
        self.state().names.mount(path);
    }

    /// Starts to record calls. Clears earlier records.
    pub fn note_calls(&self) {
        self.state().faults.calls = Some(Vec::new());
    }

    /// The recorded calls.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        self.state().faults.calls.clone().unwrap_or_default()
    }

    /// Number of unsynced changes to the file at `path`.
    ///
    /// # Errors
    /// `NotFound` if there is no such file.
    pub fn unsynced(&self, path: &Path) -> io::Result<usize> {
        let state = self.state();
        Ok(state.names.contents(state.names.find(path)?)?.unsynced())
    }

    /// Hash of all operations so far. Equal for equal runs.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.state().trace
    }

    /// Hash of all names and bytes that a process would see now. Distinguishes disk images.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint_of(&|_| true)
    }

    /// Like [`SimDisk::fingerprint`], but only for paths for which `counts` returns true.
    #[must_use]
    pub fn fingerprint_of(&self, counts: &dyn Fn(&Path) -> bool) -> u64 {
        let state = self.state();
        let mut hash = Xxh3::new();
        for (path, ino) in state.names.walk() {
            if !counts(Path::new(&path)) {
                continue;
            }
            hash.update(path.as_bytes());
            match state.names.contents(ino) {
                Ok(contents) => {
                    hash.update(b"\0file");
                    hash.update(&contents.cached().len().to_le_bytes());
                    contents.cached().each_page(|number, page| {
                        hash.update(&number.to_le_bytes());
                        hash.update(page);
                    });
                }
                Err(_) => hash.update(b"\0dir"),
            }
        }
        hash.digest()
    }

    /// All files that a process would see now.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let state = self.state();
        let all = state.names.walk();
        all.into_iter()
            .filter(|(_, ino)| state.names.contents(*ino).is_ok())
            .map(|(path, _)| path.into())
            .collect()
    }
}

impl State {
    /// Makes all handles and locks invalid.
    fn close_all(&mut self) {
        self.session = self.session.saturating_add(1);
        self.open.clear();
        self.locks.clear();
        let freed = std::mem::take(&mut self.unlinked).into_values().sum();
        self.give_back(freed);
    }

    /// Ends the session of the process, and its faults.
    fn end_session(&mut self) {
        self.close_all();
        self.preallocated.clear();
        self.faults.clear();
        self.stop_at = None;
    }

    /// Cuts the power, which also loses the cache.
    fn cut(&mut self, style: Style, chance: &mut Chance) {
        self.end_session();
        let used_before = self.names.used_bytes();
        self.names.cut(style, chance);
        let used = self.names.used_bytes();
        self.free_bytes = self.free_bytes.saturating_add(used_before).saturating_sub(used);
    }

    fn is_stopped(&self) -> bool {
        self.stop_at.is_some_and(|stop| self.changes >= stop)
    }

    /// Counts and records an operation. Returns the fault that affects it.
    fn begin(&mut self, operation: Operation, path: &Path, detail: u64) -> io::Result<Option<FaultEffect>> {
        if self.is_stopped() {
            return Err(dead("the simulated machine has stopped"));
        }
        if operation.changes() {
            self.changes = self.changes.saturating_add(1);
        }

        let name = path.to_string_lossy();
        self.trace = xxh3_64_with_seed(name.as_bytes(), self.trace ^ detail);
        self.trace = xxh3_64_with_seed(&[operation.tag()], self.trace);
        self.faults.note(operation, path);

        let is_sync = matches!(operation, Operation::Sync | Operation::SyncDir);
        if self.is_read_only && operation.changes() && !is_sync {
            return Err(Failure::ReadOnly.error());
        }
        Ok(self.faults.strike(operation, path))
    }

    /// Like [`State::begin`], for operations that have no effect when they fail.
    fn attempt(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        match self.begin(operation, path, 0)? {
            Some(struck) => Err(struck.failure.error()),
            None => Ok(()),
        }
    }

    /// Reserves free space for the growth of a file.
    fn grow(&mut self, from: u64, to: u64) -> io::Result<()> {
        let growth = to.saturating_sub(from);
        self.free_bytes = self.free_bytes.checked_sub(growth).ok_or_else(|| Failure::NoSpace.error())?;
        self.free_bytes = self.free_bytes.saturating_add(from.saturating_sub(to));
        Ok(())
    }

    fn give_back(&mut self, bytes: u64) {
        self.free_bytes = self.free_bytes.saturating_add(bytes);
    }

    /// Frees the `bytes` of a file that has lost its name, if there is one.
    fn free_when_closed(&mut self, file: Option<Ino>, bytes: u64) {
        match file.filter(|ino| self.open.contains_key(ino)) {
            Some(ino) => *self.unlinked.entry(ino).or_default() += bytes,
            None => self.give_back(bytes),
        }
    }

    fn need_space_for_name(&self, path: &Path) -> io::Result<()> {
        let is_refused = self.copies_on_write && self.free_bytes == 0 && self.names.find(path).is_err();
        if is_refused { Err(Failure::NoSpace.error()) } else { Ok(()) }
    }

    /// Random number of bytes written by a failing write of `len` bytes.
    fn part_of(&mut self, len: usize) -> usize {
        let last = u64::try_from(len).unwrap_or(0);
        usize::try_from(self.chance.up_to(last)).unwrap_or(0)
    }

    /// Reserves the free space that a write needs.
    fn reserve_space(&mut self, ino: Ino, position: u64, bytes: &[u8]) -> io::Result<()> {
        let added = u64::try_from(bytes.len()).map_err(|_| ErrorKind::FileTooLarge)?;
        let end = position.checked_add(added).ok_or(ErrorKind::FileTooLarge)?;
        let len = self.names.contents(ino)?.cached().len();
        let filled_holes = self.names.contents(ino)?.hole_bytes(position..end);
        self.grow(len - filled_holes, end.max(len))
    }

    /// Writes to the cache only. The data never reaches the disk.
    fn lose(&mut self, ino: Ino, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.reserve_space(ino, position, bytes)?;
        self.names.contents_mut(ino)?.write_lost(position, bytes);
        Ok(())
    }

    /// The first of the `bytes` at `position` for which the disk has space: all, or those up to the end of a page.
    fn fitting<'a>(&self, ino: Ino, position: u64, bytes: &'a [u8]) -> io::Result<&'a [u8]> {
        let len = self.names.contents(ino)?.cached().len();
        let needs_space_from = if self.copies_on_write { len.min(position) } else { len };
        let limit = needs_space_from.saturating_add(self.free_bytes);
        if position.saturating_add(wide(bytes.len())) <= limit {
            return Ok(bytes);
        }

        let count = (limit - limit % PAGE).saturating_sub(position);
        Ok(bytes.get(..narrow(count)).unwrap_or(bytes))
    }

    fn write(&mut self, ino: Ino, position: u64, bytes: &[u8]) -> io::Result<()> {
        let fitting = self.fitting(ino, position, bytes)?;
        if !fitting.is_empty() {
            let contents = self.names.contents(ino)?;
            let end = position.saturating_add(wide(fitting.len()));
            if contents.splits_bad_page(position) || contents.splits_bad_page(end) {
                return Err(Failure::Io.error());
            }
            self.reserve_space(ino, position, fitting)?;
            self.names.contents_mut(ino)?.write(position, fitting);
            self.written_bytes += wide(fitting.len());
        }
        if fitting.len() < bytes.len() { Err(Failure::NoSpace.error()) } else { Ok(()) }
    }
}

/// The path after the one that led to these choices, in the order of enumeration. `None` after the
/// last.
#[must_use]
pub fn next_path(taken: &[Decision]) -> Option<Vec<u32>> {
    let at = taken.iter().rposition(|decision| decision.chosen.saturating_add(1) < decision.of)?;
    let mut path: Vec<u32> =
        taken.iter().take(at.saturating_add(1)).map(|decision| decision.chosen).collect();
    if let Some(last) = path.last_mut() {
        *last = last.saturating_add(1);
    }
    Some(path)
}

/// An error of a process that has ended.
fn dead(why: &'static str) -> io::Error {
    io::Error::new(ErrorKind::NotConnected, why)
}
