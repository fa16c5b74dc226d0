//! Single appends to an embedded log and to a replica's log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::embedded::{self, BatchLog};
use tidelog_engine::log::AppendStamp;
use tidelog_engine::replica::{Engine, LogConfig};
use tidelog_engine::storage::Storage;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{Generation, LeaderEpoch, LogId, Partition, RaftIndex};

use crate::clock;
use crate::rounds::Operation;
use crate::storage::{Calls, CountedStorage};

pub(super) const fn log_id(partition: u32) -> LogId {
    LogId { generation: Generation(1), partition: Partition(partition) }
}

/// Opens `logs` embedded logs in a new data directory.
pub(super) fn embedded(
    dir: &Path,
    storage: Arc<dyn Storage>,
    config: LogConfig,
    logs: u32,
) -> Result<Vec<BatchLog>> {
    let options = Options::new(clock::wall());
    let engine = embedded::Engine::open_or_format(storage, dir, NewIdentity::random(), options);
    let engine = engine.context("open the engine")?;
    let open = |partition| {
        let (log, _recovery) = engine.open_log(log_id(partition), config).context("open a log")?;
        Ok(log)
    };
    (0..logs).map(open).collect()
}

/// Opens one embedded log in a new data directory.
pub(super) fn one_log(dir: &Path, storage: Arc<dyn Storage>, config: LogConfig) -> Result<BatchLog> {
    embedded(dir, storage, config, 1)?.pop().context("open a log")
}

/// Appends the same batch repeatedly. Each append is durable before the next.
pub(super) struct Append {
    log: BatchLog,
    batch: Batch,
    storage: CountedStorage,
}

impl Append {
    pub(super) fn open(dir: &Path, batch: Batch) -> Result<Self> {
        let storage = CountedStorage::default();
        let log = one_log(dir, Arc::new(storage.clone()), LogConfig::default())?;
        Ok(Self { log, batch, storage })
    }

    /// The system calls and allocations of `count` appends.
    pub(super) fn calls_of(&self, count: u64) -> Result<Calls> {
        let before = self.storage.calls();
        for _ in 0..count {
            self.log.append_durable(&self.batch, clock::wall()).context("append")?;
        }
        Ok(self.storage.calls().since(before))
    }

    pub(super) fn once(&self) -> Result<Duration> {
        let now = clock::wall();
        clock::time_of(|| self.log.append_durable(&self.batch, now)).context("append")
    }
}

/// Appends the same batch repeatedly as a replica does, without a sync.
pub(super) fn apply(dir: &Path, batch: Batch) -> Result<Operation<'static>> {
    let storage: Arc<dyn Storage> = Arc::new(CountedStorage::default());
    Engine::format(&storage, dir, NewIdentity::random()).context("format a data directory")?;
    let engine = Engine::open(storage, dir, Options::new(clock::wall())).context("open the engine")?;
    let (mut writer, _recovery) =
        engine.open_log(log_id(0), LogConfig::default(), None).context("open a log")?;
    let mut index = 0;
    Ok(Box::new(move || {
        index += 1;
        let stamp = stamp(index);
        clock::time_of(|| writer.append(&batch, stamp)).context("append")
    }))
}

/// The stamp of the raft entry with this index.
pub(crate) fn stamp(index: u64) -> AppendStamp {
    AppendStamp {
        raft_index: RaftIndex(index),
        append_time: clock::wall(),
        leader_epoch: LeaderEpoch(1),
        chain: None,
    }
}
