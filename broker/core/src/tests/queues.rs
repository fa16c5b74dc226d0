//! Work queues on a real node. The simulation has them under faults.

mod dead_letters;
mod delays;
mod filters;
mod permissions;
mod previews;
mod resets;
mod tenants;

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_messages::protocol::{
    AccessRequest, AcknowledgeType, Acknowledgement, Acknowledgements, DeadLetterAction, QueueInfo,
    QueueRequest, QueueStep, Reservation, SettleResult, UsageAnswer, UsageRequest,
};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, TimestampMs};
use tidelog_wire::records::{DELIVER_AT, Record, Records};

use super::*;
use crate::test_node::{TIMEOUT, acl, begin_transaction, change_access, once_ready};
use AcknowledgeType::{Accept, Reject, Renew};

const NAME: &str = "mail";
const RELEASE: AcknowledgeType = AcknowledgeType::Release { delay_ms: None };
const LETTERS: (&str, &str) = ("errors.deadletterqueue.topic.name", "letters");
const COPIES: (&str, &str) = ("errors.deadletterqueue.copy.record.enable", "true");

/// The channel `jobs`, and the group `mail`, which begins at its first record.
struct Jobs {
    node: TestNode,
    broker: Arc<Broker>,
    log: LogId,
}

impl Jobs {
    async fn start(of_group: &[(&str, &str)]) -> Self {
        Self::with(LIMITS, &[], of_group).await
    }

    async fn with(limits: Limits, of_channel: &[(&str, &str)], of_group: &[(&str, &str)]) -> Self {
        let node = TestNode::start().await;
        let broker = node.broker(limits);
        let log = create(&broker, "jobs", of_channel).await;
        let jobs = Self { node, broker, log };
        jobs.configure(&[&[("share.auto.offset.reset", "earliest")], of_group].concat()).await.unwrap();
        jobs.broker.queues().subscribe(NAME, "jobs", Vec::new()).await.unwrap();
        jobs
    }

    async fn configure(&self, settings: &[(&str, &str)]) -> Result<(), BrokerError> {
        let changes = settings.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())));
        self.broker.queues().configure(NAME, changes.collect(), false).await
    }

    /// Continues with a broker that has nothing in memory, as the next leader does.
    fn fail_over(&mut self) {
        self.broker.begin_stop();
        self.broker = self.node.broker(*self.broker.limits());
    }

    /// Appends one compressed batch of keys and delivery times.
    async fn append(
        &self,
        records: impl IntoIterator<Item = (&str, Option<String>)>,
    ) -> Result<(), BrokerError> {
        let mut builder = BatchBuilder::new(Codec::Lz4, BuilderLimits::default());
        for (key, time) in records {
            let headers: Vec<_> =
                time.iter().map(|time| (DELIVER_AT.as_bytes(), Some(time.as_bytes()))).collect();
            assert_eq!(
                builder.push(TimestampMs(0), Some(key.as_bytes()), Some(b"value"), &headers),
                Ok(PushOutcome::Taken)
            );
        }
        self.broker.records().produce(self.log, builder.build(None).unwrap().into_bytes()).await.map(drop)
    }

    async fn append_plain(&self, count: usize) {
        self.append(std::iter::repeat_n(("key", None), count)).await.unwrap();
    }

    /// The offsets that `worker` gets, with their deliveries.
    async fn take_within(&self, worker: &Worker, records_max: usize, wait: Duration) -> Vec<(u64, u32)> {
        let limits = TakeLimits { records_max, bytes_max: 1 << 20, wait, asks_in_turn: false };
        let taken = self
            .broker
            .queues()
            .take(
                NAME,
                worker,
                &[self.log],
                limits,
                self.broker.queues().pending(),
                &mut CountingBudget::default(),
            )
            .await
            .unwrap();

        let Some((_, acquired)) = taken.logs.into_iter().next() else { return Vec::new() };
        let AcquiredRecords { batches, ranges, .. } = acquired.unwrap();
        let each = ranges.iter().flat_map(|range| {
            (range.first.get()..=range.last.get()).map(|offset| (offset, range.deliveries))
        });
        let each: Vec<_> = each.collect();
        assert!(
            records(batches)
                .iter()
                .map(|record| record.offset.get())
                .eq(each.iter().map(|(offset, _)| *offset))
        );
        each
    }

    async fn take(&self, worker: &Worker, records_max: usize) -> Vec<(u64, u32)> {
        self.take_within(worker, records_max, PROMPT).await
    }

    async fn is_empty(&self) -> bool {
        self.take_within(&worker(0), 1, Duration::ZERO).await.is_empty()
    }

    async fn acknowledge(
        &self,
        worker: &Worker,
        first: u64,
        last: u64,
        kind: AcknowledgeType,
    ) -> Result<(), BrokerError> {
        let all = vec![Acknowledgement { first: Offset(first), last: Offset(last), kind }];
        self.broker.queues().acknowledge(NAME, worker, self.log, all, None).await
    }

    async fn settle(&self, offsets: &[u64], action: DeadLetterAction) -> SettleResult {
        let offsets = offsets.iter().copied().map(Offset).collect();
        self.broker.queues().settle(NAME, self.log, offsets, action).await.unwrap()
    }

    /// The stored state of the queue.
    fn stored(&self) -> tidelog_state::queues::Queue {
        let queues = self.node.handle().readers().queues(GROUP).unwrap();
        queues.read(|queues| queues.all().values().next().unwrap().clone())
    }

    async fn until(&self, holds: impl Fn(&QueueInfo) -> bool) -> QueueInfo {
        let handle = self.node.handle();
        eventually_async("a state of the queue", async || {
            let catalogue = handle.catalogue();
            let queue = catalogue.share_groups().of_channel("jobs").next().unwrap();
            let key = tidelog_state::queues::QueueKey { log: self.log, queue };
            let info = self.broker.queues().queue_state(&handle, &catalogue, key, GROUP).unwrap().info;
            if !holds(&info) {
                return Err(format!("{info:?}"));
            }

            let queues = handle.readers().queues(GROUP).unwrap();
            assert!(queues.read(|queues| queues.all().get(&key).is_none_or(|queue| queue.is_balanced())));
            Ok(info)
        })
        .await
    }

    async fn letters(&self, log: LogId) -> Vec<(Option<Bytes>, BTreeMap<String, String>)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let letter = |record: Record| {
            (
                record.value,
                record
                    .headers
                    .iter()
                    .map(|header| (text(&header.key), text(header.value.as_ref().unwrap())))
                    .collect(),
            )
        };
        records(fetched(&self.broker, fetch(log, 0)).await.unwrap().batches).into_iter().map(letter).collect()
    }
}

