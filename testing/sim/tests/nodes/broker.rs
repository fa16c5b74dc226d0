//! Requests at a broker whose node is behind the others.

use std::sync::atomic::{AtomicUsize, Ordering};

use tidelog_archive::Objects as _;
use tidelog_broker::{
    Broker, BrokerError, ChannelRef, FetchLimits, Isolation, LogFetch, PartitionBatch, Protocol,
    ResponseBudget, SettingChange, TransactionContext, TransactionSession,
};
use tidelog_engine::transactions::ABORTS_LISTED;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetFetchRequestGroup,
};
use tidelog_messages::protocol::{self, Answer, ConsumerRequest, FetchRequest};
use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::Setting;
use tidelog_state::logs::LogCommand;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::records::TransactionEnd;

use super::*;

pub(crate) struct UnlimitedBudget;

impl ResponseBudget for UnlimitedBudget {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}

impl Cluster {
    pub(crate) fn broker(&self, number: usize) -> Arc<Broker> {
        Arc::clone(&self.nodes[number].running.as_ref().unwrap().broker)
    }

    fn archiving() -> Self {
        let mut cluster = Self::new(1);
        cluster.settings.checkpoint_bytes = 500;
        cluster.settings.archived_beyond = Some(0);
        cluster.store = Some(Arc::new(Store::new(Chance::new(1))));
        cluster
    }

    /// Begins with a log whose three records only the archive has.
    async fn begin_with_archived_records(&mut self) -> (GroupId, LogId) {
        let group = self.begin_settled().await;
        let log = self.broker(2).channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        self.leave_to_archive(log).await;
        (group, log)
    }

    /// Waits until only the archive has the records of a log.
    pub(crate) async fn leave_to_archive(&self, log: LogId) {
        let end = self.node(1).reader(log).unwrap().end();
        let set = [(Setting::LocalRetentionMs, 1)].into();
        let change = ChannelChange::Settings { set, reset: Vec::new() };
        let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
        self.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;
        let start = |cluster: &Self| cluster.node(2).reader(log).map(|reader| reader.start());
        self.wait("only the archive has the records", |cluster| start(cluster) == Some(end)).await;
    }

    /// Creates the topic again and commits offset 3 for it. Then node 2, which knows only the old topic, becomes
    /// the coordinator.
    async fn begin_with_an_old_coordinator(&mut self) -> GroupId {
        let group = self.begin_settled().await;
        let first = self.broker(1);
        assert_eq!(commit(&first, 1, "old topic").await, ErrorCode::NONE);
        self.cut(0, 2);
        first.channels().delete_channel("orders", None).await.unwrap();

        let new = protocol::NewChannel {
            name: "orders".to_owned(),
            partitions: 1,
            replicas: None,
            segment_bytes: None,
        };

        first.channels().create_channel(new).await.unwrap();
        assert_eq!(commit(&first, 3, "earlier").await, ErrorCode::NONE);
        first.cluster().transfer_leader(group, NodeId(2)).await.unwrap();
        self.wait("node 2 serves", |cluster| cluster.node(2).status(group).unwrap().serves).await;
        let generation = |number| self.node(number).catalogue().channel("orders").unwrap().generation;
        assert_ne!(generation(2), generation(1), "node 2 has an old catalogue");
        group
    }

    /// Repairs all links, and returns the broker of node 1 once it is the coordinator again.
    async fn preferred_coordinator(&self, group: GroupId) -> Arc<Broker> {
        self.links.join();
        self.wait("the preferred node leads", |cluster| {
            cluster.node(2).leader(group) == Some(NodeId(1)) && cluster.node(1).status(group).unwrap().serves
        })
        .await;
        self.broker(1)
    }

