//! Writes what follows the last batch of a segment:
//! - **The seal.** A full segment gets its index and its footer, so that readers need not scan it. If one of
//!   its batches cannot be verified at that moment, the segment ends without them, and is sealed later.
//! - **Zeros.** An embedded log (a log in a user's own program, without raft) preallocates zeros, so that a
//!   sync need not write the length of the file.
//! - **A marker.** An idle embedded log writes a frame header without a batch, which proves to recovery that
//!   all earlier batches were synced.
//!
//! All three can be computed from the stored batches, so each can be written again after any crash.
//!
//! A purge removes every record of a log. An embedded log then creates the next segment at once, with only a
//! header. The files of the log then always record its end, even if the checkpoints are lost
//! (`crate::embedded::starts`).

use std::io;
use std::path::Path;

use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::plan;
use super::writer::{ActiveSegment, LogWriter};
use crate::classifier::table::Mode;
use crate::locks::Arc;
use crate::log::error::{AppendError, OutOfHandles};
use crate::log::reading::watch::Visibility;
use crate::segment;
use crate::segment::frame::FRAME_HEADER_BYTES;
use crate::segment::header::FIRST_FRAME;
use crate::segment::state::SegmentState;
use crate::segment::summary::Summary;
use crate::segment::walk::Continuation;
use crate::storage::Position;
use crate::storage::io_errors::{is_full, is_not_opened};
use crate::storage::salvage::Salvage;

/// Embedded logs preallocate as many bytes of zeros as they have frames, within these bounds. The
/// file of a rarely used log stays small, and a busy log preallocates rarely.
const PREFILL_BYTES_MIN: u64 = 64 << 10;
const PREFILL_BYTES_MAX: u64 = 8 << 20;

/// The data that seals a segment.
struct Seal {
    /// Index and footer.
    bytes: Vec<u8>,
    /// File length including the index and the footer.
    sealed_len: u64,
    max_timestamp: TimestampMs,
}

impl LogWriter {
    /// Whether frames of `bytes` bytes fit into the active segment, whose header is already
    /// written. If so, appending them neither creates nor syncs a file.
    #[must_use]
    pub fn fits_active_segment(&self, bytes: u64) -> bool {
        self.active.as_ref().is_some_and(|active| {
            active.header.is_none()
                && active.position.get().saturating_add(bytes) <= self.config.segment_bytes
        })
    }

    /// Preallocates zeros after the last frame, so that a sync need not write the file length. Call
    /// it before a sync, which then covers new zeros too. New zeros are written only if the last
    /// append went beyond the old ones. In that case the sync has to write a new length anyway.
    pub(crate) fn prefill_ahead(&mut self) -> Result<(), AppendError> {
        debug_assert_eq!(self.shared.core.mode, Mode::Embedded, "only embedded logs preallocate zeros");
        let Some(active) = &mut self.active else { return Ok(()) };
        let end = active.position.get();
        if active.prefilled_to >= end || active.header.is_some() {
            return Ok(());
        }

        // The released reserve is for operations that must succeed.
        if !self.shared.core.reserve.holds() {
            return Ok(());
        }

        let bytes = end.clamp(PREFILL_BYTES_MIN, PREFILL_BYTES_MAX);
        // Sealing would cut zeros beyond the size of the segment.
        let bytes = bytes.min(self.config.segment_bytes.saturating_sub(end));
        match active.file.prefill(active.position, bytes) {
            Ok(()) => active.prefilled_to = end + bytes,
            // The frames themselves were written. The next append reports a full disk or a lack of
            // file descriptors.
            Err(error) if is_full(&error) || is_not_opened(&error) => active.prefilled_to = end,
            Err(error) => {
                let path = active.segment.path();
                return Err(self.fenced(&path, "prefill", error));
            }
        }
        Ok(())
    }