async fn create(broker: &Broker, name: &str, settings: &[(&str, &str)]) -> LogId {
    let settings = broker.channels().new_settings(settings.iter().copied(), None).unwrap();
    let created =
        broker.channels().create_channels(vec![new(name)], ChannelStart::Continue, &settings).await.unwrap();
    LogId { generation: created[0].as_ref().unwrap().generation, partition: Partition(0) }
}

fn records(batches: Vec<Bytes>) -> Vec<Record> {
    let batches = batches.into_iter().map(|bytes| AnyBatch::parse(bytes, BatchLimits::CAP).unwrap());
    batches.flat_map(|batch| Records::of(batch).unwrap().map(Result::unwrap)).collect()
}

fn worker(token: u64) -> Worker {
    Worker::with_token(token)
}

fn is_lost(result: &Result<(), BrokerError>) -> bool {
    matches!(result, Err(BrokerError::LockLost { .. }))
}

#[tokio::test]
async fn one_record_stays_locked_while_100_000_behind_it_are_finished() {
    let jobs = Jobs::start(&[("share.record.lock.duration.ms", "600000")]).await;
    for _ in 0..11 {
        jobs.append_plain(9_091).await;
    }

    assert_eq!(jobs.take(&worker(1), 1).await, [(0, 1)]);
    let mut next = 1;
    while next <= 100_000 {
        let taken = jobs.take(&worker(2), 5_000).await;
        assert!(taken.len() < 2_000 && taken[0] == (next, 1), "the group has 2,000 locks");
        next += u64::try_from(taken.len()).unwrap();
        jobs.acknowledge(&worker(2), taken[0].0, next - 1, Accept).await.unwrap();
    }

    let info = jobs.until(|_| true).await;
    assert_eq!((info.start, info.locked, info.unfinished()), (Offset(0), 1, 1));
}

