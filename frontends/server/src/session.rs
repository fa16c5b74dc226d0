//! Sessions: the only way from a front-end to records.
//!
//! If each front-end applied the rules for clients itself, each would forget some. So a front-end only finds out who its
//! client is ([`Login`]), and opens a [`Session`] with [`Clients::open`]. The session and its broker own the rules:
//!
//! | rule | owner | a client that breaks it gets |
//! |---|---|---|
//! | permissions | the broker of the session | an error |
//! | size of records, delays, partition of a key, aborted records | the broker | an error, or no such record |
//! | quotas | the [`Meter`] of the session | a pause |
//! | number of connections | `connections` | [`SessionError::TooManyConnections`] |
//! | memory of requests and answers | `budget` | smaller pages, a pause, or the end of its session |
//! | processor time | `thread_shares` | a place in its principal's own line |
//! | revoked password or certificate, expired token | `login` | the end of its session, also while it waits |
//! | guessed passwords | `passwords` | [`SessionError::TooManyLogins`] |
//!
//! [`Session::append`], [`Session::read`] and [`Session::answer`] apply all of them. A [`Connection`] adds the socket.
//!
//! Kafka's protocol and the native one carry whole batches, and pipeline their requests. They must wait for quota and memory
//! between the length of a frame and its body. So they call the parts of their session one by one, such as
//! [`Session::meter`] and [`Session::request_memory`], and give the batches to [`Session::broker`].

mod budget;
mod clients;
mod connection;
mod connections;
mod error;
mod login;
mod login_limiter;
mod pages;
mod passwords;
mod seldom;
mod thread_shares;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tidelog_broker::{
    AppendedRecords, Broker, ChannelAppend, LockedJob, Meter, Principal, QueueGateway, Share,
};
use tidelog_messages::protocol::{ChannelOptions, ErrorCode, NewChannel, TypedRequest, typed};

pub use budget::{ConnectionRequests, RequestShare, ResponseBudget, StallReason};
pub use clients::{Clients, ConnectionLimits, RequestMemory};
pub use connection::Connection;
pub use connections::ShareInUse;
pub use error::SessionError;
pub use login::{Authority, Login, Revocation};
pub use login_limiter::{LoginLimiter, LoginPermit};
pub use passwords::{LoginAttempt, PASSWORD_BYTES_MAX};
pub use seldom::seldom;
pub use thread_shares::ThreadShare;

use budget::ConnectionBudget;

/// A transport may copy a piece of an answer into a buffer of its own, which no budget counts.
const PIECE_BYTES_MAX: usize = 16 << 10;

/// What one client may do and use.
#[derive(Debug)]
pub struct Session {
    clients: Arc<Clients>,
    login: Login,
    /// When the token of the login expires, if the session watches that.
    expires: Option<tokio::time::Instant>,
    broker: Arc<Broker>,
    meter: Meter,
    requests: ConnectionRequests,
    responses: Arc<ConnectionBudget>,
    /// The memory that the last read has reserved for its answer.
    prepared: Mutex<Option<ResponseBudget>>,
    /// Each read that may wait for new records has a clone.
    following: Arc<()>,
    threads: ThreadShare,
    _connection: Option<Share>,
}

/// Why a session is over. The front-end must close its connection.
#[derive(Debug, thiserror::Error)]
pub enum SessionEnd {
    /// The client can no longer prove who it is.
    #[error(transparent)]
    Revoked(Revocation),
    /// The client holds memory of the node without progress.
    #[error(transparent)]
    Stalled(StallReason),
}

/// Calls that apply every rule.
impl Session {
    /// Appends records, whichever nodes lead their partitions. On success a majority has stored all of them.
    ///
    /// # Errors
    /// No record is stored, unless [`SessionError::may_have_committed`].
    pub async fn append(&self, append: ChannelAppend<'_>) -> Result<AppendedRecords, SessionError> {
        self.check_confirmed()?;
        let revoked = self.revoked().map(SessionError::Revoked);
        let appended = self.threads.run(pin!(self.broker.append_records_unless(append, revoked))).await;
        appended.map_err(|error| self.with_channel_names(error))
    }

