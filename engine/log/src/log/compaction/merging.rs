//! Repairs damaged segments with the frames (stored batches) of a replica that has compacted the log further.
//!
//! The usual repair copies all segments from one other replica. That fails if the other replica is damaged
//! too, and no further replica has the same files. A [`Merge`] combines two damaged files instead. It only
//! needs the header of the other file, and each frame intact on one of the two replicas:
//! 1. It selects the next damaged segment, the oldest first.
//! 2. The caller fetches the other replica's file of that segment, with its damage (`copy`).
//! 3. It writes a new file. At each offset it takes the other replica's frame if that is intact and safe, and
//!    else its own frame.
//! 4. The new file replaces the segment with one rename, as in a compaction. Each new file is safe without
//!    the later files, so a crash needs no further rule.
//!
//! The two replicas may have removed different records, so an intact frame is not always safe. For example,
//! offset 5 sets a key, and the tombstone (a record without a value) at offset 9 deletes the key. The other
//! replica has removed both records. If this replica kept its own offset 5 but dropped offset 9 as the other
//! replica did, the deleted key would return.
//!
//! The rules below prevent such mistakes. Compaction works towards a goal with two offsets: below the first,
//! each key has only its last record, and below the second, no tombstone is left.
//!
//! | danger of the other replica's frame | rule |
//! |---|---|
//! | The frame has an old record that this replica has already removed, or whose tombstone is gone. No later compaction would remove that record. | The other replica must have compacted the keys at least as far as this replica, and at least up to the goal for tombstones. Otherwise only its frames above both offsets are used. |
//! | The frame has lost a tombstone, while an older frame on this replica still has the deleted value. | All older frames must be compacted beyond that tombstone. If they are not, this replica fetches the older segments too. |
//! | The frame has a tombstone that this replica has removed. | The merge removes the tombstone again. |
//! | The frame is from another history of the log, or the other file ends too early. | The merge does not use the other file if an intact frame of this replica has another chain (the running hash of the log's history), or lies after the end of that file. |
//!
//! So the [`CompactionProgress`] stays true, and the next runs end with the same files as on all other
//! replicas. Transactions need no rule: the control batch of each abort stays, and a batch that no abort
//! covers counts as committed.
//!
//! Not here: when to merge, and with which replica (`node`).

use std::io::{self, ErrorKind};
use std::ops::Range;

use bytes::Bytes;
use tidelog_wire::ids::Offset;

use super::copy::FetchedCopy;
use super::keys::Keys;
use super::outcomes::Role;
use super::output::Output;
use super::replacing::{OldSegment, ReplaceOutcome};
use super::rewriting::Rules;
use super::{CompactionError, CompactionGoal, CompactionProgress};
use crate::log::error::ReadError;
use crate::log::reading::reader::LogReader;
use crate::log::shared::SharedLog;
use crate::segment;
use crate::segment::frame::APPENDED;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::walk::{Continuation, Depth, VerifiedFrame, Walk, verify_batch};
use crate::storage::{File, Position};

/// One pass over the damaged segments of a log. No [`Compaction`](super::Compaction) of the log may run meanwhile.
#[derive(Clone, Debug)]
pub struct Merge {
    reader: LogReader,
    /// The segments below this offset are done.
    next: Offset,
    /// The finished segments are compacted up to this offset: none of their records is replaced by a later
    /// record below it.
    compacted_to: Offset,
}

/// The new file of a segment, complete and synced.
#[derive(Debug)]
pub struct MergedSegment {
    offsets: Range<Offset>,
    compacted_to: Offset,
    old: Option<OldSegment>,
    output: Output,
}

impl Merge {
    /// Begins with the oldest segment.
    #[must_use]
    pub const fn new(reader: LogReader) -> Self {
        Self { reader, next: Offset::ZERO, compacted_to: Offset(u64::MAX) }
    }

    /// An offset in the next segment that needs the file of another replica. `None` if no damage is left below `goal`.
    /// Above it, all replicas have the same files.
    pub fn next_segment(&mut self, goal: CompactionGoal) -> Option<Offset> {
        let damage = self.reader.file_damage();
        let keys = self.reader.compacted().keys;
        let is_damaged = |part: Range<Offset>| {
            damage.iter().any(|range| range.start.max(part.start) < range.end.min(part.end))
        };
        self.next = self.next.max(self.reader.shared.view().first_kept());

        while is_damaged(self.next..goal.keys.min(self.reader.shared.view().end)) {
            let end = self.segment_end();
            let may_lack_tombstone = is_damaged(self.next.max(keys)..goal.tombstones);
            if is_damaged(self.next..end) || may_lack_tombstone && self.compacted_to >= goal.tombstones {
                return Some(self.next);
            }
            self.skip();
        }
        None
    }

    /// The end of the next segment. A segment whose file is lost begins where the frames before it end.
    fn segment_end(&self) -> Offset {
        let (segment, next_base) = {
            let mut view = self.reader.shared.view();
            (view.segment_for(self.next), view.next_base(self.next))
        };
        segment
            .map(|segment| segment.facts().end)
            .filter(|end| self.next < *end)
            .unwrap_or(next_base)
            .min(next_base)
    }

