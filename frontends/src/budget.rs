//! The memory for responses: bytes of batches, from before their read until they have left the process.
//!
//! The budget of a front-end has two halves, and each principal has a share of both.
//!
//! 1. The first [`RESPONSE_BYTES_OWN`] of each connection come from one half. A fetch waits for them. So few clients that do
//!    not read cannot stop the others, and many cannot exhaust the memory of the node.
//! 2. The rest comes from the other half. A fetch takes that only if it is free. Only a larger batch waits for it.
//! 3. While such a batch waits, other fetches take nothing of that half. Otherwise busy consumers would starve it.
//!
//! The memory for requests is in `requests`.

mod requests;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tidelog_broker::{Broker, Budget, Principal, RESPONSE_BYTES_OWN, Share};
use tidelog_wire::lengths::wide;
use tokio::sync::Notify;

pub(crate) use requests::{ConnectionRequests, RequestBudget, RequestShare, Stalled};

/// The budget of all connections of a front-end.
#[derive(Debug)]
pub(crate) struct TotalBudget {
    /// For the first bytes of each connection.
    first: Arc<Budget>,
    /// For all further ones.
    further: Arc<Budget>,
    /// The large batches that wait for `further`.
    waiting: AtomicUsize,
    released: Notify,
}

impl TotalBudget {
    /// `what` names the bytes for the health verdict.
    pub(crate) fn new(broker: &Broker, what: &'static str, bytes: usize) -> Arc<Self> {
        let task = "Find the consumers of this principal that do not read their responses, or raise `limits.memory`. Its \
                    other consumers get smaller responses meanwhile, or wait.";
        let half = || broker.budget(what, wide(bytes / 2), task);
        Arc::new(Self {
            first: half(),
            further: half(),
            waiting: AtomicUsize::new(0),
            released: Notify::new(),
        })
    }
}

/// Counts a large batch while it waits.
struct WaitingBatch<'a>(&'a TotalBudget);

impl<'a> WaitingBatch<'a> {
    fn new(total: &'a TotalBudget) -> Self {
        total.waiting.fetch_add(1, Ordering::Relaxed);
        Self(total)
    }
}

impl Drop for WaitingBatch<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The budget of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    total: Arc<TotalBudget>,
    /// Limit of several responses together.
    bytes_max: usize,
    held: Mutex<Held>,
}

/// The bytes of the responses of a connection, and their parts in the two halves of the budget.
#[derive(Debug)]
struct Held {
    bytes: usize,
    first: Share,
    further: Share,
}

impl ConnectionBudget {
    /// `client` is `None` for an administrator.
    pub(crate) fn new(bytes_max: usize, total: &Arc<TotalBudget>, client: Option<&Principal>) -> Arc<Self> {
        let held = Mutex::new(Held {
            bytes: 0,
            first: total.first.share(client),
            further: total.further.share(client),
        });
        Arc::new(Self { total: Arc::clone(total), bytes_max, held })
    }

    /// Changes the size of one response, if the limits allow that.
    fn resize(&self, from: usize, to: usize) -> bool {
        let Held { bytes, first, further } = &mut *self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let after = *bytes - from + to;
        let is_allowed = to <= from || after == to || after <= self.bytes_max;
        let (own, before) = (after.min(RESPONSE_BYTES_OWN), first.amount());
        let is_done =
            is_allowed && first.resize(wide(own)).is_ok() && further.resize(wide(after - own)).is_ok();
        if is_done {
            *bytes = after;
        } else {
            // This never grows the share, so it succeeds.
            drop(first.resize(before));
        }
        is_done
    }
}

/// The budget of one response, released when dropped.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    connection: Arc<ConnectionBudget>,
    bytes: usize,
}

impl ResponseBudget {
    pub(crate) const fn new(connection: Arc<ConnectionBudget>) -> Self {
        Self { connection, bytes: 0 }
    }

    /// Returns the same `bytes`. They keep this budget until their last part is dropped.
    pub(crate) fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Charged { bytes, _budget: self })
    }
}

