//! Imports a channel from data directories: that of an embedded engine, or copies of those of nodes.
//!
//! 1. It locks the directories, so that they do not change, and finds the logs of the channel (`source`).
//! 2. It creates the channel. Its logs begin at the offsets and with the chains of the source.
//! 3. It copies the batches with their offsets, so the chain after each one is that of the source
//!    ([`copying`]).
//! 4. It compares the chains of all replicas, and sets cursors, the offsets of consumer groups and share groups,
//!    if the directories have them.
//!
//! Damage in the source stops the import unless it may be skipped. Then the offsets of lost records stay free,
//! so that no consumer takes another record for one of them. The chain differs from there on, so
//! that a later import from a better copy does not take this one for complete.

use std::collections::BTreeMap;

use serde::Serialize;
use tidelog_client::Client;
use tidelog_wire::ids::{Generation, NodeId, Offset};
use tokio::sync::mpsc;

use super::reading::{Contents, Skipped, read_all};
use super::source::{Begin, Source};
use crate::commands::copying::{self, Copied, History, Of, Positioned, Scope, Target, Template, WINDOW};
use crate::commands::status::view::shown;
use crate::error::{CliError, Result};
use crate::output::{Answer, Failure, Output, row, table};
use crate::progress;

/// An import reads checkpoints, and no raft log. It cannot tell whether they are current.
const WITHOUT_SETTINGS: &str = "the source has no settings of this channel, so none are copied, and no share group. If it is a \
     node that was killed, they may be only in its raft log: queues would then deliver delayed records at once";
const WITH_LETTERS: &str = "unless the source was stopped cleanly, a queue and its dead-letter channel may be of different \
     moments: recent letters may be missing, and a recent `group retry` may be lost; see docs/applications/queues.md";

#[derive(Debug, Serialize)]
pub(super) struct ImportedChannel {
    channel: String,
    partitions: Vec<ImportedLog>,
    #[serde(flatten)]
    positions: Positioned,
    /// Damaged ranges and missing partitions that were skipped.
    skipped: Vec<Skipped>,
    /// Records of aborted and unfinished transactions, which were omitted.
    aborted: u64,
    /// What the copy may lack, besides records.
    warnings: Vec<&'static str>,
    #[serde(flatten)]
    failure: Option<Failure>,
}

/// An imported partition.
#[derive(Debug, Serialize)]
struct ImportedLog {
    partition: u32,
    /// Its log in the source, and here.
    from: String,
    log: String,
    /// First offset and end.
    offsets: [u64; 2],
    /// The end before this call, from an interrupted import.
    resumed_at: u64,
    /// Chain at the end, on all compared nodes. It is that of the source, unless records are lost.
    chain: String,
    compared: Vec<NodeId>,
}

impl ImportedChannel {
    /// Prints the result. Fails if a group was not copied.
    pub(super) fn report(mut self, output: &Output) -> Result<()> {
        let is_partial = !self.positions.failed_groups.is_empty();
        let error = is_partial.then(|| CliError::PartlyImported { channel: self.channel.clone() });
        self.failure = error.as_ref().map(|error| Failure::new(error, error.outcome()));
        output.print(&self);
        error.map_or(Ok(()), Err)
    }
}

impl Answer for ImportedChannel {
    fn text(&self) -> String {
        let rows = self.partitions.iter().map(|log| {
            let [start, end] = log.offsets;
            row(&[&log.partition, &log.from, &start, &end, &end.saturating_sub(log.resumed_at), &log.chain])
        });
        let head = ["partition", "source", "start", "end", "copied now", "chain"];
        let (Positioned { cursors, consumer_groups, .. }, failed) =
            (&self.positions, self.positions.failures());
        let skipped: String = self.skipped.iter().map(Skipped::line).collect();
        let aborted = match self.aborted {
            0 => String::new(),
            records => format!("\nomitted: {records} records of aborted or unfinished transactions"),
        };
        let warnings: String = self.warnings.iter().flat_map(|text| ["\nwarning: ", text]).collect();
        format!(
            "{}\nimported into channel {}, and verified by chain on all replicas; also {cursors} cursors, \
             {consumer_groups} consumer groups and {} share groups{failed}{skipped}{aborted}{warnings}",
            table(&head, rows),
            self.channel,
            self.positions.queues.share_groups
        )
    }
}