#[tokio::test]
async fn acknowledgements_succeed_or_fail_together_and_only_for_the_holder() {
    let mut jobs = Jobs::start(&[]).await;
    jobs.append_plain(5).await;
    assert_eq!(jobs.take(&worker(1), 2).await, [(0, 1), (1, 1)]);
    assert_eq!(jobs.take(&worker(2), 1).await, [(2, 1)]);
    assert!(is_lost(&jobs.acknowledge(&worker(1), 0, 2, Accept).await), "the lock of another worker");
    assert!(is_lost(&jobs.acknowledge(&worker(1), 3, 3, Accept).await), "a record that nobody has got");

    let both = [Accept, RELEASE].map(|kind| Acknowledgement { first: Offset(0), last: Offset(0), kind });
    let refused = jobs.broker.queues().acknowledge(NAME, &worker(1), jobs.log, both.into(), None).await;
    assert!(matches!(refused, Err(BrokerError::InvalidRequest { .. })));

    jobs.fail_over();
    jobs.acknowledge(&worker(1), 0, 0, Accept).await.unwrap();
    jobs.acknowledge(&worker(1), 0, 0, Accept).await.expect("a repetition");
    assert!(is_lost(&jobs.acknowledge(&worker(1), 0, 0, Renew).await));
    jobs.acknowledge(&worker(1), 1, 1, RELEASE).await.unwrap();
    assert_eq!(jobs.take(&worker(3), 10).await, [(1, 2)]);
    assert!(is_lost(&jobs.acknowledge(&worker(1), 1, 1, RELEASE).await), "a late release");
}

#[tokio::test]
async fn a_record_that_kills_its_workers_is_a_dead_letter_and_takes_no_neighbour_along() {
    let jobs = Jobs::start(&[LETTERS, COPIES, ("share.delivery.count.limit", "2")]).await;
    let letters = create(&jobs.broker, "letters", &[]).await;
    jobs.append_plain(3).await;

    let mut deliveries = Vec::new();
    for _ in 0..4 {
        let session = jobs.broker.queues().session(NAME, "a").unwrap();
        let taken = jobs.take(&session, 10).await;
        if taken.iter().all(|(offset, _)| *offset != 1) {
            jobs.acknowledge(&session, taken[0].0, taken[0].0, Accept).await.unwrap();
        }
        deliveries.push(taken);
    }

    assert_eq!(deliveries, [vec![(0, 1), (1, 1), (2, 1)], vec![(0, 2)], vec![(1, 2)], vec![(2, 2)]]);
    assert_eq!(jobs.until(|info| info.unfinished() == 0).await.given_up, 1);
    let [(value, headers)] = &jobs.letters(letters).await[..] else { panic!("one letter") };
    assert_eq!(value.as_deref(), Some(&b"value"[..]));

    let header = |name: &str| headers[&format!("__dlq.errors.{name}")].as_str();
    assert_eq!(
        ["topic", "partition", "offset", "group", "delivery.count"].map(header),
        ["jobs", "0", "1", NAME, "2"]
    );
}

#[tokio::test]
async fn dead_records_wait_for_their_channel_and_outlast_the_log() {
    let mut jobs = Jobs::start(&[LETTERS, COPIES]).await;
    jobs.append_plain(3).await;
    jobs.broker.records().produce(jobs.log, batch_of(&[&"x".repeat(5_000)])).await.unwrap();
    jobs.take(&worker(1), 4).await;
    jobs.acknowledge(&worker(1), 0, 3, Reject).await.unwrap();

    let waiting = jobs.until(|info| info.trouble.is_some()).await;
    assert!(waiting.dead == 4 && waiting.trouble.unwrap().contains("`letters` does not exist"));
    jobs.broker.channels().trim(jobs.log, Offset(1)).await.unwrap();

    jobs.fail_over();
    let letters = create(&jobs.broker, "letters", &[("max.message.bytes", "800")]).await;
    jobs.until(|info| info.given_up == 4).await;

    let letters = jobs.letters(letters).await;
    let found: Vec<_> = letters
        .iter()
        .map(|(value, headers)| (headers["__dlq.errors.offset"].as_str(), value.is_some()))
        .collect();
    assert_eq!(
        found,
        [("0", false), ("1", true), ("2", true), ("3", false)],
        "removed, copied, copied, too large"
    );

    let settled = jobs.settle(&[0, 2, 9], DeadLetterAction::Retry).await;
    assert_eq!(settled, SettleResult { done: vec![Offset(2)], gone: Vec::new() });
    assert_eq!(jobs.stored().progress.removed, 1, "the first job has neither a record nor a copy");
    assert_eq!(jobs.take(&worker(2), 10).await, [(2, 1)]);
}

