//! A combining queue: the thread that adds an item also processes it, and the items of other threads.
//!
//! Handing work to another thread costs more here than most of the work itself. So each queue has a worker
//! behind a lock that no thread ever waits for:
//!
//! 1. A thread puts its item into the queue, then tries the worker's lock.
//! 2. If the lock is free, the thread takes all items, lets the worker process them, releases the lock, and
//!    **checks the queue again**.
//! 3. If the lock is taken, its holder will check the queue after releasing the lock. So the first thread has
//!    nothing more to do.
//!
//! Why no item is left behind: an item is in the queue before its thread tries the lock. If that fails, the
//! holder's check comes after the release, so it finds the item. If the holder checked before the item
//! arrived, it had already released the lock, so the attempt succeeds or meets a later holder.
//! `tests/cluster/combining_queue.rs` runs these races in many thread orders.
//!
//! A thread processes a bounded number of rounds. After that, or if it must not do the work itself, it wakes
//! the queue's own thread, which waits in [`CombiningQueue::wait`].
//!
//! [`CombiningQueue::offer`] is for requests from outside and refuses them beyond a limit.
//! [`CombiningQueue::put`] is for answers between the node's threads, which the core bounds. Neither method
//! ever waits.
//!
//! A worker that panicked leaves the lock poisoned: the queue then processes nothing, and its own thread
//! notices.

use std::time::Duration;

use super::locks::{Condvar, Mutex, MutexGuard, PoisonError, TryLockError};

/// Why the queue refused an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfferRefusal {
    /// The queue is full.
    Full,
    /// The queue is closed.
    Closed,
}

/// Processes the items of a queue.
pub(super) trait Worker<I> {
    /// The work that remains after the lock is released.
    type Remainder;

    /// Processes all `items` and leaves the vector empty.
    fn work(&mut self, items: &mut Vec<I>) -> Self::Remainder;
}

/// So a queue need not name the type of its worker, which may hold other queues.
impl<I, W: Worker<I> + ?Sized> Worker<I> for Box<W> {
    type Remainder = W::Remainder;

    fn work(&mut self, items: &mut Vec<I>) -> Self::Remainder {
        W::work(self, items)
    }
}

/// A queue, and the worker that processes its items.
pub(super) struct CombiningQueue<I, W> {
    items_max: usize,
    bytes_max: usize,
    queue: Mutex<Queue<I>>,
    called: Condvar,
    worker: Mutex<WorkerSlot<I, W>>,
}

struct Queue<I> {
    items: Vec<I>,
    /// Total size of the offered items.
    bytes: usize,
    /// Whether the queue's own thread was called.
    called: bool,
    closed: bool,
}

struct WorkerSlot<I, W> {
    worker: Option<W>,
    /// An empty vector that is swapped with the queue's, so that its memory is reused.
    spare: Vec<I>,
}

/// The result of an attempt to work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkOutcome {
    /// The queue is empty, or another thread is processing it.
    Done,
    /// The queue may still have items, or has no worker.
    Left,
    /// The worker panicked, on this thread or another one.
    Broken,
}

