//! Damaged replicas that have compacted a log differently far.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::storage::{Position, read_whole};
use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::Setting;
use tidelog_state::logs::LogCommand;
use tidelog_wire::lengths::wide;

use super::*;

/// The keys in each sealed segment. The second record of `deleted` is its tombstone.
const SEGMENTS: [[&str; 4]; 3] = [
    ["deleted", "first", "changed", "second"],
    ["changed", "third", "fourth", "fifth"],
    ["changed", "deleted", "sixth", "changed"],
];

/// Whether a merge meets an old checkpoint or a broken transfer depends on the seed.
const SEEDS: u64 = 6;

/// A log that node 1 has compacted, and node 0 has not. Node 2 is down.
struct UnevenLog {
    group: GroupId,
    log: LogId,
    bases: Vec<Offset>,
    goal: CompactionGoal,
}

/// What a compaction does with tombstones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tombstones {
    Kept,
    Removed,
}

impl Cluster {
    async fn begin_uneven(&mut self, tombstones: Tombstones) -> UnevenLog {
        self.settings.archived_beyond = None;
        self.settings.write_ahead_bytes = None;
        let (group, log) = self.begin().await;
        let set = [(Setting::DeleteRetentionMs, 1_000)].into();
        let change = ChannelChange::Settings { set, reset: Vec::new() };
        let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
        self.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;
        self.settle(group).await;
        self.kill(2);

        // A replica compacts only the segments that its checkpoints have.
        let process = self.nodes[0].running.as_ref().unwrap().process.number;
        self.processes.hang(process, "checkpointer", 30_000_000);

        let mut bases = vec![self.end_segment(group, log, Offset::ZERO).await];
        // So the checkpoint that hangs lacks the later segments.
        self.node(0).request_checkpoints();
        self.pause(Duration::from_secs(1)).await;

        for (number, keys) in SEGMENTS.into_iter().enumerate() {
            for key in keys {
                let batch = keyed(key, ((number, key) != (2, "deleted")).then_some("value"));
                let append = Command::Append { log, append_time: TimestampMs(1), batch };
                self.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
            }
            bases.push(self.end_segment(group, log, bases[number]).await);
        }

        self.append(group, log, 3).await;
        self.pause(Duration::from_secs(10)).await;
        let keys = bases[SEGMENTS.len()];
        let tombstones = if tombstones == Tombstones::Removed { keys } else { Offset::ZERO };
        let goal = CompactionGoal { keys, tombstones };
        let compact = Command::Log { log, command: LogCommand::Compact { goal } };
        self.done(group, compact, |outcome| *outcome == Outcome::CompactionGoalSet(goal)).await;

        let compacted = |cluster: &Self, number| cluster.node(number).reader(log).unwrap().compacted();
        self.wait("node 1 compacts the log", |cluster| compacted(cluster, 1).has_reached(goal)).await;
        assert_eq!(compacted(self, 0).keys, Offset::ZERO);
        UnevenLog { group, log, bases, goal }
    }

    /// Returns the base offset of the next segment.
    async fn end_segment(&self, group: GroupId, log: LogId, base: Offset) -> Offset {
        let end = Command::Log { log, command: LogCommand::EndSegment { base } };
        self.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
        self.node(1).reader(log).unwrap().end()
    }

    /// Flips a bit of `key` in one of [`SEGMENTS`], or of its first frame if the key is gone. The node finds that.
    fn damage_key(&self, number: u64, uneven: &UnevenLog, (segment, key): (usize, &str)) {
        let disk = &self.nodes[usize::try_from(number).unwrap()].disk;
        let reader = self.node(number).reader(uneven.log).unwrap();
        let path = reader.segment_path(uneven.bases[segment]);
        let bytes = read_whole(disk.storage().as_ref(), &path, 1 << 20).unwrap();
        let position = bytes.windows(key.len()).position(|found| found == key.as_bytes()).unwrap_or(100);
        disk.flip_bit(&path, Position(wide(position)), 0).unwrap();
        assert!(!reader.verify(Offset::ZERO, u64::MAX).unwrap().bad.is_empty());
    }

    /// Whether the segments of a node have these bytes.
    fn stores(&self, number: usize, key: &str) -> bool {
        let disk = &self.nodes[number].disk;
        disk.files().iter().filter(|path| path.starts_with("/data/logs")).any(|path| {
            let bytes = read_whole(disk.storage().as_ref(), path, 1 << 20).unwrap();
            bytes.windows(key.len()).any(|found| found == key.as_bytes())
        })
    }

