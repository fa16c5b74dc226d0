//! Group commit: threads that append at the same time share one write and one sync.
//!
//! A sync takes much longer than a write. With one sync for each append, more threads would not append more.
//! So one thread, the leader, does the work for a group of waiting requests. (Neither word has its raft
//! meaning here.)
//!
//! 1. Each thread puts a [`CommitRequest`] into the queue. If no thread leads, it becomes the leader;
//!    otherwise it sleeps until it is woken.
//! 2. The leader takes the whole queue as its group, writes the batches of the group with one call, and
//!    syncs. Meanwhile the next group forms: the more threads wait, the more requests one sync serves. The
//!    leader never waits for more requests.
//! 3. When the leader drops its group, it wakes each thread of the group with its outcome, and then wakes the
//!    first thread of the next group as the new leader. Each thread is woken once. In this order the threads
//!    of the first group can append again before the next group is closed. No benchmark has shown how much
//!    that helps.
//!
//! If a leader panics, its group is dropped too: threads without an error are told that the outcome of their
//! batch is unknown, and another thread leads. The code that writes and syncs the group then fences the log,
//! which refuses all further appends.
//!
//! The queue reuses its wakers and lists. So a request allocates memory only if more threads wait than ever
//! before.
//!
//! Not here: how a group is written and synced (`crate::embedded`).

use std::io;
use std::path::PathBuf;

use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{LogId, TimestampMs};

use super::error::EmbeddedError;
use crate::locks::{Arc, Condvar, Mutex, PoisonError, locked};
use crate::log::{AppendError, AppendedBatch, SyncError};

/// Wakers kept for later threads.
const SPARE_WAKERS_MAX: usize = 256;

/// The outcome of a request: the offsets of its batch, if it had one.
pub(crate) type Outcome = Result<Option<AppendedBatch>, EmbeddedError>;

/// A request of one thread to make something durable.
#[derive(Debug)]
pub(crate) struct CommitRequest {
    /// A batch and its append time. `None`: everything that was appended before.
    pub(crate) batch: Option<(Batch, TimestampMs)>,
    /// The outcome; `None` until the leader knows it.
    pub(crate) outcome: Option<Outcome>,
    waker: Arc<Waker>,
}

/// Puts one thread to sleep and wakes it.
#[derive(Debug, Default)]
struct Waker {
    state: Mutex<WakerState>,
    woken: Condvar,
}

#[derive(Debug, Default)]
struct WakerState {
    wake: Option<WakeReason>,
    is_asleep: bool,
}

/// Why a thread is woken.
#[derive(Debug)]
enum WakeReason {
    /// It leads the next group.
    Lead,
    /// Its request has an outcome.
    Done(Outcome),
}

/// The requests that wait for a log.
#[derive(Debug)]
pub(crate) struct Queue {
    log: LogId,
    /// The log's directory.
    path: Arc<PathBuf>,
    waiting: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    pending: Vec<CommitRequest>,
    /// A thread leads. If none does, the queue is empty.
    has_leader: bool,
    spare_list: Vec<CommitRequest>,
    spare_wakers: Vec<Arc<Waker>>,
}

/// The requests that one write and one sync serve. Dropping it ends the turn of its leader.
#[derive(Debug)]
pub(crate) struct Group<'a> {
    queue: &'a Queue,
    pub(crate) pending: Vec<CommitRequest>,
    /// The leader's thread was panicking before, and appends in a destructor.
    was_panicking: bool,
}

impl Queue {
    pub(crate) fn new(log: LogId, path: Arc<PathBuf>) -> Self {
        Self { log, path, waiting: Mutex::default() }
    }

    /// The error for a request whose batch may or may not be on the disk.
    pub(crate) fn unknown(&self) -> EmbeddedError {
        let source = io::Error::other("the write or sync that this append shared with others failed");
        SyncError::Failed { path: self.path.to_path_buf(), action: "make durable", source }.into()
    }

