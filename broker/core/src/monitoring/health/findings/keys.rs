//! Encrypted records are unreadable without their keys. These rules of the health check report three problems
//! with encryption at rest:
//!
//! - A node lacks, or cannot load, a *master key*: a key from the operator that wraps the keys of channels.
//! - A node cannot decrypt some records.
//! - Enabling encryption, or changing the master key, makes no progress.
//!
//! A missing key is not damage, so no suggested step repairs or deletes anything.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{Finding, FindingKind, KeyProblems, Level};
use tidelog_wire::ids::{GroupId, LogId, NodeId};

use super::draft::{LISTED_MAX, duration, finding, named, person, run};
use crate::monitoring::health::survey::Survey;

/// A change of keys is stuck after this time without progress.
const STALLED_SECONDS_MAX: u64 = 60;
/// The same for a cluster that takes no record until it encrypts.
const REQUIRED_SECONDS_MAX: u64 = 10;

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let of_nodes = survey.keys.iter().filter_map(|(node, problems)| master_keys(survey, *node, problems));
    of_nodes.chain(undecryptable(survey)).chain(stuck(survey)).collect()
}

fn master_keys(survey: &Survey<'_>, node: NodeId, problems: &KeyProblems) -> Option<Finding> {
    let (summary, risk) = if problems.missing.is_empty() {
        problems.reload_error.as_ref()?;
        let risk = "It works with the keys in its memory. Do not stop it: it may not start again.";
        (format!("node {node} cannot load its master keys"), risk)
    } else {
        let risk = "Its files are intact, but it cannot read or write the channels that need this key.";
        (format!("node {node} lacks the {}", named("master key", &problems.missing)), risk)
    };

    let needing = problems.missing.iter().flat_map(|master| survey.catalogue.channels_needing(*master));
    let channels = needing.filter_map(|generation| survey.catalogue.channel_of(generation));
    let leads = |group: GroupId| survey.group(group).is_some_and(|group| group.leader == Some(node));
    let mut unserved = Vec::new();
    for channel in channels {
        unserved.extend(channel.logs().filter(|(_, group)| leads(*group)).map(|(log, _)| log));
    }

    let level = if unserved.is_empty() { Level::Degraded } else { Level::Unavailable };
    let next = person(format!(
        "Let `encryption.key_file` or `encryption.key_command` of node {node} give each key that `tidelog keys status` \
         shows as needed. Then send the node SIGHUP."
    ));
    Some(Finding {
        nodes: vec![node],
        affected: survey.affected(&unserved),
        evidence: problems.reload_error.iter().cloned().collect(),
        ..finding(FindingKind::MasterKeyMissing, level, summary, risk, next)
    })
}

fn undecryptable(survey: &Survey<'_>) -> Option<Finding> {
    let mut nodes = BTreeSet::new();
    let mut logs = BTreeSet::new();
    let mut evidence = Vec::new();
    for (node, problems) in &survey.keys {
        for (log, error) in problems.undecryptable.iter().filter(|(log, _)| survey.group_of(*log).is_some()) {
            nodes.insert(*node);
            logs.insert(*log);
            evidence.push(format!("node {node}, {log:#}: {error}"));
        }
    }

    nodes.first()?;
    evidence.truncate(LISTED_MAX);
    let summary = format!("{} cannot decrypt some records", named("node", &nodes));
    let risk = "Readers stop at these records. Nothing cuts or skips them, but retention goes on.";
    let next = person("Keep all files and master keys. Run `tidelog explain` with the code in the evidence.");
    Some(Finding {
        nodes: nodes.into_iter().collect(),
        affected: survey.affected(&logs.into_iter().collect::<Vec<LogId>>()),
        evidence,
        ..finding(FindingKind::RecordsUndecryptable, Level::Unavailable, summary, risk, next)
    })
}

fn not_enabled() -> Finding {
    let summary = "a node requires encryption, but the cluster cannot enable it".to_owned();
    let effect = "Names the member that is down, has an old release or lacks the master key. Otherwise it enables \
                  encryption, which you cannot undo.";
    let next = run("tidelog keys enable".to_owned(), effect);
    finding(
        FindingKind::KeyChangeStuck,
        Level::Unavailable,
        summary,
        "None. That node takes no records.",
        next,
    )
}

fn stuck(survey: &Survey<'_>) -> Option<Finding> {
    let stalled = survey.keys.iter().map(|(_, problems)| problems.stalled_seconds).max()?;
    let Some(master) = survey.catalogue.master_key() else {
        return (stalled >= REQUIRED_SECONDS_MAX).then(not_enabled);
    };
    let pending = survey.catalogue.keys_pending();
    if pending.is_empty() || stalled < STALLED_SECONDS_MAX {
        return None;
    }

    let mut logs = Vec::new();
    for channel in pending.into_iter().filter_map(|generation| survey.catalogue.channel_of(generation)) {
        logs.extend(channel.logs().map(|(log, _)| log));
    }

    let summary = format!("the change to master key {master} has made no progress for {}", duration(stalled));
    let risk =
        "These channels may still store new records in plain or with their old key. Keep all master keys.";
    let effect = "Shows what the change waits for. It continues by itself once the other findings are gone.";
    let next = run("tidelog keys status".to_owned(), effect);
    Some(Finding {
        affected: survey.affected(&logs),
        ..finding(FindingKind::KeyChangeStuck, Level::Degraded, summary, risk, next)
    })
}
