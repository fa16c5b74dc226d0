//! TCP connections, for a protocol in which a client sends a request and reads its answer.
//!
//! A socket has rules too: a client may connect and say nothing, send an endless request, or never read. A [`Connection`]
//! owns these rules, so a front-end only decodes, calls its session, and encodes.
//!
//! | the client | the node |
//! |---|---|
//! | connects while all places are taken | closes the connection |
//! | connects while the places for logins of its address are taken | lets it wait for a place, or closes the connection |
//! | does not log in in time, or sends more than [`FREE_BYTES`] in one request before that | closes the connection |
//! | sends a request beyond its share of the memory | fails [`Connection::receive`] |
//! | stops within a request, or does not read its answer | closes the connection |
//! | sends no request for [`IDLE_MAX`] | closes the connection |
//! | has a login that is revoked | closes the connection, also during a wait |
//! | has closed its side | answers its requests, but ends a wait for records after [`GONE_AFTER`], and any other one after the stall time |
//!
//! A connection has no TLS, so passwords cross the network in plain text. Use a loopback address, or a proxy with TLS.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tidelog_broker::{BoxedFuture, LimitUsage, Share};
use tidelog_wire::lengths::wide;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Login, LoginLimiter, LoginPermit, Session, SessionError};
use crate::Host;

/// So many bytes of a request need no share of the memory.
const FREE_BYTES: usize = 16 << 10;
/// Longest time between two requests.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Pause while no connection can be accepted, for example because the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A client that has closed its side may still read, but it rarely waits so long for new records.
const GONE_AFTER: Duration = Duration::from_secs(2);
/// Time between two looks whether a client with unread requests has gone.
const GONE_LOOK_EVERY: Duration = Duration::from_secs(1);

/// The connection of one client. It ends when it is dropped.
pub struct Connection {
    host: Host,
    stream: Arc<TcpStream>,
    from: SocketAddr,
    received: BytesMut,
    /// The memory of `received`, and of the last request. `None` before the login.
    memory: Option<Share>,
    /// The task that ends the connection watches it.
    session: watch::Sender<Option<Arc<Session>>>,
    /// Gets a permit with each request, and with each write.
    progress: Arc<Notify>,
    /// Its place among the clients that have not logged in.
    entering: Option<LoginPermit>,
}

