//! Exports the newest checkpoint for followers. If it is too old, requests a newer one first.
//!
//! A snapshot must include its receiver as a member. So the core names an entry that the checkpoint
//! must include. If the newest checkpoint is older, a new one is requested, and exported as soon as
//! it is durable. The request is repeated about every second and dropped after 30 s. If a follower
//! still needs the snapshot, the core requests it again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, RaftIndex};

use super::{Open, SnapshotManager, locked};
use crate::core::{ExportRequest, Input};
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::threads::apply_queue::ApplyInput;
use crate::snapshot::{SnapshotError, build_manifest};

/// How long an export waits for a new checkpoint.
const PATIENCE: Duration = Duration::from_secs(30);

impl SnapshotManager {
    /// Exports the group's newest checkpoint, or requests a newer one.
    pub(super) fn export(self: &Arc<Self>, request: ExportRequest) {
        let ExportRequest { group, at_least } = request;
        // The core repeats its request every few seconds. Listing thousands of files takes longer.
        if !locked(&self.exporting).insert(group) {
            return;
        }
        let offered = self.offer(group, at_least);
        locked(&self.exporting).remove(&group);
        match offered {
            Ok(true) => drop(locked(&self.wanted_exports).remove(&group)),
            Ok(false) => {
                locked(&self.wanted_exports).insert(group, (at_least, None));
                self.apply.push(ApplyInput::CheckpointSoon(vec![group]));
            }
            Err(reason) => {
                tracing::warn!(%group, "a follower needs a snapshot, but none can be exported: {reason}");
            }
        }
    }

    /// Exports the group's newest checkpoint for a peer that has requested it. If it is not new
    /// enough, requests a newer one and returns an error.
    pub(super) fn offer_newest(&self, group: GroupId, at_least: RaftIndex) -> Result<(), ReplicaError> {
        if !self.offer(group, at_least)? {
            self.apply.push(ApplyInput::CheckpointSoon(vec![group]));
            return Err(unavailable(group, "a newer checkpoint is being written"));
        }
        Ok(())
    }

    /// Called when a checkpoint of the group is durable. Exports it if an export waits for it.
    pub(in crate::runtime) fn checkpointed(self: &Arc<Self>, group: GroupId) {
        let wanted = locked(&self.wanted_exports).remove(&group);
        if let Some((at_least, _)) = wanted {
            self.spawn(move |snapshots| async move { snapshots.export(ExportRequest { group, at_least }) });
        }
    }

    /// Repeats the requests for checkpoints, and drops those that have waited too long.
    pub(super) fn remind(&self, now: Duration) {
        let mut wanted = locked(&self.wanted_exports);
        wanted.retain(|_, (_, since)| now.saturating_sub(*since.get_or_insert(now)) < PATIENCE);
        if !wanted.is_empty() {
            self.apply.push(ApplyInput::CheckpointSoon(wanted.keys().copied().collect()));
        }
    }

    /// Exports the newest checkpoint. Returns false if it does not include the entry `at_least`.
    fn offer(&self, group: GroupId, at_least: RaftIndex) -> Result<bool, ReplicaError> {
        let Some(Open { engine, exports, .. }) = self.files() else { return Ok(true) };
        let loaded = engine.load_checkpoint(group)?;
        let checkpoint = loaded.ok_or_else(|| unavailable(group, "there is no checkpoint"))?.newest;
        if checkpoint.applied.index < at_least {
            return Ok(false);
        }
        // From now on, a trim cannot delete a file that is about to be listed.
        let pin = engine.pin_checkpoint(&checkpoint);
        let cluster = engine.identity().cluster;
        let build = || build_manifest(engine.storage().as_ref(), engine.dir(), cluster, &checkpoint);
        let mut examined = BTreeSet::new();
        let manifest = loop {
            match build() {
                // Its frames may be whole, and only the header, the index or the footer damaged.
                Err(SnapshotError::NotExportable { log, base, .. })
                    if examined.insert((log, base)) && engine.look_again(log, base) => {}
                built => break built?,
            }
        };
        let offer = exports.offer(manifest, Arc::new(pin));
        let offer = offer.ok_or_else(|| unavailable(group, "the limit for exported snapshots is reached"))?;
        tracing::info!(%group, snapshot = %offer.snapshot, "exported a snapshot");
        self.metrics.snapshots_offered.inc();
        self.inbox.push_input(Input::SnapshotExported { group, offer });
        Ok(true)
    }
}

fn unavailable(group: GroupId, reason: &'static str) -> ReplicaError {
    SnapshotError::Unavailable { group, reason }.into()
}
