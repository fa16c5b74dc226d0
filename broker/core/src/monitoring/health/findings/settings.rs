//! All nodes should have the same administrators and the same *cluster settings*, which configure the archive,
//! the OIDC provider and the schema registry. These rules of the health check report nodes that disagree, or
//! that cannot use the settings.
//!
//! A node may apply a change a moment after the others. So the rules compare only the nodes that have applied
//! the newest revision of the settings.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{Finding, FindingKind, Level, NodeSettings, UnusableSection};
use tidelog_state::cluster::events::quoted;
use tidelog_state::cluster::settings::section_of;
use tidelog_wire::ids::NodeId;

use super::draft::{LISTED_MAX, NOTICE, finding, named, person};
use crate::monitoring::health::survey::Survey;
use crate::settings::{ADMINS, ARCHIVE_URL, Section};

/// Nodes that differ in these keys still archive everything.
const HARMLESS: [&str; 2] = ["archive.drill_hours", "archive.segment_minutes"];

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    of_nodes(&survey.settings)
}

fn of_nodes(all: &[(NodeId, NodeSettings)]) -> Vec<Finding> {
    let newest = all.iter().map(|(_, own)| own.revision).max();
    let current: Vec<_> = all.iter().filter(|(_, own)| Some(own.revision) == newest).collect();
    let keys: BTreeSet<&str> =
        current.iter().flat_map(|(_, own)| &own.used).map(|used| used.key.as_str()).collect();
    let differences = keys.into_iter().filter_map(|key| difference(key, &current)).take(LISTED_MAX);
    let unusable = Section::ALL.into_iter().filter_map(|section| unusable(section, all));
    differences.chain(unusable).collect()
}

fn difference(key: &str, all: &[&(NodeId, NodeSettings)]) -> Option<Finding> {
    let mut by_value: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (node, own) in all {
        if own.unusable.iter().all(|unusable| unusable.section != section_of(key)) {
            let value = own.used.iter().find(|used| used.key == key).map_or("", |used| used.value.as_str());
            by_value.entry(value).or_default().push(*node);
        }
    }

    let usual = by_value.values().max_by_key(|nodes| nodes.len()).filter(|_| by_value.len() > 1)?;
    let mut nodes: Vec<NodeId> =
        by_value.values().flatten().copied().filter(|node| !usual.contains(node)).collect();
    nodes.sort_unstable();

    let line = |(value, nodes): (&&str, &Vec<NodeId>)| {
        let value = if value.is_empty() { "empty".to_owned() } else { quoted(value) };
        format!("{}: {value}", named("node", nodes))
    };
    let evidence = by_value.iter().map(line).take(LISTED_MAX).collect();
    let level = if HARMLESS.contains(&key) { NOTICE } else { Level::Degraded };
    let summary = format!("the nodes disagree about `{key}`");
    let next = person(match key {
        ADMINS => {
            format!("Give all nodes the same `{ADMINS}` in their files, and restart those that you change.")
        }
        _ => format!(
            "Choose the value for all nodes with `tidelog cluster config set {key}=VALUE`, or correct the files."
        ),
    });

    Some(Finding {
        nodes,
        evidence,
        ..finding(FindingKind::SettingsDiffer, level, summary, risk_of(key), next)
    })
}

fn risk_of(key: &str) -> &'static str {
    match key {
        ADMINS => {
            "A client that is an administrator on one node can read, change and delete everything through that node."
        }
        ARCHIVE_URL => {
            "No archive has all records, so a restore lacks some. Clients may not reach old records."
        }
        _ => "What happens depends on the node that gets a request, or that leads a partition.",
    }
}

fn unusable(section: Section, all: &[(NodeId, NodeSettings)]) -> Option<Finding> {
    let of_section = |unusable: &&UnusableSection| unusable.section == section.name();
    let found: Vec<_> = all.iter().flat_map(|(_, own)| &own.unusable).filter(of_section).collect();
    let nodes: Vec<NodeId> = found.iter().map(|unusable| unusable.node).collect();
    if nodes.is_empty() {
        return None;
    }

    let line = |UnusableSection { node, reason, .. }: &UnusableSection| format!("node {node}: {reason}");
    let evidence = found.into_iter().map(line).take(LISTED_MAX).collect();
    let summary =
        format!("{} cannot use the cluster settings for `{}`", named("node", &nodes), section.name());
    let risk = match section {
        Section::Archive => "Such a node archives nothing, so a restore lacks the records of its partitions.",
        Section::Oidc => {
            "This loses no record. Such a node accepts no token, or at least no login at the console."
        }
        Section::Schemas => "This loses no record. Such a node shows and searches no record by its schema.",
    };

    let next = person(
        "Give the node the secret or the key that the evidence names, and restart it if that changes its configuration. Or switch \
         the service off, with an empty address in `tidelog cluster config set`.",
    );
    Some(Finding {
        nodes,
        evidence,
        ..finding(FindingKind::SettingUnusable, Level::Degraded, summary, risk, next)
    })
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{UsedSetting, ValueSource};

    use super::*;

    fn node(number: u64, revision: u64, key: &str, value: &str) -> (NodeId, NodeSettings) {
        let used =
            vec![UsedSetting { key: key.to_owned(), value: value.to_owned(), source: ValueSource::File }];
        (NodeId(number), NodeSettings { revision, used, unusable: Vec::new() })
    }

    fn found(all: &[(NodeId, NodeSettings)]) -> Vec<(FindingKind, Level, Vec<NodeId>)> {
        of_nodes(all).into_iter().map(|finding| (finding.kind, finding.level, finding.nodes)).collect()
    }

    #[test]
    fn the_node_that_differs_is_named_once_it_has_applied_the_newest_settings() {
        for (key, level) in
            [(ARCHIVE_URL, Level::Degraded), (ADMINS, Level::Degraded), ("archive.drill_hours", NOTICE)]
        {
            let with = |revision| [node(0, 2, key, "a"), node(1, revision, key, ""), node(2, 2, key, "a")];
            assert_eq!(found(&with(1)), []);
            assert_eq!(found(&with(2)), [(FindingKind::SettingsDiffer, level, vec![NodeId(1)])]);
        }
    }

    #[test]
    fn a_node_that_cannot_use_a_section_has_only_that_finding() {
        let unusable =
            UnusableSection { node: NodeId(1), section: "schemas".to_owned(), reason: String::new() };
        let lacking = NodeSettings { unusable: vec![unusable], ..NodeSettings::default() };
        let all = [node(0, 0, "schemas.user", "reader"), (NodeId(1), lacking)];
        assert_eq!(found(&all), [(FindingKind::SettingUnusable, Level::Degraded, vec![NodeId(1)])]);
    }
}
