//! `tidelog restore`: copies channels from the archive of a cluster into a running one.
//!
//! 1. It reads the newest checkpoints in the archive: channels, settings, cursors, offsets of consumer
//!    groups, users and permissions ([`source`]).
//! 2. It creates all channels with the first offsets and chains of its archived logs.
//! 3. It downloads and verifies one segment after the other ([`archived`]), and appends the batches unchanged
//!    ([`copying`]). So records keep their offsets, and each log has the chains of the source.
//! 4. It compares the chain at the end with all replicas.
//! 5. It sets cursors, offsets of consumer groups, and what belongs to the whole cluster.
//!
//! You can interrupt and repeat the command: it continues where a log ends, if the chain there is that of
//! the archive. Records that were not archived yet are lost. The result names them.
//!
//! Not here: what the archive contains (`tidelog-archive`).

mod archived;
mod source;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, ValueHint};
use serde::Serialize;
use tidelog_client::Client;
use tidelog_wire::ids::{ClusterId, Generation, NodeId};

use crate::commands::copying::{self, Positioned, RestoredAccess};
use crate::error::{CliError, Result};
use crate::output::{Answer, Output, row, table};
use crate::values::{Until, channel_name, until};
use archived::CopiedLog;
use source::Source;

/// The flags of `tidelog restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The archive: the `archive.url` of the lost nodes. Credentials come from the environment, as for the
    /// nodes.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Id of the lost cluster. Required if the archive has several.
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
    /// Restores only this channel, also if it was deleted. Can be repeated. Default: everything that the
    /// cluster had.
    #[arg(long = "channel", value_name = "NAME", value_parser = channel_name)]
    channels: Vec<String>,
    /// Which of several channels with the same name to restore. A channel that was created again has a
    /// higher generation.
    #[arg(long, value_name = "G", requires = "channels")]
    generation: Option<u64>,
    /// Restores the one channel of --channel under this name, for example beside the original.
    #[arg(long = "as", value_name = "NAME", value_parser = channel_name, requires = "channels")]
    new_name: Option<String>,
    /// Restores only records that were appended before a time, or that are below an offset: an offset, an
    /// age (90s, 15m, 6h, 7d), or a date with or without a time.
    #[arg(long, value_name = "TIME|OFFSET", value_parser = until)]
    until: Option<Until>,
    /// Directory for one segment at a time. Default: the directory for temporary files.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    scratch: Option<PathBuf>,
}

/// A restored partition.
#[derive(Debug, Serialize)]
struct RestoredLog {
    channel: String,
    partition: u32,
    /// Its log in the archive, and here.
    from: String,
    log: String,
    /// First offset and end.
    offsets: [u64; 2],
    /// Chain at the end, in the archive and on all compared nodes.
    chain: String,
    compared: Vec<NodeId>,
    /// Ranges of offsets that the lost nodes had in their newest archived checkpoint, but not the archive.
    lost: Vec<[u64; 2]>,
}

#[derive(Debug, Default, Serialize)]
struct Restored {
    partitions: Vec<RestoredLog>,
    #[serde(flatten)]
    positions: Positioned,
    #[serde(flatten)]
    access: RestoredAccess,
}

impl Answer for Restored {
    fn text(&self) -> String {
        let rows = self.partitions.iter().map(|log| {
            let [start, end] = log.offsets;
            let lost: Vec<String> = log.lost.iter().map(|[from, to]| format!("{from}..{to}")).collect();
            let lost = if lost.is_empty() { "-".to_owned() } else { lost.join(", ") };
            row(&[&log.channel, &log.partition, &start, &end, &log.chain, &lost])
        });
        let head = ["channel", "partition", "start", "end", "chain", "not archived"];
        let Self { positions, access: access @ RestoredAccess { users, rules, .. }, .. } = self;
        let (Positioned { cursors, consumer_groups, .. }, failed) =
            (positions, positions.failures() + &access.failures());
        format!(
            "{}\nrestored, and verified by chain on all replicas; also {cursors} cursors, {consumer_groups} consumer \
             groups, {users} users and {rules} permissions{failed}",
            table(&head, rows)
        )
    }
}

pub(crate) async fn run(restore: Restore, client: &Client, output: &Output) -> Result<()> {
    if restore.new_name.is_some() && restore.channels.len() > 1 {
        return Err(CliError::OneNewName { channels: restore.channels.len() });
    }
    let source = Source::open(&restore.from, restore.cluster, restore.until).await?;
    let mut saved = source.channels(&restore.channels, restore.generation.map(Generation)).await?;
    if let (Some(name), [channel]) = (restore.new_name, saved.as_mut_slice()) {
        channel.template.name = name;
    }
    let scratch = restore.scratch.unwrap_or_else(std::env::temp_dir);
    let mut restored = Restored::default();
    let mut logs = BTreeMap::new();
    if restore.channels.is_empty() {
        set_cluster(client, &source, &mut restored).await?;
    }
    // All of them first, so that no client creates an empty one.
    for channel in &saved {
        let begins = channel.logs.iter().map(|log| log.begin).collect();
        copying::create(client, &channel.template, begins).await?;
    }
    for channel in &saved {
        for log in &channel.logs {
            let name = &channel.template.name;
            archived::check_start(client, name, log).await?;
            let copied = archived::copy_log(client, &source, (name, log), restore.until, &scratch);
            let copied = Box::pin(copied).await?;
            let CopiedLog { log: here, start, end, chain, compared } = copied;
            let (first, last) = log.known;
            let lost = [[first.get(), log.begin.0.min(last).get()], [end.max(first).get(), last.get()]];
            let is_lost = |[from, to]: &[u64; 2]| from < to && restore.until.is_none();
            let lost = lost.into_iter().filter(is_lost).collect();
            logs.insert(log.log, (name.clone(), here, end));
            restored.partitions.push(RestoredLog {
                channel: name.clone(),
                partition: log.log.partition.get(),
                from: log.log.to_string(),
                log: here.to_string(),
                offsets: [start.get(), end.get()],
                chain: crate::commands::status::view::shown(chain),
                compared,
                lost,
            });
        }
    }
    restored.positions =
        copying::set_positions(client, Some(&source.catalogue), &source.positions, &logs).await?;
    output.print(&restored);
    Ok(())
}

/// Restores what belongs to no channel: default settings, users and permissions.
async fn set_cluster(client: &Client, source: &Source, restored: &mut Restored) -> Result<()> {
    for (beginning, settings) in source.catalogue.defaults() {
        let set = copying::as_text(settings);
        client.configure_channel(&format!("{beginning}*"), None, set, Vec::new()).await?;
    }
    restored.access = copying::restore_access(client, &source.catalogue).await?;
    Ok(())
}

impl From<tidelog_archive::ObjectError> for CliError {
    fn from(error: tidelog_archive::ObjectError) -> Self {
        Self::Archive(error.into())
    }
}
