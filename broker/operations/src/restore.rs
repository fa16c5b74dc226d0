//! Restores lost channels, or a whole lost cluster: copies a backup, or the newest state in an archive, into
//! a running cluster.
//!
//! 1. The restore reads the checkpoints of all raft groups: channels, settings, cursors, offsets of consumer
//!    groups, users and permissions (`source`). Then it chooses the channels and their segments (`plan`), and
//!    finds their keys (`keys`).
//! 2. It creates all channels with the first offsets and chains of their archived logs. A *chain* is the
//!    running hash of a log's history.
//! 3. It downloads and verifies one segment after the other, and appends the batches unchanged (`archived`). So
//!    records keep their offsets. Each log also keeps the chains of its source, unless records are lost or this
//!    cluster must encrypt them.
//! 4. It ends the transactions that are still open (`transactions`), and checks that the replicas have the
//!    expected chain at the end.
//! 5. It sets cursors, offsets of consumer groups, and share groups with their queues.
//! 6. It links the channels that were read-only copies of another cluster to their mirrors again, and leaves
//!    these mirrors paused (`mirrors`).
//!
//! The result says up to which offset and time each partition is complete, and names the partitions that
//! nobody was archiving (`coverage`).
//!
//! An object may be lost, or another channel may have the wanted name. Then the command restores the rest,
//! lists what is missing, and fails. If the store or the cluster does not answer, nothing is known to be
//! lost, so the command stops. A repeated command continues where each log ends, if the chain there equals
//! the archive's chain.
//!
//! Not here: what the archive contains (`tidelog-archive`).

mod archived;
mod coverage;
mod defaults;
mod keys;
mod mirrors;
mod plan;
mod reading;
mod report;
mod source;
mod transactions;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tidelog_archive::{Archive, ArchiveId, BackupName};
use tidelog_engine::storage::Storage;
use tidelog_messages::protocol::typed;
use tidelog_state::keys::PASSWORDS;
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::Progress;
use crate::client::AdminClient;
use crate::concurrently::each;
use crate::copy::{self, Copies, Scope};
use crate::error::{OperationError, Result};
use archived::{Copier, Partition};
pub use coverage::CoverageEnd;
use defaults::Defaults;
pub use plan::ChannelSelection;
use plan::SavedChannel;
pub use report::{RestoreReport, RestoredLog, Transactions};
use source::Source;
pub use transactions::EndedTransactions;

/// Partitions that are copied at the same time. Each needs the scratch space of one segment.
const AT_ONCE: usize = 4;

/// What to restore. The default is all of the newest state.
#[derive(Debug, Default)]
pub struct Options {
    /// `None`: the newest state in the archive.
    pub backup: Option<BackupName>,
    /// The channels.
    pub wanted: ChannelSelection,
    /// `None`: all records.
    pub until: Option<RestoreLimit>,
    /// When the cluster of the archive was lost. `None`: it may have run until now. A backup does not depend on it.
    pub lost_at: Option<TimestampMs>,
    /// Whether to restore the users, permissions, quotas and revocations that were removed since an earlier restore.
    pub undo_removals: bool,
}

/// Where a restore ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreLimit {
    /// Before the first batch that was appended at this time or later.
    Time(TimestampMs),
    /// Before the first batch that reaches beyond this offset, in each partition.
    Offset(Offset),
}

/// Space for four segments at a time.
#[derive(Debug)]
pub struct Scratch {
    /// The file system.
    pub storage: Arc<dyn Storage>,
    /// The directory.
    pub dir: PathBuf,
    /// Names the next file. Begin with a random number, because other restores may use the same directory.
    pub next_number: AtomicU64,
}

/// Checks what needs no archive. Call it before [`run`].
///
/// # Errors
/// The options contradict each other, or the client is no administrator. It would stop at the first record above a limit.
pub async fn check(client: &AdminClient, Options { wanted, .. }: &Options) -> Result<()> {
    if wanted.new_name.is_some() && wanted.channels.len() > 1 {
        return Err(OperationError::OneNewName { channels: wanted.channels.len() });
    }
    // Only an administrator gets an answer to this request.
    client.call(typed::salt_cluster()).await?;
    Ok(())
}

