//! A *mirror* keeps copies of another cluster's topics, and an operator relies on them in a disaster. These
//! rules of the health check make one *finding* (a reported problem) for each concern of a mirror:
//!
//! - A copy is behind its source.
//! - A copy is *halted*: it cannot continue, for example because the source has other records.
//! - A copy is *unproven*: it may have missed a tombstone that the source has compacted away.
//! - The source got records after the copies were promoted to writable channels.
//!
//! A further finding reports that the state of the mirrors has been unknown for 5 minutes.
//!
//! The advice names commands, but always within a task for a person to judge, and never as a command to paste.
//! The reason is that `tidelog mirror recopy` deletes records that perhaps only the copy still has.

use std::time::Duration;

use tidelog_messages::protocol::{
    CopyState, Finding, FindingKind, Level, MirrorConcern, MirrorConcernKind, MirrorState, MirrorStatus,
};

use super::draft::{LISTED_MAX, NOTICE, counted, duration, finding, named, person, wait};
use crate::monitoring::health::survey::Survey;

/// How long the state of the mirrors may be unknown. A copy may be incomplete for as long.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const BEHIND: &str = "The source has the only copy of what is missing. A failover loses that, and so may the retention \
                      of the source.";

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found = Vec::from_iter(silence(survey));
    for mirror in survey.mirrors.all.iter() {
        found.extend(mirror.concerns.iter().map(|concern| of_concern(mirror, concern)));
    }
    found
}

fn silence(survey: &Survey<'_>) -> Option<Finding> {
    let (first, last) = survey.mirrors.failures?;
    let silent = Some(last.saturating_sub(first)).filter(|silent| *silent >= SILENCE_MAX)?;
    let mirrors = named("mirror", survey.catalogue.mirrors().map(|(name, _)| name));
    let summary = format!("the state of {mirrors} has been unknown for {}", duration(silent.as_secs()));
    let next = person(
        "Take the steps of the other findings. Then run `tidelog mirror status`, and read the log of this node.",
    );
    Some(Finding {
        nodes: vec![survey.node],
        ..finding(FindingKind::MirrorBehind, Level::Degraded, summary, BEHIND, next)
    })
}

fn of_concern(mirror: &MirrorStatus, concern: &MirrorConcern) -> Finding {
    let name = &mirror.name;
    let partitions = counted(concern.affected.partition_count, "partition");
    let degraded =
        |kind, summary, risk, task: String| finding(kind, Level::Degraded, summary, risk, person(task));
    let draft = match concern.kind {
        MirrorConcernKind::SourceWritten => degraded(
            FindingKind::MirrorSourceWritten,
            format!("the source of mirror {name} has records behind the promotion point"),
            "This cluster lacks these records. A consumer that has read them may skip records with the same offsets here.",
            format!(
                "Stop the producers of the source, and save its records at the offsets in the evidence: see \
                 docs/operations/standby.md. Then `tidelog mirror delete {name}` ends the mirror, and this finding."
            ),
        ),
        MirrorConcernKind::Halted => degraded(
            FindingKind::MirrorHalted,
            format!("mirror {name} has halted {partitions}"),
            "These partitions keep their records, and get no newer ones. If the source has lost records, this may be their only copy.",
            format!(
                "Take the step in the evidence. If the source is right, `tidelog mirror recopy {name}` deletes these \
                 channels and copies them again. If the copy is right, see `tidelog mirror failover {name}`."
            ),
        ),
        MirrorConcernKind::Unproven => degraded(
            FindingKind::MirrorUnproven,
            format!("mirror {name} cannot prove {partitions}"),
            "The source has compacted records before they were copied. The copy may still have keys that were deleted.",
            format!(
                "Run `tidelog mirror verify {name}`. If that finds a difference, run `tidelog mirror recopy {name}`."
            ),
        ),
        MirrorConcernKind::Behind => behind(mirror),
    };
    let evidence = concern.problems.iter().take(LISTED_MAX).map(ToString::to_string).collect();
    Finding { affected: concern.affected.clone(), evidence, ..draft }
}

/// A pause and a first copy are notices, because an operator has asked for them.
fn behind(mirror: &MirrorStatus) -> Finding {
    let name = &mirror.name;
    let is_synced = mirror
        .synced_at
        .is_some_and(|at| Duration::from_millis(at.get().abs_diff(mirror.time.get())) < SILENCE_MAX);
    let (level, state, next) = if mirror.state == MirrorState::Paused {
        (
            NOTICE,
            "is paused",
            person(format!("Run `tidelog mirror resume {name}`, or delete a mirror that nobody needs.")),
        )
    } else if mirror.lag.state == CopyState::CatchingUp && is_synced {
        let until = format!("the copy is complete; the lag in `tidelog mirror status {name}` must fall");
        (NOTICE, "has not finished its first copy", wait(until))
    } else {
        let task = format!(
            "Remove the cause that `tidelog mirror status {name}` shows. Without one, the source takes records faster than \
             the network, the disks or the mirror's rate allow. The mirror continues by itself."
        );
        (Level::Degraded, "has not been complete for 5 minutes or more", person(task))
    };
    finding(FindingKind::MirrorBehind, level, format!("mirror {name} {state}"), BEHIND, next)
}
