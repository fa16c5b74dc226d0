//! Builds the data that is opened: without the syncs of a node, and synced once at the end.

#![expect(clippy::disallowed_methods, reason = "syncs, evicts and reads files behind the back of the engine")]

use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::embedded;
use tidelog_engine::log::LogWriter;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, Members};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_tools::measure::payload::Payload;
use tidelog_wire::ids::{
    ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Partition, RaftIndex, Term,
};
use walkdir::WalkDir;

use crate::clock;
use crate::engine::ours::stamp;
use crate::storage::CountedStorage;

/// The group whose checkpoint names the logs.
pub(crate) const GROUP: GroupId = GroupId(1);

/// For many logs: each batch fills a segment.
pub(crate) const CONFIG_SMALL: LogConfig =
    LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };

/// Records of 1 KiB in a batch of the large log.
const RECORDS_LARGE: usize = 64;
/// Bytes between two syncs of the large log. The data above the last sync was never acknowledged.
const SYNC_EVERY: u64 = 16 << 20;
/// Batches between two syncs of a log with one batch in each segment.
const SYNC_SEGMENTS: u64 = 1_000;
/// Bytes cut off the last frame.
const TORN_BYTES: u64 = 1_000;
/// Partitions of a channel.
const PARTITIONS: u64 = 100;
const READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
    pub(crate) mode: Mode,
}

fn log(number: u64) -> LogId {
    let partition = Partition(u32::try_from(number % PARTITIONS).unwrap_or(0));
    LogId { generation: Generation(number / PARTITIONS + 1), partition }
}

impl Directory {
    pub(crate) fn format(root: PathBuf, mode: Mode) -> Result<Self> {
        let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
        let storage: Arc<dyn Storage> = Arc::new(OsStorage);
        Engine::format(&storage, &root, new).context("format a data directory")?;
        Ok(Self { root, mode })
    }

    fn engine(&self) -> Result<Arc<Engine>> {
        let storage = Arc::new(CountedStorage::unsynced());
        Engine::open(storage, &self.root, Options::new(clock::wall())).context("open the engine")
    }

    fn embedded_engine(&self) -> Result<Arc<embedded::Engine>> {
        let storage = Arc::new(CountedStorage::unsynced());
        embedded::Engine::open(storage, &self.root, Options::new(clock::wall())).context("open the engine")
    }

    /// Appends to the one log until it has `segments` segments, the last almost full. Leaves it
    /// without an end mark.
    pub(crate) fn grow_large(&self, config: LogConfig, segments: u64) -> Result<()> {
        let engine = self.embedded_engine()?;
        let (log, _) = engine.open_log(log(0), config).context("open a log")?;
        let payload = Payload::new(RECORDS_LARGE, 1 << 10)?;
        let bytes = u64::try_from(payload.batch.bytes().len()).unwrap_or(u64::MAX);

        // A frame header has 48 bytes, and a segment header 80.
        let batches = (config.segment_bytes - 80) / (bytes + 48) * segments;
        let records = u64::try_from(RECORDS_LARGE).unwrap_or(u64::MAX);
        let mut unsynced = 0;
        for _ in log.reader().end().get() / records..batches.saturating_sub(1) {
            log.append(&payload.batch, clock::wall()).context("append")?;
            unsynced += bytes;
            if unsynced >= SYNC_EVERY {
                log.sync().context("sync")?;
                unsynced = 0;
            }
        }
        Ok(())
    }

    /// The last segment file of the large log.
    pub(crate) fn last_segment(&self) -> Result<PathBuf> {
        let dir = self.root.join("logs").join(log(0).generation.to_string()).join("0");
        let names = OsStorage.list(&dir).context("list the segments")?;
        let last = names.last().context("find the last segment: there is none")?;
        Ok(dir.join(&last.name))
    }

    /// Cuts into the last frame of a file, as a crash can.
    pub(crate) fn tear(&self, path: &Path) -> Result<()> {
        let doing = "tear the last frame";
        let file = OsStorage.open(path, OpenMode::ReadWrite).context(doing)?;
        let mut end = file.len().context(doing)?;
        let mut bytes = [0; 4 << 10];
        while let Some(at) = end.checked_sub(4 << 10) {
            file.read_at(Position(at), &mut bytes).context(doing)?;
            if bytes.iter().any(|byte| *byte != 0) {
                break;
            }
            end = at;
        }
        file.truncate(end.saturating_sub(TORN_BYTES)).context(doing)
    }

