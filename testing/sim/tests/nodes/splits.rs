//! Producers, readers, transactions and queues while a split moves their logs.

use tidelog_broker::{
    Broker, BrokerError, ChannelRef, FetchedBatches, Isolation, OffsetQuery, PartitionBatch, Protocol,
    TransactionContext, TransactionSession,
};
use tidelog_consensus::core::ProposeError;
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_messages::protocol::{
    self, AcknowledgeType, Acknowledgement, Acknowledgements, Answer, FetchRequest, OffsetSpec, QueueAnswer,
    QueueRequest, Request, TakeRequest,
};
use tidelog_state::cluster::BalanceChange;
use tidelog_state::groups::coordinator_name;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::SplitPlan;
use tidelog_state::transactions::{EndRule, TransactionCommand, TransactionScope};
use tidelog_wire::batch::{Batch, BatchHeader, ProducerStamp};
use tidelog_wire::ids::{ProducerEpoch, ProducerId};
use tidelog_wire::records::TransactionEnd::{self, Aborted, Committed};

use super::broker::UnlimitedBudget;
use super::*;

const ID: &str = "shop";
const WORKERS: &str = "workers";

impl Cluster {
    /// Plans to give `logs` of one group to a new one, and returns that.
    pub(crate) async fn plan_split_of(&self, logs: &[LogId]) -> GroupId {
        let group = group_of(self, logs[0]);
        let deadline = self.now() + TIMEOUT;
        loop {
            let known = catalogue(self);
            let planned = known.planned_split(group).filter(|plan| plan.logs.contains(&logs[0]));
            let now = planned.map_or_else(|| group_of(self, logs[0]), |plan| plan.child);
            if now != group {
                return now;
            }

            assert!(self.now() < deadline, "group {group} is never split");
            let child = known.next_group();
            let replication = known.group(group).unwrap().replication;
            let plan = SplitPlan { child, replication, logs: logs.iter().copied().collect() };
            if self.submit(GroupId::META, Command::Meta(MetaCommand::PlanSplit { group, plan })).await
                == Some(Outcome::Noted)
            {
                return child;
            }
            self.pause(Duration::from_millis(50)).await;
        }
    }

    /// The same, and waits until the child has reported a leader.
    pub(crate) async fn split_logs(&self, logs: &[LogId]) -> GroupId {
        let child = self.plan_split_of(logs).await;
        let is_done =
            |known: Arc<Catalogue>| known.group(child).is_some() && !known.awaits_first_leader(child);
        self.wait("the child has a leader", |cluster| is_done(catalogue(cluster))).await;
        child
    }
}

/// The newest catalogue of all nodes.
fn catalogue(cluster: &Cluster) -> Arc<Catalogue> {
    cluster.handles().iter().max_by_key(|node| node.applied(GroupId::META)).unwrap().catalogue()
}

fn group_of(cluster: &Cluster, log: LogId) -> GroupId {
    catalogue(cluster).channel_of(log.generation).unwrap().group(log.partition).unwrap()
}

fn coordinator_of(cluster: &Cluster, id: &str) -> GroupId {
    catalogue(cluster).coordinator_group(&coordinator_name(id)).unwrap()
}

/// The broker of the node that serves `group`.
fn leader(cluster: &Cluster, group: GroupId) -> Result<Arc<Broker>, BrokerError> {
    let node =
        cluster.handles().into_iter().find(|node| node.status(group).is_some_and(|status| status.serves));
    let node = node.ok_or(ProposeError::NoLeader { group })?.identity().node;
    Ok(cluster.broker(usize::try_from(node.get()).unwrap()))
}

async fn ask(cluster: &Cluster, request: Request, payload: Bytes) -> Answer {
    cluster.retried(async || cluster.broker(0).call(request.clone(), payload.clone()).await).await
}

async fn create(cluster: &Cluster, partitions: u32, replicas: Option<u32>) -> Vec<LogId> {
    let new = protocol::NewChannel { name: "orders".to_owned(), partitions, replicas, segment_bytes: None };
    cluster.retried(async || cluster.broker(0).channels().create_channel(new.clone()).await).await;
    catalogue(cluster).channel("orders").unwrap().logs().map(|(log, _)| log).collect()
}

