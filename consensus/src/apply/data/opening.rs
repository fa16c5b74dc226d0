//! Opens and closes the logs of a data group.
//!
//! Both are idempotent, and a closed log never opens again. A closed log leaves its end offset and
//! the names of its cursors ([`LogEnd`]). The catalogue passes them to the name's next generation,
//! whose log may be on another group.

use std::collections::BTreeMap;

use tidelog_engine::replica::{EntryId, LogConfig, LogState, ProducerTable};
use tidelog_wire::ids::{Generation, LeaderEpoch, LogId, TimestampMs};

use super::appends::leader_epoch;
use super::encoding::LOGS_PER_GROUP_MAX;
use super::marks::{CURSORS_PER_GROUP_MAX, CURSORS_PER_LOG_MAX, Marks};
use super::{DataMachine, OpenedLog};
use crate::apply::ApplyError;
use crate::entry::{CURSORS_CONTINUED_MAX, Ends, LogEnd, OpenLog, items};
use crate::outcome::{Outcome, Refusal};

impl DataMachine {
    pub(super) fn open_logs(&mut self, logs: &[OpenLog]) -> Result<Outcome, ApplyError> {
        // A generation with open logs is not closed, however old it is. So it can get more partitions.
        let is_new = |open: &&OpenLog| !self.is_open(open.log) && self.closed(open.log.generation).is_none();
        let new: BTreeMap<LogId, &OpenLog> =
            logs.iter().filter(is_new).map(|open| (open.log, open)).collect();
        let all = self.logs.len() + new.len();
        if u32::try_from(all).is_ok_and(|all| all > LOGS_PER_GROUP_MAX) {
            return Ok(Outcome::Refused(Refusal::TooManyLogs { max: LOGS_PER_GROUP_MAX }));
        }
        for (log, open) in new {
            let state = LogState { chain: open.chain, ..LogState::beginning_at(open.begin.offset) };
            let config = LogConfig { segment_bytes: open.segment_bytes, epoch_base: open.epoch_base };
            let (writer, _) = self
                .engine
                .open_log(log, config, Some(&state))
                .map_err(|source| self.cannot(log, "open the log", source))?;
            let space = items(CURSORS_PER_GROUP_MAX).saturating_sub(self.cursors);
            let names = open.begin.cursors.iter().take(space.min(items(CURSORS_PER_LOG_MAX)));
            let cursors = names.map(|name| (name.clone(), open.begin.offset)).collect();
            let marks = Marks { cursors, ..Marks::default() };
            self.admit(log, writer, (ProducerTable::new(), TimestampMs(0)), marks);
        }
        Ok(Outcome::LogsOpened)
    }

    /// The leader epoch of the closing entry is the highest one that the closed logs can have,
    /// because terms never decrease along a raft log.
    pub(super) fn close_logs(
        &mut self,
        at: EntryId,
        generations: &[Generation],
    ) -> Result<Outcome, ApplyError> {
        for generation in generations {
            let logs: Vec<LogId> = self.logs_of(*generation).collect();
            let mut last_epoch = LeaderEpoch(0);
            let (mut ends, mut space) = (Ends::new(), CURSORS_CONTINUED_MAX);
            for log in logs {
                self.readers.remove(log);
                if let Some(opened) = self.logs.remove(&log) {
                    let end = opened.end(space);
                    space -= end.cursors.len();
                    ends.insert(log.partition, end);
                    self.uncount_cursors(at, opened.marks.read(|marks| marks.cursors.len()))?;
                    self.expiring.remove(&log);
                    let epoch = leader_epoch(opened.writer.config(), at).unwrap_or(LeaderEpoch(i32::MAX));
                    last_epoch = last_epoch.max(epoch);
                    self.leaving.insert(log);
                }
            }
            self.closed.close(*generation, last_epoch);
            // Without an entry, a log ended where it began: at offset 0.
            if ends.values().any(|end| *end != LogEnd::default()) {
                self.ends.insert(*generation, ends);
            }
        }
        Ok(Outcome::LogsClosed)
    }
}

impl OpenedLog {
    /// The end of the log, with at most `cursors_max` cursors.
    fn end(&self, cursors_max: usize) -> LogEnd {
        let cursors = self.marks.read(|marks| marks.cursors.keys().take(cursors_max).cloned().collect());
        LogEnd { offset: self.writer.state().end, cursors }
    }
}
