//! `group dead-letters`, `group retry` and `group discard`.
//!
//! It is safe to interrupt these commands, or to run two at once. A queue that fails does not stop the others.
//!
//! Not here: the requests for one queue (`tidelog_operations::dead_letters`).

use clap::{ArgGroup, Args};
use serde::Serialize;
use tidelog_client::{Client, DeadLetterAction, DeadLetterInfo, Outcome, QueueInfo, SettleResult};
use tidelog_messages::protocol::as_cause;
use tidelog_operations::concurrently::each;
use tidelog_operations::dead_letters::DeadLetters;
use tidelog_operations::{AdminClient, OperationError};
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;

use super::{ASKED_AT_ONCE, channel_names, queues};
use crate::commands::health::text::field;
use crate::confirm::{self, Consent};
use crate::error::{CliError, Result};
use crate::online;
use crate::output::{Answer, Failure, Output, printable};
use crate::times::to_the_second;
use crate::values::channel_name;

/// Most gone records that the result names.
const NAMED_MAX: usize = 100;

/// Some dead letters of one group.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Name of the share group.
    name: String,
    /// Only the dead letters of this channel.
    #[arg(long, value_name = "CHANNEL", value_parser = channel_name)]
    channel: Option<String>,
    /// Only the dead letters of this partition.
    #[arg(long, value_name = "P", requires = "channel")]
    partition: Option<u32>,
    /// Only the record with this offset.
    #[arg(long, value_name = "N", requires = "partition")]
    offset: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    selection: Selection,
    /// Shows at most this many dead letters.
    #[arg(long, value_name = "N", default_value_t = 100)]
    max: usize,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").required(true).args(["all", "offset"])))]
pub(crate) struct Discard {
    #[command(flatten)]
    selection: Selection,
    /// Discards all dead letters of the group, the channel or the partition.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

/// One queue of a selection.
#[derive(Clone, Debug)]
struct Queue {
    group: String,
    channel: String,
    log: LogId,
    /// The number of its dead letters, also of the unwritten ones. `None` if its leader has not answered.
    letters: Option<u64>,
}

/// Where a record is.
#[derive(Debug, Serialize)]
struct RecordAddress {
    channel: String,
    partition: Partition,
    offset: Offset,
}

/// A queue that the command could not finish.
#[derive(Debug, Serialize)]
struct UnfinishedQueue {
    channel: String,
    partition: Partition,
    reason: String,
}

#[derive(Debug, Serialize)]
struct Letter {
    #[serde(flatten)]
    record: RecordAddress,
    deliveries: u32,
    reason: String,
    message: Option<String>,
    exit_code: Option<i32>,
    output: Option<String>,
    written_at: Option<TimestampMs>,
    /// Its place in the dead-letter channel.
    letter: Option<RecordAddress>,
}

#[derive(Debug, Serialize)]
struct LetterList {
    group: String,
    /// The dead letters in all selected queues whose leaders have answered.
    total: u64,
    dead_letters: Vec<Letter>,
    unfinished: Vec<UnfinishedQueue>,
}

#[derive(Debug, Default, Serialize)]
struct Report {
    group: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    retried: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discarded: Option<u64>,
    gone: u64,
    /// The first of the gone records.
    gone_records: Vec<RecordAddress>,
    unfinished: Vec<UnfinishedQueue>,
    #[serde(flatten)]
    failure: Option<Failure>,
}

impl Selection {
    /// The selected queues that may have dead letters, by channel and partition.
    async fn queues(&self, client: &Client) -> Result<Vec<Queue>> {
        let Some(group) = client.admin().share_group(&self.name).await? else {
            return Err(CliError::NoShareGroup { name: self.name.clone() });
        };
        let names = channel_names(client).await?;
        let counted = |queue: &QueueInfo| (queue.log, Some(queue.dead.saturating_add(queue.dead_letters)));
        let all = group.queues.iter().map(counted).chain(group.unknown.iter().map(|log| (*log, None)));
        let named = |(log, letters): (LogId, _)| {
            Some(Queue {
                group: self.name.clone(),
                channel: names.get(&log.generation)?.clone(),
                log,
                letters,
            })
        };

        let mut all: Vec<Queue> = all.filter_map(named).collect();
        if let Some(channel) = &self.channel {
            all.retain(|queue| {
                queue.channel == *channel && self.partition.is_none_or(|one| one == queue.log.partition.get())
            });
            if all.is_empty() {
                let partition = self.partition.map(|one| format!(", partition {one}")).unwrap_or_default();
                let place = format!("channel `{channel}`{partition}");
                return Err(CliError::NoQueue { name: self.name.clone(), place });
            }
        }

        all.retain(|queue| queue.letters != Some(0));
        all.sort_unstable_by(|one, other| (&one.channel, one.log).cmp(&(&other.channel, other.log)));
        Ok(all)
    }

