//! A node returns to a disk that is almost full, and needs a snapshot. It catches up if its new records fit.

use std::path::PathBuf;

use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_state::logs::LogCommand;

use super::*;

/// Records of 2 KiB before and after the node was away.
const RECORDS: u64 = 96;
/// Space for about half of the new records.
const HALF_BYTES: u64 = RECORDS * 1024;
/// With this, the disk still lacks space for the new records.
const SMALL_RESERVE_BYTES: u64 = 64 << 10;
/// The old records and the new ones fit into this.
const LARGE_RESERVE_BYTES: u64 = 1 << 20;

/// What happens to the old records while node 2 is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldRecords {
    /// They are in small segments, and are trimmed.
    Trimmed,
    /// They are in the active segment, and are trimmed.
    TrimmedInActiveSegment,
    /// Their channel is deleted, and a new one gets the new records.
    Deleted,
    /// They stay. Only the disk reserve has space for the new ones.
    Kept,
}

impl Cluster {
    /// Starts node 2 again, without its links. Returns the group, and the log before and after the node was away.
    pub(crate) async fn return_to_small_disk(&mut self, old: OldRecords) -> (GroupId, LogId, LogId) {
        self.prepare_small_disks();
        if old == OldRecords::Kept {
            self.settings.reserve_bytes = LARGE_RESERVE_BYTES;
        }

        let (group, old_log) = self.begin().await;
        if old != OldRecords::TrimmedInActiveSegment {
            let command = LogCommand::SetSegmentBytes { bytes: 64 << 10 };
            self.done(group, Command::Log { log: old_log, command }, |_| true).await;
        }

        self.fill(group, old_log).await;
        // The raft log may only refer to this batch.
        self.append_two_kib(group, old_log).await;
        self.settle(group).await;
        self.kill(2);

        let new_log =
            if old == OldRecords::Deleted { self.replace_channel(group, old_log).await } else { old_log };
        match old {
            OldRecords::Trimmed | OldRecords::TrimmedInActiveSegment => {
                self.replace_records(group, new_log).await;
            }
            OldRecords::Deleted | OldRecords::Kept => self.fill(group, new_log).await,
        }

        self.start_without_links(old_log).await;
        self.nodes[2].disk.set_free_bytes(if old == OldRecords::Kept { 0 } else { HALF_BYTES });
        (group, old_log, new_log)
    }

    pub(crate) const fn prepare_small_disks(&mut self) {
        let settings = &mut self.settings;
        settings.archived_beyond = None;
        settings.checkpoint_bytes = 8 << 10;
        settings.write_ahead_bytes = Some(1);
        settings.reserve_bytes = SMALL_RESERVE_BYTES;
    }

    /// Appends the records, and waits until both checkpoints cover them.
    pub(crate) async fn fill(&self, group: GroupId, log: LogId) {
        for _ in 0..RECORDS {
            self.append_two_kib(group, log).await;
        }
        self.take_two_checkpoints(group).await;
    }

    async fn take_two_checkpoints(&self, group: GroupId) {
        for _ in 0..2 {
            self.done(group, Command::Checkpoint, |_| true).await;
            self.pause(Duration::from_secs(1)).await;
        }
    }

    /// Appends the records in new segments, and trims all older ones.
    pub(crate) async fn replace_records(&self, group: GroupId, log: LogId) {
        let start = self.node(1).reader(log).unwrap().end();
        let is_set = |outcome: &Outcome| *outcome == Outcome::LogStartSet { start };
        self.done(group, Command::Log { log, command: LogCommand::SetLogStart { start } }, is_set).await;
        self.fill(group, log).await;
    }

    async fn replace_channel(&self, group: GroupId, log: LogId) -> LogId {
        let delete = Command::Meta(MetaCommand::DeleteChannels(vec![log.generation]));
        self.done(GroupId::META, delete, |_| true).await;
        let is_gone = |node: &NodeHandle| node.catalogue().channel_of(log.generation).is_none();
        self.wait("the channel is deleted", |cluster| cluster.handles().iter().all(is_gone)).await;
        self.create_log_in(group).await
    }