/// Plays a scenario with several data groups, in which only the test splits them.
fn play(scenario: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster::new(1).with_ordered_messages();
    cluster.settings.data_groups = 2;
    cluster.settings.archived_beyond = None;
    cluster.play(async |cluster| {
        for number in 0..NODES {
            cluster.start(number).await;
        }

        let pause = Command::Meta(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true }));
        cluster.done(GroupId::META, pause, |outcome| *outcome == Outcome::Noted).await;
        let preferred = tidelog_node::placement::preferred_leaders(&catalogue(cluster));
        let agrees =
            |node: &NodeHandle| preferred.iter().all(|(group, leader)| node.leader(*group) == Some(*leader));
        cluster.wait("the preferred nodes lead", |cluster| cluster.handles().iter().all(agrees)).await;
        scenario(cluster).await;
    });
}

/// Creates the channel, and returns three logs of a group that `is_wanted`.
async fn logs_of_one_group(cluster: &Cluster, is_wanted: impl Fn(GroupId) -> bool) -> [LogId; 3] {
    let mut logs = create(cluster, 12, None).await;
    let group = logs.iter().map(|log| group_of(cluster, *log)).find(|group| is_wanted(*group)).unwrap();
    logs.retain(|log| group_of(cluster, *log) == group);
    [logs[0], logs[1], logs[2]]
}

fn stamped(ProducerEpoch { id, epoch }: ProducerEpoch, first_sequence: i32) -> Batch {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(batch.push(TimestampMs(1), None, Some(b"order"), &[]), Ok(PushOutcome::Taken));
    batch.build(Some(ProducerStamp { id, epoch, first_sequence })).unwrap()
}

fn for_log(log: LogId, records: Bytes) -> PartitionBatch<'static> {
    let partition = i32::try_from(log.partition.get()).unwrap();
    PartitionBatch::new(ChannelRef::Name("orders"), partition, records)
}

async fn fetch(broker: &Broker, log: LogId, max_wait_ms: u32) -> Result<FetchedBatches, BrokerError> {
    let request = FetchRequest {
        log,
        offset: Offset(0),
        max_bytes: 10_000,
        min_bytes: 1,
        max_wait_ms,
        any_replica: false,
        isolation: Isolation::Committed,
    };
    broker.records().fetch(&request, &mut UnlimitedBudget).await
}

/// The last stable offset of a log, and its number of committed batches.
async fn committed(cluster: &Cluster, log: LogId) -> (u64, usize) {
    let fetched =
        cluster.retried(async || fetch(&*leader(cluster, group_of(cluster, log))?, log, 0).await).await;
    let with_records =
        fetched.batches.iter().filter(|batch| !BatchHeader::parse(batch).unwrap().is_control());
    (fetched.last_stable_offset.get(), with_records.count())
}

async fn init(cluster: &Cluster, id: &str) -> ProducerEpoch {
    cluster
        .retried(async || {
            leader(cluster, coordinator_of(cluster, id))?.transactions().init(id, 60_000, None).await
        })
        .await
}

async fn write(cluster: &Cluster, id: &str, producer: ProducerEpoch, log: LogId, sequence: i32) {
    let attempt = async || {
        let pipeline = leader(cluster, group_of(cluster, log))?.records().pipeline();
        let batches = vec![for_log(log, stamped(producer, sequence).in_transaction().into_bytes())];
        let produced = pipeline
            .produce(Some(TransactionContext { id, protocol: Protocol::New }), batches, TIMEOUT)
            .await;
        produced.await.remove(0).result.unwrap()
    };
    cluster.retried(attempt).await;
}

async fn decide(cluster: &Cluster, id: &str, producer: ProducerEpoch, end: TransactionEnd) {
    let session = TransactionSession::default();
    let group = coordinator_of(cluster, id);
    cluster
        .retried(async || {
            leader(cluster, group)?.transactions().end(&session, id, producer, end, Protocol::New).await
        })
        .await;
}

