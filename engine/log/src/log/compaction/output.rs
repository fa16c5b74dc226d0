//! Writes the new file of a segment that is being compacted.
//!
//! Often all records of a segment stay, and writing it again would be a waste. So no file exists as long as
//! nothing was removed. The first change creates the file, and the next steps copy the frames (stored
//! batches) before the change from the old file. A segment whose records all stay is only read.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidelog_wire::ids::{Offset, RaftIndex};
use tidelog_wire::lengths::{narrow, wide};

use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::shared::SharedLog;
use crate::segment::digest::Digest;
use crate::segment::frame::{COMPACTED, FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::stored::BatchFacts;
use crate::segment::summary::Summary;
use crate::segment::walk::VerifiedFrame;
use crate::segment::{self, LogTag};
use crate::storage::io_errors::if_there;
use crate::storage::{File, OpenMode, Position, Storage};

/// Bytes that are written and synced at once. The sync of a whole segment would delay all others of the disk.
const STEP: usize = 256 << 10;
/// Length of a frame without a batch.
const GAP_BYTES: u32 = 48;

/// Removed records: consecutive offsets, and the frame that had the last of them.
#[derive(Debug)]
struct Gap {
    offsets: Range<Offset>,
    last: FrameHeader,
}

/// The new frames of a segment.
#[derive(Debug)]
pub(super) struct Output {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    tag: LogTag,
    summary: Summary,
    digest: Digest,
    /// The removed records after the last frame.
    gap: Option<Gap>,
    file: FileState,
    /// Bytes that were written to the file.
    written: u64,
    /// Whether a frame lacks records.
    lacks_records: bool,
}

#[derive(Debug)]
enum FileState {
    /// All frames so far are those of the source.
    Same,
    /// Bytes of the source are still to be copied. Frames that were not written yet follow those in the file.
    Open { file: Arc<dyn File>, left: Range<u64>, pending: Vec<u8> },
    /// The file is complete and synced.
    Complete,
    /// It has replaced the segment.
    Gone,
}

impl Output {
    pub(super) fn new(shared: &SharedLog, header: &SegmentHeader) -> Self {
        Self {
            storage: Arc::clone(&shared.core.storage),
            path: shared.path.join(segment::temporary_name(header.base)),
            tag: shared.tag,
            summary: Summary::new(header.base, header.chain_start),
            digest: Digest::default(),
            gap: None,
            file: FileState::Same,
            written: 0,
            lacks_records: false,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    /// Adds a frame of the source.
    pub(super) fn frame(&mut self, header: FrameHeader, batch: &Bytes) -> Result<(), LogError> {
        self.close_gap()?;
        self.put(header, batch)
    }

    /// Adds a frame from whose batch records were removed.
    pub(super) fn changed_frame(&mut self, header: FrameHeader, batch: &Bytes) -> Result<(), LogError> {
        let len = FRAME_HEADER_BYTES + batch.len();
        let frame_len = u32::try_from(len).unwrap_or(u32::MAX);
        self.frame(FrameHeader { frame_len, kind: COMPACTED, ..header }, batch)
    }

    /// Adds removed records. Consecutive gaps become one.
    pub(super) fn gap(&mut self, offsets: Range<Offset>, last: FrameHeader) {
        debug_assert_eq!(
            self.gap.as_ref().map_or(self.summary.end, |before| before.offsets.end),
            offsets.start,
            "the frames and gaps of a compacted segment cover each offset once"
        );
        let begins = self.gap.take().map_or(offsets.start, |before| before.offsets.start);
        self.gap = Some(Gap { offsets: begins..offsets.end, last });
    }

    /// Creates the file if there is none yet. The frames so far are to be copied from the source.
    pub(super) fn change(&mut self) -> Result<(), LogError> {
        if !matches!(self.file, FileState::Same) {
            return Ok(());
        }

        let file = create_anew(self.storage.as_ref(), &self.path)
            .map_err(|error| self.failed("create the compacted segment", error))?;
        let left = FIRST_FRAME.get()..self.summary.end_position.get();
        self.file = FileState::Open { file, left, pending: Vec::new() };
        Ok(())
    }

    /// Copies up to `bytes_max` bytes that come before the first change. Returns how many there were.
    pub(super) fn copy(&mut self, source: &dyn File, bytes_max: u64) -> Result<u64, LogError> {
        let FileState::Open { file, left, .. } = &mut self.file else { return Ok(0) };
        let len = (left.end - left.start).min(bytes_max);
        if len == 0 {
            return Ok(0);
        }

        let at = left.start;
        let end = left.start + len;
        let copied = source.read(Position(at), narrow(len)).and_then(|bytes| match source.refused(at..end) {
            // The bytes were verified before, but the disk may refuse them now.
            Some(refused) => Err(io::Error::other(refused)),
            None => file.write_at(Position(at), &[&bytes]),
        });
        let is_due = end == left.end || end / wide(STEP) > at / wide(STEP);
        let copied = copied.and_then(|()| if is_due { file.sync() } else { Ok(()) });

        left.start = end;
        self.written += len;
        copied.map(|()| len).map_err(|error| self.failed("copy the beginning of the segment", error))
    }

    fn close_gap(&mut self) -> Result<(), LogError> {
        let Some(Gap { offsets, last }) = self.gap.take() else { return Ok(()) };
        let header = FrameHeader {
            frame_len: GAP_BYTES,
            raft_index: RaftIndex(offsets.end.get()),
            synced_to: Position(offsets.start.get()),
            kind: COMPACTED,
            ..last
        };
        self.put(header, &Bytes::new())
    }

    fn put(&mut self, header: FrameHeader, batch: &Bytes) -> Result<(), LogError> {
        debug_assert!(
            matches!(self.file, FileState::Same | FileState::Open { .. }),
            "no frame follows the footer of a compacted segment"
        );
        let position = self.summary.end_position;
        let header = header.sealed(position, batch.get(..PREFIX_BYTES).unwrap_or_default());
        self.summary.take(&VerifiedFrame { position, header, batch: BatchFacts::decode(batch) });
        self.digest = self.digest.with(&header);
        self.lacks_records |= header.kind == COMPACTED;

        if let FileState::Open { pending, .. } = &mut self.file {
            pending.extend_from_slice(&header.encode());
            pending.extend_from_slice(batch);
            if pending.len() >= STEP {
                return self.write();
            }
        }
        Ok(())
    }

    /// Writes the frames that wait in memory.
    fn write(&mut self) -> Result<(), LogError> {
        let FileState::Open { file, pending, .. } = &mut self.file else { return Ok(()) };
        let len = wide(pending.len());
        let at = self.summary.end_position.get().checked_sub(len).filter(|at| *at >= FIRST_FRAME.get());
        let at =
            at.ok_or_else(|| io::Error::other("more frames wait than the segment has; report this as a bug"));
        let written = at.and_then(|at| file.write_at(Position(at), &[pending])).and_then(|()| file.sync());
        pending.clear();
        self.written += len;
        written.map_err(|error| self.failed("write the compacted segment", error))
    }

    /// Completes and syncs the file, and returns its path. `None` if nothing has changed. `header` is that of
    /// the source.
    pub(super) fn finish(&mut self, header: &SegmentHeader) -> Result<Option<&Path>, LogError> {
        if matches!(self.file, FileState::Same) {
            return Ok(None);
        }
        self.finish_as(header, false)?;
        Ok(Some(&self.path))
    }

    /// Completes and syncs the file. It gets no digest if it `is_original`, or if it has all records.
    pub(super) fn finish_as(&mut self, header: &SegmentHeader, is_original: bool) -> Result<(), LogError> {
        self.close_gap()?;
        self.write()?;
        if let FileState::Open { file, left, .. } = &self.file {
            debug_assert!(left.is_empty(), "the frames before the first change are copied");
            let digest = (self.lacks_records && !is_original).then_some(self.digest);
            let header = SegmentHeader { digest, ..*header };
            let seal = self.summary.seal_bytes(self.tag);
            let completed = file
                .write_at(self.summary.end_position, &[&seal])
                .and_then(|()| file.write_at(Position::ZERO, &[&header.encode()]))
                .and_then(|()| file.sync());
            completed.map_err(|error| self.failed("complete the compacted segment", error))?;
            self.file = FileState::Complete;
        }
        Ok(())
    }

    /// The file has another name now.
    pub(super) fn replaced(&mut self) {
        debug_assert!(
            matches!(self.file, FileState::Complete),
            "only a complete and synced file replaces a segment"
        );
        self.file = FileState::Gone;
    }

    fn failed(&self, action: &'static str, source: io::Error) -> LogError {
        LogError::Io { path: self.path.clone(), action, source }
    }
}

/// Creates an empty file, also if an earlier attempt has left one.
pub(super) fn create_anew(storage: &dyn Storage, path: &Path) -> io::Result<Arc<dyn File>> {
    if_there(storage.remove(path))?;
    storage.open(path, OpenMode::CreateNew)
}

impl Drop for Output {
    fn drop(&mut self) {
        // If this fails, the next opening of the log removes it.
        if matches!(self.file, FileState::Open { .. } | FileState::Complete)
            && let Err(error) = self.storage.remove(&self.path)
        {
            tracing::debug!(path = %self.path.display(), %error, "cannot remove an unfinished compacted segment");
        }
    }
}