    /// Leaves the next segment as it is.
    pub fn skip(&mut self) {
        self.compacted_to = self.compacted_to.min(self.reader.compacted().keys);
        let end = self.segment_end();
        self.next = self.next.max(end);
    }

    /// Creates the file for another replica's copy of the next segment.
    ///
    /// # Errors
    /// [`CompactionError::Log`]: the log is unchanged.
    pub fn begin_fetch(&self) -> Result<FetchedCopy, CompactionError> {
        // The new file of the segment has the temporary name of its base offset.
        Ok(FetchedCopy::create(&self.reader.shared, self.next.plus(1))?)
    }

    /// Writes the new file of the next segment. `None` if `copy` does not help. Blocks on files.
    ///
    /// This replica must have applied each entry that was committed when the copy was opened, and `goal` must be the
    /// result. So no replica has removed more than `goal` allows.
    ///
    /// # Errors
    /// [`CompactionError`]: the log is unchanged.
    pub fn write(
        &self,
        copy: &FetchedCopy,
        goal: CompactionGoal,
    ) -> Result<Option<MergedSegment>, CompactionError> {
        let shared = &self.reader.shared;
        let failed =
            |source| ReadError::Io { path: shared.path.to_path_buf(), action: "merge a segment of", source };
        let Some((header, other)) = copy.describe().map_err(failed)? else { return Ok(None) };
        let offsets = header.base..other.end;
        let fits = (header.cluster, header.log) == (shared.core.identity.cluster, shared.id)
            && offsets.contains(&self.next)
            && shared.view().segments.bases_within(offsets.start, offsets.end).is_empty();

        if !fits {
            return Ok(None);
        }

        let old = open_own(shared, header.base)?;
        let own_file = old.as_ref().map(|(segment, open)| (open.file.as_ref(), segment.facts().end_position));
        let own_header =
            old.as_ref().map(|old| header_of(shared, old)).transpose().map_err(failed)?.flatten();
        if own_header.is_some_and(|own| own.chain_start != header.chain_start) {
            return Ok(None);
        }

        let is_same = own_header.is_some_and(|own| own.digest == header.digest);
        let mut sources = Sources {
            own: own_file.map(|(file, end)| Source::new(shared, file, end)).transpose().map_err(failed)?,
            other: Source::new(shared, copy.file(), other.file_end).map_err(failed)?,
            choice: Choice::new(goal, self.reader.compacted(), other.keys, is_same, self.compacted_to),
            equals_other: true,
        };

        let keys = Keys::new(0, 0);
        let mut output = Output::new(shared, &header);
        let rules =
            Rules { reader: &self.reader, keys: &keys, tombstones: self.reader.compacted().tombstones };
        output.change()?;

        let mut at = Continuation { offset: header.base, chain: header.chain_start };
        while at.offset < offsets.end {
            let Some((walked, batch)) = sources.frame(at).map_err(failed)? else { return Ok(None) };
            if walked.is_gap() {
                output.gap(at.offset..walked.ends(), walked.header);
            } else if at.offset < rules.tombstones {
                rules.write(&mut output, &walked, &batch, Role::Outside, true)?;
            } else {
                output.frame(walked.header, &batch)?;
            }

            at = Continuation { offset: walked.ends(), chain: walked.header.chain };
            if let Some(own) = &mut sources.own
                && own.contradicts(at, offsets.end).map_err(failed)?
            {
                return Ok(None);
            }
        }

        let compacted_to = sources.choice.compacted_to;
        let is_damaged = |range: &Range<Offset>| range.start < offsets.end && offsets.start < range.end;
        let helps = compacted_to >= goal.tombstones || self.reader.file_damage().iter().any(is_damaged);
        if at.offset != offsets.end || !helps {
            return Ok(None);
        }

        let is_plain_copy = own_header.is_none() && sources.equals_other && rules.tombstones <= offsets.start;
        // No compaction has changed these frames. They may still have gaps, if the log is a copy of a compacted one.
        let is_original = header.digest.is_none() && (is_same || is_plain_copy);
        output.finish_as(&header, is_original)?;
        Ok(Some(MergedSegment { offsets, compacted_to, old, output }))
    }

    /// Replaces the segment, durably, and continues behind it. Returns the damaged ranges that are repaired. `None` if a
    /// pin or a checkpoint needs the old file, or if the log has changed. The call can then be repeated.
    ///
    /// # Errors
    /// [`CompactionError::Log`]: the log has the old segment or the new one.
    pub fn replace(
        &mut self,
        merged: &mut MergedSegment,
    ) -> Result<Option<Vec<Range<Offset>>>, CompactionError> {
        let shared = &self.reader.shared;
        let offsets = merged.offsets.clone();
        if shared.replace_segment(offsets.clone(), merged.old.as_ref(), merged.output.path())?
            != ReplaceOutcome::Yes
        {
            return Ok(None);
        }

        merged.output.replaced();
        self.next = offsets.end;
        self.compacted_to = merged.compacted_to;
        Ok(Some(shared.forget_damage(&offsets)))
    }
}

