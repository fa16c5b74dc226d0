//! Splits of raft groups and moves of replicas can get stuck, and the load can stay uneven. These rules of the
//! health check report both. They also report partitions that are too busy to balance, and *drained* nodes,
//! which an operator keeps free of leaders.
//!
//! Uneven load endangers no record, and operators pause the balancer and drain nodes in order to restart
//! them. So these reports are only notices, and the cluster still counts as healthy. The exception is a stuck
//! split, because its raft groups cannot replace a replica.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{Finding, FindingKind, HotPartition, Level};
use tidelog_state::cluster::WantedRole;
use tidelog_wire::ids::{GroupId, LogId, NodeId};

use super::draft::{LISTED_MAX, NOTICE, counted, duration, finding, named, person, run};
use crate::monitoring::health::survey::Survey;

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let members = survey.nodes.iter().map(|member| member.info.node);
    let nodes = members.filter(|node| survey.catalogue.balance().without_leaders.contains(node));
    let found = [stuck(survey), unbalanced(survey), hot(survey)];
    found.into_iter().flatten().chain(nodes.map(|node| drained(survey, node))).collect()
}

fn stuck(survey: &Survey<'_>) -> Option<Finding> {
    let catalogue = survey.catalogue;
    let stuck = &survey.concerns.stuck;
    let groups: BTreeSet<GroupId> = stuck.iter().map(|(group, _)| *group).collect();
    groups.first()?;

    let line = |&(group, seconds): &(GroupId, u64)| {
        let what = match catalogue.planned_split(group) {
            Some(plan) => format!("its split into raft group {}", plan.child),
            None if catalogue.awaits_first_leader(group) => "its first leader after a split".to_owned(),
            None => format!("a change of its replicas on {}", named("node", awaited(survey, group))),
        };
        format!("raft group {group} has waited {} for {what}", duration(seconds))
    };

    let (level, risk) = if groups.iter().any(|group| catalogue.is_splitting(*group)) {
        (
            Level::Degraded,
            "This loses no record. The partitions of a split may take no records, and its replicas cannot move.",
        )
    } else {
        (NOTICE, "None. A replica stays until its successor is complete.")
    };

    let summary = format!("the split or move of {} makes no progress", named("raft group", &groups));
    let next = person(
        "Take the steps of the other findings first. Then check the logs and the free space of these nodes. The change \
         continues by itself, also after a restart.",
    );
    let nodes: BTreeSet<NodeId> = groups.iter().flat_map(|group| awaited(survey, *group)).collect();
    Some(Finding {
        nodes: nodes.into_iter().collect(),
        affected: survey.affected(&survey.logs_on(&groups)),
        evidence: stuck.iter().take(LISTED_MAX).map(line).collect(),
        ..finding(FindingKind::MoveStuck, level, summary, risk, next)
    })
}

/// The nodes whose replica does not have its intended role. A split waits for all.
fn awaited(survey: &Survey<'_>, group: GroupId) -> BTreeSet<NodeId> {
    let Some(placement) = survey.catalogue.group(group) else { return BTreeSet::new() };
    let members = placement.reported.as_ref().filter(|_| !survey.catalogue.is_splitting(group));
    let open = placement.replicas.iter().filter(|(id, replica)| {
        members.is_none_or(|members| match replica.want {
            WantedRole::Voter => !members.voters.contains(id),
            WantedRole::Learner => !members.learners.contains(id),
            WantedRole::Gone => true,
        })
    });
    open.map(|(_, replica)| replica.node).collect()
}

fn unbalanced(survey: &Survey<'_>) -> Option<Finding> {
    let reasons = &survey.concerns.unbalanced;
    reasons.first()?;
    let next = if survey.catalogue.balance().paused {
        let effect = "Lets the cluster move replicas and leaders. `tidelog cluster rebalance --dry-run` shows the plan.";
        run("tidelog cluster rebalance --resume".to_owned(), effect)
    } else {
        person("Remove the cause in the evidence: see docs/operations/rebalance.md.")
    };

    let summary = "the cluster stays unbalanced".to_owned();
    let risk = "None. Some nodes reach their limits before the others.";
    let evidence = reasons.iter().take(LISTED_MAX).cloned().collect();
    Some(Finding { evidence, ..finding(FindingKind::Unbalanced, NOTICE, summary, risk, next) })
}

fn hot(survey: &Survey<'_>) -> Option<Finding> {
    let line = |hot: &HotPartition| {
        let channel = survey.catalogue.channel_of(hot.log.generation)?;
        let own = hot.bytes_per_second >> 10;
        let mean = hot.mean_bytes_per_second >> 10;
        let partition = hot.log.partition;
        Some(format!(
            "partition {partition} of {} takes {own} KiB/s; the mean of a node is {mean} KiB/s",
            channel.name
        ))
    };

    let evidence: Vec<String> = survey.concerns.hot.iter().filter_map(line).take(LISTED_MAX).collect();
    evidence.first()?;
    let logs: Vec<LogId> = survey.concerns.hot.iter().map(|hot| hot.log).collect();
    let affected = survey.affected(&logs);
    let verb = if affected.partition_count == 1 { "is" } else { "are" };
    let summary = format!("{} {verb} too hot to balance", counted(affected.partition_count, "partition"));
    let risk = "None. One node leads a partition, so further nodes do not make it faster.";
    let next = person(
        "If its producers wait, spread their keys, or add partitions with `tidelog channel configure NAME --partitions N`. \
         That changes the partition of a key.",
    );
    Some(Finding { affected, evidence, ..finding(FindingKind::HotPartition, NOTICE, summary, risk, next) })
}

fn drained(survey: &Survey<'_>, node: NodeId) -> Finding {
    // The groups of the survey lack the unused ones, which `cluster status` counts too.
    let groups = survey.catalogue.groups().map(|(group, _)| group);
    let led = groups.filter(|group| survey.group_health(*group).leader == Some(node));
    let summary = format!("node {node} is drained: leaders stay off it");
    let risk = if survey.catalogue.leading_nodes().next().is_some() {
        "None. It keeps its replicas, and still leads the raft groups that no other voter can take."
    } else {
        "None. But all active nodes are drained, so they still lead the raft groups."
    };
    let next = run(
        format!("tidelog cluster drain {node} --undo"),
        "Lets it lead again. Run it after the maintenance.",
    );

    Finding {
        nodes: vec![node],
        evidence: vec![format!("it leads {}", named("raft group", led))],
        ..finding(FindingKind::NodeDrained, NOTICE, summary, risk, next)
    }
}
