//! The places of requests that stay open: event streams, and requests that wait.
//!
//! The listener never closes their connections for new ones. So there are fewer places than connections, and each
//! principal gets only a share of them. That also holds for administrators, whose applications would otherwise take the
//! console away from all operators. Callers without a login count as `anonymous`.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use tidelog_broker::{Broker, Budget, InUse, Principal, Share};

use super::problem::Refusal;

/// The places of a listener.
pub(super) const PLACES_MAX: u64 = 64;

#[derive(Clone)]
pub(super) struct Places(Arc<Budget>);

impl Places {
    pub(super) fn new(broker: &Broker) -> Self {
        let task =
            "close event streams and pages of the console, or spread the clients of HTTP over more nodes";
        Self(broker.budget("event streams and waiting requests of HTTP", PLACES_MAX, task))
    }

    pub(super) fn take(&self, user: Option<&str>) -> Result<Share, Refusal> {
        let principal = user.map_or(Principal::Anonymous, |name| Principal::User(name.to_owned()));
        let mut place = self.0.share(Some(&principal));
        place.resize(1).map_err(|InUse { max, .. }| Refusal::TooManyStreams { max, all: PLACES_MAX })?;
        Ok(place)
    }
}

/// The place of one connection, if it has one.
#[derive(Debug, Default)]
pub(super) struct Place {
    stream: OnceLock<Share>,
    wait: Mutex<Weak<Share>>,
}

impl Place {
    /// Keeps `place` until the connection is closed.
    pub(super) fn begin_stream(&self, place: Share) {
        drop(self.stream.set(place));
    }

    /// Keeps `place` until the result is dropped.
    pub(super) fn begin_wait(&self, place: Share) -> Arc<Share> {
        let place = Arc::new(place);
        *self.wait.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&place);
        place
    }

    pub(super) fn is_stream(&self) -> bool {
        self.stream.get().is_some()
    }

    pub(super) fn is_taken(&self) -> bool {
        self.is_stream() || self.wait.lock().unwrap_or_else(PoisonError::into_inner).strong_count() > 0
    }
}
