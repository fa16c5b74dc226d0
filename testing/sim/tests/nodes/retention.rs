//! Channels that nobody writes to any more: their records and files still disappear.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::Setting;
use tidelog_state::logs::LogCommand;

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
        cluster.settle(group).await;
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

/// Regression: a channel had lost the policy `compact` before each replica had reached the last goal. These replicas
/// then kept their tombstones for a day instead of `delete.retention.ms`, and differed from the others.
#[test]
fn tombstones_stay_for_the_set_time_also_if_a_goal_has_outlived_its_policy() {
    Cluster::new(1).play(async |cluster| {
        cluster.settings.archived_beyond = None;
        let (group, log) = cluster.begin_with_a_sealed_segment().await;
        let set = [(Setting::DeleteRetentionMs, 10_000)].into();
        let change = ChannelChange::Settings { set, reset: Vec::new() };
        let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
        cluster.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;
        cluster.append(group, log, 3).await;
        cluster.pause(Duration::from_secs(10)).await;

        let goal = CompactionGoal { keys: Offset(3), tombstones: Offset(3) };
        let compact = Command::Log { log, command: LogCommand::Compact { goal } };
        cluster.done(group, compact, |outcome| *outcome == Outcome::CompactionGoalSet(goal)).await;

        let finished = |cluster: &Cluster| {
            let readers = cluster.handles().into_iter().filter_map(|node| node.reader(log));
            readers.filter(|reader| reader.compacted().has_reached(goal)).count()
        };
        cluster.throughout(Duration::from_secs(9), "tombstones stay", |cluster| finished(cluster) == 0).await;
        cluster.wait("each replica removes them", |cluster| finished(cluster) == 3).await;
    });
}

/// One replica is down during the changes. Another one applies them again after a crash, or has them from its
/// checkpoint.
#[test]
fn replicas_have_equal_segments_after_changes_of_their_size() {
    Cluster::new(3).play(async |cluster| {
        cluster.settings.archived_beyond = None;
        let (group, log) = cluster.begin().await;
        cluster.kill(2);

        let mut end = 3;
        // 80 frames have about 10,000 bytes.
        for (bytes, segments) in [(4_096_u32, 3), (1 << 20, 3), (5_000, 6)] {
            let set = [(Setting::SegmentBytes, bytes.into())].into();
            let change = ChannelChange::Settings { set, reset: Vec::new() };
            let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
            cluster.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;

            let size = |cluster: &Cluster| cluster.node(1).reader(log).map(|reader| reader.segment_bytes());
            cluster.wait("the log has the size", |cluster| size(cluster) == Some(bytes.into())).await;
            for value in 0..80 {
                cluster.append(group, log, value).await;
            }

            end += 80;
            cluster.kill(1);
            cluster.start(1).await;
            cluster.wait_for_records(log, end).await;

            let files = cluster.nodes[0].disk.files();
            assert_eq!(
                files.iter().filter(|path| path.starts_with("/data/logs")).count(),
                segments,
                "{bytes}"
            );
        }

        cluster.start(2).await;
        cluster.wait_for_records(log, end).await;
        let of_logs = |node: &SimNode| node.disk.fingerprint_of(&|path| path.starts_with("/data/logs"));
        let all: Vec<_> = cluster.nodes.iter().map(of_logs).collect();
        assert_eq!(all, [all[0]; 3]);
    });
}
