//! Jobs can get stuck or lost without an error at any client. A *job* is a record in a work queue, which is the
//! state of a share group for one partition. These rules of the health check report:
//!
//! - queues that cannot read their records, cannot write their dead letters, or are full of unfinished records
//! - *dead letters*: jobs that were given up, and wait for a person to retry or discard them
//! - jobs that retention, a trim or compaction removed before a worker had finished them
//! - records that the filters of share groups have skipped, and that stop `retention.finished`
//!
//! A queue that only lacks workers is not reported here. The health of the cluster decides whether a node may
//! be restarted, and one abandoned share group must not prevent restarts forever. `tidelog doctor` and an alert
//! rule report such a queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    Finding, FindingKind, Level, NextStep, QueueTotals, StuckCause, StuckQueues,
};
use tidelog_state::channels::Channel;
use tidelog_state::cluster::events::quoted;
use tidelog_wire::ids::{LogId, Offset, QueueId};
use tidelog_wire::lengths::wide;

use super::draft::{LISTED_MAX, NOTICE, counted, duration, finding, named, person, run};
use crate::channels::Channels;
use crate::monitoring::health::survey::Survey;
use crate::place;
use crate::queues::DEAD_LETTERS;

/// How long removed jobs are a finding.
const REMOVAL_SHOWN_SECONDS: u64 = 24 * 3_600;
/// The further risk of dead records in a channel with `retention.finished`.
const HOLD: &str =
    " `retention.finished` removes nothing behind a dead record, so the disks may fill or stay full.";
/// The step for a letter that waits for space, while that space waits for the letter.
const WAY_OUT: &str = " If full disks refuse the letters, enlarge the disks. Or find the jobs with `tidelog group \
                       dead-letters NAME`, save them with `tidelog consume`, and give them up with `tidelog group discard`. \
                       That works on full disks. It frees nothing behind an unfinished job, or in the newest segment.";

/// Why queues are a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    NoTarget,
    Letters,
    Unreadable,
    Full,
}

/// The queues of one subscription that have a problem.
struct StuckSubscription<'a> {
    group: &'a str,
    channel: &'a Channel,
    /// The dead-letter channel of the share group, if that does not exist.
    missing: Option<&'a str>,
    /// Whether dead records wait in a channel with `retention.finished`, which therefore keeps all later ones.
    holds_retention: bool,
    stuck: &'a StuckQueues,
}

/// A number of records in the queues of one subscription.
struct SubscriptionCount<'a> {
    group: &'a str,
    channel: &'a str,
    records: u64,
    totals: &'a QueueTotals,
}

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found = stuck(survey);
    found.extend(dead_letters(survey));
    found.extend(jobs_removed(survey));
    found.extend(unclaimed_records(survey));
    found
}

/// The share group and the channel of a subscription.
fn names<'a>(survey: &Survey<'a>, queue: QueueId) -> Option<(&'a str, &'a str)> {
    let (group, stored) = survey.catalogue.share_groups().owner(queue)?;
    Some((group, stored.channels.iter().find(|(_, subscription)| subscription.queue == queue)?.0))
}

/// The subscriptions that have such `records`, the one with the most first.
fn having<'a>(survey: &'a Survey<'_>, records: impl Fn(&QueueTotals) -> u64) -> Vec<SubscriptionCount<'a>> {
    let all = survey.queues.iter().filter(|(_, totals)| records(totals) > 0).filter_map(|(queue, totals)| {
        let (group, channel) = names(survey, *queue)?;
        Some(SubscriptionCount { group, channel, records: records(totals), totals })
    });
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|one| Reverse(one.records));
    all
}