/// Regression: a compacted channel took letters with the keys of their records, and later kept only one for each key.
#[tokio::test]
async fn a_dead_record_waits_while_its_channel_is_compacted() {
    let jobs = Jobs::start(&[LETTERS, COPIES]).await;
    create(&jobs.broker, "letters", &[("cleanup.policy", "compact")]).await;
    jobs.append_plain(2).await;
    jobs.take(&worker(1), 2).await;
    jobs.acknowledge(&worker(1), 0, 1, Reject).await.unwrap();
    let waiting = jobs.until(|info| info.trouble.is_some() || info.dead == 0).await;
    assert!(waiting.dead == 2 && waiting.trouble.unwrap().contains("`letters` is compacted"));
}

/// A full disk refuses letters in the same way.
#[tokio::test]
async fn a_dead_record_waits_while_its_channel_refuses_the_letter() {
    let jobs = Jobs::start(&[LETTERS]).await;
    // A compacted channel takes no record without a key.
    let letters = create(&jobs.broker, "letters", &[("cleanup.policy", "compact")]).await;
    jobs.append_plain(1).await;
    jobs.take(&worker(1), 1).await;
    jobs.acknowledge(&worker(1), 0, 0, Reject).await.unwrap();

    let waiting = jobs.until(|info| info.trouble.is_some() || info.dead == 0).await;
    assert!(waiting.dead == 1 && waiting.trouble.unwrap().contains("`letters` takes no letter"));

    let policy = [("cleanup.policy".to_owned(), SettingChange::Set("delete".to_owned()))].into();
    jobs.broker.channels().change_settings("letters", &policy, false).await.unwrap();
    jobs.until(|info| info.given_up == 1).await;
    assert_eq!(jobs.letters(letters).await.len(), 1);
}

#[tokio::test]
async fn a_back_off_survives_a_failover_and_a_session_does_not() {
    let mut jobs =
        Jobs::start(&[("share.release.backoff.mode", "fixed"), ("share.release.backoff.ms", "3600000")])
            .await;
    jobs.append_plain(2).await;

    let session = jobs.broker.queues().session(NAME, "a").unwrap();
    jobs.take(&session, 2).await;
    jobs.acknowledge(&session, 0, 0, RELEASE).await.unwrap();
    jobs.fail_over();
    assert_eq!(jobs.take(&worker(1), 10).await, [(1, 2)], "at once, because a failover is no failure");
    assert!(jobs.is_empty().await);
}

#[tokio::test]
async fn a_lock_expires_without_any_request() {
    let jobs = Jobs::start(&[("share.record.lock.duration.ms", "1000")]).await;
    jobs.append_plain(1).await;
    jobs.take(&worker(1), 1).await;
    jobs.until(|info| info.waiting == 1).await;
    assert!(is_lost(&jobs.acknowledge(&worker(1), 0, 0, Accept).await));
}

/// Kafka's Java client 4.3 sometimes fetches once more than its program polls. It then held two suspects, and the innocent one
/// became a dead letter, too.
#[tokio::test]
async fn a_session_that_fetches_ahead_holds_a_last_attempt_alone() {
    let jobs = Jobs::start(&[("share.delivery.count.limit", "2")]).await;
    jobs.append_plain(4).await;
    let [crashed, busy, free] = ["a", "b", "c"].map(|id| jobs.broker.queues().session(NAME, id).unwrap());
    assert_eq!(jobs.take(&crashed, 2).await, [(0, 1), (1, 1)]);
    assert_eq!(jobs.take(&busy, 1).await, [(2, 1)]);

    drop(crashed);
    jobs.until(|info| info.locked == 1).await;
    assert_eq!(jobs.take(&free, 10).await, [(0, 2)]);
    assert_eq!(jobs.take_within(&free, 10, Duration::ZERO).await, []);
    assert_eq!(jobs.take_within(&busy, 10, Duration::ZERO).await, []);

    jobs.acknowledge(&free, 0, 0, Accept).await.unwrap();
    assert_eq!(jobs.take(&free, 10).await, [(1, 2)]);
    assert_eq!(jobs.take(&busy, 10).await, [(3, 1)]);
}

