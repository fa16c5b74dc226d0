//! A quota limits bytes per second, but requests come in bursts and have any size. So each node enforces a
//! quota with a token bucket that may go into debt.
//!
//! 1. A bucket fills continuously at the rate of its quota. It saves at most the bytes of [`BURST`].
//! 2. A request may begin while the bucket has no debt. The request takes all its bytes, even if that causes
//!    a debt. So a batch of any size passes, and the next request waits until the debt is paid.
//!
//! Clients choose their client ids, so the table of buckets needs a limit. A bucket that is unused and has
//! refilled equals a new bucket, so the table drops such buckets when it reaches its limit. If the table stays
//! at its limit, all new client ids that fall under the same default quota share one bucket. All other buckets
//! are named after quotas and users, and clients cannot raise their number.
//!
//! Not here: sleeping until a debt is paid (`super::quotas`). The callers pass the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_messages::quotas::{CLIENT_ID_BYTES_MAX, Direction, Entity, Name, Quotas};
use tokio::sync::Notify;

/// A bucket saves its rate for so long. That covers late timers, and the round trip of a client that pauses by itself.
const BURST: Duration = Duration::from_millis(100);
/// With so many buckets, a client id gets a new one only if a quota names it.
const BUCKETS_MAX: usize = 10_000;
/// Shortest time between two searches for unused buckets.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// Tokens of one byte. So a nanosecond brings as many tokens as the rate has bytes per second.
const TOKENS_PER_BYTE: i128 = 1_000_000_000;

/// All buckets of a node.
#[derive(Debug, Default)]
pub(crate) struct Buckets(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// The key is the entity of the quota, with the client's names instead of defaults.
    buckets: BTreeMap<(Direction, Entity), Arc<Bucket>>,
    next_sweep: Duration,
}

impl Buckets {
    /// The bucket of a client, with the rate that it has in `quotas`. `None` if it has no quota.
    pub(super) fn of(
        &self,
        quotas: &Quotas,
        user: &str,
        client_id: Option<&str>,
        direction: Direction,
        now: Duration,
    ) -> Option<Arc<Bucket>> {
        let rate_of = |entity: &Entity| quotas.get(entity)?.of(direction);
        let (rate, quota) =
            Entity::matching(user, client_id).find_map(|entity| Some((rate_of(&entity)?, entity)))?;
        let named = |name: &str| {
            Name::Named(name.split_at(name.floor_char_boundary(CLIENT_ID_BYTES_MAX)).0.to_owned())
        };
        let is_default = quota.client_id == Some(Name::Default);
        let own = Entity {
            user: quota.user.map(|_| named(user)),
            client_id: quota.client_id.and(client_id.map(named)),
        };
        let mut key = (direction, own);
        let mut table = self.0.lock();

        if !table.buckets.contains_key(&key) && !table.make_space(now) && is_default {
            key.1.client_id = Some(Name::Default);
        }

        let bucket = table.buckets.entry(key).or_insert_with(|| Arc::new(Bucket::new(rate, now)));
        bucket.balance(now).rate = rate;
        Some(Arc::clone(bucket))
    }
}

impl Table {
    /// Whether there is space for another bucket.
    fn make_space(&mut self, now: Duration) -> bool {
        if self.buckets.len() >= BUCKETS_MAX && now >= self.next_sweep {
            self.next_sweep = now.saturating_add(SWEEP_PAUSE);
            self.buckets.retain(|_, bucket| Arc::strong_count(bucket) > 1 || !bucket.balance(now).is_full());
        }
        self.buckets.len() < BUCKETS_MAX
    }
}

/// What the clients of one quota may still write, or read.
#[derive(Debug)]
pub(super) struct Bucket {
    /// The waiting requests. Only the first one watches the balance.
    queue: Mutex<BTreeMap<Rank, Arc<Notify>>>,
    /// Number of requests that have entered the queue.
    entered: AtomicU64,
    /// Bytes of the requests in the queue.
    queued: AtomicU64,
    balance: Mutex<Balance>,
}

/// Since when a request waits, and its number among those that have entered the queue.
type Rank = (Duration, u64);

/// A request in the queue of a bucket. It leaves the queue when it is dropped.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    bucket: &'a Bucket,
    rank: Rank,
    bytes: u64,
    woken: Arc<Notify>,
}

impl Waiter<'_> {
    /// Completes once no request is before this one. An older one may still enter later.
    pub(super) async fn turn(&self) {
        while !self.is_first() {
            self.woken.notified().await;
        }
    }

    /// Completes when the debt may have become smaller than expected.
    pub(super) async fn woken(&self) {
        self.woken.notified().await;
    }

    fn is_first(&self) -> bool {
        self.bucket.queue.lock().keys().next() == Some(&self.rank)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.bucket.queue.lock().remove(&self.rank);
        self.bucket.queued.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bucket.wake_first();
    }
}

#[derive(Debug)]
struct Balance {
    /// Bytes per second.
    rate: u64,
    /// A debt if it is negative.
    tokens: i128,
    /// The time of `tokens`.
    at: Duration,
}

impl Balance {
    fn earned_in(&self, time: Duration) -> i128 {
        i128::try_from(time.as_nanos()).unwrap_or(i128::MAX).saturating_mul(self.rate.into())
    }

    fn add(&mut self, tokens: i128) {
        self.tokens = self.tokens.saturating_add(tokens).min(self.earned_in(BURST));
    }

    fn is_full(&self) -> bool {
        self.tokens >= self.earned_in(BURST)
    }
}

