//! Applies the commands that change one open log ([`LogCommand`]), such as a trim or a new cursor.
//!
//! **Two starts.** The *archive*, which has copies of segments in an object store or a directory, may have
//! older records than the nodes, and clients can still read these records. So a log has two starts:
//! - The *local start* is the first record on the nodes. The engine knows only this start.
//! - The *log start* is the first record that clients can read. If it is below the local start, the log
//!   stores it separately, and readers get the records in between from the archive.
//!
//! Readers must find no gap between the archive and the nodes. So if the nodes remove records that are not
//! archived, the log start rises too. For example, the archive has the offsets 0 to 99, and the nodes remove
//! all offsets below 150. Then the log starts at 150. The archive keeps 0 to 99 for a restore, until a trim
//! or retention names an offset above them.
//!
//! Not here: compaction itself. A command only sets the offset up to which to compact, and each replica then
//! compacts by itself.

use tidelog_engine::log::LogError;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{LogId, Offset};

use super::command::LogCommand;
use super::expiry::Expiry;
use super::marks::{CURSORS_PER_GROUP_MAX, CURSORS_PER_LOG_MAX};
use crate::channels::check_name;
use crate::command::items;
use crate::machine::data::{DataMachine, OpenedLog};
use crate::machine::error::ApplyError;
use crate::outcome::{Outcome, Refusal};

impl DataMachine {
    pub(crate) fn apply_to_log(
        &mut self,
        at: EntryId,
        log: LogId,
        command: LogCommand,
    ) -> Result<Outcome, ApplyError> {
        let kept = self.producers.kept_per_log(self.logs.len());
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(self.not_open(log)) };
        if let Some(refusal) = opened.refuse_beyond_end(log, &command) {
            return Ok(Outcome::Refused(refusal));
        }
        if let (LogCommand::SetLogStart { .. }, Some(refusal)) = (&command, opened.refuse_if_mirrored(log)) {
            return Ok(refusal);
        }

        let group = self.group;
        let cannot = |action| move |source| ApplyError::CannotChange { group, log, action, source };
        let not_trimmed = cannot("set the log's start");
        let (first, local) = opened.starts();
        let outcome = match command {
            LogCommand::SetLogStart { start } => opened.set_log_start(start).map_err(not_trimmed)?,
            LogCommand::SetLocalStart { start } => opened.set_local_start(start).map_err(not_trimmed)?,
            LogCommand::SkipArchive { start } => opened.skip_archive(start).map_err(not_trimmed)?,
            LogCommand::Compact { goal } => {
                self.readers.note_goal(log);
                opened.raise_goal(goal)
            }
            LogCommand::EndSegment { base } => {
                opened.writer.end_segment(base).map_err(cannot("end a segment"))?;
                Outcome::SegmentEnded
            }
            LogCommand::UseKey { key, replaces } => {
                opened.use_key(key, replaces).map_err(cannot("end a segment"))?
            }
            LogCommand::SetSegmentBytes { bytes } => {
                opened.writer.set_segment_bytes(bytes);
                Outcome::Noted
            }
            LogCommand::ExpireProducers { before } => {
                let in_transactions = cfg!(debug_assertions).then(|| opened.producers_in_transactions());
                let is_open = |id| opened.writer.transactions(|known| known.open().contains_key(&id));
                self.producers.subtract(opened.producers.view().counts());
                if seeded!(ExpireOpenProducer) {
                    opened.producers.write().expire(before, |_| false);
                }

                opened.producers.write().expire(before, is_open);
                debug_assert_eq!(
                    Some(opened.producers_in_transactions()),
                    in_transactions,
                    "no producer expires during its transaction"
                );
                self.producers.add(opened.producers.view().counts());
                opened.expiry = Expiry::of(&opened.producers.view());
                self.expiring.remove(&log);
                Outcome::ProducersExpired
            }
            LogCommand::EvictProducers { below } => {
                let in_transactions = cfg!(debug_assertions).then(|| opened.producers_in_transactions());
                let is_open = |id| opened.writer.transactions(|known| known.open().contains_key(&id));
                self.producers.subtract(opened.producers.view().counts());
                opened.producers.write().evict(below, kept, is_open);
                debug_assert_eq!(
                    Some(opened.producers_in_transactions()),
                    in_transactions,
                    "no producer is evicted during its transaction"
                );
                self.producers.add(opened.producers.view().counts());
                self.watch_producers(log);
                Outcome::ProducersExpired
            }
            LogCommand::SetCursor { name, offset } => opened.set_cursor(log, name, offset, &mut self.cursors),
            LogCommand::DeleteCursor { name } => {
                assert!(!seeded!(PanicInApply, self.engine.identity().node), "a seeded bug");
                let existed = opened.marks.change(|marks| marks.cursors.remove(&name)).is_some()
                    && !seeded!(MiscountCursors, self.engine.identity().node);
                self.uncount_cursors(at, usize::from(existed))?;
                Outcome::CursorDeleted
            }
        };

