//! Producers and transactions beside other principals, on followers, and after the loss of a participant.

use tidelog_broker::{
    Broker, BrokerError, ChannelRef, PartitionBatch, Principal, Protocol, TransactionContext,
    TransactionRefusal, TransactionSession,
};
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Acl, Operation};
use tidelog_messages::protocol::{self, AccessRequest, Answer, Request};
use tidelog_state::versions::{GENESIS_VERSION, OWNERS_VERSION, expects_owners};
use tidelog_wire::batch::{Batch, ProducerStamp};
use tidelog_wire::ids::ProducerEpoch;
use tidelog_wire::records::TransactionEnd;

use super::*;

const ID: &str = "bank";

fn batch_of(ProducerEpoch { id, epoch }: ProducerEpoch, first_sequence: i32) -> Batch {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(batch.push(TimestampMs(1), None, Some(b"paid"), &[]), Ok(PushOutcome::Taken));
    batch.build(Some(ProducerStamp { id, epoch, first_sequence })).unwrap()
}

async fn write(broker: Arc<Broker>, channel: &str, producer: ProducerEpoch) {
    let channel = ChannelRef::Name(channel);
    let records = batch_of(producer, 0).in_transaction().into_bytes();
    let batches = vec![PartitionBatch::new(channel, 0, records)];
    let produced = broker
        .records()
        .pipeline()
        .produce(Some(TransactionContext { id: ID, protocol: Protocol::New }), batches, TIMEOUT)
        .await;
    produced.await.remove(0).result.unwrap().unwrap();
}

impl Cluster {
    /// Begins with three records in `orders`. Node 1 leads its group, which has the newest apply version.
    async fn begin_upgraded(&mut self) -> (GroupId, LogId) {
        let (group, log) = self.begin().await;
        self.wait("the version rises", |cluster| {
            cluster.node(1).readers().apply_version(group) >= OWNERS_VERSION
        })
        .await;
        self.settle(group).await;
        (group, log)
    }

    /// Opens a transaction with a record in `orders`, and one in a channel with one replica. Returns that replica's node.
    async fn write_to_one_replica(&self) -> (ProducerEpoch, GroupId, usize) {
        let producer = self.broker(1).transactions().init(ID, 600_000, None).await.unwrap();
        let name = "credits".to_owned();
        let new = protocol::NewChannel { name, partitions: 1, replicas: Some(1), segment_bytes: None };
        self.broker(0).channels().create_channel(new).await.unwrap();

        let group = self.node(0).catalogue().channel("credits").unwrap().groups[0];
        let node = (0..NODES).position(|number| self.node(number).status(group).is_some()).unwrap();
        self.wait("the catalogue has its members", |cluster| {
            cluster
                .handles()
                .iter()
                .all(|node| node.catalogue().group(group).is_some_and(|of| of.reported.is_some()))
        })
        .await;
        write(self.broker(1), "orders", producer).await;
        write(self.broker(node), "credits", producer).await;
        (producer, group, node)
    }

    /// Replaces the disk of a stopped node, which had the only replica of `group`.
    async fn lose_participant(&mut self, group: GroupId, node: usize) {
        let id = self.nodes[node].id;
        self.nodes[node].disk = SimDisk::new(9);
        self.nodes[node].start = Start::Join;
        self.start(id.get()).await;
        self.wait("a node knows of the loss", |cluster| {
            cluster.handles().iter().any(|node| node.catalogue().is_group_lost(group))
        })
        .await;
    }

    /// Asks one node after the other to commit, until the coordinator answers.
    async fn commit_transaction(&self, producer: ProducerEpoch) -> Result<(), TransactionRefusal> {
        let session = TransactionSession::default();
        let deadline = self.now() + TIMEOUT;
        loop {
            assert!(self.now() < deadline, "the coordinator never answers");
            for running in self.nodes.iter().filter_map(|node| node.running.as_ref()) {
                let end = TransactionEnd::Committed;
                let protocol = Protocol::New;
                match running.broker.transactions().end(&session, ID, producer, end, protocol).await {
                    Ok(_) => return Ok(()),
                    Err(BrokerError::Transaction(refusal)) => return Err(refusal),
                    Err(_) => self.pause(Duration::from_millis(50)).await,
                }
            }
        }
    }

    async fn wait_for_outcome(&self, log: LogId, producer: ProducerEpoch, end: TransactionEnd) {
        self.wait("the record has its outcome", |cluster| {
            let mut readers = cluster.handles().into_iter().filter_map(|node| node.reader(log));
            readers.any(|reader| {
                reader.stable_end() > Offset(3) && reader.outcomes().of(producer.id, Offset(3)) == Some(end)
            })
        })
        .await;
    }
}

