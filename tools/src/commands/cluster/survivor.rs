//! `tidelog cluster recover` after a majority was lost for good: the remaining node continues as
//! the only voter.
//!
//! 1. It examines the stopped node, and collects evidence from all other remaining nodes: from
//!    running nodes, and from the data directories that the operator names.
//! 2. It refuses if a lost node answers, if it has no evidence from another node that may remain,
//!    or if another node has more of the meta group or of all groups. Halted replicas count too.
//! 3. It shows where the log of each group ends and whether it is complete. It recovers the node
//!    after a confirmation.
//!
//! The rules are in `tidelog_node::unsafe_recovery::evidence`, the changes in
//! `tidelog_node::unsafe_recovery::majority`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::replica::EntryId;
use tidelog_engine::storage::Storage;
use tidelog_messages::protocol::ReplicaRole;
use tidelog_node::unsafe_recovery::dropped::Trim;
use tidelog_node::unsafe_recovery::evidence::{Condition, ReplicaEvidence, SurvivingReplica};
use tidelog_node::unsafe_recovery::majority::{self, SurvivingNode};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, Term};

use super::arguments::Recover;
use super::status::ask_each;
use crate::error::{CliError, Result};
use crate::files;
use crate::log_names::on_disk;
use crate::online::Answers;
use crate::output::Output;
use crate::times::now;

/// Precedes the trims that the operator must run.
const DROPPED: &str = "this node has dropped records that the lost nodes had already removed, and can copy their groups to no \
    other node until you trim them; run these commands after the start, before you replace a node; a trim also deletes \
    from the archive, so first restore what you need from there:";

#[derive(Debug, Serialize)]
struct GroupView {
    group: GroupId,
    /// The last entry on this node.
    last: RaftIndex,
    last_term: Term,
    /// All entries up to this one are kept. Of later ones, only the records in the segments are.
    gapless: RaftIndex,
    /// The highest commit index that any reachable node knows.
    committed: RaftIndex,
    /// Whether the log is proven to have every acknowledged record.
    complete: bool,
    /// A node with a longer log. The group continues there.
    longer_on: Option<NodeId>,
    /// A node that may have records after `gapless` which this node lacks.
    gaps_on: Option<NodeId>,
}

/// The node to recover.
struct Case<'a> {
    dir: &'a Path,
    lost: &'a BTreeSet<NodeId>,
}

/// Shows what remains. Recovers the groups if the flags ask for it and the operator confirms.
pub(super) fn run(
    recover: &Recover,
    storage: &Arc<dyn Storage>,
    dir: &Path,
    left: &SurvivingNode,
    lost: &BTreeSet<NodeId>,
    mut evidence: Vec<ReplicaEvidence>,
    output: &Output,
) -> Result<()> {
    let case = Case { dir, lost };
    evidence.retain(|found| found.node != left.node);
    if let Some(found) = evidence.iter().find(|found| lost.contains(&found.node)) {
        return Err(CliError::LostNodeExists { node: found.node.get() });
    }

    check_all_compared(&left.others, &evidence)?;
    let groups = judged(left, &evidence);
    // The other groups follow the node on which the meta group continues.
    let longer = |group: &&GroupView| group.longer_on.is_some();
    let blocking = groups.iter().find(|group| group.group == GroupId::META).filter(longer);
    let none_left = groups.iter().all(|group| group.longer_on.is_some());

    if let Some(GroupView { group, longer_on: Some(node), last, .. }) =
        blocking.or(groups.first().filter(|_| none_left))
    {
        return Err(CliError::LongerLogElsewhere { group: *group, node: *node, last: *last });
    }

    let (text, json) = case.found(left, &evidence, false);
    if !recover.accept_loss {
        output.show(&text, &json);
        return Ok(());
    }

    recover.confirm(&text)?;
    let done =
        majority::accept(storage, dir, now(), lost, &evidence, &stopped(recover)?).map_err(Box::new)?;
    let (text, json) = case.found(&done, &evidence, true);
    output.show(&text, &json);
    Ok(())
}

/// Refuses if a remaining node was not compared: it may have records that no other node has.
pub(super) fn check_all_compared(others: &[NodeId], evidence: &[ReplicaEvidence]) -> Result<()> {
    let is_missing = |node: &&NodeId| evidence.iter().all(|found| found.node != **node);
    let missing: Vec<String> = others.iter().filter(is_missing).map(ToString::to_string).collect();
    if missing.is_empty() { Ok(()) } else { Err(CliError::NodesNotCompared { nodes: missing.join(", ") }) }
}

