//! `group retry`: puts the records of a share group's dead letters back into their queues. It copies no record.
//!
//! 1. The command notes the end of each partition of the dead-letter channel. So it does not retry a record that dies
//!    again meanwhile.
//! 2. It reads from its cursor to that end. Neighbouring letters for one log become one request.
//! 3. After each request it moves the cursor. So a second run repeats no letter, unless the first one was interrupted
//!    between the two steps.
//!
//! Anybody who may write to the channel can forge a letter. So a letter can only name an existing offset in a channel of
//! this group. The command passes a letter whose record can never come back, and reports it. It stops before a letter
//! whose channel is missing or has another id, because only the operator knows whether the offsets still hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidelog_client::{
    ChannelInfo, Client, ClientError, ConsumerOptions, DEAD_LETTER_CHANNEL, Record, ShareGroupInfo, Start,
};
use tidelog_wire::ids::{LogId, Offset, Partition};
use tidelog_wire::murmur2::murmur2;
use tidelog_wire::protocol::{ErrorCode, ErrorReply, OffsetSpec};

use super::queues;
use crate::error::{CliError, Result};
use crate::output::{Answer, Failure, Output, printable};
use crate::values::channel_name;

/// Most letters in one request. A crowded queue still has space for so many records.
const LETTERS_MAX: usize = 256;
/// Most skipped letters that the result names.
const NAMED_MAX: usize = 100;
/// Most bytes of a group's name beside its hash, in the name of its cursor.
const NAME_BYTES_MAX: usize = 200;
/// Most polls in a row without progress.
const STALLS_MAX: u32 = 20;

#[derive(Debug, Args)]
pub(crate) struct Retry {
    /// Name of the share group.
    name: String,
    /// Also retries letters whose channel has another id now. Use it only after a restore, which keeps the offsets. In a
    /// channel that was created again, they would name other records.
    #[arg(long)]
    restored: bool,
    /// Skips letters whose channel is missing or was created again, instead of stopping before the first one.
    #[arg(long)]
    skip_missing: bool,
}

#[derive(Debug, Default, Serialize)]
struct Report {
    group: String,
    /// The dead-letter channel.
    channel: String,
    retried: u64,
    skipped: u64,
    /// The first of the skipped letters.
    letters: Vec<Skipped>,
    #[serde(flatten)]
    failure: Option<Failure>,
}

/// A place in the dead-letter channel, and why its record is not back.
#[derive(Debug, Serialize)]
struct Skipped {
    partition: Partition,
    offset: Offset,
    reason: String,
}

/// The record that a letter names.
#[derive(Debug, PartialEq, Eq)]
struct Letter<'a> {
    channel: &'a str,
    id: Option<&'a str>,
    partition: u32,
    offset: Offset,
}

/// What a record of the dead-letter channel means for this group.
enum Meaning {
    /// It is no letter of the group.
    Foreign,
    Retry(Arc<ChannelInfo>, LogId, Offset),
    Invalid(String),
    /// Its channel is missing, or has another id.
    Missing(String),
}

/// Letters for one log: the offset of each letter, and that of its record.
struct Bundle {
    channel: Arc<ChannelInfo>,
    log: LogId,
    offsets: Vec<(Offset, Offset)>,
}

struct Run<'a> {
    client: &'a Client,
    flags: &'a Retry,
    cursor: String,
    /// The existing channels of the group.
    channels: BTreeMap<String, Arc<ChannelInfo>>,
    /// The ends of their logs, as far as letters have needed them.
    ends: BTreeMap<LogId, Offset>,
    report: Report,
}