    /// Fills the raft log until node 2, which must be cut off, can catch up only with a snapshot.
    pub(crate) async fn leave_behind(&self, group: GroupId, log: LogId) {
        let status = |number| self.node(number).status(group).unwrap();
        let deadline = self.now() + TIMEOUT;
        while status(0).first.min(status(1).first).get() <= status(2).last.get() + 1 {
            assert!(self.now() < deadline, "the raft logs are not compacted");
            let command = LogCommand::SetCursor { name: "filler".to_owned(), offset: Offset(3) };
            self.done(group, Command::Log { log, command }, |_| true).await;
        }
    }
}

async fn commit(broker: &Broker, committed_offset: i64, metadata: &str) -> ErrorCode {
    let committed_metadata = Some(metadata.to_owned());
    let partitions =
        vec![OffsetCommitRequestPartition { committed_offset, committed_metadata, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "orders".to_owned(), partitions }];
    let request = OffsetCommitRequest { group_id: "billing".to_owned(), topics, ..Default::default() };
    broker.consumer_groups().commit_offsets(request).await.topics[0].partitions[0].error_code
}

async fn delete_offset(broker: &Broker) -> Result<ErrorCode, ErrorCode> {
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".to_owned(), partitions }];
    let request = OffsetDeleteRequest { group_id: "billing".to_owned(), topics };
    let deleted = broker.consumer_groups().delete_offsets(request).await;
    deleted.map(|deleted| deleted.topics[0].partitions[0].error_code)
}

/// The committed offsets that `tidelog group describe` shows.
async fn describe(broker: &Broker) -> Result<Vec<Option<Offset>>, BrokerError> {
    let answer =
        broker.consumer_groups().answer(ConsumerRequest::Describe { name: "billing".to_owned() }).await;
    answer.map(|answer| {
        let Answer::ConsumerGroup(Some(info)) = &answer else { panic!("{answer:?}") };
        info.partitions.iter().map(|partition| partition.committed).collect()
    })
}

/// Regression: a leader was paused and replaced. Then a consumer asked it for an offset beyond its end. It caught up
/// with a snapshot, but compared the offset with the log from before. So it answered "out of range", after which a
/// consumer skips records or reads them again.
#[test]
fn a_deposed_leader_that_catches_up_with_a_snapshot_knows_the_new_end() {
    const PAUSE_MICROS: u64 = 10_000_000;
    let mut cluster = Cluster::new(1);
    cluster.settings.checkpoint_bytes = 500;
    cluster.play(async |cluster| {
        let group = cluster.begin_settled().await;
        let broker = cluster.broker(1);
        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        let continues = cluster.now() + Duration::from_micros(PAUSE_MICROS);
        cluster.processes.pause(cluster.nodes[1].running.as_ref().unwrap().process.number, PAUSE_MICROS);
        cluster
            .wait("another node leads", |cluster| {
                cluster.node(0).leader(group).is_some_and(|to| to != NodeId(1))
            })
            .await;
        for value in 3..200 {
            cluster.append(group, log, value).await;
        }

        cluster.pause(continues - cluster.now() - Duration::from_millis(10)).await;
        let offset = Offset(199);
        let request = FetchRequest {
            log,
            offset,
            max_bytes: 1_000,
            min_bytes: 1,
            max_wait_ms: 0,
            any_replica: false,
            isolation: Isolation::Uncommitted,
        };

        let fetched = broker.records().fetch(&request, &mut UnlimitedBudget).await;
        assert!(matches!(fetched, Ok(_) | Err(BrokerError::Propose(_))), "{fetched:?}");
        assert_eq!(cluster.node(1).reader(log).unwrap().end(), Offset(200), "it has waited for the snapshot");
    });
}

