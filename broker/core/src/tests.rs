//! Scenarios over a real node. Rules that need no node have their tests beside them.

mod access;
mod audit;
mod budgets;
mod certificates;
mod checks;
mod cluster;
mod continued;
mod duplicates;
mod events;
mod inspection;
mod queue_usage;
mod queues;
mod quotas;
mod readers;
mod search;
mod settings;
mod usage;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage as _};
use tidelog_messages::protocol::{
    ChannelStart, CopyPurpose, CursorInfo, FetchRequest, NewChannel, OffsetSpec,
};
use tidelog_testkit::eventually_async;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;
use crate::test_node::{GROUP, LIMITS, TestNode, batch_of};

async fn channel(broker: &Broker, name: &str) -> LogId {
    let generation = broker.channels().create_channel(new(name)).await.unwrap().generation;
    LogId { generation, partition: Partition(0) }
}

/// A node, its own broker, and the first log of a new channel.
async fn node_with_channel(name: &str) -> (TestNode, Arc<Broker>, LogId) {
    let (node, broker) = TestNode::start_with_broker().await;
    let log = channel(&broker, name).await;
    (node, broker, log)
}

/// Appends `batch` as a restore does.
async fn copy(
    broker: &Arc<Broker>,
    log: LogId,
    base: Offset,
    chain: tidelog_wire::ids::Chain,
    batch: Bytes,
    after: Option<tidelog_wire::ids::Chain>,
) -> Result<AcknowledgedBatch, BrokerError> {
    broker
        .records()
        .append(
            &tidelog_messages::protocol::Request::Copy {
                log,
                base,
                chain,
                after,
                purpose: CopyPurpose::Restore,
            },
            batch,
        )
        .await
        .await
}

fn new(name: &str) -> NewChannel {
    NewChannel { name: name.to_owned(), partitions: 2, replicas: None, segment_bytes: None }
}

fn fetch(log: LogId, offset: u64) -> FetchRequest {
    let offset = Offset(offset);
    FetchRequest {
        log,
        offset,
        max_bytes: 1 << 20,
        min_bytes: 1,
        max_wait_ms: 0,
        any_replica: false,
        isolation: Isolation::Uncommitted,
    }
}

/// A batch without its base offset and leader epoch, which the log writes.
fn sent(batch: &Bytes) -> Bytes {
    batch.slice(16..)
}

/// Counts the memory of a response, and has no limit unless it is full.
#[derive(Debug, Default)]
struct CountingBudget {
    bytes: usize,
    most: usize,
    full: bool,
    /// So many of the first calls of `grow` never succeed.
    refusals: usize,
    /// Whether it has no spare memory, and another response waits.
    is_scarce: bool,
}

impl ResponseBudget for CountingBudget {
    async fn grow(&mut self, bytes: usize) {
        if self.full || self.refusals > 0 {
            self.refusals = self.refusals.saturating_sub(1);
            std::future::pending::<()>().await;
        }
        self.bytes = self.bytes.max(bytes);
        self.most = self.most.max(bytes);
    }

    fn shrink(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
    }

    fn reserve_spare(&mut self, bytes: usize) -> usize {
        if !self.full && !self.is_scarce {
            self.bytes = self.bytes.max(bytes);
            self.most = self.most.max(bytes);
        }
        self.bytes
    }

    async fn wanted(&mut self) {
        if !self.is_scarce {
            std::future::pending::<()>().await;
        }
    }
}

async fn fetched(broker: &Broker, request: FetchRequest) -> Result<FetchedBatches, BrokerError> {
    broker.records().fetch(&request, &mut CountingBudget::default()).await
}

/// Longest time for an answer that does not wait for a deadline.
const PROMPT: Duration = Duration::from_secs(10);

/// Starts a fetch that waits up to 30 s if it finds too few bytes.
async fn waiting(
    broker: &Arc<Broker>,
    request: FetchRequest,
) -> tokio::task::JoinHandle<Result<FetchedBatches, BrokerError>> {
    let broker = Arc::clone(broker);
    let request = FetchRequest { max_wait_ms: 30_000, ..request };
    let fetching = tokio::spawn(async move { fetched(&broker, request).await });
    tokio::task::yield_now().await;
    fetching
}

