//! Replicas that have lost entries of their raft logs.

use std::future::poll_fn;
use std::path::Path;

use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_engine::defects::{Defect, play};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_node::placement::is_settled;
use tidelog_node::runtime::Confirmation;
use tidelog_sim::node::DATA;
use tidelog_state::logs::LogCommand;

use super::*;

impl Cluster {
    /// Damages the raft log of a replica on a stopped node, beyond repair.
    fn damage_raft_log(&self, number: usize, status: &GroupStatus) {
        let path = Path::new(DATA).join("raft").join(format!("group-{}-{}", status.group, status.replica));
        self.nodes[number].disk.storage().open(&path, OpenMode::CreateNew).unwrap();
    }

    /// Changes a bit in the footer of the first segment on a node.
    fn damage_footer(&self, number: usize) {
        let disk = &self.nodes[number].disk;
        let logs = Path::new(DATA).join("logs");
        let path = disk.files().into_iter().filter(|path| path.starts_with(&logs)).min().unwrap();
        let length = disk.storage().open(&path, OpenMode::Read).unwrap().len().unwrap();
        disk.flip_bit(&path, Position(length - 1), 0).unwrap();
        disk.drop_caches();
    }

    /// Deletes the checkpoints of a group on a stopped node.
    fn remove_checkpoints(&self, number: u64, group: GroupId) {
        let disk = &self.nodes[usize::try_from(number).unwrap()].disk;
        let dir = Path::new(DATA).join("checkpoints").join(group.to_string());
        for path in disk.files().iter().filter(|path| path.starts_with(&dir)) {
            disk.storage().remove(path).unwrap();
        }
    }

    /// Starts four nodes, and returns the one that becomes a learner of the meta group.
    async fn begin_with_meta_learner(&mut self) -> u64 {
        for number in 0..4 {
            self.start(number).await;
        }

        let role = |number| self.node(number).status(GroupId::META).map(|status| status.role);
        let learner = || (0..4).find(|number| role(*number) == Some(Role::Learner));
        let is_ready = |node: &NodeHandle| {
            let catalogue = node.catalogue();
            catalogue.nodes().count() == 4 && catalogue.group(GroupId::META).is_some_and(is_settled)
        };
        self.wait("one node is a learner", |all| learner().is_some() && all.handles().iter().all(is_ready))
            .await;
        learner().unwrap()
    }

    /// Returns in the step in which `holds` becomes true, before the nodes go on.
    pub(crate) async fn stop_at(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = self.now() + TIMEOUT;
        poll_fn(|_| {
            assert!(self.now() < deadline, "never true: {what}");
            if holds(self) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Story: a replica with a damaged raft log asked for its replacement as soon as the meta group had a leader.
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
        cluster.damage_raft_log(0, &damaged);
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

/// Story: the disk damaged a segment after a new replica had verified it for its snapshot, and before the
/// installation. The installation can neither end nor be undone. The node must come back without an operator.
#[test]
fn a_replica_is_replaced_if_a_reused_segment_is_damaged_before_the_installation() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin().await;
        let seal = Command::Log { log, command: LogCommand::EndSegment { base: Offset::ZERO } };
        cluster.done(group, seal, |_| true).await;

        let own = |cluster: &Cluster| cluster.node(0).status(group);
        let sealed = cluster.handles().iter().map(|node| node.status(group).unwrap().last).max().unwrap();
        let mut end = 3;
        // Then each snapshot has the sealed segment.
        while cluster.handles().iter().any(|node| node.status(group).unwrap().first <= sealed) {
            cluster.append(group, log, end).await;
            cluster.pause(Duration::from_millis(500)).await;
            end += 1;
        }

        cluster.append(group, log, end).await;
        cluster.wait_for_records(log, end + 1).await;
        // A node publishes its status with a delay.
        cluster.pause(Duration::from_secs(1)).await;

        let lost = own(cluster).unwrap();
        cluster.kill(0);
        cluster.damage_raft_log(0, &lost);
        cluster.start(0).await;

        let metrics = Arc::clone(&cluster.nodes[0].running.as_ref().unwrap().metrics);
        cluster.stop_at("a snapshot reuses the segment", |_| metrics.snapshot_bytes_reused.get() > 0).await;
        cluster.damage_footer(0);
        let halted = |cluster: &Cluster| own(cluster).and_then(|status| status.halted.clone());
        let names_staging =
            |cluster: &Cluster| halted(cluster).is_some_and(|why| why.to_string().contains("E1237"));
        cluster.stop_at("the new replica halts", names_staging).await;

        let second = own(cluster).unwrap().replica;
        let is_third = |cluster: &Cluster| own(cluster).is_some_and(|status| status.replica > second);
        cluster.wait("a third replica takes its place", is_third).await;

        let is_whole = |cluster: &Cluster| {
            let reader = cluster.node(0).reader(log).filter(|reader| reader.end() > Offset(end));
            reader.is_some_and(|reader| reader.verify(Offset::ZERO, u64::MAX).is_ok())
        };
        cluster.wait("it has all records, undamaged", is_whole).await;
    });
}

/// Regression: a node requested a new replica of the meta group, and was killed before it got the id. When it asked
/// again, the cluster had forgotten the lost replica and refused. So the node never got a catalogue.
#[test]
fn a_node_that_asks_again_for_its_replica_of_the_meta_group_gets_it() {
    for defect in [None, Some(Defect::RefuseRepeatedReplacement)] {
        play(defect);
        Cluster::of_size(1, 4).with_ordered_messages().play(async |cluster| {
            // A lost voter stays until its successor has caught up. A lost learner leaves at once.
            let number = cluster.begin_with_meta_learner().await;
            let own = |cluster: &Cluster| cluster.node(number).status(GroupId::META);
            let lost = own(cluster).unwrap().replica;
            cluster.kill(number);
            cluster.remove_checkpoints(number, GroupId::META);

            let other = cluster.handles().remove(0);
            cluster.start(number).await;
            // The node learns the id only after the group has added the new replica.
            cluster.stop_at("the node has asked", |_| other.catalogue().is_lost(GroupId::META, lost)).await;
            cluster.kill(number);

            let is_known = || other.catalogue().group(GroupId::META).unwrap().replicas.contains_key(&lost);
            cluster.wait("the cluster forgets the lost replica", |_| !is_known()).await;
            cluster.start(number).await;

            cluster.pause(TIMEOUT).await;
            let runs = own(cluster).is_some_and(|status| status.replica > lost && status.leader.is_some());
            assert_eq!(runs, defect.is_none(), "{defect:?}");
        });
    }
    play(None);
}
