//! A node can answer requests while one of its threads or background tasks hangs. These rules of the health
//! check report threads and tasks that make no progress. The cluster counts as unavailable if a raft group can
//! no longer store entries on a majority because of that.

use tidelog_messages::protocol::{Finding, FindingKind, GroupHealth, Level, NodeReport};
use tidelog_node::runtime::BATCH_COMPACTION;
use tidelog_wire::ids::NodeId;

use super::draft::{LISTED_MAX, NOTICE, finding, named, person};
use crate::monitoring::audit;
use crate::monitoring::health::survey::Survey;

/// Without one of these threads, a node stores no raft entry.
const FOR_APPENDS: [&str; 2] = ["log-writer", "raft"];

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    survey.reports.values().filter_map(|report| of_node(survey, report)).collect()
}

/// Whether the node can still count for the majority of a new entry.
pub(super) fn stores_entries(report: &NodeReport) -> bool {
    report.stalled.iter().all(|stalled| !FOR_APPENDS.contains(&stalled.task.as_str()))
}

/// The risk of a task that a tenant can stall alone. `None` for all other tasks.
fn risk_of_notice(task: &str) -> Option<&'static str> {
    match task {
        BATCH_COMPACTION => Some("This loses no record. The partition is not compacted, so it grows."),
        audit::CREATION => {
            Some("This loses no record of a channel. But nothing keeps logins, accesses and older changes.")
        }
        _ => None,
    }
}

fn of_node(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    report.stalled.first()?;
    let stores = |node: &&NodeId| survey.reports.get(*node).is_some_and(stores_entries);
    let is_stopped = |group: &&GroupHealth| {
        !stores_entries(report)
            && group.voters.contains(&report.node)
            && group.voters.iter().filter(stores).count() * 2 <= group.voters.len()
    };
    let stopped: Vec<_> = survey.groups.iter().filter(is_stopped).map(|group| group.group).collect();
    let of_tenants: Option<Vec<&str>> =
        report.stalled.iter().map(|stalled| risk_of_notice(&stalled.task)).collect();
    let (level, risk) = match of_tenants.as_deref() {
        _ if !stopped.is_empty() => {
            (Level::Unavailable, "This loses no record, but some raft groups can store nothing new.")
        }
        Some([first, ..]) => (NOTICE, *first),
        _ => (Level::Degraded, "This loses no record. The work of these tasks waits, so the disk may fill."),
    };

    let node = report.node;
    let tasks = named("task", report.stalled.iter().map(|stalled| format!("`{}`", stalled.task)));
    let next = person(format!(
        "Remove the cause in the evidence, and check the disks of node {node}. A task then continues by itself. Otherwise \
         save `tidelog doctor --bundle FILE` and restart the node. Keep its data directory."
    ));
    let summary = format!("node {node} makes no progress in the {tasks}");
    Some(Finding {
        nodes: vec![node],
        affected: survey.affected(&survey.logs_on(&stopped.into_iter().collect())),
        evidence: report.stalled.iter().map(|stalled| stalled.error.clone()).take(LISTED_MAX).collect(),
        ..finding(FindingKind::TaskStalled, level, summary, risk, next)
    })
}