#[tokio::test]
async fn an_acknowledged_batch_is_fetched_as_it_was_sent() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let batch = batch_of(&["paid", "shipped"]);
    let acknowledged = broker.records().produce(log, batch.clone()).await.unwrap();
    assert_eq!((acknowledged.base_offset, acknowledged.last_offset), (Offset(0), Offset(1)));
    let found = fetched(&broker, fetch(log, 0)).await.unwrap();
    assert_eq!(found.batches.iter().map(sent).collect::<Vec<_>>(), [sent(&batch)]);
    assert_eq!((found.next_offset, found.high_watermark), (Offset(2), Offset(2)));
    assert_eq!(broker.counts().append_records.get(), 2);
}

/// A producer with several batches in flight must not see them swapped, even if it awaits the
/// answers backwards.
#[tokio::test]
async fn batches_are_proposed_in_the_order_of_calls_however_late_they_are_awaited() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let batches = ["a", "b", "c", "d", "e"].map(|value| batch_of(&[value]));
    let mut answers: Vec<_> =
        batches.iter().map(|batch| broker.records().produce(log, batch.clone())).collect();
    while let Some(answer) = answers.pop() {
        let offset = u64::try_from(answers.len()).unwrap();
        assert_eq!(answer.await.unwrap().base_offset, Offset(offset));
    }

    let found = fetched(&broker, fetch(log, 0)).await.unwrap().batches;
    assert_eq!(found.iter().map(sent).collect::<Vec<_>>(), batches.each_ref().map(sent));
}

#[tokio::test]
async fn a_stale_generation_is_told_which_one_is_current() {
    let (_node, broker, old) = node_with_channel("orders").await;
    broker.channels().delete_channel("orders", None).await.unwrap();
    let error = broker.records().produce(old, batch_of(&["x"])).await.unwrap_err();
    assert!(matches!(error, BrokerError::UnknownLog { .. }), "{error}");
    let new = channel(&broker, "orders").await;
    let mismatch = BrokerError::GenerationMismatch { asked: old.generation, current: new.generation };
    assert_eq!(broker.records().produce(old, batch_of(&["x"])).await, Err(mismatch.clone()));
    assert_eq!(broker.channels().delete_channel("orders", Some(old.generation)).await, Err(mismatch));
}

#[tokio::test]
async fn what_does_not_exist_is_an_error_that_says_what_there_is() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let beyond = LogId { partition: Partition(2), ..log };
    let text = broker.records().produce(beyond, batch_of(&["x"])).await.unwrap_err().to_string();
    assert!(text.contains("the channel has 2 partitions"), "{text}");

    let unknown = LogId { generation: Generation(99), ..log };
    assert!(matches!(fetched(&broker, fetch(unknown, 0)).await, Err(BrokerError::NotReady { .. })));
    let error = broker.channels().delete_channel("nothing", None).await.unwrap_err();
    assert_eq!(error, BrokerError::UnknownChannel { name: "nothing".to_owned() });

    let error = broker.channels().create_channel(new("orders")).await.unwrap_err();
    assert_eq!(error, BrokerError::ChannelExists { name: "orders".to_owned() });
    let error = broker.cluster().transfer_leader(GroupId(99), NodeId(0)).await.unwrap_err();
    assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{error}");
}

/// Regression: an election moved the leadership while a client asked for the same transfer. The new
/// leader waited for another node to take over, and then reported a failure.
#[tokio::test]
async fn a_transfer_to_the_leader_itself_is_complete() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let transfer = broker.cluster().transfer_leader(GROUP, NodeId(0));
    assert_eq!(tokio::time::timeout(PROMPT, transfer).await, Ok(Ok(())));
}

#[tokio::test]
async fn offsets_outside_of_the_log_are_refused_with_its_bounds() {
    let (_node, broker, log) = node_with_channel("orders").await;
    for value in ["a", "b", "c"] {
        broker.records().produce(log, batch_of(&[value])).await.unwrap();
    }

    assert_eq!(broker.channels().trim(log, Offset(1)).await, Ok(Offset(1)));
    let out = |asked| BrokerError::OffsetOutOfRange { log, asked, start: Offset(1), end: Offset(3) };
    assert_eq!(fetched(&broker, fetch(log, 0)).await, Err(out(Offset(0))));
    assert_eq!(fetched(&broker, fetch(log, 4)).await, Err(out(Offset(4))));
    assert_eq!(broker.channels().trim(log, Offset(4)).await, Err(out(Offset(4))));
    assert_eq!(broker.records().offset_at(log, OffsetSpec::Earliest, false).await, Ok(Offset(1)));
    assert_eq!(broker.records().offset_at(log, OffsetSpec::Latest, false).await, Ok(Offset(3)));
    assert_eq!(broker.records().offset_at(log, OffsetSpec::Time(TimestampMs(0)), false).await, Ok(Offset(1)));
}