    /// Seals the active segment with index and footer. The next append begins a new one.
    ///
    /// If some frames cannot be read or verified now, the segment ends without index and footer.
    /// The first such frame is reported as by any read, so that a replica repairs it.
    /// Index and footer are written later: by the check on first use after a start, or when the file is needed
    /// ([`Engine::segment_files`](crate::replica::Engine::segment_files)).
    ///
    /// Under consensus nothing is synced here. The [`SyncJob`](super::sync::SyncJob) of the next
    /// checkpoint does that, and recovery trusts no footer above the checkpoint. Embedded, the
    /// frames are durable before the footer is written, and the footer before the next segment
    /// exists.
    pub(crate) fn roll(&mut self) -> Result<(), AppendError> {
        self.cut_ahead(0)?;
        self.flush_buffer()?;
        let Some(active) = &self.active else { return Ok(()) };
        if active.position <= FIRST_FRAME {
            return Ok(());
        }

        let segment = Arc::clone(&active.segment);
        let file = Arc::clone(&active.file);
        let position = active.position;
        let path = segment.path();
        let embedded = self.shared.core.mode == Mode::Embedded;
        let shared = Arc::clone(&self.shared);
        let syncing = embedded.then(|| shared.syncing());
        self.shared.takes_writes()?;
        self.check_footer(active)?;
        file.ready().map_err(|error| self.failed(&path, "open", error))?;

        if embedded {
            file.sync().map_err(|error| self.fenced(&path, "sync", error))?;
            // The name must be durable too. If only the name of the next segment survived a crash,
            // this one would seem to be lost. Synced before sealing, so that nothing has changed if
            // no file descriptor is left for the directory.
            self.shared.sync_dir().map_err(|error| self.not_synced(error))?;
        }

        let seal = self.seal_of(active).map_err(|error| self.file_failed(&path, "sum up", error))?;
        if let Ok(seal) = &seal {
            debug_assert_eq!(
                position.get() + wide(seal.bytes.len()),
                seal.sealed_len,
                "a sealed file ends with its footer"
            );
            self.put(position, &[&seal.bytes])?;
        }

        let sealed_len = seal.as_ref().map_or(position.get(), |seal| seal.sealed_len);
        let len = file.len().map_err(|error| self.fenced(&path, "size", error))?;
        if len > sealed_len {
            file.truncate(sealed_len).map_err(|error| self.fenced(&path, "cut to size", error))?;
        }
        if embedded {
            file.sync().map_err(|error| self.fenced(&path, "sync the seal", error))?;
        }

        let mut facts = segment.facts();
        // Under consensus another thread may have had a failed sync since the check above.
        if facts.state == SegmentState::Fenced {
            return Err(AppendError::Fenced { log: self.shared.id });
        }

        self.shared.holds(facts.fill())?;
        facts.max_timestamp = seal.as_ref().ok().map(|seal| seal.max_timestamp);
        facts.writes = facts.writes.wrapping_add(1);
        facts.unsynced = Some(file);
        if embedded {
            facts.state = SegmentState::Sealed;
            facts.unsynced = None;
            facts.synced_to = facts.end_position;
            facts.summary = None;
        }

        let end = facts.end;
        drop(facts);
        self.active = None;
        if embedded {
            let mut view = self.shared.view();
            view.durable_end = view.durable_end.max(end);
        }

        drop(syncing);
        if embedded {
            self.shared.grown(Visibility::Durable, end);
        }
        if let Err(bad) = seal {
            self.report_damage_at(bad);
        }
        Ok(())
    }

    /// The error for a failure with the file of the active segment, which another thread may have
    /// closed as idle. If reopening the file failed, nothing has changed and the log is not fenced.
    pub(super) fn file_failed(&self, path: &Path, action: &'static str, source: io::Error) -> AppendError {
        if is_not_opened(&source) {
            return AppendError::OutOfHandles(OutOfHandles { path: path.to_path_buf(), source });
        }
        self.fenced(path, action, source)
    }

    /// Whether only a checkpoint records the end of the log: there is no file, or the end of the
    /// last file was lost.
    pub(crate) fn lacks_recorded_end(&self) -> bool {
        let view = self.shared.view();
        let Some(last) = view.end.get().checked_sub(1) else { return false };
        self.active.is_none() && (view.segments.is_empty() || self.shared.damage_at(Offset(last)).is_some())
    }

