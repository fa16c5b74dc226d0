//! The segments of an open log, by base offset.
//!
//! A log may have too many segments to open them all at a start. So for a segment below the durable mark (the
//! position up to which the log is known to be synced) that was not used yet, only the base offset is known.
//! Its file name follows from the base offset, and it ends where the next segment begins.
//!
//! A caller that wants to use the segment gets a [`Segment`]. A check on first use reads its facts, such as
//! its end and its largest timestamp, from the file (`super::first_use`), and the segment keeps them
//! afterwards.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tidelog_wire::ids::{Offset, TimestampMs};

use crate::locks::{Arc, Mutex, MutexGuard, locked};
use crate::segment;
use crate::segment::state::SegmentState;
use crate::segment::summary::Summary;
use crate::storage::open_files::OpenSegment;
use crate::storage::{File, Position};

/// One segment of an open log.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base: Offset,
    /// Directory of the log.
    dir: Arc<PathBuf>,
    facts: Mutex<SegmentFacts>,
}

/// Whether the facts of a segment were checked against its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inspection {
    /// Not checked yet. The facts follow from the name of this segment and the next one.
    Due,
    /// The check failed and was reported. The next use checks again.
    Refused,
    /// Checked. The facts match the file.
    Done,
}

/// The facts about a segment that may change.
#[derive(Clone, Debug)]
pub(crate) struct SegmentFacts {
    pub(crate) inspection: Inspection,
    pub(crate) state: SegmentState,
    /// Next offset after the last record.
    pub(crate) end: Offset,
    /// End of the last frame.
    pub(crate) end_position: Position,
    /// Largest record timestamp of a segment that takes no more frames, if known without reading
    /// them. For an active segment, `summary` has it.
    pub(crate) max_timestamp: Option<TimestampMs>,
    /// Summary of the frames. `None` if it was not needed yet, or if the index in the file has the
    /// same data.
    pub(crate) summary: Option<Box<Summary>>,
    /// The handle with unsynced writes.
    pub(crate) unsynced: Option<Arc<dyn File>>,
    /// Number of writes. A sync uses it to see whether it covered the last one.
    pub(crate) writes: u64,
    /// Position up to which the file is durable (embedded).
    pub(crate) synced_to: Position,
    /// The file to which these facts belong, once compaction has put another one in its place. Readers that
    /// already had this segment continue with it.
    pub(crate) replaced: Option<Arc<OpenSegment>>,
}

impl Segment {
    pub(crate) fn new(base: Offset, dir: &Arc<PathBuf>, facts: SegmentFacts) -> Self {
        Self { base, dir: Arc::clone(dir), facts: Mutex::new(facts) }
    }

    /// Path of the file.
    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join(segment::file_name(self.base))
    }

    pub(crate) fn facts(&self) -> MutexGuard<'_, SegmentFacts> {
        locked(&self.facts)
    }

    /// The offset and the position behind the last frame, read together.
    pub(crate) fn end(&self) -> (Offset, Position) {
        let facts = self.facts();
        (facts.end, facts.end_position)
    }
}

impl SegmentFacts {
    /// Facts of a segment whose frames end at `end_position`.
    pub(crate) const fn known(
        state: SegmentState,
        end: Offset,
        end_position: Position,
        max_timestamp: Option<TimestampMs>,
    ) -> Self {
        Self {
            inspection: Inspection::Done,
            state,
            end,
            end_position,
            max_timestamp,
            summary: None,
            unsynced: None,
            writes: 0,
            synced_to: Position::ZERO,
            replaced: None,
        }
    }

    /// Facts of a segment below the durable mark that was not used yet. `end` is the base offset of
    /// the next one.
    pub(crate) fn unseen(end: Offset) -> Self {
        Self { inspection: Inspection::Due, ..Self::known(SegmentState::Sealed, end, Position::ZERO, None) }
    }
}

/// The segments of one log. See the module documentation.
#[derive(Debug)]
pub(crate) struct Segments {
    /// Directory of the log.
    dir: Arc<PathBuf>,
    /// `None`: the segment was not used yet.
    by_base: BTreeMap<Offset, Option<Arc<Segment>>>,
    /// How many were replaced by compacted ones.
    replaced: u64,
}