/// Story: kafkajs sent a record with an old time and one without, which gets the current time. It wrote
/// the old time into the header of the batch, so a lookup by time skipped the newer record.
#[tokio::test]
async fn a_record_is_found_by_its_time_although_the_header_has_an_earlier_one() {
    let (_node, broker, log) = node_with_channel("orders").await;
    for codec in [Codec::None, Codec::Gzip] {
        let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
        for time in [1_000, 5_000] {
            let pushed = builder.push(TimestampMs(time), None, Some(b"value"), &[]);
            assert_eq!(pushed, Ok(PushOutcome::Taken));
        }

        let sent = builder.build(None).unwrap().with_max_timestamp(TimestampMs(1_000));
        let base = broker.records().produce(log, sent.into_bytes()).await.unwrap().base_offset;
        let found = broker.records().offset_at(log, OffsetSpec::Time(TimestampMs(2_000)), false).await;
        assert_eq!(found, Ok(Offset(base.get() + 1)), "{codec:?}");
        broker.channels().trim(log, Offset(base.get() + 2)).await.unwrap();
    }
}

#[tokio::test]
async fn a_batch_above_the_limit_and_bytes_that_are_no_batch_are_not_appended() {
    let node = TestNode::start().await;
    let broker = node.broker(Limits { batch_bytes: 200, ..LIMITS });
    let log = channel(&broker, "orders").await;
    let large = batch_of(&["x".repeat(300).as_str()]);
    let error = broker.records().produce(log, large.clone()).await.unwrap_err();
    let bytes = u64::try_from(large.len()).unwrap();
    assert_eq!(error, BrokerError::BatchTooLarge { bytes, max: 200 });

    let error = broker.records().produce(log, Bytes::from_static(b"no batch")).await.unwrap_err();
    assert!(matches!(error, BrokerError::InvalidBatch { .. }), "{error}");
    let mut damaged = batch_of(&["x"]).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let error = broker.records().produce(log, Bytes::from(damaged)).await.unwrap_err();
    assert!(matches!(error, BrokerError::CorruptBatch { .. }), "{error}");
    assert_eq!(broker.records().offset_at(log, OffsetSpec::Latest, false).await, Ok(Offset(0)));
}

#[tokio::test]
async fn a_waiting_fetch_is_woken_by_the_batch_it_waits_for() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let fetching = waiting(&broker, fetch(log, 0)).await;
    let started = tokio::time::Instant::now();
    broker.records().produce(log, batch_of(&["late"])).await.unwrap();
    assert_eq!(fetching.await.unwrap().unwrap().batches.len(), 1);
    assert!(started.elapsed() < Duration::from_secs(30), "it did not wait for its time to pass");
}

#[tokio::test]
async fn a_fetch_that_waited_in_vain_is_answered_empty_after_its_time() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let started = tokio::time::Instant::now();
    let found = fetched(&broker, FetchRequest { max_wait_ms: 30, ..fetch(log, 0) }).await.unwrap();
    assert_eq!((found.batches.len(), found.next_offset), (0, Offset(0)));
    assert!(started.elapsed() >= Duration::from_millis(30));
}

#[tokio::test]
async fn a_node_that_stops_answers_waiting_fetches_and_takes_nothing_new() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let fetching = waiting(&broker, fetch(log, 0)).await;
    broker.begin_stop();
    let found = tokio::time::timeout(PROMPT, fetching).await.expect("the stop ends the fetch");
    assert!(found.unwrap().unwrap().batches.is_empty());
    let stopping = BrokerError::Propose(ProposeError::Stopping);
    assert_eq!(broker.records().produce(log, batch_of(&["x"])).await, Err(stopping));
    assert_eq!(broker.cluster().readiness().await.stage, Stage::Stopping);
}

