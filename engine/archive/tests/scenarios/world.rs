//! A node with a log on a simulated disk, whose sealed segments go to the archive.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, ArchiveId, ArchivedSegment, CheckDepth, download};
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::log::{AppendStamp, LogReader, LogWriter};
use tidelog_engine::replica::{Engine, LogConfig, SegmentFile};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{File, OpenMode, Position, Storage as _, read_whole};
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{
    ClusterId, Generation, Incarnation, LeaderEpoch, LogId, NodeId, Offset, Partition, RaftIndex, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

const CLUSTER: ClusterId = ClusterId(0xc1);
pub(crate) const ARCHIVE: ArchiveId = ArchiveId { cluster: CLUSTER, origin: Incarnation(2) };
pub(crate) const LOG: LogId = LogId { generation: Generation(7), partition: Partition(3) };

/// Runs a future that never waits: the archive itself spawns nothing and does not sleep.
pub(crate) fn now<T>(future: impl Future<Output = T> + Send) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the archive waits, although the store has answered"),
    }
}

/// How much a node appends.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) batches: u64,
    pub(crate) record_bytes: usize,
    pub(crate) segment_bytes: u64,
}

/// Two sealed segments with one piece each.
pub(crate) const SMALL: Load = Load { batches: 45, record_bytes: 200, segment_bytes: 4 << 10 };
/// One sealed segment with two pieces.
pub(crate) const LARGE: Load = Load { batches: 20, record_bytes: 500_000, segment_bytes: 9 << 20 };

/// A node with one log.
pub(crate) struct Node {
    pub(crate) disk: SimDisk,
    log: LogId,
    engine: Arc<Engine>,
    writer: LogWriter,
    /// Number of reads for uploads.
    pub(crate) reads: AtomicUsize,
    /// Leader epoch of the next appends.
    pub(crate) epoch: LeaderEpoch,
}

impl Node {
    pub(crate) fn new(load: Load) -> Self {
        let mut node = Self::empty(load);
        node.append(0..load.batches, load, 0);
        node
    }

    pub(crate) fn empty(load: Load) -> Self {
        Self::with_log(LOG, load)
    }

    pub(crate) fn with_log(log: LogId, load: Load) -> Self {
        let disk = SimDisk::new(1);
        let new = NewIdentity { cluster: CLUSTER, node: NodeId(0), incarnation: Incarnation(2) };
        Engine::format(&disk.storage(), Path::new("/data"), new).unwrap();
        let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(1_000)) };
        let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
        let config = LogConfig { segment_bytes: load.segment_bytes, epoch_base: 0 };
        let (writer, _) = engine.open_log(log, config, None).unwrap();
        Self { disk, log, engine, writer, reads: AtomicUsize::new(0), epoch: LeaderEpoch(1) }
    }

    /// Appends batches of two records. `delay` is added to their append times.
    pub(crate) fn append(&mut self, numbers: Range<u64>, load: Load, delay: i64) {
        for number in numbers {
            let time = i64::try_from(number).unwrap() * 10;
            let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
            for record in 0..2 {
                let mut value = format!("{number}.{record}.{delay}.").into_bytes();
                value.resize(load.record_bytes, b'x');
                assert_eq!(builder.push(TimestampMs(time), None, Some(&value), &[]), Ok(PushOutcome::Taken));
            }

            let stamp = AppendStamp {
                raft_index: RaftIndex(number + 1),
                append_time: TimestampMs(5_000 + time + delay),
                leader_epoch: self.epoch,
                chain: None,
            };
            self.writer.append(&builder.build(None).unwrap(), stamp).unwrap();
        }
        self.writer.sync_target().run().unwrap();
    }

    /// Appends a batch with one record for each of `times`.
    pub(crate) fn append_at(&mut self, raft_index: u64, times: &[i64]) {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for time in times {
            assert_eq!(
                builder.push(TimestampMs(*time), None, Some(&[b'x'; 700]), &[]),
                Ok(PushOutcome::Taken)
            );
        }

        let raft_index = RaftIndex(raft_index);
        let append_time = TimestampMs(5_000);
        let stamp = AppendStamp { raft_index, append_time, leader_epoch: self.epoch, chain: None };
        self.writer.append(&builder.build(None).unwrap(), stamp).unwrap();
        self.writer.sync_target().run().unwrap();
    }

    pub(crate) fn trim(&mut self, to: Offset) {
        self.writer.set_log_start(to).unwrap();
    }

    pub(crate) fn sealed(&self) -> Vec<SegmentFile> {
        let files = self.engine.segment_files(self.log, &self.writer.state()).unwrap();
        files.into_iter().filter(|file| file.sealed).collect()
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.writer.reader()
    }

    pub(crate) fn path(&self, file: &SegmentFile) -> PathBuf {
        self.engine.segment_path(self.log, file.base)
    }

    pub(crate) fn bytes(&self, file: &SegmentFile) -> Vec<u8> {
        read_whole(&self.disk, &self.path(file), 1 << 30).unwrap()
    }

    /// Uploads a segment as a node does: unless the archive has it.
    pub(crate) async fn upload(
        &self,
        archive: &Archive,
        segment: &SegmentFile,
    ) -> Result<ArchivedSegment, ArchiveError> {
        let file = self.disk.open(&self.path(segment), OpenMode::Read).unwrap();
        let copy = match archive.verify(&segment.into(), CheckDepth::Lengths).await {
            Err(error) if error.is_loss() => {
                archive.upload(segment, Offset::ZERO, |range| self.read(Arc::clone(&file), range)).await
            }
            verified => verified,
        };
        Ok(copy?.segment)
    }

    async fn read(&self, file: Arc<dyn File>, range: Range<u64>) -> io::Result<Bytes> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let len = usize::try_from(range.end - range.start).unwrap();
        Ok(file.read(Position(range.start), len)?.into())
    }
}

/// Copies a segment from the archive to a new disk, and returns its bytes.
pub(crate) fn downloaded(archive: &Archive, segment: &ArchivedSegment) -> Result<Vec<u8>, ArchiveError> {
    let disk = SimDisk::new(2);
    let path = Path::new("/copy.seg");
    let manifest = now(archive.manifest(segment))?;
    let copied = now(download(archive, &manifest, &disk, path));
    assert_eq!(disk.files().is_empty(), copied.is_err(), "a failed download leaves no file");
    copied?;
    Ok(read_whole(&disk, path, 1 << 30).unwrap())
}