    /// Fails if the selection names one record, and the command has `found` none.
    fn check_found(&self, found: u64) -> Result<()> {
        match self.offset.filter(|_| found == 0) {
            Some(offset) => Err(CliError::NoDeadLetter { name: self.name.clone(), offset: Offset(offset) }),
            None => Ok(()),
        }
    }
}

impl Queue {
    fn place(&self, offset: Offset) -> RecordAddress {
        RecordAddress { channel: self.channel.clone(), partition: self.log.partition, offset }
    }

    fn unfinished(&self, reason: String) -> UnfinishedQueue {
        UnfinishedQueue { channel: self.channel.clone(), partition: self.log.partition, reason }
    }

    fn dead_letters<'a>(&'a self, client: &'a AdminClient) -> DeadLetters<'a> {
        DeadLetters { client, group: &self.group, channel: &self.channel, log: self.log }
    }

    /// Its first `max` dead letters with their reports, or `only` one.
    async fn read(
        &self,
        client: &AdminClient,
        only: Option<Offset>,
        max: usize,
    ) -> Result<Vec<DeadLetterInfo>> {
        let letters = self.dead_letters(client);
        Ok(match only {
            Some(offset) if max > 0 => Vec::from_iter(letters.find(offset, true).await?),
            _ => letters.list(Offset::ZERO, max, true).await?,
        })
    }

