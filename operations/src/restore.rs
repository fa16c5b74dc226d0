//! `tidelog restore`: copies a backup, or the newest state in an archive, into a running cluster.
//!
//! 1. It reads the checkpoints of all groups: channels, settings, cursors, offsets of consumer groups, users
//!    and permissions ([`source`]). Then it chooses the channels and their segments ([`plan`]).
//! 2. It creates all channels with the first offsets and chains of their archived logs.
//! 3. It downloads and verifies one segment after the other, and appends the batches unchanged ([`archived`]).
//!    So records keep their offsets, and each log has the chains of the source.
//! 4. It ends the transactions that are still open ([`transactions`]), and compares the chain at the end with the replicas.
//! 5. It sets cursors, offsets of consumer groups, and share groups with their queues.
//!
//! A lost object or a channel that is in the way costs only its own part. The command restores the rest, lists
//! what is missing, and fails. If the store or the cluster does not answer, nothing is known to be lost, so the
//! command stops. You can repeat it: it continues where a log ends, if the chain there is that of the archive.
//!
//! Not here: what the archive contains (`tidelog-archive`).

mod archived;
mod defaults;
mod plan;
mod reading;
mod report;
mod source;
mod transactions;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{ArgGroup, Args, ValueHint};
use tidelog_archive::BackupName;
use tidelog_client::{Client, ClientError};
use tidelog_wire::ids::Generation;

use crate::commands::backup::ArchiveFlags;
use crate::commands::copying::{self, Copies, Removals, Scope};
use crate::concurrently::each;
use crate::error::{CliError, Result};
use crate::output::Output;
use crate::progress;
use crate::values::{Until, channel_name, until};
use archived::{Copier, Partition};
use defaults::Defaults;
use plan::{SavedChannel, Wanted};
use report::Restored;
use source::Source;

/// Partitions that are copied at the same time. Each needs the scratch space of one segment.
const AT_ONCE: usize = 4;

/// The flags of `tidelog restore`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("chosen").args(["channels", "generation"]).multiple(true))]
pub(crate) struct Restore {
    #[command(flatten)]
    place: ArchiveFlags,
    /// Restores this backup. Default: the newest state in the archive.
    #[arg(long, value_name = "NAME")]
    backup: Option<BackupName>,
    /// Restores only this channel, also if it was deleted. Can be repeated. Default: everything that the
    /// cluster had.
    #[arg(long = "channel", value_name = "NAME", value_parser = channel_name)]
    channels: Vec<String>,
    /// Restores only the channel with this generation. A channel that was created again has a higher one.
    #[arg(long, value_name = "G")]
    generation: Option<u64>,
    /// Restores the one channel of --channel or --generation under this name, for example beside the original.
    #[arg(long = "as", value_name = "NAME", value_parser = channel_name, requires = "chosen")]
    new_name: Option<String>,
    /// Restores only records that were appended before a time, or that are below an offset: an offset, an
    /// age (90s, 15m, 6h, 7d), or a date with or without a time.
    #[arg(long, value_name = "TIME|OFFSET", value_parser = until)]
    until: Option<Until>,
    /// Directory for four segments at a time. Default: the directory for temporary files.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    scratch: Option<PathBuf>,
    /// Also restores the users, permissions, quotas and revocations that somebody has removed since an earlier restore.
    #[arg(long, conflicts_with = "chosen")]
    undo_removals: bool,
}