/// Imports a channel.
pub(super) async fn import(
    client: &Client,
    channel: String,
    source: Source,
    generation: Option<Generation>,
    skip_damaged: bool,
) -> Result<ImportedChannel> {
    let generation = source.generation(&channel, generation)?;
    let mut all = Contents::default();
    let begins = source.begins(generation, skip_damaged, &mut all.skipped)?;
    let template =
        Template::new(channel.clone(), source.catalogue.as_ref(), generation).for_cluster(client).await?;
    let at = begins.iter().map(|begin| (begin.offset, begin.chain)).collect();
    copying::create(client, &template, at).await?;
    let bytes = begins.iter().filter_map(|begin| begin.files.as_ref()).flat_map(|files| &files.segments);
    let bar = progress::bytes(bytes.map(|segment| segment.len).sum(), "importing");
    let (mut partitions, mut logs) = (Vec::new(), BTreeMap::new());
    for begin in begins {
        let log = client.log(&channel, begin.log.partition.get()).await?;
        let target = Target { client: client.clone(), channel: channel.clone(), log, is_restore: false };
        let (from, start) = (begin.log, source.start(begin.log).unwrap_or_default().max(begin.offset));
        let (resumed_at, copied, contents) =
            copy_log(&target, begin, skip_damaged, |bytes| bar.inc(bytes)).await?;
        let compared = target.prove(copied.end, copied.chain, Of::All).await?;
        let start = start.min(copied.end);
        client.trim(&channel, log, start).await?;
        let lost = contents.skipped.iter().filter_map(|skipped| skipped.offsets);
        let lost_to = lost.map(|[_, end]| Offset(end)).max().unwrap_or_default();
        logs.insert(from, Copied { channel: channel.clone(), log, offsets: start..copied.end, lost_to });
        all.skipped.extend(contents.skipped);
        all.aborted += contents.aborted;
        partitions.push(ImportedLog {
            partition: log.partition.get(),
            from: from.to_string(),
            log: log.to_string(),
            offsets: [start.get(), copied.end.get()],
            resumed_at: resumed_at.get(),
            chain: shown(copied.chain),
            compared,
        });
    }
    bar.finish_and_clear();
    let positions = copying::set_positions(
        client,
        source.catalogue.as_ref(),
        &source.positions,
        &logs,
        &[],
        Scope::default(),
    )
    .await?;
    let Contents { skipped, aborted } = all;
    let is_unknown = source.catalogue.as_ref().is_none_or(|known| known.channel_of(generation).is_none());
    let warnings =
        [is_unknown.then_some(WITHOUT_SETTINGS), positions.queues.has_letters.then_some(WITH_LETTERS)];
    let warnings = warnings.into_iter().flatten().collect();
    Ok(ImportedChannel { channel, partitions, positions, skipped, aborted, warnings, failure: None })
}

/// Copies the log after the records that the partition has already. Returns where it began to copy, the end and
/// what else the source has.
async fn copy_log(
    target: &Target,
    Begin { log, offset, chain, is_broken, known_end, files }: Begin,
    skip_damaged: bool,
    copied: impl Fn(u64),
) -> Result<(Offset, History, Contents)> {
    let (begin, resumed_at) = (History { end: offset, chain }, target.end().await?);
    let other = |why: String| CliError::SourceMismatch { log: target.log, offset: resumed_at, why };
    if resumed_at < offset {
        let why = format!(
            "the source begins at {offset}: delete the channel if it is empty, the import creates it"
        );
        return Err(other(why));
    }
    let (mut last, mut contents) = (begin, Contents::default());
    if let Some(files) = files {
        let (steps, read) = mpsc::channel(WINDOW);
        let read_log = move || read_all(&files, begin, is_broken, known_end, skip_damaged, steps);
        let reading = tokio::task::spawn_blocking(read_log);
        last = copying::copy_batches(target, read, resumed_at, copied).await?.unwrap_or(begin);
        let read = reading.await;
        contents = read.map_err(|error| CliError::Runtime { source: std::io::Error::other(error) })??;
    }
    if last.end < resumed_at {
        return Err(other(format!("the source {log} ends at {}", last.end)));
    }
    Ok((resumed_at, last, contents))
}
