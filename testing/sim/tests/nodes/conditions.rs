//! Conditional appends beside changes of the leader, old catalogues, transactions, encryption and copies.
//!
//! Each log begins with three records.

use tidelog_archive::Archive;
use tidelog_broker::{
    AcknowledgedBatch, BoxedFuture, BrokerError, ChannelRef, PartitionBatch, ProducePipeline, Protocol,
    Setting, SettingChange, TransactionContext,
};
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_messages::protocol::Condition::{self, EndsAt, InHeaders};
use tidelog_messages::protocol::{AcknowledgeType, Answer, ErrorCode, ErrorReply, Request, Retry};
use tidelog_operations::backup::{self, Options};
use tidelog_sim::backups::restore;
use tidelog_sim::keys::{MARKER, marked_files};
use tidelog_state::logs::LogCommand;
use tidelog_state::versions::APPLY_VERSION;
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits, ProducerStamp};
use tidelog_wire::ids::ProducerId;
use tidelog_wire::records::{EXPECTED_OFFSET, Record, Records};

use super::queues::LETTERS;
use super::*;

/// The offset of a batch, and whether it is a duplicate.
type Verdict = Result<(u64, bool), ErrorCode>;

fn conflict(expected: u64, end: u64) -> Verdict {
    Err(ErrorCode::Conflict { expected: Offset(expected), end: Offset(end) })
}

fn stamp(producer: i64, first_sequence: i32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(producer), epoch: 0, first_sequence }
}

/// One record whose header names `offset`.
fn expecting(offset: u64, producer: ProducerStamp) -> Batch {
    with_value(b"paid", offset, producer)
}

fn with_value(value: &[u8], offset: u64, producer: ProducerStamp) -> Batch {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let offset = offset.to_string();
    let headers = [(EXPECTED_OFFSET.as_bytes(), Some(offset.as_bytes()))];
    assert_eq!(batch.push(TimestampMs(1), None, Some(value), &headers), Ok(PushOutcome::Taken));
    batch.build(Some(producer)).unwrap()
}

fn has_header(record: &Record) -> bool {
    record.headers.iter().any(|header| header.key == EXPECTED_OFFSET.as_bytes())
}

fn cluster() -> Cluster {
    Cluster::new(1).with_ordered_messages()
}

/// Node 1 leads the group of the log, which knows conditions.
async fn begin(cluster: &mut Cluster) -> (GroupId, LogId) {
    let (group, log) = cluster.begin().await;
    let is_upgraded = |node: &NodeHandle| node.readers().apply_version(group) >= APPLY_VERSION;
    cluster.wait("the version rises", |cluster| cluster.handles().iter().all(is_upgraded)).await;
    cluster.settle(group).await;
    (group, log)
}

async fn enable_headers(cluster: &Cluster) {
    let enable = SettingChange::Set("true".to_owned());
    let changes = [(Setting::ConditionalAppend.name().to_owned(), enable)].into();
    let broker = cluster.broker(0);
    cluster.retried(async || broker.channels().change_settings("orders", &changes, false).await).await;
}

/// Sends a batch through node 0, until a leader has decided about it.
async fn send(cluster: &Cluster, log: LogId, condition: Condition, batch: &Batch) -> Verdict {
    let broker = cluster.broker(0);
    let attempt =
        async || match broker.call(Request::ProduceIf { log, condition }, batch.bytes().clone()).await {
            Ok(Answer::Produced { base_offset, duplicate, .. }) => Ok(Ok((base_offset.get(), duplicate))),
            Err(ErrorReply { code, retry: Retry::Never, .. }) => Ok(Err(code)),
            other => Err(other),
        };
    cluster.retried(attempt).await
}

/// Lets one node propose a batch. The returned future gives its result.
async fn propose(
    cluster: &Cluster,
    node: usize,
    log: LogId,
    condition: Condition,
    batch: &Batch,
) -> BoxedFuture<Result<AcknowledgedBatch, BrokerError>> {
    let broker = cluster.broker(node);
    broker.records().append(&Request::ProduceIf { log, condition }, batch.bytes().clone()).await
}

/// Sends a batch once, as the Kafka front-end does.
async fn produce(
    pipeline: &Arc<ProducePipeline>,
    transaction: Option<TransactionContext<'_>>,
    batch: Batch,
) -> Result<u64, BrokerError> {
    let plain = PartitionBatch::new(ChannelRef::Name("orders"), 0, batch.into_bytes());
    let batches = vec![PartitionBatch { condition: Some(InHeaders), ..plain }];
    let produced = pipeline.produce(transaction, batches, TIMEOUT).await.await.remove(0);
    produced.result.unwrap().map(|acknowledged| acknowledged.base_offset.get())
}

#[test]
fn only_the_first_of_two_uncommitted_proposals_for_one_end_wins() {
    cluster().play(async |cluster| {
        let (_, log) = begin(cluster).await;
        let first = propose(cluster, 1, log, EndsAt(Offset(3)), &expecting(3, stamp(1, 0))).await;
        let second = propose(cluster, 1, log, EndsAt(Offset(3)), &expecting(3, stamp(2, 0))).await;

        assert_eq!(first.await.unwrap().base_offset, Offset(3));
        assert_eq!(Err(second.await.unwrap_err().reply().code), conflict(3, 4));
    });
}

