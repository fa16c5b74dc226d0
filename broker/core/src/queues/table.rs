//! A request must find the task of its queue, and all queues of a node must stay within common limits. So the
//! node has one table in memory with the running task of each queue, the sessions of Kafka clients that may
//! hold locks, and the limits for memory and background reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::protocol::StuckCause;
use tidelog_state::command::Owner;
use tidelog_state::queues::{Holder, QueueKey, SHARE_GROUPS_MAX, SUBSCRIPTIONS_MAX};
use tidelog_wire::ids::{Generation, Offset, QueueId};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::MIB;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc, watch};

use super::jobs::Job;
use super::pages::KEPT_BYTES_MAX;
use super::workers::reservations::Member;
use crate::fairness::{Budget, Budgets};

/// Searches for delayed records that run at once on the node's disk, and as many in the archive.
const SEARCHES_MAX: usize = 2;
/// Batches of dead letters that are built at once.
const LETTER_BATCHES_MAX: usize = 8;
/// Reservations that are on their way to the other nodes at once.
const RESERVATIONS_MAX: usize = 16;
/// Bytes of one tenant's records from letters that wait for a worker. They have space for any record.
const TENANT_COPIES_BYTES_MAX: usize = 20 * MIB;
/// A subscription has at most one event about removed records in this time.
const EVENT_PAUSE: Duration = Duration::from_secs(600);

/// The task of one queue.
#[derive(Debug)]
pub(super) struct TaskHandle {
    pub(super) inbox: mpsc::Sender<Job>,
    /// Why it cannot read its log or write its dead letters.
    pub(super) last_error: Option<(StuckCause, String)>,
    /// The first record that it has skipped, and that no other queue has finished.
    pub(super) unclaimed: Option<Offset>,
}

#[derive(Debug)]
pub(crate) struct QueueTable {
    pub(super) running: Mutex<BTreeMap<QueueKey, TaskHandle>>,
    pub(super) sessions: Mutex<BTreeSet<Holder>>,
    /// The members with a session here, or with a reservation of another node. By share group and id.
    members: Mutex<BTreeMap<(String, String), Arc<Member>>>,
    /// Wakes the waiting requests of a share group, by its name.
    watchers: Mutex<BTreeMap<String, watch::Sender<()>>>,
    /// The number of tasks whose queues have delayed records, and the number of these records.
    delayed: Mutex<(u64, u64)>,
    /// One turn for each dead-letter channel.
    targets: Mutex<BTreeMap<Generation, Arc<Semaphore>>>,
    /// The time of the last event about removed records, by subscription.
    removal_events: Mutex<BTreeMap<QueueId, Duration>>,
    /// Bytes of records from letters: of all tenants, and of each.
    copies: Arc<Semaphore>,
    tenant_copies: Mutex<BTreeMap<Owner, Arc<Semaphore>>>,
    /// Bytes of kept pages.
    pub(super) pages: Arc<Semaphore>,
    pub(super) searches: Semaphore,
    pub(super) archive_searches: Semaphore,
    letters: Semaphore,
    pub(super) reservations: Semaphore,
    pub(super) groups: Arc<Budget>,
    pub(super) subscriptions: Arc<Budget>,
}

impl QueueTable {
    /// The records from letters of all tenants may have `copies_bytes`.
    pub(crate) fn new(budgets: &Budgets, copies_bytes: usize) -> Self {
        let task =
            "Find the program that uses ever new share groups, and delete them: see `tidelog group list`.";
        Self {
            running: Mutex::default(),
            sessions: Mutex::default(),
            members: Mutex::default(),
            watchers: Mutex::default(),
            delayed: Mutex::default(),
            targets: Mutex::default(),
            removal_events: Mutex::default(),
            copies: Arc::new(Semaphore::new(copies_bytes)),
            tenant_copies: Mutex::default(),
            pages: Arc::new(Semaphore::new(KEPT_BYTES_MAX)),
            searches: Semaphore::new(SEARCHES_MAX),
            archive_searches: Semaphore::new(SEARCHES_MAX),
            letters: Semaphore::new(LETTER_BATCHES_MAX),
            reservations: Semaphore::new(RESERVATIONS_MAX),
            groups: budgets.budget("share groups", wide(SHARE_GROUPS_MAX), task),
            subscriptions: budgets.budget("queues of share groups", wide(SUBSCRIPTIONS_MAX), task),
        }
    }

