//! Reads a sealed (complete) segment that belongs to no open log, such as a segment in an archive.
//!
//! Downloading a whole segment for a few records would take too long. So the [`File`] may lack bytes, and
//! return an error of its own for them. Each function here then returns this error. The caller fetches the
//! missing bytes and calls the function again.
//!
//! 1. A sequential reader continues at the [`FramePlace`] that the last read returned.
//! 2. For any other offset, [`SealedReader::place_of`] searches the index, and then the frames (stored
//!    batches) after the entry that it found.
//!
//! Every returned batch was verified with the checksum of its frame and with its own checksum.
//!
//! Not here: segments of open logs ([`crate::log::LogReader`]).

use std::cell::Cell;
use std::io;

use bytes::Bytes;
use tidelog_wire::ids::{ClusterId, Offset, TimestampMs};

use super::SegmentFile;
use crate::encryption::{Cipher, KeyError};
use crate::log::reading::reader::first_at_time;
use crate::segment::LogTag;
use crate::segment::batches::{Span, read_batches};
use crate::segment::footer::{FooterFault, IndexEntry};
use crate::segment::header::FIRST_FRAME;
use crate::segment::sealed::load_sealed;
use crate::segment::summary::{entry_for_offset, entry_for_time};
use crate::segment::walk::{Depth, Step, VerifiedFrame, Walk};
use crate::storage::{File, Position};

/// Reads one sealed segment.
#[derive(Clone, Copy, Debug)]
pub struct SealedReader {
    tag: LogTag,
    base: Offset,
    end: Offset,
    len: u64,
}

/// The index of a sealed segment.
#[derive(Clone, Debug)]
pub struct SealedIndex {
    entries: Vec<IndexEntry>,
    frames_end: Position,
}

/// Where the frame of a batch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FramePlace {
    /// Base offset of the batch.
    pub offset: Offset,
    /// Position of the frame in the file.
    pub position: Position,
}

/// Batches of a sealed segment.
#[derive(Clone, Debug)]
pub struct SealedBatches {
    /// The batches as they are stored, in order. At least one.
    pub batches: Vec<Bytes>,
    /// Where the next batch begins. At the end of the segment, its offset is that end.
    pub next: FramePlace,
}

/// Why a sealed segment cannot be read. Nothing was returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum SealedFault {
    /// The footer or the index is damaged.
    #[error(transparent)]
    Footer(#[from] FooterFault),
    /// The frames before a position are valid, but the next one is damaged.
    #[error("the frame at byte {position} is damaged")]
    Frame { position: Position },
}

/// The outer error is that of the file.
type SealedResult<T> = io::Result<Result<T, SealedFault>>;

/// The offset and the time of a record, if there is one. The error has the offset of a batch that cannot be decrypted.
type TimeSearchResult = Result<Option<(Offset, TimestampMs)>, (Offset, KeyError)>;

#[expect(clippy::missing_errors_doc, reason = "said once, above: errors of the file, and damage")]
impl SealedReader {
    /// Reads the segment `file` of a log of `cluster`.
    #[must_use]
    pub fn new(cluster: ClusterId, file: &SegmentFile) -> Self {
        Self { tag: LogTag::of(cluster, file.log), base: file.base, end: file.end, len: file.len }
    }

    /// Where the first batch begins.
    #[must_use]
    pub const fn first(&self) -> FramePlace {
        FramePlace { offset: self.base, position: FIRST_FRAME }
    }

    /// Reads the index at the end of the file.
    pub fn index(&self, file: &dyn File) -> SealedResult<SealedIndex> {
        Ok(match load_sealed(file, self.tag)? {
            Ok((footer, entries)) => Ok(SealedIndex { entries, frames_end: footer.index_position }),
            Err(fault) => Err(fault.into()),
        })
    }

    /// Finds the batch that contains `offset`, which must be in this segment.
    pub fn place_of(&self, file: &dyn File, index: &SealedIndex, offset: Offset) -> SealedResult<FramePlace> {
        let entry = entry_for_offset(&index.entries, offset);
        let found = self.search(file, index, entry, |walked| walked.ends() > offset)?;
        Ok(found.and_then(|found| found.ok_or(SealedFault::Frame { position: index.frames_end })))
    }