/// Regression: a node searched the archive for a time. Meanwhile a snapshot replaced its log, and the wanted record
/// was then only in the archive. The node looked for such a move in the log from before, so it skipped the record.
#[test]
fn a_search_by_time_finds_a_record_that_a_snapshot_moves_to_the_archive() {
    const TIME: TimestampMs = TimestampMs(1_000);
    // Some operations of the simulated store fail, and their searches with them. So many can ask the archive at once.
    const SEARCHES: usize = 16;
    Cluster::archiving().play(async |cluster| {
        let (group, log) = cluster.begin_with_archived_records().await;
        let broker = cluster.broker(2);
        let start = |cluster: &Cluster, number| cluster.node(number).reader(log).map(|reader| reader.start());
        let append = Command::Append { log, append_time: TimestampMs(1), batch: batch_at(TIME, 3) };
        cluster.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
        cluster.wait_for_records(log, 4).await;
        cluster.cut(0, 2);
        cluster.cut(1, 2);

        // Each search asks the archive for the old records. It continues only when the test awaits it.
        let before = cluster.node(2).reader(log).unwrap();
        let mut searches: Vec<_> =
            (0..SEARCHES).map(|_| Box::pin(broker.records().record_at_time(log, true, TIME))).collect();
        for search in &mut searches {
            assert!(search.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }

        cluster
            .wait("the record leaves the other nodes", |cluster| start(cluster, 1) == Some(Offset(4)))
            .await;
        cluster.leave_behind(group, log).await;
        cluster.links.join();
        cluster.wait("node 2 catches up", |cluster| start(cluster, 2) == Some(Offset(4))).await;
        assert_eq!(before.start(), Offset(3), "a snapshot has replaced the log");

        let mut found = Vec::new();
        for search in searches {
            found.push(search.await);
        }
        found.retain(|found| !matches!(found, Err(BrokerError::NotReady { .. })));
        found.dedup();
        assert_eq!(found, [Ok(Some((Offset(3), TIME)))]);
    });
}

/// Regression: a new coordinator did not know yet that a topic was created again. It stored a commit for the old
/// topic, and acknowledged it. But reads returned the earlier commit for the new one, or its first offset.
#[test]
fn a_coordinator_with_an_old_catalogue_loses_no_commit() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_with_an_old_coordinator().await;
        let result = commit(&cluster.broker(2), 3, "later").await;
        cluster.links.join();
        let all = OffsetFetchRequestGroup { group_id: "billing".to_owned(), ..Default::default() };
        cluster.pause(Duration::from_secs(10)).await;
        let coordinator = usize::try_from(cluster.node(0).leader(group).unwrap().get()).unwrap();
        let found = cluster.broker(coordinator).consumer_groups().fetch_offsets(all).await;
        let expected = if result == ErrorCode::NONE { "later" } else { "earlier" };
        assert_eq!(found.topics[0].partitions[0].metadata.as_deref(), Some(expected), "{result:?}");
    });
}

/// Regression: a new coordinator did not know yet that a topic was created again. It looked for an offset of the old
/// topic, deleted nothing, and acknowledged the deletion. The offset of the new topic stayed.
#[test]
fn a_coordinator_with_an_old_catalogue_loses_no_deletion_of_an_offset() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_with_an_old_coordinator().await;
        let mut result = delete_offset(&cluster.broker(2)).await;
        let coordinator = cluster.preferred_coordinator(group).await;
        // A client retries after these codes.
        if matches!(result, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS | ErrorCode::NOT_COORDINATOR)) {
            result = delete_offset(&coordinator).await;
        }

        assert_eq!(result, Ok(ErrorCode::NONE));
        let all = OffsetFetchRequestGroup { group_id: "billing".to_owned(), ..Default::default() };
        let found = coordinator.consumer_groups().fetch_offsets(all).await;
        assert!(found.error_code == ErrorCode::NONE && found.topics.is_empty(), "{found:?}");
    });
}

/// Regression: a new coordinator did not know yet that a topic was created again. It left out the offset of the new
/// topic, so `tidelog group describe` showed a group without commits.
#[test]
fn a_coordinator_with_an_old_catalogue_hides_no_commit_in_a_description() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_with_an_old_coordinator().await;
        let mut committed = describe(&cluster.broker(2)).await;
        // A client retries after these errors.
        if matches!(committed, Err(BrokerError::NotReady { .. } | BrokerError::Propose(_))) {
            let coordinator = cluster.preferred_coordinator(group).await;
            committed = describe(&coordinator).await;
        }
        assert_eq!(committed, Ok(vec![Some(Offset(3))]));
    });
}