/// Restores from `archive` into the cluster of `client`, whose archive has the name `own`. `progress` counts segments.
/// The result may lack something: see [`RestoreReport::check`].
///
/// # Errors
/// The store or the cluster does not answer, or the archive lacks what `options` name. A repeated call continues.
pub async fn run(
    client: &AdminClient,
    archive: &Archive,
    own: ArchiveId,
    Options { backup, wanted, until, lost_at, undo_removals }: Options,
    scratch: Scratch,
    progress: Arc<dyn Progress>,
) -> Result<RestoreReport> {
    let mut restored = RestoreReport::new(archive.id(), backup.as_ref());
    let began = client.clock.wall();
    let source = Source::open(archive.isolating(), backup.as_ref(), began, &mut restored).await?;
    let existing = match archive.id() == own {
        true => Some(
            client.call(typed::metadata(None)).await?.channels.iter().map(|known| known.generation).collect(),
        ),
        false => None,
    };

    let mut saved = source.plan(&wanted, until, existing.as_ref(), &mut restored).await?;
    if wanted.is_all() {
        restored.missing.extend(source.stale_groups());
    }

    let passwords =
        Box::pin(source.find_keys(client, &mut saved, wanted.is_all(), archive.id() == own, &mut restored))
            .await?;
    let is_partial = source.backup.as_ref().is_some_and(|backup| backup.is_partial);
    let scope = Scope { is_all: wanted.is_all() && !is_partial, is_own: archive.id() == own };
    let mut quotas = None;
    let mut defaults = None;

    if let Some(catalogue) = source.state.catalogue.as_ref().filter(|_| scope.is_all) {
        if scope.is_own {
            // Removed users and withdrawn permissions would return.
            restored.left_out.push(
                "default settings, users, permissions and quotas: this cluster keeps its own".to_owned(),
            );
        } else {
            copy::check_revocations(client, catalogue).await?;
            if let Some(keys) = passwords.filter(|_| catalogue.user_keys().next().is_some()) {
                Box::pin(keys.give_all(client, PASSWORDS)).await?;
            }
            defaults = Some(Defaults::begin(client, catalogue).await?);
            restored.set_access(copy::restore_access(client, undo_removals, catalogue).await?);
            quotas = Some(catalogue.quotas());
        }
    }

    let segments = saved.iter().flat_map(|channel| &channel.logs).map(|log| log.segments.len()).sum();
    progress.start(wide(segments));
    let copier = Arc::new(Copier {
        client: client.clone(),
        archive: source.archive.clone(),
        is_own: scope.is_own,
        until,
        scratch,
        progress,
    });

    let proven = copy_channels(&copier, saved, &mut restored).await?;
    copier.progress.finish();
    let newest = restored.partitions.iter().filter(|log| log.wants_newest);
    let mut groups: BTreeSet<_> = newest.filter_map(|log| source.state.group_of(log.from)).collect();
    if wanted.is_all() && until.is_none() {
        groups.extend(source.all_groups());
    }

    restored.missing.extend(source.unarchived_time(&groups, lost_at, began));
    if let Some(defaults) = defaults {
        restored.missing.extend(defaults.finish(&proven).await?);
    }

    let logs: Copies = restored.partitions.iter().map(RestoredLog::position).collect();
    let catalogue = source.state.catalogue.as_ref();
    let positions = &source.state.positions;
    let backed_up = source.backup.as_ref().map(|backup| backup.logs.as_slice()).unwrap_or_default();
    restored.set_positions(copy::set_positions(client, catalogue, positions, &logs, backed_up, scope).await?);
    Box::pin(mirrors::restore(client, &source.state, scope, &proven, &mut restored)).await?;
    if let Some(quotas) = quotas {
        restored.set_quotas(copy::restore_quotas(client, undo_removals, quotas).await?);
    }

    let why_torn = until
        .map(|_| "--until ends each partition by itself, and the committed offsets are those of the checkpoints")
        .or(source.why_torn())
        .or((!wanted.is_all()).then_some("only some channels are restored"))
        .or((!restored.paused_mirrors.is_empty()).then_some("each partition of a mirror ends at another time of its source"));
    restored.finish(source.has_transactions(), why_torn);
    Ok(restored)
}

/// Creates and fills the channels. Leaves out those whose names belong to other records here. Returns the names
/// of those that are copies of their sources.
async fn copy_channels(
    copier: &Arc<Copier>,
    saved: Vec<SavedChannel>,
    restored: &mut RestoreReport,
) -> Result<BTreeSet<String>> {
    // All of them first, so that no client creates an empty one.
    let create = |channel: SavedChannel| async move {
        let name = channel.template.name.clone();
        in_the_way(copier.create(channel).await).map(|created| (name, created))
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
        // Each in a task of its own, because it takes a processor to verify a segment.
        let copy = |partition: Partition| async move {
            let name = partition.target.channel.clone();
            let own = Arc::clone(copier);
            let copied =
                copier.client.executor.start(async move { Box::pin(own.copy(&partition)).await }).await;
            in_the_way(copied.map_err(|_| OperationError::NoResult)?).map(|copied| (name, copied))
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

/// Returns an error that concerns only one channel as the inner error: the cluster refuses the channel, or has
/// another channel with its name, or a key of the channel is lost. The outer error ends the restore.
fn in_the_way<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(
            conflict @ (OperationError::OtherPartitions { .. }
            | OperationError::WithoutDelays { .. }
            | OperationError::Key(_)
            | OperationError::OlderRecords { .. }
            | OperationError::SourceMismatch { .. }
            | OperationError::BeyondUntil { .. }),
        ) => Ok(Err(conflict)),
        Err(refusal) if refusal.is_refusal() => Ok(Err(refusal)),
        result => result.map(Ok),
    }
}