    /// Waits until all nodes have the same intact files, with the last record of each key.
    async fn expect_healed(&mut self, UnevenLog { group, log, goal, .. }: UnevenLog) {
        let is_healed = |cluster: &Self| {
            cluster.handles().iter().all(|node| {
                let reader = node.reader(log).filter(|reader| reader.compacted().has_reached(goal));
                reader.is_some_and(|reader| reader.file_damage().is_empty())
            })
        };

        self.pause(TIMEOUT).await;
        self.wait("both replicas are repaired and compacted", is_healed).await;
        self.start(2).await;
        // It compacts only after two checkpoints, and an idle group takes none.
        for value in 4..7 {
            self.append(group, log, value).await;
            self.pause(Duration::from_secs(10)).await;
        }

        let of_logs = |node: &SimNode| node.disk.fingerprint_of(&|path| path.starts_with("/data/logs"));
        let are_equal =
            |cluster: &Self| cluster.nodes.iter().all(|node| of_logs(node) == of_logs(&cluster.nodes[0]));
        self.wait("the third replica gets the same files", are_equal).await;
        assert_eq!(self.node(0).reader(log).unwrap().verify(Offset::ZERO, u64::MAX).unwrap().bad, []);
        for key in SEGMENTS.into_iter().flatten() {
            assert_eq!(self.stores(0, key), key != "deleted" || goal.tombstones == Offset::ZERO, "{key}");
        }
    }
}

fn keyed(key: &str, value: Option<&str>) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let pushed = batch.push(TimestampMs(1), Some(key.as_bytes()), value.map(str::as_bytes), &[]);
    assert_eq!(pushed.unwrap(), PushOutcome::Taken);
    batch.build(None).unwrap().into_bytes()
}

/// Regression: a channel lost the policy `compact` while the checkpoints of one replica were late. The leader no longer
/// repeated the goal, so the idle group got no entry, and that replica kept the records that the others had removed.
#[test]
fn a_late_replica_reaches_the_goal_of_a_channel_that_is_no_longer_compacted() {
    Cluster::new(1).play(async |cluster| {
        let UnevenLog { log, goal, .. } = cluster.begin_uneven(Tombstones::Removed).await;
        let is_compacted =
            |cluster: &Cluster| cluster.node(0).reader(log).unwrap().compacted().has_reached(goal);
        cluster.pause(TIMEOUT).await;
        cluster.wait("node 0 compacts the log", is_compacted).await;
        assert!(!cluster.stores(0, "deleted"));
    });
}

/// Regression: a repair needed all segments as one other replica had them. So neither replica was ever repaired, and the
/// third one never caught up, although each record was intact on one of them.
///
/// Later, the merge waited for ever in an idle group: the older checkpoint of node 0 lacked the sealed segments.
#[test]
fn damaged_replicas_that_are_compacted_differently_far_repair_each_other() {
    let places = [[(0, "first"), (2, "sixth")], [(2, "deleted"), (0, "first")], [(1, "fifth"), (1, "third")]];
    for (seed, [behind, ahead]) in (1..=SEEDS).zip(places.into_iter().cycle()) {
        Cluster::new(seed).play(async |cluster| {
            let uneven = cluster.begin_uneven(Tombstones::Kept).await;
            cluster.damage_key(0, &uneven, behind);
            cluster.damage_key(1, &uneven, ahead);
            cluster.expect_healed(uneven).await;
        });
    }
}

/// Node 0 has the old value, and its tombstone is damaged. Node 1 has removed both.
///
/// Regression: one broken transfer ended the merge, so it had to get all segments in a row.
#[test]
fn a_replica_that_lacks_a_tombstone_also_takes_the_older_segments() {
    for seed in 1..=SEEDS {
        Cluster::new(seed).play(async |cluster| {
            let uneven = cluster.begin_uneven(Tombstones::Removed).await;
            cluster.damage_key(0, &uneven, (2, "deleted"));
            cluster.damage_key(1, &uneven, (2, "sixth"));
            cluster.expect_healed(uneven).await;
        });
    }
}

/// As before, but node 1 has damaged the gap of the old value. Now no replica knows that the key was deleted.
#[test]
fn damage_stays_if_its_repair_could_bring_a_deleted_key_back() {
    Cluster::new(5).play(async |cluster| {
        let uneven = cluster.begin_uneven(Tombstones::Removed).await;
        cluster.damage_key(0, &uneven, (2, "deleted"));
        cluster.damage_key(1, &uneven, (0, "deleted"));
        cluster.pause(TIMEOUT * 2).await;
        assert!(!cluster.node(0).reader(uneven.log).unwrap().damage().is_empty());
        assert!(!cluster.stores(1, "deleted"));
    });
}
