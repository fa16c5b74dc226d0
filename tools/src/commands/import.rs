//! `tidelog import`: imports records into a channel.
//!
//! **From data directories** of an embedded engine or of nodes: creates the channel like its source, and copies
//! every batch with its offsets and its producer. So cursors keep their meaning, and the chain of each log is
//! that of the source (`tidelog_operations::import`).
//!
//! **From a stream** of lines, as in `produce`: there is no chain to compare. If the input is a file, the import
//! reads all records back and compares them with the file (`stream`).
//!
//! Both can be interrupted and repeated. The records that a partition already has must be the beginning of the
//! source. The import verifies that, by chain or record by record, and continues after them. The partition must
//! have no other writer: the import notices a foreign record and stops before it appends anything after it.

mod stream;

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum, ValueHint};
use serde::Serialize;
use tidelog_client::{Client, ClientError};
use tidelog_operations::import::{
    self, Choices, ImportedChannel, ImportedLog, SkippedPart, Source, UnprovenPolicy,
};
use tidelog_operations::{CopiedPositions, OperationError};
use tidelog_wire::ids::Generation;

use crate::commands::produce::syntax::{Format, Input, refuse_if};
use crate::error::{CliError, Result};
use crate::log_names::on_disk;
use crate::output::{Answer, Failure, Output, row, table};
use crate::owners::OwnerKeepingStorage;
use crate::progress::{self, Bar};
use crate::values::channel_name;
use crate::{doctor, files, online};

/// The flags of `tidelog import`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Name of the channel. With --data-dir, the import creates it.
    #[arg(value_parser = channel_name)]
    channel: String,
    /// Data directory of an embedded engine that no process uses, or a copy of any data directory. Can be repeated,
    /// if several nodes have the partitions of the channel. Of several copies of a partition, the newest is used.
    #[arg(long = "data-dir", value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with_all = ["Input", "partition"])]
    data_dirs: Vec<PathBuf>,
    /// Generation of the channel to import: the number G in DATA/logs/G. Default: the one with this name, or
    /// the only one.
    #[arg(long, value_name = "G", requires = "data_dirs")]
    generation: Option<u64>,
    /// Skips damaged ranges and missing records, and lists them. Without this flag, they stop the import.
    /// First check whether a copy can repair them (`tidelog segment repair`).
    #[arg(long, requires = "data_dirs")]
    skip_damaged: bool,
    /// What to do with the last records of a killed node, if no checkpoint proves that they were committed.
    /// The result lists them. Without this flag, they stop the import before it begins.
    #[arg(long, value_name = "CHOICE", value_enum, requires = "data_dirs")]
    unproven: Option<UnprovenChoice>,
    #[command(flatten)]
    input: Input,
    /// Partition to import lines into. It must have no other writer during the import.
    #[arg(long, value_name = "P", default_value_t = 0)]
    partition: u32,
}

/// The values of `--unproven`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum UnprovenChoice {
    /// Imports them. Some may never have been acknowledged.
    Take,
    /// Skips them. Some may have been acknowledged.
    Omit,
}

pub(crate) async fn run(import: Import, client: &Client, output: &Output) -> Result<()> {
    let Import { channel, data_dirs, generation, skip_damaged, unproven, .. } = import;
    if data_dirs.is_empty() {
        let rule = "`import` fills one partition, so --format json needs `tidelog produce`";
        refuse_if(import.input.format == Format::Json, rule)?;
        output.print(&Box::pin(stream::import(client, channel, import.partition, &import.input)).await?);
        return Ok(());
    }

    let dirs = data_dirs.iter().map(|dir| files::absolute(dir)).collect::<Result<_>>()?;
    let source = Source::open(Arc::new(OwnerKeepingStorage), dirs, doctor::uncovered)?;
    let generation = generation.map(Generation);
    let unproven = unproven.map(|choice| match choice {
        UnprovenChoice::Take => UnprovenPolicy::Take,
        UnprovenChoice::Omit => UnprovenPolicy::Omit,
    });
    let choices = Choices { skip_damaged, unproven };
    let admin = online::admin(client);
    let bar = Bar(progress::bytes(0, "importing"));
    let imported = Box::pin(import::run(&admin, channel.clone(), source, generation, choices, &bar)).await;

    // The error of a request speaks only of that request. An import creates its channel before any other change.
    if let Err(OperationError::Request(cause)) = &imported
        && (cause.refusal().is_none() || !is_missing(client, &channel).await)
    {
        let state = format!("channel `{channel}` may exist with some or all records");
        return Err(CliError::Incomplete { state, cause: cause.to_string() });
    }

    let channel = imported?;
    let is_partial = !channel.positions.failed_groups.is_empty();
    let error = is_partial.then(|| CliError::PartlyImported { channel: channel.channel.clone() });
    let failure = error.as_ref().map(|error| Failure::new(error, error.outcome()));
    output.print(&ImportReport { channel, failure });
    error.map_or(Ok(()), Err)
}

async fn is_missing(client: &Client, channel: &str) -> bool {
    matches!(client.channel(channel).await, Err(ClientError::UnknownChannel { .. }))
}

/// The result of an import from data directories. It has failed if a group was not copied.
#[derive(Debug, Serialize)]
struct ImportReport {
    #[serde(flatten)]
    channel: ImportedChannel,
    #[serde(flatten)]
    failure: Option<Failure>,
}

impl Answer for ImportReport {
    fn text(&self) -> String {
        let ImportedChannel { channel, partitions, positions, skipped, aborted, warnings } = &self.channel;
        let rows = partitions.iter().map(|log| {
            let [start, end] = log.offsets;
            row(&[&log.partition, &log.from, &start, &end, &end.saturating_sub(log.resumed_at), &log.chain])
        });
        let head = ["partition", "source", "start", "end", "new offsets", "chain"];
        let CopiedPositions { cursors, consumer_groups, queues, failed_groups } = positions;
        let notes = queues.queue_notes.iter().map(|note| format!("\nnote: {note}"));
        let failed: String =
            failed_groups.iter().map(|failed| format!("\nnot copied: {failed}")).chain(notes).collect();
        let skipped: String =
            skipped.iter().map(skipped_line).chain(partitions.iter().filter_map(unproven_line)).collect();
        let aborted = match aborted {
            0 => String::new(),
            records => format!("\nomitted: {records} records of aborted or unfinished transactions"),
        };
        let warnings: String = warnings.iter().flat_map(|text| ["\nwarning: ", text.as_str()]).collect();

        format!(
            "{}\nimported into channel {channel}, and verified by chain on all replicas; also {cursors} cursors, \
             {consumer_groups} consumer groups and {} share groups{failed}{skipped}{aborted}{warnings}",
            table(&head, rows),
            queues.share_groups
        )
    }
}

fn skipped_line(SkippedPart { log, offsets, file, why }: &SkippedPart) -> String {
    let lost = offsets.map(|[start, end]| format!(", offsets {start}..{end}")).unwrap_or_default();
    format!("\nskipped: {}{lost}: {}: {why}", on_disk(log), file.display())
}

fn unproven_line(log: &ImportedLog) -> Option<String> {
    let [start, end] = log.unproven?;
    Some(format!("\ntaken: {}, offsets {start}..{end}: their commit is not proven", on_disk(&log.from)))
}