/// The data directories of other nodes that the operator names.
pub(super) fn stopped(recover: &Recover) -> Result<Vec<PathBuf>> {
    recover.compare_with.iter().map(|dir| files::absolute(dir)).collect()
}

/// The evidence of other nodes: from the data directories that the operator names, and from running nodes.
pub(super) async fn evidence(
    recover: &Recover,
    storage: &Arc<dyn Storage>,
    profile: Option<&Path>,
) -> Result<Vec<ReplicaEvidence>> {
    let mut evidence = Vec::new();
    for dir in stopped(recover)? {
        evidence.extend(majority::replica_evidence(storage, &dir, now()).map_err(Box::new)?);
    }

    if let Some(profile) = profile {
        // The recovery itself reports an identity that cannot be read.
        if let Ok(own) = Identity::read(storage.as_ref(), &recover.data_dir) {
            crate::profiles::check_same(profile, &own.identity.cluster.to_string(), &recover.data_dir)?;
        }
        evidence.extend(running(&ask_each(profile).await?));
    }
    Ok(evidence)
}

impl Case<'_> {
    /// Describes what remains, as text and as JSON. `is_accepted` if the node was recovered, and not only
    /// examined.
    fn found(
        &self,
        left: &SurvivingNode,
        evidence: &[ReplicaEvidence],
        is_accepted: bool,
    ) -> (String, Value) {
        let list = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let node = left.node;
        let dir = self.dir.display().to_string();
        let lost: Vec<NodeId> = self.lost.iter().copied().collect();
        let compared: BTreeSet<NodeId> = evidence.iter().map(|found| found.node).collect();
        let compared: Vec<NodeId> = compared.into_iter().collect();
        let groups = judged(left, evidence);
        let elsewhere = &left.elsewhere;
        let unknown: Vec<String> = left.unknown_logs.iter().map(ToString::to_string).collect();
        let moved_to = left.moved_to.as_ref().map(|piece| piece.display().to_string());
        let mut lines = vec![format!("node {node} in {dir}")];

        if !lost.is_empty() {
            lines.push(format!(
                "lost nodes, whose old disks the cluster never accepts again: {}",
                list(&lost)
            ));
        }

        lines.push(match compared.as_slice() {
            [] => "no other node remains".to_owned(),
            nodes => format!("compared with nodes {}", list(nodes)),
        });
        lines.extend(groups.iter().map(GroupView::text));
        lines.extend(elsewhere.iter().map(|(group, nodes)| match nodes.as_slice() {
            [] => format!("raft group {group}: all replicas and their records are lost"),
            nodes => format!(
                "raft group {group}: no replica here; nodes {} have one: run this command there once this node is ready",
                list(nodes)
            ),
        }));

        if !left.lost_channels.is_empty() {
            lines.push(format!(
                "channels with such a partition, which accepts no more records: {}; import the remaining records into a new channel",
                left.lost_channels.join(", ")
            ));
        }

        lines.extend(moved_to.iter().map(|piece| quarantined(&unknown, piece)));
        let old_raft_log = left.old_raft_log.as_ref().map(|piece| piece.display().to_string());
        lines.extend(old_raft_log.iter().map(|piece| format!("the old raft log is in {piece}")));

        let last = match is_accepted {
            true => {
                "prepared: start this node; the recovery is complete only after that start, once `tidelog cluster status` \
                 shows a leader for each group that continues here; the start cancels pending replacements of their \
                 replicas on this node; then replace the lost nodes"
            }
            false => {
                "nothing was changed: to continue with these records, repeat the command with --accept-loss"
            }
        };

        lines.push(last.to_owned());
        let trims: Vec<String> = left.trims.iter().map(trim_command).collect();
        if !trims.is_empty() {
            lines.push(DROPPED.to_owned());
            lines.extend(trims.iter().map(|command| format!("  {command}")));
        }

        let elsewhere = elsewhere.iter().map(|(group, nodes)| json!({ "group": group, "nodes": nodes }));
        let json = json!({
            "node": node,
            "data_dir": dir,
            "accepted": is_accepted,
            "lost_nodes": lost,
            "compared_with": compared,
            "groups": groups,
            // Groups that lost their majority and have no replica on this node.
            "elsewhere": elsewhere.collect::<Vec<_>>(),
            // Channels with a partition whose replicas are all lost.
            "lost_channels": left.lost_channels,
            // Logs of a lost channel, or of a child of a split that cannot continue here.
            "unknown_logs": unknown,
            "moved_to": moved_to,
            "old_raft_log": old_raft_log,
            // Commands that remove the records which this node has dropped for a snapshot.
            "trims": trims,
        });
        (lines.join("\n"), json)
    }
}

