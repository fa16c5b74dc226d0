//! An operator needs to know what is wrong, what is at risk, and what to do next. These rules turn a
//! [`Survey`] (the state of all nodes and raft groups) into *findings*, each of which answers these three
//! questions. The worst finding decides the *verdict*, which is the health of the cluster in one word.
//!
//! | file | findings about |
//! |---|---|
//! | `nodes` | members that do not answer, broken links, clocks, removals |
//! | `links` | links that lose packets or are slow; small socket buffers |
//! | `directories` | members that run without their volume, or with a data directory that the cluster has replaced |
//! | `replicas` | raft groups without a leader or with too few copies |
//! | `losses` | damaged ranges, and records that are gone |
//! | `resources` | disks, certificates, the archive, limits |
//! | `tasks` | threads and background tasks without progress |
//! | `tokens` | the keys of the OIDC provider |
//! | `transactions` | open transactions that hold partitions back |
//! | `queues` | work queues that cannot go on, have dead letters or have lost jobs |
//! | `mirrors` | copies of another cluster's topics that have stopped, lag or may have missed a tombstone; source topics that got records after their copies became writable |
//! | `keys` | missing master keys, records that do not decrypt, stuck changes of keys |
//! | `settings` | nodes that disagree about settings or administrators, or cannot use the settings |
//! | `zones` | raft groups that lose their majority if one zone fails |
//! | `balance` | stuck splits and moves, uneven load, drained nodes |
//!
//! A cause and its consequence are two findings. Only the cause has a step that acts. The step of the
//! consequence is to wait for the cause. A next step is a command to run, a task for a person, or something to
//! wait for. No command to run deletes records. A step that may delete records is always a task for a person.
//!
//! A finding states only its own risk. No finding says that no record is lost, because no node can see the
//! disk of a missing node.
//!
//! Scripts wait for a healthy verdict before they restart the next node, and a *tenant*, a client that may not
//! alter the cluster, must not be able to block them. So a problem that a tenant can cause alone is only a
//! [notice](draft::NOTICE): it is shown, but the verdict stays healthy.

mod balance;
mod directories;
mod draft;
mod keys;
mod links;
mod losses;
mod mirrors;
mod nodes;
mod queues;
mod replicas;
mod resources;
mod settings;
mod tasks;
mod tokens;
mod transactions;
mod zones;

use std::cmp::Reverse;

use tidelog_messages::protocol::{FindingKind, GroupHealth, Health, Level, LossBudget};
use tidelog_wire::ids::GroupId;

use super::survey::Survey;
use losses::NewLoss;

/// Returns the verdict, and the losses that the catalogue does not have yet. `is_confirmed`: a majority has confirmed
/// the catalogue recently.
pub(super) fn judge(survey: Survey<'_>, is_confirmed: bool) -> (Health, Vec<NewLoss>) {
    let (mut findings, new_losses) = losses::find(&survey);
    for rules in [
        nodes::find,
        links::find,
        replicas::find,
        resources::find,
        tasks::find,
        tokens::find,
        transactions::find,
        queues::find,
        mirrors::find,
        keys::find,
        settings::find,
        zones::find,
        balance::find,
    ] {
        findings.extend(rules(&survey));
    }

    findings.sort_by_key(|finding| (Reverse(finding.level), finding.kind));
    let mut loss_budget = loss_budget(&survey);
    if findings.iter().any(|finding| finding.level == Level::Unavailable) {
        loss_budget.before_unavailable = None;
        loss_budget.zones = None;
    }

    let health = Health {
        level: findings.first().map_or(Level::Healthy, |worst| worst.level),
        node: survey.node,
        time: survey.time,
        current: is_confirmed && survey.may_have_majority(),
        loss_budget,
        findings,
        nodes: survey.nodes,
        groups: survey.groups,
    };
    (health, new_losses)
}

/// Replaces the findings of a node that has no catalogue, because it waits to found a cluster or to join one.
pub(super) fn blame_empty_directory(health: &mut Health, waits_for: Option<String>) {
    let summary = format!("node {} has an empty data directory, and belongs to no cluster yet", health.node);
    let risk = "None on this node. It knows nothing about the data of the others.";
    let next = draft::person(
        "If this node had data, its volume may be missing: mount it, and restart the node. Otherwise start the nodes \
         that it waits for, and let all nodes reach each other.",
    );
    let mut found = draft::finding(FindingKind::NoMajority, Level::Unavailable, summary, risk, next);
    found.nodes = vec![health.node];
    found.evidence = waits_for.into_iter().collect();
    health.level = found.level;
    health.findings = vec![found];
}

/// Replaces the findings of a node whose data directory is retired, because its catalogue is outdated.
pub(super) fn blame_retired_directory(health: &mut Health) {
    let mut found = directories::retired(health.node);
    found.level = Level::Unavailable;
    found.evidence.push("this node knows nothing about the cluster any more: ask another one".to_owned());
    health.level = found.level;
    health.findings = vec![found];
}

/// A raft group is served while a majority of its voters runs. A record is acknowledged when a majority has it,
/// so the newest ones are on no more disks than that. A damaged range is on fewer.
fn loss_budget(survey: &Survey<'_>) -> LossBudget {
    let majority = |group: &GroupHealth| group.voters.len() / 2 + 1;
    let least = |spare: &dyn Fn(&GroupHealth) -> usize| {
        let each = survey.groups.iter().map(|group| group.state.is_served().then(|| spare(group)));
        // `None` is less than every number.
        each.min().flatten()
    };

    // A data group refuses records unless a majority has space.
    let helps = |group: &GroupHealth, node| {
        let report = survey.reports.get(&node).filter(|report| tasks::stores_entries(report));
        report.is_some_and(|report| group.group == GroupId::META || !report.disk.is_full)
    };
    let before_unavailable = least(&|group| {
        group.in_sync.iter().filter(|node| helps(group, **node)).count().saturating_sub(majority(group))
    });
    let copies = least(&|group| group.in_sync.len().min(majority(group)));
    let copies =
        copies.map(|copies| losses::fewest_intact_copies(survey).map_or(copies, |few| few.min(copies)));
    let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);

    LossBudget {
        before_unavailable: before_unavailable.map(narrow),
        before_loss: copies.map(|copies| narrow(copies.saturating_sub(1))),
        zones: zones::budget(survey, &helps),
    }
}
