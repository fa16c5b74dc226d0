//! Fair shares: what all clients of a node use together, no principal can use up.
//!
//! - A [`Budget`] is an amount: connections, memory, groups, partitions. **A principal gets at most three quarters of what
//!   the others leave.** So a lone tenant can use most of a budget, and something is left however many are at their limit.
//!   The rule is the dynamic threshold of shared switch buffers (Choudhury and Hahne, 1998).
//! - [`Turns`] are threads for expensive work. Principals take turns, however many requests each has waiting.
//!
//! Administrators have no share, but what they hold counts for the others. The health verdict names a principal that has
//! asked for more than its share within the last minute.
//!
//! Not here: the memory for requests, which waiting clients get by fair queuing (`tidelog-frontends`).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidelog_consensus::runtime::Clock;
use tidelog_wire::access::Principal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A refusal is reported for this long.
const REPORTED: Duration = Duration::from_secs(60);

/// A principal that holds its share only for a moment is not reported.
const HELD_MIN: Duration = Duration::from_secs(2);
/// After a refusal, what a principal has stored is not counted again for this long.
const COUNTED: Duration = Duration::from_secs(1);

/// How much of a limit is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    /// The principal whose share this is. `None` for a limit of all clients together.
    pub owner: Option<Principal>,
    /// The amount, including what was refused.
    pub used: u64,
    /// The limit.
    pub max: u64,
}

/// An amount that all principals share.
#[derive(Debug)]
pub struct Budget {
    total: u64,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: u64,
    used_by: BTreeMap<Option<Principal>, u64>,
    refused: BTreeMap<Option<Principal>, Refusal>,
}

/// The last refusal of a principal.
#[derive(Debug)]
struct Refusal {
    time: Duration,
    asked: u64,
    in_use: InUse,
    /// `None` if the principal has stored its part. Otherwise the time of its first refusal since it held less than half of
    /// its share.
    held_since: Option<Duration>,
}

/// The part of a budget that the cluster stores, and that no [`Share`] holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stored {
    /// That of one principal.
    pub(crate) own: u64,
    /// That of all, including this one.
    pub(crate) all: u64,
}

/// A part of a [`Budget`]. It is free again when this value is dropped.
#[derive(Debug)]
pub struct Share {
    budget: Arc<Budget>,
    /// `None` for an administrator.
    owner: Option<Principal>,
    amount: u64,
}

