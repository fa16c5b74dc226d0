//! Segments whose headers or footers are damaged.

use std::path::{Path, PathBuf};

use tidelog_engine::storage::{OpenMode, Position, read_whole};
use tidelog_state::logs::LogCommand;

use super::*;

const DAY_MICROS: u64 = 86_400_000_000;

impl Cluster {
    /// Starts a cluster whose scrubs come too late to help.
    async fn begin_unscrubbed(&mut self) -> (GroupId, LogId) {
        (self.settings.archived_beyond, self.settings.write_ahead_bytes) = (None, None);
        self.settings.scrub_micros = DAY_MICROS;
        self.begin().await
    }

    /// Ends two segments, and appends until the raft logs no longer have them. Returns their paths.
    async fn seal_two_segments(&self, group: GroupId, log: LogId) -> Vec<PathBuf> {
        let (mut base, mut paths) = (Offset::ZERO, Vec::new());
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
        let (whole, other) = (content(&paths[0]), content(&paths[1]));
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