    /// Creates a channel with a log in each group, and returns that of `group`.
    pub(crate) async fn create_log_in(&self, group: GroupId) -> LogId {
        let name = "history".to_owned();
        let uuid = ChannelUuid(2);
        let new = NewChannel { name, uuid, partitions: 6, replicas: None, segment_bytes: 64 << 10 };
        self.done(GroupId::META, Command::Meta(MetaCommand::create(vec![new])), |_| true).await;
        self.wait("node 0 knows it", |cluster| cluster.node(0).catalogue().channel("history").is_some())
            .await;
        let catalogue = self.node(0).catalogue();
        catalogue.channel("history").unwrap().logs().find(|(_, owner)| *owner == group).unwrap().0
    }

    pub(crate) async fn start_without_links(&mut self, log: LogId) {
        self.cut(2, 0);
        self.cut(2, 1);
        self.start(2).await;
        self.wait("the log is open", |cluster| cluster.node(2).reader(log).is_some()).await;
    }

    pub(crate) fn has_caught_up(&self, log: LogId) -> bool {
        let end_and_chain = |number| self.node(number).reader(log).map(|reader| reader.end_and_chain());
        end_and_chain(2) == end_and_chain(1)
    }

    /// Whether node 2 has the log open, and cannot read a record in the middle of the old ones.
    pub(crate) fn has_dropped_old_records(&self, log: LogId) -> bool {
        let reader = self.node(2).reader(log);
        let middle = Offset(RECORDS / 2);
        reader.is_some_and(|reader| reader.start() < middle && reader.read(middle, 1).is_err())
    }

    /// Node 2 gets all records, and stays the same replica.
    async fn catch_up(&self, group: GroupId, log: LogId) {
        let replica = self.running_replica(2, group).unwrap();
        self.links.join();
        self.wait("node 2 catches up", |cluster| cluster.has_caught_up(log)).await;

        assert_eq!(self.running_replica(2, group), Some(replica));
        let reader = self.node(2).reader(log).unwrap();
        let verified = reader.verify(reader.start(), u64::MAX).unwrap();
        assert_eq!((verified.next, verified.bad), (reader.end(), Vec::new()));
    }
}

/// Cuts the power of node 2 before each change of its disk, until it catches up without that. Returns the number of starts
/// without the old records.
fn cut_power_at_each_step(old: OldRecords) -> u32 {
    let mut returned = None;
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(old).await;
        let before = cluster.nodes[2].disk.changes();
        cluster.catch_up(group, log).await;
        assert!(cluster.node(2).metrics().snapshots_installed.get() > 0);
        returned = Some(cluster.nodes[2].disk.changes() - before);
    });

    let steps = returned.unwrap();
    let mut starts_without_records = 0;
    for step in (0..steps).step_by(sized(usize::try_from(steps / 5).unwrap(), 1)) {
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let (group, old_log, log) = cluster.return_to_small_disk(old).await;
            let replica = cluster.running_replica(2, group);
            let disk = cluster.nodes[2].disk.clone();
            disk.stop_at(disk.changes() + step);
            cluster.links.join();
            cluster.wait("the machine stops", |_| disk.is_stopped()).await;
            cluster.cut_power(2, Crash::PowerCut { seed: step });

            cluster.cut(2, 0);
            cluster.cut(2, 1);
            cluster.start(2).await;
            cluster.wait("the replica runs", |cluster| cluster.running_replica(2, group) == replica).await;
            starts_without_records += u32::from(cluster.has_dropped_old_records(old_log));

            let damage = cluster.node(2).reader(old_log).map(|reader| reader.file_damage());
            assert_eq!(damage.unwrap_or_default(), [], "step {step}");
            assert_eq!(cluster.node(2).metrics().recovered().damaged_offsets, 0, "step {step}");

            cluster.catch_up(group, log).await;
        });
    }
    starts_without_records
}

/// Regression: the node needed space for the new segments beside the old ones, and only the snapshot would have removed
/// those. It stayed behind until somebody deleted its data directory.
#[test]
fn a_returning_node_drops_its_trimmed_segments_and_survives_a_power_cut_at_each_step() {
    assert!(cut_power_at_each_step(OldRecords::Trimmed) > 0, "no power cut came before the installation");
}

/// Regression: the node kept each active segment. With many partitions, these had almost all of its obsolete records.
#[test]
fn it_also_drops_the_trimmed_records_of_an_active_segment() {
    assert!(
        cut_power_at_each_step(OldRecords::TrimmedInActiveSegment) > 0,
        "no power cut came before the installation"
    );
}

