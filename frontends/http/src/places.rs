//! The places of requests whose connection the listener never closes for a new one.
//!
//! There are fewer places than connections, so a health check always finds a connection to take over. Each principal gets
//! only a share of the places. That also holds for administrators, whose applications would otherwise take the console away
//! from all operators. Callers without a login count as `anonymous`.
//!
//! | a request that | takes one of |
//! |---|---|
//! | may read records or change something | half as many places as connections, until its answer is sent |
//! | waits, or is an event stream | a third as many, in addition or instead |

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tidelog_broker::{Broker, Budget, LimitUsage, Principal, Share};
use tidelog_wire::lengths::wide;

use super::problem::Refusal;

#[derive(Clone)]
pub(super) struct Places {
    requests: Arc<Budget>,
    streams: Arc<Budget>,
    streams_max: u64,
}

impl Places {
    /// The places of a listener with so many `connections`.
    pub(super) fn new(broker: &Broker, connections: usize) -> Self {
        let of_requests =
            "let the HTTP clients of this principal send fewer requests at a time, or raise `limits.memory`";
        let of_streams =
            "close event streams and pages of the console, or spread the clients of HTTP over more nodes";
        let streams_max = wide(connections / 3);
        Self {
            requests: broker.budget("open requests of HTTP", wide(connections / 2), of_requests),
            streams: broker.budget("event streams and waiting requests of HTTP", streams_max, of_streams),
            streams_max,
        }
    }

    pub(super) fn take_for_request(&self, user: Option<&str>) -> Result<Share, Refusal> {
        take(&self.requests, user).map_err(|LimitUsage { max, .. }| Refusal::TooManyRequests { max })
    }

    pub(super) fn take_for_stream(&self, user: Option<&str>) -> Result<Share, Refusal> {
        take(&self.streams, user)
            .map_err(|LimitUsage { max, .. }| Refusal::TooManyStreams { max, all: self.streams_max })
    }
}

fn take(places: &Arc<Budget>, user: Option<&str>) -> Result<Share, LimitUsage> {
    let principal = user.map_or(Principal::Anonymous, |name| Principal::User(name.to_owned()));
    let mut place = places.share(Some(&principal));
    place.resize(1).map(|()| place)
}

/// The places of one connection.
#[derive(Debug, Default)]
pub(super) struct Place {
    stream: OnceLock<Share>,
    /// That of its request, and that of the request's wait.
    held: Mutex<Vec<Weak<Share>>>,
}

impl Place {
    /// Keeps `place` until the connection is closed.
    pub(super) fn begin_stream(&self, place: Share) {
        drop(self.stream.set(place));
    }

    /// Keeps `place` until the result is dropped.
    pub(super) fn hold(&self, place: Share) -> Arc<Share> {
        let place = Arc::new(place);
        let mut held = self.held.lock();
        held.retain(|place| place.strong_count() > 0);
        held.push(Arc::downgrade(&place));
        place
    }

    pub(super) fn is_stream(&self) -> bool {
        self.stream.get().is_some()
    }

    pub(super) fn is_taken(&self) -> bool {
        let held = self.held.lock();
        self.is_stream() || held.iter().any(|place| place.strong_count() > 0)
    }
}
