//! A client must not exceed its quota, however many connections it opens. So each request waits until its
//! [token bucket](super::buckets) has no debt.
//!
//! 1. The front-end asks its [`Meter`] before it takes memory for a request. So a waiting request holds no
//!    memory.
//! 2. The requests of a bucket begin in the order of their arrival, and each request waits until the debt of
//!    the previous request is paid. So all connections together write at most one request more than the quota
//!    allows.
//! 3. The size of a fetch is not known in advance. So a fetch first pays as many bytes as the previous fetch
//!    got, and settles the difference afterwards. Otherwise all waiting fetches would begin at the same
//!    moment.
//! 4. A front-end may stop the wait of a fetch, and answer without records. The next fetch of the connection
//!    then gets the same place in the queue, so no client starves. A client that does not return delays no
//!    other client.
//!
//! A produce request loses its turn for a moment around the time at which its client would resend it
//! ([`Meter::admit_timed_produce`]). Otherwise the log could get both the request and its repetition.
//!
//! A request pays only when it begins, and gets a refund if it does not arrive completely. A wait ends when
//! the node stops, and adapts when the quota changes.
//!
//! Not here: listing and changing quotas (`super::users`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{Answer, ErrorReply, Request, ScanItem, SearchAnswer, SearchRequest};
use tidelog_messages::quotas::{ANONYMOUS, Direction};
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::{narrow, wide};

use super::buckets::Bucket;
use super::{Access, AccessState};
use crate::context::Context;
use crate::error::BrokerError;

/// Longest sleep before the first waiting request looks at its quota again.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// The metrics leave out shorter waits, which locks and threads cause too.
const COUNTED_MIN: Duration = Duration::from_millis(1);
/// Longest pause that a client is asked for because of a debt. Nothing ends it early, not even the correction of a mistyped rate.
const ANNOUNCED_MAX: Duration = Duration::from_secs(5);
/// Longest further pause of a producer, because of the requests that wait.
const BACKLOG_MAX: Duration = Duration::from_secs(25);
/// An append does not begin within this time before its client's timeout. Short timeouts get a smaller margin.
const MARGIN_MAX: Duration = Duration::from_millis(500);
/// What a page of decoded records pays in advance.
const PAGE_BYTES: u64 = 1 << 20;
/// Most logs whose last fetch a connection remembers.
const REMEMBERED_MAX: usize = 1024;

/// Applies the quotas to the requests of one connection. They also hold for administrators, but not for nodes.
#[derive(Debug)]
pub struct Meter {
    context: Arc<Context>,
    shared: Arc<AccessState>,
    /// The key is that of [`Meter::admit_fetch`].
    fetches: Mutex<BTreeMap<Option<LogId>, FetchHistory>>,
}

/// What a fetch takes over from its predecessors.
#[derive(Clone, Copy, Debug, Default)]
struct FetchHistory {
    /// The bytes that the last admitted fetch has got.
    bytes: u64,
    /// The arrival of the first fetch after the last admitted fetch.
    waiting_since: Option<Duration>,
}

/// A request under a quota that may begin. If it is dropped before [`QuotaPermit::settle_produce`] or
/// [`Meter::settle_fetch`], it costs nothing.
#[derive(Debug)]
pub struct QuotaPermit {
    bucket: Arc<Bucket>,
    direction: Direction,
    /// Bytes that are paid, but not settled.
    prepaid: u64,
}

impl QuotaPermit {
    /// Makes the payment of a produce request final, once all of its bytes have arrived.
    pub const fn settle_produce(&mut self) {
        self.prepaid = 0;
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        if self.prepaid > 0 {
            self.bucket.refund(self.prepaid);
        }
    }
}