/// Opens a transaction with two batches in each of three logs. These end up in a group, its child and its grandchild, which
/// has no leader yet.
async fn open_across_splits(cluster: &Cluster, in_coordinator: bool) -> (ProducerEpoch, [LogId; 3]) {
    let producer = init(cluster, ID).await;
    let logs =
        logs_of_one_group(cluster, |group| (group == coordinator_of(cluster, ID)) == in_coordinator).await;
    for log in logs {
        write(cluster, ID, producer, log, 0).await;
    }

    let child = cluster.split_logs(&logs[1..]).await;
    for log in logs {
        write(cluster, ID, producer, log, 1).await;
        assert_eq!(committed(cluster, log).await, (0, 0));
    }

    cluster.plan_split_of(&logs[2..]).await;
    let has_split = |node: &NodeHandle| node.readers().splits(child).is_some();
    cluster.wait("the child is split", |cluster| cluster.handles().iter().any(has_split)).await;
    (producer, logs)
}

#[test]
fn the_end_of_a_transaction_returns_once_all_children_have_it() {
    for (in_coordinator, end, batches) in
        [(false, Committed, 2), (true, Committed, 2), (false, Aborted, 0), (true, Aborted, 0)]
    {
        play(async |cluster| {
            let (producer, logs) = open_across_splits(cluster, in_coordinator).await;
            decide(cluster, ID, producer, end).await;
            for log in logs {
                assert_eq!(committed(cluster, log).await, (3, batches), "{log}, {end:?}, {in_coordinator}");
            }
        });
    }
}

#[test]
fn a_transaction_that_ends_only_in_the_parent_is_found() {
    assert_caught(Defect::FinishOnlyInParent, the_end_of_a_transaction_returns_once_all_children_have_it);
}

#[test]
fn the_next_coordinator_finishes_a_commit_in_the_children() {
    for in_coordinator in [false, true] {
        play(async |cluster| {
            let (producer, logs) = open_across_splits(cluster, in_coordinator).await;
            let id = ID.to_owned();
            let time = cluster.node(0).append_time();
            let coordinator = coordinator_of(cluster, ID);
            let end = TransactionCommand::End {
                id,
                producer,
                end: Committed,
                rule: EndRule::ByEpoch,
                spare: None,
                time,
            };

            cluster
                .done(coordinator, Command::Transactions(end), |outcome| {
                    matches!(outcome, Outcome::Transactional { .. })
                })
                .await;

            let failing = cluster.retried(async || leader(cluster, coordinator)).await.node();
            cluster.kill(failing.get());
            for log in logs {
                let has_ended = |node: &NodeHandle| {
                    node.reader(log).is_some_and(|reader| reader.stable_end() > Offset(0))
                };
                cluster.wait("the transaction ends", |cluster| cluster.handles().iter().all(has_ended)).await;
                assert_eq!(committed(cluster, log).await, (3, 2));
            }
        });
    }
}

#[test]
fn a_coordinator_finishes_its_own_log_that_has_joined_under_its_parent() {
    play(async |cluster| {
        let log = create(cluster, 1, None).await[0];
        let parent = group_of(cluster, log);
        let child = cluster.split_logs(&[log]).await;
        let id = (0..1000)
            .map(|number| format!("shop-{number}"))
            .find(|id| coordinator_of(cluster, id) == child)
            .unwrap();
        let producer = init(cluster, &id).await;
        let time = cluster.node(0).append_time();
        let joined = TransactionScope { logs: [(log, parent)].into(), ..TransactionScope::default() };
        let join = Command::Transactions(TransactionCommand::Join { id: id.clone(), producer, joined, time });

        cluster.done(child, join, |outcome| matches!(outcome, Outcome::Transactional { .. })).await;
        write(cluster, &id, producer, log, 0).await;
        decide(cluster, &id, producer, Committed).await;
        assert_eq!(committed(cluster, log).await, (2, 1));
    });
}

/// Regression: a child became the coordinator of a new consumer group between `AddOffsetsToTxn` and `TxnOffsetCommit`. The
/// producer got `INVALID_TXN_STATE`, which is fatal.
#[test]
fn a_new_consumer_group_keeps_the_coordinator_that_its_transaction_has_named() {
    play(async |cluster| {
        let log = create(cluster, 1, None).await[0];
        let producer = init(cluster, ID).await;
        let session = TransactionSession::default();
        let mut added = Vec::new();
        for name in (0..32).map(|number| format!("billing-{number}")) {
            let attempt = async || {
                let broker = leader(cluster, coordinator_of(cluster, ID))?;
                broker.consumer_groups().add_to_transaction(&session, ID, producer, &name).await
            };
            cluster.retried(attempt).await;
            added.push((catalogue(cluster).coordinator_group(&name), name));
        }

        cluster.split_logs(&[log]).await;
        for (group, name) in added {
            assert_eq!(catalogue(cluster).coordinator_group(&name), group, "{name}");
        }
    });
}

