//! The clients of one front-end: what they share, and how each gets its session.
//!
//! Each front-end has its own connections and its own memory for answers. So the clients of one protocol cannot take them
//! from the clients of another one.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::{Broker, Budget, Principal};
use tidelog_wire::lengths::wide;
use tokio::sync::OwnedSemaphorePermit;

use super::budget::{ConnectionBudget, ConnectionRequests, RequestBudget, TotalBudget};
use super::connections::{Connections, ShareInUse};
use super::passwords::Passwords;
use super::thread_shares::ThreadShares;
use super::{Login, Revocation, Session};

/// Limits for the connections of one front-end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Most connections at a time.
    pub connections: usize,
    /// Most unanswered requests of one connection.
    pub requests: usize,
    /// Most bytes of unanswered requests of one connection. The same limit applies to its
    /// responses.
    pub bytes: usize,
    /// Most bytes of responses of all connections together.
    pub all_answer_bytes: usize,
    /// Longest time in which a client reads no byte of a response. The response stays in memory
    /// meanwhile.
    pub stall: Duration,
    /// Longest wait for the hello or the login of a new connection.
    pub hello: Duration,
    /// The least read rate of a client that has as many responses under way as allowed.
    pub answer_bytes_per_second_min: usize,
}

impl ConnectionLimits {
    /// Longest time from a finished response to its last byte. Other responses of the connection
    /// may go first, or at the same time.
    #[must_use]
    pub fn answer_longest(&self) -> Duration {
        let seconds = self.bytes.div_ceil(self.answer_bytes_per_second_min.max(1));
        self.stall.saturating_add(Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX)))
    }

    /// How much of the memory an answer of `bytes` takes. The largest answers take more than half, so they are sent one at
    /// a time, however small the memory is.
    pub(super) fn counted(&self, bytes: usize) -> usize {
        bytes.min(self.all_answer_bytes / 8 * 5)
    }
}

/// The memory for the requests of all front-ends of a node.
#[derive(Clone, Debug)]
pub struct RequestMemory(Arc<RequestBudget>);

impl RequestMemory {
    /// Creates a budget of `bytes`, and lets the health verdict watch it.
    #[must_use]
    pub fn new(broker: &Broker, bytes: usize) -> Self {
        let budget = RequestBudget::new(broker, bytes);
        let task = "Its large requests wait. Set a quota with `tidelog quota set`, or raise `limits.memory` up to 2GiB, or \
                    `limits.in_flight_bytes`, and restart the node.";
        let watched = Arc::clone(&budget);
        broker.report_limit("bytes of requests", move || watched.at_limit(), task);
        Self(budget)
    }
}

/// Checks the logins of one front-end, and opens its sessions.
#[derive(Debug)]
pub struct Clients {
    /// The name of the front-end.
    pub(super) name: &'static str,
    /// It may do everything, so no front-end gets it.
    node: Arc<Broker>,
    observer: Arc<Broker>,
    limits: ConnectionLimits,
    connections: Connections,
    threads: ThreadShares,
    requests: RequestMemory,
    responses: Arc<TotalBudget>,
    /// The memory for requests that are buffered and then decoded.
    pub(super) buffers: Arc<Budget>,
    pub(super) passwords: Passwords,
}

impl Clients {
    /// Creates the clients of the front-end `name`. A server does that itself. Call it to test a front-end on a bare broker.
    #[must_use]
    pub fn new(
        node: &Arc<Broker>,
        name: &'static str,
        limits: ConnectionLimits,
        requests: RequestMemory,
    ) -> Arc<Self> {
        // A quarter of the memory for requests, because such a request is also decoded, batched and forwarded.
        let buffer_bytes = wide(node.limits().memory.request_bytes() / 4);
        let buffer_task = "Let the clients of this principal send fewer large requests at a time.";
        Arc::new(Self {
            name,
            node: Arc::clone(node),
            observer: node.observer(),
            limits,
            connections: Connections::new(node, &format!("{name} connections"), limits.connections),
            threads: ThreadShares::new(node, &format!("{name} requests in line for a processor")),
            requests,
            responses: TotalBudget::new(node, &format!("bytes of {name} responses"), limits.all_answer_bytes),
            buffers: node.budget(format!("bytes of {name} requests"), buffer_bytes, buffer_task),
            passwords: Passwords::new(node),
        })
    }

