//! Deletes the segment files that `super::retention` no longer keeps, and the empty directories of removed
//! logs.
//!
//! A failed deletion only wastes space. So it is logged, and the next call tries again. A caller that still
//! needs files holds a [`Pin`] on them, which delays their deletion until it is dropped.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::RangeBounds;

use tidelog_wire::ids::LogId;

use super::retention::{PinTarget, all_of};
use crate::core::Core;
use crate::locks::Arc;
use crate::storage::open_files::SegmentKey;

/// Prevents files from being unlinked, or frames from being cut, while it is held.
#[derive(Debug)]
#[must_use = "the files may be unlinked once this is dropped"]
pub struct Pin {
    core: Arc<Core>,
    number: u64,
}

impl Pin {
    pub(crate) fn new(core: &Arc<Core>, pinned: PinTarget) -> Self {
        Self { number: core.retention.pin(pinned), core: Arc::clone(core) }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.core.retention.unpin(self.number);
        self.core.unlink_unnamed();
    }
}

impl Core {
    /// Unlinks released files that nothing names. If a file cannot be unlinked, the next call tries
    /// again. Until then it only uses space.
    pub(crate) fn unlink_unnamed(&self) {
        self.unlink_among(..);
    }

    /// Like [`Core::unlink_unnamed`], for one log. Opening many logs would otherwise scan the files
    /// of all logs each time.
    pub(crate) fn unlink_unnamed_of(&self, log: LogId) {
        self.unlink_among(all_of(log));
    }

    fn unlink_among(&self, keys: impl RangeBounds<SegmentKey>) {
        let mut due = self.retention.take_due(keys);
        let mut touched = BTreeSet::new();
        while let Some((key, end)) = due.files.last().copied() {
            let path = self.segment_path(key.0, key.1);
            let outcome = self.storage.remove(&path);
            match &outcome {
                Ok(()) => tracing::debug!(path = %path.display(), "unlinked a segment"),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "cannot unlink a segment; retrying later");
                }
            }

            let stays = outcome.is_err_and(|error| error.kind() != ErrorKind::NotFound);
            if !stays {
                self.open_files.close(key);
                touched.insert(key.0);
            }
            due.files.pop();
            self.retention.unlink_done(key, stays.then_some(end));
        }

        for log in touched {
            self.remove_empty_dirs(log);
        }
    }

    /// Removes the empty directories of a removed log. Nobody can open the log and create files in
    /// them meanwhile.
    pub(crate) fn remove_empty_dirs(&self, log: LogId) {
        self.sessions.unless_taken(log, |generation_is_free| {
            let dirs = [self.log_dir(log), self.generation_dir(log)];
            // Another log of the same generation may be about to create its directory here.
            for dir in dirs.into_iter().take(if generation_is_free { 2 } else { 1 }) {
                match self.storage.remove_dir(&dir) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        tracing::trace!(path = %dir.display(), %error, "cannot remove the directory");
                        return;
                    }
                    Ok(()) | Err(_) => {}
                }
            }
        });
    }
}
