//! The state that the writer and the readers of a log share: its offsets, its segments and its damage.
//!
//! Readers run on other threads than the writer, and must see the log end, the chain (the running hash of the
//! log's history) and the segments of one moment. So these are together in a [`View`], behind one lock.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset};

use super::compaction::CompactionProgress;
use super::damage::{Damage, Hole};
use super::error::{AppendError, ReadError};
use super::reading::hints::Hints;
use super::reading::refusals::Refusals;
use super::reading::tail_cache::TailBudget;
use super::reading::watch::{Visibility, Watch};
use super::segments::{Segment, Segments};
use super::sessions::SessionEnd;
use super::writing::buffer::WriteBuffer;
use crate::classifier::table::Mode;
use crate::core::Core;
use crate::invariants::{BrokenLog, Contradiction};
use crate::locks::atomic::{AtomicBool, Ordering};
use crate::locks::{Arc, Mutex, MutexGuard, OnceLock, locked};
use crate::segment::LogTag;
use crate::storage::{create_dir_below, create_dir_durably, sync_parents};
use crate::transactions::LogTransactions;

/// The extent of a log.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// All records below this offset are durable.
    pub(crate) durable_end: Offset,
    /// Chain up to `end`.
    pub(crate) chain: Chain,
    /// Leader epochs with the first offset of each, both rising. Also those below `start`.
    pub(crate) epochs: Vec<(LeaderEpoch, Offset)>,
    pub(crate) segments: Segments,
    /// The writer's segment size, for readers.
    pub(crate) segment_bytes: u64,
    /// Bytes of the frames that this session has appended.
    pub(crate) appended_bytes: u64,
    /// Why the session has ended.
    pub(crate) ended: Option<SessionEnd>,
    pub(crate) transactions: LogTransactions,
}

impl View {
    /// The segment that begins at `base`.
    pub(crate) fn segment_at(&mut self, base: Offset) -> Option<Arc<Segment>> {
        self.segments.get(base, self.end)
    }

    /// The first offset that a reader does not see.
    pub(crate) fn end_for(&self, visible: Visibility) -> Offset {
        match visible {
            Visibility::Appended => self.end,
            Visibility::Durable => self.durable_end,
            Visibility::Stable => {
                self.transactions.oldest().map_or(self.end, |oldest| oldest.max(self.start))
            }
        }
    }

    /// The last segment that begins at or below `offset`.
    pub(crate) fn segment_for(&mut self, offset: Offset) -> Option<Arc<Segment>> {
        self.segments.at_or_below(offset, self.end)
    }

    /// First offset of the oldest segment, or the log start if that is lower.
    pub(crate) fn first_kept(&self) -> Offset {
        self.segments.next_base_from(Offset::ZERO).map_or(self.start, |base| base.min(self.start))
    }

    /// Base offset of the first segment above `offset`, or the end of the log.
    pub(crate) fn next_base(&self, offset: Offset) -> Offset {
        self.segments.next_base(offset).unwrap_or(self.end)
    }
}

/// A log as seen by its writer and its readers.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) id: LogId,
    pub(crate) tag: LogTag,
    pub(crate) path: Arc<PathBuf>,
    pub(crate) core: Arc<Core>,
    /// Number of this session: see `crate::log::sessions`.
    pub(crate) session: u64,
    pub(crate) watch: Arc<Watch>,
    pub(crate) buffer: Arc<WriteBuffer>,
    pub(crate) hints: Hints,
    pub(crate) following: TailBudget,
    refusals: Refusals,
    view: Mutex<View>,
    damage: Mutex<Damage>,
    bad_headers: Mutex<Damage>,
    fenced: AtomicBool,
    /// The first broken invariant of this session.
    broken: OnceLock<BrokenLog>,
    removed: AtomicBool,
    compacted: Mutex<CompactionProgress>,
    dir: Mutex<DirSync>,
    syncing: Mutex<()>,
    /// Locked while a segment below the durable mark is repaired or moved to quarantine.
    mending: Mutex<()>,
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        self.core.sessions.left(self.id);
    }
}

/// Counts the files created in the log's directory, and those whose names are durable.
#[derive(Clone, Copy, Debug, Default)]
struct DirSync {
    created: u64,
    durable: u64,
    /// The name of the directory itself may not be durable.
    is_new: bool,
}

