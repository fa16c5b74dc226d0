//! `channel delete`, `channel trim` and `channel purge`.
//!
//! Each command chooses the generation before it asks, and its requests name that generation. So it never deletes records
//! of a channel that was created again meanwhile.
//!
//! A purge has three steps:
//! 1. It finds the end of every partition. If one does not answer, it changes nothing.
//! 2. It trims each partition to that end, but not beyond the start of an open transaction. A trim would allow that, and
//!    the producer would then commit records that no consumer can ever get.
//! 3. It succeeds only if each log start that a leader has returned is at that end.

use std::ops::Range;

use clap::Args;
use indicatif::HumanBytes;
use serde::Serialize;
use serde_json::json;
use tidelog_client::{ChannelInfo, Client, ClientError};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_operations::concurrently::each;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

use crate::confirm::{self, Consent, fact};
use crate::error::{CliError, Result};
use crate::output::{Answer, Failure, Output};
use crate::progress;
use crate::values::channel_name;

/// Number of partitions whose leaders are asked at the same time.
const ASKED_AT_ONCE: usize = 64;

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Name of the channel.
    #[arg(value_parser = channel_name)]
    name: String,
    /// Deletes nothing unless the channel still has this generation. A channel that is created
    /// again under the same name gets a new generation.
    #[arg(long, value_name = "G")]
    generation: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

impl Target {
    fn check(&self, found: Generation) -> Result<()> {
        if let Some(expected) = self.generation.map(Generation).filter(|expected| *expected != found) {
            return Err(ClientError::ChannelChanged { channel: self.name.clone(), expected, found }.into());
        }
        Ok(())
    }

    /// Asks whether to delete so many `offsets`. Some offsets have no record, for example after compaction.
    async fn ask(
        &self,
        client: &Client,
        action: &str,
        generation: Generation,
        offsets: Option<u64>,
    ) -> Result<()> {
        let name = &self.name;
        let (usage, readers) =
            tokio::join!(fact(client.admin().channel_usage()), fact(client.admin().channel_readers(name)));
        let bytes =
            usage.into_iter().flatten().find(|usage| usage.name == *name).and_then(|usage| usage.bytes);
        let facts = vec![
            ("channel", Some(format!("{name}, generation {generation}"))),
            (
                "size",
                bytes.map(|bytes| format!("{}, without other replicas and the archive", HumanBytes(bytes))),
            ),
            ("deletes", offsets.map(|offsets| format!("up to {offsets} records"))),
            ("readers", readers.map(|readers| readers.summary())),
        ];
        confirm::ask(client, format!("{action} channel {name}"), facts).await
    }
}

fn logs(channel: &ChannelInfo) -> Vec<LogId> {
    channel.partitions.iter().map(|partition| partition.log).collect()
}

const fn between(start: Offset, end: Offset) -> u64 {
    end.get().saturating_sub(start.get())
}

pub(super) async fn delete(client: &Client, target: &Target, output: &Output) -> Result<()> {
    let name = &target.name;
    let mut generation = target.generation.map(Generation);
    if target.consent.is_needed() {
        let channel = client.channel(name).await?;
        target.check(channel.generation)?;
        generation = Some(channel.generation);

        let count = |log| async move {
            let start = client.offset_at(name, log, OffsetSpec::Earliest).await?;
            client.offset_at(name, log, OffsetSpec::Latest).await.map(|end| between(start, end))
        };
        let counts = fact(each(logs(&channel), ASKED_AT_ONCE, count)).await;
        let offsets = counts.map(|counts| counts.into_iter().fold(0, u64::saturating_add));
        target.ask(client, "Delete", channel.generation, offsets).await?;
    }

    let generation = client.admin().delete_channel(name, generation).await?;
    let text = format!("deleted channel {name}: generation {generation}");
    output.show(&text, &json!({ "name": name, "generation": generation }));
    Ok(())
}

pub(super) async fn trim(
    client: &Client,
    target: &Target,
    partition: u32,
    to: Offset,
    output: &Output,
) -> Result<()> {
    let name = &target.name;
    let log = client.log(name, partition).await?;
    target.check(log.generation)?;
    if target.consent.is_needed() {
        let start = fact(client.offset_at(name, log, OffsetSpec::Earliest)).await;
        let action = format!("Delete the records before offset {to} in partition {partition} of");
        target.ask(client, &action, log.generation, start.map(|start| between(start, to))).await?;
    }

    let log_start = client.admin().trim(name, log, to).await?;
    let text = format!("channel {name}, partition {partition}: the log starts at offset {log_start} now");
    output.show(&text, &json!({ "name": name, "partition": partition, "log_start": log_start }));
    Ok(())
}

