//! The memory for responses: bytes of batches, from before their read until they have left the process.
//!
//! 1. Each connection has [`OWN_BYTES`] for itself. So a consumer of small batches never waits for other clients. All
//!    further bytes are part of its principal's share of one budget.
//! 2. A read gets a sixteenth of what is free in that share. So responses become smaller long before the budget is full.
//! 3. A first batch that is larger may take all that is free. Otherwise it waits in a fair queue: a smaller one may
//!    overtake, but none starves. A response holds nothing while it waits, so there is no deadlock.
//! 4. Meanwhile, memory is *wanted* from its principal. If the other principals leave too little for the batch, it is also
//!    wanted from the largest of them.
//! 5. Such a principal gets no new memory beside the queue. Its fetches stop waiting for more records, and its connections
//!    that do not read must be closed ([`ConnectionBudget::stalled`]).
//!
//! Locks are taken in this order: the queue, then a connection.
//!
//! The memory for requests is in `requests`.

mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::{Broker, Budget, LimitUsage, Principal, Share};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::limits::MIB;
use tokio::sync::{Notify, oneshot};

pub(super) use requests::RequestBudget;
pub use requests::{ConnectionRequests, RequestShare};

/// The memory of each connection outside of the budget: one batch of the default size of Kafka's Java producer.
const OWN_BYTES: usize = 16 << 10;
/// A read gets one of so many parts of the free memory.
const SPARE_PARTS: usize = 16;
/// So many more bytes of a request, or of the responses of a connection, count as progress.
const STEP_BYTES: usize = 256 << 10;
/// The stall time in ticks. A node that is paused counts no ticks, so it does not blame its clients.
const STALL_TICKS: u32 = 30;
/// The same, if another client waits for the memory.
const WANTED_STALL_TICKS: u32 = STALL_TICKS / 10;

/// The place in a fair queue: the virtual time of the end, and the number of the arrival.
type QueuePosition = (u64, u64);

/// Why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum StallReason {
    #[error("a request holds memory of the node, and its rest arrives too slowly")]
    Incomplete,
    #[error("a request has held memory of the node for too long, while other requests wait for it")]
    Unanswered,
    #[error("a request has waited too long for memory of the node")]
    Waiting,
    #[error("the client reads its responses too slowly, while other fetches wait for their memory")]
    Unread,
    #[error("a response holds memory of the node, and the client has not received all of it in time")]
    Overdue,
}

/// The budget of all connections of a front-end.
#[derive(Debug)]
pub(super) struct TotalBudget {
    bytes: Arc<Budget>,
    queue: Mutex<Queue>,
    /// Reports that memory is wanted from a further principal.
    wanted: Notify,
}

/// The batches that wait for memory. The principal `None` stands for the administrators.
#[derive(Debug, Default)]
struct Queue {
    /// A line for each principal, so that a release costs little however many batches wait.
    lines: BTreeMap<Option<Principal>, BTreeMap<QueuePosition, Waiter>>,
    /// The virtual time of fair queuing.
    clock: u64,
    arrivals: u64,
    wanted_from: BTreeSet<Option<Principal>>,
    /// The principals with a line that have been served, the most recent one last.
    served: Vec<Option<Principal>>,
}

#[derive(Debug)]
struct Waiter {
    connection: Arc<ConnectionBudget>,
    bytes: usize,
    /// Dropping it ends the wait.
    _granted: oneshot::Sender<()>,
}

/// The virtual time for a batch of `bytes`. It has a limit, so that a large batch gets its turn before its fetch gives up.
fn cost(bytes: usize) -> u64 {
    wide(bytes.min(MIB))
}

