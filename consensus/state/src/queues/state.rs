//! The work queues of a raft group's logs, and the limits that they share. A *queue* stores which records of
//! one log the workers of one share group have finished.
//!
//! All replicas must have the same queues, and the queues must fit into memory and into a checkpoint. The
//! leader decides every change. Apply reads no record, setting or clock. It checks only that the change was
//! decided for the current state, and that it keeps the limits.
//!
//! Each queue counts for a *tenant*: the client that has subscribed, or the share group itself if an
//! administrator has. One tenant must not take all space. So a leader lets a tenant use half of what the
//! other tenants leave. The queues of a tenant decide at the same time, so together they could take more.
//! Apply therefore refuses growth beyond three quarters of what the others leave. A restore from a backup may
//! use all space, because it may restore the largest tenant last.
//!
//! Not here: the decisions (`tidelog-broker`), and which queues should exist (`super::share_groups`).

use std::collections::BTreeMap;

use tidelog_engine::seeded;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{LogId, Offset, ProducerId, QueueId, RaftIndex, TimestampMs};

use super::command::{QueueChange, QueueCommand, QueueKey, QueueOpening};
use super::filters::{Filter, FilterHistory};
use super::queue::{EMPTY_WEIGHT, Queue, Weight};
use super::refusal::QueueRefusal;
use crate::command::Owner;
use crate::outcome::Outcome;
use crate::shared::SharedState;

/// The limit for each part of the [`Weight`] of a raft group. A unit needs about 100 bytes of memory and 35 in a checkpoint.
pub const QUEUE_WEIGHT_MAX: usize = 1 << 20;
/// No subscription opens more queues in one raft group. Those of later logs may be as many again. So half of the weight
/// remains for records.
const OPENED_MAX: usize = QUEUE_WEIGHT_MAX / EMPTY_WEIGHT / 4;

/// All queues of one raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    all: BTreeMap<QueueKey, Queue>,
    /// Derived from `all`.
    weight: Weight,
    /// The same for each tenant with a queue.
    tenants: BTreeMap<Owner, Weight>,
}

impl QueueKey {
    /// A queue that belongs to no share group. It only remembers which records of `log` the deleted and the
    /// reset queues had skipped. It keeps none of them from retention itself. A later queue either reads such
    /// a record, or begins behind it and then keeps it.
    #[must_use]
    pub const fn of_forgotten(log: LogId) -> Self {
        Self { log, queue: QueueId(u64::MAX) }
    }
}

impl Queues {
    fn of(all: BTreeMap<QueueKey, Queue>) -> Self {
        let mut queues = Self::default();
        all.into_iter().for_each(|(key, queue)| queues.put(key, Some(queue)));
        queues
    }

    /// The queues.
    #[must_use]
    pub const fn all(&self) -> &BTreeMap<QueueKey, Queue> {
        &self.all
    }

    /// The queues of one log, also those whose subscriptions were just deleted, without [`QueueKey::of_forgotten`].
    pub fn of_log(&self, log: LogId) -> impl Iterator<Item = (&QueueKey, &Queue)> {
        self.all.range(QueueKey { log, queue: QueueId::ZERO }..QueueKey::of_forgotten(log))
    }

    /// The sum of their weights.
    #[must_use]
    pub const fn weight(&self) -> Weight {
        self.weight
    }

    /// The part of a tenant in that sum.
    #[must_use]
    pub fn weight_of(&self, tenant: Owner) -> Weight {
        self.tenants.get(&tenant).copied().unwrap_or_default()
    }

