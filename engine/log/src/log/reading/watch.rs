//! Lets readers wait for new records without polling. A reader registers a callback, which runs once.
//!
//! Readers differ in what they may see ([`Visibility`]). A reader therefore waits for an append, for a sync,
//! or for the end of a transaction. Each kind has its own list of callbacks, so no callback runs too early.
//!
//! A callback runs on the thread that made the records visible, so it should only wake another thread. No
//! engine lock is held. The writer of an embedded log may hold the lock of a
//! [`BatchLog`](crate::embedded::BatchLog) or lead a group commit when a callback becomes due. The callback
//! is then deferred ([`Watch::due`]). It runs at the end of the call ([`Watch::deliver`]) or on another
//! thread whose call ends earlier. A callback may therefore append to, sync and trim the same log. Dropping
//! the [`Subscription`] cancels the callback.

use std::collections::BTreeMap;
use std::{fmt, mem};

use tidelog_wire::ids::Offset;

use crate::locks::atomic::{AtomicBool, Ordering};
use crate::locks::{Arc, Mutex, locked};

/// The end of the log as a reader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// All appended records. Under consensus all of them are committed.
    Appended,
    /// Only durable records. The default for readers of embedded logs.
    Durable,
    /// The appended records before the oldest open transaction. Some of them may be aborted: see
    /// [`LogReader::outcomes`](crate::log::LogReader::outcomes).
    Stable,
}

type Callback = Box<dyn FnOnce() + Send>;

/// The offset that a callback waits for, and a number that makes the key unique.
type Key = (Offset, u64);

#[derive(Default)]
struct Callbacks {
    next: u64,
    appended: BTreeMap<Key, Callback>,
    durable: BTreeMap<Key, Callback>,
    stable: BTreeMap<Key, Callback>,
    /// Deferred callbacks, in order. The next call that ends runs them.
    deferred: Vec<(Visibility, Key, Callback)>,
    ended: bool,
}

impl Callbacks {
    fn who_see(&mut self, visible: Visibility) -> &mut BTreeMap<Key, Callback> {
        match visible {
            Visibility::Appended => &mut self.appended,
            Visibility::Durable => &mut self.durable,
            Visibility::Stable => &mut self.stable,
        }
    }
}

/// The callbacks that wait for a log.
#[derive(Default)]
pub(crate) struct Watch {
    waiting: Mutex<Callbacks>,
    /// Whether callbacks may be deferred. Every append reads this flag, which is cheaper than the
    /// lock.
    any_deferred: AtomicBool,
}

impl fmt::Debug for Watch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// A waiting callback. Dropping this cancels it, unless it is already running.
#[derive(Debug)]
#[must_use = "dropping it cancels the callback"]
pub struct Subscription {
    watch: Arc<Watch>,
    visible: Visibility,
    key: Key,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut waiting = locked(&self.watch.waiting);
        let taken_back = waiting.who_see(self.visible).remove(&self.key);
        let deferred =
            waiting.deferred.extract_if(.., |(visible, key, _)| (*visible, *key) == (self.visible, self.key));
        let deferred: Vec<_> = deferred.collect();
        drop(waiting);
        // Outside the lock: dropping the callback may drop another subscription.
        drop((taken_back, deferred));
    }
}

impl Watch {
    /// Registers `callback` to run when the visible end is above `offset`. Afterwards the caller
    /// must read the end again and call [`Watch::advanced`], so that no growth is missed.
    pub(crate) fn register(
        self: &Arc<Self>,
        visible: Visibility,
        offset: Offset,
        callback: Callback,
    ) -> Subscription {
        let mut waiting = locked(&self.waiting);
        let key = (offset, waiting.next);
        waiting.next = waiting.next.wrapping_add(1);
        waiting.who_see(visible).insert(key, callback);

        let ended = waiting.ended;
        drop(waiting);
        if ended {
            self.end();
        }
        Subscription { watch: Arc::clone(self), visible, key }
    }

    /// Runs the callbacks that wait for records below `end`, which are now visible.
    pub(crate) fn advanced(&self, visible: Visibility, end: Offset) {
        self.due(visible, end);
        self.deliver();
    }

    /// Like [`Watch::advanced`], but defers the callbacks to the next [`Watch::deliver`], because
    /// the caller holds locks that they may need.
    pub(crate) fn due(&self, visible: Visibility, end: Offset) {
        let mut waiting = locked(&self.waiting);
        let all = waiting.who_see(visible);
        if all.first_key_value().is_none_or(|((offset, _), _)| *offset >= end) {
            return;
        }

        let later = all.split_off(&(end, 0));
        let due = mem::replace(all, later);
        waiting.deferred.extend(due.into_iter().map(|(key, callback)| (visible, key, callback)));
        self.any_deferred.store(true, Ordering::Release);
    }

    /// Runs the deferred callbacks. Do not call it with a lock held or while leading a group
    /// commit.
    pub(crate) fn deliver(&self) {
        if self.any_deferred.load(Ordering::Acquire) {
            let mut waiting = locked(&self.waiting);
            self.any_deferred.store(false, Ordering::Release);
            let due = mem::take(&mut waiting.deferred);
            drop(waiting);
            for (_, _, callback) in due {
                callback();
            }
        }
    }

    /// Runs all callbacks. Later ones run immediately, because no more records will come.
    pub(crate) fn end(&self) {
        let mut waiting = locked(&self.waiting);
        waiting.ended = true;
        let appended = mem::take(&mut waiting.appended);
        let durable = mem::take(&mut waiting.durable);
        let stable = mem::take(&mut waiting.stable);
        drop(waiting);
        run(appended);
        run(durable);
        run(stable);
    }
}

fn run(due: BTreeMap<Key, Callback>) {
    for callback in due.into_values() {
        callback();
    }
}
