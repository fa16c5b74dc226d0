//! Transfers leadership, and spreads replicas and leaders.

use serde_json::json;
use tidelog_client::{Balance, Client, NodeStatus};
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::protocol::{GroupInfo, ReplicaRole};

use super::arguments::TransferLeader;
use crate::error::{CliError, Result};
use crate::output::{Failure, Output, with};

/// Transfers leadership. When it returns, the new leaders lead.
pub(super) async fn transfer(transfer: &TransferLeader, client: &Client, output: &Output) -> Result<()> {
    let to = transfer.to.map(NodeId);
    let mut groups = Vec::new();
    match (transfer.group, transfer.node, to) {
        (Some(group), _, Some(to)) => groups.push((GroupId(group), to)),
        (_, Some(node), to) => {
            let status = client.node_status(NodeId(node), false).await?;
            for group in led(&status) {
                match to.filter(|to| *to != NodeId(node)).or_else(|| most_advanced(group)) {
                    Some(to) => groups.push((group.group, to)),
                    None => return Err(CliError::NoTransferTarget { group: group.group }),
                }
            }
        }
        (Some(_) | None, None, _) => {}
    }
    let (mut failed, mut lines, mut transferred) = (None, Vec::new(), Vec::new());
    for (group, to) in groups {
        if let Err(error) = client.transfer_leader(group, to).await {
            failed = Some(error);
            break;
        }
        lines.push(format!("group {group}: leadership transferred to node {to}"));
        transferred.push(json!({ "group": group, "to": to }));
    }
    let text = match (lines.is_empty(), &failed) {
        (false, _) => lines.join("\n"),
        (true, Some(_)) => "no leadership was transferred".to_owned(),
        (true, None) => "the node leads no group".to_owned(),
    };
    // A failure says why the remaining transfers were not made.
    let json = failed.as_ref().map_or(json!({}), |error| json!(Failure::new(error, error.outcome())));
    output.show(&text, &with(json, "groups", transferred));
    failed.map_or(Ok(()), |error| Err(error.into()))
}

/// The groups that a node leads.
fn led(status: &NodeStatus) -> impl Iterator<Item = &GroupInfo> {
    status.groups.iter().filter(|group| group.role == ReplicaRole::Leader)
}

/// The reachable voter with the longest log, apart from the leader.
fn most_advanced(group: &GroupInfo) -> Option<NodeId> {
    let others = group.peers.iter().filter(|peer| peer.replica != group.replica);
    let able = others.filter(|peer| peer.active && !peer.learner);
    able.max_by_key(|peer| peer.match_index).map(|peer| peer.node)
}

/// Spreads replicas and leaders, or only returns the plan.
pub(super) async fn rebalance(dry_run: bool, client: &Client, output: &Output) -> Result<()> {
    let Balance { replicas, leaders } = client.rebalance(dry_run).await?;
    let steps = [replicas.as_slice(), &leaders].concat().join("\n");
    let text = match (steps.is_empty(), dry_run) {
        (true, _) => "no change needed: replicas and leaders are spread evenly".to_owned(),
        (false, true) => format!("planned changes:\n{steps}"),
        (false, false) => {
            format!("the cluster makes these changes (see `tidelog cluster status`):\n{steps}")
        }
    };
    output.show(&text, &json!({ "dry_run": dry_run, "replicas": replicas, "leaders": leaders }));
    Ok(())
}
