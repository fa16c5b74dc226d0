//! The summary: one batch that repeats all values of all groups, and says where each log ends.
//!
//! 1. After each checkpoint, the log is synced.
//! 2. The summary follows at once, without a sync. So wherever a start finds it, all bytes before it were
//!    synced.
//!
//! A summary and the batches after it need no older batch, except for the entries. So the loss of older
//! batches costs only entries, and the value `last` shows which. It never exceeds the end of the log: each
//! write that shortens a log lowers it in the same batch.
//!
//! Not here: the removal of batches that raft-engine cannot read (`super::damaged_batches`).

use raft_engine::env::FileSystem;
use raft_engine::{Command, LogBatch};
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::{EngineLog, FIRST_KEPT, HARD_STATE, INSTALL, LAST, NO_ENTRIES, NO_GROUP, REPLICA};
use crate::raft_log::values::{decode_index, encode_index};
use crate::raft_log::{GroupWrite, RaftLog, RaftLogError, Span};

/// The key of the last item in a summary.
const SUMMARY: &[u8] = b"summary";

impl<F: FileSystem + 'static> EngineLog<F> {
    /// Syncs the log, and writes a summary.
    pub(super) fn write_summary(&self) -> Result<(), RaftLogError> {
        let _turn = self.turn();
        self.write_marker()?;
        let mut batch = self.summary().map_err(|error| self.failed("prepare a batch", error))?;
        self.commit(&mut batch, false)
    }

    fn summary(&self) -> raft_engine::Result<LogBatch> {
        let mut batch = LogBatch::default();
        for group in self.groups() {
            for key in [HARD_STATE, INSTALL, FIRST_KEPT, REPLICA] {
                if let Some(value) = self.engine.get(group.get(), key) {
                    batch.put(group.get(), key.to_vec(), value)?;
                }
            }
            let last = self.lost_end(group).or_else(|| Some(self.span(group)?.last));
            batch.put(group.get(), LAST.to_vec(), encode_index(last.unwrap_or(NO_ENTRIES)))?;
        }
        batch.put(NO_GROUP, SUMMARY.to_vec(), self.mark.0.to_vec())?;
        Ok(batch)
    }

    /// The last entry of `group`, if the files no longer have it.
    pub(super) fn lost_end(&self, group: GroupId) -> Option<RaftIndex> {
        let last = decode_index(&self.engine.get(group.get(), LAST)?)?;
        (last > self.span(group).map_or(NO_ENTRIES, |span| span.last)).then_some(last)
    }

    /// Adds what `write` changes about the end of a log with the entries `held`. Call it before the
    /// entries are added.
    pub(super) fn note_last(
        &self,
        batch: &mut LogBatch,
        write: &GroupWrite,
        held: Option<Span>,
    ) -> raft_engine::Result<()> {
        let region = write.group.get();
        let last = match write.entries.last().map(|entry| RaftIndex(entry.index)) {
            Some(last) if held.is_none_or(|held| last < held.last) => last,
            None if write.clear => NO_ENTRIES,
            Some(_) | None => return Ok(()),
        };
        if let Some(lost) = self.lost_end(write.group).filter(|_| held.is_none() && !write.clear) {
            // The entries before the lost ones do not connect to the new ones.
            batch.add_command(region, Command::Compact { index: lost.get() });
        }
        batch.put(region, LAST.to_vec(), encode_index(last))
    }
}
