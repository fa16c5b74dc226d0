//! Raises the log start: trims up to an offset, or purges everything.
//!
//! Only whole sealed segments are removed, and only once no kept checkpoint and no pin names them.
//! This module releases them to `crate::directory::retention`. A purge first ends the active segment, so
//! that its file can be removed too. Offsets and chain continue. A log that is rarely appended to would
//! keep its active segment for long, so its owner may end that, too ([`LogWriter::end_segment`]).

use tidelog_wire::ids::Offset;

use super::writer::LogWriter;
use crate::log::error::{AppendError, LogError};
use crate::log::reading::watch::Visible;

impl LogWriter {
    /// Raises the log start to `to`. Does nothing if the start is already at or above it.
    ///
    /// Not durable by itself: the next checkpoint contains the new start, or the raft entry is
    /// applied again.
    ///
    /// # Errors
    /// - [`LogError::Removed`]: the log was removed. Nothing was changed.
    /// - [`LogError::OutOfRange`]: `to` is above the log end. Nothing was changed.
    /// - [`LogError::DiskFull`], [`LogError::OutOfHandles`]: a purge could not end the active
    ///   segment. Nothing was changed; try again.
    /// - [`LogError::Io`], [`LogError::Fenced`]: a purge could not end the active segment.
    pub fn set_log_start(&mut self, to: Offset) -> Result<(), LogError> {
        self.raise_start(to)?;
        self.shared.core.unlink_unnamed_of(self.log());
        Ok(())
    }

    /// Like [`LogWriter::set_log_start`], but leaves the released files on disk until the next
    /// unlinking.
    pub(crate) fn raise_start(&mut self, to: Offset) -> Result<(), LogError> {
        let (start, end) = {
            let view = self.shared.view();
            (view.start, view.end)
        };
        if self.shared.is_removed() {
            return Err(LogError::Removed { log: self.shared.id });
        }
        if to > end {
            return Err(LogError::OutOfRange { log: self.shared.id, asked: to, start, end });
        }
        if to <= start {
            return Ok(());
        }
        if to == end {
            self.roll().map_err(|error| self.as_log_error(error))?;
        }
        // A foreign file between two segments would make the segment that contains `to` seem to end
        // earlier.
        let holder = self.shared.view().segments.base_before(to.plus(1));
        if let Some(holder) = holder {
            let mending = self.shared.mending();
            if let Err(error) = self.shared.quarantine_covered(holder) {
                tracing::warn!(log = %self.shared.id, %error, "cannot move a foreign file out of the log");
            }
            drop(mending);
        }
        let gone: Vec<(Offset, Offset)> = {
            let mut view = self.shared.view();
            view.start = to;
            view.durable_end = view.durable_end.max(to);
            let active = self.active.as_ref().map(|active| active.segment.base);
            let mut gone = view.segments.ended_by(to, view.end);
            gone.retain(|(base, _)| active != Some(*base));
            debug_assert!(gone.iter().all(|(_, end)| *end <= to), "only whole segments are removed");
            for (base, _) in &gone {
                view.segments.remove(*base);
            }
            gone
        };
        // Wakes readers that wait for an offset below the new start.
        self.shared.grown(Visible::Durable, to);
        self.shared.forget_damage_of_removed_segments();
        self.shared.core.retention.release_files(self.shared.id, &gone);
        Ok(())
    }

    /// Ends the active segment if it begins at `base`, so that it can be removed as a whole later. The
    /// next append begins a new one. Does nothing if another segment is active.
    ///
    /// # Errors
    /// As for a purge in [`LogWriter::set_log_start`].
    pub fn end_segment(&mut self, base: Offset) -> Result<(), LogError> {
        if self.active.as_ref().is_some_and(|active| active.segment.base == base) {
            self.roll().map_err(|error| self.as_log_error(error))?;
        }
        Ok(())
    }

    pub(crate) fn as_log_error(&self, error: AppendError) -> LogError {
        match error {
            AppendError::Io { path, action, source } => LogError::Io { path, action, source },
            AppendError::OutOfHandles(error) => LogError::OutOfHandles(error),
            AppendError::DiskFull { path } => LogError::DiskFull { path },
            AppendError::Quarantine(error) => LogError::Quarantine(error),
            AppendError::Removed { log } => LogError::Removed { log },
            AppendError::Broken(broken) => LogError::Broken(broken),
            AppendError::Fenced { .. } | AppendError::TooLarge { .. } => {
                LogError::Fenced { log: self.shared.id }
            }
        }
    }
}