#[test]
fn only_one_of_two_leaders_stores_a_batch_for_one_end() {
    cluster().play(async |cluster| {
        let (group, log) = begin(cluster).await;
        let [early, late] = [1, 2].map(|producer| expecting(3, stamp(producer, 0)));
        cluster.cut(0, 1);
        cluster.cut(1, 2);

        let at_old_leader = propose(cluster, 1, log, EndsAt(Offset(3)), &early).await;
        let is_replaced = |cluster: &Cluster| cluster.node(0).leader(group).is_some_and(|to| to != NodeId(1));
        cluster.wait("another node leads", is_replaced).await;
        assert_eq!(send(cluster, log, EndsAt(Offset(3)), &late).await, Ok((3, false)));
        cluster.links.join();

        assert!(at_old_leader.await.is_err());
        assert_eq!(send(cluster, log, EndsAt(Offset(3)), &early).await, conflict(3, 4));
        cluster.wait_for_records(log, 4).await;
        assert!(cluster.handles().iter().all(|node| node.reader(log).unwrap().end() == Offset(4)));
    });
}

#[test]
fn the_retry_of_a_success_through_a_new_leader_is_a_success() {
    cluster().play(async |cluster| {
        let (group, log) = begin(cluster).await;
        let batch = expecting(3, stamp(1, 0));
        assert_eq!(send(cluster, log, EndsAt(Offset(3)), &batch).await, Ok((3, false)));
        cluster.kill(1);
        cluster.append(group, log, 4).await;

        assert_eq!(send(cluster, log, EndsAt(Offset(3)), &batch).await, Ok((3, true)));
    });
}

#[test]
fn a_condition_waits_for_the_apply_version_that_knows_it() {
    cluster().play(async |cluster| {
        cluster.nodes[2].apply_version_max = 2;
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let batch = expecting(3, stamp(1, 0));
        let early = propose(cluster, 1, log, EndsAt(Offset(3)), &batch).await.await;
        let refusal = early.unwrap_err().to_string();
        assert!(refusal.contains("apply version"), "{refusal}");

        cluster.kill(2);
        cluster.nodes[2].apply_version_max = APPLY_VERSION;
        cluster.start(2).await;
        assert_eq!(send(cluster, log, EndsAt(Offset(3)), &batch).await, Ok((3, false)));
    });
}

#[test]
fn a_header_counts_only_in_a_channel_with_the_setting() {
    cluster().play(async |cluster| {
        let (_, log) = begin(cluster).await;
        assert_eq!(send(cluster, log, InHeaders, &expecting(9, stamp(1, 0))).await, Ok((3, false)));
        enable_headers(cluster).await;

        assert_eq!(send(cluster, log, InHeaders, &expecting(9, stamp(1, 1))).await, conflict(9, 4));
        assert_eq!(send(cluster, log, InHeaders, &expecting(4, stamp(1, 1))).await, Ok((4, false)));
    });
}

#[test]
fn a_leader_with_an_old_catalogue_does_not_ignore_the_header() {
    cluster().play(async |cluster| {
        let (group, log) = begin(cluster).await;
        cluster.cut(0, 2);
        enable_headers(cluster).await;
        cluster.broker(1).cluster().transfer_leader(group, NodeId(2)).await.unwrap();
        cluster.wait("node 2 serves", |cluster| cluster.node(2).status(group).unwrap().serves).await;
        let catalogue = cluster.node(2).catalogue();
        assert!(!catalogue.settings(catalogue.channel("orders").unwrap()).tests_conditions());

        let batch = expecting(9, stamp(1, 0));
        let refused = propose(cluster, 2, log, InHeaders, &batch).await.await;
        assert!(matches!(refused, Err(BrokerError::NotReady { .. })), "{refused:?}");
        cluster.links.join();
        assert_eq!(send(cluster, log, InHeaders, &batch).await, conflict(9, 3));
    });
}

/// A client with `acks=0` never learns of an error, so a refusal would lose its record.
#[test]
fn a_client_that_cannot_retry_waits_until_the_leader_knows_the_settings() {
    cluster().play(async |cluster| {
        let (group, log) = begin(cluster).await;
        cluster.cut(0, 2);
        enable_headers(cluster).await;
        cluster.broker(1).cluster().transfer_leader(group, NodeId(2)).await.unwrap();
        cluster.wait("node 2 serves", |cluster| cluster.node(2).status(group).unwrap().serves).await;
        let pipeline = cluster.broker(2).records().pipeline();
        pipeline.client_cannot_retry();

        let producing = produce(&pipeline, None, expecting(3, stamp(1, 0)));
        let healing = async {
            cluster.pause(Duration::from_secs(3)).await;
            cluster.links.join();
        };
        let (produced, ()) = tokio::join!(producing, healing);
        assert_eq!(produced, Ok(3));
        cluster.wait_for_records(log, 4).await;
    });
}

