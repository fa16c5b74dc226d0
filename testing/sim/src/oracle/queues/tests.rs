//! Shows the violations that no seeded defect causes.

use tidelog_messages::protocol::{AcknowledgeType, AcquiredRange, DeadLetterAction, SettleResult};
use tidelog_state::queues::{
    DeadLetter, Failure, Holder, Progress, QueueChange, QueueOpening, RecordState, UnfinishedRecord,
};
use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::{LeaderEpoch, Partition};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT};

use super::*;
use crate::clients::protocol::{Delivery, LockedRecords};
use crate::settings::{Backoff, Letters};

const GROUP: &str = "share";
const TAKE: Take<'_> = Take { group: GROUP, connection: 1, records_max: 1, began_ms: 0 };
const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };
const KEY: QueueKey = QueueKey { log: LOG, queue: QueueId(1) };

/// A queue with locks of 1 s, a back-off of 300 ms and at most two locks. Its log has three records with one key.
#[derive(Default)]
struct Scene {
    queues: Queues,
    transactions: Transactions,
    compaction: Compaction,
    entries: u64,
}

fn batch(value: &str, due: Option<&str>) -> Bytes {
    built(value, due).into_bytes()
}

fn built(value: &str, due: Option<&str>) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let header = due.map(|time| (DELIVER_AT.as_bytes(), Some(time.as_bytes())));
    let _taken =
        builder.push(TimestampMs(1), Some(b"key"), Some(value.as_bytes()), header.as_slice()).unwrap();
    builder.build(None).unwrap()
}

const fn locked(deliveries: u32, failures: u16) -> UnfinishedRecord {
    let state = RecordState::Locked(Holder::Worker(7));
    UnfinishedRecord { state, deliveries, failures, is_suspect: false, batch_max: None, copy: None }
}

impl Scene {
    fn new(orders_by_key: bool, due: Option<&str>) -> Self {
        let mut scene = Self::default();
        scene.queues.begin(&[ShareGroup {
            name: GROUP.to_owned(),
            channel: 0,
            starts_at_end: false,
            lock_ms: 1_000,
            failures_max: 5,
            locks_max: 2,
            reads_committed: false,
            orders_by_key,
            backoff: Backoff::Fixed(300),
            letters: Letters::None,
            has_principal: false,
            tags: &[],
        }]);
        scene.queues.numbered(KEY.queue, GROUP);
        scene.queues.activated(GROUP);
        scene.queues.created(LOG.generation, &channel_name(0), ChannelUuid::default());
        (0..3).for_each(|offset| scene.queues.appended(LOG, Offset(offset), &batch("value", due)));
        scene
    }

    /// An entry gives the records below `end` this state. Returns the violated property.
    fn change(&mut self, now_ms: i64, end: u64, state: Option<UnfinishedRecord>) -> Option<&'static str> {
        self.change_with(now_ms, end, state, |change| change.progress.accepted = state.map_or(end, |_| 0))
    }

    /// The same, with counts and dead letters that `edit` sets.
    fn change_with(
        &mut self,
        now_ms: i64,
        end: u64,
        state: Option<UnfinishedRecord>,
        edit: impl FnOnce(&mut QueueChange),
    ) -> Option<&'static str> {
        let mut change = Box::new(QueueChange {
            revision: RaftIndex(self.entries),
            progress: Progress { skipped: 0, ..Progress::at(Offset(end), TimestampMs(0)) },
            records: vec![(Offset(0)..Offset(end), state)],
            ..Queue::at(Offset(0), TimestampMs(0)).into_change()
        });
        edit(&mut change);
        self.apply(now_ms, &QueueCommand::Change { key: KEY, change })
    }

    fn apply(&mut self, now_ms: i64, command: &QueueCommand) -> Option<&'static str> {
        self.entries += 1;
        let at =
            Moment { index: RaftIndex(self.entries), term: Term(1), now_ms, latest: TimestampMs(now_ms) };
        self.queues
            .applied(
                command,
                at,
                OtherOracles { transactions: &self.transactions, compaction: &self.compaction },
            )
            .err()
            .map(|found| found.property)
    }

    /// The first record is a dead letter.
    fn given_up() -> Self {
        let mut scene = Self::after(AcknowledgeType::Reject);
        let failure = Failure::Rejected;
        assert_eq!(
            scene.change(
                100,
                1,
                Some(UnfinishedRecord { state: RecordState::Dead(failure), ..locked(1, 1) })
            ),
            None
        );

        let remember = |change: &mut QueueChange| {
            let dead = DeadLetter { deliveries: 1, failure, letter: None, has_copy: false };
            change.progress.given_up = 1;
            change.dead_letters = [(Offset(0), Some(dead))].into();
        };
        assert_eq!(scene.change_with(100, 1, None, remember), None);
        scene
    }

    /// An entry retries the first record, and locks it.
    fn retry(&mut self) -> Option<&'static str> {
        self.change_with(200, 1, Some(locked(1, 0)), |change| {
            change.progress.given_up = 1;
            change.dead_letters = [(Offset(0), None)].into();
        })
    }

    /// A node responds with the first delivery of the first record. Returns the violated property.
    fn deliver(&mut self, value: &str) -> Option<&'static str> {
        self.deliver_to(Some(7), value)
    }

    /// Without a `token`, the session of connection 1 gets it.
    fn deliver_to(&mut self, token: Option<u64>, value: &str) -> Option<&'static str> {
        let acquired = vec![AcquiredRange { first: Offset(0), last: Offset(0), deliveries: 1 }];
        let logs = vec![LockedRecords { log: LOG, acquired, batches: vec![batch(value, None)] }];
        let delivery = Delivery { token, logs, ..Delivery::default() };
        let others = OtherOracles { transactions: &self.transactions, compaction: &self.compaction };
        self.queues.delivered(TAKE, &delivery, others).err().map(|found| found.property)
    }

    /// The worker has got the first record at the time 0, and says this about it at 100 ms.
    fn after(kind: AcknowledgeType) -> Self {
        let mut scene = Self::new(false, None);
        assert_eq!(scene.change(0, 1, Some(locked(1, 0))).or(scene.deliver("value")), None);
        scene.queues.holders.says(Holder::Worker(7), LOG, &[(Offset(0), kind)], None, 100);
        scene
    }
}