#[tokio::test]
async fn a_fetch_keeps_to_its_bytes_but_always_gives_one_batch() {
    let (_node, broker, log) = node_with_channel("orders").await;
    for value in ["a", "b", "c"] {
        broker.records().produce(log, batch_of(&[value])).await.unwrap();
    }

    let one = batch_of(&["a"]).len();
    let tiny = FetchRequest { max_bytes: 1, ..fetch(log, 0) };
    // The fetch reserves memory for what it may read, and keeps what it has read.
    let mut budget = CountingBudget::default();
    assert_eq!(broker.records().fetch(&tiny, &mut budget).await.unwrap().batches.len(), 1);
    assert_eq!((budget.most, budget.bytes), (LIMITS.batch_bytes, one));

    let two = FetchRequest { max_bytes: u32::try_from(2 * one).unwrap(), ..fetch(log, 0) };
    let found = fetched(&broker, two).await.unwrap();
    assert_eq!((found.batches.len(), found.next_offset), (2, Offset(2)));
}

/// Regression: a fetch waited for 1 MiB, however small its batch was. Then it kept that batch while it waited for more
/// records, although other fetches had no memory.
#[tokio::test]
async fn with_scarce_memory_a_fetch_waits_only_for_its_first_batch_and_not_for_more_records() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let batch = batch_of(&["x"]);
    broker.records().produce(log, batch.clone()).await.unwrap();
    let mut scarce = CountingBudget { is_scarce: true, refusals: 1, ..CountingBudget::default() };
    let request = FetchRequest { min_bytes: 1 << 20, max_wait_ms: 30_000, ..fetch(log, 0) };
    let fetching = broker.records().fetch(&request, &mut scarce);
    let found = tokio::time::timeout(PROMPT, fetching).await.expect("the fetch waits for more").unwrap();
    assert_eq!((scarce.most, scarce.bytes), (batch.len(), batch.len()));
    assert_eq!(found.batches.len(), 1);
}

/// Story: a fetch that found no memory for its response waited without end, whatever time its
/// client had given, and a stopping node waited with it. An empty response would have said that
/// there is nothing to read.
#[tokio::test]
async fn a_fetch_without_free_budget_is_told_to_retry() {
    let node = TestNode::start().await;
    let log = channel(&node.broker(LIMITS), "orders").await;
    node.broker(LIMITS).records().produce(log, batch_of(&["x"])).await.unwrap();

    let hasty = node.broker(Limits { request: Duration::from_millis(20), ..LIMITS });
    let mut full = CountingBudget { full: true, ..CountingBudget::default() };
    let error = hasty.records().fetch(&fetch(log, 0), &mut full).await.unwrap_err();
    assert!(matches!(error, BrokerError::NotReady { .. }), "{error}");

    let broker = node.broker(LIMITS);
    let stopping = async { broker.begin_stop() };
    let request = fetch(log, 0);
    let (error, ()) = tokio::join!(broker.records().fetch(&request, &mut full), stopping);
    assert_eq!(error, Err(ProposeError::Stopping.into()));
}

/// Story: a lookup by time may decompress a batch of 64 MiB, and nothing limited how many did so at
/// once. 256 small requests of one client could take all the memory of a node.
#[tokio::test]
async fn lookups_by_time_take_turns() {
    let node = TestNode::start().await;
    let log = channel(&node.broker(LIMITS), "orders").await;
    let broker = node.broker(Limits { request: Duration::from_millis(20), ..LIMITS });
    let others = broker.records().time_lookups().block().await;
    let look_up = || broker.records().offset_at(log, OffsetSpec::Time(TimestampMs(0)), false);
    let error = look_up().await.unwrap_err();
    assert!(matches!(error, BrokerError::NotReady { .. }), "{error}");
    drop(others);
    assert_eq!(look_up().await, Ok(Offset(0)));
}

/// The files below `dir`.
fn files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = OsStorage.list(dir) else { return vec![dir.to_owned()] };
    entries.iter().flat_map(|entry| files(&dir.join(&entry.name))).collect()
}

/// Changes one byte of the record `value`, wherever it is in the segments of the node.
fn damage(data_dir: &Path, value: &str) {
    for path in files(&data_dir.join("logs")) {
        let file = OsStorage.open(&path, OpenMode::ReadWrite).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_at(Position(0), &mut bytes).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|found| found == value.as_bytes()) {
            file.write_at(Position(u64::try_from(at).unwrap()), &[b"?"]).unwrap();
            return;
        }
    }
    panic!("no segment contains {value}");
}