/// Regression: the node kept the files of the channels that were deleted while it was away.
#[test]
fn it_also_drops_the_records_of_a_deleted_channel() {
    assert!(cut_power_at_each_step(OldRecords::Deleted) > 0, "no power cut came before the installation");
}

/// Regression: each fetch wanted to leave 64 MiB free. So a full follower could not fetch 22 KB, and no later trim reached it.
#[test]
fn a_snapshot_may_use_the_disk_reserve_and_drops_no_other_record() {
    assert_eq!(cut_power_at_each_step(OldRecords::Kept), 0);
}

#[test]
fn a_snapshot_that_would_exhaust_the_disk_waits_for_space() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(OldRecords::Trimmed).await;
        cluster.fill(group, log).await;
        cluster.links.join();

        let has_staged = |cluster: &Cluster| {
            let is_staged = |path: &PathBuf| {
                path.starts_with("/data/staging") && path.extension() == Some("part".as_ref())
            };
            cluster.nodes[2].disk.files().iter().any(is_staged)
        };

        let waits = |cluster: &Cluster| !has_staged(cluster) && !cluster.has_caught_up(log);
        cluster.throughout(Duration::from_secs(20), "node 2 fetches no segment", waits).await;
        assert!(cluster.has_dropped_old_records(log));

        cluster.nodes[2].disk.set_free_bytes(1 << 20);
        cluster.catch_up(group, log).await;
    });
}

/// Regression: without space for the manifest, the node never learned which records are obsolete.
#[test]
fn a_manifest_that_finds_the_disk_full_releases_the_reserve() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(OldRecords::Kept).await;
        let disk = cluster.nodes[2].disk.clone();
        // No other write needs the reserve.
        disk.set_free_bytes(LARGE_RESERVE_BYTES / 2);
        let full = Fault::next(Operation::Write, Failure::NoSpace).on_path("manifest");
        disk.inject(Fault { lasting: Recurrence::Always, ..full });
        cluster.links.join();

        cluster.wait("the reserve is released", |_| !disk.files().contains(&"/data/reserve".into())).await;

        disk.clear_faults();
        cluster.catch_up(group, log).await;
    });
}

/// Regression: the fetch took the space that XFS had preallocated for used.
#[test]
fn preallocated_space_counts_as_free_for_a_snapshot() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, _, log) = cluster.return_to_small_disk(OldRecords::Trimmed).await;
        cluster.fill(group, log).await;
        let disk = &cluster.nodes[2].disk;
        let active = disk.files().into_iter().filter(|path| path.starts_with("/data/logs")).max().unwrap();
        disk.set_free_bytes(HALF_BYTES + (1 << 20));
        disk.preallocate(&active, 1 << 20);

        cluster.catch_up(group, log).await;
    });
}

/// Regression: on a full btrfs, the start could not write the votes again, and ended although it had its reserve.
#[test]
fn a_start_may_use_the_disk_reserve_for_the_votes() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.prepare_small_disks();
        let (_, log) = cluster.begin().await;
        cluster.kill(2);
        cluster.nodes[2].disk.inject(Fault::next(Operation::Write, Failure::NoSpace).on_path("votes"));

        cluster.start_without_links(log).await;
    });
}

/// Regression: a start did not release the reserve for the votes that it copies from the raft log. It also treated an
/// exhausted disk quota as a failure of the disk.
#[test]
fn a_start_uses_the_reserve_if_its_votes_find_no_space() {
    for (failure, has_lost_votes) in [(Failure::NoSpace, true), (Failure::NoQuota, false)] {
        let mut cluster = Cluster::new(1);
        cluster.settings.reserve_bytes = LARGE_RESERVE_BYTES;
        cluster.play(async |cluster| {
            let (group, log) = cluster.begin().await;
            cluster.settle(group).await;
            cluster.kill(2);

            let disk = &cluster.nodes[2].disk;
            if has_lost_votes {
                disk.storage().remove(&PathBuf::from(tidelog_sim::node::DATA).join("votes")).unwrap();
            }
            disk.inject(Fault::next(Operation::Write, failure.clone()).on_path("votes"));
            cluster.start(2).await;

            cluster.append(group, log, 3).await;
            cluster.wait_for_records(log, 4).await;
        });
    }
}