impl Access<'_> {
    /// The meter for a connection of this client.
    #[must_use]
    pub fn meter(self) -> Meter {
        let context = Arc::clone(self.context);
        let shared = Arc::clone(self.shared);
        Meter { context, shared, fetches: Mutex::default() }
    }

    /// Waits at most `wait_max` until the client may write, and counts `bytes`.
    pub(crate) async fn pay_for_append(self, bytes: usize, wait_max: Duration) -> Result<(), ErrorReply> {
        let meter = self.meter();
        if meter.has_quotas() {
            let turn =
                self.context.effects().timeout(wait_max, Box::pin(meter.admit_produce(None, bytes))).await;
            let late = BrokerError::OverQuota { node: self.context.node(), seconds: wait_max.as_secs() };
            turn.map_err(|_| late.reply())?.iter_mut().for_each(QuotaPermit::settle_produce);
        }
        Ok(())
    }

    /// Lets `answer` answer a request with a payload of `bytes`. A request that appends or searches first waits for the
    /// client's quota, for at most `wait_max`. After that it fails, and nothing was done.
    pub async fn within_quota<'a>(
        self,
        mut request: Request,
        bytes: usize,
        wait_max: Duration,
        answer: impl FnOnce(Request) -> BoxFuture<'a, Result<Answer, ErrorReply>>,
    ) -> Result<Answer, ErrorReply> {
        let searches = matches!(request, Request::Search(_));
        if self.context.principal.is_none() || !(searches || request.takes_payload()) {
            return answer(request).await;
        }

        let meter = self.meter();
        let turn = async {
            if searches { meter.admit_page().await } else { meter.admit_produce(None, bytes).await }
        };
        let turn = self.context.effects().timeout(wait_max, Box::pin(turn)).await;
        let late =
            |_| BrokerError::OverQuota { node: self.context.node(), seconds: wait_max.as_secs() }.reply();
        let Some(mut admitted) = turn.map_err(late)? else { return answer(request).await };

        if !searches {
            admitted.settle_produce();
        }
        // The debt of a whole page could outlast the time that the next step may wait.
        if let Request::Search(SearchRequest::Step(search)) = &mut request {
            let burst = u32::try_from(meter.fetch_bytes_max(&admitted)).unwrap_or(u32::MAX);
            search.bytes_max = search.bytes_max.min(burst);
        }

        let answered = answer(request).await;
        if let (true, Ok(page)) = (searches, &answered) {
            meter.settle_fetch(&mut admitted, None, shown_bytes(page));
        }
        answered
    }
}

/// The bytes of the keys, values and headers in a page.
fn shown_bytes(page: &Answer) -> usize {
    match page {
        Answer::Search(SearchAnswer::Page(page)) => {
            page.records.iter().map(|found| found.record.bytes()).sum()
        }
        Answer::Search(SearchAnswer::Scanned(scanned)) => scanned.items.iter().map(ScanItem::size).sum(),
        _ => 0,
    }
}

impl Meter {
    /// Whether anybody has a quota. If not, the front-end needs no other call.
    pub fn has_quotas(&self) -> bool {
        self.context.handle().is_some_and(|handle| !handle.catalogue().quotas().is_empty())
    }

    /// Waits until the client may write, and counts `bytes`. `None` if it has no quota, or if the node stops. Also
    /// `None` if it may write to no channel: it could otherwise block a bucket that it shares with others.
    pub async fn admit_produce(&self, client_id: Option<&str>, bytes: usize) -> Option<QuotaPermit> {
        if !self.context.may_write() {
            return None;
        }
        self.admit(Direction::Produce, client_id, wide(bytes), self.now()).await
    }

    /// As [`Meter::admit_produce`], for a client that repeats its request after `timeout`, or after a multiple of it.
    ///
    /// Around these times the request lets others pass, and keeps its place. An append would race with the client's timer,
    /// and the log would get both the request and its repetition.
    ///
    /// The client's timer began between `backlog` ago and now, because the request may have waited behind other
    /// requests of its connection.
    pub async fn admit_timed_produce(
        &self,
        client_id: Option<&str>,
        bytes: usize,
        timeout: Duration,
        backlog: Duration,
    ) -> Option<QuotaPermit> {
        let effects = self.context.effects();
        let since = self.now();
        while self.context.may_write() && !self.context.is_stopping() {
            let waited = self.now().saturating_sub(since);
            let open = until_expiry(waited, timeout).min(until_expiry(waited + backlog, timeout));
            if open.is_zero() {
                effects.sleep(SLEEP_MAX).await;
                continue;
            }

            let turn = self.admit(Direction::Produce, client_id, wide(bytes), since);
            if let Ok(admitted) = effects.timeout(open, turn).await {
                return admitted;
            }
        }
        None
    }

    /// Waits until the client may read a page of decoded records. Call [`Meter::settle_fetch`] afterwards.
    pub(crate) async fn admit_page(&self) -> Option<QuotaPermit> {
        self.admit(Direction::Consume, None, PAGE_BYTES, self.now()).await
    }

    /// Waits until the client may read. `None` if it has no quota, or if the node stops. `log` tells apart the fetches
    /// that a connection runs at the same time. Call [`Meter::settle_fetch`] after the fetch.
    ///
    /// If the call is cancelled, the next one with the same `log` continues at its place in the queue.
    pub async fn admit_fetch(&self, client_id: Option<&str>, log: Option<LogId>) -> Option<QuotaPermit> {
        let now = self.now();
        let (expected, since) =
            self.remember(log, |last| (last.bytes, *last.waiting_since.get_or_insert(now)));
        let admitted = self.admit(Direction::Consume, client_id, expected, since).await;
        self.remember(log, |last| last.waiting_since = None);
        admitted
    }