impl TotalBudget {
    /// `what` names the bytes for the health verdict.
    pub(super) fn new(broker: &Broker, what: &str, bytes: usize) -> Arc<Self> {
        let task = "Find the consumers of this principal that read their responses slowly, or raise `limits.memory`. Its \
                    other consumers get smaller responses meanwhile, or wait.";
        let bytes = broker.budget(what, wide(bytes), task);
        Arc::new(Self { bytes, queue: Mutex::default(), wanted: Notify::new() })
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Serves waiting batches in order, as far as the shares allow. Notes from whom the others want memory.
    fn grant(&self, queue: &mut Queue) {
        let mut wanted_from: BTreeSet<Option<Principal>> = BTreeSet::new();
        let mut lines: Vec<_> = queue.lines.iter_mut().collect();
        // Each batch of a slow reader keeps its memory for seconds. So the principals take turns, and a new one goes first.
        lines.sort_by_cached_key(|(owner, line)| {
            (queue.served.iter().position(|served| served == *owner), line.keys().next().copied())
        });

        for (owner, line) in lines {
            if wanted_from.contains(owner) {
                continue;
            }

            let mut granted = Vec::new();
            for (place, Waiter { connection, bytes, .. }) in &*line {
                let mut held = connection.held();
                if !held.has_space(*bytes) {
                    continue;
                }
                if let Err(LimitUsage { max, .. }) = held.add(*bytes) {
                    wanted_from.insert(owner.clone());
                    if wide(*bytes) > max {
                        wanted_from.extend(held.share.largest_other());
                    }
                    break;
                }

                queue.clock = queue.clock.saturating_add(cost(*bytes).div_ceil(wide(line.len())));
                queue.served.retain(|served| served != owner);
                queue.served.push(owner.clone());
                granted.push(*place);
            }

            for place in granted {
                line.remove(&place);
            }
        }

        queue.lines.retain(|_, line| !line.is_empty());
        queue.served.retain(|served| queue.lines.contains_key(served));
        let before = std::mem::replace(&mut queue.wanted_from, wanted_from);
        if !queue.wanted_from.is_subset(&before) {
            self.wanted.notify_waiters();
        }
    }
}

/// The budget of one connection.
#[derive(Debug)]
pub(super) struct ConnectionBudget {
    total: Arc<TotalBudget>,
    owner: Option<Principal>,
    held: Mutex<HeldResponses>,
    is_sending: Notify,
}

/// The responses of a connection.
#[derive(Debug)]
struct HeldResponses {
    bytes: usize,
    /// Limit of several responses together.
    bytes_max: usize,
    /// The bytes beyond [`OWN_BYTES`].
    share: Share,
    /// The finished responses that may have a part of `share`, by their numbers.
    sending: BTreeMap<u64, OutgoingResponse>,
    last_number: u64,
    /// The bytes that have left the process so far.
    delivered: u64,
}

/// A finished response. It may be behind others, so each byte that leaves its connection is progress for it.
#[derive(Debug)]
struct OutgoingResponse {
    /// [`HeldResponses::delivered`] at its last progress.
    delivered: u64,
    /// Ticks since then.
    ticks: u32,
    age: Duration,
}

impl HeldResponses {
    /// Whether the limit of the connection allows `more` bytes.
    fn has_space(&self, more: usize) -> bool {
        self.bytes <= OWN_BYTES || self.bytes + more <= self.bytes_max
    }

    fn add(&mut self, more: usize) -> Result<(), LimitUsage> {
        self.resize(self.bytes + more)
    }

    fn resize(&mut self, bytes: usize) -> Result<(), LimitUsage> {
        self.share.resize(wide(bytes.saturating_sub(OWN_BYTES)))?;
        self.bytes = bytes;
        Ok(())
    }
}

impl ConnectionBudget {
    /// `client` is `None` for an administrator.
    pub(super) fn new(bytes_max: usize, total: &Arc<TotalBudget>, client: Option<&Principal>) -> Arc<Self> {
        let share = total.bytes.share(client);
        let held = HeldResponses {
            bytes: 0,
            bytes_max,
            share,
            sending: BTreeMap::new(),
            last_number: 0,
            delivered: 0,
        };
        Arc::new(Self {
            total: Arc::clone(total),
            owner: client.cloned(),
            held: Mutex::new(held),
            is_sending: Notify::new(),
        })
    }

    fn held(&self) -> MutexGuard<'_, HeldResponses> {
        self.held.lock()
    }

    fn is_wanted(&self) -> bool {
        self.total.queue().wanted_from.contains(&self.owner)
    }