/// Regression: a node that had missed a change of `cleanup.policy` added a value to the old list. The topic then had
/// retention, which nobody had asked for.
#[test]
fn a_node_with_an_old_catalogue_does_not_change_a_list() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        cluster.cut(0, 2);
        let change = |change| BTreeMap::from([("cleanup.policy".to_owned(), change)]);
        let set = change(SettingChange::Set("compact".to_owned()));
        cluster.broker(0).channels().change_settings("orders", &set, false).await.unwrap();
        let append = change(SettingChange::Append("compact".to_owned()));
        let refused = cluster.broker(2).channels().change_settings("orders", &append, true).await;
        assert!(matches!(refused, Err(BrokerError::NotReady { .. })), "{refused:?}");
    });
}

/// Trims a log while a fetch waits for its memory.
struct TrimmingBudget {
    broker: Arc<Broker>,
    log: LogId,
    has_refused: bool,
}

impl ResponseBudget for TrimmingBudget {
    async fn grow(&mut self, _: usize) {
        if !std::mem::replace(&mut self.has_refused, true) {
            std::future::pending::<()>().await;
        }
        self.broker.channels().trim(self.log, Offset(2)).await.unwrap();
    }

    fn reserve_spare(&mut self, _: usize) -> usize {
        0
    }

    fn shrink(&mut self, _: usize) {}
}

/// Regression: a trim overtook a fetch, which then looked for the records in the archive. The consumer got a storage
/// error that said that the archive lacks them.
#[test]
fn a_fetch_that_a_trim_overtakes_is_out_of_range() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        let broker = cluster.broker(1);
        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        let offset = Offset(0);
        let request = FetchRequest {
            log,
            offset,
            max_bytes: 1_000,
            min_bytes: 1,
            max_wait_ms: 0,
            any_replica: false,
            isolation: Isolation::Uncommitted,
        };

        let mut budget = TrimmingBudget { broker: Arc::clone(&broker), log, has_refused: false };
        let fetched = broker.records().fetch(&request, &mut budget).await;
        assert_eq!(
            fetched,
            Err(BrokerError::OffsetOutOfRange { log, asked: offset, start: Offset(2), end: Offset(3) })
        );
    });
}

/// Regression: a replica that was cut off had missed a trim. It looked for the removed records in the archive, and told
/// its client that they are lost.
#[test]
fn a_replica_that_has_missed_a_trim_reports_no_records_as_lost() {
    Cluster::archiving().play(async |cluster| {
        let (group, log) = cluster.begin_with_archived_records().await;
        let broker = cluster.broker(2);
        cluster.cut(0, 2);
        cluster.cut(1, 2);
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(3) } };
        cluster.done(group, trim, |outcome| matches!(outcome, Outcome::LogStartSet { .. })).await;
        cluster.pause(Duration::from_secs(60)).await;

        let request = FetchRequest {
            log,
            offset: Offset(0),
            max_bytes: 1_000,
            min_bytes: 1,
            max_wait_ms: 0,
            any_replica: true,
            isolation: Isolation::Uncommitted,
        };

        // Some operations of the simulated store fail, and their fetches with them.
        for _ in 0..8 {
            let error = broker.records().fetch(&request, &mut UnlimitedBudget).await.unwrap_err();
            assert!(matches!(error, BrokerError::NotReady { .. } | BrokerError::Propose(_)), "{error}");
        }
    });
}

