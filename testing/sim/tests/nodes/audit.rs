//! The audit log during failovers, and while it is unavailable.

use std::collections::BTreeSet;

use tidelog_broker::{Broker, Principal};
use tidelog_state::audit::CHANGES;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::records::Records;

use super::*;

impl Cluster {
    /// The broker of an administrator on a node.
    fn administrator(&self, number: u64) -> Arc<Broker> {
        let running = self.nodes[usize::try_from(number).unwrap()].running.as_ref().unwrap();
        running
            .broker
            .serve_from(Principal::User("metered".to_owned()), Some("192.0.2.1:4711".parse().unwrap()))
    }

    /// The texts of the changes that the replica of a node has.
    fn audited_changes(&self, number: u64) -> BTreeSet<String> {
        let node = self.node(number);
        let log = LogId { generation: node.catalogue().audit_log().unwrap().generation, partition: CHANGES };
        let reader = node.reader(log).unwrap();
        let mut texts = BTreeSet::new();
        let mut next = Offset::ZERO;
        while next < reader.end() {
            for batch in reader.read(next, 1 << 20).unwrap().batches {
                for record in Records::of(AnyBatch::parse(batch, BatchLimits::CAP).unwrap()).unwrap() {
                    let record = record.unwrap();
                    let change: serde_json::Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                    assert_eq!(change["address"], "192.0.2.1");
                    texts.insert(change["text"].as_str().unwrap().to_owned());
                    next = record.offset.plus(1);
                }
            }
        }
        texts
    }
}

/// Each leader of the meta group dies right after it has confirmed a change, and so before it has written the record.
#[test]
fn a_change_gets_its_record_although_its_node_dies_at_once() {
    let mut cluster = Cluster::new(1);
    cluster.settings.audits = true;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let mut expected = BTreeSet::new();
        for round in 0..3 {
            let leader = |cluster: &Cluster| {
                (0..NODES).find(|number| {
                    let node = cluster.node(*number);
                    let is_open = node
                        .catalogue()
                        .audit_log()
                        .is_some_and(|channel| channel.state == ChannelState::Active);
                    is_open && node.status(GroupId::META).is_some_and(|status| status.serves)
                })
            };
            cluster.wait("a leader with an audit log", |cluster| leader(cluster).is_some()).await;
            let leader = leader(cluster).unwrap();
            cluster.administrator(leader).cluster().add_zone(format!("zone-{round}")).await.unwrap();
            expected.insert(format!("added zone `zone-{round}`"));
            cluster.kill(leader);
            let survivor = (leader + 1) % NODES;
            cluster.wait("the record", |cluster| cluster.audited_changes(survivor) == expected).await;
            cluster.start(leader).await;
            cluster.pause(Duration::from_secs(5)).await;
        }
    });
}