impl<I, W: Worker<I>> CombiningQueue<I, W> {
    /// Creates an empty queue. It takes offered items until it has `items_max` items or `bytes_max`
    /// bytes.
    pub(super) fn new(items_max: usize, bytes_max: usize) -> Self {
        let queue = Queue { items: Vec::new(), bytes: 0, called: false, closed: false };
        let slot = WorkerSlot { worker: None, spare: Vec::new() };
        Self {
            items_max,
            bytes_max,
            queue: Mutex::new(queue),
            called: Condvar::new(),
            worker: Mutex::new(slot),
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue<I>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the worker. Until then, all items wait.
    pub(super) fn set_worker(&self, worker: W) {
        self.worker.lock().unwrap_or_else(PoisonError::into_inner).worker = Some(worker);
    }

    /// Removes the worker, once no thread uses it. The items stay in the queue.
    ///
    /// The queue's own thread calls this when it ends, so that the worker does not outlive the
    /// node.
    pub(super) fn leave(&self) -> Option<W> {
        self.worker.lock().unwrap_or_else(PoisonError::into_inner).worker.take()
    }

    /// Adds `item`, unless a limit is reached. An item of any size fits if no other bytes wait.
    pub(super) fn offer(&self, item: I, bytes: usize) -> Result<(), OfferRefusal> {
        let mut queue = self.queue();
        if queue.closed {
            return Err(OfferRefusal::Closed);
        }

        let after = queue.bytes.saturating_add(bytes);
        if queue.items.len() >= self.items_max || queue.bytes > 0 && after > self.bytes_max {
            return Err(OfferRefusal::Full);
        }
        queue.bytes = after;
        queue.items.push(item);
        Ok(())
    }

    /// Number of items that wait.
    pub(super) fn len(&self) -> usize {
        self.queue().items.len()
    }

    /// Adds `item`, or drops it if the queue is closed.
    pub(super) fn put(&self, item: I) {
        let mut queue = self.queue();
        if !queue.closed {
            queue.items.push(item);
        }
    }

    /// Processes items until the queue is empty or another thread is processing it, for at most
    /// `rounds` rounds. Calls `after` whenever the lock is released.
    pub(super) fn work(&self, rounds: u32, mut after: impl FnMut(W::Remainder)) -> WorkOutcome {
        self.work_if(rounds, |_, _| true, &mut after)
    }

    /// Like [`CombiningQueue::work`], but stops if `may` returns false for the worker and the
    /// items.
    pub(super) fn work_if(
        &self,
        rounds: u32,
        may: impl Fn(&W, &[I]) -> bool,
        mut after: impl FnMut(W::Remainder),
    ) -> WorkOutcome {
        for _ in 0..rounds {
            let done = {
                let mut slot = match self.worker.try_lock() {
                    Ok(slot) => slot,
                    Err(TryLockError::WouldBlock) => return WorkOutcome::Done,
                    Err(TryLockError::Poisoned(_)) => return WorkOutcome::Broken,
                };
                let WorkerSlot { worker: Some(worker), spare } = &mut *slot else { return WorkOutcome::Left };
                if !self.take(spare, |items| may(worker, items)) {
                    return WorkOutcome::Left;
                }

                let remainder = (!spare.is_empty()).then(|| worker.work(spare));
                debug_assert!(spare.is_empty(), "a worker processes all items that it gets");
                remainder
            };
            if let Some(done) = done {
                after(done);
            }
            if self.queue().items.is_empty() {
                return WorkOutcome::Done;
            }
        }
        WorkOutcome::Left
    }

    /// Lets `visitor` use the worker, unless it is in use or missing. The queue's own thread processes the items that
    /// arrive meanwhile.
    pub(super) fn visit<T>(&self, visitor: impl FnOnce(&mut W) -> T) -> Option<T> {
        let result = self.worker.try_lock().ok()?.worker.as_mut().map(visitor);
        if self.len() > 0 {
            self.call();
        }
        result
    }

    /// Moves all items into the empty vector `into`. Returns false if `may` refuses them.
    fn take(&self, into: &mut Vec<I>, may: impl Fn(&[I]) -> bool) -> bool {
        let mut queue = self.queue();
        into.clear();
        if queue.items.is_empty() {
            return true;
        }
        if !may(&queue.items) {
            return false;
        }

        std::mem::swap(into, &mut queue.items);
        queue.bytes = 0;
        true
    }

    /// Wakes the queue's own thread.
    pub(super) fn call(&self) {
        let mut queue = self.queue();
        let called = std::mem::replace(&mut queue.called, true);
        drop(queue);
        if !called {
            self.called.notify_one();
        }
    }

    /// For the queue's own thread. Returns after a call, after `timeout`, or if the queue is
    /// closed. Returns false after `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let idle = |queue: &mut Queue<I>| !queue.called && !queue.closed;
        let mut queue = self.queue();
        if !timeout.is_zero() {
            let waited = self.called.wait_timeout_while(queue, timeout, idle);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        std::mem::take(&mut queue.called) || queue.closed
    }

    /// Whether the queue is closed and empty. Its own thread then ends.
    pub(super) fn has_ended(&self) -> bool {
        let queue = self.queue();
        queue.closed && queue.items.is_empty()
    }

    /// Closes the queue for new items. The present ones can still be processed.
    pub(super) fn close(&self) {
        self.queue().closed = true;
        self.called.notify_all();
    }

    /// Takes all items.
    #[cfg(test)]
    pub(super) fn taken(&self) -> Vec<I> {
        std::mem::take(&mut self.queue().items)
    }
}

impl<I, W> std::fmt::Debug for CombiningQueue<I, W> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("CombiningQueue").finish_non_exhaustive()
    }
}