impl Budget {
    pub(crate) fn new(total: u64, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { total, clock, state: Mutex::default() })
    }

    /// An empty share of `owner`, or of an administrator.
    #[must_use]
    pub fn share(self: &Arc<Self>, owner: Option<&Principal>) -> Share {
        Share { budget: Arc::clone(self), owner: owner.cloned(), amount: 0 }
    }

    /// The sum of all shares.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.state().used
    }

    /// Takes `amount` for something that `owner` is about to store. Keep the share until it is stored. `at_most` is not
    /// below what all principals have stored. `count` is called only if that does not suffice to decide.
    pub(crate) fn admit(
        self: &Arc<Self>,
        (owner, amount): (&Principal, u64),
        at_most: u64,
        count: impl FnOnce() -> Stored,
    ) -> Result<Share, InUse> {
        let mut share = self.share(Some(owner));
        if share.resize_beside(amount, Stored { own: at_most, all: at_most }).is_err() {
            self.check_recent_count(&share.owner, amount)?;
            share.resize_beside(amount, count()).inspect_err(|refused| self.note(refused, amount, false))?;
        }
        Ok(share)
    }

    /// Counting takes long, and a client may repeat a refused request at once.
    fn check_recent_count(&self, owner: &Option<Principal>, amount: u64) -> Result<(), InUse> {
        let (now, state) = (self.clock.now(), self.state());
        let Some(last) = state.refused.get(owner).filter(|last| now.saturating_sub(last.time) < COUNTED)
        else {
            return Ok(());
        };
        let used = last.in_use.used.saturating_sub(last.asked).saturating_add(amount);
        if used > last.in_use.max { Err(InUse { used, ..last.in_use.clone() }) } else { Ok(()) }
    }

    /// The largest share that was too small recently.
    pub(crate) fn recently_refused(&self) -> Option<InUse> {
        let (now, state) = (self.clock.now(), self.state());
        let is_reported = |refusal: &&Refusal| {
            now.saturating_sub(refusal.time) < REPORTED
                && refusal.held_since.is_none_or(|since| now.saturating_sub(since) >= HELD_MIN)
        };
        state
            .refused
            .values()
            .filter(is_reported)
            .map(|refusal| &refusal.in_use)
            .max_by_key(|one| one.used)
            .cloned()
    }

    fn note(&self, in_use: &InUse, asked: u64, is_held: bool) {
        let (time, mut state) = (self.clock.now(), self.state());
        state.refused.retain(|_, refusal| time.saturating_sub(refusal.time) < REPORTED);
        let held = state.used_by.get(&in_use.owner).copied().unwrap_or(0);
        if in_use.owner.is_some() && (!is_held || held >= in_use.max / 2) {
            let since = state.refused.get(&in_use.owner).and_then(|last| last.held_since);
            let held_since = is_held.then(|| since.unwrap_or(time));
            state
                .refused
                .insert(in_use.owner.clone(), Refusal { time, asked, in_use: in_use.clone(), held_since });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// The current amount.
    #[must_use]
    pub const fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount. A smaller one always succeeds.
    ///
    /// # Errors
    /// The owner would have more than its share. Nothing has changed.
    pub fn resize(&mut self, amount: u64) -> Result<(), InUse> {
        self.resize_beside(amount, Stored::default())
            .inspect_err(|refused| self.budget.note(refused, amount, true))
    }

    fn resize_beside(&mut self, amount: u64, stored: Stored) -> Result<(), InUse> {
        if amount == self.amount {
            return Ok(());
        }
        let mut state = self.budget.state();
        let own = state.used_by.get(&self.owner).copied().unwrap_or(0);
        let others = (state.used - own).saturating_add(stored.all.saturating_sub(stored.own));
        let (own, left) =
            ((own - self.amount).saturating_add(amount), self.budget.total.saturating_sub(others));
        let max = if self.owner.is_some() { left - left / 4 } else { left };
        let used = own.saturating_add(stored.own);
        if amount > self.amount && used > max {
            return Err(InUse { owner: self.owner.clone(), used, max });
        }
        state.used = state.used - std::mem::replace(&mut self.amount, amount) + amount;
        let is_over = |last: &Refusal| last.held_since.is_some() && own <= last.in_use.max / 2;
        if state.refused.get(&self.owner).is_some_and(is_over) {
            state.refused.remove(&self.owner);
        }
        match own {
            0 => state.used_by.remove(&self.owner),
            own => state.used_by.insert(self.owner.clone(), own),
        };
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        drop(self.resize(0));
    }
}

/// A number of turns for work on threads. A principal has at most that many requests that run or are in the queue. Its others
/// wait before the queue. So a request waits for one turn of each other principal.
#[derive(Debug)]
pub(crate) struct Turns {
    /// Requests of one principal that run or are in the queue.
    own_max: usize,
    queue: Arc<Semaphore>,
    gates: Mutex<BTreeMap<Option<Principal>, Weak<Semaphore>>>,
}

/// A turn. The next one begins when this value is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Turns {
    pub(crate) fn new(count: usize) -> Self {
        Self::with_share(count, count)
    }

    /// Turns of which one principal gets at most `own_max`.
    pub(crate) fn with_share(count: usize, own_max: usize) -> Self {
        Self { own_max, queue: Arc::new(Semaphore::new(count)), gates: Mutex::default() }
    }

    /// Waits for a turn of `client`. The semaphores are never closed, so the result is never `None`.
    pub(crate) async fn take(&self, client: &Option<Principal>) -> Option<Turn> {
        let own = self.gate(client).acquire_owned().await.ok()?;
        Some(Turn { _permits: [Arc::clone(&self.queue).acquire_owned().await.ok()?, own] })
    }

    fn gate(&self, client: &Option<Principal>) -> Arc<Semaphore> {
        let mut gates = self.gates.lock().unwrap_or_else(PoisonError::into_inner);
        gates.get(client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let gate = Arc::new(Semaphore::new(self.own_max));
            gates.retain(|_, gate| gate.strong_count() > 0);
            gates.insert(client.clone(), Arc::downgrade(&gate));
            gate
        })
    }

    /// Takes as many turns as one principal can have.
    #[cfg(test)]
    pub(crate) async fn block(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.queue).acquire_many_owned(self.own_max.try_into().unwrap()).await.unwrap()
    }
}
