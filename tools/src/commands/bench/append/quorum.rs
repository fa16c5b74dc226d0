//! Measures the sync of a majority if all nodes share one disk: writes and syncs the same bytes in
//! one file per node in parallel, until a majority has finished.
//!
//! Three nodes on one machine request three syncs from its disk at the same time, which takes
//! longer than one sync. This baseline shows how much longer, and so which part of an append's
//! latency comes from this machine and not from tidelog.

use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;

use bytes::Bytes;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sync_baseline::SyncBaseline;
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::files;

type SyncResult = std::io::Result<()>;

/// One thread and one file per node. The threads end when this is dropped.
pub(super) struct QuorumSync {
    begin: Vec<SyncSender<()>>,
    done: Receiver<SyncResult>,
}

impl QuorumSync {
    /// Creates a file for each of `nodes` next to `path`.
    pub(super) fn prepare(path: &Path, nodes: usize, batch: &Bytes) -> Result<Self> {
        let (finished, done) = sync_channel(nodes);
        let mut begin = Vec::new();
        for node in 0..nodes {
            let mut disk = prefilled(&path.with_extension(node.to_string()))?;
            let (start, started) = sync_channel(1);
            let finished = finished.clone();
            let batch = batch.clone();
            let syncing = move || {
                while started.recv().is_ok() && finished.send(disk.write_and_sync(&batch)).is_ok() {}
            };
            let thread = Builder::new().name(format!("sync-{node}")).spawn(syncing);
            thread.map_err(|source| CliError::Runtime { source })?;
            begin.push(start);
        }
        Ok(Self { begin, done })
    }

    /// Syncs all files and returns the time at which a majority had finished.
    pub(super) fn sync(&self) -> Result<Instant, std::io::Error> {
        let gone = |_| std::io::Error::other("a sync thread has ended");
        self.begin.iter().try_for_each(|begin| begin.send(()).map_err(|_| gone(())))?;
        let mut quorum = None;
        for done in 1..=self.begin.len() {
            self.done.recv().map_err(|_| gone(()))??;
            if done == self.begin.len() / 2 + 1 {
                quorum = Some(Instant::now());
            }
        }
        quorum.ok_or_else(|| gone(()))
    }
}

/// Creates the file of a baseline.
pub(super) fn prefilled(path: &Path) -> Result<SyncBaseline> {
    SyncBaseline::prepare(&OsStorage, path).map_err(files::failed(path, "prefill it with zeros"))
}
