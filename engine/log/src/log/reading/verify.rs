//! Verifies a log in small steps, and returns its damaged ranges.
//!
//! Damage in records that nobody reads would stay unnoticed until the other replicas have lost them too. So
//! verification reads everything that a reader could request:
//!
//! 1. Every batch is read and verified as in [`LogReader::read`]. Batches that do not verify are marked as
//!    damaged.
//! 2. After the first batch of each segment, its header is verified. A replica rewrites a damaged header, or
//!    marks it (`crate::log::headers`).
//! 3. After the last batch of a sealed (complete) segment, its index and footer are verified too. If they are
//!    invalid or unreadable, the segment is examined as on its first use: recovery rewrites them from the
//!    batches (`crate::log::first_use`).
//!
//! The caller decides how much to read at a time and may pause between two steps. No lock is held during
//! reads, so the writer and other readers continue.
//!
//! Bytes in the page cache are not read from the disk again, except by the regular scrubs
//! (`LogReader::scrub`), which drop the cached pages first.
//!
//! Not here: when to verify, and the repair of damage (`node`).

use std::io;
use std::ops::Range;

use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;
use xxhash_rust::xxh3::xxh3_64;

use super::reader::LogReader;
use super::watch::Visibility;
use crate::locks::Arc;
use crate::log::compaction::CompactionProgress;
use crate::log::error::ReadError;
use crate::log::segments::Segment;
use crate::log::writing::writer::LogWriter;
use crate::segment;
use crate::segment::sealed::load_sealed;
use crate::segment::state::SegmentState;
use crate::storage::File as _;

/// Bytes per read. A bad range counts as this amount, because finding its end also needs reads.
const READ_BYTES: usize = 1 << 20;

/// Result of verifying one piece.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedPiece {
    /// Start of the next piece.
    pub next: Offset,
    /// Size of the valid batches.
    pub bytes: u64,
    /// Up to where the replica had compacted the log at the start of this piece: [`CompactionProgress::keys`] and
    /// [`CompactionProgress::tombstones`].
    pub compacted: (Offset, Offset),
    /// Sum of the hashes of the compacted batches in this piece. Replicas that have compacted equally far have
    /// the same sum over all pieces.
    pub contents: u64,
    /// Ranges that cannot be read on this node, in rising order.
    pub bad: Vec<BadRange>,
    /// Number of offsets that were not verified, because this node has dropped them as obsolete. They are not in `bad`.
    pub dropped_offsets: u64,
}

/// An offset range that cannot be read on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRange {
    /// The offsets.
    pub offsets: Range<Offset>,
    /// The operating system's error if the bytes are unreadable. `None` if they do not verify.
    pub refused: Option<String>,
}

/// The first 8 bytes of a batch.
fn base_offset(batch: &[u8]) -> Offset {
    batch.first_chunk().map_or(Offset(u64::MAX), |bytes| Offset(u64::from_be_bytes(*bytes)))
}

impl LogReader {
    /// Verifies about `bytes_max` bytes, starting with the batch that contains `from`, and at least
    /// one batch if any is visible. Starts at the log start if `from` is lower.
    ///
    /// Damage is marked as by any other read, so the next checkpoint contains it. The log is
    /// completely verified once [`VerifiedPiece::next`] reaches the end that the log had before the
    /// first piece.
    ///
    /// # Errors
    /// [`ReadError::Removed`], [`ReadError::Reopened`]: the log was removed, or a new reader is
    /// needed. [`ReadError::OutOfRange`]: `from` is above the end of the log.
    pub fn verify(&self, from: Offset, bytes_max: u64) -> Result<VerifiedPiece, ReadError> {
        self.verify_below(Offset(u64::MAX), from.max(self.start()), bytes_max)
    }

    /// [`LogReader::verify`], but ends at the offset `to` if a segment ends there. `from` may lie before the
    /// log start.
    pub(super) fn verify_below(
        &self,
        to: Offset,
        from: Offset,
        bytes_max: u64,
    ) -> Result<VerifiedPiece, ReadError> {
        let CompactionProgress { keys, tombstones, .. } = self.compacted();
        let mut piece =
            VerifiedPiece { next: from, compacted: (keys, tombstones), ..VerifiedPiece::default() };
        let mut spent = 0_u64;
        while spent < bytes_max.max(1) && piece.next < to {
            let at = piece.next;
            match self.read_kept(at, READ_BYTES) {
                Ok(read) if read.next <= at => break,
                Ok(read) => {
                    let bytes =
                        read.batches.iter().map(|batch| wide(batch.len())).fold(0, u64::saturating_add);
                    piece.bytes += bytes;
                    spent += bytes;
                    let compacted = read.batches.iter().filter(|batch| base_offset(batch) < keys);
                    piece.contents =
                        compacted.fold(piece.contents, |sum, batch| sum.wrapping_add(xxh3_64(batch)));
                    piece.next = read.next;
                }
                // The log was trimmed meanwhile.
                Err(ReadError::OutOfRange { start, .. }) if start > at => piece.next = start,
                Err(
                    error @ (ReadError::OutOfRange { .. }
                    | ReadError::Removed { .. }
                    | ReadError::Reopened { .. }),
                ) => return Err(error),
                Err(error) => {
                    spent += wide(READ_BYTES);
                    piece.next = self.behind(at, &error);
                    if matches!(error, ReadError::Damaged { .. }) {
                        let needed =
                            self.shared.core.retention.without_obsolete(self.shared.id, at..piece.next);
                        piece.dropped_offsets += needed.start.get().saturating_sub(at.get());
                    } else {
                        let refused = Some(error.to_string());
                        self.shared.note_refusal(at..piece.next);
                        piece.bad.push(BadRange { offsets: at..piece.next, refused });
                    }
                }
            }

            // One read passes all segments in which compaction has left no batch.
            let mut passed = at;
            while passed < piece.next {
                piece.bad.extend(self.verify_ends(passed, piece.next));
                let next = self.segment_end(passed);
                passed = if next > passed { next } else { piece.next };
            }
        }

        let within = |known: Range<Offset>| known.start.max(from)..known.end.min(piece.next);
        let damaged = self.file_damage().into_iter().map(within).filter(|range| range.start < range.end);
        piece.bad.extend(damaged.map(|offsets| BadRange { offsets, refused: None }));
        piece.bad.sort_by_key(|bad| bad.offsets.start);
        Ok(piece)
    }

