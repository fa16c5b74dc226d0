//! Repairs the damaged header of a segment of a replica.
//!
//! Reads need no segment header, because each frame (stored batch) has its own checksums. But snapshots, the
//! archive and compaction need it. A replica with a damaged header cannot even list its files for another
//! replica. So it rebuilds the header by itself if it can:
//!
//! | damage | source of the header | proof |
//! |---|---|---|
//! | One byte is wrong. | The replica corrects that byte. | Only one change of one byte makes the checksum valid. |
//! | More bytes are wrong, but no frame is damaged or compacted. | The replica computes the header from the frames. | The frames continue the chain (the running hash of the log's history) in the new header. |
//! | Any other damage, or the header is that of another file. | The node fetches the segment from another replica. | The copy is verified as in a repair of damaged records. |
//!
//! In the first two cases only the 80 bytes of the header are written, after the old bytes were copied to
//! quarantine (a directory that keeps such data for the operator). A crash leaves a header that is right or
//! still damaged. In the last case the first offset of the segment is reported as damaged, so that the node
//! fetches the segment, but all records stay readable.
//!
//! An unreadable header shares its block with the first frame. So the first offset counts as unreadable, and
//! the node fetches the segment as for any unreadable record.
//!
//! Not here: index and footer (`super::first_use`), and embedded logs (`crate::offline`).

use std::io;

use tidelog_wire::ids::{Chain, Offset, TimestampMs};

use super::recovery::report::LogRecovery;
use super::segments::{Inspection, Segment};
use super::shared::SharedLog;
use super::writing::buffer::BufferedFile;
use crate::classifier::table::Mode;
use crate::locks::Arc;
use crate::segment::frame::APPENDED;
use crate::segment::header::{FIRST_FRAME, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::state::SegmentState;
use crate::segment::walk::{Continuation, Depth, Step, Walk};
use crate::segment::{LogTag, read_header};
use crate::storage::io_errors::is_refusal;
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Position};

type HeaderBytes = [u8; SEGMENT_HEADER_BYTES];

/// A segment file with a damaged header.
struct DamagedFile {
    file: Salvage,
    tag: LogTag,
    base: Offset,
    /// The offset and the position after its last frame.
    end: Offset,
    end_position: Position,
    stored: HeaderBytes,
}

impl SharedLog {
    /// Whether `header` names this segment.
    pub(super) fn is_header_of(&self, segment: &Segment, header: &SegmentHeader) -> bool {
        (header.cluster, header.log, header.base) == (self.core.identity.cluster, self.id, segment.base)
    }

    /// Notes the first offset of a segment as refused, if the disk has refused its header with this `error`.
    pub(super) fn note_unread_header(&self, base: Offset, error: &io::Error) {
        if is_refusal(error) {
            self.note_refusal(base..base.plus(1));
        }
    }

    /// Verifies the header of a segment, also of the active one, and repairs it or marks it as damaged.
    /// Returns whether it was rewritten. If the file cannot be read, reads of its frames report that.
    pub(super) fn check_header(&self, segment: &Segment) -> bool {
        let Ok(open) = self.open_segment(segment) else { return false };
        let Ok(header) = read_header(open.file.as_ref()) else { return false };
        if header.is_some_and(|header| self.is_header_of(segment, &header)) {
            return false;
        }

        let _mending = self.mending();
        self.mend_header(segment)
    }

    /// As [`SharedLog::check_header`]. The caller holds [`SharedLog::mending`], so compaction does not
    /// replace the file meanwhile.
    pub(super) fn mend_header(&self, segment: &Segment) -> bool {
        let Some(damaged) = self.open_damaged(segment) else { return false };
        let log = self.id;
        let path = segment.path();
        let first = segment.base..segment.base.plus(1);
        let written = self.original_header(segment, &damaged).and_then(|header| {
            header.map(|header| self.write_header(segment, &damaged.file, &header)).transpose()
        });

        if matches!(written, Ok(Some(()))) {
            tracing::warn!(%log, file = %path.display(), "rewrote a damaged segment header");
            self.forget_bad_header(&first);
            return true;
        }

        let is_new = self.mark_bad_header(first);
        if is_new {
            let error = written.err().map(|error| error.to_string());
            tracing::error!(%log, file = %path.display(), error, "a damaged segment header needs a copy of the segment");
        }
        false
    }

    /// Opens the file of a segment if its header is readable and wrong. Notes an unreadable one as refused.
    fn open_damaged(&self, segment: &Segment) -> Option<DamagedFile> {
        let (end, end_position) = {
            let facts = segment.facts();
            let is_current = facts.inspection == Inspection::Done && facts.replaced.is_none();
            // The writer writes the header together with the first frame.
            let is_written = facts.end > segment.base && facts.state != SegmentState::Fenced;
            (is_current && is_written).then_some((facts.end, facts.end_position))?
        };

        if self.core.mode != Mode::Consensus || !self.keeps(segment.base) {
            return None;
        }

        let file = self.core.storage.open(&segment.path(), OpenMode::ReadWrite).ok()?;
        let mut stored = [0; SEGMENT_HEADER_BYTES];
        let read = file.read_at(Position::ZERO, &mut stored);
        read.inspect_err(|error| self.note_unread_header(segment.base, error)).ok()?;
        if SegmentHeader::decode(&stored).is_ok_and(|header| self.is_header_of(segment, &header)) {
            return None;
        }

        let tag = self.tag;
        let base = segment.base;
        let file = Salvage::new(Arc::new(BufferedFile { file, buffer: Arc::clone(&self.buffer), base }));
        Some(DamagedFile { file, tag, base, end, end_position, stored })
    }

