//! Shows the violations that no seeded defect causes.

use tidelog_consensus::entry::queues::{Holder, Progress, QueueChange, RecordState, Unfinished};
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::Partition;
use tidelog_wire::protocol::{AcknowledgeType, Acquired};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT};

use super::*;
use crate::clients::protocol::{Delivery, Handed};
use crate::settings::{Backoff, Letters};

const GROUP: &str = "share";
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
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let header = due.map(|time| (DELIVER_AT.as_bytes(), Some(time.as_bytes())));
    let _taken =
        builder.push(TimestampMs(1), Some(b"key"), Some(value.as_bytes()), header.as_slice()).unwrap();
    builder.build(None).unwrap().into_bytes()
}

const fn locked(deliveries: u32, failures: u16) -> Unfinished {
    Unfinished { state: RecordState::Locked(Holder::Worker(7)), deliveries, failures, is_suspect: false }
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
        }]);
        scene.queues.numbered(KEY.queue, GROUP);
        scene.queues.activated(GROUP);
        scene.queues.created(LOG.generation, &channel_name(0), ChannelUuid::default());
        (0..3).for_each(|offset| scene.queues.appended(LOG, Offset(offset), &batch("value", due)));
        scene
    }

    /// An entry gives the records below `end` this state. Returns the violated property.
    fn change(&mut self, now_ms: i64, end: u64, state: Option<Unfinished>) -> Option<&'static str> {
        let change = Box::new(QueueChange {
            revision: RaftIndex(self.entries),
            progress: Progress::at(Offset(end), TimestampMs(0)),
            records: vec![(Offset(0)..Offset(end), state)],
            spans: BTreeMap::new(),
            outbox: None,
        });
        self.entries += 1;
        let at =
            Moment { index: RaftIndex(self.entries), term: Term(1), now_ms, latest: TimestampMs(now_ms) };
        let others = (&self.transactions, &self.compaction);
        self.queues
            .applied(&QueueCommand::Change { key: KEY, change }, at, others)
            .err()
            .map(|found| found.property)
    }

    /// A node responds with the first delivery of the first record. Returns the violated property.
    fn deliver(&mut self, value: &str) -> Option<&'static str> {
        let acquired = vec![Acquired { first: Offset(0), last: Offset(0), deliveries: 1 }];
        let logs = vec![Handed { log: LOG, acquired, batches: vec![batch(value, None)] }];
        let (delivery, others) =
            (Delivery { token: Some(7), logs, errors: Vec::new() }, (&self.transactions, &self.compaction));
        self.queues.delivered((GROUP, 1), (1, 0), &delivery, others).err().map(|found| found.property)
    }

    /// The worker has got the first record at the time 0, and says this about it at 100 ms.
    fn after(kind: AcknowledgeType) -> Self {
        let mut scene = Self::new(false, None);
        assert_eq!(scene.change(0, 1, Some(locked(1, 0))).or(scene.deliver("value")), None);
        scene.queues.holders.says(Holder::Worker(7), LOG, &[(Offset(0), kind)], 100);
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
    let mut scene = Scene::new(false, None);
    assert_eq!(scene.change(0, 1, Some(locked(1, 0))), None);
    assert_eq!(
        ["other", "value", "value"].map(|value| scene.deliver(value)),
        [Some(SAME_BYTES), None, Some(COUNTS)]
    );
}

#[test]
fn a_record_is_unfinished_until_the_log_loses_it() {
    let Scene { mut queues, transactions, compaction, .. } = Scene::new(false, None);
    for (start, expected) in [(2, Some(NONE_LOST)), (3, None)] {
        queues.trimmed(LOG, Offset(start));
        assert_eq!(queues.unfinished((&transactions, &compaction)).map(|found| found.property), expected);
    }
}

#[test]
fn a_replica_must_have_the_unfinished_records() {
    let (scene, mut queue) = (Scene::after(AcknowledgeType::Renew), Queue::at(Offset(1), TimestampMs(0)));
    queue.revision = RaftIndex(1);
    assert!(scene.queues.stored(NodeId(0), KEY, &queue).is_err());
    queue.set(Offset(0), Some(locked(1, 0)));
    assert_eq!(scene.queues.stored(NodeId(0), KEY, &queue), Ok(()));
}
