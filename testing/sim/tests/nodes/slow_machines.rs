//! Elections while the disks or the processors of the nodes are slow.

use tidelog_broker::{ChannelRef, Principal};
use tidelog_messages::access::{Acl, Effect, Operation};
use tidelog_messages::protocol::{AccessRequest, Request};
use tidelog_sim::environment::processes::Slowness;
use tidelog_wire::ids::Term;

use super::*;

/// Writes must return within this time after the death of a leader.
const FAILOVER: Duration = Duration::from_secs(30);
/// The nodes have measured their delays after this time.
const LEARNING: Duration = Duration::from_secs(15);
/// The minimum election timeout of fast machines.
const FAST_SECONDS: f64 = 0.3;
/// Each pause is longer than that.
const STARVED: Slowness = Slowness::Processors { micros: 800_000 };

impl Cluster {
    /// Appends a batch on whichever node leads, and returns the time that this took.
    async fn time_to_append(&self, group: GroupId, log: LogId) -> Duration {
        let began = self.now();
        loop {
            for node in self.handles() {
                let append = Command::Append { log, append_time: TimestampMs(1), batch: batch(3) };
                if let Ok(Outcome::Appended { .. }) =
                    node.submit(group, append, Duration::from_secs(10)).await
                {
                    return self.now() - began;
                }
            }
            assert!(self.now() < began + TIMEOUT, "no node takes a record");
            self.pause(Duration::from_millis(100)).await;
        }
    }

    fn election_seconds(&self, number: u64) -> f64 {
        self.node(number).metrics().election_timeout.get()
    }

    /// The highest term of each group.
    fn terms(&self, group: GroupId) -> [Option<Term>; 2] {
        let nodes = self.handles();
        [GroupId::META, group]
            .map(|group| nodes.iter().filter_map(|node| Some(node.status(group)?.term)).max())
    }

    async fn wait_for_short_timeouts(&self) {
        self.processes.calm_down(self.settings.disk_micros);
        let is_short = |node: &NodeHandle| node.metrics().election_timeout.get() < 1.1 * FAST_SECONDS;
        self.wait("the timeouts shrink", |cluster| cluster.handles().iter().all(is_short)).await;
    }
}

/// Regression: with syncs of 200 ms, a cluster elected nobody after the death of a leader. A vote needs four syncs in a row,
/// and the election timeout never grew.
#[test]
fn a_cluster_with_slow_disks_replaces_a_dead_leader() {
    // A write has up to two syncs. Node 0 leads the meta group, and node 1 the data group.
    for (seed, micros, dead) in [(1, 400_000, 1), (2, 2_000_000, 1), (3, 2_000_000, 0)] {
        Cluster::new(seed).play(async |cluster| {
            let (group, log) = cluster.begin().await;
            cluster.settle(group).await;
            cluster.processes.slow_down(Slowness::Disks { micros });
            cluster.kill(dead);
            let died = cluster.now();

            cluster.time_to_append(group, log).await;
            cluster.node(2).change_catalogue(MetaCommand::MintProducer, FAILOVER).await.unwrap();
            assert!(cluster.now() - died < FAILOVER, "seed {seed}: {:?}", cluster.now() - died);
            assert!(cluster.election_seconds(2) > 2.0 * FAST_SECONDS, "{}", cluster.election_seconds(2));
            cluster.wait_for_short_timeouts().await;
        });
    }
}

/// Regression: on a busy machine, each longer pause of a leader began an election, and each one of its followers made it
/// step down.
#[test]
fn starved_nodes_keep_their_leaders_and_replace_a_dead_one() {
    for seed in 1..=sized(1, 5) {
        Cluster::new(seed).with_ordered_messages().play(async |cluster| {
            let (group, log) = cluster.begin().await;
            cluster.settle(group).await;
            cluster.processes.slow_down(STARVED);
            cluster.pause(LEARNING).await;

            let terms = cluster.terms(group);
            let end = cluster.now() + TIMEOUT;
            while cluster.now() < end {
                cluster.time_to_append(group, log).await;
                assert_eq!(cluster.terms(group), terms, "seed {seed}");
            }

            cluster.kill(cluster.node(2).leader(group).unwrap().get());
            assert!(cluster.time_to_append(group, log).await < FAILOVER, "seed {seed}");
            cluster.wait_for_short_timeouts().await;
        });
    }
}

/// The followers have no pauses of their own. They know those of the leader only from their round trips.
#[test]
fn one_starved_node_keeps_its_leadership() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let leader = cluster.nodes[1].running.as_ref().unwrap().process.number;
        let mut chance = Chance::new(1);
        let terms = cluster.terms(group);

        // A hibernated group has no timer that could expire during the first pauses.
        let busy_from = cluster.now() + 2 * LEARNING;
        while cluster.now() < busy_from + TIMEOUT {
            if cluster.now() >= busy_from {
                cluster.time_to_append(group, log).await;
            }
            cluster.processes.pause(leader, 800_000);
            cluster.pause(Duration::from_millis(chance.between(900, 1_800))).await;
        }

        assert_eq!(cluster.terms(group), terms);
        assert_eq!(cluster.node(0).leader(group), Some(NodeId(1)));
    });
}

/// With long timeouts, a leader of the meta group that has lost its links still leads while the others replace it.
#[test]
fn a_removed_permission_ends_in_time_although_the_timeouts_are_long() {
    for slowness in [Slowness::Disks { micros: 800_000 }, STARVED] {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let (group, log) = cluster.begin().await;
            cluster.settle(group).await;
            let rule = Acl {
                principal: "user:ann".parse().unwrap(),
                resource: "channel:orders".parse().unwrap(),
                operations: Operation::parse_list("read").unwrap(),
                effect: Effect::Allow,
                from: None,
            };

            let change = async |number, request: AccessRequest| {
                let deadline = cluster.now() + TIMEOUT;
                while cluster
                    .broker(number)
                    .call(Request::Access(request.clone()), Bytes::new())
                    .await
                    .is_err()
                {
                    assert!(cluster.now() < deadline, "never done: {request:?}");
                    cluster.pause(Duration::from_millis(100)).await;
                }
            };

            let may_read = |number| {
                let ann = cluster.broker(number).serve_from(Principal::User("ann".to_owned()), None);
                ann.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).is_ok()
            };
            change(0, AccessRequest::Allow(rule.clone())).await;
            cluster.processes.slow_down(slowness);
            cluster.pause(LEARNING).await;
            cluster.time_to_append(group, log).await;
            cluster.wait("all nodes allow it", |_| (0..3).all(may_read)).await;

            let leader = cluster.node(2).leader(GroupId::META).unwrap().get();
            assert!(cluster.election_seconds(leader) > 4.0 * FAST_SECONDS, "{slowness:?}");

            let others = [(leader + 1) % NODES, (leader + 2) % NODES];
            others.into_iter().for_each(|other| cluster.cut(leader, other));
            let others = others.map(|number| usize::try_from(number).unwrap());
            let leader = usize::try_from(leader).unwrap();

            // The others could remove it at any moment from now on.
            let stale = async {
                cluster.pause(Duration::from_secs(10)).await;
                cluster.throughout(LEARNING, "the old leader allows nothing", |_| !may_read(leader)).await;
            };
            let removed = async {
                change(others[0], AccessRequest::Withdraw(rule)).await;
                cluster.pause(Duration::from_secs(10)).await;
                cluster.throughout(LEARNING, "no node allows it", |_| !(0..3).any(may_read)).await;
            };
            tokio::join!(stale, removed);
        });
    }
}
