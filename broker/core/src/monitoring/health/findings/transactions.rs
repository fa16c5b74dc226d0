//! An open transaction holds back all readers of committed records in its partitions. These rules of the health
//! check report a transaction in these cases:
//!
//! - It is more than a minute beyond its timeout, or older than 15 minutes.
//! - A mirror has copied it from another cluster, and its end has not followed within 15 minutes.
//! - A restore or a deleted mirror has left it open, and it is older than a minute.
//!
//! The advice names commands that abort, such as `tidelog transaction abort`. But they are always part of a
//! task for a person to judge, and never a command to paste. An application may still commit an old
//! transaction, and may have promised its records to others. So only a person can decide to give the records
//! up.

use std::collections::BTreeMap;

use tidelog_messages::protocol::{Finding, FindingKind, Level, OpenRecords, Owner};
use tidelog_state::cluster::events::quoted;

use super::draft::{LISTED_MAX, NOTICE, counted, duration, finding, person, wait};
use crate::monitoring::health::survey::Survey;

/// A transaction may be open for this time. It is the longest timeout that Kafka allows by default.
const OPEN_MS_MAX: u64 = 15 * 60_000;
/// After its timeout, or after its copy, the end of a transaction may take this time.
const LATE_MS_MAX: u64 = 60_000;

/// Why a transaction is a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Overdue,
    Long,
    Copied,
    Mirrored,
}

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut by_problem: BTreeMap<Problem, Vec<&OpenRecords>> = BTreeMap::new();
    for open in survey.held.iter().filter(|open| survey.group_of(open.log).is_some()) {
        let age_ms = open.age_ms(survey.stamp);
        let is_mirrored = survey.catalogue.mirrored_by(open.log.generation).is_some();
        let problem = match open.owner {
            Owner::Producer { timeout_ms, .. } if age_ms > u64::from(timeout_ms) + LATE_MS_MAX => {
                Problem::Overdue
            }
            Owner::Producer { .. } if age_ms > OPEN_MS_MAX => Problem::Long,
            Owner::Copied if is_mirrored && age_ms > OPEN_MS_MAX => Problem::Mirrored,
            Owner::Copied if !is_mirrored && age_ms > LATE_MS_MAX => Problem::Copied,
            Owner::Producer { .. } | Owner::Copied => continue,
        };
        by_problem.entry(problem).or_default().push(open);
    }
    by_problem.into_iter().map(|(problem, open)| describe(survey, problem, open)).collect()
}

fn describe(survey: &Survey<'_>, problem: Problem, mut open: Vec<&OpenRecords>) -> Finding {
    open.sort_by_key(|open| open.since);
    let (what, next) = match problem {
        Problem::Overdue => (
            "transactions beyond their timeout".to_owned(),
            wait(
                "the raft group that decides them has a leader. A restart of the nodes begins their timeout again",
            ),
        ),
        Problem::Long => (
            format!("transactions older than {}", duration(OPEN_MS_MAX / 1000)),
            person(
                "Start their application again, or wait for their timeout. If it is gone for good, `tidelog transaction \
                 abort ID` discards the records of its transaction.",
            ),
        ),
        Problem::Mirrored => (
            "transactions that a mirror has copied without their end".to_owned(),
            person(
                "If `tidelog mirror status` shows no lag, end them at the source. If the source is lost, `tidelog mirror \
                 failover` aborts them.",
            ),
        ),
        Problem::Copied => (
            "transactions that a restore or a deleted mirror has left open".to_owned(),
            person(
                "Let the restore complete, or repeat it. Otherwise `tidelog transaction list` shows how to abort them, \
                 which discards their records.",
            ),
        ),
    };

    let level = if problem == Problem::Mirrored || open.iter().all(|open| is_up_to_producer(survey, open)) {
        NOTICE
    } else {
        Level::Degraded
    };
    let affected = survey.affected(&open.iter().map(|open| open.log).collect::<Vec<_>>());
    let summary = format!("{what} hold {} back", counted(affected.partition_count, "partition"));
    let risk = "This loses no record. Readers of committed records get nothing behind the first record of an open \
                transaction, and retention and compaction stop there.";

    Finding {
        since: open.first().map(|open| open.since),
        affected,
        evidence: open.iter().take(LISTED_MAX).map(|open| evidence(survey, open)).collect(),
        ..finding(FindingKind::TransactionOpen, level, summary, risk, next)
    }
}

/// Whether the timeout that its producer has chosen may still run. The start of a node can begin it again.
fn is_up_to_producer(survey: &Survey<'_>, open: &OpenRecords) -> bool {
    let Owner::Producer { timeout_ms, .. } = open.owner else { return false };
    let uptimes_ms = survey.reports.values().map(|report| report.time.get().abs_diff(report.started.get()));
    uptimes_ms.fold(open.age_ms(survey.stamp), u64::min) <= u64::from(timeout_ms) + LATE_MS_MAX
}

fn evidence(survey: &Survey<'_>, open: &OpenRecords) -> String {
    let OpenRecords { log, last_stable_offset, high_watermark, .. } = open;
    let mirror = survey.catalogue.mirrored_by(log.generation);
    let source = mirror.map(|name| format!(" at the source of mirror {name}")).unwrap_or_default();
    let holder = open.id().map_or_else(|| format!("producer {}{source}", open.producer.id), quoted);
    let channel = survey.catalogue.name_of(log.generation).unwrap_or_default();
    let partition = log.partition;
    let age = duration(open.age_ms(survey.stamp) / 1000);
    format!(
        "{holder} has held the offsets {last_stable_offset}..{high_watermark} of {channel}/{partition} back for {age}"
    )
}