    /// Reads batches from `from` on: up to about `bytes_max`, but at least one. Prefers to read nothing
    /// beyond the position `until`. `from` must be the place of a batch.
    pub fn read(
        &self,
        file: &dyn File,
        from: FramePlace,
        bytes_max: usize,
        until: Position,
    ) -> SealedResult<SealedBatches> {
        let FramePlace { offset, position } = from;
        let before = usize::try_from(until.get().saturating_sub(position.get())).unwrap_or(usize::MAX);
        let span = Span { from: offset, limit: self.end, max_bytes: bytes_max.min(before) };
        let taken = read_batches(file, self.tag, position..Position(self.len), 0, span)?;
        Ok(match taken.next {
            Some(next) => {
                let next = FramePlace { offset: next, position: taken.position };
                Ok(SealedBatches { batches: taken.batches.into_iter().map(Bytes::from).collect(), next })
            }
            None => Err(SealedFault::Frame { position }),
        })
    }

    /// The first record from offset `from` on that is at or after `time`, like
    /// [`LogReader::offset_at_time`](crate::log::LogReader::offset_at_time). `None` if all records are older.
    pub fn offset_at_time(
        &self,
        file: &dyn File,
        index: &SealedIndex,
        from: Offset,
        time: TimestampMs,
        cipher: &dyn Cipher,
    ) -> SealedResult<TimeSearchResult> {
        let entries = [entry_for_time(&index.entries, time), entry_for_offset(&index.entries, from)];
        let mut entry = entries.into_iter().flatten().max_by_key(|entry| entry.position);
        loop {
            let newest = Cell::new(time);
            let is_newer = |walked: &VerifiedFrame| {
                newest.set(walked.batch.map_or(time, |batch| batch.max_timestamp));
                walked.batch.is_some() && walked.ends() > from && newest.get() >= time
            };
            let place = match self.search(file, index, entry, is_newer)? {
                Ok(Some(place)) => place,
                Ok(None) => return Ok(Ok(Ok(None))),
                Err(fault) => return Ok(Err(fault)),
            };
            let read = match self.read(file, place, 1, place.position)? {
                Ok(read) => read,
                Err(fault) => return Ok(Err(fault)),
            };
            let batch = read.batches.into_iter().next();
            let found = batch.map_or(Ok(None), |batch| {
                first_at_time(batch, cipher, place.offset.max(from), time, newest.get())
            });

            if found != Ok(None) {
                return Ok(Ok(found.map_err(|error| (place.offset, error))));
            }
            // The time in the header is that of a record before `from`, or of none at all.
            let FramePlace { offset, position } = read.next;
            entry = Some(IndexEntry { offset, position, max_before: time });
        }
    }

    /// The first frame from an index entry on that is `wanted`. Verifies each frame that it passes, and that no offset lies
    /// between two of them. Otherwise damage could hide the wanted one.
    fn search(
        &self,
        file: &dyn File,
        index: &SealedIndex,
        entry: Option<IndexEntry>,
        wanted: impl Fn(&VerifiedFrame) -> bool,
    ) -> SealedResult<Option<FramePlace>> {
        let mut next =
            entry.map_or(self.first(), |entry| FramePlace { offset: entry.offset, position: entry.position });
        let mut walk = Walk::new(file, self.tag, Depth::Full, next.position, index.frames_end.get(), None);
        loop {
            match walk.step()? {
                Step::Frame(walked) if walked.begins() == next.offset => {
                    if wanted(&walked) {
                        return Ok(Ok(Some(next)));
                    }
                    next = FramePlace { offset: walked.ends(), position: walked.end() };
                }
                Step::End if next.offset >= self.end => return Ok(Ok(None)),
                Step::Frame(_) | Step::End | Step::Fault(_) => {
                    return Ok(Err(SealedFault::Frame { position: next.position }));
                }
            }
        }
    }
}
