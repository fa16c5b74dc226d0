//! One principal must not use up an amount that all clients need, such as connections or memory. A budget
//! counts what each principal holds, and refuses more than three quarters of what the other principals leave.
//! Administrators may take all that is left. Some callers may also overdraw a share, for example for memory
//! that is in use already.
//!
//! A budget remembers recent refusals, so that the health check of the cluster can name a principal whose share
//! is too small.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::access::Principal;
use tidelog_node::runtime::Clock;

/// A refusal is reported for this long.
const REPORTED: Duration = Duration::from_secs(60);

/// A principal that holds its share only for a moment is not reported.
const HELD_MIN: Duration = Duration::from_secs(2);
/// A principal that fills its share of a queue so often is reported. A queue empties with each sync, also under a flood.
const PEAKS_REPORTED: u8 = 5;
/// Refusals within this time are one peak.
const PEAK: Duration = Duration::from_millis(500);
/// After a longer pause, the count of peaks begins again.
const PEAK_PAUSE_MAX: Duration = Duration::from_secs(20);
/// After a refusal, what a principal has stored is not counted again for this long.
const COUNTED: Duration = Duration::from_secs(1);

/// How much of a limit is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitUsage {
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
    /// The part of the use that was not stored: what the principal held and asked for.
    unstored: u64,
    in_use: LimitUsage,
    need: Need,
}

impl Refusal {
    fn is_reported(&self, now: Duration) -> bool {
        now.saturating_sub(self.time) < REPORTED
            && match self.need {
                Need::Stored => true,
                Need::Held(since) => now.saturating_sub(since) >= HELD_MIN,
                Need::Queued { peaks, .. } => peaks >= PEAKS_REPORTED,
            }
    }
}

/// How a principal has used up its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// It has stored its part.
    Stored,
    /// It holds it. The time is that of its first refusal since it held less than half of its share.
    Held(Duration),
    /// It has filled a queue so many times. The last of these peaks began at `since`.
    Queued { peaks: u8, since: Duration },
}

/// The part of a budget that the cluster stores, and that no [`Share`] holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoredAmount {
    /// The amount that one principal has stored.
    pub(crate) own: u64,
    /// The amount that all principals have stored, including `own`.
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
        self.state.lock().used
    }

    /// Takes `amount` for something that `owner` is about to store. Keep the share until it is stored. `at_most` is not
    /// below what all principals have stored. `count` is called only if that does not suffice to decide.
    pub(crate) fn admit(
        self: &Arc<Self>,
        owner: &Principal,
        amount: u64,
        at_most: u64,
        count: impl FnOnce() -> StoredAmount,
    ) -> Result<Share, LimitUsage> {
        let mut share = self.share(Some(owner));
        if share.resize_beside(amount, StoredAmount { own: at_most, all: at_most }).is_err() {
            self.check_recent_count(&share.owner, amount)?;
            share
                .resize_beside(amount, count())
                .inspect_err(|refused| self.note(refused, amount, |_| Need::Stored))?;
        }
        Ok(share)
    }

    /// Takes `amount` for `owner` in a queue that has space for `space` at the moment, and at most for the total.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        owner: &Principal,
        amount: u64,
        space: u64,
    ) -> Result<Share, LimitUsage> {
        let mut share = self.share(Some(owner));
        let missing = self.total.saturating_sub(space);
        share
            .resize_beside(amount, StoredAmount { own: 0, all: missing })
            .inspect_err(|_| self.note_full(amount, space))?;
        Ok(share)
    }

    /// What `owner` has in a queue with `space`, and its share of that.
    pub(crate) fn queued(&self, owner: &Principal, space: u64) -> (u64, u64) {
        let state = self.state.lock();
        let own = state.used_by.get(&Some(owner.clone())).copied().unwrap_or(0);
        (own, share_of(space.min(self.total).saturating_sub(state.used - own)))
    }

    /// Notes that `amount` found no place in a queue with `space`. That counts for the principal with the largest part of the
    /// queue: a flood makes the shares of its victims small.
    pub(crate) fn note_full(&self, amount: u64, space: u64) {
        if let Some(largest) = self.largest(amount, space) {
            self.note(&largest, amount, |since| Need::Queued { peaks: 1, since });
        }
    }

    /// Notes that a raft group has refused one more item of `owner`, which has `stored` of them.
    pub(crate) fn note_refused(&self, owner: Option<Principal>, stored: u64) {
        self.note(&LimitUsage { owner, used: stored.saturating_add(1), max: stored }, 1, |_| Need::Stored);
    }

    /// The largest part that a principal has of a queue with `space`, if it had `amount` more.
    fn largest(&self, amount: u64, space: u64) -> Option<LimitUsage> {
        let state = self.state.lock();
        let (owner, held) =
            state.used_by.iter().filter(|(owner, _)| owner.is_some()).max_by_key(|(_, held)| **held)?;
        let left = space.min(self.total).saturating_sub(state.used - held);
        Some(LimitUsage { owner: owner.clone(), used: held.saturating_add(amount), max: share_of(left) })
    }

    /// Takes `amount` for `owner` or for an administrator, even beyond its share.
    pub(crate) fn overdraw<'a>(
        self: &Arc<Self>,
        owner: impl Into<Option<&'a Principal>>,
        amount: u64,
    ) -> Share {
        let owner = owner.into().cloned();
        let mut state = self.state.lock();
        state.used += amount;
        *state.used_by.entry(owner.clone()).or_default() += amount;
        Share { budget: Arc::clone(self), owner, amount }
    }

    /// The sum of the shares of `owner`, or of the administrators.
    pub(crate) fn used_by<'a>(&self, owner: impl Into<Option<&'a Principal>>) -> u64 {
        self.state.lock().used_by.get(&owner.into().cloned()).copied().unwrap_or(0)
    }

    /// Counting takes long, and a client may repeat a refused request at once.
    fn check_recent_count(&self, owner: &Option<Principal>, amount: u64) -> Result<(), LimitUsage> {
        let now = self.clock.now();
        let state = self.state.lock();
        let Some(last) = state.refused.get(owner).filter(|last| now.saturating_sub(last.time) < COUNTED)
        else {
            return Ok(());
        };
        let held = state.used_by.get(owner).copied().unwrap_or(0);
        let used = last.in_use.used.saturating_sub(last.unstored).saturating_add(held).saturating_add(amount);
        if used > last.in_use.max { Err(LimitUsage { used, ..last.in_use.clone() }) } else { Ok(()) }
    }

    /// The largest share that was too small recently.
    pub(crate) fn recently_refused(&self) -> Option<LimitUsage> {
        let now = self.clock.now();
        let state = self.state.lock();
        state
            .refused
            .values()
            .filter(|refusal| refusal.is_reported(now))
            .map(|refusal| &refusal.in_use)
            .max_by_key(|one| one.used)
            .cloned()
    }

    /// `need` gives the need if it begins with this refusal.
    fn note(&self, in_use: &LimitUsage, asked: u64, need: fn(Duration) -> Need) {
        let time = self.clock.now();
        let mut state = self.state.lock();
        state.refused.retain(|_, refusal| time.saturating_sub(refusal.time) < REPORTED);

        let held = state.used_by.get(&in_use.owner).copied().unwrap_or(0);
        let last = state.refused.get(&in_use.owner).map(|last| {
            (last.need, time.saturating_sub(last.time) <= PEAK_PAUSE_MAX || last.is_reported(time))
        });
        let need = match (need(time), last) {
            (Need::Held(_) | Need::Queued { .. }, _) if held < in_use.max / 2 => return,
            (Need::Held(_), Some((earlier @ Need::Held(_), _))) => earlier,
            (Need::Queued { .. }, Some((earlier @ Need::Queued { peaks, since }, true))) => {
                let next = Need::Queued { peaks: peaks.saturating_add(1), since: time };
                if time.saturating_sub(since) < PEAK { earlier } else { next }
            }
            (new, _) => new,
        };

        if in_use.owner.is_some() {
            let refusal =
                Refusal { time, unstored: held.saturating_add(asked), in_use: in_use.clone(), need };
            state.refused.insert(in_use.owner.clone(), refusal);
        }
    }
}