/// Regression: a consumer read old records of one partition and new ones of another. While the object store was silent, the
/// new records came only after the time limit of the request.
#[test]
fn a_silent_store_does_not_delay_the_new_records_of_a_fetch() {
    Cluster::archiving().play(async |cluster| {
        let (group, log) = cluster.begin_with_archived_records().await;
        let broker = cluster.broker(2);
        cluster.store.as_ref().unwrap().fall_silent();

        let isolation = Isolation::Uncommitted;
        let from =
            |offset| LogFetch { log, offset: Offset(offset), bytes_max: 1_000, any_replica: true, isolation };
        let limits = FetchLimits { bytes_min: 1, bytes_max: 1_000, wait: Duration::from_millis(100) };
        let old_and_new = [from(0), from(3)];
        let begun = cluster.now();
        let mut budget = UnlimitedBudget;
        let later = async {
            cluster.pause(Duration::from_millis(20)).await;
            cluster.append(group, log, 3).await;
        };
        let (fetched, ()) =
            tokio::join!(broker.records().fetch_many(&old_and_new, limits, &mut budget), later);
        let counts: Vec<_> =
            fetched.into_iter().map(|found| found.map(|found| found.batches.len())).collect();
        assert_eq!(counts, [Ok(0), Ok(1)]);
        assert!(cluster.now() - begun < Duration::from_secs(1), "in virtual time");
    });
}

fn from(log: LogId, offset: Offset, isolation: Isolation) -> LogFetch {
    LogFetch { log, offset, bytes_max: 800 << 10, any_replica: true, isolation }
}

const SOON: FetchLimits = FetchLimits { bytes_min: 1, bytes_max: 4 << 20, wait: Duration::from_millis(100) };

/// Story: each fetch of new records changed the thread twice, and waited behind the reads of consumers that lag.
#[test]
fn a_consumer_at_the_end_of_a_log_needs_no_thread_for_its_reads() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_settled().await;
        let broker = cluster.broker(1);
        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        let fetch = async |offsets: &[u64]| {
            let logs: Vec<_> =
                offsets.iter().map(|at| from(log, Offset(*at), Isolation::Uncommitted)).collect();
            let found = broker.records().fetch_many(&logs, SOON, &mut UnlimitedBudget).await;
            found.into_iter().map(|found| found.unwrap().batches.len()).collect::<Vec<_>>()
        };

        assert_eq!(fetch(&[0]).await, [3]);
        cluster.append(group, log, 3).await;
        let at_once = pin!(fetch(&[3])).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(at_once, Poll::Ready(vec![1]));

        // No read has ended at offset 1. So another thread continues what this one has begun.
        cluster.append(group, log, 4).await;
        assert_eq!(fetch(&[4, 1]).await, [1, 4]);
    });
}

/// Story: questions to a silent store kept all turns. So nobody got the records that the node had in its cache.
#[test]
fn the_cache_of_the_archive_answers_while_a_silent_store_keeps_all_turns() {
    Cluster::archiving().play(async |cluster| {
        let (_, log) = cluster.begin_with_archived_records().await;
        let broker = cluster.broker(2);
        let oldest = [from(log, Offset(0), Isolation::Uncommitted)];
        let read = async || broker.records().fetch_many(&oldest, SOON, &mut UnlimitedBudget).await.remove(0);

        // Some operations of the simulated store fail.
        while read().await.is_err() {}
        cluster.store.as_ref().unwrap().fall_silent();
        for _ in 0..17 {
            // Each lookup lists the archive again.
            broker.records().record_at_time(log, true, TimestampMs(0)).await.unwrap_err();
        }
        assert_eq!(read().await.unwrap().batches.len(), 3);
    });
}

/// Remembers how much it holds.
#[derive(Default)]
struct CountingBudget(Arc<AtomicUsize>);

impl ResponseBudget for CountingBudget {
    async fn grow(&mut self, bytes: usize) {
        self.0.fetch_max(bytes, Ordering::Relaxed);
    }

    fn shrink(&mut self, bytes: usize) {
        self.0.fetch_min(bytes, Ordering::Relaxed);
    }
}

