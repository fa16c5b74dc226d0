//! Syncs a log that has written much in the background, before a checkpoint needs that.
//!
//! If a checkpoint has to sync 64 MiB, the disk is busy for half a second. Every sync of the raft log waits
//! behind it, and acknowledgements wait for the raft log. So a log is synced after each piece of
//! [`PIECE_BYTES`], and acknowledgements wait for one piece only.
//!
//! The checkpoint syncs the logs that have written less. A sync for each of a thousand logs with a few
//! records would cost more than it saves. Correctness does not depend on early syncs: the checkpoint syncs
//! everything that is still unsynced.

use std::collections::BTreeSet;

use tidelog_engine::log::SyncJob;
use tidelog_engine::replica::Engine;
use tidelog_wire::ids::{GroupId, LogId};

use crate::machine::error::ApplyError;

/// Bytes that a log writes between two early syncs.
const PIECE_BYTES: usize = 1 << 20;

/// A log to sync. May run on any thread.
#[derive(Debug)]
pub struct EarlySync {
    pub(crate) group: GroupId,
    pub(crate) log: LogId,
    pub(crate) job: SyncJob,
}

impl EarlySync {
    /// The log to sync. A later sync of the same log replaces this one.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }

    /// Syncs different logs at the same time, so that one flush of the disk serves several.
    ///
    /// # Errors
    /// [`ApplyError::CannotSync`], as for a checkpoint.
    pub fn run_all(engine: &Engine, syncs: impl Iterator<Item = Self>) -> Result<(), ApplyError> {
        let (groups, jobs): (Vec<_>, Vec<_>) = syncs.map(|sync| (sync.group, (sync.log, sync.job))).unzip();
        engine.sync_logs(&jobs).map_err(|(log, source)| {
            let failed = jobs.iter().position(|(synced, _)| *synced == log);
            let group = failed.and_then(|at| groups.get(at)).copied().unwrap_or_default();
            ApplyError::CannotSync { group, log, source }
        })
    }
}

/// Bytes that a log has written since its last early sync.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedBytes(usize);

impl UnsyncedBytes {
    /// Counts a write. Adds the log to `due` once a piece is full.
    pub(crate) fn wrote(&mut self, bytes: usize, log: LogId, due: &mut BTreeSet<LogId>) {
        self.0 = self.0.saturating_add(bytes);
        if self.0 >= PIECE_BYTES {
            self.0 = 0;
            due.insert(log);
        }
    }
}