#[test]
fn a_producer_that_the_log_has_forgotten_keeps_its_condition() {
    cluster().play(async |cluster| {
        let (group, log) = begin(cluster).await;
        enable_headers(cluster).await;
        let pipeline = cluster.broker(1).records().pipeline();
        assert_eq!(produce(&pipeline, None, expecting(3, stamp(1, 0))).await, Ok(3));

        let command = LogCommand::ExpireProducers { before: TimestampMs(i64::MAX) };
        cluster
            .done(group, Command::Log { log, command }, |outcome| *outcome == Outcome::ProducersExpired)
            .await;

        // Only a repetition shows that this is its oldest batch.
        let unknown = produce(&pipeline, None, expecting(3, stamp(1, 1))).await;
        assert!(matches!(unknown, Err(BrokerError::UnknownProducer { .. })), "{unknown:?}");
        let resumed = produce(&pipeline, None, expecting(3, stamp(1, 1))).await;
        assert_eq!(Err(resumed.unwrap_err().reply().code), conflict(3, 4));
        assert_eq!(produce(&pipeline, None, expecting(4, stamp(1, 1))).await, Ok(4));
    });
}

#[test]
fn a_condition_inside_a_transaction_is_refused() {
    cluster().play(async |cluster| {
        let (_, log) = begin(cluster).await;
        enable_headers(cluster).await;
        let broker = cluster.broker(1);
        let run = broker.transactions().init("bank", 600_000, None).await.unwrap();
        let batch = expecting(3, ProducerStamp { id: run.id, epoch: run.epoch, first_sequence: 0 });
        let transaction = TransactionContext { id: "bank", protocol: Protocol::New };

        let refused = produce(&broker.records().pipeline(), Some(transaction), batch.in_transaction()).await;
        assert!(matches!(refused, Err(BrokerError::InvalidCondition { .. })), "{refused:?}");
        assert_eq!(cluster.node(1).reader(log).unwrap().end(), Offset(3));
    });
}

#[test]
fn an_encrypted_channel_tests_headers_and_knows_a_retry_after_a_rotation() {
    cluster().with_keys().play(async |cluster| {
        let (_, log) = begin(cluster).await;
        cluster.enable_keys().await;
        enable_headers(cluster).await;
        let [winner, loser] = [1, 2].map(|producer| with_value(MARKER, 3, stamp(producer, 0)));
        assert_eq!(send(cluster, log, InHeaders, &winner).await, Ok((3, false)));
        cluster.rotate_keys(1).await;

        assert_eq!(send(cluster, log, InHeaders, &loser).await, conflict(3, 4));
        assert_eq!(send(cluster, log, InHeaders, &winner).await, Ok((3, true)));
        assert!(cluster.nodes.iter().all(|node| marked_files(&node.disk).is_empty()));
    });
}

#[test]
fn a_restore_does_not_test_the_header() {
    let cluster = cluster().with_archive();
    let store = cluster.store.clone().unwrap();
    let settings = cluster.settings.clone();
    let mut taken = None;
    cluster.play(async |cluster| {
        let (_, log) = begin(cluster).await;
        assert_eq!(send(cluster, log, InHeaders, &expecting(9, stamp(1, 0))).await, Ok((3, false)));
        enable_headers(cluster).await;
        let name = "nightly".to_owned();
        let options =
            Options { name, channels: Vec::new(), keep: None, reads_back: true, timeout: TIMEOUT, seed: 1 };
        taken = Some(Box::pin(backup::take(&cluster.admin(), options, &())).await.unwrap());
    });

    let logs = restore(Archive::new(store, taken.unwrap().cluster), "nightly", &settings).unwrap().logs;
    assert!(has_header(&logs.values().next().unwrap().records[&Offset(3)]));
}

#[test]
fn a_dead_letter_keeps_the_header_and_is_not_tested() {
    Cluster::for_queues().play(async |cluster| {
        cluster.begin().await;
        // With this setting, a letter has a copy of its job.
        let jobs @ (_, log) = cluster.channel_with("jobs", &[(Setting::RetentionFinished, "true")]).await;
        let (_, letters) = cluster.channel_with(LETTERS, &[(Setting::ConditionalAppend, "true")]).await;
        cluster.subscribe("jobs").await;
        cluster.add_job(jobs, b"job", (EXPECTED_OFFSET, "9")).await;
        cluster.acknowledge(log, &cluster.take_job(jobs).await, AcknowledgeType::Reject).await;

        cluster.wait_for_records(letters, 1).await;
        let batch = cluster.node(0).reader(letters).unwrap().read(Offset(0), 1).unwrap().batches.remove(0);
        let mut records = Records::of(AnyBatch::parse(batch, BatchLimits::CAP).unwrap()).unwrap();
        assert!(has_header(&records.next().unwrap().unwrap()));
    });
}

#[test]
fn these_scenarios_catch_their_defects() {
    assert_caught(Defect::ConditionAtProposal, only_the_first_of_two_uncommitted_proposals_for_one_end_wins);
    assert_caught(Defect::ConditionBeforeDuplicate, the_retry_of_a_success_through_a_new_leader_is_a_success);
}
