//! Channels that nobody writes to any more: their records and files still disappear.

use tidelog_consensus::entry::LogCommand;
use tidelog_consensus::entry::{ChannelChange, Setting};

use super::*;

impl Cluster {
    /// Number of segment files on the disks of all nodes.
    fn segment_files(&self) -> usize {
        let files = self.nodes.iter().flat_map(|node| node.disk.files());
        files.filter(|path| path.starts_with("/data/logs")).count()
    }

    /// Ends the only segment of a log, and waits until the checkpoints of all nodes name it.
    async fn begin_with_a_sealed_segment(&mut self) -> (GroupId, LogId) {
        let (group, log) = self.begin().await;
        let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset(0) } };
        self.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
        self.pause(Duration::from_secs(10)).await;
        (group, log)
    }
}

/// Regression: the older checkpoint kept the files until the group got another entry. With full disks, it never
/// got one.
#[test]
fn a_trim_frees_the_disks_without_further_appends() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_with_a_sealed_segment().await;
        let before = cluster.segment_files();
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(3) } };
        cluster.done(group, trim, |outcome| matches!(outcome, Outcome::LogStartSet { .. })).await;
        cluster.wait("each node deletes the segment", |cluster| cluster.segment_files() == before - 3).await;

        // The leader stops proposing checkpoints.
        let last = |cluster: &Cluster| cluster.node(0).status(group).unwrap().last;
        cluster.pause(Duration::from_secs(10)).await;
        let settled = last(cluster);
        cluster.pause(Duration::from_secs(30)).await;
        assert_eq!(last(cluster), settled);
    });
}

#[test]
fn a_channel_is_deleted_with_its_files_once_nobody_has_used_it_for_the_set_time() {
    Cluster::new(2).play(async |cluster| {
        let (_, log) = cluster.begin_with_a_sealed_segment().await;
        let set = [(Setting::DeleteUnusedMs, 300_000)].into();
        let change = ChannelChange::Settings { set, reset: Vec::new() };
        let limit = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
        cluster.done(GroupId::META, limit, |outcome| *outcome == Outcome::Noted).await;
        let exists = |cluster: &Cluster| cluster.node(0).catalogue().channel("orders").is_some();

        cluster.pause(Duration::from_secs(200)).await;
        cluster.node(1).note_use(log.generation);
        cluster.pause(Duration::from_secs(295)).await;
        assert!(exists(cluster), "a client of one node has used it");

        cluster.wait("the channel is deleted", |cluster| !exists(cluster)).await;
        cluster.wait("its files are deleted", |cluster| cluster.segment_files() == 0).await;
    });
}
