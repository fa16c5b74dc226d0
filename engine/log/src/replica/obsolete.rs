//! Frees disk space on a replica that has fallen behind, so that a snapshot fits.
//!
//! The raft group may have trimmed or deleted records while the replica was away. These records are obsolete,
//! but the replica has missed the entries that say so. It now needs a snapshot, and its disk may not have
//! space for both the old records and the new records.
//!
//! The replica cannot simply raise its log start, because all replicas must apply each entry to the same
//! state. So the log keeps its start, and only loses the bytes:
//! - Sealed (complete) segments are removed. The active segment, which takes the appends, gets a hole in its
//!   file instead, so appends continue at the same position of the same file as on all other replicas.
//! - A reader sees obsolete records like damaged records. But they are not marked as damaged, because they
//!   need no repair.
//! - Only records that all kept checkpoints cover are dropped. A raft entry may only refer to a batch in a
//!   segment, but no restart applies the entries of these records again.
//!
//! Not here: the proof that the missed entries are committed, and the durable record of that proof. Both
//! belong to the fetch of the snapshot.

use tidelog_wire::ids::{LogId, Offset};

use super::engine::Engine;
use crate::directory::retention::CoveredPart;
use crate::log::error::LogError;
use crate::segment::header::FIRST_FRAME;
use crate::storage::OpenMode;

/// A hole has whole pages. So the file system writes no page again that has the header or a later frame.
const PAGE_BYTES: u64 = 4096;

impl Engine {
    /// The offset up to which all kept checkpoints cover `log`. `None` if that is unknown.
    #[must_use]
    pub fn checkpointed_end(&self, log: LogId) -> Option<Offset> {
        self.core.retention.covered(log).map(|covered| covered.end)
    }

    /// Declares that no replica needs the records of `log` below `start`. Frees the space of the segments in which the
    /// checkpoints cover no other record, unless a pin names them. The log may be open.
    /// `start` must not be above an earlier [`Engine::checkpointed_end`], so that it can never concern a later record.
    ///
    /// The engine forgets this when it closes. Record it durably first, and call again before the log is opened.
    ///
    /// # Errors
    /// [`LogError::Io`]: the files cannot be listed, or the active segment keeps its space.
    pub fn remove_obsolete(&self, log: LogId, start: Offset) -> Result<(), LogError> {
        self.core.retention.declare_obsolete(log, start);
        let Some(covered) = self.core.retention.covered(log) else { return Ok(()) };
        self.remove_sealed(log, covered.sealed_end, start)?;
        if covered.end <= start { self.punch_active(log, covered) } else { Ok(()) }
    }

    /// Ends the effect of [`Engine::remove_obsolete`]: a missing record of `log` is damage again.
    pub fn end_obsolete(&self, log: LogId) {
        self.core.retention.end_obsolete(log);
    }

    fn remove_sealed(&self, log: LogId, sealed_end: Offset, start: Offset) -> Result<(), LogError> {
        let sealed = self.files_of(log)?.into_iter().filter(|(base, _)| *base < sealed_end);
        let with_ends = sealed.map(|(base, next)| (base, next.min(sealed_end)));
        let obsolete: Vec<(Offset, Offset)> = with_ends.filter(|(_, end)| *end <= start).collect();
        if let Some(open) = self.core.sessions.latest(log) {
            let mut view = open.view();
            for (base, _) in &obsolete {
                view.segments.remove(*base);
            }
        }

        self.core.retention.release_files(log, &obsolete);
        self.core.unlink_unnamed_of(log);
        Ok(())
    }

    /// Needs no sync: after a crash, the old bytes are as good as the hole.
    fn punch_active(&self, log: LogId, covered: CoveredPart) -> Result<(), LogError> {
        let base = covered.sealed_end;
        let hole_start = FIRST_FRAME.get().next_multiple_of(PAGE_BYTES);
        let hole_end = covered.active_position.get() / PAGE_BYTES * PAGE_BYTES;
        if hole_start >= hole_end || self.core.retention.is_pinned((log, base), covered.end) {
            return Ok(());
        }

        let path = self.core.segment_path(log, base);
        let file = self.core.storage.open(&path, OpenMode::ReadWrite);
        let punched = file.and_then(|file| file.punch_hole(hole_start..hole_end));
        punched.map_err(|source| LogError::Io { path, action: "punch a hole in", source })
    }
}