#[tokio::test]
async fn a_damaged_range_costs_its_offsets_and_no_others() {
    let mut node = TestNode::start().await;
    let log = {
        let broker = node.broker(LIMITS);
        let log = channel(&broker, "orders").await;
        for value in ["the first", "the second", "the third"] {
            broker.records().produce(log, batch_of(&[value])).await.unwrap();
        }
        log
    };

    node.restart_after(|data_dir| damage(data_dir, "the second")).await;
    let broker = node.broker(LIMITS);
    assert_eq!(fetched(&broker, fetch(log, 0)).await.unwrap().next_offset, Offset(1));

    let error = fetched(&broker, fetch(log, 1)).await.unwrap_err();
    assert_eq!(error, BrokerError::DamagedRange { log, start: Offset(1), end: Offset(2) });
    assert_eq!(fetched(&broker, fetch(log, 2)).await.unwrap().batches.len(), 1);

    let piece = broker.records().verify(log, Offset(0)).await.unwrap();
    assert_eq!(
        piece.bad.iter().map(|bad| (bad.start, bad.end)).collect::<Vec<_>>(),
        [(Offset(1), Offset(2))]
    );
}

/// Regression: a waiting fetch learned of the deletion only when a checkpoint removed the files,
/// up to 30 s later.
#[tokio::test]
async fn a_fetch_that_waits_on_a_log_that_ends_is_told_at_once() {
    let (_node, broker, log) = node_with_channel("orders").await;
    let fetching = waiting(&broker, fetch(log, 0)).await;
    broker.channels().delete_channel("orders", None).await.unwrap();
    let error = tokio::time::timeout(PROMPT, fetching).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, BrokerError::UnknownLog { .. }), "{error}");
}

/// Regression: a busy node removed the log before the waiting fetch ran again. The fetch then said "not ready" about a deleted
/// channel.
#[tokio::test]
async fn a_fetch_that_wakes_after_the_removal_of_its_log_is_told_of_the_deletion() {
    let (node, broker) = TestNode::start_with_broker().await;
    let log = channel(&broker, "orders").await;
    let other = channel(&broker, "other").await;
    let reader = node.handle().reader(log).unwrap();
    let mut fetching = Box::pin(fetched(&broker, FetchRequest { max_wait_ms: 30_000, ..fetch(log, 0) }));
    assert!(futures_util::FutureExt::now_or_never(fetching.as_mut()).is_none());

    broker.channels().delete_channel("orders", None).await.unwrap();
    let deadline = broker.effects().after(test_node::TIMEOUT);
    while !matches!(reader.read(Offset(0), 1), Err(tidelog_engine::log::ReadError::Removed { .. })) {
        assert!(!broker.effects().has_passed(deadline), "checkpoints remove the log");
        broker.records().produce(other, batch_of(&["x"])).await.unwrap();
        node.handle().request_checkpoints();
    }

    let error = fetching.await.unwrap_err();
    assert!(matches!(error, BrokerError::UnknownLog { .. }), "{error}");
}

/// Regression: a log closed during a lookup of its start, and the answer left out the archived records. A queue then forgot the
/// dead letters whose letters only the archive had.
#[tokio::test]
async fn a_log_that_closes_during_a_lookup_has_no_start() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let (reader, _) = broker.reader(channel(&broker, "orders").await, false).await.unwrap();
    assert_eq!(broker.records().start_of(&reader), Ok(Offset(0)));
    broker.channels().delete_channel("orders", None).await.unwrap();
    assert!(matches!(broker.records().start_of(&reader), Err(BrokerError::NotReady { .. })));
}

/// Regression: a fetch that waited for more bytes dropped the batches that it had read when the
/// channel was deleted.
#[tokio::test]
async fn a_fetch_returns_what_it_read_before_its_channel_was_deleted() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().produce(log, batch_of(&["x"])).await.unwrap();
    let fetching = waiting(&broker, FetchRequest { min_bytes: 1 << 20, ..fetch(log, 0) }).await;
    broker.channels().delete_channel("orders", None).await.unwrap();
    let found = tokio::time::timeout(PROMPT, fetching).await.unwrap().unwrap().unwrap();
    assert_eq!((found.batches.len(), found.next_offset), (1, Offset(1)));
}

#[tokio::test]
async fn before_consensus_has_started_everything_is_not_ready() {
    let broker = Arc::new(Broker::new(NodeId(3), LIMITS, BTreeSet::new(), Arc::default(), Effects::system()));
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    assert!(matches!(
        broker.records().produce(log, batch_of(&["x"])).await,
        Err(BrokerError::NotReady { .. })
    ));
    assert!(matches!(broker.channels().init_producer().await, Err(BrokerError::NotReady { .. })));

    let readiness = broker.cluster().readiness().await;
    assert_eq!((readiness.ready, readiness.stage), (false, Stage::Recovering));
    assert!(broker.cluster().view().is_none());
}