#[test]
fn a_record_waits_for_its_delivery_time_and_its_back_off() {
    for (now_ms, expected) in [(399, Some(ledger::NOT_EARLY)), (400, None)] {
        assert_eq!(Scene::new(false, Some("400")).change(now_ms, 1, Some(locked(1, 0))), expected);
        let mut released = Scene::after(AcknowledgeType::Release { delay_ms: None });
        assert_eq!(released.change(now_ms, 1, Some(locked(2, 1))), expected);
    }
}

#[test]
fn two_locks_on_one_key_and_too_many_locks_are_violations() {
    assert_eq!(Scene::new(false, None).change(0, 2, Some(locked(1, 0))), None);
    assert_eq!(Scene::new(true, None).change(0, 2, Some(locked(1, 0))), Some(ledger::KEY_ORDER));
    assert_eq!(Scene::new(false, None).change(0, 3, Some(locked(1, 0))), Some(BOUNDS));
}

#[test]
fn only_an_accept_finishes_a_record_and_it_stays_finished() {
    assert_eq!(Scene::after(AcknowledgeType::Renew).change(100, 1, None), Some(NONE_LOST));
    let mut scene = Scene::after(AcknowledgeType::Accept);
    assert_eq!(scene.change(100, 1, None), None);
    assert_eq!(scene.change(200, 1, Some(locked(1, 0))), Some(NEVER_AGAIN));
}

#[test]
fn a_worker_gets_the_bytes_of_the_log_and_each_lock_once() {
    let [mut wrong, mut right] = [(); 2].map(|()| {
        let mut scene = Scene::new(false, None);
        assert_eq!(scene.change(0, 1, Some(locked(1, 0))), None);
        scene
    });
    assert_eq!(wrong.deliver("other"), Some(SAME_BYTES));
    assert_eq!(["value", "value"].map(|value| right.deliver(value)), [None, Some(COUNTS)]);
}

#[test]
fn a_record_is_unfinished_until_the_log_loses_it() {
    let Scene { mut queues, transactions, compaction, .. } = Scene::new(false, None);
    for (start, expected) in [(2, Some(NONE_LOST)), (3, None)] {
        queues.trimmed(LOG, Offset(start), false);
        assert_eq!(
            queues
                .unfinished(OtherOracles { transactions: &transactions, compaction: &compaction })
                .map(|found| found.property),
            expected
        );
    }
}

#[test]
fn a_replica_must_have_the_unfinished_records() {
    let scene = Scene::after(AcknowledgeType::Renew);
    let mut queue = Queue::at(Offset(1), TimestampMs(0));
    queue.revision = RaftIndex(1);
    queue.progress.skipped = 0;
    assert!(scene.queues.stored(NodeId(0), KEY, &queue).is_err());
    queue.set(Offset(0), Some(locked(1, 0)));
    assert_eq!(scene.queues.stored(NodeId(0), KEY, &queue), Ok(()));
}

#[test]
fn only_an_operator_retries_a_record_and_never_an_accepted_one() {
    let mut accepted = Scene::after(AcknowledgeType::Accept);
    assert_eq!(accepted.change(100, 1, None), None);
    assert_eq!(Scene::given_up().retry(), Some(NEVER_AGAIN));
    for (mut scene, expected) in [(Scene::given_up(), None), (accepted, Some(NEVER_AGAIN))] {
        scene.queues.asked(GROUP, LOG, &[Offset(0)], DeadLetterAction::Retry);
        assert_eq!(scene.retry(), expected);
    }
}

