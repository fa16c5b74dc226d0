//! Operators want to know who is connected, and who reads a channel. So each node lists the open connections
//! of its clients, with the channels from which each connection has fetched recently.
//!
//! 1. A front-end lists a connection once it knows the client. It keeps the [`ListedConnection`] until the
//!    connection closes.
//! 2. A fetch notes its channel after the permission check. The fetch takes only the lock of its own
//!    connection.
//!
//! The front-ends limit the number of connections. This module limits the texts and the number of channels of
//! each connection.
//!
//! Not here: the list of the whole cluster (`crate::monitoring`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{ClientConnection, ClientProtocol};
use tidelog_wire::ids::{Generation, NodeId, TimestampMs};

use super::{Context, NodeContext};

/// A connection counts as a reader for so long after a fetch. A Kafka consumer may pause as long between two polls.
const LATELY: Duration = Duration::from_secs(300);
/// Most channels that one connection notes.
const CHANNELS_MAX: usize = 1_024;
/// Most characters of a text that a client has chosen.
const TEXT_MAX: usize = 128;

/// All connections, in the order of their arrival.
pub(super) type Connections = Mutex<BTreeMap<u64, Arc<OpenConnection>>>;

/// What the node knows about one connection.
#[derive(Debug)]
pub(crate) struct OpenConnection {
    protocol: ClientProtocol,
    address: SocketAddr,
    since: TimestampMs,
    /// `None` for the holder of a node's certificate.
    principal: Mutex<Option<Principal>>,
    client_id: OnceLock<String>,
    software: OnceLock<String>,
    fetches: Mutex<RecentFetches>,
}

impl OpenConnection {
    pub(crate) fn describe(&self, node: NodeId) -> ClientConnection {
        ClientConnection {
            node,
            protocol: self.protocol,
            principal: self.principal.lock().as_ref().map_or_else(|| "node".to_owned(), ToString::to_string),
            address: SocketAddr::new(self.address.ip().to_canonical(), self.address.port()).to_string(),
            client_id: self.client_id.get().cloned().unwrap_or_default(),
            software: self.software.get().cloned().unwrap_or_default(),
            since: self.since,
        }
    }

    /// Whether it has fetched from the channel lately. `None` if it had no space to note that.
    pub(crate) fn has_fetched(&self, generation: Generation, now: Duration) -> Option<bool> {
        self.fetches.lock().has(generation, now)
    }
}

#[derive(Debug, Default)]
struct RecentFetches {
    /// Until when each channel counts.
    until: BTreeMap<Generation, Duration>,
    /// Until when a channel counts that had no space.
    untracked_until: Duration,
    sweep_at: Duration,
}

impl RecentFetches {
    fn note(&mut self, generation: Generation, now: Duration) {
        let until = now.saturating_add(LATELY);
        if now >= self.sweep_at {
            self.until.retain(|_, until| now < *until);
            self.sweep_at = until;
        }
        if self.until.len() < CHANNELS_MAX || self.until.contains_key(&generation) {
            self.until.insert(generation, until);
        } else {
            self.untracked_until = until;
        }
    }

    fn has(&self, generation: Generation, now: Duration) -> Option<bool> {
        let has = self.until.get(&generation).is_some_and(|until| now < *until);
        (has || now >= self.untracked_until).then_some(has)
    }
}

/// Keeps a connection in the list until it is dropped.
pub struct ListedConnection {
    shared: Arc<NodeContext>,
    number: u64,
    open: Arc<OpenConnection>,
}

impl ListedConnection {
    /// Notes the client's id. Only the first one counts, so later calls cost one comparison.
    pub fn set_client_id(&self, id: &str) {
        set_once(&self.open.client_id, id);
    }

    /// Notes the client's program. Only the first one counts.
    pub fn set_software(&self, software: &str) {
        set_once(&self.open.software, software.trim());
    }

    /// Notes who has sent the newest request over HTTP.
    pub fn set_principal(&self, principal: Principal) {
        *self.open.principal.lock() = Some(principal);
    }

    /// Notes that the client reads a channel over HTTP.
    pub fn note_fetch(&self, generation: Generation) {
        self.open.fetches.lock().note(generation, self.shared.effects.now());
    }
}

fn set_once(slot: &OnceLock<String>, text: &str) {
    if !text.is_empty() {
        slot.get_or_init(|| text.chars().take(TEXT_MAX).collect());
    }
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        self.shared.connections.lock().remove(&self.number);
    }
}

impl std::fmt::Debug for ListedConnection {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.open.fmt(out)
    }
}

impl Context {
    /// Lists the connection of this client. The fetches of this context count for it, except with HTTP, whose
    /// connections share contexts.
    #[must_use]
    pub fn list_connection(&self, protocol: ClientProtocol, address: SocketAddr) -> ListedConnection {
        let is_shared = protocol == ClientProtocol::Http;
        let open = Arc::new(OpenConnection {
            protocol,
            address,
            since: self.time(),
            principal: Mutex::new(if is_shared {
                Some(Principal::Anonymous)
            } else {
                self.principal.clone()
            }),
            client_id: OnceLock::new(),
            software: OnceLock::new(),
            fetches: Mutex::default(),
        });

        if !is_shared {
            self.connection.get_or_init(|| Arc::clone(&open));
        }

        let mut all = self.shared.connections.lock();
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(number, Arc::clone(&open));
        ListedConnection { shared: Arc::clone(&self.shared), number, open }
    }

    /// Notes that the client reads a channel, if it has a connection to this node.
    pub(crate) fn note_fetch(&self, generation: Generation) {
        if let Some(open) = self.connection.get() {
            open.fetches.lock().note(generation, self.shared.effects.now());
        }
    }

    /// The connections of all clients, the oldest first.
    pub(crate) fn open_connections(&self) -> Vec<Arc<OpenConnection>> {
        self.shared.connections.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_without_space_is_unknown_and_old_ones_free_theirs() {
        let mut fetches = RecentFetches::default();
        let late = Generation(u64::MAX);
        (0..).take(CHANNELS_MAX).for_each(|number| fetches.note(Generation(number), Duration::ZERO));
        let known = |fetches: &RecentFetches, now| [Generation(0), late].map(|one| fetches.has(one, now));
        assert_eq!(known(&fetches, Duration::ZERO), [Some(true), Some(false)]);
        fetches.note(late, Duration::ZERO);
        assert_eq!(known(&fetches, Duration::ZERO), [Some(true), None]);
        fetches.note(late, LATELY);
        assert_eq!(known(&fetches, LATELY), [Some(false), Some(true)]);
    }
}
