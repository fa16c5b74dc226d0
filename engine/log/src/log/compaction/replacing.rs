//! Replaces a segment by its compacted file, while readers may be using the segment.
//!
//! One rename replaces the file, so a crash leaves either the old file or the new file. Readers that already
//! have the old segment continue with the old file. Its blocks are freed when the last of these readers has
//! ended.
//!
//! Nobody may open, close or remove the log during the rename. Otherwise the compacted file could replace a
//! file that was just fetched from another replica.

use std::ops::Range;
use std::path::Path;

use tidelog_wire::ids::Offset;

use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::segments::{Inspection, Segment};
use crate::log::shared::SharedLog;
use crate::segment::file_name;
use crate::storage::open_files::OpenSegment;

/// A segment and its open file.
pub(super) type OldSegment = (Arc<Segment>, Arc<OpenSegment>);

/// Whether a segment was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplaceOutcome {
    Yes,
    /// A pin (for example of a snapshot) or a checkpoint needs the old file.
    Waiting,
    /// The log was trimmed, closed or removed meanwhile.
    Gone,
}

impl SharedLog {
    /// Replaces the segment with these offsets by the complete and synced file `from`. Durable on return. `old`
    /// is `None` if its file is lost.
    ///
    /// # Errors
    /// [`LogError::Io`]: the log has the old segment or the new one.
    pub(super) fn replace_segment(
        &self,
        Range { start: base, end }: Range<Offset>,
        old: Option<&OldSegment>,
        from: &Path,
    ) -> Result<ReplaceOutcome, LogError> {
        let path = self.path.join(file_name(base));
        let _mending = self.mending();
        let Some(replacement) = self.core.retention.begin_replacement((self.id, base), end) else {
            return Ok(ReplaceOutcome::Waiting);
        };
        let failed = |action| {
            let path = path.clone();
            move |source| LogError::Io { path, action, source }
        };
        let swap = || -> Result<ReplaceOutcome, LogError> {
            let mut view = self.view();
            let is_current = old.map_or(view.start < end, |(segment, _)| view.segments.is_current(segment));
            if self.not_ended(&view).is_err() || !is_current {
                return Ok(ReplaceOutcome::Gone);
            }

            // Locked during the rename, so that no reader uses the facts of this segment for the new file.
            let mut locked = old.map(|(segment, file)| (segment.facts(), file));
            if locked.as_ref().is_some_and(|(facts, _)| facts.inspection != Inspection::Done) {
                return Ok(ReplaceOutcome::Waiting);
            }

            self.core.storage.rename(from, &path).map_err(failed("replace"))?;
            if let Some((facts, file)) = &mut locked {
                facts.replaced = Some(Arc::clone(file));
            }

            drop(locked);
            self.core.open_files.close((self.id, base));
            view.segments.replace(base);
            Ok(ReplaceOutcome::Yes)
        };

        let swapped =
            self.core.sessions.while_open(self.id, self.session, swap).unwrap_or(Ok(ReplaceOutcome::Gone))?;
        if swapped == ReplaceOutcome::Yes {
            self.core.storage.sync_dir(&self.path).map_err(failed("sync the directory of"))?;
        }
        drop(replacement);
        Ok(swapped)
    }
}
