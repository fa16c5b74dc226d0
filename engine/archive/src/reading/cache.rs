//! A cache for downloaded ranges of segments, in a local directory with a limit of bytes.
//!
//! Evicting the least recently used range would not work. A consumer that replays a channel visits the
//! partitions in turn, so it needs exactly that range next.
//!
//! So the cache first evicts the ranges that a reader has already passed. But while passed ranges take at
//! most a quarter of the space, it evicts the other ranges instead: a client may have got no answer and
//! repeat its read, and other clients may follow it.
//!
//! The cache is empty after a start, and its files are never synced. Each read verifies their bytes again. If
//! the disk fails or is full, nothing is cached, and reads still work.
//!
//! Not here: downloads (`super::fetching`).

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use tidelog_engine::storage::{EntryKind, OpenMode, Position, Storage, is_gone};
use tidelog_wire::lengths::{narrow, wide};

use crate::error::ArchiveError;
use crate::names::ArchivedSegment;

/// Suffix of the files in the cache.
const SUFFIX: &str = ".piece";

/// Each cache of a process numbers its files in a range of its own, with this many bits.
const FILE_NUMBER_BITS: u32 = 40;

/// Most files. Each needs some hundred bytes of memory.
const FILES_MAX: usize = 1 << 17;

/// A segment, and the first position of a range in its file.
type RangeId = (ArchivedSegment, u64);

/// The cached ranges of all logs. They do not overlap.
#[derive(Debug)]
pub(super) struct Cache {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    files: BTreeMap<RangeId, CachedFile>,
    /// The ranges that no reader has passed.
    unread: LruCache<RangeId, ()>,
    /// All other ranges.
    passed: LruCache<RangeId, ()>,
    passed_bytes: u64,
    /// Bytes of all files, including those that are being written.
    bytes: u64,
    /// Number of the newest file.
    newest: u64,
    /// Whether the last write has failed.
    is_failing: bool,
}

#[derive(Clone, Copy, Debug)]
struct CachedFile {
    number: u64,
    len: u64,
}

impl State {
    /// The cached ranges that have some of `positions`, in order.
    fn ranges(&self, segment: &ArchivedSegment, positions: &Range<u64>) -> Vec<Range<u64>> {
        let below_end = self.files.range((*segment, 0)..(*segment, positions.end));
        let ranges = below_end.rev().map(|((_, start), file)| *start..start + file.len);
        let mut ranges: Vec<_> = ranges.take_while(|range| range.end > positions.start).collect();
        ranges.reverse();
        ranges
    }

    fn remove(&mut self, id: &RangeId) -> Option<CachedFile> {
        let file = self.files.remove(id)?;
        self.unread.pop(id);
        if self.passed.pop(id).is_some() {
            self.passed_bytes -= file.len;
        }
        Some(file)
    }

    fn evict(&mut self, passed_bytes_kept: u64) -> Option<CachedFile> {
        let takes_passed = self.passed_bytes > passed_bytes_kept || self.unread.is_empty();
        let order = if takes_passed { &self.passed } else { &self.unread };
        let oldest = *order.peek_lru()?.0;
        self.remove(&oldest)
    }
}

