//! Reports the work queues whose workers are missing or hang, their dead letters, and the unfinished records
//! that were removed.
//!
//! The nodes judge each queue. The verdict has only the causes within the cluster, because it decides whether a node
//! may be restarted. The doctor adds the causes in applications.

use std::path::Path;
use std::time::Duration;

use tidelog_client::Client;
use tidelog_messages::protocol::{Level, QueueUsage, StuckCause, SubscriptionUsage};

use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::times::rough_duration;

/// Longest wait for the queues.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Most subscriptions with a note of their own.
const NOTES_MAX: usize = 10;

/// Each cause, its summary, and the task for a person.
const STALLS: [(StuckCause, &str, &str); 2] = [
    (
        StuckCause::AllLocked,
        "workers hold all locks, and finish no record",
        "Restart the workers that hang. If their jobs take so long, raise `share.partition.max.record.locks`.",
    ),
    (
        StuckCause::NoWorker,
        "no worker takes the records",
        "Start the workers. If nobody needs the group, `tidelog group delete` removes it with its queues.",
    ),
];

/// The queues of the cluster, or why they are unknown.
pub(super) async fn ask(client: &Client) -> Result<QueueUsage, String> {
    match tokio::time::timeout(ANSWER_MAX, Box::pin(client.admin().queue_usage())).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {} s", ANSWER_MAX.as_secs())),
    }
}

pub(super) fn check(usage: Result<QueueUsage, String>, profile: Option<&Path>, report: &mut Report) {
    let QueueUsage { subscriptions, complete } = match usage {
        Ok(usage) => usage,
        Err(why) => return report.skip(format!("work queues: {why}")),
    };
    let is_known =
        |one: &SubscriptionUsage| one.totals.as_ref().is_some_and(|all| all.stalled_seconds.is_some());

    match subscriptions.iter().find(|one| !is_known(one)) {
        Some(one) => report.skip(format!(
            "some work queues, such as those of {}: a leader has not answered, or has not read the age of a record",
            named(one)
        )),
        None if complete => report.checked.push("the work queues that this client may see"),
        None => report.skip("some work queues, because they are too many"),
    }

    for (cause, what, task) in STALLS {
        stalled(&subscriptions, cause, what, task, profile).into_iter().for_each(|found| report.add(found));
    }

    let dead = subscriptions.iter().filter_map(|one| {
        let letters = one.totals.as_ref().map(|all| all.dead_letters).filter(|letters| *letters > 0)?;
        Some(format!(
            "{} has {letters} dead letters; this lists them: {}",
            named(one),
            command("dead-letters", one, profile)
        ))
    });

    report.notes.extend(first_notes(dead, "have dead letters"));
    let removed = subscriptions.iter().filter_map(|one| {
        let records = one.totals.as_ref().map(|all| all.removed).filter(|removed| *removed > 0)?;
        Some(format!(
            "retention, a trim or compaction has removed unfinished records of {}: {records} since its start or its last \
             reset; see `retention.finished` in docs/operations/retention.md",
            named(one)
        ))
    });
    report.notes.extend(first_notes(removed, "have lost unfinished records"));
}

/// The first notes, and one that counts the other subscriptions.
fn first_notes(mut all: impl Iterator<Item = String>, others: &str) -> Vec<String> {
    let mut notes: Vec<String> = all.by_ref().take(NOTES_MAX).collect();
    let more = all.count();
    notes.extend((more > 0).then(|| format!("{more} more subscriptions {others}")));
    notes
}

/// A subcommand of `tidelog group` for the group of a subscription.
fn command(name: &str, one: &SubscriptionUsage, profile: Option<&Path>) -> String {
    let dashes = if one.group.starts_with('-') { "-- " } else { "" };
    format!("{} {name} {dashes}{}", shell::with_profile("tidelog group", profile), shell::quoted(&one.group))
}

fn named(one: &SubscriptionUsage) -> String {
    format!("share group `{}` in channel `{}`", one.group, one.channel)
}