    /// Takes up to `bytes` for a read, and returns how many.
    fn add_spare(&self, bytes: usize) -> usize {
        let queue = self.total.queue();
        let mut held = self.held();
        let free = if queue.wanted_from.contains(&self.owner) { 0 } else { narrow(held.share.free()) };
        let spare = OWN_BYTES.saturating_sub(held.bytes) + free / SPARE_PARTS;
        let more = bytes.min(spare).min(held.bytes_max.saturating_sub(held.bytes));
        held.add(more).map_or(0, |()| more)
    }

    /// Takes `bytes` for a batch, unless that has to enter the queue.
    fn add_at_once(&self, bytes: usize) -> bool {
        let queue = self.total.queue();
        let mut held = self.held();
        let may_pass = held.bytes + bytes <= OWN_BYTES || !queue.wanted_from.contains(&self.owner);
        may_pass && held.has_space(bytes) && held.add(bytes).is_ok()
    }

    fn release(&self, bytes: usize) {
        let mut held = self.held();
        let before = held.bytes;
        // A smaller size always succeeds.
        drop(held.resize(before - bytes));
        drop(held);
        if before > OWN_BYTES {
            self.total.grant(&mut self.total.queue());
        }
    }

    /// Completes when a finished response has kept a part of the budget for too long. The caller must then close the
    /// connection. Runs no timer while the connection has no such response.
    ///
    /// A response must leave the process within `longest`. If its memory is wanted, the client must also receive
    /// [`STEP_BYTES`] in each tenth of the time `stall`.
    pub(super) async fn stalled(&self, stall: Duration, longest: Duration) -> StallReason {
        let tick = stall / STALL_TICKS;
        loop {
            let is_idle = self.held().sending.is_empty();
            if is_idle {
                self.is_sending.notified().await;
            }
            tokio::time::sleep(tick).await;
            if let Some(stalled) = self.tick(tick, longest) {
                return stalled;
            }
        }
    }

    fn tick(&self, tick: Duration, longest: Duration) -> Option<StallReason> {
        let is_wanted = self.is_wanted();
        let mut held = self.held();
        let delivered = held.delivered;
        for response in held.sending.values_mut() {
            if delivered - response.delivered >= wide(STEP_BYTES) {
                response.delivered = delivered;
                response.ticks = 0;
            }
            if is_wanted && response.ticks >= WANTED_STALL_TICKS {
                return Some(StallReason::Unread);
            }
            if response.age >= longest {
                return Some(StallReason::Overdue);
            }

            // Last, because the first tick comes at any time.
            response.ticks += 1;
            response.age = response.age.saturating_add(tick);
        }
        None
    }
}

/// The budget of one response, released when dropped.
#[derive(Debug)]
pub struct ResponseBudget {
    connection: Arc<ConnectionBudget>,
    bytes: usize,
    /// Its key in [`HeldResponses::sending`].
    number: Option<u64>,
}

impl ResponseBudget {
    pub(super) const fn new(connection: Arc<ConnectionBudget>) -> Self {
        Self { connection, bytes: 0, number: None }
    }

    /// Holds exactly `bytes` from now on, unless that means a wait. Then it returns `false`, and keeps what it has.
    pub(super) fn resize_at_once(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes && !self.connection.add_at_once(bytes - self.bytes) {
            return false;
        }
        self.bytes = self.bytes.max(bytes);
        tidelog_broker::ResponseBudget::shrink(self, bytes);
        true
    }

    /// Holds exactly `bytes` from now on, also beyond the share. For an answer that exists, and that the client must get.
    pub(super) fn overdraw(&mut self, bytes: usize) {
        if self.resize_at_once(bytes) {
            return;
        }

        let mut held = self.connection.held();
        held.bytes += bytes - self.bytes;
        let missing = wide(held.bytes.saturating_sub(OWN_BYTES)) - held.share.amount();
        held.share.overdraw(missing);
        self.bytes = bytes;
    }

