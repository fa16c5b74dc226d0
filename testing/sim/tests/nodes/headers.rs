//! Segments whose headers or footers are damaged or unreadable.

use std::path::{Path, PathBuf};

use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{OpenMode, Position, read_whole};
use tidelog_state::logs::LogCommand;

use super::*;

impl Cluster {
    /// Starts a cluster without regular scrubs.
    async fn begin_unscrubbed(&mut self) -> (GroupId, LogId) {
        self.settings.archived_beyond = None;
        self.settings.write_ahead_bytes = None;
        self.settings.scrub_micros = 0;
        self.begin().await
    }

    /// Ends two segments, and appends until the raft logs no longer have them. Returns their paths.
    async fn seal_two_segments(&self, group: GroupId, log: LogId) -> Vec<PathBuf> {
        let mut base = Offset::ZERO;
        let mut paths = Vec::new();
        for value in 3..5 {
            let end = Command::Log { log, command: LogCommand::EndSegment { base } };
            self.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
            self.pause(Duration::from_secs(1)).await;
            let reader = self.node(0).reader(log).unwrap();
            paths.push(reader.segment_path(base));
            base = reader.end();
            self.append(group, log, value).await;
        }

        let sealed = self.handles().iter().map(|node| node.status(group).unwrap().last).max().unwrap();
        let deadline = self.now() + TIMEOUT * 10;
        while self.handles().iter().any(|node| node.status(group).unwrap().first <= sealed) {
            assert!(self.now() < deadline, "the raft logs keep their entries");
            self.append(group, log, 5).await;
            self.pause(Duration::from_millis(500)).await;
        }
        paths
    }
}

/// Regression: two replicas had a damaged byte in the headers of different segments. Neither could export a
/// snapshot, nothing repaired them, and the third replica never caught up.
#[test]
fn replicas_with_damaged_segment_headers_help_a_third_one_to_catch_up() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_unscrubbed().await;
        cluster.kill(2);
        let paths = cluster.seal_two_segments(group, log).await;
        for (node, path) in cluster.nodes.iter().zip(&paths) {
            node.disk.flip_bit(path, Position(25), 0).unwrap();
        }

        let end = cluster.node(0).reader(log).unwrap().end();

        cluster.start(2).await;
        cluster.wait_for_records(log, end.get()).await;
    });
}

/// Regression: only the footer of a segment was damaged on the leader. It exported no snapshots, so another replica
/// never got its data.
#[test]
fn replicas_with_damaged_segment_footers_help_a_third_one_to_catch_up() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_unscrubbed().await;
        cluster.kill(2);
        let paths = cluster.seal_two_segments(group, log).await;
        for (node, path) in cluster.nodes.iter().zip(&paths) {
            let length = node.disk.storage().open(path, OpenMode::Read).unwrap().len().unwrap();
            node.disk.flip_bit(path, Position(length - 1), 0).unwrap();
        }

        let end = cluster.node(0).reader(log).unwrap().end();

        cluster.start(2).await;
        cluster.wait_for_records(log, end.get()).await;
    });
}

/// Regression: a misdirected write had replaced a header by that of another segment. No verification
/// reported that, and nothing repaired it.
#[test]
fn a_segment_whose_header_cannot_be_rewritten_is_fetched_from_another_replica() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_unscrubbed().await;
        let paths = cluster.seal_two_segments(group, log).await;
        let disk = &cluster.nodes[0].disk;
        let content = |path: &Path| read_whole(disk.storage().as_ref(), path, 1 << 20).unwrap_or_default();
        let whole = content(&paths[0]);
        let other = content(&paths[1]);

        for (position, (own, foreign)) in (0..80).zip(whole.iter().zip(&other)) {
            for bit in (0..8).filter(|bit: &u8| (own ^ foreign) & (1_u8 << *bit) != 0) {
                disk.flip_bit(&paths[0], Position(position), bit).unwrap();
            }
        }

        let verified = cluster.node(0).reader(log).unwrap().verify(Offset::ZERO, u64::MAX).unwrap();
        assert_eq!(verified.bad.len(), 1, "{verified:?}");
        cluster.wait("the segment is as before", |_| content(&paths[0]) == whole).await;
    });
}

impl Cluster {
    /// Makes the block at `place` of a segment unreadable on a node, where `place` gets the length. Returns the old content.
    fn spoil_block(&self, node: usize, path: &Path, place: fn(u64) -> u64) -> Vec<u8> {
        let disk = &self.nodes[node].disk;
        let whole = read_whole(disk, path, 1 << 20).unwrap();
        let position = place(u64::try_from(whole.len()).unwrap());
        disk.spoil(path, position..position + 1).unwrap();
        whole
    }