#[test]
fn a_batch_behind_a_split_meets_a_change_of_the_leader_and_a_retry_is_a_duplicate() {
    play(async |cluster| {
        let log = create(cluster, 1, None).await[0];
        let batch = |sequence| stamped(ProducerEpoch { id: ProducerId(7), epoch: 0 }, sequence).into_bytes();
        let parent = group_of(cluster, log);
        let produce = Request::Produce { log };
        ask(cluster, produce.clone(), batch(0)).await;

        let broker = leader(cluster, parent).unwrap();
        let known = catalogue(cluster);
        let epoch = broker.channels().leader_epoch(log).unwrap();

        let child = known.next_group();
        let replication = known.group(parent).unwrap().replication;
        let split = Command::Split(SplitPlan { child, replication, logs: [log].into() });
        let _splitting = cluster.node(broker.node().get()).submit(parent, split, TIMEOUT);
        let refused = broker.records().append(&produce, batch(1)).await.await;
        let Err(BrokerError::Propose(
            ProposeError::NoLeader { group } | ProposeError::NotLeader { group, .. },
        )) = refused
        else {
            panic!("{refused:?}")
        };
        assert_eq!(group, child);

        let retried = ask(cluster, produce.clone(), batch(0)).await;
        assert!(
            matches!(retried, Answer::Produced { base_offset: Offset(0), duplicate: true, .. }),
            "{retried:?}"
        );

        let next = ask(cluster, produce, batch(1)).await;
        assert!(
            matches!(next, Answer::Produced { base_offset: Offset(1), duplicate: false, .. }),
            "{next:?}"
        );
        assert!(broker.channels().leader_epoch(log) > Some(epoch));
    });
}

#[test]
fn a_leader_with_an_old_catalogue_serves_only_the_logs_that_have_stayed() {
    play(async |cluster| {
        let meta = cluster.node(0).leader(GroupId::META).unwrap();
        let [moved, kept, _] =
            logs_of_one_group(cluster, |group| cluster.node(0).leader(group) != Some(meta)).await;
        let parent = group_of(cluster, moved);
        let known = catalogue(cluster);
        let broker = leader(cluster, parent).unwrap();
        cluster.cut(meta.get(), broker.node().get());

        let child = known.next_group();
        let replication = known.group(parent).unwrap().replication;
        let split = Command::Split(SplitPlan { child, replication, logs: [moved].into() });
        cluster.node(broker.node().get()).submit(parent, split, TIMEOUT).await.unwrap();

        let records = broker.records();
        let unled = BrokerError::from(ProposeError::NoLeader { group: child });
        let batches = vec![for_log(moved, batch(0)), for_log(kept, batch(0))];
        let produced = records.pipeline().produce(None, batches, TIMEOUT).await.await;
        assert_eq!(produced[0].result, Some(Err(unled.clone())));

        let ends = records
            .list_offsets(&[moved, kept].map(|log| (log, OffsetQuery::Latest)), Isolation::Uncommitted)
            .await;
        assert_eq!(ends, [Err(unled.clone()), Ok(Some((Offset(1), None)))]);
        assert_eq!(fetch(&broker, moved, 0).await, Err(unled.clone()));
        assert_eq!(broker.channels().cursors(moved, None).await, Err(unled));
        assert_eq!(broker.channels().leadership(moved), None);
    });
}

#[test]
fn a_split_ends_the_wait_of_a_fetch_and_of_a_session() {
    play(async |cluster| {
        let log = create(cluster, 1, None).await[0];
        let broker = leader(cluster, group_of(cluster, log)).unwrap();
        let mut watch = broker.records().watch();
        assert!(watch.take_due().is_empty() && watch.add(log, log, Offset(0), Isolation::Committed));
        watch.begin_wait(TIMEOUT);

        let logs = [log];
        let (fetched, is_woken, child) =
            tokio::join!(fetch(&broker, log, 60_000), watch.wait(), cluster.plan_split_of(&logs));
        assert_eq!(fetched, Err(ProposeError::NoLeader { group: child }.into()));
        assert_eq!((is_woken, watch.take_due()), (true, vec![log]));
    });
}