fn trim_command(Trim { channel, log, to }: &Trim) -> String {
    let dashes = if channel.starts_with('-') { "-- " } else { "" };
    format!(
        "tidelog channel trim --generation {} --partition {} --to {to} {dashes}{channel}",
        log.generation, log.partition
    )
}

/// The line about the `logs` that the recovery has moved to `piece`.
fn quarantined(logs: &[String], piece: &str) -> String {
    let logs: Vec<String> = logs.iter().map(String::as_str).map(on_disk).collect();
    format!(
        "no raft group continues {} here: either the channel is lost, or a split gave these logs to a raft group that this node cannot \
         continue; the logs are in {piece}: `tidelog import NEW --data-dir {piece} --generation G --unproven take` imports them",
        logs.join(", ")
    )
}

fn judged(left: &SurvivingNode, evidence: &[ReplicaEvidence]) -> Vec<GroupView> {
    left.groups.iter().map(|group| GroupView::of(group, evidence)).collect()
}

/// The evidence of running nodes. A halted replica shows its last entry only if it has lost state.
fn running(answers: &Answers) -> Vec<ReplicaEvidence> {
    let answers = answers.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)));
    let groups = answers.flat_map(|(node, status)| status.groups.iter().map(move |group| (node, group)));
    let evidence = groups.map(|(node, group)| ReplicaEvidence {
        node,
        group: group.group,
        replica: group.replica,
        last: EntryId { index: group.last, term: group.last_term },
        committed: group.committed,
        condition: match group.role {
            ReplicaRole::Leader => Condition::Leads,
            ReplicaRole::Halted if group.last == RaftIndex::ZERO => Condition::Unknown,
            ReplicaRole::Halted => Condition::Lost,
            ReplicaRole::Follower | ReplicaRole::Candidate | ReplicaRole::Learner | ReplicaRole::Removed => {
                Condition::Intact
            }
        },
    });
    evidence.collect()
}

impl GroupView {
    fn of(group: &SurvivingReplica, evidence: &[ReplicaEvidence]) -> Self {
        let judged = group.judge(evidence);
        Self {
            group: group.group,
            last: group.last.index,
            last_term: group.last.term,
            gapless: group.gapless,
            committed: judged.committed,
            complete: judged.is_complete,
            longer_on: judged.longer.map(|found| found.node),
            gaps_on: judged.fills_gaps.map(|found| found.node),
        }
    }

    fn text(&self) -> String {
        let Self { group, last, last_term, gapless, committed, complete, longer_on, gaps_on } = self;
        let verdict = match (longer_on, complete) {
            (Some(node), _) => {
                format!("does not continue here: node {node} has more; run this command there afterwards")
            }
            (None, true) => "complete: every acknowledged record is here".to_owned(),
            (None, false) => {
                format!("cannot be proven complete: entries after {gapless} may be lost")
            }
        };

        let advice = gaps_on.map_or_else(String::new, |node| {
            format!("; node {node} may have records that this node lacks: copy its data directory before this node starts")
        });
        format!(
            "raft group {group}: last entry here {last} (term {last_term}), highest commit index known to any reachable node {committed}; \
             {verdict}{advice}"
        )
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::ReplicaId;

    use super::*;

    /// A node that did not answer within a second was ignored, and the records that only it had
    /// were lost.
    #[test]
    fn every_remaining_node_must_be_compared() {
        let evidence = |node| ReplicaEvidence {
            node: NodeId(node),
            group: GroupId::META,
            replica: ReplicaId(7),
            last: EntryId { index: RaftIndex(1), term: Term(1) },
            committed: RaftIndex(1),
            condition: Condition::Intact,
        };

        let others = [NodeId(3), NodeId(4)];
        assert!(check_all_compared(&others, &[evidence(3), evidence(4)]).is_ok());
        let refused = check_all_compared(&others, &[evidence(3)]).unwrap_err().to_string();
        assert!(refused.starts_with("E3267 nodes 4 "), "{refused}");
    }
}
