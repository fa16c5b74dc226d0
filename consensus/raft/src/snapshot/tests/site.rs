//! Two data directories: a leader that exports a snapshot, and a follower that fetches it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::log::{AppendStamp, LogWriter};
use tidelog_engine::replica::{
    Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, Members, ProducerTable,
};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{Storage, read_whole};
use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::{
    ClusterId, Generation, GroupId, Incarnation, LeaderEpoch, LogId, NodeId, Offset, Partition, RaftIndex,
    ReplicaId, Term, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

use super::super::*;
use crate::core::SnapshotFetch;
use crate::transport::{BulkObject, BulkSource};

pub(super) const CLUSTER: ClusterId = ClusterId(0xc1);
pub(super) const GROUP: GroupId = GroupId(1);
pub(super) const CONFIG: LogConfig = LogConfig { segment_bytes: 4096, epoch_base: 0 };
/// No log of a test fills such a segment.
pub(super) const LARGE_SEGMENTS: LogConfig = LogConfig { segment_bytes: 1 << 20, epoch_base: 0 };

pub(super) fn log(number: u32) -> LogId {
    LogId { generation: Generation(7), partition: Partition(number) }
}

pub(super) fn entry(index: u64, term: u64) -> EntryId {
    EntryId { index: RaftIndex(index), term: Term(term) }
}

/// Batch `number` of a log, the same on every replica.
pub(super) fn batch(number: u64) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for record in 0..3 {
        let value = format!("record {record} of batch {number}, {}", "x".repeat(80));
        let time = TimestampMs(1_000 + i64::try_from(number).unwrap());
        assert!(matches!(
            builder.push(time, None, Some(value.as_bytes()), &[]),
            Ok(tidelog_wire::records::PushOutcome::Taken)
        ));
    }
    builder.build(None).unwrap()
}

/// A data directory with open logs.
pub(super) struct Site {
    pub(super) disk: SimDisk,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) dir: PathBuf,
    pub(super) engine: Option<Arc<Engine>>,
    pub(super) writers: Vec<LogWriter>,
    pub(super) config: LogConfig,
}

impl Site {
    pub(super) fn format(node: u64) -> Self {
        let disk = SimDisk::new(node);
        let storage = disk.storage();
        let dir = PathBuf::from("/data");
        storage.create_dir(&dir).unwrap();
        storage.sync_dir(Path::new("/")).unwrap();

        let new = NewIdentity { cluster: CLUSTER, node: NodeId(node), incarnation: Incarnation(node.into()) };
        Engine::format(&storage, &dir, new).unwrap();
        let mut site = Self { disk, storage, dir, engine: None, writers: Vec::new(), config: CONFIG };
        site.open();
        site
    }

    /// Opens the engine, and the logs of the newest checkpoint if there is one.
    pub(super) fn open(&mut self) {
        self.storage = self.disk.storage();
        let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
        let engine = Engine::open(Arc::clone(&self.storage), &self.dir, options).unwrap();
        self.engine = Some(engine);
        if let Some(loaded) = self.engine().load_checkpoint(GROUP).unwrap() {
            self.open_logs(&loaded.newest);
        }
    }

    pub(super) fn open_logs(&mut self, checkpoint: &Checkpoint) {
        self.writers.clear();
        for log in &checkpoint.logs {
            let (writer, _) = self.engine().open_log(log.log, log.config, Some(&log.state)).unwrap();
            self.writers.push(writer);
        }
    }

    pub(super) fn close(&mut self) {
        self.writers.clear();
        self.engine = None;
    }

    pub(super) fn engine(&self) -> Arc<Engine> {
        Arc::clone(self.engine.as_ref().unwrap())
    }

    pub(super) fn create_logs(&mut self, count: u32) {
        for number in 0..count {
            let (writer, _) = self.engine().open_log(log(number), self.config, None).unwrap();
            self.writers.push(writer);
        }
    }

    /// Appends batches `from..to` to every log except the last one, which stays empty.
    pub(super) fn append(&mut self, from: u64, to: u64) {
        let count = self.writers.len() - 1;
        for number in from..to {
            for writer in &mut self.writers[..count] {
                let stamp = AppendStamp {
                    raft_index: RaftIndex(number + 2),
                    append_time: TimestampMs(5_000 + i64::try_from(number).unwrap()),
                    leader_epoch: LeaderEpoch(1),
                    chain: None,
                };
                writer.append(&batch(number), stamp).unwrap();
            }
        }
    }

    pub(super) fn checkpoint(&mut self, applied: EntryId, last_durable: EntryId) -> Checkpoint {
        for writer in &self.writers {
            writer.sync_target().run().unwrap();
        }

        let checkpoint = Checkpoint {
            group: GROUP,
            applied,
            last_durable,
            apply_version: 1,
            members: Members::of_voters((0..3).map(|node| (ReplicaId(node + 1), NodeId(node))).collect()),
            logs: self
                .writers
                .iter()
                .map(|writer| LogCheckpoint {
                    log: writer.log(),
                    config: self.config,
                    state: writer.state(),
                    producers: ProducerTable::new(),
                    damage: Vec::new(),
                    compacted: tidelog_engine::log::compaction::CompactionProgress::default(),
                    closed: false,
                })
                .collect(),
            state: Bytes::from_static(b"machine"),
        };
        self.engine().write_checkpoint(&checkpoint).unwrap();
        checkpoint
    }

