//! The memory for requests, from their first byte to their answer: one budget for all listeners of a
//! node.
//!
//! 1. A request takes its whole size before the node reads its body. So a request that has begun to
//!    arrive never waits for memory, and there is no deadlock.
//! 2. Each connection has a reserve for small requests. So heartbeats, commits and most fetches go on while the budget
//!    is full. A fetch of some thousand partitions is large, and holds its part while it waits for records.
//!    The first [`OWN_BYTES`] of a connection depend on nobody else. The further reserves in use have at most a quarter of the
//!    size of the budget, and each principal has its share of that. Beyond it, small requests use the budget.
//! 3. One principal gets at most half of the budget, however many connections it opens. One that may
//!    not write gets one eighth, and all of those together a quarter. So they cannot keep a writer waiting.
//! 4. Waiting requests are served by fair queuing: a smaller one may overtake, but none starves.
//! 5. A connection that holds a part of the budget without progress must be closed
//!    ([`ConnectionRequests::stalled`]).
//!
//! | a request in the budget | is stalled after | if another request waits for its memory |
//! |---|---|---|
//! | is incomplete, and receives less than [`STEP_BYTES`] | the stall time | a tenth of it |
//! | is incomplete, whatever it receives | never | the stall time, counted while the other one waits |
//! | is complete, and has no answer | never | the stall time |
//!
//! The budget counts bytes as they were sent. Not here: the memory for responses (`super`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_wire::lengths::wide;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::{QueuePosition, STALL_TICKS, STEP_BYTES, StallReason, WANTED_STALL_TICKS};
use tidelog_broker::{Broker, Budget, LimitUsage, Principal, Share};

/// Largest request that counts as small.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The memory of each connection outside of all common limits.
const OWN_BYTES: usize = 4 << 10;
/// The further reserve of each connection for small requests.
const RESERVE_BYTES: usize = 2 * SMALL_BYTES_MAX;
/// Longest wait for memory, in stall times. A holder can keep it for two: before and after its last byte.
const WAIT_STALLS: u32 = 3;

/// Whose part of the budget a request takes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Owner {
    /// Whether the client may not write to any channel.
    is_reader: bool,
    client: Arc<Principal>,
}

impl Owner {
    /// Its part of a budget of `total` bytes.
    const fn bytes_max(&self, total: usize) -> usize {
        if self.is_reader { total / 8 } else { total / 2 }
    }
}

/// The budget of a node.
#[derive(Debug)]
pub(in crate::session) struct RequestBudget {
    bytes: usize,
    /// The bytes that the reserves of all connections may have together.
    reserves: Arc<Budget>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    used_by: BTreeMap<Owner, usize>,
    waiting: BTreeMap<QueuePosition, Waiter>,
    /// The virtual time of fair queuing: the bytes that each waiting request would have got if all
    /// had been served at once.
    clock: u64,
    arrivals: u64,
    /// Whether a request waits because the node has no memory for it.
    is_full: bool,
    /// Whether a request waits because the readers have their part.
    are_readers_full: bool,
    /// The owners with a request that waits because they have their part.
    at_limit: BTreeSet<Owner>,
}

#[derive(Debug)]
struct Waiter {
    owner: Owner,
    bytes: usize,
    /// Dropping it ends the wait.
    _granted: oneshot::Sender<()>,
}

