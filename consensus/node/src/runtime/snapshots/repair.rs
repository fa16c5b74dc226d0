//! Fetches segments that this node's disk has lost or damaged, for a replica with a complete raft log.
//!
//! Such a replica still has all its votes and entries. It continues to vote and to acknowledge, so no leader
//! sends it a snapshot. But no entry restores the data before its newest checkpoint.
//!
//! 1. The replica requests a *manifest* from the other nodes: a checkpoint with the list of its files. The
//!    manifest must be at least as new as its own checkpoint was at the first request. The replica waits
//!    until a node has written such a checkpoint.
//! 2. The replica fetches the files in this manifest that are missing or damaged here, while it keeps
//!    running.
//! 3. The replica is stopped. The files and the checkpoint of the manifest are installed, and it continues
//!    from that checkpoint as after a restart (`crate::runtime::replicas`).
//!
//! If the core needs a snapshot of the raft group, that fetch has priority.
//!
//! A manifest may list a compacted file that only its node has, and that is damaged there. So each failure
//! moves the request to the next node. If no manifest helps, the compactor merges single segments
//! (`crate::maintenance`).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tidelog_consensus::core::{Input, MANIFEST_BYTES_MAX, SnapshotFetch};
use tidelog_consensus::snapshot::{Manifest, SnapshotError, SnapshotPart, SnapshotRequest, digest, repair};
use tidelog_consensus::transport::{Network, TransportError};
use tidelog_engine::replica::{EntryId, Pin};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex};
use tokio::sync::Mutex;

use super::{FETCH_PAUSE, Purpose, SnapshotManager, SnapshotResources, logs_named, remove_deleted};
use crate::runtime::replicas::error::ReplicaError;

/// A repair logs at most this many of its ranges.
const RANGES_SHOWN: usize = 100;
/// Longest wait for the checkpoint of another node. The repairs of other groups wait meanwhile.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(10);

/// The staged files of a repair. They are kept as long as this exists.
pub(in crate::runtime) struct Repair {
    pub(in crate::runtime) group: GroupId,
    /// The last entry in the staged checkpoint.
    pub(in crate::runtime) snapshot: EntryId,
    pub(in crate::runtime) digest: u64,
    /// The node that sent the manifest.
    from: NodeId,
    /// The records that the repair restores.
    damaged: Vec<(LogId, Range<Offset>)>,
    /// Locked while a fetch writes to the staging directory of the group.
    staging_lock: Arc<Mutex<()>>,
    _pin: Pin,
}

impl SnapshotManager {
    /// Stages the segments that the group needs for the `damaged` ranges. Returns `None` if the
    /// core needs another snapshot of the group, or if the node is ending.
    pub(in crate::runtime) async fn stage_repair(
        &self,
        group: GroupId,
        damaged: Vec<(LogId, Range<Offset>)>,
    ) -> Result<Option<Repair>, ReplicaError> {
        let staged = self.fetch_repair(group, damaged).await;
        if staged.is_err() {
            self.fetches.lock().entry(group).or_default().failed_repairs += 1;
        }
        staged
    }

    /// Number of failed repairs of the group since its last successful one.
    pub(in crate::runtime) fn failed_repairs(&self, group: GroupId) -> usize {
        self.fetches.lock().get(&group).map_or(0, |fetch| fetch.failed_repairs)
    }

    /// Forgets the failed repairs of all groups but those that are `kept`.
    pub(in crate::runtime) fn keep_failed_repairs(&self, kept: impl Fn(GroupId) -> bool) {
        let mut fetches = self.fetches.lock();
        fetches
            .iter_mut()
            .filter(|(group, _)| !kept(**group))
            .for_each(|(_, fetch)| fetch.failed_repairs = 0);
    }

    /// Ends the export of the group. Returns whether there was one.
    pub(in crate::runtime) fn withdraw_export(&self, group: GroupId) -> bool {
        let Some(snapshot) = self.files().and_then(|open| open.exports.withdraw(group)) else { return false };
        self.inbox.push_input(Input::SnapshotWithdrawn { group, snapshot });
        true
    }

    async fn fetch_repair(
        &self,
        group: GroupId,
        damaged: Vec<(LogId, Range<Offset>)>,
    ) -> Result<Option<Repair>, ReplicaError> {
        let Some(SnapshotResources { engine, transport: Some(transport), .. }) = self.files() else {
            return Ok(None);
        };
        let newest = engine.load_checkpoint(group)?;
        let at_least = newest.map_or(RaftIndex::ZERO, |loaded| loaded.newest.applied.index);
        drop(engine);

        let offer = self.wait_for_newest(transport.as_ref(), group, at_least).await?;
        let staging_lock = {
            let mut fetches = self.fetches.lock();
            let fetch = fetches.entry(group).or_default();
            if fetch.wanted.is_some() || fetch.pinned.is_some() {
                return Ok(None);
            }
            fetch.wanted = Some(offer);
            Arc::clone(&fetch.staging_lock)
        };

        let _guard = staging_lock.lock().await;
        let staged = self.fetch_all(offer, &Purpose::Repair(damaged.clone())).await;
        if self.is_wanted(&offer) {
            self.release_fetch(group);
        }

        let Some((staged, pin)) = staged? else { return Ok(None) };
        let SnapshotFetch { snapshot, digest, from, .. } = offer;
        let fetched_bytes = staged.fetched_bytes;
        tracing::info!(%group, %snapshot, fetched_bytes, "staged segments for a repair");
        let staging_lock = Arc::clone(&staging_lock);
        Ok(Some(Repair { group, snapshot, digest, from, damaged, staging_lock, _pin: pin }))
    }