/// Regression: each fetch that waited for a silent store kept 1 MiB of the memory for responses. So 32 of them stopped all
/// consumers of a small node.
#[test]
fn a_fetch_that_waits_for_a_silent_store_holds_no_memory() {
    Cluster::archiving().play(async |cluster| {
        let (_, log) = cluster.begin_with_archived_records().await;
        let broker = cluster.broker(2);
        cluster.store.as_ref().unwrap().fall_silent();

        let oldest = [from(log, Offset(0), Isolation::Uncommitted)];
        let mut budget = CountingBudget::default();
        let held = Arc::clone(&budget.0);
        let meanwhile = async {
            cluster.pause(Duration::from_secs(1)).await;
            held.load(Ordering::Relaxed)
        };
        tokio::select! {
            biased;
            fetched = broker.records().fetch_many(&oldest, SOON, &mut budget) => panic!("{fetched:?}"),
            held = meanwhile => assert_eq!(held, 0),
        }
    });
}

/// Commits a transaction with three records of 700 KiB, and aborts more small ones than a log lists.
async fn commit_and_abort(coordinator: &Broker, leader: Arc<Broker>) {
    let session = TransactionSession::default();
    let pipeline = leader.records().pipeline();
    let mut producer = coordinator.transactions().init("shop", 60_000, None).await.unwrap();
    let aborts = std::iter::repeat_n((1, 1, TransactionEnd::Aborted), ABORTS_LISTED + 1);
    for (count, bytes, end) in [(3, 700 << 10, TransactionEnd::Committed)].into_iter().chain(aborts) {
        for first_sequence in 0..count {
            let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
            assert_eq!(
                batch.push(TimestampMs(1), None, Some(&vec![0; bytes]), &[]).unwrap(),
                PushOutcome::Taken
            );
            let stamp = ProducerStamp { id: producer.id, epoch: producer.epoch, first_sequence };
            let records = batch.build(Some(stamp)).unwrap().in_transaction().into_bytes();
            let batch = PartitionBatch::new(ChannelRef::Name("orders"), 0, records);
            let produced = pipeline
                .produce(
                    Some(TransactionContext { id: "shop", protocol: Protocol::New }),
                    vec![batch],
                    Duration::MAX,
                )
                .await;
            produced.await.remove(0).result.unwrap().unwrap();
        }
        producer =
            coordinator.transactions().end(&session, "shop", producer, end, Protocol::New).await.unwrap();
    }
}