impl SharedLog {
    pub(crate) fn new(core: Arc<Core>, id: LogId, view: View, damage: Damage) -> Self {
        if !damage.ranges().is_empty() {
            core.suspects.add(id);
        }
        Self {
            id,
            tag: LogTag::of(core.identity.cluster, id),
            path: Arc::clone(view.segments.dir()),
            session: core.sessions.number(),
            core,
            watch: Arc::default(),
            buffer: Arc::default(),
            hints: Hints::default(),
            following: TailBudget::default(),
            refusals: Refusals::default(),
            view: Mutex::new(view),
            damage: Mutex::new(damage),
            bad_headers: Mutex::default(),
            fenced: AtomicBool::new(false),
            broken: OnceLock::new(),
            removed: AtomicBool::new(false),
            compacted: Mutex::default(),
            dir: Mutex::default(),
            syncing: Mutex::default(),
            mending: Mutex::default(),
        }
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        locked(&self.view)
    }

    /// Notes that a reader is at the end, so that the tail cache gets the next batches.
    pub(crate) fn follow(&self) {
        self.core.tail_cache.follow(&self.following);
    }

    /// Notifies waiting readers that more records are visible. Under consensus the callbacks run
    /// now. For an embedded log they run when the call ends, since its writer holds a lock that
    /// they may need.
    pub(crate) fn grown(&self, visible: Visibility, end: Offset) {
        match self.core.mode {
            Mode::Consensus => self.watch.advanced(visible, end),
            Mode::Embedded => self.watch.due(visible, end),
        }
    }

    /// Ends the session. Its readers get an error, including those that wait. A removed log takes
    /// no more writes. Sync jobs continue, since callers may still wait for their appends.
    pub(crate) fn end(&self, how: SessionEnd) {
        self.view().ended = Some(how);
        self.removed.store(how == SessionEnd::Removed, Ordering::Release);
        self.watch.end();
    }

    /// Fails if the session has ended.
    pub(crate) fn not_ended(&self, view: &View) -> Result<(), ReadError> {
        match view.ended {
            None => Ok(()),
            Some(SessionEnd::Removed) => Err(ReadError::Removed { log: self.id }),
            Some(SessionEnd::Reopened) => Err(ReadError::Reopened { log: self.id }),
        }
    }

    /// Whether the file of the segment `base` must exist: the segment was not trimmed, the log was
    /// not removed, and no later session owns the file.
    pub(crate) fn keeps(&self, base: Offset) -> bool {
        let view = self.view();
        view.ended.is_none() && view.segments.contains(base)
    }