impl Cache {
    /// Opens the cache in `dir`, and removes what an earlier run left there.
    pub(super) fn open(
        storage: Arc<dyn Storage>,
        dir: PathBuf,
        bytes_max: u64,
        predecessors: u32,
    ) -> Result<Self, ArchiveError> {
        let failed = |action| {
            let path = dir.clone();
            move |source| ArchiveError::Disk { path, action, source: Arc::new(source) }
        };
        storage.create_dir(&dir).map_err(failed("create"))?;

        for entry in storage.list(&dir).map_err(failed("list"))? {
            if entry.kind == EntryKind::File && entry.name.ends_with(SUFFIX) {
                storage.remove(&dir.join(entry.name)).map_err(failed("empty"))?;
            }
        }

        let state = State {
            files: BTreeMap::new(),
            unread: LruCache::unbounded(),
            passed: LruCache::unbounded(),
            passed_bytes: 0,
            bytes: 0,
            newest: u64::from(predecessors) << FILE_NUMBER_BITS,
            is_failing: false,
        };
        Ok(Self { storage, dir, bytes_max, state: Mutex::new(state) })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The bytes that the cache can keep: none while its disk refuses writes.
    pub(super) fn capacity(&self) -> u64 {
        if self.state.lock().is_failing { 0 } else { self.bytes_max }
    }

    /// The cached ranges that have some of `positions`, in order.
    pub(super) fn ranges(&self, segment: &ArchivedSegment, positions: &Range<u64>) -> Vec<Range<u64>> {
        self.state.lock().ranges(segment, positions)
    }

    /// Fills `buf` from `position` on, at most up to the end of the cached range there. Returns that range. `None` if
    /// there is none, or if the disk cannot read it.
    pub(super) fn read(
        &self,
        segment: &ArchivedSegment,
        position: u64,
        buf: &mut [u8],
    ) -> Option<Range<u64>> {
        let mut state = self.state.lock();
        let range = state.ranges(segment, &(position..position.saturating_add(1))).pop()?;
        let id = (*segment, range.start);
        state.unread.promote(&id);
        state.passed.promote(&id);
        let path = self.path(*state.files.get(&id)?);
        drop(state);

        let len = narrow(range.end - position).min(buf.len());
        let part = buf.get_mut(..len)?;
        let file = self.storage.open(&path, OpenMode::Read);
        if let Err(error) = file.and_then(|file| file.read_at(Position(position - range.start), part)) {
            tracing::debug!(path = %path.display(), %error, "a cached range cannot be read");
            self.remove(segment, &range);
            return None;
        }
        Some(range)
    }

    /// Notes that a reader has got these `positions`. It no longer needs the ranges that end within them.
    pub(super) fn mark_passed(&self, segment: &ArchivedSegment, positions: Range<u64>) {
        let mut state = self.state.lock();
        for range in state.ranges(segment, &positions) {
            let id = (*segment, range.start);
            if range.end <= positions.end && state.unread.pop(&id).is_some() {
                state.passed.put(id, ());
                state.passed_bytes += range.end - range.start;
            }
        }
    }

    /// Caches the bytes from position `start` on, unless the limit or the disk prevents it, or it has some of them.
    pub(super) fn put(&self, segment: &ArchivedSegment, start: u64, bytes: &[u8]) {
        let Some(file) = self.reserve(wide(bytes.len())) else { return };
        let path = self.path(file);
        let written = self.write(&path, bytes);
        let mut state = self.state.lock();
        let was_failing = std::mem::replace(&mut state.is_failing, written.is_err());

        if written.is_ok() && state.ranges(segment, &(start..start + file.len)).is_empty() {
            state.files.insert((*segment, start), file);
            state.unread.put((*segment, start), ());
            return;
        }

        drop(state);
        if let Err(error) = written
            && !was_failing
        {
            tracing::warn!(path = %path.display(), %error, "archived records are not cached");
        }
        self.unlink(file);
    }

    /// Frees space for a new file. `None`: the limit is too low, or other new files need all the space.
    fn reserve(&self, len: u64) -> Option<CachedFile> {
        if len > self.bytes_max {
            return None;
        }
        loop {
            let evicted = {
                let mut state = self.state.lock();
                let bytes = state.bytes.saturating_add(len);
                if bytes <= self.bytes_max && state.files.len() < FILES_MAX {
                    state.bytes = bytes;
                    state.newest += 1;
                    return Some(CachedFile { number: state.newest, len });
                }
                state.evict(self.bytes_max / 4)?
            };
            self.unlink(evicted);
        }
    }

    /// Removes the ranges that have some of `positions`.
    pub(super) fn remove(&self, segment: &ArchivedSegment, positions: &Range<u64>) {
        for range in self.ranges(segment, positions) {
            let removed = self.state.lock().remove(&(*segment, range.start));
            if let Some(file) = removed {
                self.unlink(file);
            }
        }
    }

    fn path(&self, file: CachedFile) -> PathBuf {
        self.dir.join(format!("{}{SUFFIX}", file.number))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.storage.open(path, OpenMode::CreateNew)?.write_at(Position::ZERO, &[bytes])
    }

    /// Removes a file that the state does not list any more. Until it is gone, it counts.
    fn unlink(&self, file: CachedFile) {
        let path = self.path(file);
        match self.storage.remove(&path) {
            Err(error) if !is_gone(&error) => {
                tracing::warn!(path = %path.display(), %error, "a file stays in the cache of archived records");
            }
            Ok(()) | Err(_) => {
                let mut state = self.state.lock();
                state.bytes = state.bytes.saturating_sub(file.len);
            }
        }
    }
}