impl RequestBudget {
    /// Creates a budget of `bytes`. A request above the part of its owner counts as that part.
    pub(in crate::session) fn new(broker: &Broker, bytes: usize) -> Arc<Self> {
        let task = "Find the clients of this principal that leave requests unfinished, or raise `limits.memory` up to 2GiB. \
                    Its small requests may wait for large ones meanwhile.";
        let reserves = broker.budget("bytes of small requests", wide(bytes / 4), task);
        Arc::new(Self { bytes, reserves, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits for `bytes` of the budget. A caller that stops waiting holds nothing.
    async fn claim(self: &Arc<Self>, owner: Owner, bytes: usize) -> Claim {
        let bytes = bytes.min(owner.bytes_max(self.bytes));
        let (granted, wait) = oneshot::channel();
        let place = {
            let mut state = self.state();
            state.arrivals += 1;
            let place = (state.clock.saturating_add(wide(bytes)), state.arrivals);
            state.waiting.insert(place, Waiter { owner: owner.clone(), bytes, _granted: granted });
            state.grant(self.bytes);
            place
        };

        let claim = Claim { budget: Arc::clone(self), owner, bytes, place };
        drop(wait.await);
        claim
    }

    /// Whether a request waits for memory that `owner` could release.
    fn is_wanted_from(&self, owner: &Owner) -> bool {
        let state = self.state();
        state.is_full || state.at_limit.contains(owner) || owner.is_reader && state.are_readers_full
    }

    /// A principal whose requests wait because it has its part.
    pub(in crate::session) fn at_limit(&self) -> Option<LimitUsage> {
        let state = self.state();
        let owner @ Owner { client, .. } = state.at_limit.first()?;
        let waiting =
            state.waiting.values().filter(|waiter| waiter.owner == *owner).map(|waiter| waiter.bytes);
        let used = wide(waiting.chain(state.used_by.get(owner).copied()).sum());
        Some(LimitUsage {
            owner: Some(Principal::clone(client)),
            used,
            max: wide(owner.bytes_max(self.bytes)),
        })
    }
}

impl State {
    /// Serves waiting requests in order, as far as a budget of `total` bytes allows.
    fn grant(&mut self, total: usize) {
        self.is_full = false;
        self.are_readers_full = false;
        self.at_limit.clear();

        let mut granted = Vec::new();
        for (place, Waiter { owner, bytes, .. }) in &self.waiting {
            let own = self.used_by.get(owner).copied().unwrap_or(0) + bytes;
            if own > owner.bytes_max(total) || self.at_limit.contains(owner) {
                self.at_limit.insert(owner.clone());
                continue;
            }
            if owner.is_reader {
                let readers = self.used_by.iter().filter(|(owner, _)| owner.is_reader).map(|(_, used)| used);
                self.are_readers_full |= readers.sum::<usize>() + bytes > total / 4;
                if self.are_readers_full {
                    continue;
                }
            }

            if self.used + bytes > total {
                self.is_full = true;
                break;
            }

            self.used += bytes;
            self.used_by.insert(owner.clone(), own);
            self.clock = self.clock.saturating_add(wide(bytes.div_ceil(self.waiting.len())));
            granted.push(*place);
        }

        for place in granted {
            self.waiting.remove(&place);
        }
    }
}

/// A place in the queue, and then a part of the budget. Dropping it gives up either.
#[derive(Debug)]
struct Claim {
    budget: Arc<RequestBudget>,
    owner: Owner,
    bytes: usize,
    place: QueuePosition,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut state = self.budget.state();
        if state.waiting.remove(&self.place).is_none() {
            state.used -= self.bytes;
            let own = state.used_by.remove(&self.owner).unwrap_or(0).saturating_sub(self.bytes);
            if own > 0 {
                state.used_by.insert(self.owner.clone(), own);
            }
        }
        state.grant(self.budget.bytes);
    }
}

/// The memory for the requests of one connection.
#[derive(Debug)]
pub struct ConnectionRequests {
    node: Arc<RequestBudget>,
    client: Arc<Principal>,
    /// The limit of the connection, for requests of all sizes.
    bytes: Arc<Semaphore>,
    bytes_max: usize,
    own: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    /// Its requests in the budget of the node, and some that were.
    holders: Mutex<Vec<Weak<Holder>>>,
    is_holding: Notify,
}

/// A request in the budget of the node.
#[derive(Debug)]
struct Holder {
    claim: Claim,
    /// Its missing bytes at its last progress.
    missing: AtomicUsize,
    /// Ticks since then.
    ticks: AtomicU32,
    /// Ticks in which it was incomplete while its memory was wanted. Progress does not reset them.
    wanted_ticks: AtomicU32,
}

/// The memory of one request, released when dropped.
#[derive(Debug)]
pub struct RequestShare {
    _of_connection: Option<OwnedSemaphorePermit>,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Own { _permit: OwnedSemaphorePermit },
    // The box keeps the queue of each connection small.
    Reserve { _permit: OwnedSemaphorePermit, _share: Box<Share> },
    Node(Arc<Holder>),
}

impl ConnectionRequests {
    /// The unanswered requests of this connection of `client` may have `bytes` together.
    pub(in crate::session) fn new(node: &Arc<RequestBudget>, client: Principal, bytes: usize) -> Self {
        Self {
            node: Arc::clone(node),
            client: Arc::new(client),
            bytes: Arc::new(Semaphore::new(bytes)),
            bytes_max: bytes,
            own: Arc::new(Semaphore::new(OWN_BYTES)),
            reserve: Arc::new(Semaphore::new(RESERVE_BYTES)),
            holders: Mutex::default(),
            is_holding: Notify::new(),
        }
    }

    /// Waits for the memory of a request of `bytes`. One above the limit of the connection waits until it is the only one.
    pub async fn take(&self, bytes: usize, may_write: bool) -> RequestShare {
        let permits = u32::try_from(bytes.min(self.bytes_max)).unwrap_or(u32::MAX);
        // The semaphores are never closed.
        let of_connection = Arc::clone(&self.bytes).acquire_many_owned(permits).await.ok();
        if let Ok(permit) = Arc::clone(&self.own).try_acquire_many_owned(permits) {
            return RequestShare { _of_connection: of_connection, source: Source::Own { _permit: permit } };
        }

        let is_small = bytes <= SMALL_BYTES_MAX;
        let owner = Owner { is_reader: !may_write, client: Arc::clone(&self.client) };
        let of_reserve = async {
            let permit = Arc::clone(&self.reserve).acquire_many_owned(permits).await.ok()?;
            let mut share = self.node.reserves.share(Some(self.client.as_ref()));
            share.resize(wide(bytes)).ok()?;
            Some(Source::Reserve { _permit: permit, _share: Box::new(share) })
        };

        let source = tokio::select! {
            biased;
            Some(source) = of_reserve, if is_small => source,
            claim = self.node.claim(owner, bytes) => Source::Node(self.hold(claim, bytes)),
        };
        RequestShare { _of_connection: of_connection, source }
    }

    /// As [`ConnectionRequests::take`], for TCP: a connection that reads nothing cannot notice that its
    /// client has left. So the caller must close it after an error.
    ///
    /// # Errors
    /// The wait has taken three stall times.
    pub async fn take_in_time(
        &self,
        bytes: usize,
        may_write: bool,
        stall: Duration,
    ) -> Result<RequestShare, StallReason> {
        tokio::time::timeout(stall * WAIT_STALLS, self.take(bytes, may_write))
            .await
            .map_err(|_| StallReason::Waiting)
    }

    fn hold(&self, claim: Claim, bytes: usize) -> Arc<Holder> {
        let holder =
            Arc::new(Holder { claim, missing: bytes.into(), ticks: 0.into(), wanted_ticks: 0.into() });
        let mut holders = self.holders();
        if holders.len() == holders.capacity() {
            holders.retain(|holder| holder.strong_count() > 0);
        }
        holders.push(Arc::downgrade(&holder));
        self.is_holding.notify_one();
        holder
    }

    fn holders(&self) -> MutexGuard<'_, Vec<Weak<Holder>>> {
        self.holders.lock()
    }

    /// Completes when a request of this connection is stalled. The caller must then close the
    /// connection. Runs no timer while the connection has nothing of the node's budget.
    pub(in crate::session) async fn stalled(&self, stall: Duration) -> StallReason {
        loop {
            let is_idle = self.holders().is_empty();
            if is_idle {
                self.is_holding.notified().await;
            }
            tokio::time::sleep(stall / STALL_TICKS).await;
            if let Some(stalled) = self.tick() {
                return stalled;
            }
        }
    }

    fn tick(&self) -> Option<StallReason> {
        let mut holders = self.holders();
        holders.retain(|holder| holder.strong_count() > 0);
        holders.iter().filter_map(Weak::upgrade).find_map(|holder| {
            let is_wanted = self.node.is_wanted_from(&holder.claim.owner);
            // The first tick comes at any time after the progress, so it does not count.
            let ticks = holder.ticks.fetch_add(1, Ordering::Relaxed);
            match (holder.missing.load(Ordering::Relaxed), is_wanted) {
                (0, false) => None,
                (0, true) => (ticks >= STALL_TICKS).then_some(StallReason::Unanswered),
                (_, false) => (ticks >= STALL_TICKS).then_some(StallReason::Incomplete),
                (_, true) => {
                    let wanted = holder.wanted_ticks.fetch_add(1, Ordering::Relaxed);
                    (ticks >= WANTED_STALL_TICKS || wanted >= STALL_TICKS).then_some(StallReason::Incomplete)
                }
            }
        })
    }
}

impl RequestShare {
    /// Notes how many bytes of the request have not arrived yet. Call it after each read.
    pub fn note_missing(&self, missing: usize) {
        let Source::Node(holder) = &self.source else { return };
        if missing == 0 || holder.missing.load(Ordering::Relaxed).saturating_sub(missing) >= STEP_BYTES {
            holder.ticks.store(0, Ordering::Relaxed);
            holder.missing.store(missing, Ordering::Relaxed);
        }
    }
}
