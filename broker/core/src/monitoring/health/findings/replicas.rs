//! A raft group needs a leader to serve, and enough copies to survive the next failure. These rules of the
//! health check report raft groups without a leader, raft groups with too few copies, and *halted* replicas,
//! which have stopped taking part in their raft group because of an error.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{
    Finding, FindingKind, GroupHealth, GroupState, Level, NextStep, NodeReport, Presence, ReplicaReport,
};
use tidelog_node::runtime::OtherDirectory;
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{GroupId, NodeId, TimestampMs};

use super::draft::{LISTED_MAX, counted, finding, named, person, wait};
use crate::monitoring::health::survey::Survey;

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let with = |state| survey.groups.iter().filter(move |group| group.state == state);
    let (meta, data): (Vec<_>, Vec<_>) =
        with(GroupState::Offline).partition(|one| one.group == GroupId::META);
    let (stalled, under_replicated): (Vec<_>, Vec<_>) =
        with(GroupState::UnderReplicated).partition(|one| needs_lagging_voter(survey, one));
    let found = [
        no_majority(survey, &meta),
        offline(survey, &data),
        no_majority_in_sync(survey, &stalled),
        too_few_copies(survey, &under_replicated),
    ];
    found.into_iter().flatten().chain(survey.reports.values().filter_map(|one| halted(survey, one))).collect()
}

fn no_majority(survey: &Survey<'_>, meta: &[&GroupHealth]) -> Option<Finding> {
    // The only node of a cluster is never cut off.
    let refusal = if survey.nodes.len() > 1 { "nodes refuse clients and " } else { "" };
    let summary = format!("the meta group has no leader, so {refusal}nothing can be changed");
    let risk = "Waiting loses no record. Records are at risk only if the disks of a majority are gone.";
    let draft = finding(FindingKind::NoMajority, Level::Unavailable, summary, risk, way_back(survey, meta));
    about(survey, meta, draft)
}

fn offline(survey: &Survey<'_>, groups: &[&GroupHealth]) -> Option<Finding> {
    let risk = "These partitions, and the consumer groups that their raft groups store, can be neither read nor \
                written. Waiting loses no record.";
    let next = way_back(survey, groups);
    let draft = finding(FindingKind::PartitionsOffline, Level::Unavailable, String::new(), risk, next);
    let found = about(survey, groups, draft)?;
    Some(Finding { summary: format!("{} without a leader", subject(&found, groups)), ..found })
}

/// Whether a raft group commits nothing until a voter has caught up. A voter whose apply hangs still stores
/// entries. So does one whose report is only late, if its leader has it in sync.
fn needs_lagging_voter(survey: &Survey<'_>, group: &GroupHealth) -> bool {
    let reasons = missing(survey, group);
    let count = |reason: VoterProblem| reasons.iter().filter(|(_, why)| *why == reason).count();
    let leader = survey.replicas(group.group).find(|(node, _)| Some(*node) == group.leader);
    let confirmed = leader.into_iter().flat_map(|(_, replica)| &replica.in_sync);
    let silent = confirmed.filter(|node| survey.presence(**node) == Presence::Silent).count();
    let storing = group.in_sync.len() + count(VoterProblem::ApplyHangs) + silent;
    count(VoterProblem::Behind) > 0 && storing * 2 <= group.voters.len()
}

fn no_majority_in_sync(survey: &Survey<'_>, groups: &[&GroupHealth]) -> Option<Finding> {
    let risk = "No write is acknowledged until a majority has caught up. Waiting loses no record.";
    let next = wait(
        "the missing nodes run, or the others have caught up; `tidelog cluster status` shows the progress",
    );
    let draft = finding(FindingKind::UnderReplicated, Level::Unavailable, String::new(), risk, next);
    let found = about(survey, groups, draft)?;
    Some(Finding { summary: format!("{} without a majority in sync", subject(&found, groups)), ..found })
}

fn too_few_copies(survey: &Survey<'_>, groups: &[&GroupHealth]) -> Option<Finding> {
    let risk = "This loses no record. Fewer nodes may fail until these replicas have caught up.";
    let next =
        wait("the missing replicas run and have caught up; `tidelog cluster status` shows the progress");
    let draft = finding(FindingKind::UnderReplicated, Level::Degraded, String::new(), risk, next);
    let found = about(survey, groups, draft)?;
    Some(Finding { summary: format!("{} under-replicated", subject(&found, groups)), ..found })
}

