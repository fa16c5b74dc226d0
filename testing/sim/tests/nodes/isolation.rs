//! Nodes that lose some or all of their links.

use std::collections::BTreeSet;

use tidelog_node::runtime::Confirmation;
use tidelog_state::access::AccessChange;
use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::{COMPACT, DELETE, Setting};
use tidelog_state::logs::LogCommand;

use super::*;

/// A node that is cut off must have let go after this time.
const LIMIT: Duration = Duration::from_secs(15);
/// Long enough for a confirmation to expire, and for several transfers to a preferred leader.
const LONG: Duration = Duration::from_secs(30);

impl Cluster {
    /// Starts the nodes, and waits until node 0 leads the meta group and node 1 the idle data group.
    pub(crate) async fn begin_settled(&mut self) -> GroupId {
        let (group, _) = self.begin().await;
        self.settle(group).await;
        group
    }

    /// A reordered heartbeat wakes a follower, which may even win an election. So no fixed time is long enough.
    pub(crate) async fn settle(&self, group: GroupId) {
        self.wait("the preferred nodes lead, and the data group hibernates", |cluster| {
            cluster.handles().iter().all(|node| {
                (node.leader(GroupId::META), node.leader(group)) == (Some(NodeId(0)), Some(NodeId(1)))
                    && node.status(group).is_some_and(|status| status.hibernated)
                    && node.confirmation() == Confirmation::Recent
            })
        })
        .await;
    }

    /// Waits until the meta group has had no entry for a while. Each move of a leader adds an event a little later.
    async fn wait_for_idle_catalogue(&self) {
        let deadline = self.now() + TIMEOUT;
        let mut known = None;
        let applied = || self.node(0).applied(GroupId::META);
        while known.replace(applied()) != Some(applied()) {
            assert!(self.now() < deadline, "the catalogue keeps changing");
            self.pause(Duration::from_secs(10)).await;
        }
    }

    pub(crate) fn cut(&self, one: u64, other: u64) {
        self.links.cut(NodeId(one), NodeId(other));
        self.links.cut(NodeId(other), NodeId(one));
    }

    fn is_cut_off(&self, number: u64) -> bool {
        self.node(number).confirmation() == Confirmation::Missing
    }

    /// Lets `time` pass, during which `holds` must always be true.
    pub(crate) async fn throughout(&self, time: Duration, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.now() + time;
        while self.now() < end {
            assert!(holds(self), "not true {:?} before the end: {what}", end - self.now());
            self.pause(Duration::from_millis(20)).await;
        }
    }
}

/// Story: a node lost all other nodes, and held its clients for as long as that lasted. It must find
/// that out. It must never conclude that the others are gone, or its clients would forget them.
#[test]
fn a_node_without_links_is_cut_off_and_takes_no_other_node_for_gone() {
    for (seed, alone) in [(1, 0), (2, 1), (3, 2)] {
        Cluster::new(seed).play(async |cluster| {
            cluster.begin_settled().await;
            let others = [(alone + 1) % NODES, (alone + 2) % NODES];
            for other in others {
                cluster.cut(alone, other);
            }

            let is_right = |cluster: &Cluster| {
                cluster.node(alone).gone_nodes().is_empty()
                    && others.iter().all(|other| !cluster.is_cut_off(*other))
            };
            cluster.throughout(LIMIT, "only one node is affected", is_right).await;
            assert!(cluster.is_cut_off(alone));
            assert_eq!(cluster.node(others[0]).gone_nodes(), BTreeSet::from([NodeId(alone)]));

            // One of the others dies just when the links return.
            cluster.kill(others[1]);
            cluster.links.join();
            cluster
                .throughout(Duration::from_secs(4), "its old absences prove nothing", |cluster| {
                    cluster.node(alone).gone_nodes().is_empty()
                })
                .await;
            cluster
                .wait("it serves again, and finds the dead node", |cluster| {
                    !cluster.is_cut_off(alone)
                        && cluster.node(alone).gone_nodes() == [NodeId(others[1])].into()
                })
                .await;
        });
    }
}