    /// Makes the newest file record the end of a log whose active segment has no frames. On return
    /// there is a durable segment that begins at the end of the log, possibly with only a header.
    pub(crate) fn record_log_end(&mut self) -> Result<(), AppendError> {
        debug_assert_eq!(
            self.shared.core.mode,
            Mode::Embedded,
            "the checkpoints of a replica record its log end"
        );
        let shared = Arc::clone(&self.shared);
        let syncing = shared.syncing();
        shared.takes_writes()?;
        if self.active.is_none() {
            let place = self.place();
            self.begin(&place, place.append_time)?;
        }

        let Some(active) = self.active.as_ref().filter(|active| active.position <= FIRST_FRAME) else {
            return Ok(());
        };
        let file = Arc::clone(&active.file);
        let path = active.segment.path();
        let header = active.header;
        if let Some(header) = header {
            self.put(Position::ZERO, &[&header])?;
        }

        file.sync().map_err(|error| self.fenced(&path, "sync the header of", error))?;
        shared.sync_dir().map_err(|error| self.not_synced(error))?;
        if let Some(active) = &mut self.active {
            active.header = None;
        }
        drop(syncing);
        Ok(())
    }

    /// The index and the footer of the active segment, computed from verified frames. After a
    /// restart this reads all of them. If a frame does not verify or cannot be read, returns its offset instead.
    fn seal_of(&self, active: &ActiveSegment) -> io::Result<Result<Seal, Offset>> {
        let tag = self.shared.tag;
        let seal = |summary: &Summary| Seal {
            bytes: summary.seal_bytes(tag),
            sealed_len: summary.sealed_len(),
            max_timestamp: summary.max_timestamp,
        };
        if let Some(known) = active.segment.facts().summary.as_ref().filter(|known| known.verified) {
            return Ok(Ok(seal(known)));
        }

        let file = Salvage::new(Arc::clone(&active.file));
        let header = segment::read_header(&file)?;
        let begin = header.map(|header| Continuation { offset: header.base, chain: header.chain_start });
        let walked = begin.map(|begin| Summary::of_file(&file, tag, begin, active.position.get()));
        let found = walked.transpose()?.map(|(summary, _)| summary);
        let verified_end = found.as_ref().map_or(active.segment.base, |found| found.end);
        let place = self.place();
        let whole = found.filter(|found| {
            (found.end_position, found.end, found.chain) == (place.position, place.end, place.chain)
        });

        if whole.is_none() {
            tracing::warn!(log = %self.shared.id, path = %active.segment.path().display(), "some frames of this segment cannot be read or verified; it ends without an index and is sealed later, when its file is needed or first used after a start");
        }
        Ok(whole.as_ref().map(seal).ok_or(verified_end))
    }

    /// Writes a marker after the last frame. It records that everything before it is durable.
    /// Returns whether a marker was written. None is written if there is nothing to record or if
    /// data is not durable yet.
    pub(crate) fn write_mark(&mut self) -> Result<bool, AppendError> {
        debug_assert_eq!(self.shared.core.mode, Mode::Embedded, "the segments of replicas have no markers");
        self.shared.takes_writes()?;
        let place = self.place();
        let Some(active) = &self.active else { return Ok(false) };
        if active.position <= FIRST_FRAME || active.marked || place.synced_to < active.position {
            return Ok(false);
        }

        let at = active.position;
        self.put(at, &[&plan::mark(&place).encode()])?;
        let Some(active) = &mut self.active else { return Ok(false) };
        active.position = Position(active.position.get() + wide(FRAME_HEADER_BYTES));
        active.marked = true;

        let mut facts = active.segment.facts();
        facts.end_position = active.position;
        facts.unsynced = Some(Arc::clone(&active.file));
        facts.writes = facts.writes.wrapping_add(1);
        if let Some(summary) = &mut facts.summary {
            summary.add_marker(active.position, place.end, place.chain);
        }
        Ok(true)
    }
}
