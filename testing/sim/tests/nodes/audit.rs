//! The audit log during failovers, and while it is unavailable.

use std::collections::BTreeSet;

use tidelog_broker::{Broker, Principal};
use tidelog_messages::protocol::{self, FindingKind, Level, Retry};
use tidelog_state::audit::{AUDIT_CHANNEL, CHANGES};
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

    /// Starts all nodes with an audit log. Returns a log with three records, and the only node that has it.
    async fn begin_with_one_replica(&mut self) -> (LogId, u64) {
        self.settings.audits = true;
        self.begin().await;
        self.wait("an open audit log", |cluster| {
            cluster.handles().iter().all(|node| {
                let catalogue = node.catalogue();
                let is_open =
                    catalogue.audit_log().is_some_and(|channel| channel.state == ChannelState::Active);
                is_open && catalogue.takes_addresses()
            })
        })
        .await;

        let new = protocol::NewChannel {
            name: "payroll".to_owned(),
            partitions: 1,
            replicas: Some(1),
            segment_bytes: None,
        };

        self.administrator(0).channels().create_channel(new).await.unwrap();
        let catalogue = self.node(0).catalogue();
        let channel = catalogue.channel("payroll").unwrap();
        let (log, group) = channel.logs().next().unwrap();
        for value in 0..3 {
            self.append(group, log, value).await;
        }

        let holder = (0..NODES).find(|number| self.node(*number).reader(log).is_some()).unwrap();
        (log, holder)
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

/// Regression: without a majority of the meta group, a node confirmed a trim whose record was only in its memory. After its crash,
/// the client's repetition changed nothing, so it was confirmed without a record too.
#[test]
fn a_trim_is_confirmed_only_with_its_record_also_when_it_is_repeated() {
    Cluster::new(1).play(async |cluster| {
        let (log, holder) = cluster.begin_with_one_replica().await;
        (0..NODES).filter(|number| *number != holder).for_each(|number| cluster.kill(number));
        let trim =
            async |cluster: &Cluster| cluster.administrator(holder).channels().trim(log, Offset(2)).await;
        let unconfirmed = trim(cluster).await.unwrap_err();
        assert_eq!(unconfirmed.reply().retry, Retry::MayHaveCommitted, "{unconfirmed}");
        assert_eq!(cluster.node(holder).log_start(log), Some(Offset(2)), "the repair is not blocked");

        cluster.kill(holder);
        for number in 0..NODES {
            cluster.start(number).await;
        }

        cluster.pause(Duration::from_secs(10)).await;
        for _ in 0..3 {
            assert_eq!(trim(cluster).await, Ok(Offset(2)));
        }

        cluster.pause(Duration::from_secs(5)).await;
        let of_log = "the offsets before 2 in partition 0 of channel `payroll`";
        assert!(cluster.audited_changes(holder).iter().any(|text| text.contains(of_log)));
        let (events, _) = cluster.node(holder).catalogue().events(Some(0), usize::MAX);
        assert_eq!(events.iter().filter(|event| event.text.contains(of_log)).count(), 1, "{events:#?}");
    });
}

/// Regression: if the cluster could not create its audit log, only one line in the log of a node said so.
#[test]
fn the_verdict_says_that_the_audit_log_cannot_be_created() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        // Release 0.2 has not reserved the name.
        let taken = NewChannel {
            name: AUDIT_CHANNEL.to_owned(),
            uuid: ChannelUuid(2),
            partitions: 1,
            replicas: None,
            segment_bytes: 1 << 20,
        };

        cluster.done(GroupId::META, Command::Meta(MetaCommand::create(vec![taken])), |_| true).await;
        (0..3).for_each(|number| cluster.broker(number).start_audit_log(true));
        cluster.pause(Duration::from_secs(130)).await;
        let health = cluster.verdict(1, &[FindingKind::TaskStalled]).await;
        assert!(health.findings[0].evidence[0].contains("E2873"), "{health:#?}");
        assert_eq!(health.level, Level::Healthy, "a tenant can cause it");

        cluster.administrator(0).channels().delete_channel(AUDIT_CHANNEL, None).await.unwrap();
        cluster.verdict(1, &[]).await;
        assert!(cluster.node(1).catalogue().audit_log().is_some());
    });
}
