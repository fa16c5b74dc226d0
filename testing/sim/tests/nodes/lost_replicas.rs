//! Replicas that have lost entries of their raft logs.

use std::path::Path;

use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_consensus::runtime::Confirmation;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_sim::node::DATA;

use super::*;

impl Cluster {
    /// Damages the last entry of a replica on a stopped node.
    fn damage_last_entry(&self, number: usize, status: &GroupStatus) {
        let (storage, dir) = (self.nodes[number].disk.storage(), Path::new(DATA).join("raft"));
        let path = dir.join(format!("entries-{}-{}", status.group, status.replica));
        let marks = storage.open(&path, OpenMode::CreateNew).unwrap();
        marks.write_at(Position::ZERO, &[&status.durable.index.get().to_le_bytes()]).unwrap();
    }
}

/// Story: a replica with a damaged entry asked for its replacement as soon as the meta group had a leader.
/// Its own group had no majority without it, so it gave up what may have been the only copy of records.
#[test]
fn a_replica_gives_itself_up_only_once_its_group_has_a_majority_without_it() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.kill(2);
        cluster.append(group, log, 3).await;
        cluster.wait_for_records(log, 4).await;
        let damaged = cluster.node(0).status(group).unwrap();
        cluster.kill(0);
        cluster.damage_last_entry(0, &damaged);
        cluster.start(0).await;

        let own = |cluster: &Cluster| cluster.node(0).status(group);
        cluster
            .wait("the replica halts, and the meta group works", |cluster| {
                own(cluster).is_some_and(|status| status.role == Role::Halted)
                    && cluster.node(0).confirmation() == Confirmation::Recent
            })
            .await;
        let is_kept = |cluster: &Cluster| !cluster.node(1).catalogue().is_lost(group, damaged.replica);
        cluster.throughout(Duration::from_secs(10), "the replica keeps its place", is_kept).await;

        cluster.start(2).await;
        let is_new = |cluster: &Cluster| own(cluster).is_some_and(|status| status.replica != damaged.replica);
        cluster.wait("the replica is replaced", is_new).await;
        cluster.wait_for_records(log, 4).await;
    });
}