/// Returns the offsets of a log after every earlier request has taken effect or failed.
///
/// A trim to offset 0 changes nothing, but it goes through the group's raft log.
/// So when it returns, all earlier entries are applied.
pub(crate) async fn settled_offsets(
    client: &Client,
    channel: &str,
    log: LogId,
) -> Result<Range<Offset>, ClientError> {
    let start = client.admin().trim(channel, log, Offset::ZERO).await?;
    Ok(start..client.offset_at(channel, log, OffsetSpec::Latest).await?)
}

#[derive(Serialize)]
struct PurgeReport {
    name: String,
    generation: Generation,
    /// Offsets, of all partitions.
    deleted: u64,
    partitions: Vec<PurgedPartition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
    #[serde(flatten)]
    failure: Option<Failure>,
}

#[derive(Serialize)]
struct PurgedPartition {
    partition: Partition,
    log_start: Offset,
    /// Offsets from before the purge that the log still has.
    kept: u64,
}

impl Answer for PurgeReport {
    fn text(&self) -> String {
        let Self { name, generation, deleted, partitions, warning, .. } = self;
        let count = partitions.len();
        let mut lines = vec![format!(
            "channel {name}, generation {generation}: deleted {deleted} offsets in {count} partitions"
        )];
        for PurgedPartition { partition, log_start, kept } in partitions.iter().filter(|one| one.kept > 0) {
            lines.push(format!("partition {partition}: kept {kept} offsets from {log_start} on"));
        }

        lines.extend(warning.map(|warning| format!("warning: {warning}")));
        lines.join("\n")
    }
}

pub(super) async fn purge(client: &Client, target: &Target, output: &Output) -> Result<()> {
    let name = &target.name;
    let channel = client.active_channel(name).await?;
    let generation = channel.generation;
    target.check(generation)?;

    let find = |log: LogId| async move {
        let offsets = settled_offsets(client, name, log).await;
        offsets.map(|offsets| (log, offsets)).map_err(|cause| CliError::PurgeNotBegun {
            channel: name.clone(),
            partition: log.partition.get(),
            cause: cause.to_string(),
        })
    };

    let plan = progress::during("asking the partitions", each(logs(&channel), ASKED_AT_ONCE, find)).await?;
    let planned =
        plan.iter().map(|(_, offsets)| between(offsets.start, offsets.end)).fold(0, u64::saturating_add);
    if target.consent.is_needed() {
        target.ask(client, "Delete all records of", generation, Some(planned)).await?;
        // The trims would fail too, but could not tell that nothing was deleted.
        let found = client.channel(name).await?.generation;
        if found != generation {
            return Err(
                ClientError::ChannelChanged { channel: name.clone(), expected: generation, found }.into()
            );
        }
    }

    let trims = each(plan, ASKED_AT_ONCE, |(log, offsets)| purge_log(client, name, log, offsets));
    let partitions =
        progress::during("deleting records", trims).await.map_err(|cause| CliError::Incomplete {
            state: format!("some partitions of channel `{name}` may be purged, and others not"),
            cause: cause.to_string(),
        })?;
    let kept = partitions.iter().map(|one| one.kept).fold(0, u64::saturating_add);
    let error = (kept > 0).then(|| CliError::PurgeHeld { channel: name.clone(), kept });
    let failure = error.as_ref().map(|error| Failure::new(error, error.outcome()));
    let deleted = planned.saturating_sub(kept);
    let warning = backup_warning(client).await;
    output.print(&PurgeReport { name: name.clone(), generation, deleted, partitions, warning, failure });
    error.map_or(Ok(()), Err)
}

async fn purge_log(
    client: &Client,
    channel: &str,
    log: LogId,
    Range { end, .. }: Range<Offset>,
) -> Result<PurgedPartition, ClientError> {
    let to = client.offset_at(channel, log, OffsetSpec::Stable).await?.min(end);
    let log_start = client.admin().trim(channel, log, to).await?;
    Ok(PurgedPartition { partition: log.partition, log_start, kept: between(log_start, end) })
}

/// No client reads purged records, but a restore can bring them back.
async fn backup_warning(client: &Client) -> Option<&'static str> {
    let may_have_backups = fact(client.admin().archive()).await.is_none_or(|archive| archive.url.is_some());
    may_have_backups
        .then_some("backups keep their copies of these records, if there are any: see `tidelog backup list`")
}
