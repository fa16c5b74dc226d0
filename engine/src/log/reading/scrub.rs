//! Scrubs: verifies the segments of a log as the disk has them.
//!
//! Damage of a disk stays hidden as long as the page cache has the bytes. So before a segment is
//! verified, the operating system drops its cached pages. It drops them again afterwards, so that a
//! scrub does not displace what clients read. A segment with unsynced writes is read as it is: a
//! later scrub finds it synced.
//!
//! Not here: how a batch is verified (`super::verify`), and when a segment is due (`consensus`).

use std::path::PathBuf;

use tidelog_wire::ids::Offset;

use super::reader::LogReader;
use super::verify::Verified;
use crate::log::error::ReadError;
use crate::log::segments::Segment;
use crate::segment;
use crate::storage::File as _;

/// Where a segment begins and ends, and the size of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentExtent {
    /// Its first offset.
    pub base: Offset,
    /// First offset of the next segment, or the end of the log.
    pub end: Offset,
    /// Length of the file. 0 if the disk cannot find it.
    pub bytes: u64,
}

impl LogReader {
    /// The segment files of the log, oldest first. Reads the metadata of each file, so it may block.
    #[must_use]
    pub fn segment_files(&self) -> Vec<SegmentExtent> {
        let (bases, end) = {
            let view = self.shared.view();
            (view.segments.bases(), view.end)
        };
        let ends = bases.iter().copied().skip(1).chain([end]);
        let file = |(base, end): (&Offset, Offset)| {
            let facts = self.shared.core.storage.facts(&self.segment_path(*base));
            let bytes = facts.map_or(0, |facts| facts.len);
            SegmentExtent { base: *base, end, bytes }
        };
        bases.iter().zip(ends).map(file).collect()
    }

    /// First offset after the segment that contains `offset`, or the end of the log.
    #[must_use]
    pub fn segment_end(&self, offset: Offset) -> Offset {
        self.shared.view().next_base(offset)
    }

    /// Path of the segment file that begins at `base`.
    #[must_use]
    pub fn segment_path(&self, base: Offset) -> PathBuf {
        self.shared.path.join(segment::file_name(base))
    }

    /// Verifies about `bytes_max` bytes like [`LogReader::verify`], but never beyond the segment that
    /// contains `from`. If `from` is the beginning of the segment, the bytes come from the disk. Also verifies
    /// the part of the oldest segment before the log start: see [`LogReader::file_damage`].
    ///
    /// # Errors
    /// As [`LogReader::verify`].
    pub fn scrub(&self, from: Offset, bytes_max: u64) -> Result<Verified, ReadError> {
        let (segment, at, end) = {
            let mut view = self.shared.view();
            let at = from.max(view.first_kept());
            (view.segment_for(at), at, view.next_base(at))
        };
        if let Some(segment) = segment.as_ref().filter(|segment| at == segment.base) {
            self.drop_cached(segment);
        }
        let piece = self.verify_below(end, at, bytes_max)?;
        if let Some(segment) = segment.as_ref().filter(|_| piece.next >= end) {
            self.drop_cached(segment);
        }
        Ok(piece)
    }

    fn drop_cached(&self, segment: &Segment) {
        let is_synced = segment.facts().unsynced.is_none();
        // If the file cannot be opened, the next read reports it.
        if let Some(open) = is_synced.then(|| self.shared.open_segment(segment).ok()).flatten() {
            open.file.drop_cached();
        }
    }

    /// Marks the batch at `offset` and what follows it as damaged if the disk still refuses to read it. Returns
    /// whether it does. Then the range can be fetched from another replica, like any damaged range.
    ///
    /// Call it only if another replica has the range, and if the disk has refused it before: an error may pass,
    /// but the mark stays until the range is repaired or the log is opened again.
    #[must_use]
    pub fn give_up_unreadable(&self, offset: Offset) -> bool {
        let Err(ReadError::Unreadable { range, .. }) = self.read_kept(offset, 1) else { return false };
        self.shared.mark_damaged(range);
        true
    }
}
