//! raft-engine cannot read past a damaged batch, and older batches may hold the votes of any raft group. So each
//! checkpoint writes a *summary*: one batch that repeats all values of all raft groups, and says where each log ends.
//!
//! 1. After each checkpoint, the log is synced.
//! 2. The summary follows at once. So wherever a start finds it, all bytes before it were synced.
//!
//! A summary and the batches after it need no older batch, except for the entries. So the loss of older
//! batches costs only entries, and two values reveal it. The batch that changes the entries changes them too.
//! - `last` shows that the end of a log is missing. It never exceeds the true end.
//! - `overwrites` shows that replaced entries have returned, because the batch that replaced them is missing.
//!
//! Not here: the removal of batches that raft-engine cannot read (`super::damaged_batches`).

use std::collections::BTreeMap;

use raft_engine::env::FileSystem;
use raft_engine::{Command, LogBatch};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use super::{
    EngineLog, FIRST_KEPT, HARD_STATE, INSTALL, LAST, NO_ENTRIES, NO_GROUP, OVERWRITES, REPLICA, SUMMARY,
};
use crate::raft_log::values::{decode_entry_ids, decode_index, encode_entry_ids, encode_index};
use crate::raft_log::{GroupWrite, RaftLog, RaftLogError, Span};

/// Most overwrites that a group remembers. Each needs a change of its leader.
const OVERWRITES_MAX: usize = 16;

impl<F: FileSystem + 'static> EngineLog<F> {
    /// Syncs the log, and writes a summary.
    pub(super) fn write_summary(&self) -> Result<(), RaftLogError> {
        let _turn = self.turn();
        self.write_marker()?;
        let mut batch = self.summary().map_err(|error| self.failed("prepare a batch", error))?;
        self.commit(&mut batch, true)
    }

    fn summary(&self) -> raft_engine::Result<LogBatch> {
        let mut batch = LogBatch::default();
        for group in self.groups() {
            for key in [HARD_STATE, INSTALL, FIRST_KEPT, REPLICA, OVERWRITES] {
                if let Some(value) = self.engine.get(group.get(), key) {
                    batch.put(group.get(), key.to_vec(), value)?;
                }
            }

            let last = self.lost_end(group).or_else(|| Some(self.span(group)?.last));
            batch.put(group.get(), LAST.to_vec(), encode_index(last.unwrap_or(NO_ENTRIES)))?;
        }

        batch.put(NO_GROUP, SUMMARY.to_vec(), self.mark.0.unwrap_or_default().to_vec())?;
        Ok(batch)
    }

    /// The last entry of `group`, if the files no longer have it.
    pub(super) fn lost_end(&self, group: GroupId) -> Option<RaftIndex> {
        let last = decode_index(&self.engine.get(group.get(), LAST)?)?;
        (last > self.span(group).map_or(NO_ENTRIES, |span| span.last)).then_some(last)
    }

    /// Checks that no entry of `group` is one that a later write has replaced.
    pub(super) fn check_overwrites(&self, group: GroupId) -> Result<(), RaftLogError> {
        let Some(span) = self.span(group) else { return Ok(()) };
        for EntryId { index, term } in self.value(group, OVERWRITES, decode_entry_ids)?.unwrap_or_default() {
            // An entry that cannot be read is reported by the caller.
            let Ok(found) = self.entry(group, index.max(span.first)) else { continue };
            if found.term < term.get() || (found.index == index.get() && found.term != term.get()) {
                let place = format!("raft group {group}, entry {}", found.index);
                return Err(self.damaged(place, format!("term {term}"), format!("term {}", found.term)));
            }
        }
        Ok(())
    }

    /// Adds what `write` changes about the end of a log with the entries `held`. Call it before the
    /// entries are added. `changed` has the overwrites that earlier writes of the batch have changed.
    pub(super) fn note_changed_end(
        &self,
        batch: &mut LogBatch,
        write: &GroupWrite,
        held: Option<Span>,
        changed: &mut BTreeMap<GroupId, Vec<EntryId>>,
    ) -> raft_engine::Result<()> {
        let region = write.group.get();
        let replacing =
            write.entries.first().filter(|first| held.is_some_and(|held| first.index <= held.last.get()));
        if write.clear || replacing.is_some() {
            let stored =
                || self.value(write.group, OVERWRITES, decode_entry_ids).ok().flatten().unwrap_or_default();
            let all = changed.entry(write.group).or_insert_with(stored);
            all.retain(|old| replacing.is_some_and(|new| old.index.get() < new.index));
            all.extend(replacing.map(|new| EntryId { index: RaftIndex(new.index), term: Term(new.term) }));
            all.drain(..all.len().saturating_sub(OVERWRITES_MAX));
            batch.put(region, OVERWRITES.to_vec(), encode_entry_ids(all))?;
        }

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
