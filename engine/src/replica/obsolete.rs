//! Removes segments that the group has trimmed, on a replica that has missed these trims.
//!
//! Such a replica needs a snapshot, and its disk may not have space for the old segments and the new ones. But it cannot
//! raise its log start: apply must see the same state on all replicas. So the log keeps its start, and only lacks the files.
//!
//! For a reader these records are like damaged ones. But they get no mark and no finding, because nobody must repair them.
//! Only segments that all kept checkpoints have sealed are removed. So appends continue in the same file, and the raft log
//! refers to none of their frames that a start needs.
//!
//! Not here: the proof that the trims are committed, and its durable record (the fetch of the snapshot).

use tidelog_wire::ids::{LogId, Offset};

use super::engine::Engine;
use crate::log::error::LogError;

impl Engine {
    /// The offset below which all kept checkpoints have only sealed segments of `log`. `None` if that is unknown.
    #[must_use]
    pub fn sealed_end(&self, log: LogId) -> Option<Offset> {
        self.core.retention.sealed_end(log)
    }

    /// Declares that no replica needs the records of `log` below `start`, and removes their whole sealed segments, unless
    /// a pin names them. Returns the number of these segments. The log may be open.
    /// `start` must not be above an earlier [`Engine::sealed_end`], so that it can never concern a later record.
    ///
    /// The engine forgets this when it closes. Record it durably first, and call again before the log is opened.
    ///
    /// # Errors
    /// [`LogError::Io`]: the files cannot be listed, and none was removed.
    pub fn remove_obsolete(&self, log: LogId, start: Offset) -> Result<usize, LogError> {
        let retention = &self.core.retention;
        retention.declare_obsolete(log, start);
        let Some(sealed_end) = retention.sealed_end(log) else { return Ok(0) };
        let sealed = self.files_of(log)?.into_iter().filter(|(base, _)| *base < sealed_end);
        let with_ends = sealed.map(|(base, next)| (base, next.min(sealed_end)));
        let obsolete: Vec<(Offset, Offset)> = with_ends.filter(|(_, end)| *end <= start).collect();
        if let Some(open) = self.core.sessions.latest(log) {
            let mut view = open.view();
            for (base, _) in &obsolete {
                view.segments.remove(*base);
            }
        }
        retention.release_files(log, &obsolete);
        self.core.unlink_unnamed_of(log);
        Ok(obsolete.len())
    }
}
