//! A *finding* is one problem that the health check reports. All findings should have the same form and
//! wording. These helpers build a finding and its next step, and format lists, counts and durations.

use std::fmt::Display;

use tidelog_messages::protocol::{AffectedPartitions, Finding, FindingKind, Level, NextStep};

/// Most lines of evidence in one finding, and most numbers in one list.
pub(super) const LISTED_MAX: usize = 10;

/// The level of a finding that a tenant can cause with its own limits, settings or clients. It is shown and has an alert,
/// but the cluster stays healthy.
pub(super) const NOTICE: Level = Level::Healthy;

/// A finding without nodes, partitions and evidence.
pub(super) fn finding(
    kind: FindingKind,
    level: Level,
    summary: String,
    risk: &str,
    next: NextStep,
) -> Finding {
    let nodes = Vec::new();
    let affected = AffectedPartitions::default();
    let evidence = Vec::new();
    let risk = risk.to_owned();
    Finding { kind, level, summary, since: None, nodes, affected, evidence, risk, next, loss: None }
}

pub(super) fn run(command: String, effect: impl Into<String>) -> NextStep {
    NextStep::Run { command, effect: effect.into() }
}

pub(super) fn person(task: impl Into<String>) -> NextStep {
    NextStep::Person { task: task.into() }
}

pub(super) fn wait(until: impl Into<String>) -> NextStep {
    NextStep::Wait { until: until.into() }
}

/// `node 2`, `nodes 0, 1 and 2`, or `no node`.
pub(super) fn named<T: Display>(noun: &str, items: impl IntoIterator<Item = T>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.len() > LISTED_MAX {
        let more = items.split_off(LISTED_MAX - 1).len();
        items.push(format!("{more} more"));
    }
    match items.split_last() {
        None => format!("no {noun}"),
        Some((only, [])) => format!("{noun} {only}"),
        Some((last, others)) => format!("{noun}s {} and {last}", others.join(", ")),
    }
}

/// `1 partition`, `3 partitions`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A duration in its largest unit that gives at least 2, rounded down.
pub(super) fn duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (size, noun) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, "second"));
    counted(seconds / size, noun)
}

/// The name of a channel as the last argument of a command. Only a leading `-` has a meaning there.
pub(super) fn last_argument(name: &str) -> String {
    if name.starts_with('-') { format!("-- {name}") } else { name.to_owned() }
}