    /// Whether the log was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Fails if the log is fenced or was removed.
    pub(crate) fn takes_writes(&self) -> Result<(), AppendError> {
        if self.is_removed() {
            return Err(AppendError::Removed { log: self.id });
        }
        if self.is_fenced() {
            return Err(self.broken().map_or(AppendError::Fenced { log: self.id }, AppendError::Broken));
        }
        Ok(())
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::Acquire)
    }

    /// Fences the log: it takes no more writes.
    pub(crate) fn fence(&self) {
        self.fenced.store(true, Ordering::Release);
    }

    /// Fences the log if a check of an invariant has failed.
    pub(crate) fn holds(&self, checked: Result<(), Contradiction>) -> Result<(), BrokenLog> {
        checked.map_err(|found| {
            let first = *self.broken.get_or_init(|| found.of(self.id));
            self.fence();
            first
        })
    }

    /// The invariant whose failure has fenced the log.
    pub(crate) fn broken(&self) -> Option<BrokenLog> {
        self.broken.get().copied()
    }

    /// Locks syncs of the log. Hold it from the check of the fence until the result of all syncs is
    /// recorded. The kernel reports lost bytes only once. A concurrent second sync may therefore
    /// succeed, and must not be trusted before the first one has fenced the log. Take this lock
    /// before any other lock of this struct.
    pub(crate) fn syncing(&self) -> MutexGuard<'_, ()> {
        locked(&self.syncing)
    }

    /// Lets only one thread repair segments below the durable mark. Take this lock before any other
    /// lock of this struct.
    pub(crate) fn mending(&self) -> MutexGuard<'_, ()> {
        locked(&self.mending)
    }

    /// Creates the directory of the log. Under consensus, the next [`SharedLog::sync_dir`] syncs its parents:
    /// all raft groups of the node would wait for a sync here, and the raft log has the records until a
    /// checkpoint.
    pub(crate) fn create_dir(&self) -> io::Result<()> {
        let storage = self.core.storage.as_ref();
        let base = &self.core.data_dir;
        match self.core.mode {
            Mode::Embedded => create_dir_durably(storage, base, &self.path),
            Mode::Consensus => {
                locked(&self.dir).is_new = true;
                create_dir_below(storage, base, &self.path)
            }
        }
    }

    /// Registers a new file. Its name is durable only after a sync of the directory.
    pub(crate) fn file_created(&self) {
        let mut dir = locked(&self.dir);
        dir.created = dir.created.wrapping_add(1);
    }

    /// Whether the directory has names that are not durable yet.
    pub(crate) fn dir_dirty(&self) -> bool {
        let dir = locked(&self.dir);
        dir.created != dir.durable
    }

    /// Syncs the directory if it has new names, and its parents if it is new itself.
    pub(crate) fn sync_dir(&self) -> io::Result<()> {
        let DirSync { created, durable, is_new } = *locked(&self.dir);
        if created == durable {
            return Ok(());
        }

        self.core.storage.sync_dir(&self.path)?;
        if is_new {
            sync_parents(self.core.storage.as_ref(), &self.core.data_dir, &self.path)?;
        }

        let mut dir = locked(&self.dir);
        // The directory is created once, before its first file.
        dir.durable = dir.durable.max(created);
        dir.is_new = false;
        debug_assert!(dir.durable <= dir.created, "only the names of created files become durable");
        Ok(())
    }

    /// How far this replica has compacted the log.
    pub(crate) fn compacted(&self) -> MutexGuard<'_, CompactionProgress> {
        locked(&self.compacted)
    }

    pub(crate) fn mark_damaged(&self, range: Range<Offset>) {
        self.refusals.end(&range);
        let range = self.core.retention.without_obsolete(self.id, range);
        self.core.suspects.add(self.id);
        let news = locked(&self.damage).mark(range.clone());
        if news {
            tracing::error!(log = %self.id, start = %range.start, end = %range.end, "offsets are damaged on this node");
        }
    }

    /// Notes a range that the disk has refused to read.
    pub(crate) fn note_refusal(&self, range: Range<Offset>) {
        self.core.suspects.add(self.id);
        self.refusals.note(range);
    }

    /// Forgets the read errors of ranges that begin within `read`, which was read successfully.
    pub(crate) fn end_refusals(&self, read: &Range<Offset>) {
        self.refusals.end(read);
    }

    /// The refused ranges of the segments that the log still has, in rising order.
    pub(crate) fn refusals(&self) -> Vec<Range<Offset>> {
        let first = self.view().first_kept();
        self.refusals.since(first)
    }

    /// Notes the ranges that recovery could not read, so that the node repairs them even if no client asks for them.
    pub(crate) fn note_unread(&self, ranges: &[Range<Offset>]) {
        ranges.iter().for_each(|range| self.note_refusal(range.clone()));
    }

    /// Marks a hole as damaged. If its bytes were unreadable, `said` has the disk error, and the
    /// hole is only noted as refused: the error may be temporary, but the mark would be permanent.
    pub(crate) fn mark_hole(&self, hole: &Hole, said: Option<&str>) {
        let range = &hole.offsets;
        match said {
            None => self.mark_damaged(range.clone()),
            Some(said) => {
                tracing::warn!(log = %self.id, start = %range.start, end = %range.end, said, "the disk cannot read these offsets");
                if !range.is_empty() {
                    self.note_refusal(range.clone());
                }
            }
        }
    }

    pub(crate) fn damage_at(&self, offset: Offset) -> Option<Range<Offset>> {
        locked(&self.damage).at(offset)
    }

    /// The damaged ranges from the log start on.
    pub(crate) fn damage(&self) -> Vec<Range<Offset>> {
        let start = self.view().start;
        let mut damage = locked(&self.damage).clone();
        damage.forget_below(start);
        damage.ranges()
    }

    /// The first offset of each segment whose header needs a copy (`super::headers`). Their records are readable.
    fn bad_headers(&self) -> MutexGuard<'_, Damage> {
        locked(&self.bad_headers)
    }

    /// Adds the first offset of a segment to [`SharedLog::bad_headers`]. Returns whether it is new.
    pub(super) fn mark_bad_header(&self, first: Range<Offset>) -> bool {
        self.core.suspects.add(self.id);
        self.bad_headers().mark(first)
    }

    pub(super) fn forget_bad_header(&self, first: &Range<Offset>) {
        self.bad_headers().forget(first);
    }

    pub(super) fn has_bad_header(&self, base: Offset) -> bool {
        self.bad_headers().at(base).is_some()
    }

    /// The damaged ranges of all segments, also those before the log start, and [`SharedLog::bad_headers`].
    pub(crate) fn file_damage(&self) -> Vec<Range<Offset>> {
        let mut damage = locked(&self.damage).clone();
        let headers = self.bad_headers().ranges();
        for first in headers {
            damage.mark(first);
        }
        damage.ranges()
    }

    /// Forgets the damage in offsets that have a new file, and returns it.
    pub(crate) fn forget_damage(&self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let headers = self.bad_headers().forget(offsets);
        let records = locked(&self.damage).forget(offsets);
        if records.is_empty() { headers } else { records }
    }

    pub(crate) fn forget_damage_of_removed_segments(&self) {
        let first = self.view().first_kept();
        locked(&self.damage).forget_below(first);
        self.bad_headers().forget_below(first);
    }
}
