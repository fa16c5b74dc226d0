//! Breaks each invariant of a log by a change in memory. The log must be fenced with the name of
//! the invariant, another log must continue, and a new opening must find everything in the files.

use std::path::Path;

use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::{
    ClusterId, Generation, GroupId, Incarnation, LeaderEpoch, NodeId, Offset, Partition, RaftIndex,
    TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;
use crate::checkpoint::{Checkpoint, CheckpointError, EntryId, LogCheckpoint, LogConfig, Members, store};
use crate::directory::{NewIdentity, Options};
use crate::locks::Arc;
use crate::log::compaction::CompactionProgress;
use crate::log::writing::writer::ActiveSegment;
use crate::log::{AppendError, AppendStamp, AppendedBatch, LogWriter, SyncError};
use crate::producers::ProducerTable;
use crate::replica::Engine;
use crate::segment::state::SegmentState;
use crate::storage::Position;
use crate::storage::sim_disk::SimDisk;

const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };
const OTHER: LogId = LogId { generation: Generation(1), partition: Partition(1) };
/// Three batches fill a segment.
const CONFIG: LogConfig = LogConfig { segment_bytes: 512, epoch_base: 0 };

fn engine() -> Arc<Engine> {
    let disk = SimDisk::new(1);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
    Engine::format(&disk.storage(), Path::new("/data"), new).unwrap();
    let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
    Engine::open(disk.storage(), Path::new("/data"), options).unwrap()
}

fn batch() -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(TimestampMs(1), None, Some(b"paid"), &[]), Ok(PushOutcome::Taken));
    builder.build(None).unwrap()
}

fn append(writer: &mut LogWriter, entry: u64) -> Result<AppendedBatch, AppendError> {
    let raft_index = RaftIndex(entry);
    let append_time = TimestampMs(1);
    let leader_epoch = LeaderEpoch(1);
    writer.append(&batch(), AppendStamp { raft_index, append_time, leader_epoch, chain: None })
}

/// Appends two batches, changes the log in memory, and appends until that fails.
fn breaks(invariant: LogInvariant, change: impl FnOnce(&mut LogWriter)) {
    let engine = engine();
    let open = |log| engine.open_log(log, CONFIG, None).unwrap().0;
    let mut writer = open(LOG);
    let mut other = open(OTHER);
    let before = [1, 2].map(|entry| append(&mut writer, entry).unwrap());
    change(&mut writer);

    let failed = (3..9).find_map(|entry| append(&mut writer, entry).err());
    let Some(AppendError::Broken(found)) = failed else { panic!("{invariant:?}: {failed:?}") };
    assert_eq!((found.log, found.invariant), (LOG, invariant), "{found}");
    assert!(matches!(append(&mut writer, 9), Err(AppendError::Broken(again)) if again == found));
    assert!(matches!(writer.sync_target().run(), Err(SyncError::Broken(again)) if again == found));

    append(&mut other, 1).unwrap();
    other.sync_target().run().unwrap();
    drop(writer);
    let mut writer = open(LOG);
    assert_eq!([1, 2].map(|entry| append(&mut writer, entry).unwrap()), before);
    assert_eq!(append(&mut writer, 3).unwrap().base_offset, Offset(2));
    writer.sync_target().run().unwrap();
}

fn active(writer: &LogWriter) -> &ActiveSegment {
    writer.active.as_ref().unwrap()
}

#[test]
fn records_below_the_start_are_not_readable() {
    breaks(LogInvariant::StartWithinDurable, |writer| writer.shared.view().start = Offset(1));
}

#[test]
fn no_more_is_durable_than_was_written() {
    breaks(LogInvariant::DurableWithinEnd, |writer| writer.shared.view().durable_end = Offset(3));
}

#[test]
fn offsets_have_no_gap() {
    breaks(LogInvariant::OffsetsContinue, |writer| writer.shared.view().end = Offset(3));
}

#[test]
fn frames_have_no_gap() {
    breaks(LogInvariant::PositionsContinue, |writer| {
        let active = writer.active.as_mut().unwrap();
        active.position = Position(active.position.get() + 8);
    });
}

#[test]
fn only_the_last_segment_takes_appends() {
    breaks(LogInvariant::ActiveIsLast, |writer| {
        writer.shared.view().segments.defer(Offset(500));
    });
}

#[test]
fn a_new_segment_is_the_last_one() {
    breaks(LogInvariant::NewSegmentIsLast, |writer| {
        writer.roll().unwrap();
        writer.shared.view().segments.defer(Offset(500));
    });
}

#[test]
fn a_segment_is_sealed_once() {
    breaks(LogInvariant::SealsActive, |writer| {
        active(writer).segment.facts().state = SegmentState::Sealed;
    });
}

#[test]
fn a_footer_states_the_end_of_the_log() {
    breaks(LogInvariant::FooterIsEnd, |writer| {
        active(writer).segment.facts().summary.as_mut().unwrap().chain.0 ^= 1;
        assert!(matches!(writer.roll(), Err(AppendError::Broken(_))));
    });
}

#[test]
fn a_sync_covers_only_frames() {
    breaks(LogInvariant::SyncedWithinFrames, |writer| {
        let job = writer.sync_target();
        active(writer).segment.facts().end_position = Position(80);
        let failed = job.run().unwrap_err();
        assert!(matches!(failed, SyncError::Broken(found) if found.right == 80), "{failed}");
    });
}

/// Two checkpoints are kept. If both were invalid, the group could not be opened any more.
#[test]
fn a_checkpoint_that_nobody_could_read_is_not_written() {
    breaks(LogInvariant::CheckpointIsValid, |writer| {
        let core = Arc::clone(&writer.shared.core);
        let mut state = writer.state();
        state.epochs = vec![(LeaderEpoch(2), Offset(0)), (LeaderEpoch(1), Offset(1))];

        let producers = ProducerTable::new();
        let damage = Vec::new();
        let logs = vec![LogCheckpoint {
            log: LOG,
            config: CONFIG,
            state,
            producers,
            damage,
            compacted: CompactionProgress::default(),
            closed: false,
        }];

        let checkpoint = Checkpoint {
            group: GroupId(1),
            applied: EntryId::default(),
            last_durable: EntryId::default(),
            apply_version: 1,
            members: Members::default(),
            logs,
            state: bytes::Bytes::new(),
        };

        let failed = core.place_checkpoint(&checkpoint).unwrap_err();
        assert!(matches!(failed, CheckpointError::Broken(_)), "{failed}");
        let dir = store::group_dir(&core.data_dir, checkpoint.group);
        assert_eq!(store::list(core.storage.as_ref(), &dir).unwrap(), []);
    });
}
