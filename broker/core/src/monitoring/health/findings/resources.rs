//! An operator needs a warning before something runs out. These rules of the health check report disks that
//! fill or keep failing, certificates that expire within 14 days, and limits that are at least 90% used. They
//! also report what would endanger a restore: an archive that fails or lags, a failed test restore (a *drill*),
//! and a scheduled backup that is unreadable or missing.

use std::collections::BTreeMap;

use tidelog_messages::protocol::{
    CertificateReport, DiskReport, Drill, Finding, FindingKind, GroupHealth, Level, LimitScope, LimitUse,
    MissedBackup, NodeReport,
};
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::ids::{GroupId, NodeId};

use super::draft::{NOTICE, duration, finding, person, run};
use super::queues::retention_holds;
use crate::monitoring::health::survey::Survey;
use crate::monitoring::usage::queues::seconds_between;

/// A disk fills if the forecast is shorter than this.
const FULL_IN_SECONDS_MIN: u64 = 3 * 86_400;
/// A disk with less free space fills, however slowly it does so.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// A disk keeps failing after so many repairs of unreadable data.
const UNREADABLE_REPAIRS_MAX: u64 = 3;
/// A certificate must be valid for this time.
const VALID_SECONDS_MIN: u64 = 14 * 86_400;
/// Archiving may fail for this time. Single requests to a store fail all the time.
const FAILING_SECONDS_MAX: u64 = 15;

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    // Several nodes may report the same limit.
    let mut limits: BTreeMap<&str, (NodeId, &LimitUse)> = BTreeMap::new();
    for report in survey.reports.values() {
        let certificates = report.certificates.iter().filter_map(|one| certificate(report, *one));
        let own = [disk(survey, report), failing_disk(report), archive(report), drill(survey, report)]
            .into_iter()
            .flatten();
        found.extend(own.chain(certificates).map(|one| Finding { nodes: vec![report.node], ..one }));

        for limit in
            report.limits.iter().filter(|limit| limit.used >= limit.max - limit.max / 10 && limit.used > 0)
        {
            let fullest = limits.entry(&limit.what).or_insert((report.node, limit));
            if limit.used > fullest.1.used {
                *fullest = (report.node, limit);
            }
        }
    }

    // All nodes report it.
    found.extend(survey.reports.values().find_map(missed_backup));
    found.extend(limits.into_values().map(|(node, limit)| near(node, limit)));
    found
}

fn disk(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    let node = report.node;
    let DiskReport { used_bytes, free_bytes, full_in_seconds, is_full, .. } = report.disk;
    let free = free_bytes?;
    let summary = match full_in_seconds.filter(|left| *left < FULL_IN_SECONDS_MIN) {
        _ if is_full => format!("the disk of node {node} is full"),
        Some(left) => format!("the disk of node {node} will be full in {}", duration(left)),
        None if free < FREE_BYTES_MIN.max(used_bytes / 9) => {
            format!("the disk of node {node} is nearly full")
        }
        None => return None,
    };

    let has_space = |node: &&NodeId| survey.reports.get(*node).is_some_and(|other| !other.disk.is_full);
    let refuses = |group: &&GroupHealth| {
        is_full
            && group.group != GroupId::META
            && group.voters.contains(&node)
            && group.voters.iter().filter(has_space).count() * 2 <= group.voters.len()
    };

    let refused = survey.logs_on(&survey.groups.iter().filter(refuses).map(|group| group.group).collect());
    let (level, risk) = match refused.is_empty() {
        true => (Level::Degraded, "This loses no record. A node with a full disk takes no new ones."),
        false => (
            Level::Unavailable,
            "This loses no record, but these partitions refuse new ones. Commits of offsets may stop too.",
        ),
    };

    let next = person(
        "Enlarge the disk, or free space: `tidelog channel list` shows the sizes, and `tidelog channel configure` sets \
         `retention.bytes`. That frees only sealed segments: `tidelog channel delete` frees all of a channel that nobody \
         needs. Delete no file in the data directory. With `raft.dir`, check that volume too.",
    );
    let mut evidence =
        vec![format!("{} MiB are free, and the node uses {} MiB", free >> 20, used_bytes >> 20)];
    evidence.extend(retention_holds(survey));
    Some(Finding {
        affected: survey.affected(&refused),
        evidence,
        ..finding(FindingKind::DiskFilling, level, summary, risk, next)
    })
}

