//! Finds the old segments that retention may remove.
//!
//! A retention limit is a number of bytes, a number of records or an age. But a log can only remove whole
//! segment files, oldest first. So for each [`Limit`], this module finds the highest segment boundary below
//! which the limit keeps no record. [`OldSegments`] remembers the size and the times of each file, so each
//! file is examined once.
//!
//! **The age of a record is the time since its append**, because producers may give records any time. Append
//! times never fall within a log. So the last batch of a segment is its youngest.
//!
//! Not here: raising the log start (`super::writing`), and when files are deleted
//! (`crate::directory::retention`).

use std::collections::BTreeMap;

use tidelog_wire::ids::{Offset, TimestampMs};

use super::reading::locate::OffsetLocation;
use super::reading::reader::LogReader;
use super::segments::Segment;
use crate::locks::Arc;
use crate::segment;
use crate::segment::state::SegmentState;
use crate::storage::{OpenMode, is_gone};

/// The records that a log keeps at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The newest records whose segment files have this many bytes.
    Bytes(u64),
    /// This many of the newest records.
    Records(u64),
    /// All records that were appended at or after this time.
    AppendedSince(TimestampMs),
}

/// What is known about the segment files of one log. Starts empty, and always belongs to the same log.
#[derive(Debug, Default)]
pub struct OldSegments {
    known: BTreeMap<Offset, CachedFacts>,
    /// Number of segments that compaction had replaced at the last look.
    replaced: u64,
}

/// What does not change any more about a segment file.
#[derive(Clone, Copy, Debug, Default)]
struct CachedFacts {
    /// Bytes of its frames, index and footer.
    bytes: Option<u64>,
    /// Append time of its first record.
    begun: Option<TimestampMs>,
    /// The earliest time at which it was seen with a record.
    seen: Option<TimestampMs>,
    /// The offset after its last record, and the append time of this record.
    ended: Option<(Offset, TimestampMs)>,
}

/// The extent of a log at one moment.
struct Extent {
    bases: Vec<Offset>,
    end: Offset,
    /// The newest segment, if it was used.
    newest: Option<Arc<Segment>>,
}

impl Extent {
    /// The base of the oldest segment among the newest that have at least `kept` together. `size` gets
    /// the base and the end of a segment.
    fn newest_with(&self, kept: u64, mut size: impl FnMut(Offset, Offset) -> u64) -> Offset {
        let mut sum = 0_u64;
        let mut end = self.end;
        for base in self.bases.iter().rev() {
            sum = sum.saturating_add(size(*base, end));
            if sum >= kept {
                return *base;
            }
            end = *base;
        }
        end
    }
}

impl OldSegments {
    /// The lowest offset that the log must keep within `limit`: the base of a segment, or the log end
    /// if every record is too old. `None` if no segment is too old. May block on files.
    ///
    /// Other threads may append meanwhile. Their records are at or above the returned offset. A segment
    /// file that this replica has lost is never old by itself, because other replicas still have it.
    pub fn first_kept(&mut self, reader: &LogReader, limit: Limit) -> Option<Offset> {
        let extent = self.look(reader);
        let oldest = *extent.bases.first()?;
        let kept = match limit {
            Limit::Bytes(bytes) => extent.newest_with(bytes, |base, _| self.bytes(reader, &extent, base)),
            Limit::Records(records) => {
                extent.newest_with(records, |base, end| end.get().saturating_sub(base.get()))
            }
            Limit::AppendedSince(time) => {
                let young = extent.bases.iter().find(|base| !self.is_older(reader, &extent, **base, time));
                young.copied().unwrap_or(extent.end)
            }
        };
        (kept > oldest).then_some(kept)
    }

    /// The bytes of the segments that begin below `offset`. May block on files.
    pub fn bytes_below(&mut self, reader: &LogReader, offset: Offset) -> u64 {
        let extent = self.look(reader);
        let below = extent.bases.iter().take_while(|base| **base < offset);
        below.fold(0, |sum, base| sum.saturating_add(self.bytes(reader, &extent, *base)))
    }

    /// The segment that takes appends, with the append time of its first record. `None` if it has no
    /// record yet. May block on a file.
    pub fn active(&mut self, reader: &LogReader) -> Option<(Offset, TimestampMs)> {
        let extent = self.look(reader);
        let active = extent.newest.as_ref().filter(|newest| newest.facts().state == SegmentState::Active)?;
        let base = active.base;
        self.waits_since(reader, base).filter(|_| base < extent.end).map(|begun| (base, begun))
    }

    /// The sealed segments that begin at or above `from`: first offset of each, in order. May block on the
    /// newest file.
    pub fn sealed(&mut self, reader: &LogReader, from: Offset) -> Vec<Offset> {
        let mut extent = self.look(reader);
        if let Some(newest) = extent.bases.last()
            && !is_sealed(reader, *newest)
        {
            extent.bases.pop();
        }
        extent.bases.retain(|base| *base >= from);
        extent.bases
    }

    /// The append time of the first record at or after `offset`, which must be the base of a segment.
    /// `None` if there is none. May block on a file.
    pub fn appended_at(&mut self, reader: &LogReader, offset: Offset) -> Option<TimestampMs> {
        let extent = self.look(reader);
        let base = extent.bases.into_iter().find(|base| *base >= offset)?;
        self.waits_since(reader, base).filter(|_| base < extent.end)
    }