/// Regression: a worker released its whole batch if one job was bad. The same batch came five times, and all 300 jobs were
/// given up.
#[tokio::test]
async fn batches_shrink_until_a_bad_job_fails_alone() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(300).await;
    let session = jobs.broker.queues().session(NAME, "a").unwrap();
    let mut failed = Vec::new();
    while jobs.until(|info| info.dead == 0).await.unfinished() > 0 {
        let taken = jobs.take(&session, 500).await;
        let is_bad = taken.iter().any(|(offset, _)| *offset == 100);
        failed.extend(is_bad.then_some(taken.len()));
        let first = taken[0].0;
        let last = taken[taken.len() - 1].0;
        jobs.acknowledge(&session, first, last, if is_bad { RELEASE } else { Accept }).await.unwrap();
    }

    assert_eq!(failed, [300, 64, 16, 4, 1]);
    let info = jobs.until(|_| true).await;
    assert_eq!((info.accepted, info.dead_letters), (299, 1));
}

/// Regression: the round that made a record's next attempt its last one also gave it to a session with another record.
#[tokio::test]
async fn a_release_and_a_take_in_one_request_keep_the_last_attempt_alone() {
    let jobs = Jobs::start(&[("share.delivery.count.limit", "2")]).await;
    jobs.append_plain(3).await;
    let queues = jobs.broker.queues();
    let session = jobs.broker.queues().session(NAME, "a").unwrap();
    jobs.take(&session, 2).await;

    let mut pending = queues.pending();
    let release = Acknowledgement { first: Offset(0), last: Offset(0), kind: RELEASE };
    let released = queues.acknowledge_with_take(NAME, &session, jobs.log, vec![release], &mut pending);
    let limits = TakeLimits { records_max: 9, bytes_max: 1 << 20, wait: Duration::ZERO, asks_in_turn: false };
    let taken =
        queues.take(NAME, &session, &[jobs.log], limits, pending, &mut CountingBudget::default()).await;
    assert_eq!((released.await, taken.unwrap().logs), (Ok(()), Vec::new()));
}

#[tokio::test]
async fn a_lower_limit_gives_no_record_up_that_came_with_others() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(2).await;
    jobs.take(&worker(1), 2).await;
    jobs.configure(&[("share.delivery.count.limit", "1")]).await.unwrap();
    jobs.acknowledge(&worker(1), 0, 1, RELEASE).await.unwrap();
    assert_eq!(jobs.take(&worker(2), 2).await, [(0, 2)]);
}

/// Regression: after any end of a session, each of its records came in a fetch of its own.
#[tokio::test]
async fn a_closed_session_counts_no_failure_and_a_lost_one_leaves_batches() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(100).await;
    for (closes, expected) in [(true, 100), (false, 100), (true, 64)] {
        let session = jobs.broker.queues().session(NAME, "a").unwrap();
        assert_eq!(jobs.take(&session, 500).await.len(), expected);
        if closes {
            session.close().await;
        }
        drop(session);
        jobs.until(|info| info.locked == 0).await;
    }
}

/// Regression: a close was answered before its release was stored. A deletion of the share group
/// right after it could get `NON_EMPTY_GROUP`, which the admin client of Apache Kafka 4.4.0 does
/// not retry.
#[tokio::test]
async fn a_close_completes_once_its_release_is_stored() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(3).await;
    let session = jobs.broker.queues().session(NAME, "a").unwrap();
    assert_eq!(jobs.take(&session, 3).await.len(), 3);

    session.close().await;
    assert_eq!(jobs.stored().counts().locked, 0);
}

#[tokio::test]
async fn the_close_of_a_session_without_locks_writes_no_entry() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(1).await;
    let session = jobs.broker.queues().session(NAME, "a").unwrap();
    jobs.take(&session, 1).await;
    jobs.acknowledge(&session, 0, 0, Accept).await.unwrap();

    let before = jobs.stored().revision;
    session.close().await;
    assert_eq!(jobs.stored().revision, before);
}

