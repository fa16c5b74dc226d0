//! Faults that change the members of the cluster: a node loses its data directory or gets an old
//! copy, and nodes join and leave.
//!
//! The cluster completes these changes by itself, and this module waits for them. A node that
//! reports that it is ready counts as a full replica. So [`TestCluster::replace_in_turn`] removes
//! the disk of the next node as soon as the previous one is ready.

use std::time::Duration;

use tidelog_messages::protocol::{ClusterInfo, MemberNode, NodeState};
use tidelog_wire::ids::{NodeId, ReplicaId};

use crate::cluster::{ProcessSignal, StartMode};
use crate::error::Result;
use crate::test_cluster::TestCluster;
use crate::wait;

/// Timeout for a membership change under load on a busy machine.
const SETTLE: Duration = Duration::from_secs(120);
/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl TestCluster {
    /// Replaces the disk of a node. The node joins again with its number and an empty directory,
    /// and receives its data from the others.
    pub(crate) async fn wipe(&mut self, node: u64) -> Result<()> {
        self.cluster.end(&[node], ProcessSignal::Kill).await?;
        self.cluster.wipe(node)?;
        self.join(node).await
    }

    /// Replaces the disks of all nodes, one after the other. Continues as soon as the previous node
    /// is ready.
    pub(crate) async fn replace_in_turn(&mut self, nodes: &[u64]) -> Result<()> {
        for node in nodes {
            self.cluster.end(&[*node], ProcessSignal::Kill).await?;
            self.cluster.wipe(*node)?;
            self.start_empty(*node).await?;
        }
        Ok(())
    }

    /// Replaces the data directory of a node by an old copy. The node must detect that the other
    /// nodes know a newer state, and must fetch its data again.
    pub(crate) async fn restore_old_copy(&mut self, node: u64) -> Result<()> {
        self.cluster.end(&[node], ProcessSignal::Kill).await?;
        self.cluster.copy_data(node)?;
        // A node is ready only after the others know its current start. So the copy is always
        // recognisable as old.
        self.cluster.start_all(&[node], StartMode::Resume).await?;
        self.progress().await?;

        let before = self.settled(&format!("before node {node} gets an old copy"), |_| true).await?;
        self.cluster.end(&[node], ProcessSignal::Kill).await?;
        self.cluster.restore_copy(node)?;
        self.cluster.start_all(&[node], StartMode::Resume).await?;
        let when = format!("after node {node} got an old copy of its disk, and has a new incarnation");
        self.settled(&when, |info| is_renewed(node, &before, info)).await.map(drop)
    }

    /// Adds one or two nodes, then removes the same number of any nodes.
    pub(crate) async fn change_members(&mut self) -> Result<()> {
        let mut spare: Vec<u64> = self.cluster.setup.nodes().collect();
        spare.retain(|node| !self.nodes.contains(node));
        self.rng.shuffle(&mut spare);

        let count = if self.rng.bool() { 1 } else { spare.len() };
        for node in spare.iter().take(count) {
            self.join(*node).await?;
            self.nodes.push(*node);
        }

        for _ in spare.iter().take(count) {
            let nodes = self.nodes.clone();
            let Some(node) = self.rng.choice(&nodes) else { return Ok(()) };
            self.leave(*node).await?;
        }
        Ok(())
    }

    /// Starts a node with an empty data directory, and waits until it is ready.
    async fn start_empty(&mut self, node: u64) -> Result<()> {
        let mut members = self.nodes.clone();
        members.retain(|member| *member != node);
        self.cluster.joined_with.insert(node, members);
        self.cluster.start(node, StartMode::Join)?;
        self.cluster.ready(&[node]).await
    }

    /// Starts a node like [`TestCluster::start_empty`], and waits until every group has its wanted
    /// members.
    async fn join(&mut self, node: u64) -> Result<()> {
        self.start_empty(node).await?;
        self.settled(&format!("after node {node} joined"), |info| {
            state(info, node) == Some(NodeState::Active)
        })
        .await
        .map(drop)
    }

    /// Drains a node, ends its membership and its process, and removes its data directory.
    async fn leave(&mut self, node: u64) -> Result<()> {
        self.client.admin().drain_node(NodeId(node), false).await?;
        let gone = |info: &ClusterInfo| state(info, node) == Some(NodeState::Removed);
        self.settled(&format!("after node {node} was drained"), gone).await?;
        self.nodes.retain(|member| *member != node);
        self.cluster.end(&[node], ProcessSignal::Terminate).await?;
        self.cluster.wipe(node)
    }

    /// Waits until every group has its wanted members and `holds` returns `true`. Returns the last
    /// state of the cluster.
    async fn settled(&self, when: &str, holds: impl Fn(&ClusterInfo) -> bool) -> Result<ClusterInfo> {
        let what = format!("every group has its members {when}");
        wait::until(&what, SETTLE, LOOK_EVERY, async || {
            let info = self.client.admin().cluster().await.map_err(|error| error.to_string())?;
            let is_settled =
                info.current && holds(&info) && info.groups.iter().all(|group| group.is_settled());
            if is_settled { Ok(info) } else { Err(unsettled(&info)) }
        })
        .await
    }
}

