//! The environment of the scenarios: one simulated disk, one formatted directory, one log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::embedded::{self, BatchLog};
use tidelog_engine::log::{
    AppendStamp, AppendedBatch, LogError, LogReader, LogRecovery, LogWriter, ReadError,
};
use tidelog_engine::replica::{
    Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, LogState, Members, ProducerTable, SegmentFile,
    verify_file,
};
use tidelog_engine::segment;
use tidelog_engine::storage::OpenMode;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{
    ClusterId, Generation, GroupId, Incarnation, LeaderEpoch, LogId, NodeId, Offset, Partition, RaftIndex,
    Term, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

pub(crate) const LOG: LogId = LogId { generation: Generation(7), partition: Partition(3) };
pub(crate) const GROUP: GroupId = GroupId(1);
pub(crate) const CONFIG: LogConfig = LogConfig { segment_bytes: 4 << 10, epoch_base: 0 };

pub(crate) fn data() -> &'static Path {
    Path::new("/data")
}

pub(crate) fn segment_path(base: u64) -> PathBuf {
    data().join("logs/7/3").join(segment::file_name(Offset(base)))
}

pub(crate) fn formatted(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
    Engine::format(&disk.storage(), data(), new).unwrap();
    disk
}

pub(crate) fn options() -> Options {
    Options { reserve_bytes: 0, ..Options::new(TimestampMs(1_000)) }
}

pub(crate) fn engine(disk: &SimDisk) -> Arc<Engine> {
    Engine::open(disk.storage(), data(), options()).unwrap()
}

/// A batch of `count` records whose values contain its number, each of about `value_bytes`.
pub(crate) fn batch(number: u64, count: u32, value_bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for record in 0..count {
        let mut value = format!("{number}.{record}.").into_bytes();
        value.resize(value_bytes.max(value.len()), b'x');
        let time = TimestampMs(i64::try_from(1_000 * number).unwrap());
        assert_eq!(builder.push(time, None, Some(&value), &[]), Ok(PushOutcome::Taken));
    }
    builder.build(None).unwrap()
}

/// Entry `index`: two records in about 300 bytes, epoch 5.
pub(crate) fn entry(index: u64) -> (Batch, AppendStamp) {
    let stamp = AppendStamp {
        raft_index: RaftIndex(index),
        append_time: TimestampMs(i64::try_from(10 * index).unwrap()),
        leader_epoch: LeaderEpoch(5),
        chain: None,
    };
    (batch(index, 2, 100), stamp)
}

pub(crate) fn append(writer: &mut LogWriter, indexes: impl IntoIterator<Item = u64>) -> Vec<AppendedBatch> {
    indexes
        .into_iter()
        .map(|index| {
            let (batch, stamp) = entry(index);
            writer.append(&batch, stamp).unwrap()
        })
        .collect()
}

pub(crate) fn open(engine: &Engine, state: Option<&LogState>) -> (LogWriter, LogRecovery) {
    engine.open_log(LOG, CONFIG, state).unwrap()
}

/// A new disk with its engine, and the writer of the empty log.
pub(crate) fn empty_replica(seed: u64) -> (SimDisk, Arc<Engine>, LogWriter) {
    replica_with(seed, [])
}

/// As [`empty_replica`], after these entries are appended.
pub(crate) fn replica_with(
    seed: u64,
    indexes: impl IntoIterator<Item = u64>,
) -> (SimDisk, Arc<Engine>, LogWriter) {
    let disk = formatted(seed);
    let engine = engine(&disk);
    let (mut writer, _) = open(&engine, None);
    append(&mut writer, indexes);
    (disk, engine, writer)
}

/// All findings about the log, from its opening and later.
pub(crate) fn found_late(engine: &Engine) -> LogRecovery {
    engine.report().logs.into_iter().find(|log| log.log == LOG).unwrap()
}