/// It is a notice, because the repairs have restored every replica.
fn failing_disk(report: &NodeReport) -> Option<Finding> {
    let node = report.node;
    let repairs = report.disk.unreadable_repairs;
    let summary = format!("the disk of node {node} keeps failing");
    let risk =
        "These repairs have lost no record. But the disk may have more bad blocks, or fail as a whole.";
    let next = person(format!(
        "Read the kernel's log of node {node}, and the SMART data of its disk. To replace the disk, see docs/operations/replace.md."
    ));

    (repairs >= UNREADABLE_REPAIRS_MAX).then(|| Finding {
        evidence: vec![format!(
            "since its start, the node has fetched unreadable data from other nodes {repairs} times"
        )],
        ..finding(FindingKind::DiskFailing, NOTICE, summary, risk, next)
    })
}

fn certificate(
    report: &NodeReport,
    CertificateReport { purpose, expires }: CertificateReport,
) -> Option<Finding> {
    let node = report.node;
    let left = seconds_between(report.time, expires);
    let (whose, key, issue, risk) = match purpose {
        CertificatePurpose::Node => (
            "certificate",
            "tls",
            format!("tidelog certs issue --dir CA --node {node} --days 365"),
            "This loses no record. With an expired certificate, no client and no node can open a connection to this node.",
        ),
        CertificatePurpose::Kafka => (
            "certificate for Kafka clients",
            "kafka",
            "tidelog certs kafka --dir KAFKA-CA --host HOST".to_owned(),
            "This loses no record. Kafka clients refuse a node with an expired certificate.",
        ),
        CertificatePurpose::Admin => (
            "certificate for the console",
            "admin",
            "tidelog certs kafka --dir KAFKA-CA --host HOST".to_owned(),
            "This loses no record. Browsers refuse a node with an expired certificate.",
        ),
    };

    let (level, when) = match expires <= report.time {
        true if purpose == CertificatePurpose::Admin => (Level::Degraded, "has expired".to_owned()),
        true => (Level::Unavailable, "has expired".to_owned()),
        false => (Level::Degraded, format!("expires in {}", duration(left))),
    };
    let next = person(format!(
        "Issue a new one where the CA is, for example with `{issue}`. Replace the files that the section `{key}` of the \
         node's configuration names. The node loads them within 30 s."
    ));
    let summary = format!("the {whose} of node {node} {when}");

    (left < VALID_SECONDS_MIN).then(|| Finding {
        evidence: vec![format!(
            "the loaded certificate is valid until {} s since 1970",
            expires.get() / 1000
        )],
        ..finding(FindingKind::CertificateExpiring, level, summary, risk, next)
    })
}

fn archive(report: &NodeReport) -> Option<Finding> {
    let node = report.node;
    let archive = report.archive.as_ref()?;
    let failing = archive
        .failing
        .as_ref()
        .filter(|(since, _)| seconds_between(*since, report.time) >= FAILING_SECONDS_MAX);
    let summary = match (failing, archive.lag_seconds) {
        (Some(_), _) => format!("node {node} cannot write to the archive"),
        (None, Some(lag)) if lag > archive.lag_seconds_max => {
            format!("the archive is {} behind node {node}", duration(lag))
        }
        (None, _) => return None,
    };

    let risk = "If all nodes are lost, a restore lacks the records that are not archived.";
    let next = person("Check the store, the credentials of the node, its network, and `archive.bandwidth`.");
    let url = &archive.url;
    let allowed = duration(archive.lag_seconds_max);
    let lag = archive.lag_seconds.map(duration);
    let lag = lag.map(|lag| {
        format!("the oldest record that is not in {url} is {lag} old; expected at most {allowed}")
    });

    Some(Finding {
        since: failing.map(|(since, _)| *since),
        evidence: failing.map(|(_, error)| error.clone()).into_iter().chain(lag).collect(),
        ..finding(FindingKind::ArchiveLagging, Level::Degraded, summary, risk, next)
    })
}

