//! A slow follower gets a snapshot, while the leader takes entries and checkpoints.

use super::super::*;
use super::cluster::{Cluster, GROUP};

const ENTRY_BYTES: u16 = 4_000;

struct LoadedCluster {
    cluster: Cluster,
    leader: usize,
    slow: usize,
    proposed: u64,
}

impl LoadedCluster {
    /// The follower has begun to fetch a snapshot.
    fn fetching(catch_up_bytes_max: u64) -> Self {
        let mut cluster = Cluster::new(3, 7);
        cluster.limits.catch_up_bytes_max = catch_up_bytes_max;
        (0..3).for_each(|node| cluster.start(node));

        let leader = cluster.elect();
        let mut this = Self { cluster, leader, slow: (leader + 1) % 3, proposed: 0 };
        this.cluster.crash(this.slow);
        this.run(5);
        this.cluster.start(this.slow);
        this.run(10);
        assert_eq!(this.cluster.status(this.slow).snapshot, SnapshotPhase::Fetching);
        this
    }

    /// Each tick has an entry and a checkpoint.
    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.proposed += 1;
            self.cluster.propose(self.leader, self.proposed, &"x".repeat(ENTRY_BYTES.into()));
            self.cluster.run_for(1);
            match self.cluster.machines[self.leader].effects.exports.pop() {
                Some(export) => self.cluster.export(self.leader, export),
                None => self.cluster.checkpoint(self.leader),
            }
        }
    }

    /// Installs the snapshot that is being fetched. The leader then reads the next entries slowly.
    fn install(&mut self) {
        let snapshot = self.cluster.machines[self.slow].effects.fetches.remove(0).snapshot;
        self.cluster.input(
            self.slow,
            Input::SnapshotStaged { group: GROUP, snapshot, result: StagingOutcome::Ready },
        );
        self.run(10);
        self.cluster.install(self.slow);
        self.cluster.auto_log_reads = false;
        self.run(10);
        self.cluster.auto_log_reads = true;
        self.run(10);
    }

    fn has_caught_up(&self) -> bool {
        self.cluster.status(self.slow).last == self.cluster.status(self.leader).last
    }

    fn entries_kept(&self) -> u64 {
        let status = self.cluster.status(self.leader);
        status.last.get() + 1 - status.first.get()
    }
}

/// Regression: the leader forgot a follower each time that it repeated the snapshot, and again after the installation. It
/// compacted its raft log then, so a slow follower installed one snapshot after the other.
#[test]
fn one_snapshot_is_enough_for_a_slow_follower() {
    for (bytes_max, is_enough) in [(u64::MAX, true), (0, false)] {
        let mut loaded = LoadedCluster::fetching(bytes_max);
        loaded.run(2 * Ticks::default().snapshot_retry);
        loaded.install();
        assert_eq!(loaded.has_caught_up(), is_enough);
        assert!(loaded.entries_kept() <= 2);
    }
}

/// An export ends if the follower fetches its files from other nodes.
#[test]
fn the_entries_stay_after_the_export_has_ended() {
    let mut loaded = LoadedCluster::fetching(u64::MAX);
    let snapshot = loaded.cluster.machines[loaded.slow].effects.fetches[0].snapshot;
    loaded.cluster.input(loaded.leader, Input::SnapshotWithdrawn { group: GROUP, snapshot });
    loaded.run(2 * Ticks::default().snapshot_retry);
    loaded.install();
    loaded.run(Ticks::default().snapshot_retry);
    assert!(loaded.has_caught_up());
}

#[test]
fn the_kept_entries_have_a_limit_and_a_quicker_snapshot_then_succeeds() {
    let mut loaded = LoadedCluster::fetching(50 * u64::from(ENTRY_BYTES));
    let kept = (0..200).map(|_| {
        loaded.run(1);
        loaded.entries_kept()
    });
    let most = kept.max().unwrap();
    assert!((45..=52).contains(&most), "{most}");

    loaded.install();
    assert!(!loaded.has_caught_up());
    loaded.cluster.auto_snapshots = true;
    loaded.run(Ticks::default().snapshot_retry);
    assert!(loaded.has_caught_up());
}

#[test]
fn a_full_disk_keeps_no_entries() {
    let mut loaded = LoadedCluster::fetching(u64::MAX);
    let newest = loaded.cluster.machines[loaded.leader].checkpoint.applied;
    let full = Input::Checkpointed { group: GROUP, newest, compact_to: newest.index, spare_bytes: 0 };
    loaded.cluster.input(loaded.leader, full);
    assert_eq!(loaded.entries_kept(), 0);
}

#[test]
fn a_dead_follower_keeps_no_entries() {
    let mut loaded = LoadedCluster::fetching(u64::MAX);
    loaded.cluster.crash(loaded.slow);
    loaded.run(Ticks::default().snapshot_retry);
    assert!(loaded.entries_kept() > 100, "it may only restart");
    loaded.run(4 * Ticks::default().snapshot_retry);
    assert!(loaded.entries_kept() <= 2);
}