    /// The offset from which to continue after `error` prevented reading `at`.
    fn behind(&self, at: Offset, error: &ReadError) -> Offset {
        if let ReadError::Damaged { range, .. } | ReadError::Unreadable { range, .. } = error
            && range.end > at
        {
            return range.end;
        }
        self.shared.view().next_base(at)
    }

    /// Verifies the header of the segment that contains `from`, if it or the log begins there. Verifies its
    /// index and footer, if `to` is beyond its end. Damaged ones are rewritten if possible.
    fn verify_ends(&self, from: Offset, to: Offset) -> Option<BadRange> {
        let (segment, end) = {
            let mut view = self.shared.view();
            (view.segment_for(from)?, view.next_base(from))
        };
        if from == segment.base || from == self.start() {
            self.shared.check_header(&segment);
        }
        if to < end || segment.facts().state != SegmentState::Sealed {
            return None;
        }

        let refused = |said: String| {
            self.shared.note_refusal(segment.base..end);
            Some(BadRange { offsets: segment.base..end, refused: Some(said) })
        };
        match self.ends_hold(&segment) {
            Ok(true) => None,
            Ok(false) => {
                self.shared.inspect_again(segment.base).err().and_then(|error| refused(error.to_string()))
            }
            Err(_) if self.replace_unreadable_seal(&segment, end) => None,
            Err(error) => refused(error.to_string()),
        }
    }

    /// Tries to write the index and the footer of a segment that ends at `end` again. Returns whether they are valid now.
    fn replace_unreadable_seal(&self, segment: &Segment, end: Offset) -> bool {
        let lacks_frames = self.refusals().iter().any(|range| (segment.base..end).contains(&range.start));
        !lacks_frames
            && self.shared.inspect_again(segment.base).is_ok()
            && self.ends_hold(segment).unwrap_or(false)
    }

    /// Whether header, index and footer of a sealed segment are valid.
    fn ends_hold(&self, segment: &Segment) -> io::Result<bool> {
        let open = match self.shared.open_segment(segment) {
            Ok(open) => open,
            Err(ReadError::Io { source, .. }) => return Err(source),
            // The segment was trimmed or the session has ended. The next read reports it.
            Err(_) => return Ok(true),
        };

        let file = open.file.as_ref();
        let whole = segment::read_header(file)?.is_some() && load_sealed(file, self.shared.tag)?.is_ok();
        match open.file.refused(0..u64::MAX) {
            Some(said) if !whole => Err(io::Error::other(said)),
            Some(_) | None => Ok(whole),
        }
    }
}

impl LogWriter {
    /// Verifies the batch at `offset`, and the header if a segment begins there. Damage and refusals are then known as
    /// after a scrub.
    pub(in crate::log) fn report_damage_at(&self, offset: Offset) {
        let reader =
            LogReader { shared: Arc::clone(&self.shared), visible: Visibility::Appended, cipher: None };
        if let Err(error) = reader.verify_below(offset.plus(1), offset, 1) {
            tracing::debug!(log = %self.shared.id, %offset, %error, "the log no longer has this offset");
        }
    }

    /// Marks the ranges that a checkpoint lists as damaged, except for those that can be read now.
    /// They may have been repaired meanwhile. Also marks a header again that is still damaged.
    pub fn restore_damage(&self, ranges: &[Range<Offset>]) {
        let reader =
            LogReader { shared: Arc::clone(&self.shared), visible: Visibility::Appended, cipher: None };
        for range in ranges {
            // The reads below check the headers of sealed segments, but not that of the active one.
            let last = self.shared.view().segment_for(Offset(range.end.get().saturating_sub(1)));
            if let Some(segment) = last.filter(|segment| range.contains(&segment.base)) {
                self.shared.check_header(&segment);
            }

            let mut at = range.start.max(self.shared.view().first_kept());
            while at < range.end {
                let next = match reader.read_kept(at, READ_BYTES) {
                    Ok(read) => read.next,
                    Err(ReadError::Damaged { range: found, .. }) => {
                        self.shared.mark_damaged(at..found.end.min(range.end));
                        found.end
                    }
                    Err(_) => at,
                };
                if next <= at {
                    self.shared.mark_damaged(at..range.end);
                    break;
                }
                at = next;
            }
        }
    }
}