/// The subject of a summary with its verb, and the sum of the records.
fn summed(all: &[SubscriptionCount<'_>]) -> (String, u64) {
    let groups = Vec::from_iter(all.iter().map(|one| one.group).collect::<BTreeSet<_>>());
    let subject = match groups[..] {
        [only] => format!("share group {} has", quoted(only)),
        _ => format!("{} share groups have", groups.len()),
    };
    (subject, all.iter().map(|one| one.records).fold(0, u64::saturating_add))
}

fn dead_letters(survey: &Survey<'_>) -> Option<Finding> {
    let all = having(survey, |totals| totals.dead.saturating_add(totals.dead_letters));
    // Clients choose the names of groups. Only a name that a channel could have is safe in a shell.
    let name =
        Some(all.first()?.group).filter(|name| Channels::is_channel_name(name) && !name.starts_with('-'));
    let name = name.unwrap_or("NAME");
    let (subject, sum) = summed(&all);
    let next = person(format!(
        "See why the jobs have failed with `tidelog group dead-letters {name}`, and remove the cause. Only then run `tidelog \
         group retry {name}`. If nobody needs the jobs, run `tidelog group discard {name} --all`."
    ));
    let risk = "These jobs do not run until somebody retries them. A retry needs the record, or its copy in the dead-letter \
                channel. Retention may remove both.";
    let evidence = |SubscriptionCount { group, channel, records, .. }: &SubscriptionCount<'_>| {
        format!("share group {}: {} of {channel}", quoted(group), counted(*records, "dead letter"))
    };
    let summary = format!("{subject} {}", counted(sum, "dead letter"));

    Some(Finding {
        evidence: all.iter().take(LISTED_MAX).map(evidence).collect(),
        ..finding(FindingKind::DeadLetters, NOTICE, summary, risk, next)
    })
}

fn jobs_removed(survey: &Survey<'_>) -> Option<Finding> {
    let age = |totals: &QueueTotals| {
        let ms = survey.stamp.get().saturating_sub(totals.removed_at?.get());
        Some(u64::try_from(ms / 1_000).unwrap_or(0))
    };
    let all = having(survey, |totals| match age(totals) {
        Some(..REMOVAL_SHOWN_SECONDS) => totals.removed,
        _ => 0,
    });
    let (subject, sum) = summed(&all);
    let next = person(
        "Produce these jobs again if you need them. Then add workers, keep the records longer, or set `retention.finished` \
         in place of the other limits. If they were dead letters, keep their copies in a dead-letter channel. This \
         notice ends 24 hours after the last removal.",
    );
    let risk = "Retention, a trim or compaction has removed these records before a worker had finished them. They do not run.";
    let evidence = |SubscriptionCount { group, channel, records, totals }: &SubscriptionCount<'_>| {
        format!(
            "share group {}: up to {} of {channel} since its start or its last reset; the last one was counted {} ago",
            quoted(group),
            counted(*records, "record"),
            duration(age(totals).unwrap_or(0))
        )
    };

    let summary = format!("{subject} lost {}", counted(sum, "job"));
    (sum > 0).then(|| Finding {
        evidence: all.iter().take(LISTED_MAX).map(evidence).collect(),
        ..finding(FindingKind::JobsRemoved, NOTICE, summary, risk, next)
    })
}

/// The first unclaimed record of some logs, with the name of its channel. Each subscription reports one.
fn unclaimed<'a>(survey: &Survey<'a>) -> BTreeMap<LogId, (&'a str, Offset)> {
    let mut all = BTreeMap::new();
    for (queue, totals) in &survey.queues {
        let Some((partition, offset)) = totals.unclaimed else { continue };
        let Some((_, name)) = names(survey, *queue) else { continue };
        let Some(channel) = place::live(survey.catalogue, name) else { continue };
        let first = all.entry(LogId { generation: channel.generation, partition }).or_insert((name, offset));
        first.1 = offset.min(first.1);
    }
    all
}

fn unclaimed_evidence((log, (channel, offset)): (LogId, (&str, Offset))) -> String {
    format!(
        "channel {channel}, partition {}, offset {offset}: filters have skipped this record, and it stops `retention.finished`",
        log.partition
    )
}