/// The finding about all subscriptions with this cause, if there is one.
fn stalled(
    all: &[SubscriptionUsage],
    cause: StuckCause,
    what: &str,
    task: &str,
    profile: Option<&Path>,
) -> Option<Diagnosis> {
    let all: Vec<_> = all
        .iter()
        .filter_map(|one| Some((one, one.stuck.iter().find(|stuck| stuck.cause == cause)?)))
        .collect();
    let (first, _) = all.first()?;
    let more = if all.len() > 1 { format!(", and {} more", all.len() - 1) } else { String::new() };
    let next =
        shell::person(format!("{task} This shows each queue: {}", command("describe", first, profile)));
    let evidence = all.iter().map(|(one, stuck)| {
        let sums = one.totals.as_ref().and_then(|all| {
            let time = rough_duration(all.stalled_seconds?);
            let others = all.waiting.saturating_add(all.delayed);
            Some(format!(
                " for up to {time}; {} ready, {} locked, {others} waiting or delayed",
                all.ready, all.locked
            ))
        });
        format!(
            "{}: no delivery in {} of its partitions{}",
            named(one),
            stuck.partitions.len(),
            sums.unwrap_or_default()
        )
    });

    let summary = format!("{} is stuck{more}: {what}", named(first));
    Some(Diagnosis::new(Kind::QueueStalled, Level::Degraded, summary, next).because(evidence).risking(
        "This has lost no record yet. Retention may remove records before a worker gets them. With `retention.finished`, \
         they fill the disks instead.",
    ))
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{QueueTotals, StuckQueues};
    use tidelog_wire::ids::Partition;

    use super::*;
    use crate::output::Answer as _;

    fn examined(totals: Option<QueueTotals>, causes: &[StuckCause]) -> Report {
        let stuck = |&cause| StuckQueues { cause, partitions: vec![Partition(0)], reason: String::new() };
        let group = "-a $(b)".to_owned();
        let channel = "jobs".to_owned();
        let subscriptions =
            vec![SubscriptionUsage { group, channel, totals, stuck: causes.iter().map(stuck).collect() }];
        let mut report = Report::of(String::new());
        check(Ok(QueueUsage { subscriptions, complete: true }), Some(Path::new("/p")), &mut report);
        report
    }

    #[test]
    fn a_queue_without_workers_is_a_finding_with_a_command_that_is_safe_in_a_shell() {
        let totals = QueueTotals { ready: 7, stalled_seconds: Some(600), ..QueueTotals::default() };
        let report = examined(Some(totals), &[StuckCause::DeadLetters, StuckCause::NoWorker]);
        assert_eq!((report.level, report.diagnoses().count()), (Some(Level::Degraded), 1));
        let text = report.text();
        assert!(
            text.contains("7 ready") && text.contains("--profile /p group describe -- '-a $(b)'"),
            "{text}"
        );
    }

    #[test]
    fn dead_letters_are_a_note_with_the_command_that_lists_them() {
        let report = examined(Some(QueueTotals { dead_letters: 4, ..Default::default() }), &[]);
        let [note] = &report.notes[..] else { panic!("{:?}", report.notes) };
        assert!(
            note.contains("4 dead letters") && note.ends_with("group dead-letters -- '-a $(b)'"),
            "{note}"
        );
        assert_eq!(report.level, Some(Level::Healthy));
    }

    #[test]
    fn removed_records_are_a_note_and_an_unknown_queue_is_not_called_checked() {
        let report =
            examined(Some(QueueTotals { removed: 3, stalled_seconds: Some(0), ..Default::default() }), &[]);
        assert_eq!((report.level, report.notes.len(), report.checked.len()), (Some(Level::Healthy), 1, 1));
        for unknown in [None, Some(QueueTotals::default())] {
            let report = examined(unknown, &[]);
            assert_eq!((report.checked.len(), report.not_checked.len()), (0, 1));
        }
    }
}
