//! Puts a compacted segment in the place of the old one.
//!
//! One rename does it, so a crash leaves one of the two. Readers that already have the old segment continue with
//! its file, whose blocks are freed when the last of them has ended.
//!
//! Nobody may open, close or remove the log meanwhile. Otherwise the file could replace one that was just
//! fetched from another replica.

use std::path::Path;

use tidelog_wire::ids::Offset;

use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::segments::{Inspection, Segment};
use crate::log::shared::LogShared;
use crate::storage::open_files::OpenSegment;

/// Whether a segment was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replaced {
    Yes,
    /// A pin or a checkpoint needs the old file.
    Waiting,
    /// The log was trimmed, closed or removed meanwhile.
    Gone,
}

impl LogShared {
    /// Replaces `segment`, which ends at `end`, by the complete and synced file `from`. Durable on return. `old`
    /// is its open file.
    ///
    /// # Errors
    /// [`LogError::Io`]: the log has the old segment or the new one.
    pub(super) fn replace_segment(
        &self,
        (segment, old): (&Arc<Segment>, Arc<OpenSegment>),
        end: Offset,
        from: &Path,
    ) -> Result<Replaced, LogError> {
        let (base, path) = (segment.base, segment.path());
        let _mending = self.mending();
        let Some(replacement) = self.core.retention.begin_replacement((self.id, base), end) else {
            return Ok(Replaced::Waiting);
        };
        let failed = |action| {
            let path = path.clone();
            move |source| LogError::Io { path, action, source }
        };
        let swap = || {
            let mut view = self.view();
            let mut facts = segment.facts();
            if self.not_ended(&view).is_err() || !view.segments.is_current(segment) {
                return Ok(Replaced::Gone);
            }
            if facts.inspection != Inspection::Done {
                return Ok(Replaced::Waiting);
            }
            // Before the rename, so that no reader uses the facts of this segment for the new file.
            facts.replaced = Some(old);
            if let Err(error) = self.core.storage.rename(from, &path) {
                facts.replaced = None;
                return Err(failed("replace")(error));
            }
            drop(facts);
            self.core.open_files.close((self.id, base));
            view.segments.replace(base);
            Ok(Replaced::Yes)
        };
        let swapped =
            self.core.sessions.while_open(self.id, self.session, swap).unwrap_or(Ok(Replaced::Gone))?;
        if swapped == Replaced::Yes {
            self.core.storage.sync_dir(&self.path).map_err(failed("sync the directory of"))?;
        }
        drop(replacement);
        Ok(swapped)
    }
}