/// Locks the next job. Returns its offset, and the request that accepts it.
async fn take(cluster: &Cluster, log: LogId) -> (u64, Request) {
    let group = WORKERS.to_owned();
    let generation = log.generation;
    let request = TakeRequest {
        group,
        generation,
        records_max: 1,
        bytes_max: 1000,
        wait_ms: 100,
        acknowledgements: Vec::new(),
    };

    let attempt = async || {
        let (taken, _) = leader(cluster, group_of(cluster, log))?
            .queues()
            .take_native(&request, &mut UnlimitedBudget)
            .await?;
        let first = taken.logs.first().map(|found| (taken.holder, found.acquired[0].first));
        first.ok_or_else(|| BrokerError::NotReady { what: "a job".to_owned() })
    };

    let (holder, first) = cluster.retried(attempt).await;
    let ranges = vec![Acknowledgement { first, last: first, kind: AcknowledgeType::Accept }];
    let records = Acknowledgements { log, holder, ranges };
    (
        first.get(),
        Request::Queues(QueueRequest::Acknowledge { group: WORKERS.to_owned(), records, report: None }),
    )
}

#[test]
fn workers_keep_their_locks_and_no_job_is_repeated() {
    play(async |cluster| {
        let log = create(cluster, 1, None).await[0];
        let group = WORKERS.to_owned();
        let channel = "orders".to_owned();
        let subscribe =
            QueueRequest::Subscribe { group: group.clone(), channel, starts: Vec::new(), tenant: None };
        ask(cluster, Request::Queues(subscribe), Bytes::new()).await;
        for value in 0..6 {
            ask(cluster, Request::Produce { log }, batch(value)).await;
        }

        for first in [0, 2, 4] {
            let before = take(cluster, log).await;
            cluster.split_logs(&[log]).await;
            let after = take(cluster, log).await;
            assert_eq!((before.0, after.0), (first, first + 1));
            for (_, accept) in [before, after] {
                ask(cluster, accept, Bytes::new()).await;
            }
        }

        let described = ask(cluster, Request::Queues(QueueRequest::Describe { group }), Bytes::new()).await;
        let Answer::Queues(QueueAnswer::Described(Some(info))) = described else { panic!("{described:?}") };
        assert_eq!((info.queues[0].accepted, info.queues[0].unfinished()), (6, 0));
    });
}

#[test]
fn a_deletion_during_a_split_closes_the_logs_of_the_child_and_lets_its_transaction_end() {
    play(async |cluster| {
        let (producer, logs) = open_across_splits(cluster, false).await;
        cluster.broker(0).channels().delete_channel("orders", None).await.unwrap();
        decide(cluster, ID, producer, Committed).await;

        let is_empty = |node: &NodeHandle| node.readers().logs().is_empty();
        cluster.wait("all logs are closed", |cluster| cluster.handles().iter().all(is_empty)).await;
        let generation = create(cluster, 12, None).await[0].generation;
        for log in logs {
            let end = Request::OffsetAt {
                log: LogId { generation, ..log },
                at: OffsetSpec::Latest,
                any_replica: false,
            };
            assert_eq!(
                ask(cluster, end, Bytes::new()).await,
                Answer::Offset { offset: Offset(2) },
                "offsets continue"
            );
        }
    });
}

#[test]
fn nodes_without_a_replica_name_the_leader_of_the_child_and_its_epoch() {
    play(async |cluster| {
        let log = create(cluster, 1, Some(1)).await[0];
        let child = cluster.split_logs(&[log]).await;
        let actual = leader(cluster, child).unwrap().channels().leadership(log).unwrap();
        assert_eq!(cluster.handles().iter().filter(|node| node.status(child).is_some()).count(), 1);
        for broker in [0, 1, 2].map(|number| cluster.broker(number)) {
            cluster
                .wait("the node knows the leader", |_| broker.channels().leadership(log) == Some(actual))
                .await;
            assert_eq!(broker.cluster().metadata(None).unwrap().channels[0].partitions[0].leader, actual.1);
        }
    });
}
