//! A damaged replica takes frames from another one that has compacted the log differently far.

use tidelog_engine::log::compaction::Merge;
use tidelog_engine::storage::Position;
use tidelog_testkit::sized;

use super::*;
use crate::world::empty_replica;

impl Replica {
    /// Flips a bit in the frames of a segment, and finds that.
    fn damage(&self, random: u64, base: Offset) {
        let bytes = self.engine.serve_copy(LOG, base).unwrap().unwrap().bytes();
        // Between the header and the trailer.
        let position = Position(80 + random % (bytes - 100));
        self.disk.flip_bit(&segment_path(base.get()), position, 1).unwrap();
        self.reader().verify(Offset::ZERO, u64::MAX).unwrap();
    }

    /// Merges with `other` as far as possible. `None` if the machine has stopped.
    pub(super) fn merge(&self, other: &Self, goal: CompactionGoal) -> Option<()> {
        let mut merge = Merge::new(self.reader());
        while let Some(at) = merge.next_segment(goal) {
            let served = other.engine.serve_copy(LOG, at).unwrap().unwrap();
            let mut copy = merge.begin_fetch().ok()?;
            let mut position = 0;
            while position < served.bytes() {
                let bytes = served.read(position, 1_000).unwrap();
                position += u64::try_from(bytes.len()).unwrap();
                copy.push(&bytes).ok()?;
            }

            match merge.write(&copy, goal).ok()? {
                Some(mut merged) => drop(merge.replace(&mut merged).ok()?.unwrap()),
                None => merge.skip(),
            }
        }
        Some(())
    }

    fn is_damaged(&self) -> bool {
        !self.reader().file_damage().is_empty()
    }

    fn bases(&self) -> Vec<Offset> {
        self.reader().segment_files().iter().map(|file| file.base).collect()
    }
}

/// A log with many keys, so that old segments keep records, and a tombstone is often the last record of its key.
fn written_with_many_keys() -> (SimDisk, LogState) {
    let (disk, engine, mut writer) = empty_replica(1);
    for index in 1..=LAST {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for random in (0..=mixed(index) % 2).map(|record| mixed(index * 10 + record)) {
            let key = format!("key {}", random % 90);
            let value = format!("{random:060}");
            let value = (!(random / 90).is_multiple_of(3)).then_some(value.as_bytes());
            assert_eq!(
                builder.push(TimestampMs(1), Some(key.as_bytes()), value, &[]),
                Ok(PushOutcome::Taken)
            );
        }

        let raft_index = RaftIndex(index);
        let leader_epoch = LeaderEpoch(5);
        let stamp = AppendStamp { raft_index, append_time: TimestampMs(1), leader_epoch, chain: None };
        writer.append(&builder.build(None).unwrap(), stamp).unwrap();
    }

    make_checkpoint(&engine, LAST - 1, &writer);
    let state = make_checkpoint(&engine, LAST, &writer);
    (disk, state)
}

/// Two replicas are compacted to random goals, and damaged in random places. A wrong merge would leave other files.
#[test]
fn a_merge_ends_with_the_files_of_an_undamaged_replica_or_leaves_the_damage() {
    let (disk, state) = written_with_many_keys();
    let whole = Replica::on(disk.fork(), &state);
    let bases = whole.bases();
    let last = goal(&whole.reader()).keys;
    let last = CompactionGoal { keys: last, tombstones: last };
    whole.compact(last, KEYS_MAX, 1 << 20);

    let mut repaired = 0;
    let cases = sized(30, 300);
    for case in 0..cases {
        let random = |number: u64| mixed(case * 100 + number);
        let pick = |number: u64, count: usize| bases[usize::try_from(random(number)).unwrap() % count];
        let [(one, first), (other, second)] = [0, 10].map(|from| {
            let replica = Replica::on(disk.fork(), &state);
            let keys = pick(from, bases.len());
            let goal = CompactionGoal { keys, tombstones: pick(from + 1, bases.len()).min(keys) };
            replica.compact(goal, KEYS_MAX, 1 << 20);
            replica.damage(random(from + 2), pick(from + 3, bases.len() - 1));
            (replica, goal)
        });

        let goal = CompactionGoal { tombstones: first.tombstones.max(second.tombstones), ..last };
        let holes = one.reader().damage();
        let others = other.reader().damage();
        let (behind, ahead) = if first.keys <= second.keys { (&holes, &others) } else { (&others, &holes) };
        let are_apart = holes[0].end <= others[0].start || others[0].end <= holes[0].start;
        let knows_deletions =
            first.keys.min(second.keys) >= goal.tombstones || behind[0].start < ahead[0].start;

        for (replica, source) in [(&one, &other), (&other, &one), (&one, &other)] {
            replica.merge(source, goal).unwrap();
            if !replica.is_damaged() {
                replica.compact(goal, KEYS_MAX, 1 << 20);
            }
        }

        for replica in [&one, &other] {
            assert!(!(replica.is_damaged() && are_apart && knows_deletions), "case {case}");
            if !replica.is_damaged() {
                replica.compact(last, KEYS_MAX, 1 << 20);
                assert_eq!(replica.files(), whole.files(), "case {case}");
                repaired += 1;
            }
        }
    }

    let replicas = 2 * cases;
    assert!((replicas * 2 / 3..replicas).contains(&repaired), "{repaired} of {replicas} replicas");
}