    /// All batches of a log, as read by a reader.
    pub(super) fn read_all(&self, number: usize) -> Vec<Bytes> {
        let reader = self.writers[number].reader();
        let mut out = Vec::new();
        let mut at = reader.start();
        while at < reader.end() {
            let read = reader.read(at, 1 << 20).unwrap();
            out.extend(read.batches);
            at = read.next;
        }
        out
    }

    pub(super) fn bytes(&self, path: &Path) -> Vec<u8> {
        read_whole(&*self.storage, path, 1 << 30).unwrap()
    }
}

/// A leader with an exported snapshot.
pub(super) struct Leader {
    pub(super) site: Site,
    pub(super) exports: Exports,
    pub(super) manifest: Manifest,
    pub(super) metadata: SnapshotFetch,
}

impl Leader {
    /// The snapshot has 60 batches in each of two logs. The leader has 20 more.
    pub(super) fn new() -> Self {
        Self::of(CONFIG)
    }

    /// The same, with another log configuration.
    pub(super) fn of(config: LogConfig) -> Self {
        let mut site = Site { config, ..Site::format(0) };
        site.create_logs(3);
        site.append(0, 60);
        site.writers[1].set_log_start(Offset(100)).unwrap();

        let checkpoint = site.checkpoint(entry(61, 3), entry(80, 3));
        let manifest = build_manifest(&*site.storage, &site.dir, CLUSTER, &checkpoint, &[]).unwrap();
        site.append(60, 80);

        let exports = Exports::new(Arc::clone(&site.storage), &site.dir);
        let pinned = site.engine().pin(manifest.files().map(|(log, file)| (log, file.base)).collect());
        let exported = exports.offer(manifest.clone(), Arc::new(pinned)).unwrap();
        let metadata = SnapshotFetch {
            group: GROUP,
            from: NodeId(0),
            snapshot: exported.snapshot,
            digest: exported.digest,
            manifest_bytes: exported.manifest_bytes,
        };
        Self { site, exports, manifest, metadata }
    }

    /// A follower that has applied the first `batches` and has a checkpoint of them.
    pub(super) fn follower(&self, batches: u64) -> Site {
        let mut site = self.peer(1, batches);
        site.checkpoint(entry(batches + 1, 1), entry(batches + 1, 1));
        site
    }

    /// A replica on `node` that has applied the first `batches`, without a checkpoint.
    pub(super) fn peer(&self, node: u64, batches: u64) -> Site {
        let mut site = Site { config: self.site.config, ..Site::format(node) };
        site.create_logs(3);
        site.append(0, batches);
        site
    }

    pub(super) fn fetcher(&self, site: &Site) -> Fetcher {
        let mut fetcher = Fetcher::new(Arc::clone(&site.storage), &site.dir, CLUSTER, self.metadata).unwrap();
        if let Some(Ok(Some(own))) = site.engine.as_ref().map(|engine| engine.load_checkpoint(GROUP)) {
            fetcher.continue_from(own.newest);
        }
        fetcher
    }

    /// Serves one request, up to `bytes_max` bytes.
    pub(super) fn serve(
        &self,
        fetcher: &mut Fetcher,
        ask: &FetchStep,
        bytes_max: u64,
    ) -> Result<(), SnapshotError> {
        serve(&self.exports, fetcher, ask, bytes_max)
    }

    /// Fetches the whole snapshot.
    pub(super) fn fetch(&self, site: &Site) -> Result<StagedSnapshot, SnapshotError> {
        self.finish(&mut self.fetcher(site))
    }

    /// Serves `fetcher` until it has the whole snapshot.
    pub(super) fn finish(&self, fetcher: &mut Fetcher) -> Result<StagedSnapshot, SnapshotError> {
        for _ in 0..1_000 {
            match fetcher.next_step()? {
                FetchStep::Staged(staged) => return Ok(staged),
                ask @ FetchStep::Ask { .. } => self.serve(fetcher, &ask, u64::MAX)?,
            }
        }
        panic!("the fetch never ends");
    }
}

/// Serves one request from `exports`, up to `bytes_max` bytes.
pub(super) fn serve(
    exports: &Exports,
    fetcher: &mut Fetcher,
    ask: &FetchStep,
    bytes_max: u64,
) -> Result<(), SnapshotError> {
    let FetchStep::Ask { request, position, .. } = ask else { panic!("{ask:?} is not a request") };
    let mut object = match exports.open(NodeId(1), request.clone()) {
        Ok(object) => object,
        Err(why) => return fetcher.ended(TransferEnd::Broken(why.to_string())),
    };
    let end = object.total().min(position.saturating_add(bytes_max));
    if let Err(error) = pump(fetcher, &mut *object, *position, end) {
        return fetcher.ended(TransferEnd::Broken(error.to_string()));
    }

    let how =
        if end == object.total() { TransferEnd::Complete } else { TransferEnd::Broken("cut off".to_owned()) };
    fetcher.ended(how)
}

fn pump(fetcher: &mut Fetcher, object: &mut dyn BulkObject, from: u64, to: u64) -> Result<(), SnapshotError> {
    let mut at = from;
    while at < to {
        let length = usize::try_from(to - at).unwrap().min(700);
        let bytes = object.read(at, length).unwrap();
        fetcher.arrived(&bytes)?;
        at += u64::try_from(bytes.len()).unwrap();
    }
    Ok(())
}