impl Bucket {
    fn new(rate: u64, now: Duration) -> Self {
        let mut balance = Balance { rate, tokens: 0, at: now };
        balance.tokens = balance.earned_in(BURST);
        Self { queue: Mutex::default(), entered: 0.into(), queued: 0.into(), balance: Mutex::new(balance) }
    }

    /// Queues a request of `bytes` before all that have begun to wait after `since`.
    pub(super) fn enter(&self, since: Duration, bytes: u64) -> Waiter<'_> {
        let rank = (since, self.entered.fetch_add(1, Ordering::Relaxed));
        let woken = Arc::new(Notify::new());
        self.queue.lock().insert(rank, Arc::clone(&woken));
        self.queued.fetch_add(bytes, Ordering::Relaxed);
        Waiter { bucket: self, rank, bytes, woken }
    }

    fn wake_first(&self) {
        if let Some(first) = self.queue.lock().values().next() {
            first.notify_one();
        }
    }

    /// The time in which the bucket earns the bytes of all waiting requests.
    pub(super) fn backlog(&self, now: Duration) -> Duration {
        Duration::from_millis(
            self.queued.load(Ordering::Relaxed).saturating_mul(1000) / self.balance(now).rate.max(1),
        )
    }

    /// The balance, with everything that it has gained until `now`.
    fn balance(&self, now: Duration) -> MutexGuard<'_, Balance> {
        let mut balance = self.balance.lock();
        let earned = balance.earned_in(now.saturating_sub(balance.at));
        balance.add(earned);
        balance.at = now.max(balance.at);
        balance
    }

    /// Takes `bytes`, of which an earlier call has taken `prepaid`. Returns the surplus to the bucket.
    pub(super) fn take(&self, bytes: u64, prepaid: u64, now: Duration) {
        self.balance(now).add((i128::from(prepaid) - i128::from(bytes)) * TOKENS_PER_BYTE);
        if prepaid > bytes {
            self.wake_first();
        }
    }

    /// Returns `bytes` that an earlier call has taken.
    pub(super) fn refund(&self, bytes: u64) {
        self.balance.lock().add(i128::from(bytes) * TOKENS_PER_BYTE);
        self.wake_first();
    }

    /// The time until the debt is paid. Zero without one.
    pub(super) fn debt(&self, now: Duration) -> Duration {
        let balance = self.balance(now);
        let nanoseconds = balance.tokens.min(0).unsigned_abs().div_ceil(balance.rate.max(1).into());
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }

    /// The most bytes that the bucket saves.
    pub(super) fn burst_bytes(&self, now: Duration) -> u64 {
        u64::try_from(self.balance(now).earned_in(BURST) / TOKENS_PER_BYTE).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_messages::quotas::Rates;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn quota(user: Option<&str>, client_id: Option<&str>, rate: u64) -> (Entity, Rates) {
        (Entity::of_texts(user, client_id), Rates { produce: Some(rate), consume: None })
    }

    #[test]
    fn a_large_batch_is_paid_afterwards_and_a_pause_saves_only_the_burst() {
        let bucket = Bucket::new(1000, Duration::ZERO);
        bucket.take(5100, 0, 60 * SECOND);
        assert_eq!([60, 64, 65].map(|at| bucket.debt(at * SECOND)), [5 * SECOND, SECOND, Duration::ZERO]);
        bucket.take(3000, 0, 65 * SECOND);
        bucket.take(1000, 3000, 65 * SECOND);
        assert_eq!(bucket.debt(65 * SECOND), SECOND, "the estimate was too high");
    }

    #[test]
    fn clients_share_a_bucket_unless_they_differ_in_a_part_that_their_quota_has() {
        let quotas: Quotas = [quota(Some("ann"), None, 1000), quota(None, Some("*"), 2000)].into();
        let buckets = Buckets::default();
        let of = |(user, client_id)| buckets.of(&quotas, user, client_id, Direction::Produce, SECOND);
        let is_shared = |one, other| Arc::ptr_eq(&of(one).unwrap(), &of(other).unwrap());
        assert!(is_shared(("ann", Some("shop")), ("ann", None)));
        assert!(is_shared(("bob", Some("shop")), ("eve", Some("shop"))));
        assert!(!is_shared(("bob", Some("shop")), ("bob", Some("billing"))));
        assert!(!is_shared(("bob", Some("shop")), ("ann", Some("shop"))));
        assert!(of(("bob", None)).is_none(), "a native client has no client id");
        assert!(buckets.of(&quotas, "ann", None, Direction::Consume, SECOND).is_none());
    }

    #[test]
    fn invented_client_ids_neither_grow_the_table_nor_cancel_a_debt() {
        let quotas: Quotas = [quota(Some("*"), Some("*"), 1000)].into();
        let buckets = Buckets::default();
        let of = |user: &str, client_id: &str, now| {
            buckets.of(&quotas, user, Some(client_id), Direction::Produce, now).unwrap()
        };
        let count = || buckets.0.lock().buckets.len();
        of("eve", "first", SECOND).take(100_100, 0, SECOND);
        for number in 0..BUCKETS_MAX + 10 {
            of("eve", &number.to_string(), SECOND).take(1000, 0, SECOND);
        }

        assert_eq!(count(), BUCKETS_MAX + 1);
        assert!(of("eve", "another", SECOND).debt(SECOND) > 10 * SECOND);
        assert_eq!(of("ann", "shop", SECOND).debt(SECOND), Duration::ZERO);

        of("ann", "billing", 61 * SECOND);
        assert_eq!(count(), 2, "all other debts are paid");
        assert_eq!(of("eve", "first", 61 * SECOND).debt(61 * SECOND), 40 * SECOND);
    }
}