struct Charged {
    bytes: Bytes,
    _budget: ResponseBudget,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl tidelog_broker::ResponseBudget for ResponseBudget {
    async fn grow(&mut self, bytes: usize) {
        let total = &self.connection.total;
        let is_large = bytes > self.bytes.max(RESPONSE_BYTES_OWN);
        if is_large && total.waiting.load(Ordering::Relaxed) > 0 {
            // A fetch that takes only what is free at once gives up here.
            tokio::task::yield_now().await;
        }
        let mut waiting = None;
        while self.bytes < bytes {
            // Created first, so that it misses no release.
            let released = total.released.notified();
            if self.connection.resize(self.bytes, bytes) {
                self.bytes = bytes;
            } else {
                if is_large && waiting.is_none() {
                    waiting = Some(WaitingBatch::new(total));
                }
                released.await;
            }
        }
    }

    fn shrink(&mut self, bytes: usize) {
        if bytes < self.bytes && self.connection.resize(self.bytes, bytes) {
            self.bytes = bytes;
            self.connection.total.released.notify_waiters();
        }
    }
}

impl Drop for ResponseBudget {
    fn drop(&mut self) {
        tidelog_broker::ResponseBudget::shrink(self, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt as _;
    use tidelog_broker::test_node::LIMITS;
    use tidelog_broker::{Effects, MemoryLimit, ResponseBudget as _};
    use tidelog_wire::ids::NodeId;
    use tidelog_wire::limits::{BATCH_BYTES_CAP, MIB};

    use super::*;

    /// A response of `bytes` on a new connection of `user`, unless that has to wait.
    fn response(total: &Arc<TotalBudget>, user: &str, bytes: usize) -> Option<ResponseBudget> {
        let client = Principal::User(user.to_owned());
        let mut response = ResponseBudget::new(ConnectionBudget::new(32 * MIB, total, Some(&client)));
        response.grow(bytes).now_or_never().map(|()| response)
    }

    fn budget_of(bytes: usize) -> Arc<TotalBudget> {
        let broker = Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), Effects::system());
        TotalBudget::new(&broker, "bytes", bytes)
    }

    /// Story: 64 connections that did not read their responses held the whole budget of a node. Every other consumer waited
    /// for 30 s.
    #[tokio::test]
    async fn clients_that_do_not_read_leave_each_connection_its_own_memory_and_other_users_a_share() {
        let total = budget_of(128 * MIB);
        let unread: Vec<_> = (0..100).map_while(|_| response(&total, "eve", 8 * MIB)).collect();
        assert_eq!(unread.len(), 6);
        let mut small = response(&total, "eve", RESPONSE_BYTES_OWN).unwrap();
        assert!(response(&total, "bob", 16 * MIB).is_some());

        let mut large = Box::pin(small.grow(8 * MIB));
        assert!(large.as_mut().now_or_never().is_none());
        drop(unread);
        assert!(large.now_or_never().is_some());
    }

    /// Regression: each connection had 1 MiB outside of the budget, so the memory grew with the number of consumers.
    #[tokio::test]
    async fn the_first_bytes_of_all_connections_have_a_limit_and_count_until_they_are_dropped() {
        let total = budget_of(16 * MIB);
        let mut unread: Vec<_> = (0..100).map_while(|_| response(&total, "eve", MIB)).collect();
        assert_eq!(unread.len(), 6);
        assert!(response(&total, "bob", MIB).is_some());
        let mut refused = response(&total, "bob", 0).unwrap();
        assert!(refused.grow(12 * MIB).now_or_never().is_none());
        assert_eq!(total.first.used(), 6 << 20, "a refused response keeps nothing");

        let mut sent = unread.remove(0).attach_to(Bytes::from_static(b"a batch"));
        let end = sent.split_off(2);
        drop(sent);
        assert!(response(&total, "eve", MIB).is_none());
        drop(end);
        assert!(response(&total, "eve", MIB).is_some());
    }

    #[tokio::test]
    async fn on_the_smallest_node_busy_consumers_do_not_starve_the_largest_batch() {
        let total = budget_of(MemoryLimit::new(0).response_bytes(2));
        let mut busy: Vec<_> = (0..100).map_while(|_| response(&total, "shop", 4 * MIB)).collect();
        let mut large = response(&total, "shop", 0).unwrap();
        let mut waiting = Box::pin(large.grow(BATCH_BYTES_CAP));
        assert!(waiting.as_mut().now_or_never().is_none());
        busy.pop();
        assert!(response(&total, "shop", 4 * MIB).is_none(), "the freed memory is for the large batch");
        assert!(response(&total, "shop", MIB).is_some());
        drop(busy);
        assert!(waiting.now_or_never().is_some());
        assert!(response(&total, "bob", 2 * MIB).is_some());
    }
}