    /// Notes that the segments of the log exist at the time `now`. From then on, [`OldSegments::active`] and
    /// [`OldSegments::appended_at`] return no later time for them, even if a wrong clock has stamped their records.
    pub fn note_time(&mut self, reader: &LogReader, now: TimestampMs) {
        let Extent { bases, end, .. } = self.look(reader);
        for base in bases.into_iter().filter(|base| *base < end) {
            let seen = self.known.entry(base).or_default().seen.get_or_insert(now);
            *seen = now.min(*seen);
        }
    }

    fn waits_since(&mut self, reader: &LogReader, base: Offset) -> Option<TimestampMs> {
        let begun = self.begun(reader, base)?;
        Some(self.known.get(&base).and_then(|known| known.seen).map_or(begun, |seen| seen.min(begun)))
    }

    /// Reads the extent of the log, and forgets segments that were removed.
    fn look(&mut self, reader: &LogReader) -> Extent {
        let (extent, replaced) = {
            let view = reader.shared.view();
            let newest = view.segments.last_used().cloned();
            (Extent { bases: view.segments.bases(), end: view.end, newest }, view.segments.replaced())
        };
        self.known.retain(|base, _| extent.bases.binary_search(base).is_ok());
        if std::mem::replace(&mut self.replaced, replaced) != replaced {
            self.known.values_mut().for_each(|known| known.bytes = None);
        }
        extent
    }

    /// Zeros after the last frame do not count, nor does a file whose size cannot be read.
    fn bytes(&mut self, reader: &LogReader, extent: &Extent, base: Offset) -> u64 {
        if let Some(newest) = extent.newest.as_ref().filter(|newest| newest.base == base) {
            return newest.facts().end_position.get();
        }

        let known = self.known.entry(base).or_default();
        if let Some(bytes) = known.bytes {
            return bytes;
        }

        let path = reader.shared.path.join(segment::file_name(base));
        match reader.shared.core.storage.facts(&path) {
            Ok(facts) => known.bytes = Some(facts.len),
            Err(error) if is_gone(&error) => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "a segment of unknown size counts as empty");
            }
        }
        known.bytes.unwrap_or(0)
    }

    /// Whether all records of a segment were appended before `time`. A segment whose times cannot be
    /// read is as old as the next one shows.
    fn is_older(&mut self, reader: &LogReader, extent: &Extent, base: Offset, time: TimestampMs) -> bool {
        if self.begun(reader, base).is_some_and(|begun| begun >= time) {
            return false;
        }

        let next = extent.bases.iter().find(|next| **next > base).copied();
        if next.and_then(|next| self.begun(reader, next)).is_some_and(|begun| begun < time) {
            return true;
        }

        let end = next.unwrap_or(extent.end);
        // If the next file was lost since then, the segment ends before this offset.
        let known = self.known.get(&base).and_then(|known| known.ended).filter(|(known, _)| *known == end);
        let ended = known.or_else(|| Some((end, last_append(reader, base, end)?)));

        // More records may follow in the newest one.
        if next.is_some() {
            self.known.entry(base).or_default().ended = ended;
        }
        ended.is_some_and(|(_, ended)| ended < time)
    }

    /// The append time of the first record of a segment. `None`: its header is not written yet, or
    /// cannot be read.
    fn begun(&mut self, reader: &LogReader, base: Offset) -> Option<TimestampMs> {
        let known = self.known.entry(base).or_default();
        if known.begun.is_none() {
            let path = reader.shared.path.join(segment::file_name(base));
            let file = reader.shared.core.storage.open(&path, OpenMode::Read).ok()?;
            let header = segment::read_header(file.as_ref());
            let header = header.inspect_err(|error| reader.shared.note_unread_header(base, error)).ok()??;
            let is_right = header.log == reader.log() && header.base == base;
            known.begun = is_right.then_some(header.append_time);
        }
        known.begun
    }
}

/// Whether a segment is sealed. Examines one that was not used since the start.
fn is_sealed(reader: &LogReader, base: Offset) -> bool {
    let segment = reader.shared.view().segment_at(base);
    let examined = segment.filter(|segment| reader.shared.inspect(segment).is_ok());
    examined.is_some_and(|segment| segment.facts().state == SegmentState::Sealed)
}

/// The append time of the record before `end`, if the segment `base` has it and it can be read.
fn last_append(reader: &LogReader, base: Offset, end: Offset) -> Option<TimestampMs> {
    let shared = &reader.shared;
    let segment = shared.view().segment_at(base)?;
    shared.inspect(&segment).ok()?;
    if segment.facts().end < end {
        return None;
    }

    let last = end.get().checked_sub(1).map(Offset).filter(|last| *last >= base)?;
    let open = shared.open_segment(&segment).ok()?;
    match shared.locate(&segment, &open, last).ok()? {
        OffsetLocation::Frame(walked) | OffsetLocation::Removed(walked) => Some(walked.header.append_time),
        OffsetLocation::Damaged(_) => None,
    }
}