/// The segment `base` and its file. `None` if the file is lost.
fn open_own(shared: &SharedLog, base: Offset) -> Result<Option<OldSegment>, ReadError> {
    let segment = shared.view().segment_for(base).filter(|segment| segment.base == base);
    let Some(segment) = segment else { return Ok(None) };
    shared.inspect(&segment)?;
    match shared.open_segment(&segment) {
        Ok(open) => Ok(Some((segment, open))),
        Err(ReadError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The header of an own file. `None` if it is damaged, or that of another segment.
fn header_of(shared: &SharedLog, (segment, open): &OldSegment) -> io::Result<Option<SegmentHeader>> {
    let header = segment::read_header(open.file.as_ref())?;
    Ok(header.filter(|header| shared.is_header_of(segment, header)))
}

/// Decides whether a frame of the other file is safe, by the first two rules in the module documentation.
struct Choice {
    /// No replica has removed a tombstone at or above this offset.
    tombstones: Offset,
    /// The frames of the other file are compacted far enough from this offset on.
    usable_from: Offset,
    /// Up to where the keys are compacted in the own file, in the other one, and in all frames so far.
    own_keys: Offset,
    other_keys: Offset,
    compacted_to: Offset,
    /// Whether both files had the same bytes before their damage.
    is_same: bool,
}

impl Choice {
    fn new(
        goal: CompactionGoal,
        own: CompactionProgress,
        other: Offset,
        is_same: bool,
        compacted_to: Offset,
    ) -> Self {
        let needed = own.keys.max(goal.tombstones);
        let usable_from = if other >= needed { Offset::ZERO } else { needed };
        let both = own.keys.max(other);
        let (own_keys, other_keys) = if is_same { (both, both) } else { (own.keys, other) };
        Self { tombstones: goal.tombstones, usable_from, own_keys, other_keys, compacted_to, is_same }
    }

    /// Whether a frame of the other file is safe from offset `at` on.
    fn allows(&self, at: Offset, frame: &VerifiedFrame) -> bool {
        let has_tombstones = frame.header.kind == APPENDED || at >= self.tombstones;
        let needs_none = frame.ends().min(self.tombstones) <= self.compacted_to;
        self.is_same || at >= self.usable_from && (has_tombstones || needs_none)
    }
}

/// Both files of a segment.
struct Sources<'a> {
    own: Option<Source<'a>>,
    other: Source<'a>,
    choice: Choice,
    /// Whether the other file has each frame that was taken so far.
    equals_other: bool,
}

impl Sources<'_> {
    /// The frame that continues the new file, and its batch. `None` if neither file has a usable one.
    fn frame(&mut self, at: Continuation) -> io::Result<Option<(VerifiedFrame, Bytes)>> {
        let other = self.other.frame(at)?;
        let offered = other.as_ref().map(|(frame, _)| frame.header);
        let other = other.filter(|(frame, _)| self.choice.allows(at.offset, frame));
        let (frame, keys) = match (other, &mut self.own) {
            (None, Some(own)) => (own.frame(at)?, self.choice.own_keys),
            (other, _) => (other, self.choice.other_keys),
        };
        self.equals_other &= frame.as_ref().map(|(frame, _)| frame.header) == offered;
        if frame.as_ref().is_some_and(|(frame, _)| !frame.is_gap()) {
            self.choice.compacted_to = self.choice.compacted_to.min(keys);
        }
        Ok(frame)
    }
}

/// The intact frames of one file.
struct Source<'a> {
    walk: Walk<'a>,
    current: Option<VerifiedFrame>,
}

impl<'a> Source<'a> {
    fn new(shared: &SharedLog, file: &'a dyn File, end: Position) -> io::Result<Self> {
        let mut walk = Walk::new(file, shared.tag, Depth::Full, FIRST_FRAME, end.get(), None);
        Ok(Self { current: walk.next_valid()?, walk })
    }

    /// Whether a frame shows that the history `at` is another one, or that the segment goes on behind its `end`.
    fn contradicts(&mut self, at: Continuation, end: Offset) -> io::Result<bool> {
        while let Some(frame) = self.current.filter(|frame| frame.ends() <= at.offset) {
            if frame.ends() == at.offset && frame.header.chain != at.chain {
                return Ok(true);
            }
            self.current = self.walk.next_valid()?;
        }
        Ok(at.offset >= end && self.current.is_some())
    }

    /// The batch that continues the history `at`, or the gap that contains its offset.
    fn frame(&mut self, at: Continuation) -> io::Result<Option<(VerifiedFrame, Bytes)>> {
        while self.current.is_some_and(|frame| frame.ends() <= at.offset) {
            self.current = self.walk.next_valid()?;
        }

        let Some(frame) = self.current.filter(|frame| frame.begins() <= at.offset) else { return Ok(None) };
        let batch = self.walk.batch_bytes(&frame)?;
        let continues =
            frame.is_gap() || verify_batch(&frame.header, &batch, batch.len(), Depth::Full, Some(at)).is_ok();
        Ok(continues.then_some((frame, batch)))
    }
}