    /// Applies the command of the entry `at`. `end_of` returns the end of a log, if that is open.
    pub(crate) fn apply(
        &mut self,
        at: RaftIndex,
        command: QueueCommand,
        end_of: impl Fn(LogId) -> Option<Offset>,
    ) -> Outcome {
        let applied = match command {
            QueueCommand::Open { queue, starts, replaces, time, filter } => {
                // A log that is not open gets no queue. One that opens later begins at its first record.
                let within = |(log, opening): (LogId, QueueOpening)| {
                    let end = opening.unseen.end.min(end_of(log)?);
                    Some((log, QueueOpening { unseen: opening.unseen.start.min(end)..end, ..opening }))
                };
                let starts = starts.into_iter().filter_map(within).collect();
                self.open(at, time, queue, starts, replaces, filter.as_ref())
            }
            QueueCommand::Change { key, change } => self.change(at, key, *change, end_of(key.log)),
            QueueCommand::Restore { key, change } => self.restore(at, key, *change, end_of(key.log)),
            QueueCommand::Delete { keys } => {
                keys.into_iter().for_each(|key| self.delete(at, key));
                Ok(())
            }
        };
        self.assert_consistent();
        applied.map_or_else(Outcome::from, |()| Outcome::QueuesChanged { revision: at })
    }

    fn open(
        &mut self,
        at: RaftIndex,
        time: TimestampMs,
        queue: QueueId,
        starts: BTreeMap<LogId, QueueOpening>,
        replaces: bool,
        filter: Option<&Filter>,
    ) -> Result<(), QueueRefusal> {
        let existing = || starts.keys().filter_map(|&log| self.all.get(&QueueKey { log, queue }));
        if replaces && existing().any(|known| known.counts().locked + known.counts().dead > 0) {
            return Err(QueueRefusal::InUse);
        }

        let new = starts.len() - existing().count();
        if new > 0
            && (self.all.len() + new > OPENED_MAX
                || self.weight.unfinished + new * EMPTY_WEIGHT > QUEUE_WEIGHT_MAX)
        {
            return Err(QueueRefusal::Full);
        }

        for (log, QueueOpening { unseen, goal_sum }) in starts {
            let key = QueueKey { log, queue };
            if !replaces && self.all.contains_key(&key) {
                continue;
            }

            let mut new = Queue::at(unseen.end, time);
            new.revision = at;
            new.progress.is_used = replaces;
            new.progress.unseen = (unseen.start, unseen.end);
            new.progress.goal_sum = goal_sum;

            let reached = self.all.get(&key).map_or(Offset::ZERO, |old| old.progress.next);
            let finished = self.all.get(&key).map_or(Offset::ZERO, Queue::start);
            if let Some(old) = self.take(key) {
                if unseen.end < reached {
                    self.remember_skipped(log, &old);
                }
                // A reset that leaves no record out still shows which ones the queue has finished.
                if unseen.end <= old.start() {
                    let first = old.progress.unseen.1.min(unseen.end);
                    new.progress.unseen = (first, first);
                }

                new.filters = old.filters;
                // The queue delivers the records of later dead letters again.
                new.dead_letters = old.dead_letters;
                new.progress.tenant = old.progress.tenant;
                new.truncate(unseen.end);
            }

            if replaces {
                let jumped_over = FilterHistory { applied: [(reached, filter.cloned())].into() };
                let fits = new.hold_skipped(&jumped_over, unseen.end);
                debug_assert!(fits, "a queue without delayed records has space in its history");
            }
            if let Some(mut forgotten) = self.all.get(&QueueKey::of_forgotten(log)).cloned() {
                forgotten.release_skipped(finished);
                let fits = new.hold_skipped(&forgotten.filters, forgotten.progress.next);
                debug_assert!(fits, "a queue without delayed records has space in its history");
            }
            self.put(key, Some(new));
        }
        Ok(())
    }

    /// Adds what `old` has skipped to [`QueueKey::of_forgotten`].
    fn remember_skipped(&mut self, log: LogId, old: &Queue) {
        if old.filters.start().is_none() {
            return;
        }

        let key = QueueKey::of_forgotten(log);
        let earlier = self.take(key);
        let end = earlier.as_ref().map_or(Offset::ZERO, |queue| queue.progress.next).max(old.progress.next);
        let mut all = Queue::at(end, TimestampMs::ZERO);
        for queue in earlier.iter().chain([old]) {
            let fits = all.hold_skipped(&queue.filters, queue.progress.next);
            debug_assert!(fits, "a queue without delayed records has space in its history");
        }
        self.put(key, Some(all));
    }

