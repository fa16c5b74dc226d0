//! Removes old records of a log: everywhere, or only from the nodes if the archive has them. Also sets up to
//! where it is compacted. Each replica does that by itself (`crate::runtime::replicas::compaction`).
//!
//! The engine knows one start, that of the records on the nodes. If the archive has older records, the log
//! start is below it. It is stored beside the log, and readers get the older records from the archive.
//!
//! A log has no gaps. So if the nodes remove records that are not archived, the log start rises, too. The
//! archive keeps its older records for a restore, until a trim or retention names an offset above them.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::ids::{LogId, Offset};

use super::{DataMachine, OpenedLog};
use crate::apply::ApplyError;
use crate::outcome::{Outcome, Refusal};

impl DataMachine {
    /// Raises the log start. All records below it are removed.
    pub(super) fn set_log_start(&mut self, log: LogId, start: Offset) -> Result<Outcome, ApplyError> {
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get(&log) else { return Ok(not_open) };
        let (first, local, end) = opened.extent();
        if start > end {
            return Ok(Outcome::Refused(Refusal::OffsetOutOfRange { log, asked: start, start: first, end }));
        }
        let before_gap = opened.marks.before_gap.get().filter(|_| start < first);
        opened.marks.before_gap.set(before_gap.map(|from| from.max(start)));
        if start <= first {
            return Ok(Outcome::LogStartSet { start: first });
        }
        if start < local {
            opened.marks.archived_from.set(Some(start));
            return Ok(Outcome::LogStartSet { start });
        }
        self.raise_both_starts(log, start)
    }

    /// Removes the records below `start` from the nodes, although some of them are not archived. The log start
    /// rises, and the archive keeps what it has.
    pub(super) fn skip_archive(&mut self, log: LogId, start: Offset) -> Result<Outcome, ApplyError> {
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get(&log) else { return Ok(not_open) };
        let (first, local, end) = opened.extent();
        if start > end {
            return Ok(Outcome::Refused(Refusal::OffsetOutOfRange { log, asked: start, start: local, end }));
        }
        if start <= local {
            return Ok(Outcome::LogStartSet { start: first });
        }
        opened.marks.before_gap.set(opened.marks.before_gap.get().or(Some(first)));
        self.raise_both_starts(log, start)
    }

    /// Removes the records below `start` from the nodes. The log start stays.
    pub(super) fn set_local_start(&mut self, log: LogId, start: Offset) -> Result<Outcome, ApplyError> {
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get(&log) else { return Ok(not_open) };
        let (first, local, end) = opened.extent();
        if start > end {
            return Ok(Outcome::Refused(Refusal::OffsetOutOfRange { log, asked: start, start: local, end }));
        }
        if start <= local {
            return Ok(Outcome::LogStartSet { start: local });
        }
        opened.marks.archived_from.set(Some(first));
        self.raise_start(log, start)?;
        Ok(Outcome::LogStartSet { start })
    }

    /// Raises the goal up to which the replicas compact a log.
    pub(super) fn compact(&self, log: LogId, goal: CompactionGoal) -> Outcome {
        let Some(opened) = self.logs.get(&log) else { return self.not_open(log) };
        let (start, _, end) = opened.extent();
        if goal.keys > end {
            return Outcome::Refused(Refusal::OffsetOutOfRange { log, asked: goal.keys, start, end });
        }
        Outcome::CompactionGoalSet(opened.marks.goal.raise(goal))
    }

    fn raise_both_starts(&mut self, log: LogId, start: Offset) -> Result<Outcome, ApplyError> {
        self.raise_start(log, start)?;
        if let Some(opened) = self.logs.get(&log) {
            opened.marks.archived_from.set(None);
        }
        Ok(Outcome::LogStartSet { start })
    }

    fn raise_start(&mut self, log: LogId, start: Offset) -> Result<(), ApplyError> {
        let (group, action) = (self.group, "set the log's start");
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(()) };
        let raised = opened.writer.set_log_start(start);
        raised.map_err(|source| ApplyError::CannotChange { group, log, action, source })
    }
}

impl OpenedLog {
    /// The log start, the start of the records on the nodes, and the end.
    fn extent(&self) -> (Offset, Offset, Offset) {
        let state = self.writer.state();
        (self.marks.archived_from.get().unwrap_or(state.start), state.start, state.end)
    }
}