/// `3 partitions are`, or the raft groups if they have no partition.
fn subject(found: &Finding, groups: &[&GroupHealth]) -> String {
    let (subject, is_one) = match found.affected.partition_count {
        0 => (named("raft group", groups.iter().map(|group| group.group)), groups.len() == 1),
        count => (counted(count, "partition"), count == 1),
    };
    format!("{subject} {}", if is_one { "is" } else { "are" })
}

/// Adds partitions, missing voters and evidence of `groups` to a finding. `None` if there are no groups.
fn about(survey: &Survey<'_>, groups: &[&GroupHealth], draft: Finding) -> Option<Finding> {
    let nodes: BTreeSet<NodeId> =
        groups.iter().flat_map(|group| missing(survey, group)).map(|one| one.0).collect();
    let line = |group: &&GroupHealth| {
        let reasons = missing(survey, group).into_iter().map(|(node, why)| format!("; node {node} {why}"));
        let leader = group.leader.map_or_else(|| "no leader".to_owned(), |node| format!("leader {node}"));
        let voters = named("voter", &group.voters);
        let parent = survey
            .catalogue
            .parent(group.group)
            .filter(|_| survey.catalogue.awaits_first_leader(group.group));
        let split = parent
            .map_or_else(String::new, |parent| format!(" since its split from raft group {}", parent.group));
        format!("raft group {}: {leader}{split}, {voters}{}", group.group, reasons.collect::<String>())
    };
    (!groups.is_empty()).then(|| Finding {
        since: nodes.iter().map(|node| down_since(survey, *node)).max().flatten(),
        affected: survey.affected(&survey.logs_on(&groups.iter().map(|group| group.group).collect())),
        evidence: groups.iter().take(LISTED_MAX).map(line).collect(),
        nodes: nodes.into_iter().collect(),
        ..draft
    })
}

fn down_since(survey: &Survey<'_>, node: NodeId) -> Option<TimestampMs> {
    if let Presence::Down { since } = survey.presence(node) { since } else { None }
}

/// Why a voter does not help its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterProblem {
    NoReport,
    /// It runs with a new data directory, and the old one may return.
    Empty,
    /// Its data directory was replaced, or its replica has lost entries or votes.
    LostState,
    Halted,
    ApplyHangs,
    Behind,
}

impl std::fmt::Display for VoterProblem {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::NoReport => "does not answer",
            Self::Empty => "runs with an empty data directory",
            Self::LostState => "has lost its replica",
            Self::Halted => "has a halted replica",
            Self::ApplyHangs => "applies nothing",
            Self::Behind => "lacks records",
        })
    }
}

fn missing(survey: &Survey<'_>, group: &GroupHealth) -> Vec<(NodeId, VoterProblem)> {
    let placement = survey.catalogue.group(group.group);
    let has_lost_vote = |node| {
        let voters =
            placement.and_then(|placement| placement.reported.as_ref()).map(|members| &members.voters);
        let is_here = |id| placement.and_then(|all| all.replicas.get(id)).is_some_and(|one| one.node == node);
        voters.into_iter().flatten().any(|id| is_here(id) && survey.catalogue.is_lost(group.group, *id))
    };

    let why = |node: NodeId| {
        let replica = survey.replicas(group.group).find(|(at, _)| *at == node).map(|(_, replica)| replica);
        if has_lost_vote(node) || replica.is_some_and(|replica| replica.lost_state) {
            Some(VoterProblem::LostState)
        } else if survey.directories.get(&node) == Some(&OtherDirectory::New) && replica.is_none() {
            Some(VoterProblem::Empty)
        } else if !survey.reports.contains_key(&node) {
            Some(VoterProblem::NoReport)
        } else if replica.is_some_and(apply_hangs) {
            Some(VoterProblem::ApplyHangs)
        } else if replica.is_some_and(|replica| replica.halted.is_some()) {
            Some(VoterProblem::Halted)
        } else {
            group.leader.map(|_| VoterProblem::Behind)
        }
    };
    let others = group.voters.iter().filter(|node| !group.in_sync.contains(node));
    others.filter_map(|node| Some((*node, why(*node)?))).collect()
}

