//! Opens and closes the logs of a data group.
//!
//! Both are idempotent, and a closed log never opens again. A closed log leaves its end offset and
//! the names of its cursors ([`LogEnd`]). The catalogue passes them to the name's next generation,
//! whose log may be on another group.

use std::collections::BTreeMap;

use tidelog_engine::replica::{EntryId, LogConfig, LogState, ProducerTable};
use tidelog_wire::ids::{Chain, Generation, LeaderEpoch, LogId, TimestampMs};

use super::appends::leader_epoch;
use super::encoding::LOGS_PER_GROUP_MAX;
use super::{DataMachine, OpenedLog, count};
use crate::apply::data::cursors::{CURSORS_PER_GROUP_MAX, CURSORS_PER_LOG_MAX, Cursors};
use crate::apply::readers::{ArchivedFrom, Goal, Marks};
use crate::apply::{ApplyError, CONTINUING};
use crate::entry::items;
use crate::entry::{CURSORS_CONTINUED_MAX, ContinuedLog, Ends, LogEnd, OpenLog, RestoredLog};
use crate::outcome::{Outcome, Refusal};

impl DataMachine {
    /// Opens restored logs at the beginnings of their sources.
    pub(super) fn restore_logs(
        &mut self,
        version: u16,
        logs: Vec<RestoredLog>,
    ) -> Result<Outcome, ApplyError> {
        let begin = |RestoredLog { open, begin }| {
            (ContinuedLog { open, begin: LogEnd::at(begin.offset) }, begin.chain)
        };
        self.open_logs(version, &logs.into_iter().map(begin).collect::<Vec<_>>())
    }

    /// Opens logs, each with the chain at its beginning.
    pub(super) fn open_logs(
        &mut self,
        version: u16,
        logs: &[(ContinuedLog, Chain)],
    ) -> Result<Outcome, ApplyError> {
        // A generation may be so old that it counts as closed although it has open logs. Since
        // version 3, such a channel can get more partitions.
        let is_closed = |generation| {
            let last_epoch = self.closed.last_epoch(generation);
            last_epoch.is_some() && (version < CONTINUING || self.closed(generation).is_some())
        };
        let is_new = |open: &OpenLog| !self.is_open(open.log) && !is_closed(open.log.generation);
        let new: BTreeMap<LogId, &(ContinuedLog, Chain)> =
            logs.iter().filter(|(log, _)| is_new(&log.open)).map(|one| (one.0.open.log, one)).collect();
        let all = self.logs.len().saturating_add(new.len());
        if u32::try_from(all).is_ok_and(|all| all > LOGS_PER_GROUP_MAX) {
            return Ok(Outcome::Refused(Refusal::TooManyLogs { max: LOGS_PER_GROUP_MAX }));
        }
        for (log, (ContinuedLog { open, begin }, chain)) in new {
            let state = LogState { chain: *chain, ..LogState::beginning_at(begin.offset) };
            let config = LogConfig { segment_bytes: open.segment_bytes, epoch_base: open.epoch_base };
            let (writer, _) = self
                .engine
                .open_log(log, config, Some(&state))
                .map_err(|source| self.cannot(log, "open the log", source))?;
            let space = CURSORS_PER_GROUP_MAX.saturating_sub(self.cursors).min(CURSORS_PER_LOG_MAX);
            let names = begin.cursors.iter().take(items(space));
            let cursors = Cursors::of(names.map(|name| (name.clone(), begin.offset)).collect());
            let (archived_from, before_gap) = (ArchivedFrom::default(), ArchivedFrom::default());
            let marks = Marks { cursors, archived_from, before_gap, goal: Goal::default() };
            self.admit(log, writer, config, (ProducerTable::new(), TimestampMs(0)), marks);
        }
        Ok(Outcome::LogsOpened)
    }

    /// The leader epoch of the closing entry is the highest one that the closed logs can have,
    /// because terms never decrease along a raft log.
    pub(super) fn close_logs(&mut self, at: EntryId, version: u16, generations: &[Generation]) -> Outcome {
        for generation in generations {
            let logs: Vec<LogId> = self.logs_of(*generation).collect();
            let mut last_epoch = LeaderEpoch(0);
            let (mut ends, mut space) = (Ends::new(), CURSORS_CONTINUED_MAX);
            for log in logs {
                self.readers.remove(log);
                if let Some(opened) = self.logs.remove(&log) {
                    let end = opened.end(space);
                    space = space.saturating_sub(end.cursors.len());
                    ends.insert(log.partition, end);
                    self.cursors = self.cursors.saturating_sub(count(&opened.marks.cursors));
                    self.expiring.remove(&log);
                    let epoch = leader_epoch(opened.config, at).unwrap_or(LeaderEpoch(i32::MAX));
                    last_epoch = last_epoch.max(epoch);
                    self.leaving.insert(log);
                }
            }
            self.closed.close(*generation, last_epoch);
            // Without an entry, a log ended where it began: at offset 0.
            if version >= CONTINUING && ends.values().any(|end| *end != LogEnd::default()) {
                self.ends.insert(*generation, ends);
            }
        }
        Outcome::LogsClosed
    }
}

impl OpenedLog {
    /// The end of the log, with at most `cursors_max` cursors.
    fn end(&self, cursors_max: usize) -> LogEnd {
        let cursors = self.marks.cursors.all().into_keys().take(cursors_max).collect();
        LogEnd { offset: self.writer.state().end, cursors }
    }
}