    /// Creates a channel with the defaults of the cluster, unless it exists.
    ///
    /// # Errors
    /// The channel was not created, unless [`SessionError::may_have_committed`].
    pub async fn create_channel(&self, name: &str, partitions: u32) -> Result<(), SessionError> {
        let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
        match self.call(typed::create_channel(new, ChannelOptions::default())).await? {
            Err(error) if error.code != ErrorCode::ChannelExists => Err(error.into()),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Sends a request without records to the node that must answer it, and returns the content of its answer.
    ///
    /// # Errors
    /// Nothing was done, unless [`SessionError::may_have_committed`].
    pub async fn call<T>(&self, request: TypedRequest<T>) -> Result<T, SessionError> {
        self.check_confirmed()?;
        self.check_login()?;
        let is_read = !request.request().has_side_effects();
        let answer = self.threads.run(Box::pin(self.broker.ask(request)).as_mut()).await;
        let content = answer.map_err(|reply| self.with_channel_names(reply.into()))?;
        if is_read {
            self.check_login()?;
        }
        Ok(content)
    }

    /// Locks up to `count` jobs of a work queue. Returns none after `wait`.
    ///
    /// # Errors
    /// Jobs that were locked meanwhile return to the queue when their locks end.
    pub async fn take(
        &self,
        queue: QueueGateway<'_>,
        count: u32,
        wait: Duration,
    ) -> Result<Vec<LockedJob>, SessionError> {
        drop(self.replace_prepared(None));
        let mut budget = self.response_memory();
        let taken = async { Ok(queue.take(count, wait, &self.meter, &mut budget).await?) };
        let jobs = self.unless_revoked(Box::pin(taken)).await?;
        self.replace_prepared(Some(budget));
        Ok(jobs)
    }

    /// Counts the bytes of an answer for the client, until the transport has dropped the returned pieces. It must drop them
    /// in order. The answer takes over the memory that the last [`Session::read`] or [`Session::take`] has reserved.
    ///
    /// # Errors
    /// Nothing was reserved, and the client's share has no space at the moment. The error is the answer.
    pub fn answer(&self, answer: Bytes) -> Result<Vec<Bytes>, Bytes> {
        if let Some(mut budget) = self.replace_prepared(None) {
            // The reservation was an estimate. Later reads wait until a larger answer is sent.
            budget.overdraw(answer.len());
            return Ok(pieces(answer, budget));
        }

        let mut budget = self.response_memory();
        if !budget.resize_at_once(self.clients.limits().counted(answer.len())) {
            return Err(answer);
        }
        Ok(pieces(answer, budget))
    }

    /// As [`Session::answer`], but waits for the memory. For answers that are small, or that the client must not miss.
    pub async fn answer_in_turn(&self, answer: Bytes) -> Vec<Bytes> {
        let answer = match self.answer(answer) {
            Ok(pieces) => return pieces,
            Err(answer) => answer,
        };
        let mut budget = self.response_memory();
        tidelog_broker::ResponseBudget::grow(&mut budget, self.clients.limits().counted(answer.len())).await;
        pieces(answer, budget)
    }

    /// Completes when the connection of this session must be closed. Only one task may wait for that.
    pub async fn ended(&self) -> SessionEnd {
        tokio::select! {
            biased;
            revocation = self.revoked() => SessionEnd::Revoked(revocation),
            stalled = self.stalled() => SessionEnd::Stalled(stalled),
        }
    }

    /// Completes when the login no longer holds.
    pub async fn revoked(&self) -> Revocation {
        let expired = async {
            match self.expires {
                Some(time) => tokio::time::sleep_until(time).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            revocation = self.clients.revoked(&self.login) => revocation,
            () = expired => Revocation::TokenExpired,
        }
    }

    /// Completes when a request or an answer holds memory of the node without progress. Only one task may wait for that.
    pub async fn stalled(&self) -> StallReason {
        let limits = self.clients.limits();
        tokio::select! {
            stalled = self.requests.stalled(limits.stall) => stalled,
            stalled = self.responses.stalled(limits.stall, limits.answer_longest()) => stalled,
        }
    }

    /// Checks that the login still holds, as far as this node knows now.
    ///
    /// # Errors
    /// [`SessionError::Revoked`].
    pub fn check_login(&self) -> Result<(), SessionError> {
        let revocation = tokio::task::unconstrained(self.revoked()).now_or_never();
        revocation.map_or(Ok(()), |revocation| Err(SessionError::Revoked(revocation)))
    }

    /// A node that is cut off cannot learn of a new password. The broker refuses other users, but not administrators.
    ///
    /// # Errors
    /// [`SessionError::UsersUnconfirmed`].
    pub fn check_confirmed(&self) -> Result<(), SessionError> {
        let is_user = matches!(self.login, Login::Password { .. } | Login::Token(_) | Login::RenewedToken(_));
        if is_user && self.broker.is_cut_off() { Err(SessionError::UsersUnconfirmed) } else { Ok(()) }
    }

    /// Runs a read in the turns of the principal. It returns nothing that has arrived after a revocation.
    async fn unless_revoked<T>(
        &self,
        work: impl Future<Output = Result<T, SessionError>>,
    ) -> Result<T, SessionError> {
        self.check_confirmed()?;
        let work = pin!(work);
        let result = tokio::select! {
            biased;
            revocation = seldom(self.revoked()) => return Err(SessionError::Revoked(revocation)),
            result = self.threads.run(work) => result,
        };
        self.check_login()?;
        self.check_confirmed()?;
        result.map_err(|error| self.with_channel_names(error))
    }

    /// Adds the names of the channels that the client may see to an error of the broker.
    fn with_channel_names(&self, mut error: SessionError) -> SessionError {
        if let SessionError::Broker(reply) = &mut error {
            reply.message = self.broker.with_channel_names(&reply.message);
        }
        error
    }

    fn replace_prepared(&self, budget: Option<ResponseBudget>) -> Option<ResponseBudget> {
        std::mem::replace(&mut self.prepared.lock(), budget)
    }
}

/// The parts of a session, for protocols with batches.
impl Session {
    /// The broker with the permissions of the client. Its calls for batches take their quota and memory from the caller.
    pub const fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// The quotas of the client. Ask it before you read a batch from the socket, and before you begin a fetch.
    pub const fn meter(&self) -> &Meter {
        &self.meter
    }

    /// The memory for requests whose size is known before their body. Take it before you read the body.
    pub const fn request_memory(&self) -> &ConnectionRequests {
        &self.requests
    }

    /// The memory for one response, for a fetch. It is empty at first.
    pub fn response_memory(&self) -> ResponseBudget {
        ResponseBudget::new(Arc::clone(&self.responses))
    }

    /// The client's share of the network threads. Run each request in it.
    pub const fn threads(&self) -> &ThreadShare {
        &self.threads
    }

    /// The memory for a request that is buffered and then decoded. It is empty at first. Also administrators have a share.
    pub fn buffer_memory(&self) -> Share {
        self.clients.buffers.share(Some(&self.login.principal().unwrap_or(Principal::Anonymous)))
    }
}

fn pieces(mut answer: Bytes, budget: ResponseBudget) -> Vec<Bytes> {
    let mut pieces = Vec::with_capacity(answer.len().div_ceil(PIECE_BYTES_MAX));
    while !answer.is_empty() {
        pieces.push(answer.split_to(PIECE_BYTES_MAX.min(answer.len())));
    }
    // The last piece keeps the budget.
    drop(budget.attach_to(&mut pieces));
    pieces
}