/// A checkpoint of the log at `index`.
pub(crate) fn checkpoint(index: u64, writer: &LogWriter) -> Checkpoint {
    Checkpoint {
        group: GROUP,
        applied: EntryId { index: RaftIndex(index), term: Term(1) },
        last_durable: EntryId { index: RaftIndex(index), term: Term(1) },
        apply_version: 1,
        members: Members::default(),
        logs: vec![LogCheckpoint {
            log: LOG,
            config: CONFIG,
            state: writer.state(),
            producers: ProducerTable::new(),
            damage: writer.damage(),
            compacted: tidelog_engine::log::compaction::CompactionProgress::default(),
            closed: false,
        }],
        state: bytes::Bytes::new(),
    }
}

/// Syncs the log and writes a checkpoint, as a node does.
pub(crate) fn make_checkpoint(engine: &Engine, index: u64, writer: &LogWriter) -> LogState {
    let checkpoint = checkpoint(index, writer);
    writer.sync_target().run().unwrap();
    engine.write_checkpoint(&checkpoint).unwrap();
    writer.state()
}

/// Reads everything from `from` on. Returns base offset and bytes of each batch, and checks that
/// there are no gaps.
pub(crate) fn read_all(reader: &LogReader, from: Offset) -> Result<Vec<(Offset, bytes::Bytes)>, ReadError> {
    let mut at = from;
    let mut all = Vec::new();
    loop {
        let read = reader.read(at, 1_000)?;
        if read.batches.is_empty() {
            assert_eq!(read.next, reader.end());
            return Ok(all);
        }

        for bytes in read.batches {
            let batch = Batch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
            let base = batch.base_offset().unwrap();
            assert!(all.last().is_none_or(|(last, _): &(Offset, bytes::Bytes)| *last < base));
            at = batch.last_offset().unwrap().plus(1);
            all.push((base, bytes));
        }
        assert_eq!(read.next, at);
    }
}

/// The content of a file, with a short debug output.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Content(pub(crate) Vec<u8>);

impl std::fmt::Debug for Content {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} bytes, crc {:08x}", self.0.len(), crc32c::crc32c(&self.0))
    }
}

/// The content of every file of the log.
pub(crate) fn log_files(disk: &SimDisk) -> Vec<(PathBuf, Content)> {
    let storage = disk.storage();
    disk.files()
        .into_iter()
        .filter(|path| path.starts_with(data().join("logs")))
        .map(|path| {
            let bytes = tidelog_engine::storage::read_whole(storage.as_ref(), &path, 1 << 30).unwrap();
            (path, Content(bytes))
        })
        .collect()
}

pub(crate) fn embedded_engine(disk: &SimDisk) -> Arc<embedded::Engine> {
    embedded::Engine::open(disk.storage(), data(), options()).unwrap()
}

/// Like [`shared`], but returns `None` if the machine has stopped.
pub(crate) fn try_shared(disk: &SimDisk) -> Option<BatchLog> {
    let engine = embedded::Engine::open(disk.storage(), data(), options()).ok()?;
    engine.open_log(LOG, CONFIG).ok().map(|(log, _)| log)
}

pub(crate) fn shared(disk: &SimDisk) -> (BatchLog, LogRecovery) {
    embedded_engine(disk).open_log(LOG, CONFIG).unwrap()
}

/// A new disk with an empty embedded log.
pub(crate) fn empty_embedded(seed: u64) -> (SimDisk, BatchLog) {
    let disk = formatted(seed);
    let (log, _) = shared(&disk);
    (disk, log)
}

/// Appends and syncs one [`batch`] for each number.
pub(crate) fn append_durably(
    log: &BatchLog,
    numbers: impl Iterator<Item = u64>,
    count: u32,
    bytes: usize,
    now: TimestampMs,
) {
    for number in numbers {
        log.append_durable(&batch(number, count, bytes), now).unwrap();
    }
}

pub(crate) fn read_file(disk: &SimDisk, path: &Path) -> Vec<u8> {
    tidelog_engine::storage::read_whole(disk.storage().as_ref(), path, 1 << 30).unwrap()
}

/// Verifies a segment file against its manifest entry, as the receiver of a snapshot does.
pub(crate) fn verify_segment(engine: &Engine, path: &Path, file: &SegmentFile) -> Result<(), LogError> {
    let opened = engine.storage().open(path, OpenMode::Read).unwrap();
    verify_file(opened.as_ref(), path, engine.identity().cluster, file)
}
