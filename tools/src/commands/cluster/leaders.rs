//! Moves leaders: once with `transfer-leader`, or until it is undone with `drain`.

use serde_json::json;
use tidelog_client::{BalanceRequest, Client, Health, NodeStatus};
use tidelog_messages::protocol::{GroupHealth, GroupInfo, ReplicaRole};
use tidelog_wire::ids::{GroupId, NodeId};

use super::arguments::{Drain, TransferLeader};
use super::settle::{self, ChangeState};
use crate::error::{CliError, Result};
use crate::output::{Failure, Output, with};

/// Transfers leadership. When it returns, the new leaders lead.
pub(super) async fn transfer(transfer: &TransferLeader, client: &Client, output: &Output) -> Result<()> {
    let to = transfer.to.map(NodeId);
    let mut groups = Vec::new();
    match (transfer.group, transfer.node, to) {
        (Some(group), _, Some(to)) => groups.push((GroupId(group), to)),
        (_, Some(node), to) => {
            let status = client.admin().node_status(NodeId(node), false).await?;
            for group in led(&status) {
                match to.filter(|to| *to != NodeId(node)).or_else(|| most_advanced(group)) {
                    Some(to) => groups.push((group.group, to)),
                    None => return Err(CliError::NoTransferTarget { group: group.group }),
                }
            }
        }
        (Some(_) | None, None, _) => {}
    }

    let mut failed = None;
    let mut lines = Vec::new();
    let mut transferred = Vec::new();
    for (group, to) in groups {
        if let Err(error) = client.admin().transfer_leader(group, to).await {
            failed = Some(CliError::from(error));
            break;
        }
        lines.push(format!("raft group {group}: leadership transferred to node {to}"));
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
    failed.map_or(Ok(()), Err)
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

/// Keeps leaders off a node, and waits until they have left. Or undoes that.
pub(super) async fn drain(asked: &Drain, client: &Client, output: &Output) -> Result<()> {
    let node = NodeId(asked.node);
    client.admin().change_balance(BalanceRequest::KeepLeadersOff { node, off: !asked.undo }).await?;
    if asked.undo {
        output.show(&format!("node {node} may lead again"), &json!({ "node": node, "drained": false }));
        return Ok(());
    }

    let look = async || Ok(kept_groups(&client.admin().health().await?, node));
    let kept = settle::poll("moving leaders off the node", asked.waiting.change_seconds, look).await?;
    let text = format!(
        "node {node} is drained, and keeps its replicas; undo it with `tidelog cluster drain {node} --undo`"
    );
    let warning = (!kept.is_empty()).then(|| {
        format!(
            "it may still lead raft groups {}, which have no other voter that is not drained",
            listed(&kept)
        )
    });

    output.show_with_warning(
        &text,
        json!({ "node": node, "drained": true, "still_leads": kept }),
        warning.as_deref(),
    );
    Ok(())
}

/// The groups that only drained nodes can lead, once other nodes lead all the other groups of `node`.
fn kept_groups(health: &Health, node: NodeId) -> ChangeState<Vec<GroupId>> {
    let mut kept = Vec::new();
    let mut open = Vec::new();
    // The node may still win the election of a group without a leader.
    let may_lead =
        |group: &&GroupHealth| group.leader.map_or(group.voters.contains(&node), |leader| leader == node);

    for group in health.groups.iter().filter(may_lead) {
        let has_other = group.voters.iter().any(|voter| *voter != node && !health.is_drained(*voter));
        let list = if has_other { &mut open } else { &mut kept };
        list.push(group.group);
    }

    match (health.current, open.is_empty()) {
        (false, _) => ChangeState::Missing("a majority of the meta group".to_owned()),
        (true, false) => {
            ChangeState::Missing(format!("no other voter has taken over raft groups {} yet", listed(&open)))
        }
        (true, true) => ChangeState::Complete(kept),
    }
}

fn listed(groups: &[GroupId]) -> String {
    groups.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