    /// The header as it was written. `None` if this replica cannot prove it.
    fn original_header(&self, segment: &Segment, damaged: &DamagedFile) -> io::Result<Option<SegmentHeader>> {
        // Such a header belongs to another file or to a newer release.
        if checksum_holds(&damaged.stored) {
            return Ok(None);
        }
        if let Some(header) = with_one_byte_corrected(damaged.stored)
            && self.is_header_of(segment, &header)
            && damaged.allows(&header)?
        {
            return Ok(Some(header));
        }

        let cluster = self.core.identity.cluster;
        let log = self.id;
        let base = segment.base;
        let before = self.view().segments.base_before(base);
        let before = before.and_then(|before| self.footer_of(before)).map(|footer| footer.chain_end);
        let stored = damaged.stored.get(48..).and_then(|rest| rest.first_chunk::<8>());
        let stored = stored.map(|bytes| Chain(u64::from_le_bytes(*bytes)));

        for chain_start in [before, stored, Some(Chain::ZERO)].into_iter().flatten() {
            if let Some(append_time) = damaged.first_append_if_whole(chain_start)? {
                return Ok(Some(SegmentHeader {
                    cluster,
                    log,
                    base,
                    chain_start,
                    append_time,
                    digest: None,
                }));
            }
        }
        Ok(None)
    }

    fn write_header(&self, segment: &Segment, file: &dyn File, header: &SegmentHeader) -> io::Result<()> {
        let why = "a segment header that does not verify";
        let copy = self.core.quarantine_range(&segment.path(), Position::ZERO, FIRST_FRAME, why);
        let mut late = LogRecovery::new(self.id);
        late.add_quarantined(copy.map_err(io::Error::other)?);
        late.sealed_bytes = FIRST_FRAME.get();
        self.core.reporter.found_late(late);
        file.write_at(Position::ZERO, &[&header.encode()])?;

        // Only the writer syncs any other segment, because only it may learn that frames were lost.
        let is_sealed = segment.facts().state == SegmentState::Sealed;
        if is_sealed { file.sync() } else { Ok(()) }
    }
}

impl DamagedFile {
    fn walk(&self, chain_start: Option<Chain>) -> Walk<'_> {
        let expected = chain_start.map(|chain| Continuation { offset: self.base, chain });
        Walk::new(&self.file, self.tag, Depth::Full, FIRST_FRAME, self.end_position.get(), expected)
    }

    /// Whether the first frame agrees with `header`, or is damaged itself.
    fn allows(&self, header: &SegmentHeader) -> io::Result<bool> {
        let Step::Frame(first) = self.walk(None).step()? else { return Ok(true) };
        // A gap has the append time of its last batch.
        let time = first.header.append_time;
        let is_on_time = header.append_time == time || first.is_gap() && header.append_time < time;
        Ok(is_on_time && matches!(self.walk(Some(header.chain_start)).step()?, Step::Frame(_)))
    }

    /// The append time of the first frame, if all frames are as they were appended and continue
    /// `chain_start`. Such a file has no digest.
    fn first_append_if_whole(&self, chain_start: Chain) -> io::Result<Option<TimestampMs>> {
        let mut walk = self.walk(Some(chain_start));
        let mut first = None;
        while let Step::Frame(walked) = walk.step()?
            && walked.batch.is_some()
            && walked.header.kind == APPENDED
        {
            first = first.or(Some(walked.header.append_time));
            if walked.ends() == self.end {
                return Ok(first);
            }
        }
        Ok(None)
    }
}

fn checksum_holds(bytes: &HeaderBytes) -> bool {
    let parts = bytes.split_last_chunk::<4>();
    parts.is_some_and(|(covered, crc)| crc32c::crc32c(covered) == u32::from_le_bytes(*crc))
}

/// The valid header that differs from `stored` in one byte. There is at most one, because each of the
/// 20,400 possible changes has another effect on the checksum.
fn with_one_byte_corrected(stored: HeaderBytes) -> Option<SegmentHeader> {
    let changes = (0..SEGMENT_HEADER_BYTES).flat_map(|at| (1..=u8::MAX).map(move |bits| (at, bits)));
    let mut changed = changes.filter_map(|(at, bits)| {
        let mut bytes = stored;
        *bytes.get_mut(at)? ^= bits;
        Some(bytes)
    });
    SegmentHeader::decode(&changed.find(checksum_holds)?).ok()
}