        debug_assert!(
            self.logs.get(&log).map(OpenedLog::starts).is_some_and(|now| now.0 >= first && now.1 >= local),
            "neither start of a log ever falls"
        );
        Ok(outcome)
    }
}

impl OpenedLog {
    /// The log start, and the start of the records on the nodes.
    fn starts(&self) -> (Offset, Offset) {
        let local = self.writer.state().start;
        let first = self.marks.read(|marks| marks.archived_from).unwrap_or(local);
        debug_assert!(first <= local, "the archive has the older records: {first}, {local}");
        (first, local)
    }

    /// The number of known producers that have an open transaction in this log.
    fn producers_in_transactions(&self) -> usize {
        let open: Vec<_> = self.writer.transactions(|known| known.open().keys().copied().collect());
        let producers = self.producers.view();
        open.into_iter().filter(|id| producers.unowned.contains(*id) || producers.has_owner(*id)).count()
    }

    /// No command may name a position that the log has not reached.
    fn refuse_beyond_end(&self, log: LogId, command: &LogCommand) -> Option<Refusal> {
        let (first, local) = self.starts();
        let end = self.writer.state().end;
        let (asked, start) = match *command {
            LogCommand::SetLogStart { start } => (start, first),
            LogCommand::SetLocalStart { start } | LogCommand::SkipArchive { start } => (start, local),
            LogCommand::Compact { goal } => (goal.keys, first),
            LogCommand::SetCursor { offset, .. } => (offset, first),
            LogCommand::EndSegment { .. }
            | LogCommand::UseKey { .. }
            | LogCommand::SetSegmentBytes { .. }
            | LogCommand::ExpireProducers { .. }
            | LogCommand::EvictProducers { .. }
            | LogCommand::DeleteCursor { .. } => return None,
        };
        (asked > end).then_some(Refusal::OffsetOutOfRange { log, asked, start, end })
    }

    /// Raises the log start. All records below it are removed.
    pub(crate) fn set_log_start(&mut self, start: Offset) -> Result<Outcome, LogError> {
        let (first, local) = self.starts();
        self.marks.change(|marks| {
            marks.before_gap = marks.before_gap.filter(|_| start < first).map(|from| from.max(start));
        });
        if start <= first {
            return Ok(Outcome::LogStartSet { start: first });
        }
        if start < local {
            self.marks.change(|marks| marks.archived_from = Some(start));
            return Ok(Outcome::LogStartSet { start });
        }
        self.raise_both_starts(start)
    }

    /// Removes the records below `start` from the nodes, although some of them are not archived. The log start
    /// rises, and the archive keeps what it has.
    fn skip_archive(&mut self, start: Offset) -> Result<Outcome, LogError> {
        let (first, local) = self.starts();
        if start <= local {
            return Ok(Outcome::LogStartSet { start: first });
        }
        self.marks.change(|marks| marks.before_gap = marks.before_gap.or(Some(first)));
        self.raise_both_starts(start)
    }

    /// Removes the records below `start` from the nodes. The log start stays.
    fn set_local_start(&mut self, start: Offset) -> Result<Outcome, LogError> {
        let (first, local) = self.starts();
        if start <= local {
            return Ok(Outcome::LogStartSet { start: local });
        }
        self.marks.change(|marks| marks.archived_from = Some(first));
        self.writer.set_log_start(start)?;
        Ok(Outcome::LogStartSet { start })
    }

    fn raise_both_starts(&mut self, start: Offset) -> Result<Outcome, LogError> {
        self.writer.set_log_start(start)?;
        self.marks.change(|marks| marks.archived_from = None);
        Ok(Outcome::LogStartSet { start })
    }

    fn raise_goal(&self, goal: CompactionGoal) -> Outcome {
        self.marks.change(|marks| {
            let keys = marks.goal.keys.max(goal.keys);
            let tombstones = marks.goal.tombstones.max(goal.tombstones).min(keys);
            marks.goal = CompactionGoal { keys, tombstones };
            Outcome::CompactionGoalSet(marks.goal)
        })
    }

    /// `in_group` counts the cursors of all logs.
    fn set_cursor(&self, log: LogId, name: String, offset: Offset, in_group: &mut usize) -> Outcome {
        if let Err(reason) = check_name(&name) {
            return Outcome::Refused(Refusal::InvalidName { reason });
        }
        self.marks.change(|marks| {
            if !marks.cursors.contains_key(&name) {
                let max = CURSORS_PER_LOG_MAX;
                if marks.cursors.len() >= items(max) || *in_group >= items(CURSORS_PER_GROUP_MAX) {
                    return Outcome::Refused(Refusal::TooManyCursors { log, max });
                }
                *in_group += 1;
            }
            marks.cursors.insert(name, offset);
            Outcome::CursorSet { offset }
        })
    }
}