#[tokio::test]
async fn a_node_is_ready_once_every_group_has_a_leader() {
    let node = TestNode::start().await;
    let readiness = node.broker(LIMITS).cluster().readiness().await;
    assert!(readiness.ready && readiness.registered, "{readiness:?}");
    assert_eq!(
        (readiness.stage, readiness.replicas_wanted, readiness.replicas_ready),
        (Stage::Serving, 2, 2)
    );

    let alone = TestNode::start_without_quorum().await;
    let readiness = alone.broker(LIMITS).cluster().readiness().await;
    assert_eq!((readiness.ready, readiness.stage), (false, Stage::Joining));
    assert_eq!(readiness.waiting_for_leader, [GroupId::META, GROUP]);
}

/// Without a quorum a node changes nothing, says so, and still shows what it knows.
#[tokio::test]
async fn what_the_cluster_should_look_like_is_told_without_a_majority_too_and_said_to_be_old() {
    let node = TestNode::start().await;
    assert!(node.broker(LIMITS).cluster().members().await.unwrap().current);
    let alone = TestNode::start_without_quorum().await;
    let broker = alone.broker(Limits { request: Duration::from_millis(20), ..LIMITS });
    let members = broker.cluster().members().await.unwrap();
    assert_eq!((members.current, members.nodes.len()), (false, 3));
    let no_leader = BrokerError::Propose(ProposeError::NoLeader { group: GroupId::META });
    assert_eq!(broker.channels().init_producer().await, Err(no_leader));
}

#[tokio::test]
async fn producer_ids_are_never_handed_out_twice() {
    let (_node, broker) = TestNode::start_with_broker().await;
    assert_ne!(
        broker.channels().init_producer().await.unwrap(),
        broker.channels().init_producer().await.unwrap()
    );
}

#[tokio::test]
async fn cursors_are_read_by_name_or_all() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().produce(log, batch_of(&["a", "b"])).await.unwrap();
    for (name, offset) in [("reader", 1), ("writer", 2)] {
        broker.channels().set_cursor(log, name.to_owned(), Some(Offset(offset))).await.unwrap();
    }

    let one = broker.channels().cursors(log, Some("reader")).await.unwrap();
    assert_eq!(one, [CursorInfo { name: "reader".to_owned(), offset: Offset(1) }]);
    assert_eq!(broker.channels().cursors(log, None).await.unwrap().len(), 2);
    assert_eq!(broker.channels().cursors(log, Some("nobody")).await, Ok(Vec::new()));
    let error = broker.channels().set_cursor(log, String::new(), None).await.unwrap_err();
    assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{error}");
}

/// Story: an idle node admitted 256 appends at a time, also from one request. It refused 740 of 1,000 partitions. And
/// the end offsets of these partitions took one quorum round each.
#[tokio::test]
async fn an_idle_node_takes_a_request_for_many_partitions() {
    const PARTITIONS: u32 = 1_000;
    let (_node, broker) = TestNode::start_with_broker().await;
    let generation = broker
        .channels()
        .create_channel(NewChannel { partitions: PARTITIONS, ..new("wide") })
        .await
        .unwrap()
        .generation;

    let batch = |partition| PartitionBatch {
        channel: ChannelRef::Name("wide"),
        partition,
        records: batch_of(&["x"]),
        condition: None,
        refusal: None,
    };

    let batches = (0..PARTITIONS.cast_signed()).map(batch).collect();
    let produced = broker.records().pipeline().produce(None, batches, Duration::MAX).await.await;
    assert_eq!(produced.iter().find(|produced| !matches!(produced.result, Some(Ok(_)))), None);

    let logs = (0..=PARTITIONS).map(|partition| LogId { generation, partition: Partition(partition) });
    let mut ends = broker
        .records()
        .list_offsets(&logs.map(|log| (log, OffsetQuery::Latest)).collect::<Vec<_>>(), Isolation::Uncommitted)
        .await;
    assert!(matches!(ends.pop(), Some(Err(BrokerError::UnknownLog { .. }))));
    assert_eq!(ends, vec![Ok(Some((Offset(1), None))); produced.len()]);
}