fn member(info: &ClusterInfo, node: u64) -> Option<&MemberNode> {
    info.nodes.iter().find(|member| member.info.node == NodeId(node))
}

fn state(info: &ClusterInfo, node: u64) -> Option<NodeState> {
    member(info, node).map(|member| member.state)
}

/// Whether a node is a member again and has replaced the data directory that it had `before`.
fn is_renewed(node: u64, before: &ClusterInfo, now: &ClusterInfo) -> bool {
    let incarnation = |info| member(info, node).map(|member| member.incarnation);
    state(now, node) == Some(NodeState::Active) && incarnation(now) != incarnation(before)
}

/// Describes the changes in progress.
fn unsettled(info: &ClusterInfo) -> String {
    let nodes: Vec<String> =
        info.nodes.iter().map(|member| format!("node {} {:?}", member.info.node, member.state)).collect();
    let under_way = info.groups.iter().filter(|group| !group.is_settled());
    let groups: Vec<String> = under_way
        .map(|group| {
            let wanted = group
                .wanted
                .iter()
                .map(|replica| format!("{:?} {} on node {}", replica.want, replica.replica, replica.node));
            let wanted = wanted.collect::<Vec<_>>().join(", ");
            let voters = numbers(&group.voters);
            let learners = numbers(&group.learners);
            format!("group {} wants {wanted}, has voters {voters} and learners {learners}", group.group)
        })
        .collect();
    format!("{}; {}", nodes.join(", "), groups.join("; "))
}

fn numbers(replicas: &[ReplicaId]) -> String {
    replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{MemberGroup, NodeInfo, WantedReplica, WantedRole};
    use tidelog_wire::ids::{BootEpoch, ClusterId, GroupId, Incarnation};

    use super::*;

    /// Regression test. After restoring an old copy, the run waited for a healthy cluster. The
    /// cluster was healthy all the time, so a node that never detected its old copy passed.
    #[test]
    fn a_node_that_keeps_its_old_copy_is_not_renewed() {
        let cluster = |incarnation, state| {
            let info = NodeInfo {
                node: NodeId(1),
                native: String::new(),
                kafka: None,
                admin: String::new(),
                version: String::new(),
                zone: None,
            };

            let boot_epoch = BootEpoch(1);
            let incarnation = Incarnation(incarnation);
            let member =
                MemberNode { info, peer: String::new(), incarnation, boot_epoch, state, apply_version: 1 };
            ClusterInfo {
                cluster: ClusterId(1),
                current: true,
                nodes: vec![member],
                groups: Vec::new(),
                zones: Vec::new(),
            }
        };

        let before = cluster(7, NodeState::Active);
        assert!(!is_renewed(1, &before, &cluster(7, NodeState::Active)));
        assert!(!is_renewed(1, &before, &cluster(8, NodeState::Joining)));
        assert!(is_renewed(1, &before, &cluster(8, NodeState::Active)));
    }

    #[test]
    fn only_unfinished_changes_are_described() {
        let group = |group, voters| MemberGroup {
            group: GroupId(group),
            leader: None,
            wanted: vec![WantedReplica { replica: ReplicaId(4), node: NodeId(2), want: WantedRole::Voter }],
            voters,
            learners: Vec::new(),
        };

        let groups = vec![group(1, vec![ReplicaId(4)]), group(2, vec![ReplicaId(1), ReplicaId(2)])];
        let said = unsettled(&ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes: Vec::new(),
            groups,
            zones: Vec::new(),
        });
        assert_eq!(said, "; group 2 wants Voter 4 on node 2, has voters 1 2 and learners ");
    }
}
