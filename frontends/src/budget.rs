//! The memory for responses: bytes of batches that are read and sent.
//!
//! Each connection has [`RESPONSE_BYTES_OWN`] for itself. What it needs beyond that is part of its principal's share of
//! one budget. A fetch takes that only if it is free, so clients that do not read their responses stop nobody. Only a batch
//! above the connection's own memory waits for the budget.
//!
//! The memory for requests is in `requests`.

mod requests;

use std::sync::{Arc, Mutex, PoisonError};

use tidelog_broker::{Broker, Budget, Principal, RESPONSE_BYTES_OWN, Share};
use tidelog_wire::lengths::wide;
use tokio::sync::Notify;

pub(crate) use requests::{ConnectionRequests, RequestBudget, RequestShare, Stalled};

/// The budget of all connections of a front-end.
#[derive(Debug)]
pub(crate) struct TotalBudget {
    bytes: Arc<Budget>,
    released: Notify,
}

impl TotalBudget {
    /// `what` names the bytes for the health verdict.
    pub(crate) fn new(broker: &Broker, what: &'static str, bytes: usize) -> Arc<Self> {
        let task = "Find the consumers of this principal that do not read their responses. Its other consumers get smaller \
                    responses meanwhile.";
        Arc::new(Self { bytes: broker.budget(what, wide(bytes), task), released: Notify::new() })
    }
}

/// The budget of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    total: Arc<TotalBudget>,
    /// Limit of several responses together.
    bytes_max: usize,
    /// The bytes of its responses, and the part of them that is not its own memory.
    held: Mutex<(usize, Share)>,
}

impl ConnectionBudget {
    /// `client` is `None` for an administrator.
    pub(crate) fn new(bytes_max: usize, total: &Arc<TotalBudget>, client: Option<&Principal>) -> Arc<Self> {
        let held = Mutex::new((0, total.bytes.share(client)));
        Arc::new(Self { total: Arc::clone(total), bytes_max, held })
    }

    /// Changes the size of one response, if the limits allow that.
    fn resize(&self, from: usize, to: usize) -> bool {
        let (bytes, share) = &mut *self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let after = *bytes - from + to;
        let is_allowed = to <= from || after == to || after <= self.bytes_max;
        let is_done = is_allowed && share.resize(wide(after.saturating_sub(RESPONSE_BYTES_OWN))).is_ok();
        if is_done {
            *bytes = after;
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
}

impl tidelog_broker::ResponseBudget for ResponseBudget {
    async fn grow(&mut self, bytes: usize) {
        while self.bytes < bytes {
            // Created first, so that it misses no release.
            let released = self.connection.total.released.notified();
            if self.connection.resize(self.bytes, bytes) {
                self.bytes = bytes;
            } else {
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
    use tidelog_broker::{Effects, ResponseBudget as _};
    use tidelog_wire::ids::NodeId;
    use tidelog_wire::limits::MIB;

    use super::*;

    /// A response of `bytes` on a new connection of `user`, unless that has to wait.
    fn response(total: &Arc<TotalBudget>, user: &str, bytes: usize) -> Option<ResponseBudget> {
        let client = Principal::User(user.to_owned());
        let mut response = ResponseBudget::new(ConnectionBudget::new(32 * MIB, total, Some(&client)));
        response.grow(bytes).now_or_never().map(|()| response)
    }

    /// Story: 64 connections that did not read their responses held the whole budget of a node. Every other consumer waited
    /// for 30 s.
    #[tokio::test]
    async fn clients_that_do_not_read_leave_each_connection_its_own_memory_and_other_users_a_share() {
        let broker = Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), Effects::system());
        let total = TotalBudget::new(&broker, "bytes", 64 * MIB);
        let unread: Vec<_> = (0..100).map_while(|_| response(&total, "eve", 8 * MIB)).collect();
        assert_eq!(unread.len(), 6);
        let mut small = response(&total, "eve", RESPONSE_BYTES_OWN).unwrap();
        assert!(response(&total, "bob", 16 * MIB).is_some());

        let mut large = Box::pin(small.grow(8 * MIB));
        assert!(large.as_mut().now_or_never().is_none());
        drop(unread);
        assert!(large.now_or_never().is_some());
    }
}