    /// Deletes a queue. Its skipped records must stay in the log. So the queue with the highest first offset
    /// keeps those before that offset. All queues read the later records themselves.
    fn delete(&mut self, at: RaftIndex, key: QueueKey) {
        let Some(old) = self.take(key) else { return };
        self.remember_skipped(key.log, &old);
        let Some(forgotten) = self.all.get(&QueueKey::of_forgotten(key.log)).cloned() else { return };
        let Some(first) = forgotten.filters.start() else { return };
        let last = self.of_log(key.log).map(|(key, queue)| (queue.progress.unseen.1, *key)).max();
        let Some((_, heir_key)) = last.filter(|(start, _)| first < *start) else { return };
        let Some(mut heir) = self.take(heir_key) else { return };

        if heir.hold_skipped(&forgotten.filters, forgotten.progress.next) {
            // Neither a decision for its earlier state nor a restore may undo that.
            heir.revision = at;
            heir.progress.is_used = true;
        } else {
            // It holds them until the deletion is repeated.
            self.put(key, Some(forgotten));
        }
        self.put(heir_key, Some(heir));
    }

    fn change(
        &mut self,
        at: RaftIndex,
        key: QueueKey,
        change: QueueChange,
        end: Option<Offset>,
    ) -> Result<(), QueueRefusal> {
        let known = self.all.get(&key);
        let new = Queue::at(Offset::ZERO, TimestampMs::ZERO);
        let is_current = known.unwrap_or(&new).revision == change.revision || seeded!(IgnoreRevision);
        let end = end.filter(|_| is_current).ok_or(QueueRefusal::Stale)?;
        let after = known.unwrap_or(&new).weight_after(&change, end).ok_or(QueueRefusal::Invalid)?;
        self.admit(known, change.progress.tenant, after, |left| left / 4 * 3)?;

        let mut queue = self.take(key).unwrap_or(new);
        debug_assert_eq!(
            queue.revision, change.revision,
            "a change applies to the state that it was decided for"
        );
        queue.change(at, change);
        debug_assert_eq!(queue.weight(), after, "the limits were checked for the weight that the queue gets");
        self.put(key, Some(queue));
        Ok(())
    }

    fn restore(
        &mut self,
        at: RaftIndex,
        key: QueueKey,
        change: QueueChange,
        end: Option<Offset>,
    ) -> Result<(), QueueRefusal> {
        let known = self.all.get(&key);
        let mut queue = Queue::at(Offset::ZERO, TimestampMs::ZERO);
        if known.is_some_and(|known| known.progress.is_used) {
            return Err(QueueRefusal::InUse);
        }

        let after =
            queue.weight_after(&change, end.ok_or(QueueRefusal::Stale)?).ok_or(QueueRefusal::Invalid)?;
        self.admit(known, change.progress.tenant, after, |left| left)?;
        queue.change(at, change);
        debug_assert_eq!(queue.weight(), after, "the limits were checked for the weight that the queue gets");
        self.put(key, Some(queue));
        Ok(())
    }

    /// Checks that a queue, which is `known` if it is stored, may have this tenant and weight. The tenant gets its `share` of
    /// what the others leave.
    fn admit(
        &self,
        known: Option<&Queue>,
        tenant: Owner,
        after: Weight,
        share: fn(usize) -> usize,
    ) -> Result<(), QueueRefusal> {
        let before = known.map_or_else(Weight::default, Queue::weight);
        let counted = if known.is_some_and(|known| known.progress.tenant == tenant) {
            before
        } else {
            Weight::default()
        };
        let own = self.weight_of(tenant) - counted + after;
        let others = self.weight - before + after - own;
        let fits = |part: fn(Weight) -> usize| {
            part(after) <= part(before) || part(own) <= share(QUEUE_WEIGHT_MAX.saturating_sub(part(others)))
        };
        let has_place = known.is_some() || self.all.len() < 2 * OPENED_MAX;
        let is_admitted = has_place && fits(|weight| weight.unfinished) && fits(|weight| weight.dead_letters);
        if is_admitted { Ok(()) } else { Err(QueueRefusal::Full) }
    }

