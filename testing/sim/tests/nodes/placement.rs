//! What operators ask of the placement: drains, rebuilds, and other numbers of replicas.

use tidelog_engine::storage::sim_disk::Operation;
use tidelog_state::channels::ChannelChange;
use tidelog_state::cluster::BalanceChange;
use tidelog_state::machine::Catalogue;

use super::*;

impl Cluster {
    async fn begin_with_a_record(&mut self) -> LogId {
        for number in (0..).take(self.nodes.len()) {
            self.start(number).await;
        }

        let (group, log) = self.create_channel().await;
        self.append(group, log, 0).await;
        self.wait("three nodes have the record", |all| all.holders_of(log, 1).len() == 3).await;
        log
    }

    async fn order(&self, command: MetaCommand) {
        let command = command.caused_by(self.handles()[0].cause(None));
        self.done(GroupId::META, Command::Meta(command), |outcome| *outcome == Outcome::Noted).await;
    }

    /// The running nodes that have so many records of the log.
    fn holders_of(&self, log: LogId, records: u64) -> Vec<u64> {
        let has_all =
            |node: &&NodeHandle| node.reader(log).is_some_and(|reader| reader.end() >= Offset(records));
        self.handles().iter().filter(has_all).map(|node| node.identity().node.get()).collect()
    }
}

#[test]
fn a_channel_keeps_its_records_with_five_replicas_then_one_then_three() {
    Cluster::of_size(1, 5).play(async |cluster| {
        let log = cluster.begin_with_a_record().await;
        let group = |all: &Cluster| all.node(0).catalogue().channel("orders").unwrap().groups[0];
        for (records, count) in (1..).zip([5_u8, 1, 3]) {
            let change = ChannelChange::Replicas { count: count.into() };
            cluster.order(MetaCommand::ChangeChannel { generation: log.generation, change }).await;
            let is_done = |all: &Cluster| {
                all.holders_of(log, records).len() == usize::from(count)
                    && all
                        .node(0)
                        .catalogue()
                        .group_at_rest(group(all))
                        .is_some_and(|known| known.voters() == usize::from(count))
            };
            cluster.wait("so many nodes have all records", is_done).await;
            cluster.append(group(cluster), log, records).await;
        }

        let (events, _) = cluster.node(0).catalogue().events(None, 1_000);
        assert_eq!(events.iter().filter(|event| event.text.starts_with("changed the replicas")).count(), 3);
    });
}

#[test]
fn a_drained_node_hands_over_also_while_the_preferred_leader_is_down() {
    Cluster::new(2).play(async |cluster| {
        cluster.begin_with_a_record().await;
        let drain = |off| MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { node: NodeId(0), off });
        let leads = |all: &Cluster, number| {
            all.node(number).group_status().iter().filter(|status| status.serves).count()
        };
        cluster.kill(1);
        cluster.wait("the node leads", |all| leads(all, 0) > 0).await;
        cluster.order(drain(true)).await;
        cluster
            .wait("the other node leads all groups", |all| leads(all, 2) == all.node(2).groups().len())
            .await;
        cluster.order(drain(false)).await;
        cluster.wait("the node leads again", |all| leads(all, 0) > 0).await;
    });
}

/// Regression: a restarted pod led again after 5 s, while clients still got its old address from DNS. Writes waited for 28 s.
#[test]
fn a_restarted_node_gets_its_leadership_back_only_after_the_delay() {
    Cluster::new(2).with_ordered_messages().play(async |cluster| {
        for node in &mut cluster.nodes {
            node.leader_delay = Duration::from_secs(30);
        }

        let group = cluster.begin_settled().await;
        let leads =
            |all: &Cluster, number| all.node(number).status(group).is_some_and(|status| status.serves);
        cluster.kill(1);
        cluster.wait("another node leads", |all| leads(all, 0) || leads(all, 2)).await;
        cluster.start(1).await;
        cluster.throughout(Duration::from_secs(29), "the restarted node follows", |all| !leads(all, 1)).await;
        cluster.wait("it leads again", |all| leads(all, 1)).await;
    });
}

#[test]
fn the_replicas_of_a_dead_node_are_rebuilt_only_after_the_time_that_was_set() {
    Cluster::of_size(3, 5).play(async |cluster| {
        let log = cluster.begin_with_a_record().await;
        cluster.order(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true })).await;
        cluster.order(MetaCommand::ChangeBalance(BalanceChange::RebuildAfter { ms: Some(20_000) })).await;

        let is_at_rest = |all: &Cluster| {
            let catalogue = all.node(0).catalogue();
            catalogue
                .data_groups()
                .all(|group| catalogue.group_at_rest(group).is_some_and(|known| known.voters() == 3))
        };

        cluster.wait("nothing moves", |all| is_at_rest(all) && all.holders_of(log, 1).len() == 3).await;
        let dead = cluster.holders_of(log, 1).into_iter().max().unwrap();
        cluster.kill(dead);
        cluster
            .throughout(Duration::from_secs(19), "the cluster waits", |all| all.holders_of(log, 1).len() == 2)
            .await;

        let is_empty = |all: &Cluster| all.node(0).catalogue().replicas_of(NodeId(dead)).count() == 1;
        cluster.wait("it has only its replica of the meta group", is_empty).await;
        assert_eq!(cluster.holders_of(log, 1).len(), 3);
    });
}

/// Regression: each start gave it the first checkpoint again and ran it, even beside a child of its group.
#[test]
fn a_first_member_that_was_removed_before_it_stored_anything_stays_removed() {
    Cluster::of_size(1, 5).with_ordered_messages().play(async |cluster| {
        for number in 0..4 {
            cluster.start(number).await;
        }

        let group = GroupId(1);
        let (replica, _) = cluster.node(0).catalogue().group(group).unwrap().on(NodeId(4)).unwrap();
        let retire = Command::Meta(MetaCommand::RetireReplica { group, replica });
        cluster.done(GroupId::META, retire, |_| true).await;
        let lacks_it = |known: Arc<Catalogue>| !known.group(group).unwrap().replicas.contains_key(&replica);
        cluster.wait("the replica has left", |all| lacks_it(all.node(0).catalogue())).await;

        cluster.start(4).await;
        cluster.order(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true })).await;
        let is_gone = |all: &Cluster| {
            all.node(4).status(group).is_none() && all.nodes[4].oldest_checkpoint(group).is_none()
        };
        cluster.wait("node 4 removes it", is_gone).await;

        let deadline = cluster.now() + TIMEOUT;
        while !cluster.nodes[4].durable_catalogue().is_some_and(lacks_it) {
            assert!(cluster.now() < deadline, "no checkpoint has the removal");
            cluster.order(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true })).await;
            cluster.pause(Duration::from_millis(50)).await;
        }

        cluster.kill(4);
        // The node would remove a new checkpoint again at once, so only its disk calls show one.
        cluster.nodes[4].disk.note_calls();
        cluster.start(4).await;

        let folder = format!("checkpoints/{group}/");
        let mut created = cluster.nodes[4].disk.calls();
        created.retain(|call| {
            call.operation == Operation::Create && call.path.to_string_lossy().contains(&folder)
        });
        assert!(created.is_empty() && is_gone(cluster), "the removed replica came back: {created:?}");
    });
}
