//! The channel setting `retention.finished` removes a record once all work queues of its log are past it. But
//! a share group may have a *filter*, which skips records by a header. If every filter has skipped a record,
//! no worker has ever seen it. So a skipped record may be removed only if another queue has finished it. This
//! module checks that.
//!
//! 1. A queue remembers which filters it has applied to which offsets, in its [`FilterHistory`]. Retention
//!    keeps all records from the start of that history on. That history is replicated, so no state of this
//!    module needs to survive a failover.
//! 2. The queue's leader reads the log from there, up to the first record that any queue has not finished.
//! 3. The leader moves the start of the history forward, and so frees records for retention, until it meets
//!    an *unclaimed* record: its own queue has skipped the record, and no other queue (a [`Witness`]) has
//!    finished it.
//! 4. The leader reports that record to operators, and reads it again when the witnesses have changed, or
//!    after a minute.
//!
//! The witnesses are applied states in the same raft group, and a finished job stays finished. So a late
//! result is still true.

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
use crate::queues::pending_state::ClockReadings;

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
pub(in crate::queues) enum CheckOutcome {
    /// At a record that is unfinished, or cannot be read yet.
    Waits(Offset),
    /// After its last page.
    Continues(Offset),
    Unclaimed(Offset),
}

/// What the leader of one queue remembers of its checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// No check begins before this time. `Duration::MAX` while a check runs.
    next_at: Duration,
    /// The time and the witnesses of the last check.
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
    pub(super) fn begin_check(&mut self, handle: &NodeHandle, now: ClockReadings) {
        debug_assert!(self.state.is_stored(), "a check of skipped records relies only on applied decisions");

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

    pub(super) fn end_check(&mut self, result: Result<CheckOutcome, BrokerError>, now: ClockReadings) {
        debug_assert_eq!(self.checks.next_at, Duration::MAX, "only the running check has a result");

        let (end, pause, unclaimed) = match result {
            Ok(CheckOutcome::Waits(end)) => (end, TICK, None),
            Ok(CheckOutcome::Continues(end)) => (end, Duration::ZERO, None),
            Ok(CheckOutcome::Unclaimed(offset)) => (offset, TICK, Some(offset)),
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

    /// Searches `from..end` for the first unclaimed record. An aborted record is never unclaimed.
    async fn check(
        &self,
        mut from: Offset,
        end: Offset,
        own: &FilterHistory,
        witnesses: &[Witness],
    ) -> Result<CheckOutcome, BrokerError> {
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
                return Ok(CheckOutcome::Waits(end));
            }

            let page = self
                .shared
                .own()
                .read_page(self.key.log, Isolation::Committed, from, Access::Sequential)
                .await?;

            if let Some(record) = page.records.iter().map(|(record, _)| record).find(is_unclaimed) {
                return Ok(CheckOutcome::Unclaimed(record.offset));
            } else if page.next <= from {
                return Ok(CheckOutcome::Waits(from));
            }
            from = page.next;
        }
        Ok(CheckOutcome::Continues(from.min(end)))
    }
}