fn drill(survey: &Survey<'_>, report: &NodeReport) -> Option<Finding> {
    let drill = report.archive.as_ref()?.drill.as_ref()?;
    if drill.log.is_none() {
        return unreadable_backup(report.node, drill);
    }

    let error = drill.error.clone()?;
    let logs = Vec::from_iter(drill.log);
    let summary = format!("a restore drill of node {} has failed", report.node);
    let risk = "A restore may lack some records. Clients cannot read those that the nodes no longer have.";
    let effect = "Reads the whole archive back, and uploads again what is missing or changed.";
    let next = run("tidelog backup".to_owned(), effect);
    Some(Finding {
        since: Some(drill.time),
        affected: survey.affected(&logs),
        evidence: vec![error],
        ..finding(FindingKind::DrillFailed, Level::Degraded, summary, risk, next)
    })
}

/// A node reports a backup that it cannot read as a failed drill of no log.
fn unreadable_backup(node: NodeId, drill: &Drill) -> Option<Finding> {
    let error = drill.error.clone()?;
    let summary = format!("node {node} cannot read a backup");
    let risk = "Its restore may be incomplete. Meanwhile the archive keeps all segments of all channels.";
    let next = person(
        "Repair its object in the store. Or restore what you need of it, take a new backup, and remove it with \
         `tidelog backup delete`: that frees the records that only it has.",
    );
    Some(Finding {
        since: Some(drill.time),
        evidence: vec![error],
        ..finding(FindingKind::DrillFailed, Level::Degraded, summary, risk, next)
    })
}

fn missed_backup(report: &NodeReport) -> Option<Finding> {
    let MissedBackup { due, newest, error } = report.archive.as_ref()?.missed_backup.as_ref()?;
    let late = duration(seconds_between(*due, report.time));
    let summary = format!("the backup that was due {late} ago is missing");
    let risk = "This loses no record. But the last consistent point to restore is getting older, and older backups expire.";
    let next = person(
        "Remove the cause, and the cluster catches up within 15 minutes. If a backup takes longer than \
         `archive.backup_hours`, raise that or set `archive.backup_quick`.",
    );
    let attempt = error.as_ref().map_or_else(
        || "the backup is still running".to_owned(),
        |error| format!("the last attempt has failed: {error}"),
    );
    let newest = newest.as_ref().map_or_else(
        || "no scheduled backup is known".to_owned(),
        |name| format!("the newest scheduled backup is {name}"),
    );

    Some(Finding {
        since: Some(*due),
        evidence: vec![attempt, newest],
        ..finding(FindingKind::BackupMissed, Level::Degraded, summary, risk, next)
    })
}

fn near(node: NodeId, limit: &LimitUse) -> Finding {
    let LimitUse { what, scope, used, max, next } = limit;
    let level = match scope {
        LimitScope::Common => Level::Degraded,
        LimitScope::Principal => NOTICE,
    };
    let state = if used >= max { "reached" } else { "nearly reached" };
    let summary = format!("the limit of {what} is {state}: {used} of {max}");
    let risk = "This loses no record. At the limit, the cluster refuses new ones of these.";

    Finding {
        nodes: vec![node],
        evidence: vec![format!("node {node} counts {used}, and the limit is {max}")],
        ..finding(FindingKind::LimitNear, level, summary, risk, next.clone())
    }
}