impl Host {
    /// Returns the task of a front-end that calls `converse` for each connection to `listener`. An error or a panic in
    /// `converse` ends only that connection.
    ///
    /// # Errors
    /// The runtime does not take the socket.
    pub fn serve_tcp<F>(
        self,
        listener: std::net::TcpListener,
        converse: impl Fn(Connection) -> F + Send + Sync + 'static,
    ) -> io::Result<BoxedFuture<()>>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let converse = move |connection| -> BoxedFuture<io::Result<()>> { Box::pin(converse(connection)) };
        Ok(Box::pin(self.accept(listener, Arc::new(converse))))
    }

    async fn accept(self, listener: TcpListener, converse: Arc<ConnectionHandler>) {
        let connections_max = self.clients.limits().connections;
        let logins = LoginLimiter::new(connections_max.div_ceil(2));
        // A client that waits for its login has no place among the connections yet.
        let queue = LoginLimiter::queue(connections_max);
        let mut connections = JoinSet::new();

        loop {
            let accepted = tokio::select! {
                () = self.finishing() => break,
                Some(_ended) = connections.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            let Ok((stream, from)) = accepted else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(queued) = queue.enter(from.ip()) else { continue };
            let served = self.clone().serve(stream, from, queued, Arc::clone(&logins), Arc::clone(&converse));

            connections.spawn(async move {
                if let Err(error) = served.await {
                    tracing::debug!(%from, %error, "a connection is closed");
                }
            });
        }

        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    async fn serve(
        self,
        stream: TcpStream,
        from: SocketAddr,
        queued: LoginPermit,
        logins: Arc<LoginLimiter>,
        converse: Arc<ConnectionHandler>,
    ) -> io::Result<()> {
        let limits = *self.clients.limits();
        let login_until = Instant::now() + limits.hello;
        let entering = timeout_at(login_until, logins.wait(from.ip())).await?;
        drop(queued);

        let _place =
            self.clients.accept().ok_or_else(|| io::Error::other("all places for connections are taken"))?;
        stream.set_nodelay(true)?;

        let stream = Arc::new(stream);
        let (session, sessions) = watch::channel(None);
        let progress = Arc::new(Notify::new());
        let connection = Connection {
            progress: Arc::clone(&progress),
            host: self,
            stream: Arc::clone(&stream),
            from,
            received: BytesMut::new(),
            memory: None,
            session,
            entering: Some(entering),
        };

        tokio::select! {
            biased;
            error = session_ended(sessions.clone(), login_until) => Err(error),
            ended = converse(connection) => ended,
            () = client_gone(&stream, &progress, &sessions, limits.stall) => Ok(()),
        }
    }
}

type ConnectionHandler = dyn Fn(Connection) -> BoxedFuture<io::Result<()>> + Send + Sync;

/// Completes when the newest session ends, or if there is none at `login_until`.
async fn session_ended(
    mut sessions: watch::Receiver<Option<Arc<Session>>>,
    login_until: Instant,
) -> io::Error {
    loop {
        let session = sessions.borrow_and_update().clone();
        let ended = async {
            match &session {
                Some(session) => io::Error::other(session.ended().await),
                None => {
                    tokio::time::sleep_until(login_until).await;
                    io::Error::new(ErrorKind::TimedOut, "the client did not log in in time")
                }
            }
        };
        tokio::select! {
            biased;
            Ok(()) = sessions.changed() => {}
            error = ended => return error,
        }
    }
}

/// Completes when the client has closed its side, and the connection stands still. A wait for records would otherwise keep its place for ever.
async fn client_gone(
    stream: &TcpStream,
    progress: &Notify,
    sessions: &watch::Receiver<Option<Arc<Session>>>,
    stall: Duration,
) {
    while stream.ready(tokio::io::Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
        sleep(GONE_LOOK_EVERY).await;
    }

    let awaits_records = || sessions.borrow().as_ref().is_some_and(|session| session.awaits_records());
    let mut last_progress = Instant::now();
    loop {
        if timeout(GONE_AFTER, progress.notified()).await.is_ok() {
            last_progress = Instant::now();
        } else if awaits_records() || last_progress.elapsed() >= stall {
            return;
        }
    }
}

impl Connection {
    /// Returns the next request. `decode` takes one request from the beginning of the received bytes, or returns `None`
    /// while it is incomplete. The result is `None` once the client has closed its side, or the node stops.
    ///
    /// # Errors
    /// That of `decode` or of the socket, or the client breaks a rule of the table above. Close the connection then.
    pub async fn receive<T>(
        &mut self,
        mut decode: impl FnMut(&mut BytesMut) -> io::Result<Option<T>>,
    ) -> io::Result<Option<T>> {
        let reserved = self.memory.as_ref().map_or(0, Share::amount);
        // The buffer of a large request must not outlive its memory. Only a small rest is worth a copy.
        if reserved > 0 && wide(self.received.len().saturating_sub(FREE_BYTES)) <= reserved / 4 {
            self.received = BytesMut::from(&self.received[..]);
            self.reserve(self.received.len())?;
        }

        let limits = *self.host.clients.limits();
        let mut deadline = None;
        loop {
            if let Some(request) = decode(&mut self.received)? {
                self.progress.notify_one();
                return Ok(Some(request));
            }

            let until = match self.received.is_empty() {
                true => Instant::now() + IDLE_MAX,
                false => *deadline.get_or_insert_with(|| Instant::now() + limits.stall),
            };
            tokio::select! {
                biased;
                () = self.host.finishing() => return Ok(None),
                readable = timeout_at(until, self.stream.readable()) => readable??,
            }
            if !self.read()? {
                return Ok(None);
            }
        }
    }

    /// Reads what has arrived. Returns `false` if the client has closed its side.
    fn read(&mut self) -> io::Result<bool> {
        if self.received.len() == self.received.capacity() {
            let capacity = (2 * self.received.len()).max(FREE_BYTES);
            self.reserve(capacity)?;
            let mut larger = BytesMut::with_capacity(capacity);
            larger.extend_from_slice(&self.received);
            self.received = larger;
        }
        match self.stream.try_read_buf(&mut self.received) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
            read => Ok(read? > 0),
        }
    }

    /// Takes the memory for a buffer of `bytes`.
    fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        let counted = wide(bytes.saturating_sub(FREE_BYTES));
        let reserved = match &mut self.memory {
            Some(memory) => memory
                .resize(counted)
                .map_err(|LimitUsage { used, max, .. }| SessionError::TooManyBytes { used, max }),
            None if counted > 0 => Err(SessionError::LoginNeeded),
            None => Ok(()),
        };
        reserved.map_err(io::Error::other)
    }

    /// Checks a password, and opens the session of its user. After an error, an earlier session continues.
    ///
    /// # Errors
    /// As [`Clients::log_in`](super::Clients::log_in) and [`Clients::open`](super::Clients::open).
    pub async fn log_in(&mut self, user: &str, password: &str) -> Result<(), SessionError> {
        let login = self.host.clients.log_in(user, password, self.from.ip()).await?;
        self.open(login)
    }

    /// Opens a session for a login that the front-end has checked itself, or for [`Login::Anonymous`].
    ///
    /// # Errors
    /// The principal has its share of the connections, or of the memory for requests.
    pub fn open(&mut self, login: Login) -> Result<(), SessionError> {
        let session = self.host.clients.open(login, self.from)?;
        let mut memory = session.buffer_memory();
        let held = self.memory.as_ref().map_or(0, Share::amount);
        memory
            .resize(held)
            .map_err(|LimitUsage { used, max, .. }| SessionError::TooManyBytes { used, max })?;
        self.memory = Some(memory);
        self.session.send_replace(Some(Arc::new(session)));
        self.entering = None;
        Ok(())
    }

    /// The session of the client.
    ///
    /// # Errors
    /// [`SessionError::LoginNeeded`].
    pub fn session(&self) -> Result<Arc<Session>, SessionError> {
        self.session.borrow().clone().ok_or(SessionError::LoginNeeded)
    }

    /// Sends an answer. It counts for the client's share of the memory until the socket has taken it.
    ///
    /// # Errors
    /// The client has gone, or has read no byte for the stall time. Close the connection then.
    pub async fn send(&mut self, answer: Bytes) -> io::Result<()> {
        let pieces = match self.session() {
            Ok(session) => session.answer_in_turn(answer).await,
            Err(_) => vec![answer],
        };
        let stall = self.host.clients.limits().stall;

        for piece in pieces {
            let mut rest = &piece[..];
            while !rest.is_empty() {
                timeout(stall, self.stream.writable()).await??;
                self.progress.notify_one();
                match self.stream.try_write(rest) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    written => rest = rest.get(written?..).unwrap_or_default(),
                }
            }
        }
        Ok(())
    }
}