    /// Finishes the response, whose bytes are `chunks`. They keep this budget, and their drop counts as progress. So the
    /// transport must drop them in order, once it no longer needs them. A caller that copies them keeps the result instead.
    pub fn attach_to(mut self, chunks: &mut Vec<Bytes>) -> Option<Arc<Self>> {
        if self.bytes == 0 {
            return None;
        }

        let mut held = self.connection.held();
        if held.bytes > OWN_BYTES {
            held.last_number += 1;
            let number = held.last_number;
            let delivered = held.delivered;
            held.sending.insert(number, OutgoingResponse { delivered, ticks: 0, age: Duration::ZERO });
            self.number = Some(number);
            self.connection.is_sending.notify_one();
        }

        drop(held);
        let budget = Arc::new(self);
        let charged = |bytes: Bytes, progress: usize| {
            Bytes::from_owner(ChargedBytes { bytes, progress, budget: Arc::clone(&budget) })
        };
        let mut pieces = Vec::with_capacity(chunks.len());
        let mut uncounted = 0_usize;

        for mut chunk in std::mem::take(chunks).into_iter().filter(|chunk| !chunk.is_empty()) {
            while uncounted + chunk.len() > STEP_BYTES {
                // At least one byte, because a transport may drop an empty chunk early.
                let piece = chunk.split_to(STEP_BYTES.saturating_sub(uncounted).max(1));
                let progress = std::mem::take(&mut uncounted) + piece.len();
                pieces.push(charged(piece, progress));
            }
            uncounted += chunk.len();
            pieces.extend((!chunk.is_empty()).then_some(chunk));
        }

        if let Some(last) = pieces.last_mut() {
            *last = charged(std::mem::take(last), uncounted);
        }
        *chunks = pieces;
        Some(budget)
    }
}

/// The last bytes of a step of a response.
struct ChargedBytes {
    bytes: Bytes,
    /// The size of the step.
    progress: usize,
    budget: Arc<ResponseBudget>,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChargedBytes {
    fn drop(&mut self) {
        self.budget.connection.held().delivered += wide(self.progress);
    }
}

/// A place in the queue. Dropping it leaves the queue, or adds the granted bytes to the response.
struct Claim<'a> {
    response: &'a mut ResponseBudget,
    bytes: usize,
    place: QueuePosition,
}

impl<'a> Claim<'a> {
    fn new(response: &'a mut ResponseBudget, bytes: usize, granted: oneshot::Sender<()>) -> Self {
        let place = {
            let connection = &response.connection;
            let mut queue = connection.total.queue();
            queue.arrivals += 1;
            let place = (queue.clock.saturating_add(cost(bytes)), queue.arrivals);
            let waiter = Waiter { connection: Arc::clone(connection), bytes, _granted: granted };
            queue.lines.entry(connection.owner.clone()).or_default().insert(place, waiter);
            connection.total.grant(&mut queue);
            place
        };
        Self { response, bytes, place }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let ResponseBudget { connection, bytes, .. } = &mut *self.response;
        let mut queue = connection.total.queue();
        let waiter = queue.lines.get_mut(&connection.owner).and_then(|line| line.remove(&self.place));
        if waiter.is_some() {
            connection.total.grant(&mut queue);
        } else {
            *bytes += self.bytes;
        }
    }
}

impl tidelog_broker::ResponseBudget for ResponseBudget {
    async fn grow(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.bytes);
        if more == 0 || self.connection.add_at_once(more) {
            self.bytes += more;
            return;
        }

        let (granted, wait) = oneshot::channel();
        let _claim = Claim::new(self, more, granted);
        drop(wait.await);
    }

    fn reserve_spare(&mut self, bytes: usize) -> usize {
        self.bytes += self.connection.add_spare(bytes.saturating_sub(self.bytes));
        self.bytes
    }

    fn shrink(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.connection.release(self.bytes - bytes);
            self.bytes = bytes;
        }
    }

    async fn wanted(&mut self) {
        let has_only_own = self.connection.held().bytes <= OWN_BYTES;
        if has_only_own {
            std::future::pending::<()>().await;
        }
        loop {
            // Created first, so that it misses no change.
            let changed = self.connection.total.wanted.notified();
            if self.connection.is_wanted() {
                return;
            }
            changed.await;
        }
    }
}

impl Drop for ResponseBudget {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.connection.held().sending.remove(&number);
        }
        tidelog_broker::ResponseBudget::shrink(self, 0);
    }
}