    /// Adds logs with a few batches each.
    pub(crate) fn grow_shared_logs(&self, numbers: Range<u64>) -> Result<()> {
        let engine = self.embedded_engine()?;
        let payload = Payload::new(1, 200)?;
        for number in numbers {
            let (log, _) = engine.open_log(log(number), CONFIG_SMALL).context("open a log")?;
            log.append(&payload.batch, clock::wall()).context("append")?;
            log.idle().context("close a log")?;
        }
        Ok(())
    }

    /// Adds logs of a replica, with a checkpoint of all of them.
    pub(crate) fn grow_logs(&self, numbers: Range<u64>) -> Result<()> {
        let engine = self.engine()?;
        let mut logs = self.checkpointed(&engine)?;
        let payload = Payload::new(1, 200)?;
        for number in numbers {
            let (mut writer, _) = engine.open_log(log(number), CONFIG_SMALL, None).context("open a log")?;
            append(&mut writer, &payload, 1)?;
            logs.push(of(&writer)?);
        }
        self.checkpoint(&engine, logs)
    }

    /// Adds segments of one batch each to the one log of a replica.
    pub(crate) fn grow_segments(&self, segments: Range<u64>) -> Result<()> {
        let engine = self.engine()?;
        let known = self.checkpointed(&engine)?.pop();
        let state = known.as_ref().map(|log| &log.state);
        let (mut writer, _) = engine.open_log(log(0), CONFIG_SMALL, state).context("open a log")?;
        let payload = Payload::new(1, 500)?;
        append(&mut writer, &payload, segments.end.saturating_sub(segments.start))?;
        let log = of(&writer)?;
        self.checkpoint(&engine, vec![log])
    }

    fn checkpointed(&self, engine: &Engine) -> Result<Vec<LogCheckpoint>> {
        let loaded = engine.load_checkpoint(GROUP).context("load the checkpoint")?;
        Ok(loaded.map(|loaded| loaded.newest.logs).unwrap_or_default())
    }

    fn checkpoint(&self, engine: &Engine, logs: Vec<LogCheckpoint>) -> Result<()> {
        let index = u64::try_from(logs.len())
            .unwrap_or(u64::MAX)
            .max(logs.iter().map(|log| log.state.end.get()).max().unwrap_or(0));
        let entry = EntryId { index: RaftIndex(index), term: Term(1) };
        let checkpoint = Checkpoint {
            group: GROUP,
            applied: entry,
            last_durable: entry,
            apply_version: 1,
            members: Members::default(),
            logs,
            state: Bytes::new(),
        };
        engine.write_checkpoint(&checkpoint).context("write a checkpoint")
    }
}

fn append(writer: &mut LogWriter, payload: &Payload, batches: u64) -> Result<()> {
    let from = writer.state().end.get();
    for index in from..from.saturating_add(batches) {
        writer.append(&payload.batch, stamp(index + 1)).context("append")?;
        // Each unsynced segment uses a file handle.
        if index % SYNC_SEGMENTS == 0 {
            writer.sync_target().run().context("sync a log")?;
        }
    }
    Ok(())
}

fn of(writer: &LogWriter) -> Result<LogCheckpoint> {
    writer.sync_target().run().context("sync a log")?;
    Ok(LogCheckpoint::new(writer.log(), writer.config(), writer.state()))
}

/// Reads a file from start to end.
pub(crate) fn read_through(path: &Path) -> Result<Duration> {
    clock::time_of(|| {
        let mut file = File::open(path).context("open the last segment")?;
        let mut bytes = vec![0; READ_BYTES];
        while file.read(&mut bytes).context("read the last segment")? > 0 {}
        Ok(())
    })
}

/// Makes everything durable.
pub(crate) fn settle(root: &Path) -> Result<()> {
    rustix::fs::syncfs(File::open(root)?).context("sync the file system")
}

/// Drops the files below `root` from the system's page cache. Unsynced pages stay.
pub(crate) fn forget(root: &Path) -> Result<()> {
    for entry in WalkDir::new(root) {
        let entry = entry?;
        if entry.file_type().is_file() {
            let file = File::open(entry.path())?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
                .context("drop a file from the cache")?;
        }
    }
    Ok(())
}
