//! The state that the readers of a [`Log`](crate::Log) share with it.
//!
//! A program must be able to close a log and open its directory again at once, even if some readers still
//! exist. So a reader uses the log only while it reads a part of it, and closing the log waits for that read.
//! After that, nothing else holds the files of the log.

use tidelog_wire::ids::Offset;

use super::keys::LogKeys;
use super::wake::ReaderWaker;
use crate::embedded::BatchLog;
use crate::locks::{Arc, Mutex, PoisonError, RwLock, Weak, locked};
use crate::log::{LogReader, Subscription, Visibility};

/// Gives readers access to a log until it is closed.
#[derive(Debug)]
pub(super) struct Readers {
    pub(super) keys: Box<dyn LogKeys>,
    access: RwLock<Access>,
    /// Readers that may wait for records.
    followers: Mutex<Vec<Weak<ReaderWaker>>>,
}

#[derive(Debug)]
enum Access {
    Open(LogReader),
    Closed {
        /// The end of the log when it was closed.
        end: Offset,
    },
}

impl Readers {
    pub(super) fn new(log: &BatchLog, keys: Box<dyn LogKeys>) -> Self {
        Self { keys, access: RwLock::new(Access::Open(log.reader())), followers: Mutex::default() }
    }

    /// Runs `work` with the log. If the log is closed, returns its end.
    ///
    /// [`Readers::close`] waits until `work` returns, so `work` must not call the program.
    pub(super) fn with<T>(&self, work: impl FnOnce(&LogReader) -> T) -> Result<T, Offset> {
        match &*self.access.read().unwrap_or_else(PoisonError::into_inner) {
            Access::Open(reader) => Ok(work(reader)),
            Access::Closed { end } => Err(*end),
        }
    }

    /// Lets [`Readers::close`] wake a follower.
    pub(super) fn register(&self, follower: &Arc<ReaderWaker>) {
        let mut followers = locked(&self.followers);
        followers.retain(|follower| follower.strong_count() > 0);
        followers.push(Arc::downgrade(follower));
    }

    /// Wakes `follower` once a record at `next` is durable, or the log is closed.
    pub(super) fn subscribe(
        &self,
        next: Offset,
        follower: &Arc<ReaderWaker>,
        wait: u64,
    ) -> Option<Subscription> {
        let watch = self.with(|reader| Arc::clone(&reader.shared.watch)).ok()?;
        let wake = Arc::clone(follower);
        let subscription = watch.register(Visibility::Durable, next, Box::new(move || wake.wake(wait)));
        // Read after the registration, so that no record is missed. The callbacks run without
        // access to the log, since those of others may close it.
        let end = self.with(LogReader::end).ok()?;
        watch.advanced(Visibility::Durable, end);
        Some(subscription)
    }

    /// Ends all readers. Returns whether the log was open.
    pub(super) fn close(&self) -> bool {
        {
            let mut access = self.access.write().unwrap_or_else(PoisonError::into_inner);
            let end = match &*access {
                Access::Open(reader) => reader.end(),
                Access::Closed { .. } => return false,
            };
            *access = Access::Closed { end };
        }

        let followers = std::mem::take(&mut *locked(&self.followers));
        followers.iter().filter_map(Weak::upgrade).for_each(|follower| follower.wake_now());
        true
    }
}