/// The replica has lost a segment with tombstones that the other one has removed.
#[test]
fn a_crash_at_any_point_of_a_merge_brings_no_deleted_key_back() {
    let (disk, state) = written_with_many_keys();
    let ahead = Replica::on(disk.fork(), &state);
    let bases = ahead.bases();
    let keys = goal(&ahead.reader()).keys;
    let goal = CompactionGoal { keys, tombstones: keys };
    ahead.compact(goal, KEYS_MAX, 1 << 20);

    let lost = segment_path(bases[bases.len() - 2].get());
    disk.storage().remove(&lost).unwrap();
    disk.storage().sync_dir(lost.parent().unwrap()).unwrap();

    let start = |disk: SimDisk| {
        let replica = Replica::on(disk, &state);
        replica.reader().verify(Offset::ZERO, u64::MAX).unwrap();
        replica
    };

    for points in 0.. {
        let replica = start(disk.fork());
        replica.disk.stop_at(replica.disk.changes() + points);
        let is_done = replica.merge(&ahead, goal).is_some() && !replica.disk.is_stopped();
        let Replica { disk: stopped, engine, writer } = replica;
        drop((writer, engine));

        for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: points }] {
            let disk = stopped.fork();
            disk.crash(crash);
            let again = start(disk);
            again.merge(&ahead, goal).unwrap();
            again.compact(goal, KEYS_MAX, 1 << 20);
            assert_eq!(again.files(), ahead.files(), "point {points}, {crash:?}");
        }

        if is_done {
            assert!(points > 20, "{points} points");
            break;
        }
    }
}

/// Regression: a segment without a file counted as a part of the one before it. If that was intact, the merge passed both.
#[test]
fn a_lost_file_behind_an_intact_one_is_merged() {
    let (disk, state) = written_with_many_keys();
    let ahead = Replica::on(disk.fork(), &state);
    let bases = ahead.bases();
    let goal = CompactionGoal { keys: goal(&ahead.reader()).keys, tombstones: bases[1] };
    ahead.compact(goal, KEYS_MAX, 1 << 20);
    disk.storage().remove(&segment_path(bases[3].get())).unwrap();

    let replica = Replica::on(disk, &state);
    replica.reader().verify(Offset::ZERO, u64::MAX).unwrap();
    replica.merge(&ahead, goal).unwrap();
    assert!(!replica.is_damaged());
}

/// Regression: the trailer of a copy decided where the new file ended, so a wrong one cut intact frames off.
#[test]
fn a_copy_that_ends_too_early_replaces_nothing() {
    let (disk, state) = written_with_many_keys();
    let other = Replica::on(disk.fork(), &state);
    let replica = Replica::on(disk, &state);
    let goal = goal(&other.reader());
    let bases = other.bases();
    replica.damage(0, bases[0]);

    let served = other.engine.serve_copy(LOG, bases[0]).unwrap().unwrap();
    let file = served.read(0, 1 << 20).unwrap();
    let mut merge = Merge::new(replica.reader());
    merge.next_segment(goal).unwrap();
    for end in 1..=bases[1].get() {
        let mut copy = merge.begin_fetch().unwrap();
        let fields = [0, end].map(u64::to_le_bytes).concat();
        copy.push(&[&file[..], &fields, &crc32c::crc32c(&fields).to_le_bytes()].concat()).unwrap();
        assert_eq!(merge.write(&copy, goal).unwrap().is_some(), end == bases[1].get(), "{end}");
    }
}
