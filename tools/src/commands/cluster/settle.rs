//! Waits until a change of the cluster is complete, and shows what is missing.
//!
//! The nodes make the change by themselves. If the command stops waiting, the change continues.

use std::time::Duration;

use tidelog_client::{Client, ClientError, ClusterInfo, NodeState};
use tidelog_wire::ids::NodeId;
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::progress;

/// Time between two requests.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What is missing, or `None` if the change is complete.
type MissingPart = Option<String>;

/// The state of a change.
pub(crate) enum ChangeState<T> {
    Complete(T),
    /// What it waits for.
    Missing(String),
}

/// Waits until `missing` returns `None`.
pub(super) async fn until(
    client: &Client,
    what: &str,
    seconds: u64,
    missing: impl Fn(&ClusterInfo) -> MissingPart,
) -> Result<ClusterInfo> {
    let look = async || {
        let info = client.admin().cluster().await?;
        let missing =
            if info.current { missing(&info) } else { Some("a majority of the meta group".to_owned()) };
        Ok(missing.map_or(ChangeState::Complete(info), ChangeState::Missing))
    };
    poll(what, seconds, look).await
}

/// Waits until `look` finds the change complete. Repeats requests that get no answer.
pub(crate) async fn poll<T>(
    what: &str,
    seconds: u64,
    look: impl AsyncFn() -> Result<ChangeState<T>, ClientError>,
) -> Result<T> {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let bar = progress::waiting(what.to_owned());
    loop {
        let waiting_for = match look().await {
            Ok(ChangeState::Complete(result)) => {
                bar.finish_and_clear();
                return Ok(result);
            }
            Ok(ChangeState::Missing(text)) => text,
            Err(error @ (ClientError::Unreachable { .. } | ClientError::Timeout { .. })) => error.to_string(),
            Err(error) => return Err(error.into()),
        };

        if Instant::now() >= deadline {
            bar.finish_and_clear();
            return Err(CliError::NotSettled { seconds, waiting_for });
        }
        bar.set_message(format!("{what}: {waiting_for}"));
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Asks for the members before anything is changed.
pub(super) async fn members(
    client: &Client,
    what: &str,
    seconds: u64,
    missing: impl Fn(&ClusterInfo) -> MissingPart,
) -> Result<ClusterInfo> {
    until(client, what, seconds, missing).await.map_err(|error| {
        let CliError::NotSettled { seconds, waiting_for } = error else { return error };
        CliError::MembersUnknown { seconds, waiting_for }
    })
}

/// Waits until every group has its intended members and the catalogue plans no further step, except for the balance.
///
/// # Errors
/// [`CliError::AlreadyRemoved`] if another command has removed the node; as [`until`] otherwise.
pub(super) async fn all(client: &Client, what: &str, seconds: u64, node: NodeId) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let has_left = |info: &ClusterInfo| state(info, node) == Some(NodeState::Removed);
    loop {
        let left = deadline.saturating_duration_since(Instant::now()).as_secs();
        let missing = |info: &ClusterInfo| unsettled(info, node).filter(|_| !has_left(info));
        if has_left(&until(client, what, left, missing).await?) {
            return Err(CliError::AlreadyRemoved { node: node.get() });
        }

        // A change has several steps. It is complete when no next step is planned.
        match client.admin().rebalance(true).await?.replicas.first() {
            None => return Ok(()),
            Some(next) if Instant::now() >= deadline => {
                return Err(CliError::NotSettled { seconds, waiting_for: next.clone() });
            }
            Some(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

/// The state of `node`. `None` if it has never been a member.
pub(super) fn state(info: &ClusterInfo, node: NodeId) -> Option<NodeState> {
    info.nodes.iter().find(|member| member.info.node == node).map(|member| member.state)
}

/// What is missing until `node` is an active member with all of its replicas.
pub(super) fn unsettled(info: &ClusterInfo, node: NodeId) -> MissingPart {
    match state(info, node) {
        Some(NodeState::Active) => {}
        None => return Some(format!("node {node} has not joined yet")),
        Some(NodeState::Joining | NodeState::Draining | NodeState::Removed) => {
            return Some(format!("node {node} is not active yet"));
        }
    }

    let open: Vec<String> =
        info.groups.iter().filter(|group| !group.is_settled()).map(|group| group.group.to_string()).collect();
    let done = info.groups.len() - open.len();
    let first = open.iter().take(10).cloned().collect::<Vec<_>>().join(", ");
    (!open.is_empty()).then(|| {
        format!("{done} of {} groups have their intended members; not yet: {first}", info.groups.len())
    })
}

/// The replicas that are still on a node that leaves.
pub(super) fn held(info: &ClusterInfo, node: NodeId) -> MissingPart {
    let held = info.groups.iter().filter(|group| {
        let on_node = group.wanted.iter().filter(|replica| replica.node == node);
        on_node.into_iter().any(|replica| {
            group.voters.contains(&replica.replica)
                || group.learners.contains(&replica.replica)
                || replica.want != tidelog_client::WantedRole::Gone
        })
    });
    let held: Vec<String> = held.map(|group| group.group.to_string()).collect();
    (!held.is_empty()).then(|| format!("node {node} still has replicas of raft groups {}", held.join(", ")))
}

#[cfg(test)]
mod tests {
    use tidelog_client::{MemberGroup, WantedReplica, WantedRole};
    use tidelog_wire::ids::{ClusterId, GroupId, ReplicaId};

    use super::*;

    fn info(replicas: &[(u64, u64, WantedRole)], voters: &[u64]) -> ClusterInfo {
        let wanted = |(replica, node, want): &(u64, u64, WantedRole)| WantedReplica {
            replica: ReplicaId(*replica),
            node: NodeId(*node),
            want: *want,
        };
        let group = MemberGroup {
            group: GroupId(3),
            leader: None,
            wanted: replicas.iter().map(wanted).collect(),
            voters: voters.iter().copied().map(ReplicaId).collect(),
            learners: Vec::new(),
        };
        ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes: Vec::new(),
            groups: vec![group],
            zones: Vec::new(),
        }
    }

    #[test]
    fn a_node_has_a_replica_until_its_group_reports_the_removal() {
        let leaving = [(1, 0, WantedRole::Voter), (2, 1, WantedRole::Gone)];
        let text = held(&info(&leaving, &[1, 2]), NodeId(1)).unwrap();
        assert!(text.contains("groups 3"), "{text}");
        assert_eq!(held(&info(&leaving, &[1]), NodeId(1)), None);
        assert!(held(&info(&leaving, &[1]), NodeId(0)).is_some());
    }
}