    /// Adds up the weights again, in builds with debug assertions and with few queues.
    fn assert_consistent(&self) {
        if self.all.len() <= 64 {
            debug_assert_eq!(
                self.all.values().fold(Weight::default(), |sum, queue| sum + queue.weight()),
                self.weight,
                "each queue is counted once"
            );
            debug_assert_eq!(
                self.tenants.values().fold(Weight::default(), |sum, weight| sum + *weight),
                self.weight,
                "each queue counts for one tenant"
            );
        }
    }

    fn take(&mut self, key: QueueKey) -> Option<Queue> {
        let queue = self.all.remove(&key)?;
        let tenant = queue.progress.tenant;
        let weight = queue.weight();
        let left = self.tenants.remove(&tenant).unwrap_or_default() - weight;
        self.tenants.extend((left != Weight::default()).then_some((tenant, left)));
        self.weight = self.weight - weight;
        Some(queue)
    }

    fn put(&mut self, key: QueueKey, queue: Option<Queue>) {
        self.take(key);
        let Some(queue) = queue else { return };
        let tenant = queue.progress.tenant;
        let weight = queue.weight();
        self.tenants.insert(tenant, self.weight_of(tenant) + weight);
        self.weight = self.weight + weight;
        self.all.insert(key, queue);
    }

    /// Removes the queues of all logs for which `kept` is false.
    pub(crate) fn retain(&mut self, kept: impl Fn(LogId) -> bool) {
        self.all.retain(|key, _| kept(key.log));
        *self = Self::of(std::mem::take(&mut self.all));
    }

    /// Continues after an unsafe recovery, which may have lost entries and the ends of logs.
    ///
    /// A lost entry may have used the next sequence numbers for dead letters, and the target would take other letters for
    /// their repetition. So the next batch gets a new producer. It may repeat letters, but hides none.
    pub(crate) fn continue_after_loss(&mut self, end_of: impl Fn(LogId) -> Option<Offset>) {
        for (key, queue) in &mut self.all {
            queue.truncate(end_of(key.log).unwrap_or(queue.progress.next));
            if let Some(outbox) = &mut queue.outbox {
                outbox.producer = ProducerId::ZERO;
                outbox.offsets = Vec::new();
            }
        }
        self.retain(|_| true);
    }
}

impl Field for Queues {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.all, QUEUE_WEIGHT_MAX / EMPTY_WEIGHT);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.map(field, QUEUE_WEIGHT_MAX / EMPTY_WEIGHT).map(Self::of)
    }
}