pub(crate) async fn run(restore: Restore, client: &Client, output: &Output) -> Result<()> {
    let Restore { place, backup, channels, generation, new_name, until, scratch, undo_removals } = restore;
    if new_name.is_some() && channels.len() > 1 {
        return Err(CliError::OneNewName { channels: channels.len() });
    }
    // Only an administrator gets an answer. Anybody else would stop at the first record above a limit.
    client.salt_cluster().await?;
    let removals = if undo_removals { Removals::Undo } else { Removals::Keep };
    let wanted = Wanted { channels, generation: generation.map(Generation), new_name };
    let (archive, own) = place.open(client).await?;
    let mut restored = Restored::new(archive.id(), backup.as_ref());
    let source = Source::open(archive.isolating(), backup.as_ref(), &mut restored).await?;
    let existing = match archive.id() == own {
        true => Some(client.metadata(None).await?.channels.iter().map(|known| known.generation).collect()),
        false => None,
    };
    let saved = source.plan(&wanted, until, existing.as_ref(), &mut restored).await?;
    let is_partial = source.backup.as_ref().is_some_and(|backup| backup.is_partial);
    let scope = Scope { is_all: wanted.is_all() && !is_partial, is_own: archive.id() == own };
    let (mut quotas, mut defaults) = (None, None);
    if let Some(catalogue) = source.state.catalogue.as_ref().filter(|_| scope.is_all) {
        if scope.is_own {
            // Removed users and withdrawn permissions would return.
            restored.left_out.push(
                "default settings, users, permissions and quotas: this cluster keeps its own".to_owned(),
            );
        } else {
            copying::check_revocations(client, catalogue).await?;
            defaults = Some(Defaults::begin(client, catalogue).await?);
            restored.set_access(copying::restore_access(client, removals, catalogue).await?);
            quotas = Some(catalogue.quotas());
        }
    }
    let segments = saved.iter().flat_map(|channel| &channel.logs).map(|log| log.segments.len()).sum();
    let copier = Arc::new(Copier {
        client: client.clone(),
        archive: source.archive.clone(),
        is_own: scope.is_own,
        until,
        scratch: scratch.unwrap_or_else(std::env::temp_dir),
        bar: progress::steps(segments, "restoring segments"),
    });
    let proven = copy_channels(&copier, saved, &mut restored).await?;
    copier.bar.finish_and_clear();
    if let Some(defaults) = defaults {
        restored.missing.extend(defaults.finish(&proven).await?);
    }
    let logs: Copies = restored.partitions.iter().map(report::RestoredLog::position).collect();
    let (catalogue, positions) = (source.state.catalogue.as_ref(), &source.state.positions);
    let backed_up = source.backup.as_ref().map(|backup| backup.logs.as_slice()).unwrap_or_default();
    restored
        .set_positions(copying::set_positions(client, catalogue, positions, &logs, backed_up, scope).await?);
    if let Some(quotas) = quotas {
        restored.set_quotas(copying::restore_quotas(client, removals, quotas).await?);
    }
    let why_torn = until
        .map(|_| "--until ends each partition by itself, and the committed offsets are those of the checkpoints")
        .or(source.why_torn())
        .or((!wanted.is_all()).then_some("only some channels are restored"));
    let result = restored.finish(source.has_transactions(), why_torn);
    output.print(&restored);
    result
}

/// Creates and fills the channels. Leaves out those whose names belong to other records here. Returns the names
/// of those that are copies of their sources.
async fn copy_channels(
    copier: &Arc<Copier>,
    saved: Vec<SavedChannel>,
    restored: &mut Restored,
) -> Result<BTreeSet<String>> {
    // All of them first, so that no client creates an empty one.
    let create = |channel: SavedChannel| {
        let copier = Arc::clone(copier);
        async move { Ok((channel.template.name.clone(), in_the_way(copier.create(channel).await)?)) }
    };
    let mut partitions: Vec<Partition> = Vec::new();
    for (name, created) in each(saved, AT_ONCE, create).await? {
        match created {
            Ok((created, differences)) => {
                partitions.extend(created);
                restored.missing.extend(differences);
            }
            Err(conflict) => restored.missing.push(format!("channel `{name}`: {conflict}")),
        }
    }
    let unproven = partitions.iter().filter(|partition| partition.is_unproven());
    let unproven: BTreeSet<String> = unproven.map(|partition| partition.target.channel.clone()).collect();
    // Partitions with records first. They show whether an earlier restore has created their channel.
    let (used, empty): (Vec<_>, Vec<_>) = partitions.into_iter().partition(Partition::has_records);
    let mut refused = BTreeSet::new();
    for mut some in [used, empty] {
        some.retain(|partition| !refused.contains(&partition.target.channel));
        let copy = |partition: Partition| {
            let copier = Arc::clone(copier);
            async move { Ok((partition.target.channel.clone(), in_the_way(copier.copy(&partition).await)?)) }
        };
        for (name, copied) in each(some, AT_ONCE, copy).await? {
            match copied {
                Ok((log, missing)) => restored.add(log, missing),
                Err(conflict) if refused.insert(name.clone()) => {
                    restored.missing.push(format!("channel `{name}`: {conflict}"));
                }
                Err(_) => {}
            }
        }
    }
    if copier.until.is_some() {
        restored.check_until();
    }
    let names = restored.partitions.iter().map(|log| log.channel.clone());
    Ok(names.filter(|name| !refused.contains(name) && !unproven.contains(name)).collect())
}

/// Separates an error that concerns only one channel from all others: the cluster refuses it, or has another one
/// with its name.
fn in_the_way<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(
            conflict @ (CliError::OtherPartitions { .. }
            | CliError::WithoutDelays { .. }
            | CliError::OlderRecords { .. }
            | CliError::SourceMismatch { .. }
            | CliError::BeyondUntil { .. }
            | CliError::Client(ClientError::Refused { .. })),
        ) => Ok(Err(conflict)),
        result => result.map(Ok),
    }
}
