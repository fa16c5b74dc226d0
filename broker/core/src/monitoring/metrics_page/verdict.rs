//! Alerts should see the same health as people do. So every node exports the *verdict*, the health of the whole
//! cluster in one word, as a metric. It also exports the number of *findings*, which are the problems behind
//! the verdict.
//!
//! A query must be able to tell "no finding" from "unknown". So each kind of finding has a sample, perhaps 0,
//! while the verdict is known. The metrics of this module have no samples while the verdict is unknown.

use tidelog_consensus::metrics::{Registry, register};
use tidelog_messages::protocol::{FindingKind, Health, Level, Presence};
use tidelog_wire::lengths::wide;

use super::samples::{Sample, Samples, label};

const PRESENCES: [&str; 4] = ["up", "cut_off", "silent", "down"];

pub(super) fn publish(page: &mut Registry, health: Option<&Health>) {
    let level = health.and_then(|health| Level::ALL.iter().position(|level| *level == health.level));
    let help = "The verdict: 0 healthy, 1 degraded, 2 unavailable, 3 data lost. Missing while it is unknown.";
    register(page, "tidelog_health_level", help, Samples::gauge(level.map(wide)));

    let each = |samples: fn(&Health) -> Vec<Sample>| Samples::gauges(health.into_iter().flat_map(samples));
    let help = "Findings of the verdict, by `kind` and `level`.";
    register(page, "tidelog_health_findings", help, each(findings));

    let help = "Nodes that may fail `before` something is `unavailable`, or before a `loss`. Missing if unknown or too late.";
    register(page, "tidelog_health_loss_budget_nodes", help, each(loss_budget));
    let help = "Whole zones that may be lost. Missing without zones, or if something is unavailable.";
    let zones = |health: &Health| {
        health.loss_budget.zones.map(|zones| (Vec::new(), zones.into())).into_iter().collect()
    };
    register(page, "tidelog_health_loss_budget_zones", help, each(zones));

    let help = "1 for the `state` of each `node`: `up`, `cut_off`, `silent` or `down`.";
    register(page, "tidelog_health_node_presence", help, each(presences));
}

fn findings(health: &Health) -> Vec<Sample> {
    let pairs = FindingKind::ALL.iter().flat_map(|kind| Level::ALL.map(|level| (*kind, level)));
    let count = |(kind, level): (FindingKind, Level)| {
        let found = health.findings.iter().filter(|finding| (finding.kind, finding.level) == (kind, level));
        (vec![label("kind", kind.name()), label("level", level.label())], wide(found.count()))
    };
    pairs.map(count).collect()
}

fn loss_budget(health: &Health) -> Vec<Sample> {
    let budget = health.loss_budget;
    let both = [("unavailable", budget.before_unavailable), ("loss", budget.before_loss)];
    both.into_iter()
        .filter_map(|(before, nodes)| Some((vec![label("before", before)], nodes?.into())))
        .collect()
}

fn presences(health: &Health) -> Vec<Sample> {
    let [up, cut_off, silent, down] = PRESENCES;
    let of_nodes = health.nodes.iter().flat_map(|node| {
        let now = match node.presence {
            Presence::Up => up,
            Presence::CutOff => cut_off,
            Presence::Silent => silent,
            Presence::Down { .. } => down,
        };
        let labels = |state| vec![label("node", node.info.node.get()), label("state", state)];
        PRESENCES.map(|state| (labels(state), u64::from(state == now)))
    });
    of_nodes.collect()
}