    pub(super) fn member(&self, group: &str, id: &str) -> Arc<Member> {
        let mut members = self.members.lock();
        let new = || Arc::new(Member::new(group, id));
        Arc::clone(members.entry((group.to_owned(), id.to_owned())).or_insert_with(new))
    }

    pub(super) fn members(&self) -> Vec<Arc<Member>> {
        self.members.lock().values().cloned().collect()
    }

    /// Changes when a queue of `group` may have work without a new record in its log.
    pub(super) fn watch(&self, group: &str) -> watch::Receiver<()> {
        let mut watchers = self.watchers.lock();
        watchers
            .get(group)
            .map(watch::Sender::subscribe)
            .unwrap_or_else(|| watchers.entry(group.to_owned()).or_default().subscribe())
    }

    pub(super) fn wake(&self, group: &str) {
        self.watchers.lock().get(group).into_iter().for_each(|watched| watched.send_replace(()));
    }

    /// Forgets the share groups without waiting requests, the members that have left, and the channels
    /// without waiting letters.
    pub(super) fn prune(&self, now: Duration) {
        let is_known = |member: &Arc<Member>| Arc::strong_count(member) > 1 || member.is_reserved(now);
        self.members.lock().retain(|_, member| is_known(member));
        self.watchers.lock().retain(|_, watched| watched.receiver_count() > 0);
        self.targets.lock().retain(|_, gate| Arc::strong_count(gate) > 1);
    }

    /// Takes memory for records from letters. `None` if the tenant or the node has too little left.
    pub(super) fn memory_for_copies(&self, tenant: Owner, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        let mut tenants = self.tenant_copies.lock();
        tenants.retain(|_, own| Arc::strong_count(own) > 1);
        let own = tenants.entry(tenant).or_insert_with(|| Arc::new(Semaphore::new(TENANT_COPIES_BYTES_MAX)));
        let take =
            |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(bytes.try_into().ok()?).ok();
        Some([take(own)?, take(&self.copies)?])
    }

    /// Whether an event may say `now` that a subscription has lost records. Notes it.
    pub(super) fn is_removal_event_due(&self, queue: QueueId, now: Duration) -> bool {
        let mut events = self.removal_events.lock();
        events.retain(|_, time| now.saturating_sub(*time) < EVENT_PAUSE);
        !events.contains_key(&queue) && events.insert(queue, now).is_none()
    }

    /// Waits for a turn to build and send a batch of dead letters. Each `target` has one turn, so a target
    /// that accepts no batch does not block the others.
    pub(super) async fn letter_turn(
        &self,
        target: Generation,
    ) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'_>)> {
        let new = || Arc::new(Semaphore::new(1));
        let gate = Arc::clone(self.targets.lock().entry(target).or_insert_with(new));
        gate.acquire_owned().await.ok().zip(self.letters.acquire().await.ok())
    }

    /// Notes that a task has `now` so many delayed records instead of those `before`. Returns its part of a cache for `total`
    /// records. One half is divided evenly, and the other by need.
    pub(super) fn share_cache(&self, total: usize, before: u64, now: u64) -> usize {
        let mut delayed = self.delayed.lock();
        let tasks = delayed.0 - u64::from(before > 0);
        let records = delayed.1 - before;
        *delayed = (tasks + u64::from(now > 0), records + now);
        let half = wide(total / 2);
        let own = now.max(1);
        usize::try_from(half / (tasks + 1) + half.saturating_mul(own) / (records + own)).unwrap_or(total)
    }
}
