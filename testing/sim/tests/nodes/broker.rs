//! Requests at a broker whose node is behind the others.

use tidelog_broker::{Broker, BrokerError, ChannelRef, ResponseBudget, SettingChange};
use tidelog_wire::access::Operation;
use tidelog_wire::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequestGroup,
};
use tidelog_wire::protocol::{self, FetchRequest};

use super::*;

struct Unlimited;

impl ResponseBudget for Unlimited {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}

impl Cluster {
    fn broker(&self, number: usize) -> Arc<Broker> {
        Arc::clone(&self.nodes[number].running.as_ref().unwrap().broker)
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

/// Regression: a leader was paused and replaced. Then a consumer asked it for an offset beyond its end. It caught up
/// with a snapshot, but compared the offset with the log from before. So it answered "out of range", after which a
/// consumer skips records or reads them again.
#[test]
fn a_deposed_leader_that_catches_up_with_a_snapshot_knows_the_new_end() {
    const PAUSE_MICROS: u64 = 10_000_000;
    let mut cluster = Cluster::new(1);
    cluster.settings.checkpoint_bytes = 500;
    cluster.play(async |cluster| {
        let (group, broker) = (cluster.begin_settled().await, cluster.broker(1));
        let log = broker.find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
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
        let request =
            FetchRequest { log, offset, max_bytes: 1_000, min_bytes: 1, max_wait_ms: 0, any_replica: false };
        let fetched = broker.fetch(&request, &mut Unlimited).await;
        assert!(matches!(fetched, Ok(_) | Err(BrokerError::Propose(_))), "{fetched:?}");
        assert_eq!(cluster.node(1).reader(log).unwrap().end(), Offset(200), "it has waited for the snapshot");
    });
}

/// Regression: a new coordinator did not know yet that a topic was created again. It stored a commit for the old
/// topic, and acknowledged it. But reads returned the earlier commit for the new one, or its first offset.
#[test]
fn a_coordinator_with_an_old_catalogue_loses_no_commit() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_settled().await;
        let (first, second) = (cluster.broker(1), cluster.broker(2));
        assert_eq!(commit(&first, 1, "old topic").await, ErrorCode::NONE);
        cluster.cut(0, 2);
        first.delete_channel("orders", None).await.unwrap();
        let new = protocol::NewChannel {
            name: "orders".to_owned(),
            partitions: 1,
            replicas: None,
            segment_bytes: None,
        };
        first.create_channel(new).await.unwrap();
        assert_eq!(commit(&first, 3, "earlier").await, ErrorCode::NONE);
        first.transfer_leader(group, NodeId(2)).await.unwrap();
        cluster.wait("node 2 serves", |cluster| cluster.node(2).status(group).unwrap().serves).await;
        let result = commit(&second, 3, "later").await;
        cluster.links.join();
        let all = OffsetFetchRequestGroup { group_id: "billing".to_owned(), ..Default::default() };
        cluster.pause(Duration::from_secs(10)).await;
        let coordinator = usize::try_from(cluster.node(0).leader(group).unwrap().get()).unwrap();
        let found = cluster.broker(coordinator).consumer_groups().fetch_offsets(all).await;
        let expected = if result == ErrorCode::NONE { "later" } else { "earlier" };
        assert_eq!(found.topics[0].partitions[0].metadata.as_deref(), Some(expected), "{result:?}");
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
        cluster.broker(0).change_settings("orders", &set, false).await.unwrap();
        let append = change(SettingChange::Append("compact".to_owned()));
        let refused = cluster.broker(2).change_settings("orders", &append, true).await;
        assert!(matches!(refused, Err(BrokerError::NotReady { .. })), "{refused:?}");
    });
}

/// Trims a log while a fetch waits for its memory.
struct Trimming(Arc<Broker>, LogId);

impl ResponseBudget for Trimming {
    async fn grow(&mut self, _: usize) {
        self.0.trim(self.1, Offset(2)).await.unwrap();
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
        let (log, offset) =
            (broker.find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap(), Offset(0));
        let request =
            FetchRequest { log, offset, max_bytes: 1_000, min_bytes: 1, max_wait_ms: 0, any_replica: false };
        let fetched = broker.fetch(&request, &mut Trimming(Arc::clone(&broker), log)).await;
        assert_eq!(
            fetched,
            Err(BrokerError::OffsetOutOfRange { log, asked: offset, start: Offset(2), end: Offset(3) })
        );
    });
}
