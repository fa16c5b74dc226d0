//! Whether a verdict allows the restart of a node.
//!
//! The records of one tenant can fill a disk or outrun the archive. That puts all tenants at risk, so the verdict is
//! degraded. But a restart adds nothing to that risk, and must not wait for the tenant.
//!
//! The command line has this rule, because a node of the older release may give the verdict during an upgrade.

use tidelog_messages::protocol::{DiskReport, Finding, FindingKind, Health, Level};

/// While a node is away, the others are needed for a majority. So each disk must last this long.
const FULL_IN_SECONDS_MIN: u64 = 3600;
/// Each disk must also have this much space, because a node that has just started has no forecast.
const FREE_BYTES_MIN: u64 = 1 << 30;

pub(super) fn is_safe(health: &Health) -> bool {
    let has_space =
        health.nodes.iter().filter_map(|node| node.report.as_ref()).all(|report| lasts(report.disk));
    health.findings.iter().all(|finding| is_harmless(finding, has_space))
}

fn lasts(disk: DiskReport) -> bool {
    !disk.is_full
        && disk.free_bytes.is_some_and(|free| free >= FREE_BYTES_MIN)
        && disk.full_in_seconds.is_none_or(|left| left >= FULL_IN_SECONDS_MIN)
}

fn is_harmless(finding: &Finding, has_space: bool) -> bool {
    // Only an archive that fails has a `since`. No tenant causes that, but a new release may.
    let is_behind = finding.kind == FindingKind::ArchiveLagging && finding.since.is_none();
    let fills_slowly = finding.kind == FindingKind::DiskFilling && has_space;
    // Their cause is usually at the source, and another node continues a copy.
    let is_of_mirror = matches!(
        finding.kind,
        FindingKind::MirrorSourceWritten
            | FindingKind::MirrorHalted
            | FindingKind::MirrorUnproven
            | FindingKind::MirrorBehind
    );

    // A node starts without the provider, and only a restart can correct its settings.
    let is_of_provider = finding.kind == FindingKind::OidcKeysStale;
    // Nodes disagree while their files change one after the other, and a restart gives a node its secret.
    let is_of_files = matches!(finding.kind, FindingKind::SettingsDiffer | FindingKind::SettingUnusable);

    // A restart endangers no older backup, and the next leader catches up.
    let is_of_schedule = finding.kind == FindingKind::BackupMissed;
    finding.level == Level::Healthy
        || is_of_schedule
        || is_of_files
        || is_of_provider
        || is_behind
        || fills_slowly
        || is_of_mirror
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{AffectedPartitions, NextStep};
    use tidelog_wire::ids::TimestampMs;

    use super::*;

    /// Regression: one tenant wrote enough for "full in 2 days", or more than the archive took. That stopped an upgrade.
    #[test]
    fn the_records_of_a_tenant_delay_a_restart_only_if_a_disk_may_fill_meanwhile() {
        let slow =
            DiskReport { free_bytes: Some(1 << 40), full_in_seconds: Some(86_400), ..DiskReport::default() };
        for (kind, since, disk, expected) in [
            (FindingKind::DiskFilling, None, slow, true),
            (FindingKind::DiskFilling, None, DiskReport { full_in_seconds: Some(600), ..slow }, false),
            (FindingKind::DiskFilling, None, DiskReport { free_bytes: Some(1 << 20), ..slow }, false),
            (FindingKind::DiskFilling, None, DiskReport { is_full: true, ..slow }, false),
            (FindingKind::ArchiveLagging, None, slow, true),
            (FindingKind::BackupMissed, Some(TimestampMs(1)), slow, true),
            (FindingKind::ArchiveLagging, Some(TimestampMs(1)), slow, false),
            (FindingKind::MirrorBehind, None, slow, true),
            (FindingKind::UnderReplicated, None, slow, false),
        ] {
            let finding = Finding {
                kind,
                level: Level::Degraded,
                summary: String::new(),
                since,
                nodes: Vec::new(),
                affected: AffectedPartitions::default(),
                evidence: Vec::new(),
                risk: String::new(),
                next: NextStep::Wait { until: String::new() },
                loss: None,
            };
            assert_eq!(is_harmless(&finding, lasts(disk)), expected, "{kind:?}, {since:?}, {disk:?}");
        }
    }
}
