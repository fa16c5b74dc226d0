//! Backups beside a transaction, and their restores. Each scenario runs without a seeded defect, and with it.

use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_archive::Archive;
use tidelog_broker::{Broker, ChannelRef, PartitionBatch, Protocol, TransactionContext, TransactionSession};
use tidelog_engine::defects::{Defect, play};
use tidelog_messages::kafka::{
    ErrorCode, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use tidelog_messages::protocol::{self, BarrierStep, PendingAnswer, Request, RequestError};
use tidelog_operations::AdminClient;
use tidelog_operations::backup::{self, Options};
use tidelog_sim::backups::restore;
use tidelog_state::versions::TRANSACTIONS_VERSION;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::ProducerEpoch;
use tidelog_wire::records::TransactionEnd;

use super::*;

const ID: &str = "bank";
const GROUP: &str = "billing";
/// The record of the transaction follows three plain ones.
const WRITTEN: Offset = Offset(3);

/// What a restored cluster shows of the transaction.
#[derive(Debug, PartialEq, Eq)]
struct VisibleParts {
    record: bool,
    offset: bool,
}

/// The way to a node. It may let a producer ask for its commit between the two copies of a barrier.
#[derive(Debug)]
struct Link {
    broker: Arc<Broker>,
    process: Process<Report>,
    committing: Option<ProducerEpoch>,
    has_copied_positions: AtomicBool,
}

impl protocol::Cluster for Link {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move {
            let is_copy = matches!(request, Request::Barrier { step: BarrierStep::Note, .. });
            if let Some(producer) = self.committing.filter(|_| is_copy)
                && self.has_copied_positions.fetch_xor(true, Ordering::Relaxed)
            {
                let session = TransactionSession::default();
                let executor: &dyn Executor = &self.process;
                let commit = self.broker.transactions().end(
                    &session,
                    ID,
                    producer,
                    TransactionEnd::Committed,
                    Protocol::New,
                );
                // The hold lets it wait.
                drop(executor.timeout(Duration::from_secs(1), Box::pin(commit)).await);
            }
            Ok(self.broker.call(request, payload).await?)
        })
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        protocol::Cluster::send(self.broker.as_ref(), node, request)
    }
}

/// Begins a transaction with one record and one offset.
async fn open_transaction(broker: &Arc<Broker>) -> ProducerEpoch {
    let producer = broker.transactions().init(ID, 60_000, None).await.unwrap();
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(batch.push(TimestampMs(1), None, Some(b"paid"), &[]), Ok(PushOutcome::Taken));

    let stamp = ProducerStamp { id: producer.id, epoch: producer.epoch, first_sequence: 0 };
    let records = batch.build(Some(stamp)).unwrap().in_transaction().into_bytes();
    let batches = vec![PartitionBatch::new(ChannelRef::Name("orders"), 0, records)];
    let pipeline = broker.records().pipeline();
    let transaction = TransactionContext { id: ID, protocol: Protocol::New };
    let produced = pipeline.produce(Some(transaction), batches, TIMEOUT).await;
    assert_eq!(produced.await.remove(0).result.unwrap().unwrap().base_offset, WRITTEN);

    let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: 3, ..Default::default() }];
    let request = TxnOffsetCommitRequest {
        transactional_id: ID.to_owned(),
        group_id: GROUP.to_owned(),
        producer_id: producer.id.get(),
        producer_epoch: producer.epoch,
        topics: vec![TxnOffsetCommitRequestTopic { name: "orders".to_owned(), partitions }],
        ..Default::default()
    };

    let staged =
        broker.consumer_groups().stage_offsets(&TransactionSession::default(), request, Protocol::New).await;
    assert_eq!(staged.topics[0].partitions[0].error_code, ErrorCode::NONE);
    producer
}

/// Takes a backup while a transaction is open, and restores it. If it `commits`, its producer asks for that during the barrier.
fn restored_transaction(commits: bool, defect: Option<Defect>) -> VisibleParts {
    let mut cluster = Cluster::new(1).with_ordered_messages();
    let store = Arc::new(Store::new(Chance::new(1)));
    store.calm_down();
    cluster.settings.archived_beyond = Some(0);
    cluster.settings.backups.new_nodes = 1;
    cluster.store = Some(Arc::clone(&store));

    let settings = cluster.settings.clone();
    let mut taken = None;
    play(defect);
    cluster.play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster
            .wait("the version rises", |cluster| {
                cluster.node(1).readers().apply_version(group) >= TRANSACTIONS_VERSION
            })
            .await;
        cluster.settle(group).await;

        let broker = cluster.broker(1);
        let process = cluster.test.clone();
        let transaction = open_transaction(&broker).await;
        let committing = commits.then_some(transaction);
        let link = Link {
            broker,
            process: process.clone(),
            committing,
            has_copied_positions: AtomicBool::new(false),
        };

        let client = AdminClient::new(Arc::new(link), Arc::new(process.clone()), Arc::new(process));
        let name = "nightly".to_owned();
        let channels = Vec::new();
        let options = Options { name, channels, keep: None, reads_back: true, timeout: TIMEOUT, seed: 1 };
        taken = Some(backup::take(&client, options, &()).await.unwrap());
    });

    let logs = restore(Archive::new(store, taken.unwrap().cluster), "nightly", &settings).unwrap().logs;
    play(None);
    let log = logs.values().next().unwrap();
    assert_eq!((log.channel.as_str(), log.records.len()), ("orders", 4));
    assert_eq!(log.committed.range(..WRITTEN).count(), 3);
    VisibleParts { record: log.committed.contains(&WRITTEN), offset: log.commits.contains_key(GROUP) }
}

#[test]
fn a_commit_during_the_barrier_does_not_part_a_record_from_its_offset() {
    assert_eq!(restored_transaction(true, None), VisibleParts { record: false, offset: false });
    assert_eq!(
        restored_transaction(true, Some(Defect::ReleaseBeforeEnds)),
        VisibleParts { record: true, offset: false }
    );
}

#[test]
fn a_restore_aborts_a_transaction_that_is_open_in_its_backup() {
    assert_eq!(restored_transaction(false, None), VisibleParts { record: false, offset: false });
    assert_eq!(
        restored_transaction(false, Some(Defect::CommitOpenTransactions)),
        VisibleParts { record: true, offset: false }
    );
}
