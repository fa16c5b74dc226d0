//! A node needs the current keys of the OIDC provider to verify tokens. This rule of the health check reports
//! nodes that cannot refresh these keys.

use tidelog_messages::protocol::{Finding, FindingKind, Level, StaleKeys};

use super::draft::{LISTED_MAX, NOTICE, finding, named, person};
use crate::monitoring::health::survey::Survey;

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut nodes = Vec::new();
    let mut evidence = Vec::new();
    let mut all_have_keys = true;
    for report in survey.reports.values() {
        let Some(StaleKeys { cause, has_keys }) = &report.stale_keys else { continue };
        let state = if *has_keys { "still trusts older keys" } else { "has no key" };
        evidence.push(format!("node {} {state}: {cause}", report.node));
        nodes.push(report.node);
        all_have_keys &= *has_keys;
    }

    if nodes.is_empty() {
        return Vec::new();
    }

    let (level, risk) = if all_have_keys {
        (
            NOTICE,
            "This loses no record. Tokens work until 24 hours after the last refresh, unless they have a new key.",
        )
    } else {
        (
            Level::Degraded,
            "This loses no record. A node without a key of an issuer accepts none of its tokens. Passwords and certificates work.",
        )
    };

    let summary = format!("{} cannot refresh the keys of the OIDC provider", named("node", &nodes));
    let next = person(
        "Start the provider and let the nodes reach it, or correct their `oidc` settings. They retry every 5 s.",
    );
    evidence.truncate(LISTED_MAX);
    vec![Finding { nodes, evidence, ..finding(FindingKind::OidcKeysStale, level, summary, risk, next) }]
}