/// The queues of one raft group.
pub type SharedQueues = SharedState<Queues>;

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
    use crate::checkpoint::data::DataState;
    use crate::queues::command::{
        DeadLetter, Failure, Holder, Outbox, Progress, RecordState, UnfinishedRecord,
    };

    const KEY: QueueKey =
        QueueKey { log: LogId { generation: Generation(4), partition: Partition(1) }, queue: QueueId(6) };
    const TIME: TimestampMs = TimestampMs(1_000);
    const LOCKED: RecordState = RecordState::Locked(Holder::Session(77));

    /// Applies a command as the entry `index`, in a log that ends at offset 100,000.
    fn apply(queues: &mut Queues, index: u64, command: QueueCommand) -> Outcome {
        queues.apply(RaftIndex(index), command, |_| Some(Offset(100_000)))
    }

    fn at(start: u64) -> QueueOpening {
        QueueOpening { unseen: Offset(start)..Offset(start), goal_sum: 0 }
    }

    fn open(start: u64, replaces: bool) -> QueueCommand {
        QueueCommand::Open {
            queue: KEY.queue,
            starts: vec![(KEY.log, at(start))],
            replaces,
            time: TIME,
            filter: None,
        }
    }

    /// Gives the records below `next`, from `from` on, this state.
    fn change(revision: u64, from: u64, next: u64, state: Option<RecordState>) -> QueueCommand {
        let record = state.map(|state| UnfinishedRecord {
            state,
            deliveries: 1,
            failures: 0,
            is_suspect: false,
            batch_max: None,
            copy: None,
        });

        let progress = Progress::at(Offset(next), TIME);
        let records = vec![(Offset(from)..Offset(next), record)];
        let nothing = Queue::at(Offset::ZERO, TIME).into_change();
        let change = QueueChange { revision: RaftIndex(revision), progress, records, ..nothing };
        QueueCommand::Change { key: KEY, change: Box::new(change) }
    }

    #[test]
    fn a_change_for_another_state_or_beyond_a_limit_changes_nothing() {
        let mut queues = Queues::default();
        apply(&mut queues, 1, open(10, false));
        apply(&mut queues, 2, change(1, 10, 12, Some(LOCKED)));

        let before = queues.clone();
        let refused = [
            (change(1, 10, 12, None), QueueRefusal::Stale),
            (change(0, 0, 12, None), QueueRefusal::Stale),
            (change(2, 10, 11, None), QueueRefusal::Invalid),
            (change(2, 100_000, 100_001, Some(LOCKED)), QueueRefusal::Invalid),
            (change(2, 12, 12 + 65_535, Some(LOCKED)), QueueRefusal::Invalid),
            (open(0, true), QueueRefusal::InUse),
        ];

        for (command, refusal) in refused {
            assert_eq!(apply(&mut queues, 3, command), refusal.into());
            assert_eq!(queues, before);
        }

        apply(&mut queues, 3, open(50, false));
        assert_eq!(queues, before, "a repeated opening moves no queue");
        apply(&mut queues, 4, change(2, 10, 12, None));
        assert_eq!((queues.all[&KEY].start(), queues.weight().unfinished), (Offset(12), EMPTY_WEIGHT));
    }

    /// Regression: a hundred subscriptions to a wide channel left no space for any record of any queue.
    #[test]
    fn empty_queues_leave_space_for_records() {
        let mut queues = Queues::default();
        let starts: Vec<_> =
            (0..4096).map(|number| (LogId { partition: Partition(number), ..KEY.log }, at(0))).collect();
        let open = |queue| QueueCommand::Open {
            queue: QueueId(queue),
            starts: starts.clone(),
            replaces: false,
            time: TIME,
            filter: None,
        };
        assert!((0..100).any(|queue| apply(&mut queues, 1, open(queue)) == QueueRefusal::Full.into()));
        assert_eq!(queues.weight().unfinished, QUEUE_WEIGHT_MAX / 4);
    }

    /// The leader stops a tenant earlier, but its queues may grow at the same time.
    #[test]
    fn a_tenant_cannot_fill_the_raft_group() {
        let mut queues = Queues::default();
        let mut fill = |number, tenant| {
            let QueueCommand::Change { mut change, .. } = change(0, 0, 60_000, Some(LOCKED)) else {
                panic!()
            };
            change.progress.tenant = Owner(tenant);
            let key = QueueKey { queue: QueueId(number), ..KEY };
            apply(&mut queues, 1, QueueCommand::Change { key, change }) != QueueRefusal::Full.into()
        };
        assert_eq!((0..20).filter(|number| fill(*number, 1)).count(), 13);
        assert!(fill(20, 2));
    }

    /// A tenant keeps what it has while the others grow. So a source may have more of it than a change could add.
    #[test]
    fn a_restore_may_fill_the_raft_group() {
        let mut queues = Queues::default();
        let mut restore = |number| {
            let QueueCommand::Change { change, .. } = change(0, 0, 60_000, Some(LOCKED)) else { panic!() };
            let key = QueueKey { queue: QueueId(number), ..KEY };
            apply(&mut queues, 1, QueueCommand::Restore { key, change }) != QueueRefusal::Full.into()
        };
        assert_eq!((0..20).filter(|number| restore(*number)).count(), 17);
    }

    #[test]
    fn a_reset_keeps_the_dead_letters_that_it_does_not_deliver_again() {
        let dead = DeadLetter { deliveries: 1, failure: Failure::Rejected, letter: None, has_copy: false };
        let mut queue = Queue::at(Offset(20), TIME);
        queue.dead_letters = [(Offset(3), dead), (Offset(10), dead)].into();
        let mut queues = Queues::of([(KEY, queue)].into());
        apply(&mut queues, 1, open(10, true));
        assert!(queues.all[&KEY].dead_letters.keys().eq([&Offset(3)]) && queues.all[&KEY].is_balanced());
    }

    /// Regression: a deletion or a reset forgot skipped records that no other queue had passed yet. `retention.finished`
    /// removed them once a queue began behind them, or was reset there.
    #[test]
    fn a_queue_that_leaves_out_a_record_holds_it_if_a_deleted_queue_had_skipped_it() {
        let other = QueueKey { queue: QueueId(7), ..KEY };
        let open_other = |start, replaces| QueueCommand::Open {
            queue: other.queue,
            starts: vec![(KEY.log, at(start))],
            replaces,
            time: TIME,
            filter: None,
        };

        let delete = || QueueCommand::Delete { keys: vec![KEY] };
        for (commands, held) in [
            (vec![delete(), open_other(20, false)], Some(Offset(5))),
            (vec![open_other(0, false), delete(), open_other(20, true)], Some(Offset(5))),
            (vec![open_other(20, false), open(0, true), delete()], Some(Offset(5))),
            (vec![delete(), open_other(5, false)], None),
        ] {
            let mut queue = Queue::at(Offset(10), TIME);
            queue.filters.applied.insert(Offset(5), Filter::parse("type=a"));
            let mut queues = Queues::of([(KEY, queue)].into());
            for (index, command) in (1..).zip(commands) {
                apply(&mut queues, index, command);
                queues =
                    DataState::decode(&DataState { queues, ..DataState::default() }.encode()).unwrap().queues;
            }

            let holds: Vec<_> =
                queues.of_log(KEY.log).map(|(key, queue)| (*key, queue.filters.start())).collect();
            assert_eq!(holds, [(other, held)]);
        }
    }

    fn with_dead_records() -> Queues {
        let mut queues = Queues::default();
        apply(&mut queues, 2, change(0, 10, 12, Some(RecordState::Dead(Failure::Rejected))));
        let outbox =
            Outbox { target: KEY.log, producer: ProducerId(8), sequence: 9, offsets: vec![Offset(10)] };
        queues.all.get_mut(&KEY).unwrap().outbox = Some(outbox);
        queues
    }

    /// New records get the lost offsets, and the target of dead letters may know later sequence numbers.
    #[test]
    fn after_a_loss_a_queue_skips_no_new_record_and_hides_no_letter() {
        let mut queues = with_dead_records();
        queues.continue_after_loss(|_| Some(Offset(11)));
        let queue = &queues.all[&KEY];
        assert_eq!((queue.progress.next, queue.counts().dead), (Offset(11), 1));
        assert_eq!(
            queue.outbox.as_ref().map(|outbox| (outbox.producer, outbox.offsets.len())),
            Some((ProducerId::ZERO, 0))
        );
    }

    #[test]
    fn the_bytes_of_queues_in_a_checkpoint_never_change() {
        let queues = with_dead_records();
        let golden = include_bytes!("../../testdata/format-2/queues.bin");
        let state = DataState { queues, ..DataState::default() };
        let bytes = state.encode();
        assert!(bytes.starts_with(&[3, 0]) && bytes.ends_with(golden));
        assert_eq!(DataState::decode(&bytes), Ok(state));
    }
}
