//! Reports the progress of opening logs.
//!
//! Opening many logs can take long, and an operator must see that the start does not hang.
//!
//! All threads that open logs share one set of counters. A [`Progress`] is notified after each log, and every
//! [`NOTIFY_EVERY_BYTES`] within a long log. No engine lock is held then, so it may call the engine.

use std::fmt;

use tidelog_wire::lengths::wide;

use crate::locks::Arc;
use crate::locks::atomic::{AtomicU64, Ordering};

/// Bytes verified between two notifications within one log.
const NOTIFY_EVERY_BYTES: u64 = 16 << 20;

/// Progress of opening. Counts only rise. Totals rise when more logs are requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenProgress {
    /// Logs that were opened or failed to open.
    pub logs_done: u64,
    /// Logs that were requested.
    pub logs: u64,
    /// Segments of the opened logs. A segment below the durable mark costs only a directory entry.
    pub segments: u64,
    /// Bytes of log tails that were verified.
    pub bytes_walked: u64,
}

/// Receives the progress of opening.
pub trait Progress: fmt::Debug + Send + Sync + 'static {
    /// Called on the threads that open logs, possibly on several at once, and never with an engine
    /// lock held. The counts of one call may be slightly older than those of the previous call.
    /// Opening waits until it returns.
    fn opening(&self, at: OpenProgress);
}

/// Counts progress and notifies the listener.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    logs_done: AtomicU64,
    logs: AtomicU64,
    segments: AtomicU64,
    bytes_walked: AtomicU64,
    listener: Option<Arc<dyn Progress>>,
}

impl Tally {
    pub(crate) fn new(listener: Option<Arc<dyn Progress>>) -> Self {
        Self { listener, ..Self::default() }
    }

    pub(crate) fn read(&self) -> OpenProgress {
        OpenProgress {
            logs_done: self.logs_done.load(Ordering::Relaxed),
            logs: self.logs.load(Ordering::Relaxed),
            segments: self.segments.load(Ordering::Relaxed),
            bytes_walked: self.bytes_walked.load(Ordering::Relaxed),
        }
    }

    /// Adds requested logs to the total.
    pub(crate) fn asked_for(&self, logs: usize) {
        self.logs.fetch_add(wide(logs), Ordering::Relaxed);
    }

    /// Counts a log that was opened or failed to open.
    pub(crate) fn log_done(&self, segments: usize) {
        self.segments.fetch_add(wide(segments), Ordering::Relaxed);
        self.logs_done.fetch_add(1, Ordering::Relaxed);
        self.notify();
    }

    /// Counts verified bytes.
    pub(crate) fn walked(&self, bytes: u64) {
        let before = self.bytes_walked.fetch_add(bytes, Ordering::Relaxed);
        if before / NOTIFY_EVERY_BYTES != before.saturating_add(bytes) / NOTIFY_EVERY_BYTES {
            self.notify();
        }
    }

    fn notify(&self) {
        if let Some(listener) = &self.listener {
            listener.opening(self.read());
        }
    }
}
