//! A principal's share of the network threads.
//!
//! A request for thousands of partitions takes milliseconds, even if it is refused. Tokio gives each ready task one turn, so
//! a principal with hundreds of such connections would delay all others by seconds. Therefore:
//! 1. The time that the requests of a principal run counts for it.
//! 2. After [`TIME_SLICE`], its further requests wait in line.
//! 3. The first of them lets all other ready tasks run, and then begins the next slice.
//!
//! So others wait for about one request of each principal. No thread is idle while a request waits. Work that has begun never
//! waits here, because it may hold what others need. Administrators have no share.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidelog_broker::{Broker, Budget, Later, Principal};
use tokio::time::Instant;

/// The requests of a principal may run this long before other tasks get a turn.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The health verdict names a principal that keeps its share of so many requests in line. More may wait.
const WAITING_REPORTED: u64 = 32;

/// The shares of the principals of one front-end.
#[derive(Debug)]
pub(crate) struct ThreadShares {
    waiting: Arc<Budget>,
    accounts: Mutex<BTreeMap<Principal, Weak<Account>>>,
}

/// The share of one principal, for one of its connections.
#[derive(Debug)]
pub(crate) struct ThreadShare(Option<Arc<Account>>);

#[derive(Debug)]
struct Account {
    owner: Principal,
    waiting: Arc<Budget>,
    /// The used part of the current slice.
    used: Mutex<Duration>,
    line: tokio::sync::Mutex<()>,
}

impl ThreadShares {
    /// The health verdict calls the waiting requests `what`.
    pub(crate) fn new(broker: &Broker, what: &'static str) -> Self {
        let task = "This principal sends more requests than the node's processors can serve. Find its clients, and let them \
                    send fewer or smaller ones, or add processors.";
        Self { waiting: broker.budget(what, WAITING_REPORTED, task), accounts: Mutex::default() }
    }

    /// The share of `client`, which is `None` for an administrator.
    pub(crate) fn of(&self, client: Option<&Principal>) -> ThreadShare {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        ThreadShare(client.map(|owner| {
            accounts.get(owner).and_then(Weak::upgrade).unwrap_or_else(|| {
                let (waiting, (used, line)) = (Arc::clone(&self.waiting), Default::default());
                let account = Arc::new(Account { owner: owner.clone(), waiting, used, line });
                accounts.retain(|_, account| account.strong_count() > 0);
                accounts.insert(owner.clone(), Arc::downgrade(&account));
                account
            })
        }))
    }
}

impl ThreadShare {
    /// Runs `work` once it is the turn of the principal, and counts its time.
    pub(crate) async fn run<F: Future>(&self, work: Pin<&mut F>) -> F::Output {
        match &self.0 {
            Some(account) => account.run(work).await,
            None => work.await,
        }
    }

    /// As [`ThreadShare::run`], for work that begins when the result is polled.
    pub(crate) fn run_later<T: 'static>(&self, work: Later<T>) -> Later<T> {
        let Some(account) = self.0.clone() else { return work };
        Box::pin(async move { account.run(pin!(work)).await })
    }
}

impl Account {
    async fn run<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        if *self.used() >= TIME_SLICE {
            self.wait_in_line().await;
        }
        let counted = poll_fn(|context| {
            let began = Instant::now();
            let polled = work.as_mut().poll(context);
            let mut used = self.used();
            *used = used.saturating_add(began.elapsed());
            polled
        });
        counted.await
    }

    async fn wait_in_line(&self) {
        let mut place = self.waiting.share(Some(&self.owner));
        // A refusal only informs the health verdict.
        drop(place.resize(1));
        let _first = self.line.lock().await;
        if *self.used() >= TIME_SLICE {
            tokio::task::yield_now().await;
            *self.used() = Duration::ZERO;
        }
    }

    fn used(&self) -> MutexGuard<'_, Duration> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tidelog_broker::Effects;
    use tidelog_broker::test_node::LIMITS;
    use tidelog_wire::ids::NodeId;

    use super::*;

    /// Regression: a user without any permission sent wide requests on 200 connections. Each append of another user waited for
    /// all of them, several times, and `tidelog health` got no answer.
    #[tokio::test]
    async fn a_principal_waits_for_few_requests_of_another_one_however_many_connections_that_has() {
        let broker = Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), Effects::system());
        let (shares, done) = (ThreadShares::new(&broker, "requests"), Arc::new(AtomicUsize::new(0)));
        let request = |user: &str| {
            let done = Arc::clone(&done);
            tokio::spawn(shares.of(Some(&Principal::User(user.to_owned()))).run_later(Box::pin(async move {
                let began = Instant::now();
                while began.elapsed() < TIME_SLICE {}
                done.fetch_add(1, Ordering::Relaxed)
            })))
        };
        let flood: Vec<_> = (0..100).map(|_| request("eve")).collect();
        let before_bob = request("bob").await.unwrap();
        assert!(before_bob < 5, "{before_bob} requests ran first");
        assert_eq!(shares.waiting.used(), 24, "the verdict sees a full share");
        futures_util::future::try_join_all(flood).await.unwrap();
    }
}