/// Regression: all replicas of a partition were lost, and the cluster knew it. A transaction with records there still
/// committed, so readers got a debit without its credit.
#[test]
fn no_commit_is_decided_after_the_loss_of_a_participant() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_upgraded().await;
        let (producer, group, node) = cluster.write_to_one_replica().await;
        cluster.kill(cluster.nodes[node].id.get());
        cluster.lose_participant(group, node).await;
        assert_eq!(cluster.commit_transaction(producer).await, Err(TransactionRefusal::Fenced));
        cluster.wait_for_outcome(log, producer, TransactionEnd::Aborted).await;
    });
}

#[test]
fn a_commit_that_was_decided_before_the_loss_of_a_participant_completes() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_upgraded().await;
        let (producer, group, node) = cluster.write_to_one_replica().await;
        cluster.kill(cluster.nodes[node].id.get());
        assert_eq!(cluster.commit_transaction(producer).await, Err(TransactionRefusal::Ending));
        cluster.lose_participant(group, node).await;
        assert_eq!(cluster.commit_transaction(producer).await, Ok(()));
        cluster.wait_for_outcome(log, producer, TransactionEnd::Committed).await;
    });
}

/// Regression: a forwarded request ended with the "not the leader" of a follower, which hid the refusal of the leader.
#[test]
fn a_principal_at_its_share_of_producers_is_refused_and_named_in_a_notice() {
    use tidelog_state::machine::TableSizes;
    let _sizes = TableSizes { producers_kept: 4, producers_max: 4, ..TableSizes::REAL }.simulate();
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_upgraded().await;
        let principal = "user:eve".parse().unwrap();
        let resource = "channel:orders".parse().unwrap();
        let acl = Acl::allow(principal, resource, [Operation::Write].into_iter().collect());
        cluster.broker(0).access().answer(AccessRequest::Allow(acl)).await.unwrap();
        cluster.wait("the leader knows the rule", |all| all.node(1).catalogue().rules().count() > 0).await;

        let eve = cluster.broker(1).serve_as(Principal::User("eve".to_owned()));
        for is_refused in [false, false, false, true] {
            let producer =
                ProducerEpoch { id: cluster.broker(0).channels().init_producer().await.unwrap(), epoch: 0 };
            let answer = eve.call(Request::Produce { log }, batch_of(producer, 0).into_bytes()).await;
            assert_eq!(answer.err().map(|error| error.message.contains("E2155")), is_refused.then_some(true));
        }

        let health = cluster.verdict(0, &[protocol::FindingKind::LimitNear]).await;
        let summary = &health.findings[0].summary;
        assert!(summary.contains("active producers") && summary.contains("user:eve"), "{summary}");
        assert_eq!(health.level, protocol::Level::Healthy);
    });
}

/// Regression: other tenants had filled the table of ids. A new producer never started, and the verdict did not say why.
#[test]
fn a_refused_transactional_id_is_in_the_verdict() {
    use tidelog_state::machine::TableSizes;
    let _sizes = TableSizes { id_bytes_max: 1, ..TableSizes::REAL }.simulate();
    Cluster::new(1).play(async |cluster| {
        cluster.begin_upgraded().await;
        let principal = "user:ann".parse().unwrap();
        let resource = "transaction:bank".parse().unwrap();
        let acl = Acl::allow(principal, resource, [Operation::Write].into_iter().collect());
        cluster.broker(0).access().answer(AccessRequest::Allow(acl)).await.unwrap();
        cluster.wait("the leader knows the rule", |all| all.node(1).catalogue().rules().count() > 0).await;

        let ann = cluster.broker(1).serve_as(Principal::User("ann".to_owned()));
        let refused = ann.transactions().init(ID, 600_000, None).await;
        assert!(
            matches!(refused, Err(BrokerError::Transaction(TransactionRefusal::TooManyIds))),
            "{refused:?}"
        );

        let health = cluster.verdict(0, &[protocol::FindingKind::LimitNear]).await;
        assert!(health.findings[0].summary.contains("transactional ids"), "{health:?}");
    });
}

/// Regression: only the leader described the producers of a partition. Kafka's tool that finds hanging transactions asks
/// one node about all of its replicas, so it failed.
#[test]
fn each_replica_describes_the_producers_of_its_log() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_upgraded().await;
        let producer = cluster.broker(1).transactions().init(ID, 600_000, None).await.unwrap();
        write(cluster.broker(1), "orders", producer).await;
        cluster.wait_for_records(log, 4).await;
        for node in 0..3 {
            let known = cluster.broker(node).transactions().producers(log).await.unwrap();
            let known: Vec<_> = known.iter().map(|one| (one.producer, one.open_from)).collect();
            assert_eq!(known, [(producer, Some(Offset(3)))]);
        }
    });
}

