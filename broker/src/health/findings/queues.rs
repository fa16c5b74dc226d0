//! Findings about work queues that the nodes cannot serve as their groups ask.
//!
//! A queue that only lacks workers is no finding. The verdict decides whether a node may be restarted, and one
//! abandoned group must not prevent that for good. The doctor and an alert rule report such a queue.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::apply::catalogue::channel::Channel;
use tidelog_consensus::entry::events::quoted;
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;
use tidelog_wire::protocol::{Finding, FindingKind, Level, NextStep, StuckCause, StuckQueues};

use super::draft::{LISTED_MAX, NOTICE, counted, finding, named, person, run};
use crate::health::survey::Survey;
use crate::queues::DEAD_LETTERS;

/// Why queues are a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    NoTarget,
    Letters,
    Unreadable,
    Full,
}

/// The queues of one subscription that have a trouble.
struct Troubled<'a> {
    group: &'a str,
    channel: &'a Channel,
    /// The dead-letter channel of the group, if that does not exist.
    missing: Option<&'a str>,
    stuck: &'a StuckQueues,
}

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let live = |name: &str| survey.catalogue.channel(name).filter(|channel| channel.is_live());
    let mut troubled: BTreeMap<Trouble, Vec<Troubled<'_>>> = BTreeMap::new();
    for (queue, totals) in &survey.queues {
        let Some((group, stored)) = survey.catalogue.share_groups().owner(*queue) else { continue };
        let subscribed = stored.channels.iter().find(|(_, subscription)| subscription.queue == *queue);
        let Some(channel) = subscribed.and_then(|(name, _)| live(name)) else { continue };
        let target = stored.settings.get(DEAD_LETTERS).map(String::as_str);
        let missing = target.filter(|name| !name.is_empty() && live(name).is_none());
        for stuck in &totals.stuck {
            let trouble = match stuck.cause {
                StuckCause::DeadLetters if missing.is_some() => Trouble::NoTarget,
                StuckCause::DeadLetters => Trouble::Letters,
                StuckCause::Unreadable => Trouble::Unreadable,
                StuckCause::Full => Trouble::Full,
                StuckCause::AllLocked | StuckCause::NoWorker => continue,
            };
            troubled.entry(trouble).or_default().push(Troubled { group, channel, missing, stuck });
        }
    }
    troubled.into_iter().map(|(trouble, all)| describe(survey, trouble, &all)).collect()
}

fn describe(survey: &Survey<'_>, trouble: Trouble, all: &[Troubled<'_>]) -> Finding {
    let letters_wait = "No record is lost yet. If retention removes a dead record first, its dead letter has no copy of \
                        it. Dead records count towards the limit of their queue.";
    let records_wait = "No record is lost yet. Retention may remove records before a worker gets them.";
    let (what, risk, next) = match trouble {
        Trouble::NoTarget => ("the dead-letter channel is missing for", letters_wait, create_targets(all)),
        Trouble::Letters => (
            "dead letters cannot be written for",
            letters_wait,
            person(
                "Remove the cause that the evidence names, or choose another dead-letter channel with `tidelog group \
                 configure`. The queues then write their letters by themselves.",
            ),
        ),
        Trouble::Unreadable => (
            "records cannot be read for",
            "Workers do not get these records. The other findings say whether they are lost.",
            person(
                "Take the steps of the findings about damaged ranges and the archive. If there is none, run `tidelog \
                 cluster compare --deep`, which reads all records.",
            ),
        ),
        Trouble::Full => (
            "the limit of unfinished records stops new deliveries of",
            records_wait,
            person(
                "Run `tidelog group describe NAME` to see whether the records are locked, waiting or dead. Then correct \
                 the workers that fail, or the record that holds its key back.",
            ),
        ),
    };
    let level = if trouble == Trouble::Unreadable { Level::Degraded } else { NOTICE };
    let logs = all.iter().flat_map(|one| {
        one.stuck.partitions.iter().map(|&partition| LogId { generation: one.channel.generation, partition })
    });
    let logs: Vec<LogId> = logs.collect();
    let summary = format!("{what} {}", counted(wide(logs.len()), "work queue"));
    let evidence = |Troubled { group, channel, stuck, .. }: &Troubled<'_>| {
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
fn create_targets(all: &[Troubled<'_>]) -> NextStep {
    let names: BTreeSet<&str> = all.iter().filter_map(|one| one.missing).collect();
    let names: Vec<&str> = names.into_iter().take(LISTED_MAX).collect();
    let dashes = if names.iter().any(|name| name.starts_with('-')) { "-- " } else { "" };
    run(
        format!("tidelog channel create {dashes}{}", names.join(" ")),
        "Creates each dead-letter channel with the default settings. The queues then write their letters by themselves.",
    )
}
