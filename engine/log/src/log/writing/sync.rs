//! Syncs a log on any thread, so that the writer need not wait for the disk.
//!
//! A [`SyncJob`] notes the unsynced files and the log end at its creation. When it runs, it syncs these files
//! and the directory, and then raises the durable end of the log. Batches that are still in a write buffer
//! are not covered.
//!
//! A failed sync is never retried, and fences the log: it refuses all appends until it is opened again. The
//! kernel reports lost bytes only once, so a second sync could succeed although the bytes are gone.

use std::io::ErrorKind;
use std::path::Path;

use tidelog_wire::ids::Offset;

use crate::invariants::Contradiction;
use crate::locks::Arc;
use crate::log::error::SyncError;
use crate::log::reading::watch::Visibility;
use crate::log::segments::Segment;
use crate::log::shared::SharedLog;
use crate::segment::state::{SegmentEvent, SegmentState};
use crate::storage::io_errors::is_out_of_handles;
use crate::storage::{File, Position, is_gone};

/// An unsynced file, as it was when the job was created.
#[derive(Debug)]
struct Target {
    segment: Arc<Segment>,
    file: Arc<dyn File>,
    writes: u64,
    end_position: Position,
}

/// Makes everything durable that the log had written when the job was created. Runs once, on any
/// thread.
#[derive(Debug)]
#[must_use = "nothing is durable before it has run"]
pub struct SyncJob {
    log: Arc<SharedLog>,
    /// The newest unsynced file. Usually the only one, so a sync needs no allocated list.
    newest: Option<Target>,
    /// Older unsynced files, newest first.
    older: Vec<Target>,
    end: Offset,
}

impl SyncJob {
    pub(crate) fn new(log: Arc<SharedLog>) -> Self {
        let mut newest = None;
        let mut older = Vec::new();
        let end = {
            let view = log.view();
            for (age, segment) in view.segments.used_newest_first().enumerate() {
                let facts = segment.facts();
                debug_assert!(
                    age == 0 || facts.state != SegmentState::Active,
                    "only the last segment is active"
                );
                // All segments before a sealed one are sealed too.
                if facts.state == SegmentState::Sealed {
                    break;
                }
                if let Some(file) = &facts.unsynced {
                    let target = Target {
                        segment: Arc::clone(segment),
                        file: Arc::clone(file),
                        writes: facts.writes,
                        end_position: facts.end_position,
                    };
                    match &newest {
                        None => newest = Some(target),
                        Some(_) => older.push(target),
                    }
                }
            }
            view.end
        };

        let written_end = log.buffer.first_offset().unwrap_or(end);
        debug_assert!(written_end <= end, "the write buffer has only frames that were appended");
        Self { log, newest, older, end: written_end }
    }

    /// The unsynced files, oldest first.
    fn targets(&self) -> impl Iterator<Item = &Target> {
        self.older.iter().rev().chain(&self.newest)
    }

    /// Whether everything is already durable.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.newest.is_none() && !self.log.dir_dirty()
    }

    /// Syncs the unsynced segments, oldest first, and the directory if files were created. On
    /// return all data appended before the job was created is durable, and full segments are
    /// sealed.
    ///
    /// # Errors
    /// - [`SyncError::Failed`], [`SyncError::Gone`]: the log is fenced. Do not retry.
    /// - [`SyncError::Fenced`], [`SyncError::Broken`]: an earlier write or sync of the log failed, or
    ///   an invariant does not hold.
    /// - [`SyncError::NotYet`]: not durable yet. The next job covers the same data.
    pub fn run(self) -> Result<(), SyncError> {
        self.carry_out()
    }

    /// Like [`SyncJob::run`], through a reference. A repetition never retries a failed sync, because that has fenced the log.
    pub(crate) fn carry_out(&self) -> Result<(), SyncError> {
        let syncing = self.log.syncing();
        if self.log.is_fenced() {
            let fenced = || SyncError::Fenced { path: self.log.path.to_path_buf() };
            return Err(self.log.broken().map_or_else(fenced, SyncError::Broken));
        }

        for target in self.targets() {
            target.file.sync().map_err(|source| {
                target.fail();
                self.fence(&target.segment.path(), "sync", source)
            })?;
            self.check_name(target)?;
        }

        match self.log.sync_dir() {
            // The log was removed together with its directory. The unlinked files were synced
            // above.
            Err(error) if error.kind() == ErrorKind::NotFound && self.log.is_removed() => {}
            // The directory could not be opened, so no sync failed. The files are synced, and the
            // next job syncs their names.
            Err(source) if is_out_of_handles(&source) => {
                return Err(SyncError::NotYet { path: self.log.path.to_path_buf(), source });
            }
            synced => synced.map_err(|source| self.fence(&self.log.path, "sync the directory", source))?,
        }

        // Updates the visible end first: a caller that finds nothing left to sync returns at once
        // and reads.
        let bounds = {
            let mut view = self.log.view();
            view.durable_end = view.durable_end.max(self.end);
            view.check_bounds()
        };
        let synced = self.targets().try_for_each(Target::succeed);

        self.log.holds(bounds.and(synced))?;
        drop(syncing);
        self.log.grown(Visibility::Durable, self.end);
        Ok(())
    }

    /// Checks that the synced file still has its name, unless the log has released it. Without a
    /// name the data is lost after a restart.
    fn check_name(&self, target: &Target) -> Result<(), SyncError> {
        let path = target.segment.path();
        match self.log.core.storage.facts(&path) {
            Err(error) if is_gone(&error) && self.log.keeps(target.segment.base) => {
                target.fail();
                self.log.fence();
                Err(SyncError::Gone { path })
            }
            // Any other error does not prove that the file is gone.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn fence(&self, path: &Path, action: &'static str, source: std::io::Error) -> SyncError {
        self.log.fence();
        SyncError::Failed { path: path.to_path_buf(), action, source }
    }
}

impl Target {
    fn succeed(&self) -> Result<(), Contradiction> {
        let mut facts = self.segment.facts();
        facts.synced_to = facts.synced_to.max(self.end_position);
        if facts.writes != self.writes {
            return Ok(());
        }

        facts.unsynced = None;
        // An earlier sync may have changed the state already.
        facts.state = facts.state.after(SegmentEvent::Synced).unwrap_or(facts.state);
        if facts.state == SegmentState::Sealed {
            facts.summary = None;
        }
        facts.check_synced()
    }

    fn fail(&self) {
        let mut facts = self.segment.facts();
        facts.state = facts.state.after(SegmentEvent::SyncFailed).unwrap_or(facts.state);
    }
}
