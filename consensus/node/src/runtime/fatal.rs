//! Ends the process if it can no longer keep its promises.
//!
//! That is the case after a failed sync, after a failed write of the raft log or of the votes, and
//! after a panic on a thread of the node. It is then unknown which data is durable. The caller of
//! `Node::start` provides the hook that ends the process. The next start recovers what is on disk.
//!
//! Not here: corruption and full disks. They stop a replica, not the node.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{Builder, JoinHandle};

use tidelog_consensus::raft_log::{SyncPolicy, sync_failed};
use tidelog_engine::directory::Clock;
use tidelog_engine::replica::Engine;

use crate::metrics::NodeMetrics;
use crate::mutex::locked;

/// The hook that ends the process, with a message. In tests it may return. The node is then
/// unusable.
#[derive(Clone)]
pub struct Fatal {
    end: Arc<dyn Fn(&str) + Send + Sync>,
    engine: Arc<Mutex<Weak<Engine>>>,
}

impl Fatal {
    /// Creates a hook from `end`, which must end the process.
    #[must_use]
    pub fn new(end: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { end: Arc::new(end), engine: Arc::default() }
    }

    /// The end first writes the buffers of `engine`. So the segments have all acknowledged records, also if the raft log is lost.
    pub(super) fn writes_buffers_of(&self, engine: &Arc<Engine>) {
        *locked(&self.engine) = Arc::downgrade(engine);
    }

    pub(super) fn end(&self, message: &str) {
        let engine = locked(&self.engine).upgrade();
        engine.into_iter().for_each(|engine| engine.end_write_buffers());
        (self.end)(message);
    }
}

impl fmt::Debug for Fatal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Fatal")
    }
}

/// Runs `body` on a new thread. If it panics, the process ends. Drops `ended` after that, as the thread's
/// last action.
pub(super) fn spawn(
    name: &str,
    fatal: &Fatal,
    ended: impl Send + 'static,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let fatal = fatal.clone();
    let thread = name.to_owned();
    Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            fatal.end(&format!(
                "E1130 thread {thread} of the node panicked, see the log lines above; its state is \
                 unknown, so this process stops: restart the node, and report this as a bug"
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
    pub(super) fatal: Fatal,
}

impl SyncPolicy for TimedSyncs {
    fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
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