    /// Waits until `batch`, or everything appended before, is durable or has failed. If this thread
    /// has to lead, it calls `lead` once, which gives an outcome to each request of the group.
    pub(crate) fn submit(
        &self,
        batch: Option<(&Batch, TimestampMs)>,
        lead: impl FnOnce(&mut Group<'_>),
    ) -> Outcome {
        let (waker, leads) = self.enter(batch);
        let outcome = if leads { None } else { waker.sleep() };
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => {
                let mut group = self.group();
                lead(&mut group);
                drop(group);
                // The leader's own request is the first of its group, so it has its outcome now.
                waker.sleep().unwrap_or(Err(AppendError::Fenced { log: self.log }.into()))
            }
        };

        let mut waiting = locked(&self.waiting);
        if waiting.spare_wakers.len() < SPARE_WAKERS_MAX {
            waiting.spare_wakers.push(waker);
        }
        outcome
    }

    /// Puts a request into the queue. Returns whether the calling thread leads.
    fn enter(&self, batch: Option<(&Batch, TimestampMs)>) -> (Arc<Waker>, bool) {
        let mut waiting = locked(&self.waiting);
        debug_assert!(waiting.has_leader || waiting.pending.is_empty(), "no request waits without a leader");
        let waker = waiting.spare_wakers.pop().unwrap_or_default();
        let batch = batch.map(|(batch, now)| (batch.clone(), now));
        waiting.pending.push(CommitRequest { batch, outcome: None, waker: Arc::clone(&waker) });
        let leads = !waiting.has_leader;
        waiting.has_leader = true;
        (waker, leads)
    }

    /// A group of requests for which no thread waits.
    #[cfg(test)]
    pub(crate) fn group_of(&self, batches: &[Option<(&Batch, TimestampMs)>]) -> Group<'_> {
        for batch in batches {
            self.enter(*batch);
        }
        self.group()
    }

    fn group(&self) -> Group<'_> {
        let mut waiting = locked(&self.waiting);
        debug_assert!(
            waiting.has_leader && !waiting.pending.is_empty(),
            "a group has the request of its leader"
        );
        let next = std::mem::take(&mut waiting.spare_list);
        let pending = std::mem::replace(&mut waiting.pending, next);
        Group { queue: self, pending, was_panicking: std::thread::panicking() }
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        // A batch written before a panic is not known to be durable.
        let panicking = std::thread::panicking() && !self.was_panicking;
        for pending in self.pending.drain(..) {
            let outcome = pending.outcome.filter(|outcome| !panicking || outcome.is_err());
            pending.waker.wake(WakeReason::Done(outcome.unwrap_or_else(|| Err(self.queue.unknown()))));
        }

        let mut waiting = locked(&self.queue.waiting);
        waiting.spare_list = std::mem::take(&mut self.pending);
        let next = waiting.pending.first().map(|pending| Arc::clone(&pending.waker));
        waiting.has_leader = next.is_some();
        drop(waiting);
        if let Some(next) = next {
            next.wake(WakeReason::Lead);
        }
    }
}

impl Waker {
    fn wake(&self, wake: WakeReason) {
        let mut state = locked(&self.state);
        debug_assert!(
            state.wake.is_none(),
            "a thread is not woken again before it has taken the last signal"
        );
        state.wake = Some(wake);
        let is_asleep = state.is_asleep;
        drop(state);
        // Each notification is a system call, and the leader never sleeps at its own waker.
        if is_asleep {
            self.woken.notify_one();
        }
    }

    /// Sleeps until the thread is woken. `None`: it leads.
    fn sleep(&self) -> Option<Outcome> {
        let mut state = locked(&self.state);
        loop {
            state.is_asleep = state.wake.is_none();
            match state.wake.take() {
                Some(WakeReason::Lead) => return None,
                Some(WakeReason::Done(outcome)) => return Some(outcome),
                None => state = self.woken.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

#[cfg(test)]
mod tests;
