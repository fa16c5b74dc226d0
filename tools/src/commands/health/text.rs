//! The health verdict as text for people. Every command that shows the verdict uses these functions.
//!
//! Names and errors in a verdict come from clients and other nodes, so all of it is made [`printable`]. No
//! result ends with a newline.

use tidelog_messages::protocol::{Finding, Health, NextStep};
use tidelog_wire::ids::TimestampMs;

use crate::output::printable;
use crate::times::{rough_duration, to_the_second};

/// The whole verdict: its [`head`], and each [`finding`] after an empty line.
pub(crate) fn verdict(health: &Health) -> String {
    let findings = health.findings.iter().map(|one| finding(one, health.time));
    std::iter::once(head(health)).chain(findings).collect::<Vec<_>>().join("\n\n")
}

/// The [`head`], and one line for each finding.
pub(crate) fn summary(health: &Health) -> String {
    let findings = health.findings.iter().map(|one| format!("  {}", title(one)));
    let hint =
        (!health.findings.is_empty()).then(|| "`tidelog health` shows details and next steps".to_owned());
    std::iter::once(head(health)).chain(findings).chain(hint).collect::<Vec<_>>().join("\n")
}

/// The level and the loss budget, with a warning if the node that judged is cut off.
pub(crate) fn head(health: &Health) -> String {
    let head = format!("health: {}\nloss budget: {}", health.level.name(), health.loss_budget);
    if health.current {
        return head;
    }

    let node = health.node;
    format!("{head}\nas node {node} sees it without a majority: newer channels and nodes may be missing")
}

/// One finding: what is wrong, since when, the affected partitions, evidence, risk and next step. `now` is
/// the time of the verdict.
pub(crate) fn finding(finding: &Finding, now: TimestampMs) -> String {
    let Finding { since, affected, evidence, risk, next, .. } = finding;
    let mut lines = vec![title(finding)];
    lines.extend(since.map(|since| {
        let seconds = u64::try_from(now.get().saturating_sub(since.get()) / 1000).unwrap_or(0);
        field("since", &format!("{} ({} ago)", to_the_second(since), rough_duration(seconds)))
    }));

    match affected.partition_count {
        0 => {}
        1 => lines.push(field("affected", &format!("1 partition: {affected}"))),
        count => lines.push(field("affected", &format!("{count} partitions: {affected}"))),
    }

    lines.extend(evidence.iter().map(|line| field("evidence", line)));
    lines.extend((!risk.is_empty()).then(|| field("at risk", risk)));
    lines.push(next_step(next));
    lines.join("\n")
}

/// What an operator does. A command has a line of its own, so that it can be copied.
pub(crate) fn next_step(next: &NextStep) -> String {
    match next {
        NextStep::Run { command, effect } => {
            format!("{}\n{}", field("run", command), field("effect", effect))
        }
        NextStep::Person { task } => field("by hand", task),
        NextStep::Wait { until } => field("wait", &format!("until {until}")),
    }
}

/// An indented line with a label. The texts of all labels begin in one column.
pub(crate) fn field(label: &str, text: &str) -> String {
    format!("  {:<10}{}", format!("{label}:"), printable(text))
}

fn title(finding: &Finding) -> String {
    format!("[{}] {}", finding.level_name(), printable(&finding.summary))
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{AffectedChannel, AffectedPartitions, FindingKind, Level, LossBudget};
    use tidelog_wire::ids::NodeId;

    use super::*;

    #[test]
    fn a_finding_says_since_when_what_is_affected_and_what_to_run() {
        let orders =
            AffectedChannel { name: "orders".to_owned(), partition_count: 2, partitions: vec![0, 2] };
        let finding = Finding {
            kind: FindingKind::PartitionsOffline,
            level: Level::Unavailable,
            summary: "2 partitions have no leader".to_owned(),
            since: Some(TimestampMs(60_500)),
            nodes: vec![NodeId(1)],
            affected: AffectedPartitions { channel_count: 1, partition_count: 2, channels: vec![orders] },
            evidence: vec!["node 1: \u{1b}[2Jgone".to_owned()],
            risk: "None.".to_owned(),
            next: NextStep::Run { command: "tidelog up".to_owned(), effect: "starts node 1".to_owned() },
            loss: None,
        };

        let health = Health {
            level: Level::Unavailable,
            node: NodeId(0),
            time: TimestampMs(200_000),
            current: false,
            loss_budget: LossBudget { before_unavailable: None, before_loss: Some(0), zones: None },
            findings: vec![finding],
            nodes: Vec::new(),
            groups: Vec::new(),
        };

        let expected = r"health: unavailable
loss budget: something is unavailable already, or may be; the next lost disk can lose records
as node 0 sees it without a majority: newer channels and nodes may be missing

[unavailable] 2 partitions have no leader
  since:    1970-01-01T00:01:00Z (2 min ago)
  affected: 2 partitions: orders (0, 2)
  evidence: node 1: \u{1b}[2Jgone
  at risk:  None.
  run:      tidelog up
  effect:   starts node 1";
        assert_eq!(verdict(&health), expected);
    }
}