pub(super) async fn retry(client: &Client, flags: Retry, output: &Output) -> Result<()> {
    let name = flags.name.clone();
    let Some(ShareGroupInfo { channels, settings, .. }) = queues::find(client, &name).await? else {
        return Err(CliError::NoShareGroup { name });
    };
    if settings.is_empty() {
        return Err(CliError::GroupSettingsHidden { name });
    }
    let target =
        settings.into_iter().find(|found| found.name == DEAD_LETTER_CHANNEL && !found.value.is_empty());
    let Some(target) = target.map(|found| found.value) else { return Err(CliError::NoDeadLetters { name }) };
    let mut ends = Vec::new();
    for partition in &client.active_channel(&target).await?.partitions {
        ends.push((partition.log, client.offset_at(&target, partition.log, OffsetSpec::Stable).await?));
    }
    let mut existing = BTreeMap::new();
    for channel in channels {
        match client.channel(&channel).await {
            Err(ClientError::UnknownChannel { .. }) => {}
            found => drop(existing.insert(channel, found?)),
        }
    }
    let (cursor, report) = (cursor_name(&name), Report { group: name, channel: target, ..Report::default() });
    let mut run = Run { client, flags: &flags, cursor, channels: existing, ends: BTreeMap::new(), report };
    let mut result = Ok(());
    for (log, end) in ends {
        result = result.and(Box::pin(run.partition(log, end)).await);
    }
    let mut report = run.report;
    let result = result.and(match report.skipped {
        0 => Ok(()),
        letters => Err(CliError::LettersSkipped { letters, channel: report.channel.clone() }),
    });
    report.failure = result.as_ref().err().map(|error| Failure::new(error, error.outcome()));
    output.print(&report);
    result
}