#[tokio::test]
async fn an_accept_and_the_next_take_share_one_entry() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(2).await;
    jobs.take(&worker(1), 1).await;

    let queues = jobs.broker.queues();
    let before = jobs.stored().revision;
    let mut pending = queues.pending();
    let accept = Acknowledgement { first: Offset(0), last: Offset(0), kind: Accept };
    let accepted = queues.acknowledge_with_take(NAME, &worker(1), jobs.log, vec![accept], &mut pending);

    // The task of the queue gets its turn, as on another thread.
    tokio::task::yield_now().await;
    let limits = TakeLimits { records_max: 1, bytes_max: 1 << 20, wait: PROMPT, asks_in_turn: false };
    let taken =
        queues.take(NAME, &worker(2), &[jobs.log], limits, pending, &mut CountingBudget::default()).await;
    assert_eq!((accepted.await, taken.unwrap().logs.len()), (Ok(()), 1));
    assert_eq!(jobs.stored().revision.get(), before.get() + 1);
}

/// Regression: a group began at the end of a backlog. Later a default removed that backlog as finished, and nothing counted it.
#[tokio::test]
async fn records_that_a_queue_has_never_seen_count_if_they_are_removed_as_finished() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = create(&broker, "jobs", &[]).await;
    let jobs = Jobs { node, broker, log };
    jobs.append_plain(10).await;
    jobs.broker.queues().subscribe(NAME, "jobs", Vec::new()).await.unwrap();

    let change = [("retention.finished".to_owned(), SettingChange::Set("true".to_owned()))];
    jobs.broker.channels().change_settings("jo*", &change.into(), false).await.unwrap();
    jobs.broker.channels().trim(log, Offset(8)).await.unwrap();
    assert!(jobs.until(|info| info.removed == 8).await.removed_at.is_some());
}

/// Regression: the group left the list with its last offsets, so Kafka's tool could not delete it.
#[tokio::test]
async fn a_group_without_queues_exists_until_it_is_deleted() {
    let jobs = Jobs::start(&[]).await;
    let queues = jobs.broker.queues();
    for (channel, listed) in [(Some("jobs"), 1), (None, 0)] {
        once_ready(async || queues.delete(NAME, channel).await).await.unwrap();
        assert_eq!((queues.coordinated().unwrap().len(), queues.exists(NAME)), (listed, listed == 1));
    }
}

#[tokio::test]
async fn a_record_waits_for_an_earlier_one_with_its_key_also_at_the_next_leader() {
    let mut jobs = Jobs::start(&[("share.order", "key")]).await;
    jobs.append(["a", "b", "a", "a", "c"].map(|key| (key, None))).await.unwrap();
    assert_eq!(jobs.take(&worker(1), 10).await, [(0, 1), (1, 1), (4, 1)]);
    jobs.fail_over();
    jobs.append([("a", None)]).await.unwrap();
    assert!(jobs.is_empty().await);

    jobs.acknowledge(&worker(1), 0, 0, RELEASE).await.unwrap();
    assert_eq!(jobs.take(&worker(2), 10).await, [(0, 2)]);
    jobs.acknowledge(&worker(2), 0, 0, Reject).await.unwrap();
    assert_eq!(jobs.take(&worker(3), 10).await, [(2, 1)]);
}

#[tokio::test]
async fn only_logs_that_exist_at_the_subscription_begin_at_their_end() {
    let mut jobs = Jobs::start(&[]).await;
    assert!(jobs.configure(&[("share.auto.offset.reset", "by_duration:PT1H30")]).await.is_err(), "no unit");
    jobs.append_plain(3).await;
    assert!(
        jobs.broker.queues().delete(NAME, None).await.is_err(),
        "a new coordinator does not know the members"
    );

    once_ready(async || jobs.broker.queues().delete(NAME, None).await).await.unwrap();
    jobs.broker.queues().subscribe(NAME, "jobs", Vec::new()).await.unwrap();
    assert!(jobs.is_empty().await);

    jobs.broker.channels().configure_channel("jobs", None, Some(3), &BTreeMap::new()).await.unwrap();
    jobs.log.partition = Partition(2);
    jobs.append_plain(1).await;
    assert_eq!(jobs.take(&worker(1), 10).await, [(0, 1)], "an added partition");
    let reset = jobs.broker.queues().reset(NAME, vec![(jobs.log, Offset(0))]).await;
    assert!(matches!(reset, Err(BrokerError::QueuesInUse { .. })), "{reset:?}");

    jobs.broker.channels().delete_channel("jobs", None).await.unwrap();
    jobs.log = create(&jobs.broker, "jobs", &[]).await;
    jobs.append_plain(1).await;
    assert_eq!(jobs.take(&worker(1), 10).await, [(3, 1)], "a recreated channel");
    assert_eq!(jobs.node.handle().readers().queues(GROUP).unwrap().read(|queues| queues.all().len()), 1);
}

