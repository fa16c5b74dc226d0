//! Decides which skipped records `retention.finished` may remove: those that another queue has finished.
//!
//! 1. A queue holds its log from the start of its [`FilterHistory`] on. That is replicated, so nothing here must survive.
//! 2. Its leader reads the log from there, up to the first record that any queue has not finished.
//! 3. It releases records until it meets an *unclaimed* one: it has skipped that record, and no [`Witness`] has finished it.
//! 4. It reports that record, and reads it again when the witnesses have changed.
//!
//! The witnesses are applied states in the same raft group, and a finished job stays a fact. So a late result is still true.

use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_messages::protocol::Isolation;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{FilterHistory, QueueKey};
use tidelog_wire::ids::Offset;
use tidelog_wire::records::EncodedRecord;

use super::{QueueLeader, TICK, Task};
use crate::error::BrokerError;
use crate::queues::jobs::Job;
use crate::queues::pages::Access;
use crate::queues::pending_state::Now;

/// Most pages of one check. Then other queues get their turn.
const PAGES_MAX: usize = 64;
/// An unclaimed record is read again after this time, because compaction may have removed it.
const RECHECK: Duration = Duration::from_secs(60);

/// Another queue of the log, which has no unfinished record among the checked ones.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Witness {
    /// It has not seen the earlier records.
    from: Offset,
    filters: FilterHistory,
}

/// Where a check has ended, and why. No earlier record is unclaimed.
#[derive(Clone, Copy, Debug)]
pub(in crate::queues) enum Checked {
    /// At a record that is unfinished, or cannot be read yet.
    Waits(Offset),
    /// After its last page.
    Continues(Offset),
    Unclaimed(Offset),
}

/// What the leader of one queue remembers of its checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// None begins earlier. `Duration::MAX` while one runs.
    next_at: Duration,
    /// The time and the witnesses of the last one.
    last: (Duration, Vec<Witness>),
    pub(super) unclaimed: Option<Offset>,
    pub(super) error: Option<String>,
}

/// Whether `retention.finished` waits for the checks of a channel. It removes nothing from a dead-letter channel anyway.
pub(in crate::queues) fn needs_checks(catalogue: &Catalogue, channel: &Channel) -> bool {
    let settings = catalogue.settings(channel);
    settings.removes_finished()
        && settings.deletes()
        && catalogue.share_groups().with_target(&channel.name).next().is_none()
}

impl QueueLeader {
    /// Call it while the pending state equals the stored queue.
    pub(super) fn begin_check(&mut self, handle: &NodeHandle, now: Now) {
        let checks = &mut self.checks;
        let own = &self.state.queue.filters;
        if now.clock < checks.next_at {
            return;
        }

        checks.next_at = now.clock.saturating_add(TICK);
        let found = own.start().and_then(|from| Some((from, self.task.witnesses(handle)?)));
        let Some((from, (end, witnesses))) = found.filter(|(from, (end, _))| from < end) else {
            checks.unclaimed = None;
            checks.error = None;
            return;
        };
        let is_known = checks.unclaimed == Some(from) && checks.last.1 == witnesses;

        if is_known && now.clock < checks.last.0.saturating_add(RECHECK) {
            return;
        }

        checks.next_at = Duration::MAX;
        checks.last = (now.clock, witnesses.clone());
        let task = self.task.clone();
        let number = self.number;
        let own = own.clone();
        self.spawn(
            async move { Job::Checked(number, Box::pin(task.check(from, end, &own, &witnesses)).await) },
        );
    }

    pub(super) fn end_check(&mut self, result: Result<Checked, BrokerError>, now: Now) {
        let (end, pause, unclaimed) = match result {
            Ok(Checked::Waits(end)) => (end, TICK, None),
            Ok(Checked::Continues(end)) => (end, Duration::ZERO, None),
            Ok(Checked::Unclaimed(offset)) => (offset, TICK, Some(offset)),
            Err(_) => (Offset::ZERO, TICK, None),
        };

        self.state.queue.release_skipped(end);
        self.checks.next_at = now.clock.saturating_add(pause);
        self.checks.unclaimed = unclaimed;
        self.checks.error = result.err().map(|error| format!("cannot read skipped records: {error}"));
    }
}

impl Task {
    /// The first offset that a queue of the log has not finished, and the other queues. `None` if no check is needed, or if a
    /// queue has not begun.
    fn witnesses(&self, handle: &NodeHandle) -> Option<(Offset, Vec<Witness>)> {
        let catalogue = handle.catalogue();
        let log = self.key.log;
        let channel = catalogue.channel_of(log.generation).filter(|found| needs_checks(&catalogue, found))?;
        handle.readers().read_queues(self.group, log, |queues| {
            let mut end = queues.all().get(&self.key)?.start();
            let mut witnesses = Vec::new();
            for queue in catalogue.share_groups().of_channel(&channel.name).filter(|id| *id != self.key.queue)
            {
                let other = queues.all().get(&QueueKey { log, queue })?;
                end = end.min(other.start());
                witnesses.push(Witness { from: other.progress.unseen.1, filters: other.filters.clone() });
            }
            Some((end, witnesses))
        })?
    }

    /// Searches `from..end` for the first unclaimed record. An aborted record is none.
    async fn check(
        &self,
        mut from: Offset,
        end: Offset,
        own: &FilterHistory,
        witnesses: &[Witness],
    ) -> Result<Checked, BrokerError> {
        // What a witness has seen and does not hold needs no read.
        let released = witnesses.iter().filter(|one| one.from <= from);
        from = released.map(|one| one.filters.start().unwrap_or(end)).fold(from, Offset::max);

        let is_unclaimed = |record: &&EncodedRecord| {
            let has_missed = |one: &Witness| record.offset < one.from || one.filters.has_skipped(record);
            record.offset < end && own.has_skipped(record) && witnesses.iter().all(has_missed)
        };
        let _turn = self.turn_to_scan(Some(from)).await;

        for _ in 0..PAGES_MAX {
            if from >= end || seeded!(ReleaseUnclaimed) {
                return Ok(Checked::Waits(end));
            }

            let page = self
                .shared
                .own()
                .read_page(self.key.log, Isolation::Committed, from, Access::Sequential)
                .await?;

            if let Some(record) = page.records.iter().map(|(record, _)| record).find(is_unclaimed) {
                return Ok(Checked::Unclaimed(record.offset));
            } else if page.next <= from {
                return Ok(Checked::Waits(from));
            }
            from = page.next;
        }
        Ok(Checked::Continues(from.min(end)))
    }
}
