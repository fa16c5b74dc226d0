//! An operator can change `segment.bytes` of a channel. This task passes the new size on to each log that
//! this node leads.
//!
//! The task proposes the size to the raft group of the log, so every replica changes the size between the
//! same two appends.
//!
//! After a change of channels, settings or leaders, the task checks all logs until none differs. From then on
//! a pass checks only a few logs, in turn. That is enough for the rare cases that remain, such as a late
//! proposal.

use std::sync::Arc;

use tidelog_state::logs::LogCommand;

use super::scheduler::{LedLog, PROPOSALS_MAX, Scheduler, SelectedLogs, Selection, Task};

/// Number of logs that a pass checks if all had their sizes before.
const IN_TURN: usize = 64;

/// The task and its memory.
pub(super) struct SegmentSizes {
    scheduler: Scheduler,
    wanted: Selection<u64>,
    checks: Checks,
}

/// Which logs the next pass checks.
enum Checks {
    All,
    /// No log of this list has differed. The next check begins at this place in it.
    InTurn(SelectedLogs<u64>, usize),
}

impl Checks {
    /// Returns the next logs of `wanted` whose size `differs`.
    fn differing(
        &mut self,
        wanted: SelectedLogs<u64>,
        differs: impl Fn(&(LedLog, u64)) -> bool,
    ) -> Vec<(LedLog, u64)> {
        let (from, count) = match self {
            Self::InTurn(known, from) if Arc::ptr_eq(known, &wanted) => (*from, IN_TURN),
            Self::InTurn(..) | Self::All => (0, wanted.len()),
        };
        let checked = wanted.iter().skip(from).take(count).copied();
        let found: Vec<_> = checked.filter(differs).take(PROPOSALS_MAX).collect();
        let next = Some(from.saturating_add(count)).filter(|next| *next < wanted.len()).unwrap_or(0);
        *self = if found.is_empty() { Self::InTurn(wanted, next) } else { Self::All };
        found
    }
}

impl SegmentSizes {
    pub(super) const fn new(scheduler: Scheduler) -> Self {
        Self { scheduler, wanted: Selection::new(), checks: Checks::All }
    }
}

impl Task for SegmentSizes {
    async fn run_pass(&mut self) {
        let Self { scheduler, wanted, checks } = self;
        let sizes =
            wanted.of(&scheduler.led_logs(), |catalogue, channel| Some(catalogue.segment_bytes(channel)));
        let differs = |(led, bytes): &(LedLog, u64)| {
            scheduler.node.reader(led.log).is_some_and(|reader| reader.segment_bytes() != *bytes)
        };
        let mut proposed = Vec::new();
        for (led, bytes) in checks.differing(sizes, differs) {
            proposed.push(scheduler.propose(led.group, led.log, LogCommand::SetSegmentBytes { bytes }));
        }

        for outcome in proposed {
            outcome.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tidelog_wire::ids::{Generation, GroupId, LogId, Partition, Term};

    use super::*;

    #[test]
    fn a_pass_checks_all_logs_only_after_a_change_or_a_difference() {
        let log = |partition| LogId { generation: Generation(1), partition: Partition(partition) };
        let list = || -> SelectedLogs<u64> {
            (0..100)
                .map(|partition| (LedLog { group: GroupId(1), term: Term(1), log: log(partition) }, 1))
                .collect()
        };
        let wanted = list();
        let mut checks = Checks::All;
        let mut pass = |wanted: &SelectedLogs<u64>, wrong: Option<u32>| {
            let checked = Cell::new(0);
            let found = checks.differing(Arc::clone(wanted), |(led, _)| {
                checked.set(checked.get() + 1);
                Some(led.log) == wrong.map(log)
            });
            (checked.get(), found.len())
        };

        assert_eq!(pass(&wanted, None), (100, 0));
        assert_eq!(pass(&wanted, Some(99)), (IN_TURN, 0));
        assert_eq!(pass(&wanted, Some(99)), (100 - IN_TURN, 1), "each log gets its turn");
        assert_eq!(pass(&wanted, None), (100, 0), "the proposal may have got lost");
        assert_eq!(pass(&wanted, None), (IN_TURN, 0));
        assert_eq!(pass(&list(), Some(0)), (100, 1), "other settings");
    }
}