/// Story: a fetch of committed records kept its whole response while it searched the archive for an outcome. So readers of
/// old transactions held the memory of all consumers while the store was silent.
#[test]
fn a_search_in_a_silent_store_holds_none_of_the_common_memory_for_responses() {
    Cluster::archiving().with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let broker = cluster.broker(2);
        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        let rests = |node: &NodeHandle| {
            node.leader(GroupId(2)) == Some(NodeId(2))
                && node.status(GroupId(2)).is_some_and(|coordinator| coordinator.hibernated)
        };
        cluster
            .wait("the coordinator of the transactions rests", |cluster| cluster.handles().iter().all(rests))
            .await;
        commit_and_abort(&broker, cluster.broker(1)).await;
        cluster.leave_to_archive(log).await;

        // The cache gets the first large batch. Its commit is in a later segment.
        let [uncommitted, committed] = [Isolation::Uncommitted, Isolation::Committed]
            .map(|isolation| [from(log, Offset(3), isolation); 2]);
        while broker.records().fetch_many(&uncommitted, SOON, &mut UnlimitedBudget).await[0].is_err() {}
        cluster.store.as_ref().unwrap().fall_silent();

        let mut budget = CountingBudget::default();
        let held = Arc::clone(&budget.0);
        let meanwhile = async {
            cluster.pause(Duration::from_secs(1)).await;
            held.load(Ordering::Relaxed)
        };
        let begun = cluster.now();
        let searching = async {
            (broker.records().fetch_many(&committed, SOON, &mut budget).await, cluster.now() - begun)
        };
        let ((mut fetched, took), held) = tokio::join!(searching, meanwhile);
        let fetched = fetched.remove(0).unwrap();
        assert_eq!((fetched.batches.len(), fetched.next_offset), (0, Offset(3)), "no outcome is proven");
        assert!(held == 0 && took > Duration::from_secs(1), "{held} bytes in a search of {took:?}");

        // A part with proven batches is served at once, however large the response is.
        let begun = cluster.now();
        let mixed = [committed[0], uncommitted[0]];
        let fetched = broker.records().fetch_many(&mixed, SOON, &mut UnlimitedBudget).await;
        let counts: Vec<_> = fetched.into_iter().map(|found| found.unwrap().batches.len()).collect();
        assert_eq!(counts, [0, 1]);
        assert!(cluster.now() - begun < Duration::from_secs(1), "in virtual time");

        cluster.store.as_ref().unwrap().end_silence();
        let is_served = async || {
            let fetched = broker.records().fetch_many(&committed, SOON, &mut UnlimitedBudget).await;
            fetched.iter().all(|found| found.as_ref().is_ok_and(|found| found.next_offset == Offset(4)))
        };

        for _ in 0..8 {
            if is_served().await {
                return;
            }
        }
        panic!("the search does not end once the store answers");
    });
}

/// Story: somebody deleted an object of the archive. A consumer got nothing and no error from its client, and the cluster was
/// healthy until a daily drill chose that segment by chance.
#[test]
fn a_cluster_is_not_healthy_once_a_client_cannot_read_an_archived_record() {
    let mut cluster = Cluster::archiving();
    cluster.settings.drill_micros = 86_400_000_000;
    cluster.play(async |cluster| {
        let (_, log) = cluster.begin_with_archived_records().await;
        let leader = cluster.broker(1);
        cluster
            .wait("the leader has no record", |all| all.node(1).reader(log).unwrap().start() == Offset(3))
            .await;

        let store = cluster.store.as_ref().unwrap();
        store.calm_down();
        for object in store.list("").await.unwrap().iter().filter(|object| object.name.contains("/pieces/")) {
            store.delete(&object.name).await.unwrap();
        }

        let has_failed_drill = async || {
            leader
                .monitoring()
                .health()
                .await
                .unwrap()
                .findings
                .iter()
                .any(|found| found.kind == protocol::FindingKind::DrillFailed)
        };
        assert!(!has_failed_drill().await);

        let oldest = [from(log, Offset(0), Isolation::Uncommitted)];
        let error = leader
            .records()
            .fetch_many(&oldest, SOON, &mut UnlimitedBudget)
            .await
            .remove(0)
            .unwrap_err()
            .to_string();

        assert!(error.starts_with("E1603"), "no other replica could help: {error}");
        cluster.pause(Duration::from_secs(10)).await;
        assert!(has_failed_drill().await);
    });
}

/// Regression: a follower forwarded a batch with `acks=0` and a bad checksum again and again. The requests behind it waited
/// for 10 s, and a restart in that time dropped them.
#[test]
fn a_follower_forwards_a_corrupt_batch_only_once() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let pipeline = cluster.broker(2).records().pipeline();
        pipeline.client_cannot_retry();

        let is_forwarded = async |records: Bytes| {
            let channel = ChannelRef::Name("orders");
            let sent = PartitionBatch::new(channel, 0, records.clone());
            let mut produced = pipeline.produce(None, vec![sent], TIMEOUT).await.await.remove(0);
            pipeline.forward(&mut produced, records).await
        };

        let mut corrupt = batch(3).to_vec();
        let begun = cluster.now();
        *corrupt.last_mut().unwrap() ^= 1;

        assert!(!is_forwarded(corrupt.into()).await);
        assert!(cluster.now() < begun + Duration::from_secs(2), "the next request has waited");
        assert!(is_forwarded(batch(4)).await);
    });
}