/// What `owner` may have if the others leave `left`. Administrators have no share.
const fn most_of(owner: Option<&Principal>, left: u64) -> u64 {
    if owner.is_some() { share_of(left) } else { left }
}

/// What a principal may have if the others leave `left`.
const fn share_of(left: u64) -> u64 {
    left - left / 4
}

impl Share {
    /// The current amount.
    #[must_use]
    pub const fn amount(&self) -> u64 {
        self.amount
    }

    /// How much more its owner may take at the moment.
    #[must_use]
    pub fn free(&self) -> u64 {
        let state = self.budget.state.lock();
        let own = state.used_by.get(&self.owner).copied().unwrap_or(0);
        most_of(self.owner.as_ref(), self.budget.total.saturating_sub(state.used - own)).saturating_sub(own)
    }

    /// The other owner that holds the most, if there is one. The inner `None` stands for the administrators.
    #[must_use]
    pub fn largest_other(&self) -> Option<Option<Principal>> {
        let state = self.budget.state.lock();
        let others = state.used_by.iter().filter(|(owner, _)| **owner != self.owner);
        others.max_by_key(|(_, held)| **held).map(|(owner, _)| owner.clone())
    }

    /// Changes the amount. A smaller one always succeeds.
    ///
    /// # Errors
    /// The owner would have more than its share. Nothing has changed.
    pub fn resize(&mut self, amount: u64) -> Result<(), LimitUsage> {
        self.resize_beside(amount, StoredAmount::default())
            .inspect_err(|refused| self.budget.note(refused, amount, Need::Held))
    }

    /// Takes `more`, also beyond the owner's share and the total. For memory that is in use already. Further requests fail
    /// until enough is free again.
    pub fn overdraw(&mut self, more: u64) {
        let mut state = self.budget.state.lock();
        self.amount += more;
        state.used += more;
        *state.used_by.entry(self.owner.clone()).or_default() += more;
    }

    fn resize_beside(&mut self, amount: u64, stored: StoredAmount) -> Result<(), LimitUsage> {
        if amount == self.amount {
            return Ok(());
        }

        let mut state = self.budget.state.lock();
        let own = state.used_by.get(&self.owner).copied().unwrap_or(0);
        let others = (state.used - own).saturating_add(stored.all.saturating_sub(stored.own));
        let own = (own - self.amount).saturating_add(amount);
        let left = self.budget.total.saturating_sub(others);
        let max = most_of(self.owner.as_ref(), left);
        let used = own.saturating_add(stored.own);
        if amount > self.amount && used > max {
            return Err(LimitUsage { owner: self.owner.clone(), used, max });
        }

        state.used = state.used - std::mem::replace(&mut self.amount, amount) + amount;
        let is_over = |last: &Refusal| matches!(last.need, Need::Held(_)) && own <= last.in_use.max / 2;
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