impl Run<'_> {
    /// Retries the new letters of one partition, up to `end`.
    async fn partition(&mut self, log: LogId, end: Offset) -> Result<()> {
        let (client, channel) = (self.client, self.report.channel.clone());
        let first = client.offset_at(&channel, log, OffsetSpec::Earliest).await?;
        let stored = match client.stored_cursor(&channel, log, &self.cursor).await? {
            Some(stored) => stored,
            None if first > Offset::ZERO && self.has_lost_letters(log).await? => Offset::ZERO,
            None => first,
        };
        if stored >= end {
            return Ok(());
        }
        // If the cursor cannot be stored, each run would retry the same letters.
        self.advance(None, log, stored.max(first)).await?;
        if stored < first {
            self.skip(log, stored, format!("the letters from here up to offset {first} were removed"));
        }
        let start = Start::Offset(stored.max(first));
        let mut consumer = client.consumer_of_log(&channel, log, start, ConsumerOptions::default()).await?;
        let (mut bundle, mut stalls) = (None::<Bundle>, 0);
        while consumer.position() < end {
            let offset = consumer.position();
            for record in consumer.poll().await?.records.iter().filter(|record| record.offset < end) {
                match self.meaning(record).await? {
                    Meaning::Foreign => {}
                    Meaning::Retry(channel, source, offset) => {
                        let is_full =
                            |open: &mut Bundle| open.log != source || open.offsets.len() == LETTERS_MAX;
                        if let Some(full) = bundle.take_if(is_full) {
                            self.advance(Some(full), log, record.offset).await?;
                        }
                        let open = bundle.get_or_insert_with(|| Bundle {
                            channel,
                            log: source,
                            offsets: Vec::new(),
                        });
                        open.offsets.push((record.offset, offset));
                    }
                    Meaning::Missing(why) if !self.flags.skip_missing => {
                        self.advance(bundle, log, record.offset).await?;
                        let (partition, offset, why) = (log.partition.get(), record.offset, printable(&why));
                        return Err(CliError::LetterWithoutChannel { channel, partition, offset, why });
                    }
                    Meaning::Missing(why) | Meaning::Invalid(why) => self.skip(log, record.offset, why),
                }
            }
            stalls = if consumer.position() == offset { stalls + 1 } else { 0 };
            if stalls == STALLS_MAX {
                return Err(CliError::Stalled { log, offset, end });
            }
        }
        self.advance(bundle, log, end).await
    }

    /// Whether `log` may have had records below its start. A channel that was created again begins above 0 without any. Only
    /// then does a node serve a read from 0.
    async fn has_lost_letters(&self, log: LogId) -> Result<bool> {
        let options = ConsumerOptions { max_wait: Duration::ZERO, ..ConsumerOptions::default() };
        let (channel, start) = (&self.report.channel, Start::Offset(Offset::ZERO));
        let is_removed = |reply: &ErrorReply| matches!(reply.code, ErrorCode::OffsetOutOfRange { .. });
        match self.client.consumer_of_log(channel, log, start, options).await?.poll().await {
            Ok(_) => Ok(false),
            Err(error) if error.reply().is_some_and(is_removed) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Retries the records of `bundle`, then moves the cursor of `log` to `next`.
    async fn advance(&mut self, bundle: Option<Bundle>, log: LogId, next: Offset) -> Result<()> {
        if let Some(Bundle { channel, log: source, offsets }) = bundle {
            let records: Vec<Offset> = offsets.iter().map(|(_, record)| *record).collect();
            let gone = self.client.retry_records(&self.report.group, &channel.name, source, &records).await?;
            for (letter, record) in offsets {
                if gone.contains(&record) {
                    let (channel, partition) = (&channel.name, source.partition);
                    let why =
                        format!("channel {channel}, partition {partition} no longer has offset {record}");
                    self.skip(log, letter, why);
                } else {
                    self.report.retried += 1;
                }
            }
        }
        Ok(self.client.set_cursor(&self.report.channel, log, &self.cursor, next).await?)
    }

    async fn meaning(&mut self, record: &Record) -> Result<Meaning> {
        if header(record, "group") != Some(&self.report.group) {
            return Ok(Meaning::Foreign);
        }
        let Some(Letter { channel: name, id, partition, offset }) = Letter::of(record) else {
            return Ok(Meaning::Invalid("its headers name no record".to_owned()));
        };
        let Some(channel) = self.channels.get(name) else {
            return Ok(Meaning::Missing(format!(
                "channel {name} does not exist, is hidden from this client, or has no queue of the group"
            )));
        };
        if !self.flags.restored && id != Some(&channel.uuid.to_string()) {
            return Ok(Meaning::Missing(format!(
                "channel {name} was created again or restored since, or the letter has no channel id"
            )));
        }
        let Some(log) =
            channel.partitions.iter().map(|one| one.log).find(|log| log.partition.get() == partition)
        else {
            return Ok(Meaning::Invalid(format!("channel {name} has no partition {partition}")));
        };
        let end = match self.ends.get(&log) {
            Some(end) => *end,
            None => self.client.offset_at(name, log, OffsetSpec::Latest).await?,
        };
        self.ends.insert(log, end);
        if offset >= end {
            return Ok(Meaning::Invalid(format!(
                "channel {name}, partition {partition} ends before offset {offset}"
            )));
        }
        Ok(Meaning::Retry(channel.clone(), log, offset))
    }

    fn skip(&mut self, log: LogId, offset: Offset, reason: String) {
        self.report.skipped += 1;
        if self.report.letters.len() < NAMED_MAX {
            self.report.letters.push(Skipped { partition: log.partition, offset, reason });
        }
    }
}

impl<'a> Letter<'a> {
    fn of(record: &'a Record) -> Option<Self> {
        Some(Self {
            channel: header(record, "topic").filter(|name| channel_name(name).is_ok())?,
            id: header(record, "topic.id"),
            partition: header(record, "partition")?.parse().ok()?,
            offset: Offset(header(record, "offset")?.parse().ok()?),
        })
    }
}

/// The text of a letter's header. The last one counts, because the headers of the copied record come first.
fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    let is_named = |key: &[u8]| key.strip_prefix(b"__dlq.errors.") == Some(name.as_bytes());
    std::str::from_utf8(record.headers.iter().rfind(|header| is_named(&header.key))?.value.as_deref()?).ok()
}

/// The name of a group's cursor in the dead-letter channel. Cursors have the rules of channel names, and groups do not.
fn cursor_name(group: &str) -> String {
    channel_name(&format!("retry.{group}")).unwrap_or_else(|_| {
        let letters: String =
            group.chars().filter(char::is_ascii_alphanumeric).take(NAME_BYTES_MAX).collect();
        format!("retry-{letters}-{:08x}", murmur2(group.as_bytes()))
    })
}

impl Answer for Report {
    fn text(&self) -> String {
        let Self { group, channel, retried, skipped, letters, .. } = self;
        let line = |Skipped { partition, offset, reason }: &Skipped| {
            format!("skipped {channel}, partition {partition}, offset {offset}: {reason}")
        };
        let last = format!("share group {group}: retried {retried} dead letters, skipped {skipped}");
        letters.iter().map(line).chain([last]).map(|line| printable(&line)).collect::<Vec<_>>().join("\n")
    }
}
