//! Decides which snapshot a follower gets, and when the leader sends it again.
//!
//! A follower needs a snapshot if the leader's raft log no longer has the entries that the follower lacks.
//! The leader then **exports** a checkpoint: it keeps the checkpoint's files, so that the follower can fetch
//! them.
//!
//! A follower refuses a snapshot whose members do not include it. So if the follower was added after the
//! newest checkpoint, the leader requests a newer checkpoint. If the follower has not caught up after
//! `snapshot_retry` ticks, the leader sends a snapshot again.
//!
//! Not here: the data of a snapshot ([`SnapshotData`]), its files (`crate::snapshot`), and the
//! entries after it (`super::catch_up`).

use std::collections::BTreeMap;

use raft::eraftpb::Snapshot;
use raft::{ProgressState, SnapshotStatus};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::RaftIndex;

use super::raft_node::RaftNode;
use crate::core::io::{Effects, ExportRequest, SnapshotMetadata};
use crate::core::members::conf_state;
use crate::core::snapshot_metadata::SnapshotData;

/// Snapshots that are under way to followers, and the request for a new one.
#[derive(Debug, Default)]
pub(super) struct Exports {
    /// Ticks that each follower has waited for a snapshot.
    waiting: BTreeMap<u64, u32>,
    /// Ticks since an export was requested, and the entry that it must include.
    requested: Option<(u32, RaftIndex)>,
}

impl Exports {
    pub(super) fn tick(&mut self) {
        if let Some((ticks, _)) = &mut self.requested {
            *ticks = ticks.saturating_add(1);
        }
    }

    /// Only a leader has followers.
    pub(super) fn forget_followers(&mut self) {
        self.waiting.clear();
    }

    /// Reports a snapshot as failed if the follower has not caught up in time. raft then probes the
    /// follower and sends the snapshot again.
    pub(super) fn retry(&mut self, raft: &mut RaftNode) {
        for peer in raft.membership.members.keys().map(|id| id.get()) {
            let progress = raft.state().prs().get(peer);
            if progress.is_none_or(|progress| progress.state != ProgressState::Snapshot) {
                self.waiting.remove(&peer);
                continue;
            }

            let ticks = self.waiting.entry(peer).or_default();
            *ticks = ticks.saturating_add(1);
            if *ticks >= raft.ticks.snapshot_retry {
                self.waiting.remove(&peer);
                raft.raw.report_snapshot(peer, SnapshotStatus::Failure);
            }
        }
    }

    /// Offers a snapshot to the followers that need one.
    pub(super) fn exported(&mut self, raft: &mut RaftNode, exported: &SnapshotMetadata) {
        self.requested = None;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = exported.snapshot.index.get();
        metadata.term = exported.snapshot.term.get();
        metadata.set_conf_state(conf_state(&exported.members));

        let nodes = exported.members.replicas.iter().copied().collect();
        let data = SnapshotData { digest: exported.digest, manifest_bytes: exported.manifest_bytes, nodes };
        snapshot.data = data.encode();
        raft.raw.mut_store().exported = Some(snapshot);
    }

    /// Requests an export if raft needed a snapshot and none was suitable. Repeats the request
    /// after `snapshot_retry` ticks, or at once if a newer checkpoint is needed.
    pub(super) fn request(&mut self, raft: &RaftNode, effects: &mut Effects) {
        let Some(at_least) = raft.raw.store().take_wanted_snapshot() else { return };
        let retry = raft.ticks.snapshot_retry;
        if self.requested.is_none_or(|(ticks, asked)| ticks >= retry || asked < at_least) {
            self.requested = Some((0, at_least));
            effects.exports.push(ExportRequest { group: raft.group, at_least });
        }
    }
}

/// Offers `snapshot` to no more followers.
pub(super) fn withdraw(raft: &mut RaftNode, snapshot: EntryId) {
    let exported = &mut raft.raw.mut_store().exported;
    if exported.as_ref().is_some_and(|held| held.get_metadata().index == snapshot.index.get()) {
        *exported = None;
    }
}
