//! The founding rule: all nodes always start with the same configuration.

use std::time::Duration;

use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{FoundingPlan, NodeHandle, Start};
use tidelog_testkit::sized;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::{Cluster, NODES, TIMEOUT};

/// Many times longer than a founding takes.
const LONG: Duration = Duration::from_secs(8);

fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    let plan = FoundingPlan { hosts: (0..NODES).map(NodeId).collect(), ..FoundingPlan::default() };
    cluster.nodes.iter_mut().for_each(|node| node.start = Start::ByRule(plan.clone()));
    cluster
}

impl Cluster {
    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let deadline = self.now() + TIMEOUT;
        while !holds() {
            assert!(self.now() < deadline, "{what}");
            self.pause(Duration::from_millis(1)).await;
        }
    }

    /// Waits until the running nodes are registered in one cluster.
    async fn until_registered(&self) {
        let is_registered = |node: &NodeHandle| {
            let own = node.identity();
            node.catalogue().node(own.node).is_some_and(|known| known.incarnation == own.incarnation)
        };
        self.until("a node is not registered", || self.handles().iter().all(is_registered)).await;
        let origins: Vec<_> = self.handles().iter().map(|node| node.catalogue().origin()).collect();
        assert!(origins.iter().all(|origin| *origin == origins[0]), "{origins:?}");
    }

    async fn restart_wiped(&mut self, number: u64) {
        self.kill(number);
        self.nodes[usize::try_from(number).unwrap()].disk = SimDisk::new(number);
        self.start(number).await;
    }

    fn meta_replica(&self, number: u64) -> Option<ReplicaId> {
        self.node(number).status(GroupId::META).map(|status| status.replica)
    }

    /// Starts all nodes, and kills nodes 1 and 2 in the moment in which node 0 has decided.
    async fn decide_alone(&mut self) {
        for number in 0..NODES {
            self.start(number).await;
        }
        self.until("node 0 does not decide", || !self.node(0).is_empty()).await;
        for number in [1, 2] {
            assert!(self.node(number).is_empty());
            self.kill(number);
        }
        self.until("node 0 has no replica", || self.meta_replica(0).is_some()).await;
    }
}

#[test]
fn two_empty_nodes_wait_for_the_third_and_name_it() {
    cluster(1).play(async |cluster| {
        cluster.start(0).await;
        cluster.start(1).await;
        cluster.pause(LONG).await;
        for node in cluster.handles() {
            let why = node.unknown_because().unwrap();
            assert!(node.is_empty() && why.starts_with("E1281") && why.contains("from node 2:"), "{why}");
        }
        cluster.start(2).await;
        cluster.until_registered().await;
    });
}

#[test]
fn founders_that_restart_before_they_know_of_the_decision_take_their_first_replicas() {
    cluster(2).play(async |cluster| {
        cluster.decide_alone().await;
        cluster.start(1).await;
        cluster.until_registered().await;
        cluster.create_channel().await;
        // The decider is gone, so the slow founder gets the genesis from node 1.
        cluster.kill(0);
        cluster.start(2).await;
        cluster.until_registered().await;
        assert_eq!([1, 2].map(|number| cluster.meta_replica(number)), [2, 3].map(|id| Some(ReplicaId(id))));
    });
}

#[test]
fn a_wiped_decider_joins_with_a_new_replica_and_two_wiped_nodes_found_nothing() {
    cluster(3).play(async |cluster| {
        for number in 0..NODES {
            cluster.start(number).await;
        }

        cluster.until_registered().await;
        let origin = cluster.node(2).catalogue().origin();
        cluster.restart_wiped(0).await;
        cluster.until_registered().await;
        assert!(cluster.meta_replica(0).unwrap() > ReplicaId(3));
        assert_eq!(cluster.node(0).catalogue().origin(), origin);

        cluster.kill(2);
        cluster.restart_wiped(0).await;
        cluster.restart_wiped(1).await;
        cluster.pause(LONG).await;
        cluster.start(2).await;
        cluster.pause(LONG).await;
        for node in [0, 1].map(|number| cluster.node(number)) {
            let why = node.unknown_because().unwrap();
            assert!(node.is_empty() && why.starts_with("E1282") && why.contains("node 2 is not"), "{why}");
        }
    });
}

#[test]
fn a_decider_that_is_wiped_before_anybody_knows_its_decision_decides_again() {
    cluster(4).play(async |cluster| {
        cluster.decide_alone().await;
        let first = cluster.node(0).catalogue().origin();
        cluster.restart_wiped(0).await;
        cluster.start(1).await;
        cluster.start(2).await;
        cluster.until_registered().await;
        assert_ne!(cluster.node(0).catalogue().origin(), first);
        assert_eq!(cluster.meta_replica(0), Some(ReplicaId(1)));
    });
}

/// Node 2 never returns, so the cluster needs the first replica of node 1.
#[test]
fn a_founder_keeps_its_place_after_a_power_cut_at_each_step() {
    for step in (0..24).step_by(sized(3, 1)) {
        cluster(5).play(async |cluster| {
            cluster.decide_alone().await;
            cluster.links.cut(NodeId(0), NodeId(1));
            cluster.start(1).await;

            let disk = &cluster.nodes[1].disk;
            disk.stop_at(disk.changes() + step);
            cluster.links.join();

            let has_ended = || cluster.nodes[1].disk.is_stopped() || cluster.meta_replica(1).is_some();
            cluster.until("node 1 takes no genesis", has_ended).await;
            cluster.kill(1);
            cluster.nodes[1].disk.clear_faults();
            cluster.nodes[1].disk.crash(Crash::PowerCut { seed: step });
            cluster.start(1).await;
            cluster.until_registered().await;
            assert_eq!(cluster.meta_replica(1), Some(ReplicaId(2)), "step {step}");
        });
    }
}

/// Regression: a cluster grew from one host, which still listed only itself. With a new disk, it founded a second
/// cluster before the others had dialled it again.
#[test]
fn the_only_host_listens_for_added_nodes_before_it_founds_a_cluster() {
    let mut cluster = cluster(9);
    cluster.nodes[0].start =
        Start::ByRule(FoundingPlan { hosts: [NodeId(0)].into(), ..FoundingPlan::default() });
    cluster.play(async |cluster| {
        cluster.start(0).await;
        cluster.pause(Duration::from_secs(4)).await;
        assert!(cluster.node(0).is_empty());
        cluster.until_registered().await;
    });
}
