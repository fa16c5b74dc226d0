//! Findings about threads and background tasks that make no progress.

use tidelog_messages::protocol::{Finding, FindingKind, GroupHealth, Level, NodeReport};
use tidelog_node::runtime::BATCH_COMPACTION;
use tidelog_wire::ids::NodeId;

use super::draft::{LISTED_MAX, NOTICE, finding, named, person};
use crate::monitoring::health::limit_kinds::LimitKind;
use crate::monitoring::health::survey::Survey;

/// Without one of these threads, a node stores no raft entry.
const FOR_APPENDS: [&str; 2] = ["log-writer", "raft"];

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    survey.reports.values().filter_map(|report| of_node(survey, report)).collect()
}

/// Whether the node can still count for the majority of a new entry.
pub(super) fn stores_entries(report: &NodeReport) -> bool {
    stalls(report).all(|(task, _)| !FOR_APPENDS.contains(&task))
}

/// The name and the error of each stalled task.
fn stalls(report: &NodeReport) -> impl Iterator<Item = (&str, &str)> {
    report.limits.iter().filter_map(|limit| match LimitKind::of(limit) {
        LimitKind::Stall { task, error } => Some((task, error)),
        LimitKind::Common | LimitKind::Share | LimitKind::StaleKeys { .. } => None,
    })
}

fn of_node(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    stalls(report).next()?;
    let stores = |node: &&NodeId| survey.reports.get(*node).is_some_and(stores_entries);
    let is_stopped = |group: &&GroupHealth| {
        !stores_entries(report)
            && group.voters.contains(&report.node)
            && group.voters.iter().filter(stores).count() * 2 <= group.voters.len()
    };
    let stopped: Vec<_> = survey.groups.iter().filter(is_stopped).map(|group| group.group).collect();
    let is_of_tenant = stalls(report).all(|(task, _)| task == BATCH_COMPACTION);
    let (level, risk) = match stopped.is_empty() {
        true if is_of_tenant => {
            (NOTICE, "This loses no record. The partition is not compacted, so it grows.")
        }
        true => {
            (Level::Degraded, "This loses no record. The work of these tasks waits, so the disk may fill.")
        }
        false => (Level::Unavailable, "This loses no record, but some raft groups can store nothing new."),
    };
    let (node, tasks) = (report.node, named("task", stalls(report).map(|(task, _)| format!("`{task}`"))));
    let next = person(format!(
        "Remove the cause in the evidence, and check the disks of node {node}. A task then continues by itself. Otherwise \
         save `tidelog doctor --bundle FILE` and restart the node. Keep its data directory."
    ));
    let summary = format!("node {node} makes no progress in the {tasks}");
    Some(Finding {
        nodes: vec![node],
        affected: survey.affected(&survey.logs_on(&stopped.into_iter().collect())),
        evidence: stalls(report).map(|(_, error)| error.to_owned()).take(LISTED_MAX).collect(),
        ..finding(FindingKind::TaskStalled, level, summary, risk, next)
    })
}