    /// Waits until a node's file begins with these bytes again.
    async fn wait_for_content(&self, node: usize, path: &Path, whole: &[u8]) {
        let content = || read_whole(&self.nodes[node].disk, path, 1 << 20).unwrap_or_default();
        self.wait("the segment is as before", |_| content().starts_with(whole)).await;
    }

    /// Appends until the first segment has three blocks. Returns its path.
    async fn fill_blocks(&self, group: GroupId, log: LogId) -> PathBuf {
        let reader = self.node(0).reader(log).unwrap();
        while reader.appended_bytes() < 10_000 {
            self.append(group, log, 5).await;
        }
        assert_eq!(reader.segment_end(Offset::ZERO), reader.end());
        reader.segment_path(Offset::ZERO)
    }
}

const HEADER: fn(u64) -> u64 = |_| 0;
const FOOTER: fn(u64) -> u64 = |length| length - 1;

/// Regression: the leader had a bad block at the header or the footer of a segment that no client read. Its exports failed, and
/// only a scrub started the repair.
#[test]
fn a_bad_block_that_only_an_export_meets_is_repaired() {
    for place in [HEADER, FOOTER] {
        Cluster::new(1).play(async |cluster| {
            let (group, log) = cluster.begin_unscrubbed().await;
            cluster.settle(group).await;
            let leader = cluster.node(0).leader(group).unwrap().get();
            let away = if leader == 2 { 1 } else { 2 };
            let path = cluster.fill_blocks(group, log).await;
            cluster.kill(away);
            cluster.seal_two_segments(group, log).await;

            let leader = usize::try_from(leader).unwrap();
            let whole = cluster.spoil_block(leader, &path, place);
            let end = cluster.node(0).reader(log).unwrap().end();

            cluster.start(away).await;
            cluster.wait_for_content(leader, &path, &whole).await;
            cluster.wait_for_records(log, end.get()).await;
        });
    }
}

/// Regression: the last block of the active segment was bad. Each append wrote a part of it and failed, and so did the cut
/// of each recovery. The replica stayed halted, and so nothing repaired it.
#[test]
fn a_replica_whose_active_segment_ends_in_a_bad_block_catches_up() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_unscrubbed().await;
        let path = cluster.fill_blocks(group, log).await;
        cluster.pause(Duration::from_secs(40)).await;
        let whole = cluster.spoil_block(1, &path, FOOTER);

        cluster.append(group, log, 6).await;
        cluster.wait_for_content(1, &path, &whole).await;
        cluster.append(group, log, 7).await;
        cluster.wait_for_records(log, cluster.node(0).reader(log).unwrap().end().get()).await;

        let bases = |node| {
            Vec::from_iter(
                cluster.node(node).reader(log).unwrap().segment_files().iter().map(|file| file.base),
            )
        };
        assert_eq!(bases(1), bases(0));
    });
}

/// Regression: the leader could not read the header of its active segment. So the segment never ended by its age, and the
/// archive lacked its records until a scrub started the repair.
#[test]
fn a_bad_block_that_only_the_archive_meets_is_repaired() {
    Cluster::new(1).play(async |cluster| {
        cluster.settings.archived_beyond = Some(1 << 30);
        cluster.settings.write_ahead_bytes = None;
        cluster.settings.scrub_micros = 0;

        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let leader = usize::try_from(cluster.node(0).leader(group).unwrap().get()).unwrap();
        cluster.pause(Duration::from_secs(10)).await;

        let archived = |cluster: &Cluster| -> u64 {
            cluster.handles().iter().map(|node| node.metrics().archived_bytes.get()).sum()
        };
        let before = archived(cluster);
        let reader = cluster.node(0).reader(log).unwrap();
        let path = reader.segment_path(reader.end());
        cluster.append(group, log, 6).await;

        // The node must not learn the age of the segment before the block goes bad.
        let disk = &cluster.nodes[leader].disk;
        let fault = Fault::next(Operation::Open, Failure::Io).on_path(path.to_str().unwrap());
        disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        cluster.pause(Duration::from_secs(10)).await;
        disk.clear_faults();
        assert_eq!(archived(cluster), before);

        let whole = cluster.spoil_block(leader, &path, HEADER);

        cluster.wait_for_content(leader, &path, &whole).await;
        cluster.wait("the archive has the segment", |cluster| archived(cluster) > before).await;
    });
}