/// Story: the link between the leader of the meta group and the leader of a data group was dead. The
/// second one kept its leadership and its old list of users, so a removed user still read and wrote.
#[test]
fn a_node_that_misses_a_change_behind_a_dead_link_hands_over_its_leadership() {
    for seed in 1..=sized(1, 2) {
        Cluster::new(seed).play(async |cluster| {
            let group = cluster.begin_settled().await;
            cluster.cut(0, 1);
            cluster.pause(Duration::from_secs(5)).await;

            let removal = MetaCommand::ChangeAccess(AccessChange::RemoveUser { name: "leaver".to_owned() });
            cluster.done(GroupId::META, Command::Meta(removal), |outcome| *outcome == Outcome::Noted).await;
            cluster.pause(LIMIT).await;
            cluster
                .throughout(LONG, "the preferred leader does not get the group back", |cluster| {
                    cluster.is_cut_off(1)
                        && cluster.node(2).leader(group).is_some_and(|node| node != NodeId(1))
                })
                .await;
            assert_eq!(cluster.node(2).gone_nodes(), BTreeSet::from([NodeId(1)]), "although it is connected");

            cluster.links.join();
            cluster
                .wait("it serves and leads again", |cluster| {
                    !cluster.is_cut_off(1) && cluster.node(2).leader(group) == Some(NodeId(1))
                })
                .await;
        });
    }
}

/// A node whose catalogue is current loses nothing with one link. A client that is connected to only
/// one end of the link must still find the leader at the other end, and get a producer id.
///
/// Regression: each end named no leader for the groups of the other, and one end got no producer ids.
#[test]
fn one_dead_link_alone_cuts_no_node_off_and_hides_no_leader() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_settled().await;
        cluster.wait_for_idle_catalogue().await;
        cluster.cut(0, 1);

        let all_serve = |cluster: &Cluster| {
            (0..NODES)
                .all(|number| !cluster.is_cut_off(number) && cluster.node(number).gone_nodes().is_empty())
        };
        cluster.throughout(LONG, "all nodes serve", all_serve).await;
        assert_eq!((cluster.node(0).leader(group), cluster.node(1).leader(GroupId::META)), (None, None));

        cluster
            .wait("the third node names the leaders", |cluster| {
                cluster.node(0).reported_leader(group) == Some(NodeId(1))
                    && cluster.node(1).reported_leader(GroupId::META) == Some(NodeId(0))
            })
            .await;

        let minted = cluster.node(1).change_catalogue(MetaCommand::MintProducer, Duration::ZERO).await;
        assert!(matches!(minted, Ok(Outcome::ProducerMinted(_))), "{minted:?}");
    });
}

/// A restart must not give a node the time of a new confirmation. After the outage, nobody has to act.
#[test]
fn nodes_serve_after_an_outage_of_all_once_a_majority_is_back() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        (0..NODES).for_each(|number| cluster.kill(number));
        cluster.start(0).await;
        let waits = |cluster: &Cluster| cluster.is_cut_off(0) && cluster.node(0).gone_nodes().is_empty();
        cluster.throughout(LIMIT, "one of three nodes serves nobody", waits).await;
        cluster.start(1).await;
        cluster.wait("two nodes serve", |cluster| !cluster.is_cut_off(0) && !cluster.is_cut_off(1)).await;
    });
}

/// Story: an operator switched compaction off. The leader of the log was behind a dead link, and still
/// compacted it.
#[test]
fn a_leader_behind_a_dead_link_compacts_nothing_with_its_old_settings() {
    Cluster::new(1).play(async |cluster| {
        let group = cluster.begin_settled().await;
        let (_, log) = cluster.create_channel().await;
        let set_policy = async |policy| {
            let set = [(Setting::CleanupPolicy, policy)].into();
            let change = ChannelChange::Settings { set, reset: Vec::new() };
            let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
            cluster.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;
        };

        let goal = |cluster: &Cluster| cluster.node(2).compaction_goal(log).unwrap().keys;
        set_policy(COMPACT).await;
        // A segment is compacted only after checkpoints have it, and a newer one has records.
        let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
        for command in [end, Command::Checkpoint, Command::Checkpoint] {
            cluster.done(group, command, |_| true).await;
            cluster.node(1).request_checkpoints();
            cluster.pause(Duration::from_secs(2)).await;
        }

        // A simulated delay may have caused an election.
        let leads = |cluster: &Cluster| cluster.node(1).status(group).is_some_and(|status| status.serves);
        cluster.wait("the preferred node leads", leads).await;
        cluster.cut(0, 1);
        set_policy(DELETE).await;

        let append = Command::Append { log, append_time: TimestampMs(1), batch: batch(3) };
        cluster.node(1).submit(group, append, TIMEOUT).await.unwrap();
        cluster.throughout(LIMIT, "nothing is compacted", |cluster| goal(cluster) == Offset(0)).await;

        set_policy(COMPACT).await;
        cluster.wait("the next leader compacts the log", |cluster| goal(cluster) == Offset(3)).await;
    });
}