fn unclaimed_records(survey: &Survey<'_>) -> Option<Finding> {
    let all = unclaimed(survey);
    let (&LogId { partition, .. }, &(channel, offset)) = all.first_key_value()?;
    let dashes = if channel.starts_with('-') { "-- " } else { "" };
    let after = offset.plus(1);
    let next = person(format!(
        "See the record with `tidelog consume --partition {partition} --from {offset} --max 1 --headers {dashes}{channel}`. \
         Create a new share group for its header with `tidelog group configure NAME --set share.filter=HEADER=VALUE`, and start a \
         worker: it begins at the first record. If nobody needs this record or an earlier one, also not for a dead letter, run \
         `tidelog channel trim --partition {partition} --to {after} {dashes}{channel}`."
    ));

    let risk = "This loses no record, but this job does not run. `retention.finished` keeps it and all later records, so the disks \
                may fill. A limit of age or size still removes it.";
    let summary =
        format!("no share group takes the record at offset {offset} of {channel}, partition {partition}");
    Some(Finding {
        affected: survey.affected(&Vec::from_iter(all.keys().copied())),
        evidence: all.into_iter().take(LISTED_MAX).map(unclaimed_evidence).collect(),
        ..finding(FindingKind::UnclaimedRecords, NOTICE, summary, risk, next)
    })
}

fn stuck(survey: &Survey<'_>) -> Vec<Finding> {
    by_problem(survey).into_iter().map(|(problem, all)| describe(survey, problem, &all)).collect()
}

/// Evidence for a disk that fills: the records, dead letters and dead-letter channels that stop `retention.finished`.
pub(super) fn retention_holds(survey: &Survey<'_>) -> Vec<String> {
    let evidence = |StuckSubscription { group, channel, .. }: StuckSubscription<'_>| {
        format!(
            "dead records of share group {} stop `retention.finished` of {}: see the finding `queue_stuck`",
            quoted(group),
            channel.name
        )
    };

    let holding = by_problem(survey).into_values().flatten().filter(|one| one.holds_retention);
    let without_copy = having(survey, |totals| totals.holding_retention).into_iter().map(|one| {
        format!(
            "dead letters of share group {} lack a copy of their record, and stop `retention.finished` of {}: retry or discard \
             them, see the finding `dead_letters`",
            quoted(one.group),
            one.channel
        )
    });

    let catalogue = survey.catalogue;
    let groups = survey.catalogue.share_groups();
    // Without a queue, the setting would remove nothing anyway.
    let removing = catalogue.channels().filter(|channel| {
        channel.is_live()
            && catalogue.settings(channel).removes_finished()
            && groups.of_channel(&channel.name).next().is_some()
    });
    let targets =
        removing.flat_map(|channel| groups.with_target(&channel.name).map(move |group| (channel, group)));
    let targets = targets.map(|(channel, group)| {
        format!(
            "{} is the dead-letter channel of share group {}, so `retention.finished` removes nothing from it",
            channel.name,
            quoted(group)
        )
    });
    let skipped = unclaimed(survey).into_iter().map(unclaimed_evidence);
    holding.map(evidence).chain(skipped).chain(without_copy).chain(targets).take(LISTED_MAX).collect()
}

