//! Conditions that a test waits for. Each wait ends as soon as its condition holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ReplicaId};
use tokio::time::timeout;

use super::{Cluster, TIMEOUT};

impl Cluster {
    /// Waits until `condition` holds. `what` names it if it never does.
    pub(crate) async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        self.until_some(what, || condition().then_some(())).await;
    }

    /// Waits until `find` finds something, and returns it.
    pub(super) async fn until_some<T>(&self, what: &str, find: impl Fn() -> Option<T>) -> T {
        let found = async {
            loop {
                if let Some(found) = find() {
                    return found;
                }
                self.something_changes().await;
            }
        };
        match timeout(TIMEOUT, found).await {
            Ok(found) => found,
            Err(_) => panic!("never true: {what}{}", self.seen()),
        }
    }

    /// Waits until every running node is ready.
    pub(crate) async fn ready(&self) {
        for node in self.running() {
            let ready = async {
                while !node.readiness().await.ready {
                    something_changes_at(node).await;
                }
            };
            if timeout(TIMEOUT, ready).await.is_err() {
                panic!("node {:?} is not ready: {:?}", node.identity().node, node.readiness().await);
            }
        }
    }

    /// Waits until `condition` holds for the catalogue of a node.
    pub(crate) async fn knows(&self, number: usize, what: &str, condition: impl Fn(&Catalogue) -> bool) {
        let mut catalogue = self.node(number).watch_catalogue();
        let known = timeout(TIMEOUT, catalogue.wait_for(|catalogue| condition(catalogue))).await;
        let known = known.is_ok_and(|known| known.is_ok());
        assert!(known, "the catalogue of node {number} never says: {what}{}", self.seen());
    }

    /// Waits until all running replicas of a log's group agree on a leader that serves, and returns
    /// its node. Another node may lead at any later time: see [`Cluster::fixed_leader_of`].
    pub(crate) async fn leader_of(&self, log: LogId) -> usize {
        let group = self.group_of(log);
        self.until_some("the nodes agree on a leader", || self.agreed_leader(group)).await
    }

    /// The same, and stops the clock: until it runs again, no other node leads the group.
    pub(crate) async fn fixed_leader_of(&self, log: LogId) -> usize {
        loop {
            let leader = self.leader_of(log).await;
            self.clock.stop();
            if self.agreed_leader(self.group_of(log)) == Some(leader) {
                return leader;
            }
            self.clock.run();
        }
    }

    fn agreed_leader(&self, group: GroupId) -> Option<usize> {
        let replicas = self.running().filter_map(|node| node.status(group));
        let running = replicas.filter(|status| status.halted.is_none());
        let views: BTreeSet<_> = running.map(|status| (status.term, status.leader)).collect();
        let [(_, Some(leader))] = views.into_iter().collect::<Vec<_>>()[..] else { return None };
        let leader = usize::try_from(leader.get()).unwrap();
        let serves = self.nodes.get(leader)?.as_ref()?.status(group)?.serves;
        serves.then_some(leader)
    }

    /// The status of each group's newest leader that serves.
    pub(crate) fn leaders(&self) -> BTreeMap<GroupId, Arc<GroupStatus>> {
        let mut found: BTreeMap<GroupId, Arc<GroupStatus>> = BTreeMap::new();
        for node in self.running() {
            for status in
                node.group_status().iter().filter(|status| status.role == Role::Leader && status.serves)
            {
                if found.get(&status.group).is_none_or(|other| other.term < status.term) {
                    found.insert(status.group, Arc::clone(status));
                }
            }
        }
        found
    }

    /// Waits until the voters of each group are exactly on the nodes `voters`, according to its
    /// leader. Returns the voters' replica ids.
    pub(crate) async fn voters_are(&self, voters: &[usize]) -> BTreeMap<GroupId, Vec<ReplicaId>> {
        self.voters_become(voters, |_| true).await
    }

    /// The same, once the replica ids satisfy `condition` too.
    pub(crate) async fn voters_become(
        &self,
        voters: &[usize],
        condition: impl Fn(&BTreeMap<GroupId, Vec<ReplicaId>>) -> bool,
    ) -> BTreeMap<GroupId, Vec<ReplicaId>> {
        let expected: Vec<_> = voters.iter().map(|node| NodeId(u64::try_from(*node).unwrap())).collect();
        let settled = |status: &GroupStatus| {
            let members = &status.members;
            let mut nodes: Vec<_> =
                members.voters.iter().filter_map(|voter| members.node_of(*voter)).collect();
            nodes.sort_unstable();
            !members.is_joint() && members.learners.is_empty() && nodes == expected
        };

        let there = async {
            loop {
                let leaders = self.leaders();
                let groups = self.running().next().unwrap().catalogue().groups().count();
                if leaders.len() == groups && leaders.values().all(|status| settled(status)) {
                    let voters = |status: &GroupStatus| status.members.voters.clone();
                    let found = leaders.iter().map(|(group, status)| (*group, voters(status))).collect();
                    if condition(&found) {
                        return found;
                    }
                }
                self.something_changes().await;
            }
        };

        match timeout(TIMEOUT, there).await {
            Ok(found) => found,
            Err(_) => panic!("nodes {voters:?} do not become the voters: {}", self.seen()),
        }
    }

    /// Status of a node's replica of a group. Waits while the replica restarts.
    pub(crate) async fn status(&self, number: usize, group: GroupId) -> Arc<GroupStatus> {
        let mut statuses = self.node(number).watch_statuses();
        let of_group = |status: &&Arc<GroupStatus>| status.group == group;
        let found = timeout(TIMEOUT, statuses.wait_for(|shown| shown.iter().any(|one| of_group(&one)))).await;
        let shown = found.expect("the node has a replica").unwrap();
        Arc::clone(shown.iter().find(of_group).unwrap())
    }

    /// Waits until a node has applied all records below `end`.
    pub(crate) async fn caught_up(&self, number: usize, log: LogId, end: Offset) {
        let node = self.node(number);
        let there = async {
            while node.reader(log).is_none_or(|reader| reader.end() < end) {
                something_changes_at(node).await;
            }
        };
        assert!(timeout(TIMEOUT, there).await.is_ok(), "node {number} did not catch up: {}", self.seen());
    }

    /// Appends to `log` until the running nodes have compacted every entry that a stopped node may
    /// have. From then on it needs a snapshot.
    pub(crate) async fn until_compacted(&self, log: LogId) {
        let group = self.group_of(log);
        self.append(log, "filler").await;
        // The read index covers that record, which no stopped node has.
        let newer = self.running().next().unwrap().read_index(group, TIMEOUT).await.unwrap();
        let compacted = async {
            while self.running().any(|node| node.status(group).is_none_or(|status| status.first <= newer)) {
                self.append(log, "filler").await;
            }
        };
        assert!(timeout(TIMEOUT, compacted).await.is_ok(), "nothing is compacted: {}", self.seen());
    }

    /// Waits until a node's view of its groups changes, or for a short time.
    pub(crate) async fn something_changes(&self) {
        something_changes_at(self.running().next().unwrap()).await;
    }

    /// Status of every running node, for the message of a failed wait.
    pub(crate) fn seen(&self) -> String {
        let mut seen = String::new();
        for node in self.running() {
            let identity = node.identity();
            seen += &format!("\nnode {} {}", identity.node, identity.incarnation);
            seen += &format!("\n  reached: {:?}", node.transport().map(|transport| transport.reachable()));
            for status in node.group_status().iter() {
                let GroupStatus { group, replica, role, leader, term, committed, applied, members, .. } =
                    status.as_ref();
                seen += &format!(
                    "\n  group {group} replica {replica} {role:?} led by {leader:?} term {term} {committed} {applied} {members:?}"
                );
                seen += &format!("\n    {:?} {:?} {:?}", status.snapshot, status.peers, status.halted);
            }

            for (group, placement) in node.catalogue().groups() {
                seen += &format!("\n  wanted {group}: {:?} {:?}", placement.replicas, placement.reported);
            }
            for (id, known) in node.catalogue().members() {
                seen += &format!("\n  known {id}: {:?} {}", known.state, known.incarnation);
            }
        }
        seen
    }
}

/// Waits until the node's view of its groups changes, or for a short time, because not every
/// condition shows there.
pub(crate) async fn something_changes_at(node: &NodeHandle) {
    let mut statuses = node.watch_statuses();
    if let Ok(changed) = timeout(Duration::from_millis(50), statuses.changed()).await {
        changed.unwrap();
    }
}
