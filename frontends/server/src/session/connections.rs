//! The places for the connections of a front-end.
//!
//! A connection takes a place when it is accepted. Once the node knows its principal, the place also counts for the share of
//! that. So one principal cannot take all places.

use std::sync::Arc;

use tidelog_broker::{Broker, Budget, LimitUsage, Share};
use tidelog_wire::lengths::wide;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Debug)]
pub(super) struct Connections {
    places: Arc<Semaphore>,
    shares: Arc<Budget>,
}

/// A principal has its share of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its principal has its share of {0} connections: close idle ones, or raise `limits.memory` and the limit of open \
     files, or `limits.connections` if that is set"
)]
pub struct ShareInUse(u64);

impl Connections {
    /// Creates `max` places. The health verdict calls them `what`, and warns before all are taken.
    pub(super) fn new(broker: &Broker, what: &str, max: usize) -> Self {
        let task = "Close idle clients. Or raise `limits.memory` and the limit of open files, or `limits.connections` if \
                    that is set, and restart the node.";
        let places = Arc::new(Semaphore::new(max));
        let watched = Arc::clone(&places);
        let read = move || {
            Some(LimitUsage { owner: None, used: wide(max - watched.available_permits()), max: wide(max) })
        };
        broker.report_limit(what, read, task);
        Self { places, shares: broker.budget(what, wide(max), task) }
    }

    /// The number of free places.
    pub(super) fn free(&self) -> usize {
        self.places.available_permits()
    }

    /// Takes a place. `None` if all are taken.
    pub(super) fn accept(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Counts a connection for the client of `broker`, until the result is dropped.
    pub(super) fn count_for(&self, broker: &Broker) -> Result<Share, ShareInUse> {
        let mut share = self.shares.share(broker.limited_client());
        share.resize(1).map(|()| share).map_err(|refused| ShareInUse(refused.max))
    }
}