fn by_problem<'a>(survey: &'a Survey<'_>) -> BTreeMap<Problem, Vec<StuckSubscription<'a>>> {
    let live = |name: &str| place::live(survey.catalogue, name);
    let mut by_problem: BTreeMap<Problem, Vec<StuckSubscription<'_>>> = BTreeMap::new();
    for (queue, totals) in &survey.queues {
        let Some((group, channel)) = names(survey, *queue) else { continue };
        let Some((stored, channel)) = survey.catalogue.share_groups().get(group).zip(live(channel)) else {
            continue;
        };
        let target = stored.settings.get(DEAD_LETTERS).map(String::as_str);
        let missing = target.filter(|name| !name.is_empty() && live(name).is_none());

        for stuck in &totals.stuck {
            let problem = match stuck.cause {
                StuckCause::DeadLetters if missing.is_some() => Problem::NoTarget,
                StuckCause::DeadLetters => Problem::Letters,
                StuckCause::Unreadable => Problem::Unreadable,
                StuckCause::Full => Problem::Full,
                StuckCause::AllLocked | StuckCause::NoWorker => continue,
            };

            let holds_retention = stuck.cause == StuckCause::DeadLetters
                && survey.catalogue.settings(channel).removes_finished();
            let one = StuckSubscription { group, channel, missing, holds_retention, stuck };
            by_problem.entry(problem).or_default().push(one);
        }
    }
    by_problem
}

fn describe(survey: &Survey<'_>, problem: Problem, all: &[StuckSubscription<'_>]) -> Finding {
    let (hold, way_out) = if all.iter().any(|one| one.holds_retention) { (HOLD, WAY_OUT) } else { ("", "") };
    let letters_wait = format!(
        "This has lost no record yet. If retention removes a dead record first, its dead letter has no copy of it. Dead records \
         count towards the limit of their queue.{hold}"
    );
    let records_wait = "This has lost no record yet. Retention may remove records before a worker gets them.";
    let (what, risk, next) = match problem {
        Problem::NoTarget => {
            ("the dead-letter channel is missing for", letters_wait.as_str(), create_targets(all))
        }
        Problem::Letters => (
            "dead letters cannot be written for",
            letters_wait.as_str(),
            person(format!(
                "Remove the cause that the evidence names, or choose another dead-letter channel with `tidelog group \
                 configure`. The queues then write their letters by themselves.{way_out}"
            )),
        ),
        Problem::Unreadable => (
            "records cannot be read for",
            "Workers do not get these records. The other findings say whether they are lost.",
            person(
                "Take the steps of the findings about damaged ranges and the archive. If there is none, run `tidelog \
                 cluster compare --deep`, which reads all records.",
            ),
        ),
        Problem::Full => (
            "the limit of unfinished records stops new deliveries of",
            records_wait,
            person(
                "Run `tidelog group describe NAME` to see whether the records are locked, waiting or dead. Then correct \
                 the workers that fail, or the record that holds its key back.",
            ),
        ),
    };

    let level = if problem == Problem::Unreadable { Level::Degraded } else { NOTICE };
    let logs = all.iter().flat_map(|one| {
        one.stuck.partitions.iter().map(|&partition| LogId { generation: one.channel.generation, partition })
    });
    let logs: Vec<LogId> = logs.collect();
    let summary = format!("{what} {}", counted(wide(logs.len()), "work queue"));
    let evidence = |StuckSubscription { group, channel, stuck, .. }: &StuckSubscription<'_>| {
        let partitions = named("partition", &stuck.partitions);
        format!("share group {}, {partitions} of {}: {}", quoted(group), channel.name, stuck.reason)
    };

    Finding {
        affected: survey.affected(&Vec::from_iter(BTreeSet::from_iter(logs))),
        evidence: all.iter().take(LISTED_MAX).map(evidence).collect(),
        ..finding(FindingKind::QueueStuck, level, summary, risk, next)
    }
}

/// The names are safe in a shell, because the setting takes only names of channels.
fn create_targets(all: &[StuckSubscription<'_>]) -> NextStep {
    let names: BTreeSet<&str> = all.iter().filter_map(|one| one.missing).collect();
    let names: Vec<&str> = names.into_iter().take(LISTED_MAX).collect();
    let dashes = if names.iter().any(|name| name.starts_with('-')) { "-- " } else { "" };
    run(
        format!("tidelog channel create {dashes}{}", names.join(" ")),
        "Creates each dead-letter channel with the default settings. The queues then write their letters by themselves.",
    )
}