impl Segments {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir: Arc::new(dir), by_base: BTreeMap::new(), replaced: 0 }
    }

    pub(crate) const fn dir(&self) -> &Arc<PathBuf> {
        &self.dir
    }

    /// Adds a segment with known facts.
    pub(crate) fn add(&mut self, base: Offset, facts: SegmentFacts) -> Arc<Segment> {
        let segment = Arc::new(Segment::new(base, &self.dir, facts));
        self.by_base.insert(base, Some(Arc::clone(&segment)));
        segment
    }

    /// Adds a segment below the durable mark that is checked on first use.
    pub(crate) fn defer(&mut self, base: Offset) {
        self.by_base.insert(base, None);
    }

    /// Forgets the facts of a segment, because it has another file now.
    pub(crate) fn replace(&mut self, base: Offset) {
        self.defer(base);
        self.replaced = self.replaced.wrapping_add(1);
    }

    /// Whether the log still has this segment with these facts.
    pub(crate) fn is_current(&self, segment: &Arc<Segment>) -> bool {
        let known = self.by_base.get(&segment.base).and_then(Option::as_ref);
        known.is_some_and(|known| Arc::ptr_eq(known, segment))
    }

    /// How many segments were replaced since the log was opened.
    pub(crate) const fn replaced(&self) -> u64 {
        self.replaced
    }

    pub(crate) fn remove(&mut self, base: Offset) {
        self.by_base.remove(&base);
    }

    pub(crate) fn len(&self) -> usize {
        self.by_base.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_base.is_empty()
    }

    /// Base offsets of all segments, oldest first.
    pub(crate) fn bases(&self) -> Vec<Offset> {
        self.by_base.keys().copied().collect()
    }

    /// Base offset of the first segment above `offset`.
    pub(crate) fn next_base(&self, offset: Offset) -> Option<Offset> {
        self.by_base.range(offset.plus(1)..).next().map(|(base, _)| *base)
    }

    /// Base offset of the first segment at or above `offset`.
    pub(crate) fn next_base_from(&self, offset: Offset) -> Option<Offset> {
        self.by_base.range(offset..).next().map(|(base, _)| *base)
    }

    /// Base offset of the last segment below `offset`.
    pub(crate) fn base_before(&self, offset: Offset) -> Option<Offset> {
        self.by_base.range(..offset).next_back().map(|(base, _)| *base)
    }

    /// Base offsets of the segments that begin between two offsets.
    pub(crate) fn bases_within(&self, from: Offset, to: Offset) -> Vec<Offset> {
        let behind = from.plus(1);
        if behind >= to {
            Vec::new()
        } else {
            self.by_base.range(behind..to).map(|(base, _)| *base).collect()
        }
    }

    pub(crate) fn contains(&self, base: Offset) -> bool {
        self.by_base.contains_key(&base)
    }

    /// The last segment that begins at or below `offset`. `log_end` is the end of the log's last
    /// segment.
    pub(crate) fn at_or_below(&mut self, offset: Offset, log_end: Offset) -> Option<Arc<Segment>> {
        let base = self.by_base.range(..=offset).next_back().map(|(base, _)| *base)?;
        self.get(base, log_end)
    }

    /// The segment that begins at `base`.
    pub(crate) fn get(&mut self, base: Offset, log_end: Offset) -> Option<Arc<Segment>> {
        let end = self.next_base(base).unwrap_or(log_end);
        let slot = self.by_base.get_mut(&base)?;
        let dir = &self.dir;
        let unseen = || Arc::new(Segment::new(base, dir, SegmentFacts::unseen(end)));
        Some(Arc::clone(slot.get_or_insert_with(unseen)))
    }

    /// The segments that were used, newest first, up to the first unused one.
    pub(crate) fn used_newest_first(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.by_base.values().rev().map_while(Option::as_ref)
    }

    /// The last segment, if it was used.
    pub(crate) fn last_used(&self) -> Option<&Arc<Segment>> {
        self.used_newest_first().next()
    }

    /// Base and end offsets of the segments that end at or below `offset`.
    pub(crate) fn ended_by(&self, offset: Offset, log_end: Offset) -> Vec<(Offset, Offset)> {
        let mut ended = Vec::new();
        let mut rest = self.by_base.iter().peekable();
        while let Some((base, segment)) = rest.next() {
            let next = rest.peek().map_or(log_end, |(next, _)| **next);
            let end = segment.as_ref().map_or(next, |segment| segment.facts().end);
            if *base > offset {
                break;
            }
            if end <= offset {
                ended.push((*base, end));
            }
        }
        ended
    }
}
