//! Returns the batches of a log as its files store them.
//!
//! A caller needs all records that are left, also from a damaged log. So a dump skips damage, and continues
//! behind it.
//!
//! Sometimes verification cannot tell whether invalid bytes are a torn tail (an unsynced write that a crash
//! left incomplete) or damage (`super::verify`). A dump treats such bytes as damage, and returns the valid
//! batches after them, because these batches may have been acknowledged.

use std::ops::{ControlFlow, Range};
use std::path::Path;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::{narrow, wide};

use super::error::{OfflineError, failed};
use super::finding::Finding;
use super::target::LogFiles;
use super::verify::{LogVerdict, LogVerifier, is_asked};
use crate::classifier::Detail;
use crate::classifier::label::{Label, Part, SegmentMap};
use crate::segment::frame::FRAME_HEADER_BYTES;
use crate::segment::walk::{Depth, Step, Walk};
use crate::storage::{OpenMode, Position, Storage};

/// An item of a dump.
#[derive(Debug)]
#[expect(missing_docs, reason = "the comments of the items explain the fields")]
pub enum DumpItem<'a> {
    /// A valid batch as stored, the position of its frame, its entry, the time of its append, and the chain behind it.
    Batch {
        path: &'a Path,
        position: Position,
        raft_index: RaftIndex,
        appended: TimestampMs,
        bytes: Bytes,
        chain: Chain,
    },
    /// Offsets whose records compaction has removed, and the chain behind them.
    Removed { offsets: Range<Offset>, chain: Chain },
    /// A damaged range, which is skipped.
    Damage(Finding),
}

/// Passes every valid batch with records in `wanted` to `out`, in order, and every damaged or removed range,
/// until `out` breaks. Reads one segment at a time and reports each finished one to `progress`.
///
/// # Errors
/// [`OfflineError::Io`]. Everything passed to `out` before is valid.
pub fn dump(
    storage: &dyn Storage,
    files: &LogFiles,
    wanted: &Range<Offset>,
    progress: &mut dyn FnMut(u64),
    out: &mut dyn FnMut(DumpItem<'_>) -> ControlFlow<()>,
) -> Result<(), OfflineError> {
    let mut look = LogVerifier::new(files);
    look.reads_tails = true;
    let mut done = 0;
    for (at, segment) in files.segments.iter().enumerate() {
        let next = files.next_base(at);
        let below = next.is_some_and(|next| next <= wanted.start);
        if let Some(next) = next.filter(|_| below || !files.is_asked(segment.base)) {
            look.skip(next);
        } else {
            look.segment(storage, at, segment, Detail::Runs);
        }

        let mut dumping = Dumper { storage, files, wanted, out };
        if dumping.take(&mut look.verdict, &mut done)?.is_break() {
            return Ok(());
        }

        progress(segment.len);
        if next.is_some_and(|next| next >= wanted.end) {
            return Ok(());
        }
    }

    look.end_of_log();
    let mut dumping = Dumper { storage, files, wanted, out };
    dumping.take(&mut look.verdict, &mut done).map(|_| ())
}

struct Dumper<'a> {
    storage: &'a dyn Storage,
    files: &'a LogFiles,
    wanted: &'a Range<Offset>,
    out: &'a mut dyn FnMut(DumpItem<'_>) -> ControlFlow<()>,
}

impl Dumper<'_> {
    /// Passes on everything found since the last call. `done` is the number of segments that were
    /// already passed on.
    fn take(&mut self, verdict: &mut LogVerdict, done: &mut usize) -> Result<ControlFlow<()>, OfflineError> {
        let wanted = self.wanted;
        let inside = |finding: &Finding| {
            finding.offsets.as_ref().is_none_or(|lost| lost.end > wanted.start && lost.start < wanted.end)
        };
        for finding in verdict.damage.drain(..).filter(inside) {
            if is_asked(self.files, &finding.path) && (self.out)(DumpItem::Damage(finding)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }

        for (segment, _, map) in verdict.maps.get(*done..).unwrap_or_default() {
            *done += 1;
            if self.files.is_asked(segment.base) && self.segment(&segment.path, map)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn segment(&mut self, path: &Path, map: &SegmentMap) -> Result<ControlFlow<()>, OfflineError> {
        let (Some(tag), wanted) = (map.tag, self.wanted) else { return Ok(ControlFlow::Continue(())) };
        let file = self.storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?;
        for Part { bytes: range, label } in &map.parts {
            let Label::Frames { records, .. } = label else { continue };
            if records.end <= wanted.start || records.start >= wanted.end {
                continue;
            }

            let mut walk =
                Walk::new(file.as_ref(), tag, Depth::Headers, Position(range.start), range.end, None);
            while let Step::Frame(walked) = walk.step().map_err(failed(path, "read"))? {
                if let Some(offsets) = walked.header.gap()
                    && (self.out)(DumpItem::Removed { offsets, chain: walked.header.chain }).is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }

                let Some(batch) = walked.batch else { continue };
                if batch.end() <= wanted.start || batch.base_offset >= wanted.end {
                    continue;
                }

                let at = walked.position.get().saturating_add(wide(FRAME_HEADER_BYTES));
                let mut bytes = vec![0; narrow(batch.len)];
                file.read_at(Position(at), &mut bytes).map_err(failed(path, "read"))?;

                let position = walked.position;
                let appended = walked.header.append_time;
                let bytes = Bytes::from(bytes);
                let chain = walked.header.chain;
                let raft_index = walked.header.raft_index;
                let found = DumpItem::Batch { path, position, raft_index, appended, bytes, chain };
                if (self.out)(found).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