    /// The size to which the front-end limits the answer, so that its debt is short. One batch may still exceed it.
    pub fn fetch_bytes_max(&self, admitted: &QuotaPermit) -> usize {
        narrow(admitted.bucket.burst_bytes(self.now())).max(1)
    }

    /// Counts the `bytes` of the batches that a fetch has got.
    pub fn settle_fetch(&self, admitted: &mut QuotaPermit, log: Option<LogId>, bytes: usize) {
        let prepaid = std::mem::take(&mut admitted.prepaid);
        admitted.bucket.take(wide(bytes), prepaid, self.now());
        self.remember(log, |last| last.bytes = wide(bytes));
    }

    /// How long the client should pause after this request, at most 30 s. The metrics count it as announced.
    ///
    /// A producer pauses until the waiting requests have had their turns. The Java client adds that time to the timeouts
    /// of its requests in flight, and so repeats none of them.
    pub fn throttle_time(&self, admitted: &QuotaPermit) -> Duration {
        let mut pause = admitted.bucket.debt(self.now()).min(ANNOUNCED_MAX);
        if admitted.direction == Direction::Produce {
            pause += admitted.bucket.backlog(self.now()).min(BACKLOG_MAX);
        }
        self.count(admitted.direction, "announced", pause);
        pause
    }

    async fn admit(
        &self,
        direction: Direction,
        client_id: Option<&str>,
        bytes: u64,
        since: Duration,
    ) -> Option<QuotaPermit> {
        // Repeats only if the client has got another bucket.
        loop {
            let bucket = self.bucket(direction, client_id)?;
            let waiter = bucket.enter(since, bytes);
            loop {
                waiter.turn().await;
                if !Arc::ptr_eq(&self.bucket(direction, client_id)?, &bucket) {
                    break;
                }

                let now = self.now();
                let debt = bucket.debt(now);
                if debt.is_zero() {
                    bucket.take(bytes, 0, now);
                    self.count(direction, "enforced", now.saturating_sub(since));
                    return Some(QuotaPermit { bucket: Arc::clone(&bucket), direction, prepaid: bytes });
                }

                tokio::select! {
                    biased;
                    () = self.context.stopped() => return None,
                    () = waiter.woken() => {}
                    () = self.context.effects().sleep(debt.min(SLEEP_MAX)) => {}
                }
            }
        }
    }

    fn bucket(&self, direction: Direction, client_id: Option<&str>) -> Option<Arc<Bucket>> {
        let user = match self.context.principal.as_ref()? {
            Principal::Anonymous => ANONYMOUS,
            Principal::Client(name) | Principal::User(name) | Principal::Role(name) => name.as_str(),
        };
        let catalogue = self.context.handle()?.catalogue();
        self.shared.buckets.of(catalogue.quotas(), user, client_id, direction, self.now())
    }

    fn count(&self, direction: Direction, kind: &'static str, time: Duration) {
        if time >= COUNTED_MIN {
            self.context.counts().observe_throttle(direction, kind, time);
        }
    }

    /// Changes what the connection remembers of the fetches of `log`. An entry that says nothing is removed.
    fn remember<T>(&self, log: Option<LogId>, change: impl FnOnce(&mut FetchHistory) -> T) -> T {
        let mut fetches = self.fetches.lock();
        let mut last = fetches.remove(&log).unwrap_or_default();
        let result = change(&mut last);
        if last.bytes > 0 || last.waiting_since.is_some() {
            if fetches.len() >= REMEMBERED_MAX {
                fetches.pop_first();
            }
            fetches.insert(log, last);
        }
        result
    }

    fn now(&self) -> Duration {
        self.context.effects().now()
    }
}

/// For how much longer a request of this `age` may begin. Zero around each multiple of its `timeout`.
fn until_expiry(age: Duration, timeout: Duration) -> Duration {
    let margin = (timeout / 60).min(MARGIN_MAX);
    let phase = (age + margin).as_nanos().checked_rem(timeout.as_nanos()).unwrap_or(0);
    let phase = Duration::from_nanos(u64::try_from(phase).unwrap_or(u64::MAX));
    // librdkafka looks at its timers once a second.
    if age + margin >= timeout && phase < 5 * margin { Duration::ZERO } else { timeout.saturating_sub(phase) }
}
