//! Ends the process if the node no longer knows which data is durable. Otherwise the node could acknowledge
//! records that are lost.
//!
//! That is the case after a failed sync, after a failed write of the raft log or of the votes, after a panic
//! on a thread of the node, and if the data directory has disappeared or takes no more writes. The caller of
//! `Node::start` provides the hook that ends the process. The next start recovers what is on disk.
//!
//! A program that embeds the node keeps its process, so its hook returns. A later sync may then succeed
//! although data of the failed sync is lost. So from the first failure on, no sync of the raft log runs, and
//! no write is reported as durable.
//!
//! Not here: corruption and full disks. They stop a replica, not the node.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{Builder, JoinHandle};

use parking_lot::Mutex;
use tidelog_consensus::raft_log::{SyncPolicy, sync_failed};
use tidelog_engine::directory::Clock;
use tidelog_engine::replica::Engine;

use crate::metrics::NodeMetrics;

/// The hook that ends the process, with a message. If it returns, the node
/// acknowledges nothing more, and its owner must abandon it.
#[derive(Clone)]
pub struct FatalHook {
    end: Arc<dyn Fn(&str) + Send + Sync>,
    engine: Arc<Mutex<Weak<Engine>>>,
    has_ended: Arc<AtomicBool>,
}

impl FatalHook {
    /// Creates a hook from `end`, which ends the process or the node.
    #[must_use]
    pub fn new(end: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { end: Arc::new(end), engine: Arc::default(), has_ended: Arc::default() }
    }

    /// The same hook for a new start, which has not failed yet.
    pub(crate) fn renewed(&self) -> Self {
        Self { has_ended: Arc::default(), ..self.clone() }
    }

    /// Whether the node has failed.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// The end first writes the buffers of `engine`. So the segments have all acknowledged records, also if the raft log is lost.
    pub(super) fn writes_buffers_of(&self, engine: &Arc<Engine>) {
        *self.engine.lock() = Arc::downgrade(engine);
    }

    pub(super) fn end(&self, message: &str) {
        self.has_ended.store(true, Ordering::SeqCst);
        let engine = self.engine.lock().upgrade();
        engine.into_iter().for_each(|engine| engine.end_write_buffers());
        (self.end)(message);
    }
}

impl fmt::Debug for FatalHook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("FatalHook")
    }
}

/// Runs `body` on a new thread. If it panics, the process ends. Drops `ended` after that, as the thread's
/// last action.
pub(super) fn spawn(
    name: &str,
    fatal: &FatalHook,
    ended: impl Send + 'static,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let fatal = fatal.clone();
    let thread = name.to_owned();
    Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            fatal.end(&format!(
                "E1130 thread {thread} of the node panicked, see the log lines above; its state is \
                 unknown, so the node stops: restart the node, and report this as a bug"
            ));
        }
        drop(ended);
    })
}

/// Times the syncs of the raft log and ends the process when one fails.
#[derive(Debug)]
pub(super) struct TimedSyncs {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) fatal: FatalHook,
}

impl SyncPolicy for TimedSyncs {
    fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        if self.fatal.has_ended() {
            return Err(io::Error::other("the node has failed before"));
        }

        let begun = self.clock.now();
        let result = sync();
        match &result {
            Ok(()) => {
                self.metrics.raft_log_sync_time.observe(self.clock.now().saturating_sub(begun));
            }
            Err(error) => self.fatal.end(&sync_failed(path, error)),
        }
        result
    }

    fn wrote(&self, bytes: usize, is_rewrite: bool) {
        let kind = if is_rewrite { "rewrites" } else { "raft_log" };
        self.metrics
            .written_bytes
            .get_or_create(&[("kind", kind)])
            .inc_by(tidelog_wire::lengths::wide(bytes));
    }
}

#[cfg(test)]
mod tests;