    /// Retries or discards all its dead letters, or `only` one. `settled` has the progress, also after an error.
    async fn settle(
        &self,
        client: &AdminClient,
        only: Option<Offset>,
        action: DeadLetterAction,
        settled: &mut SettleResult,
    ) -> Result<(), OperationError> {
        let letters = self.dead_letters(client);
        let Some(offset) = only else { return letters.settle_all(action, settled).await };
        if letters.find(offset, false).await?.is_some() {
            letters.settle(&[offset], action, settled).await?;
        }
        Ok(())
    }
}

/// The queues whose leaders have answered, and the others.
fn by_answer(all: Vec<Queue>) -> (Vec<Queue>, Vec<UnfinishedQueue>) {
    let (known, unknown): (Vec<_>, Vec<_>) = all.into_iter().partition(|queue| queue.letters.is_some());
    (known, unknown.iter().map(|queue| queue.unfinished(queues::NO_ANSWER.to_owned())).collect())
}

/// Fails if a queue is unfinished.
fn check_finished(unfinished: &[UnfinishedQueue], outcome: Outcome) -> Result<()> {
    let Some(first) = unfinished.first() else { return Ok(()) };
    Err(CliError::QueuesUnfinished { queues: unfinished.len(), first: first.text(), outcome })
}

pub(super) async fn list(client: &Client, List { selection, max }: List, output: &Output) -> Result<()> {
    let (known, unfinished) = by_answer(selection.queues(client).await?);
    let names = channel_names(client).await?;
    let only = selection.offset.map(Offset);
    let mut letters = Vec::new();
    let admin = online::admin(client);

    for queue in &known {
        for info in queue.read(&admin, only, max.saturating_sub(letters.len())).await? {
            let DeadLetterInfo { offset, deliveries, reason, letter, written_at, report } = info;
            let report = report.unwrap_or_default();
            let text = |text: String| (!text.is_empty()).then_some(text);
            letters.push(Letter {
                record: queue.place(offset),
                deliveries,
                reason,
                message: text(report.message),
                exit_code: report.exit_code,
                output: text(report.output),
                written_at,
                letter: letter.and_then(|(log, offset)| {
                    Some(RecordAddress {
                        channel: names.get(&log.generation)?.clone(),
                        partition: log.partition,
                        offset,
                    })
                }),
            });
        }
    }

    let result = check_finished(&unfinished, Outcome::NotCommitted);
    let shown = wide(letters.len());
    if result.is_ok() && max > 0 {
        selection.check_found(shown)?;
    }

    let total = known.iter().filter_map(|queue| queue.letters).fold(0, u64::saturating_add).max(shown);
    output.print(&LetterList { group: selection.name, total, dead_letters: letters, unfinished });
    result
}

pub(super) async fn retry(client: &Client, selection: Selection, output: &Output) -> Result<()> {
    let queues = selection.queues(client).await?;
    settle(client, selection, queues, DeadLetterAction::Retry, output).await
}

pub(super) async fn discard(client: &Client, discard: Discard, output: &Output) -> Result<()> {
    let Discard { selection, consent, .. } = discard;
    let queues = selection.queues(client).await?;
    if let Some(first) = queues.first().filter(|_| consent.is_needed()) {
        let letters = queues.iter().try_fold(0_u64, |sum, queue| Some(sum.saturating_add(queue.letters?)));
        let size = match selection.offset {
            Some(offset) => Some(format!("the dead letter of {}", first.place(Offset(offset)).text())),
            None => letters.map(|letters| format!("{letters} dead letters in {} queues", queues.len())),
        };
        let action = format!("Discard dead letters of share group {}", selection.name);
        confirm::ask(client, action, vec![("deletes", size)]).await?;
    }
    settle(client, selection, queues, DeadLetterAction::Discard, output).await
}

async fn settle(
    client: &Client,
    selection: Selection,
    queues: Vec<Queue>,
    action: DeadLetterAction,
    output: &Output,
) -> Result<()> {
    let (known, unfinished) = by_answer(queues);
    let only = selection.offset.map(Offset);
    let admin = &online::admin(client);
    let settle = |queue: Queue| async move {
        let mut settled = SettleResult::default();
        let error = queue.settle(admin, only, action, &mut settled).await.err();
        Ok::<_, CliError>((queue, settled, error))
    };
    let mut report = Report { group: selection.name.clone(), unfinished, ..Report::default() };
    let mut done = 0;
    let mut outcome = Outcome::NotCommitted;

    for (queue, settled, error) in each(known, ASKED_AT_ONCE, settle).await? {
        done += wide(settled.done.len());
        report.gone += wide(settled.gone.len());
        report.gone_records.extend(settled.gone.into_iter().map(|offset| queue.place(offset)));
        report.gone_records.truncate(NAMED_MAX);
        if let Some(error) = error {
            outcome = if error.outcome() == Outcome::NotCommitted { outcome } else { Outcome::Unknown };
            report.unfinished.push(queue.unfinished(as_cause(&error.to_string())));
        }
    }

    if done > 0 || report.gone > 0 {
        outcome = Outcome::Unknown;
    }

    let result = check_finished(&report.unfinished, outcome).and(match report.gone {
        0 => selection.check_found(done),
        records => Err(CliError::RecordsGone { records }),
    });
    match action {
        DeadLetterAction::Retry => report.retried = Some(done),
        DeadLetterAction::Discard => report.discarded = Some(done),
    }

    report.failure = result.as_ref().err().map(|error| Failure::new(error, error.outcome()));
    output.print(&report);
    result
}

impl RecordAddress {
    fn text(&self) -> String {
        printable(&format!("channel {}, partition {}, offset {}", self.channel, self.partition, self.offset))
    }
}

impl UnfinishedQueue {
    fn text(&self) -> String {
        printable(&format!("channel {}, partition {}: {}", self.channel, self.partition, self.reason))
    }
}

impl Letter {
    fn text(&self) -> String {
        let Self { record, deliveries, reason, message, exit_code, output, written_at, letter } = self;
        let mut lines = vec![record.text(), field("reason", &format!("{reason} (delivery {deliveries})"))];
        lines.extend(message.iter().map(|message| field("message", message)));
        lines.extend(exit_code.map(|code| field("exit", &code.to_string())));
        lines.extend(output.iter().flat_map(|output| output.lines()).map(|line| field("output", line)));
        lines.extend(written_at.map(|time| field("written", &to_the_second(time))));
        lines.extend(letter.iter().map(|letter| field("letter", &letter.text())));
        lines.join("\n")
    }
}

impl Answer for LetterList {
    fn text(&self) -> String {
        let Self { group, total, dead_letters, unfinished } = self;
        let least = if unfinished.is_empty() { "" } else { "at least " };
        let last = printable(&format!(
            "share group {group}: shown {} of {least}{total} dead letters",
            dead_letters.len()
        ));
        let letters = dead_letters.iter().map(|letter| letter.text() + "\n");
        letters
            .chain(unfinished.iter().map(UnfinishedQueue::text))
            .chain([last])
            .collect::<Vec<_>>()
            .join("\n")
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        let Self { group, retried, discarded, gone, gone_records, unfinished, .. } = self;
        let done = match retried {
            Some(count) => format!("retried {count} dead letters, {gone} are gone"),
            None => format!("discarded {} dead letters", discarded.unwrap_or(0)),
        };
        let lines = gone_records.iter().map(|place| format!("gone: {}", place.text()));
        let last = printable(&format!("share group {group}: {done}"));
        lines.chain(unfinished.iter().map(UnfinishedQueue::text)).chain([last]).collect::<Vec<_>>().join("\n")
    }
}
