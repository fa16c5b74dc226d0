//! A principal's share of the network threads.
//!
//! A request for thousands of partitions takes milliseconds, even if it is refused. Tokio gives each ready task one turn, so
//! a principal with hundreds of such connections would delay all others by seconds. Therefore:
//! 1. The time that the requests of a principal run counts for it.
//! 2. After [`TIME_SLICE`], its further requests wait in line.
//! 3. The first of them lets all other ready tasks run, and then begins the next slice.
//!
//! So others wait for about two requests of each principal, and no thread is idle while a request waits. Work that has begun
//! has a line of its own, because it may hold what others need. Administrators have no share.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::{BoxedFuture, Broker, LimitUsage, Principal};
use tokio::time::Instant;

/// The requests of a principal may run this long before other tasks get a turn.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The health verdict names a principal with so many requests in line for so long. More may wait.
const WAITING_REPORTED: (u64, Duration) = (24, Duration::from_secs(2));

thread_local! {
    /// Whether this thread polls work that has its turn. A part of that work must not enter a line: it could wait for itself.
    static IS_IN_TURN: Cell<bool> = const { Cell::new(false) };
}

/// Sets [`IS_IN_TURN`] until it is dropped, also by a panic.
struct Turn;

impl Turn {
    fn begin() -> Self {
        IS_IN_TURN.set(true);
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        IS_IN_TURN.set(false);
    }
}

/// The shares of the principals of one front-end.
#[derive(Clone, Debug, Default)]
pub(super) struct ThreadShares(Arc<Mutex<BTreeMap<Principal, Weak<Account>>>>);

/// The share of one principal, for one of its connections.
#[derive(Debug)]
pub struct ThreadShare(Option<Arc<Account>>);

#[derive(Debug, Default)]
struct Account {
    state: Mutex<State>,
    /// The lines of new work, and of work that has begun.
    new: tokio::sync::Mutex<()>,
    begun: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The used part of the current slice.
    used: Duration,
    /// The number of requests in both lines.
    waiting: u64,
    /// Since when that is high.
    crowded_since: Option<Instant>,
}

/// Counts a request while it is in line.
struct QueuedRequest<'a>(&'a Account);

impl ThreadShares {
    /// The health verdict calls the waiting requests `what`.
    pub(super) fn new(broker: &Broker, what: &str) -> Self {
        let task = "This principal sends more requests than the node's processors can serve. Find its clients, and let them \
                    send fewer or smaller ones, or add processors.";
        let shares = Self::default();
        let watched = shares.clone();
        broker.report_limit(what, move || watched.longest_line(), task);
        shares
    }

    /// The share of `client`, which is `None` for an administrator.
    pub(super) fn of(&self, client: Option<&Principal>) -> ThreadShare {
        let mut accounts = self.accounts();
        ThreadShare(client.map(|owner| {
            accounts.get(owner).and_then(Weak::upgrade).unwrap_or_else(|| {
                let account = Arc::default();
                accounts.retain(|_, account| account.strong_count() > 0);
                accounts.insert(owner.clone(), Arc::downgrade(&account));
                account
            })
        }))
    }

    fn longest_line(&self) -> Option<LimitUsage> {
        let (max, time) = WAITING_REPORTED;
        let crowded = |(owner, account): (&Principal, &Weak<Account>)| {
            let State { waiting, crowded_since, .. } = *account.upgrade()?.state();
            (crowded_since?.elapsed() >= time).then(|| LimitUsage {
                owner: Some(owner.clone()),
                used: waiting,
                max,
            })
        };
        self.accounts().iter().filter_map(crowded).max_by_key(|line| line.used)
    }

    fn accounts(&self) -> MutexGuard<'_, BTreeMap<Principal, Weak<Account>>> {
        self.0.lock()
    }
}

impl ThreadShare {
    /// Runs `work` in the turns of the principal. Keep polling the result: other requests may be in line behind it.
    pub async fn run<F: Future>(&self, work: Pin<&mut F>) -> F::Output {
        match &self.0 {
            Some(account) => account.run(work).await,
            None => work.await,
        }
    }