/// What brings a leader back to groups that have none.
fn way_back(survey: &Survey<'_>, groups: &[&GroupHealth]) -> NextStep {
    let lacks_majority = |reasons: &[VoterProblem]| {
        groups.iter().any(|group| {
            let out = missing(survey, group).into_iter().filter(|(_, why)| reasons.contains(why)).count();
            out * 2 >= group.voters.len()
        })
    };
    if lacks_majority(&[VoterProblem::LostState]) {
        person(
            "Too many voters have lost their state for an election. Keep all data directories, also retired ones: they \
             may have the newest records. Continue with the best replica: `tidelog cluster recover`, \
             see docs/operations/lost-quorum.md.",
        )
    } else if lacks_majority(&[VoterProblem::LostState, VoterProblem::Empty]) {
        person(
            "Too many voters are empty for an election, so waiting does not help. Mount their volumes. If these are \
             lost, keep all other disks, and see `tidelog cluster recover` in docs/operations/lost-quorum.md.",
        )
    } else if lacks_majority(&[
        VoterProblem::LostState,
        VoterProblem::Empty,
        VoterProblem::NoReport,
        VoterProblem::Halted,
    ]) {
        wait("the missing nodes run again. If their disks are lost, see docs/operations/lost-quorum.md")
    } else if lacks_majority(&[
        VoterProblem::LostState,
        VoterProblem::Empty,
        VoterProblem::NoReport,
        VoterProblem::Halted,
        VoterProblem::ApplyHangs,
    ]) {
        wait("the nodes apply entries again. Check their disks")
    } else {
        wait(
            "the voters have elected a leader, which takes about a second. If it takes longer, check their links, and `tidelog_fsync_seconds` for a slow disk",
        )
    }
}

/// The node has applied nothing for a long time.
const APPLY_HANGS: Code = Code::new(1274);
/// Entries of the raft log are damaged.
const AWAITS_REPAIR: Code = Code::new(1298);

/// Such a replica still votes, and continues by itself.
fn apply_hangs(replica: &ReplicaReport) -> bool {
    replica.halt_code == Some(APPLY_HANGS)
}

/// Such a replica continues as soon as another node supplies its damaged entries.
fn awaits_repair(replica: &ReplicaReport) -> bool {
    replica.halt_code == Some(AWAITS_REPAIR)
}

fn halted(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    // Nobody needs a group without partitions.
    let needed = report.replicas.iter().filter(|replica| survey.group(replica.group).is_some());
    let halted: Vec<_> = needed.filter(|replica| replica.halted.is_some()).collect();
    let groups: BTreeSet<GroupId> = halted.iter().map(|replica| replica.group).collect();
    let node = report.node;
    let only_hangs = halted.iter().all(|replica| apply_hangs(replica));
    let next = if only_hangs {
        person(format!("Check the disk of node {node}. It continues by itself once the disk has finished."))
    } else if !halted.iter().all(|replica| replica.lost_state || awaits_repair(replica)) {
        person(format!(
            "Remove the cause that the error names, then restart node {node}. Keep its data directory."
        ))
    } else if halted.iter().any(|replica| awaits_repair(replica)) {
        wait("another node has supplied its damaged entries. Start all nodes, and keep the data directory")
    } else if groups.iter().all(|group| survey.is_served(*group)) {
        wait("the cluster has replaced it with a copy from the other replicas")
    } else {
        wait(
            "its raft group has a leader again. Keep the data directory: it may have the only copy of some records",
        )
    };

    let (summary, risk) = match only_hangs {
        true => (
            format!("node {node} applies nothing"),
            "This loses no record. The node acknowledges no records to clients. Its raft log still counts for a majority, so keep it.",
        ),
        false => (
            format!("node {node} has stopped its replica of {}", named("raft group", &groups)),
            "The replica neither votes nor takes records, so its raft group has one copy less.",
        ),
    };

    (!halted.is_empty()).then(|| Finding {
        nodes: vec![node],
        affected: survey.affected(&survey.logs_on(&groups)),
        evidence: halted.iter().filter_map(|replica| replica.halted.clone()).take(LISTED_MAX).collect(),
        ..finding(FindingKind::ReplicaHalted, Level::Degraded, summary, risk, next)
    })
}