/// Regression: a user sent a batch with the producer id of another one. The owner's batch then counted as a duplicate: it
/// was acknowledged, but its offset had the other user's record.
#[test]
fn a_batch_is_a_duplicate_only_of_one_of_its_own_principal_through_any_node() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_upgraded().await;
        cluster.let_all_users_write().await;
        cluster.settle(group).await;

        let producer =
            ProducerEpoch { id: cluster.broker(0).channels().init_producer().await.unwrap(), epoch: 0 };
        for (user, node, expected) in
            [("shop", 1, (3, false)), ("billing", 1, (4, false)), ("billing", 2, (4, true))]
        {
            let broker = cluster.broker(node).serve_as(Principal::User(user.to_owned()));
            let answer = broker.call(Request::Produce { log }, batch_of(producer, 0).into_bytes()).await;
            let Ok(Answer::Produced { base_offset, duplicate, .. }) = answer else { panic!("{answer:?}") };
            assert_eq!((base_offset.get(), duplicate), expected, "{user}");
        }
    });
}

/// Lets two users send the first batch of one producer, each until it is acknowledged. Says whether the second is a duplicate.
async fn is_forgeable(cluster: &Cluster, log: LogId, producer: ProducerEpoch) -> bool {
    let deadline = cluster.now() + TIMEOUT;
    let mut is_duplicate = false;
    for user in ["eve", "bob"] {
        let broker = cluster.broker(0).serve_as(Principal::User(user.to_owned()));
        is_duplicate = loop {
            match broker.call(Request::Produce { log }, batch_of(producer, 0).into_bytes()).await {
                Ok(Answer::Produced { duplicate, .. }) => break duplicate,
                refused => assert!(cluster.now() < deadline, "{refused:?}"),
            }
            cluster.pause(Duration::from_millis(5)).await;
        };
    }
    is_duplicate
}

impl Cluster {
    async fn let_all_users_write(&self) {
        let principal = "user:*".parse().unwrap();
        let resource = "channel:orders".parse().unwrap();
        let acl = Acl::allow(principal, resource, [Operation::Write].into_iter().collect());
        self.retried(async || {
            self.broker(0).call(Request::Access(AccessRequest::Allow(acl.clone())), Bytes::new()).await
        })
        .await;
        self.wait("all know the rule", |all| {
            all.handles().iter().all(|node| node.catalogue().rules().count() > 0)
        })
        .await;
    }
}

/// Regression: a new cluster has the rules of release 0.1 until its last founder has registered. Meanwhile, the batch of one user
/// could make that of another count as a duplicate.
#[test]
fn only_administrators_are_idempotent_producers_while_a_founder_is_missing() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.start(0).await;
        cluster.start(1).await;
        let (group, log) = cluster.create_channel().await;
        cluster.let_all_users_write().await;

        let producer =
            ProducerEpoch { id: cluster.broker(0).channels().init_producer().await.unwrap(), epoch: 0 };
        let first = || batch_of(producer, 0).into_bytes();
        cluster.retried(async || cluster.broker(0).call(Request::Produce { log }, first()).await).await;

        let leader = usize::try_from(cluster.node(0).leader(group).unwrap().get()).unwrap();
        let eve = cluster.broker(leader).serve_as(Principal::User("eve".to_owned()));
        let forged = eve.records().produce(log, batch_of(producer, 1).into_bytes()).await;
        assert_eq!(forged, Err(ProposeError::NotReady { group }.into()));
        assert!(
            eve.records().produce(log, batch(1)).await.is_ok(),
            "a batch without a producer can forge nothing"
        );

        cluster.start(2).await;
        assert!(!is_forgeable(cluster, log, ProducerEpoch { epoch: 1, ..producer }).await);
    });
}

/// Regression: a leader proposed batches without their owners until it had applied the new apply version. Seed 50993 delayed that.
#[test]
fn a_leader_takes_no_batch_without_its_owner_once_all_nodes_are_upgraded() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        for node in &mut cluster.nodes {
            node.apply_version_max = GENESIS_VERSION;
        }

        let (group, log) = cluster.begin().await;
        cluster.let_all_users_write().await;
        let producer =
            ProducerEpoch { id: cluster.broker(0).channels().init_producer().await.unwrap(), epoch: 0 };
        assert!(is_forgeable(cluster, log, producer).await, "a cluster of release 0.1 takes such batches");

        for node in [0, 1, 2] {
            cluster.settle(group).await;
            if node == 2 {
                // The leader of the meta group commits the last registration, but raises no version.
                let process = cluster.nodes[0].running.as_ref().unwrap().process.number;
                cluster.processes.hang(process, "apply", 3_000_000);
            }
            cluster.kill(node);
            cluster.nodes[usize::try_from(node).unwrap()].apply_version_max = OWNERS_VERSION;
            cluster.start(node).await;
        }

        let leader = cluster.node(1);
        let mut catalogue = leader.watch_catalogue();
        catalogue.wait_for(|catalogue| expects_owners(catalogue, group)).await.unwrap();
        assert!(leader.readers().apply_version(group) < OWNERS_VERSION, "the test comes too late");

        let eve = cluster.broker(1).serve_as(Principal::User("eve".to_owned()));
        let early = eve.records().produce(log, batch_of(producer, 1).into_bytes()).await;
        assert_eq!(early, Err(ProposeError::NotReady { group }.into()));
        assert!(!is_forgeable(cluster, log, ProducerEpoch { epoch: 1, ..producer }).await);
    });
}
