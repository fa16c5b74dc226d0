//! The memory for responses: bytes of batches that are read and sent, bounded for each connection
//! and for all connections together. A fetch above either limit waits for other fetches to finish.
//!
//! Half of the total is reserved for the *first* response of each connection, which needs nothing
//! else. The other half is for further responses of the same connection. So a client that reads
//! many responses slowly does not stop other clients.
//!
//! The memory for requests is in `requests`.

mod requests;

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) use requests::{ConnectionRequests, RequestBudget, RequestShare, Stalled};

/// The budget of all connections together.
#[derive(Debug)]
pub(crate) struct TotalBudget {
    first: Semaphore,
    further: Semaphore,
}

impl TotalBudget {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { first: Semaphore::new(bytes / 2), further: Semaphore::new(bytes / 2) })
    }
}

/// The budget of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    total: Arc<TotalBudget>,
    bytes: Semaphore,
    /// One permit, for the first response.
    first: Arc<Semaphore>,
}

impl ConnectionBudget {
    pub(crate) fn new(bytes: usize, total: &Arc<TotalBudget>) -> Arc<Self> {
        let (total, bytes) = (Arc::clone(total), Semaphore::new(bytes));
        Arc::new(Self { total, bytes, first: Arc::new(Semaphore::new(1)) })
    }
}

/// The budget of one response, released when dropped.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    connection: Arc<ConnectionBudget>,
    first: Option<OwnedSemaphorePermit>,
    bytes: usize,
}

impl ResponseBudget {
    pub(crate) const fn new(connection: Arc<ConnectionBudget>) -> Self {
        Self { connection, first: None, bytes: 0 }
    }

    /// Reserves bytes for a response that is not the first one: in both budgets, or in neither if
    /// the caller stops waiting.
    async fn further(connection: &ConnectionBudget, permits: u32) -> Option<()> {
        let own = connection.bytes.acquire_many(permits).await.ok()?;
        connection.total.further.acquire_many(permits).await.ok()?.forget();
        own.forget();
        Some(())
    }

    /// Reserves bytes for the first response, as soon as the connection has no other.
    async fn first(connection: &ConnectionBudget, permits: u32) -> Option<OwnedSemaphorePermit> {
        let first = Arc::clone(&connection.first).acquire_owned().await.ok()?;
        connection.total.first.acquire_many(permits).await.ok()?.forget();
        Some(first)
    }
}

impl tidelog_broker::ResponseBudget for ResponseBudget {
    async fn grow(&mut self, bytes: usize) {
        let missing = bytes.saturating_sub(self.bytes);
        let permits = u32::try_from(missing).unwrap_or(u32::MAX);
        // The semaphores are never closed, so every wait for them succeeds.
        if self.first.is_some() {
            if let Ok(more) = self.connection.total.first.acquire_many(permits).await {
                more.forget();
            }
        } else if self.bytes > 0 {
            Self::further(&self.connection, permits).await;
        } else {
            tokio::select! {
                biased;
                first = Self::first(&self.connection, permits) => self.first = first,
                _ = Self::further(&self.connection, permits) => {}
            }
        }
        self.bytes += missing;
    }

    fn shrink(&mut self, bytes: usize) {
        let surplus = self.bytes.saturating_sub(bytes);
        if self.first.is_some() {
            self.connection.total.first.add_permits(surplus);
        } else {
            self.connection.bytes.add_permits(surplus);
            self.connection.total.further.add_permits(surplus);
        }
        self.bytes -= surplus;
        if self.bytes == 0 {
            self.first = None;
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
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use tidelog_broker::ResponseBudget as _;

    /// Story: a few clients that did not read their responses held the whole budget of a node, and
    /// every other reader waited for them.
    #[tokio::test(start_paused = true)]
    async fn a_connection_with_many_responses_leaves_budget_for_the_first_of_others() {
        let total = TotalBudget::new(8);
        let (slow, other) = (ConnectionBudget::new(8, &total), ConnectionBudget::new(8, &total));
        let mut held = Vec::new();
        loop {
            let mut response = ResponseBudget::new(Arc::clone(&slow));
            if timeout(Duration::from_secs(1), response.grow(1)).await.is_err() {
                break;
            }
            held.push(response);
        }
        assert_eq!(held.len(), 5, "one of the first half, and all of the other half");
        let mut first = ResponseBudget::new(Arc::clone(&other));
        first.grow(3).await;
        // Other responses can use at once what this one releases.
        first.shrink(1);
        // The next response becomes the first one as soon as this one is done.
        let mut next = ResponseBudget::new(Arc::clone(&other));
        let waited = timeout(Duration::from_secs(1), next.grow(2));
        tokio::join!(async { waited.await.unwrap() }, async { drop(first) });
        drop(held);
        let mut further = ResponseBudget::new(other);
        further.grow(4).await;
        drop((next, further));
        assert_eq!((total.first.available_permits(), total.further.available_permits()), (4, 4));
        assert_eq!(slow.bytes.available_permits(), 8);
    }
}