    /// Asks until a node has a checkpoint with the entry `at_least`. A request makes it write one. A later repair could not
    /// use that checkpoint, because this replica may have a newer one by then: a backup or a high load causes many.
    async fn wait_for_newest(
        &self,
        transport: &dyn Network,
        group: GroupId,
        at_least: RaftIndex,
    ) -> Result<SnapshotFetch, ReplicaError> {
        let mut waited = Duration::ZERO;
        loop {
            let offer = self.ask_for_newest(transport, group, at_least).await;
            let is_hopeless = self.files().is_none() || transport.connected().is_empty();
            if offer.is_ok() || is_hopeless || waited >= CHECKPOINT_WAIT {
                return offer;
            }
            self.executor.sleep(FETCH_PAUSE).await;
            waited += FETCH_PAUSE;
        }
    }

    /// Requests the newest manifest from one node after the other, until one is new enough.
    async fn ask_for_newest(
        &self,
        transport: &dyn Network,
        group: GroupId,
        at_least: RaftIndex,
    ) -> Result<SnapshotFetch, ReplicaError> {
        let nobody = SnapshotError::Unavailable { group, reason: "no other node is connected" };
        let mut last = nobody.into();
        let mut peers = transport.connected();
        let first = self.failed_repairs(group).checked_rem(peers.len()).unwrap_or(0);
        peers.rotate_left(first);

        for peer in peers {
            match newest_of(transport, peer.node, group, at_least).await {
                Ok(offer) => return Ok(offer),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Installs the staged files. The group's state machine must be closed, and its raft log must
    /// have all later entries.
    pub(in crate::runtime) async fn put_repair(
        &self,
        staged: &Repair,
        catalogue: &Catalogue,
    ) -> Result<(), ReplicaError> {
        let Repair { group, snapshot, digest, from, damaged, staging_lock, .. } = staged;
        let _guard = staging_lock.lock().await;
        let SnapshotResources { engine, .. } = self.files().ok_or(ReplicaError::Stopping)?;
        let before = logs_named(&engine, *group);
        let _pin = super::splits::keep_files(&engine, *group, *digest)?;
        let checkpoint =
            repair(&engine, *group, *snapshot, *digest).map_err(|error| self.end_if_fatal(error))?;
        remove_deleted(&engine, &checkpoint, &before);
        self.fetches.lock().entry(*group).or_default().failed_repairs = 0;
        self.metrics.snapshots_installed.inc();
        for (log, records) in damaged.iter().take(RANGES_SHOWN) {
            let channel = catalogue.name_of(log.generation);
            tracing::info!(%log, channel, from = %records.start, to = %records.end, node = %from, "repaired damaged records");
        }

        self.transfers.finish(*group, Some((damaged.clone(), *from)));
        let ranges = damaged.len();
        tracing::info!(%group, %snapshot, ranges, node = %from, "replaced damaged segments with copies from another node");
        Ok(())
    }
}

async fn newest_of(
    transport: &dyn Network,
    from: NodeId,
    group: GroupId,
    at_least: RaftIndex,
) -> Result<SnapshotFetch, ReplicaError> {
    let request = SnapshotRequest { group, digest: at_least.get(), part: SnapshotPart::Newest }.encode();
    let bytes = fetch_whole(transport, from, request).await?;
    let unusable = |fault| SnapshotError::Manifest { group, digest: digest(&bytes), fault };
    let manifest = Manifest::decode(&bytes).map_err(unusable)?;
    if manifest.group != group || manifest.snapshot.index < at_least {
        return Err(SnapshotError::WrongManifest { group, node: from }.into());
    }

    let manifest_bytes = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    let snapshot = manifest.snapshot;
    let digest = digest(&bytes);
    Ok(SnapshotFetch { group, from, snapshot, digest, manifest_bytes })
}

/// Fetches an object that is at most as long as a manifest.
pub(super) async fn fetch_whole(
    transport: &dyn Network,
    from: NodeId,
    request: Bytes,
) -> Result<Bytes, TransportError> {
    let mut transfer = transport.fetch(from, request, 0).await?;
    let mut bytes = BytesMut::new();
    while let Some(piece) = transfer.next().await? {
        bytes.extend_from_slice(&piece);
        if u64::try_from(bytes.len()).is_ok_and(|bytes| bytes > MANIFEST_BYTES_MAX) {
            break;
        }
    }
    Ok(bytes.freeze())
}
