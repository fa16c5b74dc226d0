//! The list of events during failures, and in an idle cluster.

use tidelog_messages::protocol::EventKind;

use super::*;

impl Cluster {
    fn events(&self, number: u64, kind: EventKind) -> Vec<String> {
        let (events, _) = self.node(number).catalogue().events(Some(0), 1000);
        events.into_iter().filter(|event| event.kind == kind).map(|event| event.text).collect()
    }
}

/// A third of the answers get lost, so nodes repeat batches that are recorded already.
#[test]
fn events_survive_failovers_and_a_lost_majority_and_none_is_doubled() {
    for seed in 1..=sized(1, 3) {
        let mut cluster = Cluster::new(seed);
        cluster.settings.network.answer_loss_permille = 300;
        cluster.links = Links::new(Chance::new(seed), cluster.settings.network);
        cluster.play(async |cluster| {
            cluster.begin().await;
            let expected: Vec<String> = (0..60).map(|number| format!("event {number}")).collect();
            for (number, text) in expected.iter().enumerate() {
                match number {
                    10 => cluster.kill(0),
                    30 => cluster.kill(1),
                    45 => cluster.start(0).await,
                    55 => cluster.start(1).await,
                    _ => {}
                }
                cluster.node(2).note_event(EventKind::Backup, None, text.clone());
                cluster.pause(Duration::from_millis(300)).await;
            }

            let has_last =
                |cluster: &Cluster, node| cluster.events(node, EventKind::Backup).last() == expected.last();
            cluster
                .wait("all nodes have the last event", |cluster| {
                    (0..NODES).all(|node| has_last(cluster, node))
                })
                .await;
            for node in 0..NODES {
                assert_eq!(cluster.events(node, EventKind::Backup), expected, "seed {seed}, node {node}");
            }
        });
    }
}

#[test]
fn a_failover_makes_few_events_and_then_the_cluster_is_idle_again() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_settled().await;
        cluster.pause(Duration::from_secs(5)).await;
        let members = cluster.events(2, EventKind::Member).len();
        let leaders = cluster.events(2, EventKind::Leader).len();
        cluster.kill(0);
        cluster.pause(Duration::from_secs(15)).await;

        let new = cluster.events(2, EventKind::Leader).split_off(leaders);
        assert!(new.len() <= 2, "at most one for each node that is left: {new:?}");
        assert!(new.iter().all(|text| text.ends_with(", after node 0")), "{new:?}");
        assert_eq!(new.iter().filter(|text| text.contains(" leads the meta group")).count(), 1, "{new:?}");
        cluster.start(0).await;
        cluster.pause(Duration::from_secs(20)).await;

        let members = cluster.events(2, EventKind::Member).split_off(members);
        let mut members: Vec<_> = members.iter().filter_map(|text| text.split([':', ',']).next()).collect();
        members.sort_unstable();
        assert_eq!(members, ["node 0 is back", "node 0 is missing", "node 0 started"]);

        cluster.settle(group).await;
        // The new leaders are events too.
        cluster.pause(Duration::from_secs(10)).await;

        let watcher = cluster.node(2).watch_catalogue();
        let before = cluster.node(2).catalogue().last_event();
        cluster.node(1).note_event(EventKind::Backup, None, "one more");
        cluster.wait("the event arrives", |cluster| *cluster.node(2).watch_events().borrow() > before).await;
        assert!(!watcher.has_changed().unwrap(), "an event wakes no watcher of the catalogue");

        let last = |cluster: &Cluster| cluster.node(2).status(GroupId::META).unwrap().last;
        let is_shown = |cluster: &Cluster| last(cluster) >= cluster.node(2).applied(GroupId::META);
        cluster.wait("the status shows the entry of the event", is_shown).await;
        let entries = last(cluster);
        let is_idle =
            |cluster: &Cluster| last(cluster) == entries && cluster.node(1).status(group).unwrap().hibernated;
        cluster.throughout(Duration::from_secs(30), "no entry is added", is_idle).await;
    });
}