    /// As [`ThreadShare::run`], for work that begins when the result is polled.
    pub fn run_later<T: Send + 'static>(&self, work: BoxedFuture<T>) -> BoxedFuture<T> {
        let Some(account) = self.0.clone() else { return work };
        Box::pin(async move { account.run(pin!(work)).await })
    }
}

impl Account {
    async fn run<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        if IS_IN_TURN.get() {
            return work.await;
        }

        let mut line = &self.new;
        loop {
            if self.has_used_slice() {
                self.wait_in(line).await;
            }

            let began = Instant::now();
            let polled = poll_fn(|context| {
                let _turn = Turn::begin();
                Poll::Ready(work.as_mut().poll(context))
            })
            .await;
            self.count(began.elapsed());
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => next_wake().await,
            }
            line = &self.begun;
        }
    }

    async fn wait_in(&self, line: &tokio::sync::Mutex<()>) {
        let _queued = QueuedRequest::new(self);
        let _first = line.lock().await;
        if self.has_used_slice() {
            // In this task, any second poll would end the yield.
            drop(tokio::spawn(tokio::task::yield_now()).await);
            self.state().used = Duration::ZERO;
        }
    }

    fn has_used_slice(&self) -> bool {
        self.state().used >= TIME_SLICE
    }

    fn count(&self, time: Duration) {
        let mut state = self.state();
        state.used = state.used.saturating_add(time);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Completes when something else wakes the task.
async fn next_wake() {
    let mut is_woken = false;
    poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl<'a> QueuedRequest<'a> {
    fn new(account: &'a Account) -> Self {
        let mut state = account.state();
        state.waiting += 1;
        if state.waiting >= WAITING_REPORTED.0 {
            state.crowded_since.get_or_insert_with(Instant::now);
        }
        Self(account)
    }
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.waiting -= 1;
        if state.waiting < WAITING_REPORTED.0 / 2 {
            state.crowded_since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;
    use tokio::sync::watch;

    use super::*;

    fn share(shares: &ThreadShares, user: &str) -> ThreadShare {
        shares.of(Some(&Principal::User(user.to_owned())))
    }

    /// Regression: a user without any permission sent wide requests on 200 connections. Each append of another user waited for
    /// all of them, several times, and `tidelog health` got no answer. Long polls that end together did the same.
    #[tokio::test]
    async fn a_principal_waits_for_few_requests_of_another_one_however_many_that_has_ready() {
        for are_new in [true, false] {
            let shares = ThreadShares::default();
            let done = Arc::new(AtomicUsize::new(0));
            let records = watch::Sender::new(are_new);
            let request = |user| {
                let done = Arc::clone(&done);
                let mut records = records.subscribe();
                let mut request = share(&shares, user).run_later(Box::pin(async move {
                    records.wait_for(|has_arrived| *has_arrived).await.unwrap();
                    let began = Instant::now();
                    while began.elapsed() < TIME_SLICE {}
                    done.fetch_add(1, Ordering::Relaxed)
                }));

                // A connection may poll a request twice without a pause.
                tokio::spawn(async move {
                    match (&mut request).now_or_never() {
                        Some(before) => before,
                        None => request.await,
                    }
                })
            };

            let flood: Vec<_> = (0..50).map(|_| request("eve")).collect();
            if !are_new {
                tokio::task::yield_now().await;
                records.send_replace(true);
            }

            let before_bob = request("bob").await.unwrap();
            assert!(before_bob < 5, "{before_bob} requests ran first; new: {are_new}");
            futures_util::future::try_join_all(flood).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_principal_is_named_while_its_line_stays_long() {
        let shares = ThreadShares::default();
        let eve = share(&shares, "eve");
        eve.0.as_ref().unwrap().count(TIME_SLICE);

        let mut line: Vec<_> = (0..100).map(|_| eve.run_later(Box::pin(async {}))).collect();
        assert!(line.iter_mut().all(|request| request.now_or_never().is_none()));
        assert_eq!(shares.longest_line(), None, "a peak is normal");
        tokio::time::advance(WAITING_REPORTED.1).await;
        line.drain(..50);
        assert_eq!(shares.longest_line().map(|line| line.used), Some(50));
        line.clear();
        assert_eq!(shares.longest_line(), None);
    }
}