    /// The broker for what concerns no client: counters, limits, states and the check of logins. It reads no record, and
    /// changes nothing.
    #[must_use]
    pub const fn observer(&self) -> &Arc<Broker> {
        &self.observer
    }

    /// The limits of the connections.
    #[must_use]
    pub const fn limits(&self) -> &ConnectionLimits {
        &self.limits
    }

    /// Takes the place of a new connection, until the result is dropped. `None` if all places are taken.
    #[must_use]
    pub fn accept(&self) -> Option<OwnedSemaphorePermit> {
        self.connections.accept()
    }

    /// The number of free places for connections.
    #[must_use]
    pub fn free_places(&self) -> usize {
        self.connections.free()
    }

    /// Opens the session of a client at the address `from`.
    ///
    /// # Errors
    /// The principal has its share of the connections.
    pub fn open(self: &Arc<Self>, login: Login, from: SocketAddr) -> Result<Session, ShareInUse> {
        let of_principal = |principal| self.node.serve_from(principal, Some(from));
        let broker = match &login {
            Login::Observer => Arc::clone(&self.observer),
            Login::Anonymous => of_principal(Principal::Anonymous),
            Login::Password { user, .. } => of_principal(Principal::User(user.clone())),
            Login::Token(token) | Login::RenewedToken(token) => {
                let broker = of_principal(Principal::User(token.user.clone()));
                broker.set_roles(token.roles.clone());
                broker
            }
            Login::Certificate { holder, certificate, .. } => {
                let broker = holder.clone().map_or_else(|| Arc::clone(&self.node), of_principal);
                broker.with_certificate(Some(certificate.id))
            }
        };

        if let Some(proof) = login.proof() {
            broker.note_login(self.name, &proof);
        }
        self.session(login, broker)
    }

    /// Notes for the audit log that a client could not log in. Pass a `user` only if it exists, and no secret in the `reason`.
    pub fn note_failed_login(&self, from: IpAddr, user: Option<&str>, reason: &str) {
        self.observer.note_failed_login(self.name, from, user, reason);
    }

    /// The session of the program that embeds the node. It may do everything.
    pub(crate) fn open_own(self: &Arc<Self>) -> Result<Session, ShareInUse> {
        // No revocation ends this kind of login.
        self.session(Login::Anonymous, Arc::clone(&self.node))
    }

    /// Completes once the cluster no longer accepts the proof of `login`. For a front-end that remembers logins.
    pub async fn revoked(&self, login: &Login) -> Revocation {
        login.revoked(&self.observer).await
    }

    fn session(self: &Arc<Self>, login: Login, broker: Arc<Broker>) -> Result<Session, ShareInUse> {
        // Everybody who reaches a port can be an observer. Observers must not use up the connections of any principal.
        let is_observer = matches!(login, Login::Observer);
        let connection = if is_observer { None } else { Some(self.connections.count_for(&broker)?) };
        let limited = if is_observer { Some(&Principal::Anonymous) } else { broker.limited_client() };
        let sender = login.principal().unwrap_or_else(|| Principal::Client("node".to_owned()));
        let expires = if let Login::Token(token) = &login {
            tokio::time::Instant::now().checked_add(Duration::from_millis(token.valid_ms))
        } else {
            None
        };

        Ok(Session {
            following: Arc::default(),
            clients: Arc::clone(self),
            login,
            expires,
            meter: broker.access().meter(),
            requests: ConnectionRequests::new(&self.requests.0, sender, self.limits.bytes),
            responses: ConnectionBudget::new(self.limits.bytes, &self.responses, limited),
            prepared: Mutex::default(),
            threads: self.threads.of(limited),
            broker,
            _connection: connection,
        })
    }
}