/// Regression: after the first retry of a record, the checker believed each later confirmation.
#[test]
fn each_confirmed_retry_needs_an_entry_of_its_own() {
    let mut scene = Scene::given_up();
    let settled = SettleResult { done: vec![Offset(0)], gone: Vec::new() };
    scene.queues.asked(GROUP, LOG, &[Offset(0)], DeadLetterAction::Retry);
    assert!(scene.queues.settled(GROUP, LOG, &settled).is_err());
    assert_eq!(scene.retry(), None);
    assert_eq!(scene.queues.settled(GROUP, LOG, &settled), Ok(()));
    assert!(scene.queues.settled(GROUP, LOG, &settled).is_err());
}

/// Regression: the checker demanded that such a job counts as discarded, which no event and no finding reports.
#[test]
fn a_dead_letter_that_ends_with_its_record_counts_as_removed() {
    for (counts, expected) in [([1, 0], Some(NONE_LOST)), ([0, 1], None)] {
        let mut scene = Scene::given_up();
        scene.queues.trimmed(LOG, Offset(1), false);
        let forget = |change: &mut QueueChange| {
            change.progress.given_up = 1;
            change.dead_letters = [(Offset(0), None)].into();
            [change.progress.discarded, change.progress.removed] = counts;
        };
        assert_eq!(scene.change_with(200, 1, None, forget), expected, "{counts:?}");
    }
}

#[test]
fn a_job_that_the_log_has_lost_counts_as_removed_and_as_nothing_else() {
    let wrong =
        [[0, 0, 0, 0], [1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 1, 0]].map(|counts| (counts, Some(NONE_LOST)));
    for (counts, expected) in wrong.into_iter().chain([([0, 0, 0, 1], None)]) {
        let mut scene = Scene::new(false, None);
        scene.queues.trimmed(LOG, Offset(1), false);
        let count = |QueueChange { progress, .. }: &mut QueueChange| {
            [progress.accepted, progress.discarded, progress.skipped, progress.removed] = counts;
        };
        assert_eq!(scene.change_with(0, 1, None, count), expected, "{counts:?}");
    }
}

#[test]
fn a_queue_must_count_the_unseen_records_that_the_retention_of_finished_ones_removes() {
    let mut scene = Scene::new(false, None);
    scene.queues.groups.values_mut().for_each(|group| group.starts_at_end = true);
    let starts = vec![(LOG, QueueOpening { unseen: Offset(0)..Offset(3), goal_sum: 0 })];
    let open =
        QueueCommand::Open { queue: KEY.queue, starts, replaces: false, time: TimestampMs(0), filter: None };
    assert_eq!(scene.apply(0, &open), None);

    scene.queues.trimmed(LOG, Offset(3), true);
    assert!(
        scene
            .queues
            .unfinished(OtherOracles { transactions: &scene.transactions, compaction: &scene.compaction })
            .is_some()
    );

    let count = |change: &mut QueueChange| (change.progress.removed, change.records) = (3, Vec::new());
    assert_eq!(scene.change_with(0, 3, None, count), None);
    assert_eq!(
        scene
            .queues
            .unfinished(OtherOracles { transactions: &scene.transactions, compaction: &scene.compaction }),
        None
    );
}

#[test]
fn a_last_attempt_must_be_alone() {
    for (failures_max, expected) in [(1, Some(responses::FAILS_ALONE)), (2, None)] {
        let mut scene = Scene::new(false, None);
        scene.queues.groups.values_mut().for_each(|group| group.failures_max = failures_max);
        assert_eq!(scene.change(0, 2, Some(locked(1, 0))), None);

        let stamped = |offset| built("value", None).stamped_bytes(Offset(offset), LeaderEpoch::ZERO);
        let acquired = vec![AcquiredRange { first: Offset(0), last: Offset(1), deliveries: 1 }];
        let logs = vec![LockedRecords { log: LOG, acquired, batches: vec![stamped(0), stamped(1)] }];
        let delivery = Delivery { token: Some(7), logs, ..Delivery::default() };
        let found = scene.queues.delivered(
            Take { records_max: 2, ..TAKE },
            &delivery,
            OtherOracles { transactions: &scene.transactions, compaction: &scene.compaction },
        );
        assert_eq!(found.err().map(|found| found.property), expected);
    }
}

#[test]
fn a_lost_session_may_fail_its_records_but_a_closed_one_must_not() {
    for (is_closed, expected) in [(false, None), (true, Some(ONE_HOLDER))] {
        let mut scene = Scene::new(false, None);
        let record = UnfinishedRecord { state: RecordState::Locked(Holder::Session(7)), ..locked(1, 0) };
        assert_eq!(scene.change(0, 1, Some(record)).or(scene.deliver_to(None, "value")), None);
        if is_closed {
            scene.queues.holders.closes_session(1);
            scene.queues.holders.closed_session(1);
        }

        scene.queues.holders.ends_session(1);
        let failed = UnfinishedRecord { state: RecordState::Waiting(TimestampMs(400)), ..locked(1, 1) };
        assert_eq!(scene.change(100, 1, Some(failed)), expected);
    }
}
