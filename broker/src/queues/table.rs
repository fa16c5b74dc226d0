//! What the queues of one node share in memory: their tasks, the sessions that hold locks, and the budgets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidelog_consensus::apply::catalogue::{SHARE_GROUPS_MAX, SUBSCRIPTIONS_MAX};
use tidelog_consensus::entry::queues::{Holder, QueueKey};
use tidelog_wire::lengths::wide;
use tokio::sync::{Semaphore, mpsc, watch};

use super::jobs::Job;
use super::pages::KEPT_BYTES_MAX;
use crate::health::Monitor;
use crate::shares::Budget;

/// Searches for delayed records that run at once on the node's disk, and as many in the archive.
const SEARCHES_MAX: usize = 2;
/// Batches of dead letters that are built at once.
const LETTER_BATCHES_MAX: usize = 8;

/// The task of one queue.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) inbox: mpsc::Sender<Job>,
    /// Why it cannot read its log or write its dead letters.
    pub(super) trouble: Option<String>,
}

#[derive(Debug)]
pub(crate) struct QueueTable {
    running: Mutex<BTreeMap<QueueKey, Running>>,
    sessions: Mutex<BTreeSet<Holder>>,
    /// Wakes the waiting requests of a share group, by its name.
    watchers: Mutex<BTreeMap<String, watch::Sender<()>>>,
    /// Number of tasks whose queues have delayed records.
    delaying: AtomicUsize,
    /// Bytes of kept pages.
    pub(super) pages: Arc<Semaphore>,
    pub(super) searches: Semaphore,
    pub(super) archive_searches: Semaphore,
    pub(super) letters: Semaphore,
    pub(super) groups: Arc<Budget>,
    pub(super) subscriptions: Arc<Budget>,
}

impl QueueTable {
    pub(crate) fn new(health: &Monitor) -> Self {
        let task =
            "Find the program that uses ever new share groups, and delete them: see `tidelog group list`.";
        Self {
            running: Mutex::default(),
            sessions: Mutex::default(),
            watchers: Mutex::default(),
            delaying: AtomicUsize::new(0),
            pages: Arc::new(Semaphore::new(KEPT_BYTES_MAX)),
            searches: Semaphore::new(SEARCHES_MAX),
            archive_searches: Semaphore::new(SEARCHES_MAX),
            letters: Semaphore::new(LETTER_BATCHES_MAX),
            groups: health.budget("share groups", wide(SHARE_GROUPS_MAX), task),
            subscriptions: health.budget("subscriptions of share groups", wide(SUBSCRIPTIONS_MAX), task),
        }
    }

    pub(super) fn running(&self) -> MutexGuard<'_, BTreeMap<QueueKey, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sessions(&self) -> MutexGuard<'_, BTreeSet<Holder>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn watchers(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<()>>> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes when a queue of `group` may have work without a new record in its log.
    pub(super) fn watch(&self, group: &str) -> watch::Receiver<()> {
        let mut watchers = self.watchers();
        watchers
            .get(group)
            .map(watch::Sender::subscribe)
            .unwrap_or_else(|| watchers.entry(group.to_owned()).or_default().subscribe())
    }

    pub(super) fn wake(&self, group: &str) {
        self.watchers().get(group).into_iter().for_each(|watched| watched.send_replace(()));
    }

    /// Forgets the groups without waiting requests.
    pub(super) fn prune(&self) {
        self.watchers().retain(|_, watched| watched.receiver_count() > 0);
    }

    /// Counts a task that now has delayed records, or no longer. Returns the number of such tasks.
    pub(super) fn count_delaying(&self, before: bool, now: bool) -> usize {
        match (before, now) {
            (false, true) => self.delaying.fetch_add(1, Ordering::Relaxed) + 1,
            (true, false) => self.delaying.fetch_sub(1, Ordering::Relaxed) - 1,
            (false, false) | (true, true) => self.delaying.load(Ordering::Relaxed),
        }
    }
}