/// Regression: a new group began at the end, as its settings said. Retention then removed a backlog that nobody had got.
#[tokio::test]
async fn a_queue_begins_at_the_first_record_if_retention_removes_finished_ones() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let log = create(&broker, "jobs", &[("retention.finished", "true")]).await;
    let jobs = Jobs { node, broker, log };
    jobs.append_plain(2).await;
    jobs.configure(&[("share.auto.offset.reset", "latest")]).await.unwrap();
    jobs.broker.queues().subscribe(NAME, "jobs", Vec::new()).await.unwrap();
    assert_eq!(jobs.take(&worker(1), 10).await, [(0, 1), (1, 1)]);
}

/// Regression: the subscription read only the channel's own settings, and retention also those of its prefix.
#[tokio::test]
async fn a_queue_begins_at_the_first_record_also_if_a_prefix_removes_finished_ones() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let change = [("retention.finished".to_owned(), SettingChange::Set("true".to_owned()))];
    broker.channels().change_settings("jo*", &change.into(), false).await.unwrap();

    let log = create(&broker, "jobs", &[]).await;
    let jobs = Jobs { node, broker, log };
    jobs.append_plain(2).await;
    jobs.configure(&[("share.auto.offset.reset", "latest")]).await.unwrap();
    jobs.broker.queues().subscribe(NAME, "jobs", Vec::new()).await.unwrap();
    assert_eq!(jobs.take(&worker(1), 10).await, [(0, 1), (1, 1)]);
}

/// Regression: a renewal got the new, short duration. Its worker renewed at the old pace, and lost the lock.
#[tokio::test]
async fn a_lower_lock_duration_applies_only_to_new_locks() {
    let jobs = Jobs::start(&[("share.record.lock.duration.ms", "600000")]).await;
    jobs.append_plain(2).await;
    assert_eq!(jobs.take(&worker(1), 1).await, [(0, 1)]);
    jobs.configure(&[("share.record.lock.duration.ms", "1000")]).await.unwrap();
    jobs.acknowledge(&worker(1), 0, 0, Renew).await.unwrap();
    assert_eq!(jobs.take(&worker(2), 1).await, [(1, 1)]);
    assert_eq!(jobs.until(|info| info.waiting > 0).await.locked, 1);
    jobs.acknowledge(&worker(1), 0, 0, Accept).await.unwrap();
}

/// Regression: these records did not count, so `work --until-empty` ended before them.
#[tokio::test]
async fn records_behind_an_open_transaction_are_unfinished() {
    let jobs = Jobs::start(&[("share.isolation.level", "read_committed")]).await;
    begin_transaction(&jobs.broker, "billing", "jobs", "open").await;
    jobs.append_plain(1).await;
    assert!(jobs.is_empty().await);
    assert_eq!(jobs.until(|_| true).await.unfinished(), 2);
}

#[tokio::test]
async fn a_trim_wins_and_its_unfinished_records_are_counted() {
    let jobs = Jobs::start(&[]).await;
    jobs.append_plain(10).await;
    jobs.take(&worker(1), 3).await;
    jobs.acknowledge(&worker(1), 0, 0, Accept).await.unwrap();
    jobs.acknowledge(&worker(1), 1, 2, RELEASE).await.unwrap();
    jobs.broker.channels().trim(jobs.log, Offset(8)).await.unwrap();
    assert_eq!(jobs.take(&worker(1), 10).await, [(8, 1), (9, 1)]);
    assert_eq!(jobs.until(|_| true).await.removed, 7);
}

#[tokio::test]
async fn a_committed_queue_stops_before_an_open_transaction() {
    let jobs = Jobs::start(&[("share.isolation.level", "read_committed")]).await;
    jobs.append_plain(1).await;
    begin_transaction(&jobs.broker, "billing", "jobs", "open").await;
    jobs.append_plain(1).await;
    assert_eq!(jobs.take(&worker(1), 10).await, [(0, 1)]);
    // A new producer aborts the transaction, and leaves its own one open.
    begin_transaction(&jobs.broker, "billing", "jobs", "open").await;
    assert_eq!(jobs.take(&worker(1), 10).await, [(2, 1)]);
}