/// Regression: a node answered native metadata from its old catalogue. If it was faster than the other nodes, a client
/// reported a new channel as unknown.
#[test]
fn a_node_catches_up_before_its_metadata_lacks_a_channel() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let process = cluster.nodes[2].running.as_ref().unwrap().process.number;
        cluster.processes.hang(process, "apply", 500_000);

        let new = NewChannel {
            name: "invoices".to_owned(),
            uuid: ChannelUuid(2),
            partitions: 1,
            replicas: None,
            segment_bytes: 1 << 20,
        };
        cluster.done(GroupId::META, Command::Meta(MetaCommand::create(vec![new])), |_| true).await;
        assert!(cluster.node(2).catalogue().channel("invoices").is_none(), "node 2 is behind");

        let request = protocol::Request::Metadata { channels: Some(vec!["invoices".to_owned()]) };
        let answer = cluster.broker(2).answer(request).await;
        assert!(matches!(&answer, Ok(Answer::Metadata(found)) if found.channels.len() == 1), "{answer:?}");
    });
}

#[test]
fn any_node_searches_the_archive_and_one_that_is_cut_off_does_not_report_an_empty_channel() {
    use protocol::{Search, SearchAnswer, SearchRequest};
    Cluster::archiving().play(async |cluster| {
        let (_, log) = cluster.begin_with_archived_records().await;
        let step = async |broker: Arc<Broker>, search: &mut Search| {
            let answer = broker.records().answer_search(SearchRequest::Step(Box::new(search.clone()))).await;
            let Ok(SearchAnswer::Page(page)) = answer else { panic!("{answer:?}") };
            search.position = Some(page.position.clone());
            page
        };

        for (backward, expected) in [(false, [0, 1, 2]), (true, [2, 1, 0])] {
            let mut search = Search { backward, count: 1, ..Search::of(log.generation) };
            let mut found = Vec::new();
            // Some operations of the simulated store fail, and their steps find nothing.
            for round in 0..30 {
                let page = step(cluster.broker(round % 3), &mut search).await;
                found.extend(page.records.iter().map(|found| found.record.offset.get()));
                assert_eq!(page.is_complete(), found.len() == 3, "{page:?}");
            }
            assert_eq!(found, expected);
        }

        cluster.cut(0, 2);
        cluster.cut(1, 2);
        let page = step(cluster.broker(2), &mut Search::of(log.generation)).await;
        assert!(page.unavailable.is_some_and(|missing| missing.partitions.contains(&log.partition)));

        // Regression: a node trusted its old catalogue, and so denied the records of a new partition.
        let added = Search { partition: Some(Partition(99)), ..Search::of(log.generation) };
        let answer = cluster.broker(2).records().answer_search(SearchRequest::Step(Box::new(added))).await;
        assert!(matches!(answer, Err(BrokerError::NotReady { .. })), "{answer:?}");
    });
}

/// Regression: only the first step of a following search confirmed the ends of the logs. So a leader without a majority
/// called later steps complete, although its successor might have acknowledged more records.
#[test]
fn a_leader_without_a_majority_does_not_call_a_continued_search_complete() {
    use protocol::{Search, SearchAnswer, SearchRequest};
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        let broker = cluster.broker(1);
        let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
        let mut search =
            Search { partition: Some(log.partition), follows: true, ..Search::of(log.generation) };

        for has_majority in [true, false] {
            let answer = broker.records().answer_search(SearchRequest::Step(Box::new(search.clone()))).await;
            let Ok(SearchAnswer::Page(page)) = answer else { panic!("{answer:?}") };
            assert_eq!(page.is_complete(), has_majority, "{page:?}");
            search.position = Some(page.position);
            cluster.cut(0, 1);
            cluster.cut(1, 2);
        }
    });
}
