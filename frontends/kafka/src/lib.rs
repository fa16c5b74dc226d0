//! The front-end for Kafka clients: Kafka's protocol over TCP, with or without TLS. Add [`Kafka`] to a server.
//!
//! A node may have several listeners, each with its own advertised address and security
//! ([`tidelog_server::config::ListenerMap`]). A client gets the addresses of the listener that it uses.
//!
//! 1. A connection is a pipeline (`connection`). The node reads requests in order, starts each
//!    produce request at once, and answers in order, as Kafka does.
//! 2. Batches go to [`Broker`] as the bytes that arrived, and back as the bytes on disk.
//! 3. Every acknowledgement means that a majority has persisted the batch, also with `acks=1`.
//!
//! | file | contents |
//! |---|---|
//! | `connection` | order of answers, slow and hostile clients |
//! | `direct` | a connection without a socket, for the simulation |
//! | `frames`, `read_buffer`, `socket` | reads requests, and writes answers; notices a reset |
//! | `refusing` | the port of a node that is cut off |
//! | `login` | passwords and tokens |
//! | `apis` | one file for each API |
//! | `brokers`, `partitions` | what several APIs share |
//! | `sessions`, `share_sessions` | fetch sessions; those of share consumers |
//! | `throttling` | quotas |
//! | `errors` | error codes |
//!
//! The limits of requests and responses are those of native clients. `docs/reference/kafka.md` lists
//! the served APIs and versions.
//!
//! Not here: the encoding of requests and responses ([`tidelog_messages::kafka`]).

mod apis;
mod brokers;
mod connection;
#[cfg(feature = "direct")]
pub mod direct;
mod errors;
mod frames;
mod login;
mod partitions;
mod read_buffer;
mod refusing;
mod sessions;
mod share_sessions;
mod socket;
mod throttling;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use connection::Arrival;
use tidelog_broker::{AUTO_COPIES, Broker, PasswordHasher};

use sessions::Sessions;
use share_sessions::ShareSessions;
use tidelog_tls::HostCredentials;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use tidelog_server::config::{ListenerMap, ListenerName, Security};
use tidelog_server::session::{Clients, LoginLimiter, LoginPermit};
use tidelog_server::{BoxedFuture, Capacity, FrontEnd, Host, Lines, Ports, STOP_WITHIN, ServerError};

/// Pause while no connection can be accepted, for example because the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long clients wait in the backlog of a node that has started and is not confirmed yet.
const FIRST_CONFIRMATION_MAX: Duration = Duration::from_secs(5);

/// Longest delay of a stop for the requests that quotas hold.
const HELD_DRAIN_MAX: Duration = Duration::from_secs(5);

/// Longest wait for the beginning of a login. Clients give up after about that time.
const QUEUE_MAX: Duration = Duration::from_secs(30);

/// Serves Kafka clients at the addresses in `kafka.listen`. Without that key, it serves nobody.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kafka;

impl FrontEnd for Kafka {
    const NAME: &'static str = "Kafka";
    type Sockets = ListenerMap<TcpListener>;

    fn bind(&self, ports: &mut Ports) -> Result<Self::Sockets, ServerError> {
        ports.kafka()
    }

    fn serve(&self, sockets: Self::Sockets, host: Host) -> io::Result<BoxedFuture<()>> {
        let sockets = sockets.0.into_iter().map(|(name, socket)| KafkaSocket {
            security: host.configuration.kafka_security(&name),
            tls: host.kafka_credentials.clone(),
            name,
            socket,
        });

        let keys = &host.configuration.settings;
        let settings = KafkaSettings {
            auto_create: keys.kafka_auto_create,
            default_partitions: u32::try_from(keys.kafka_default_partitions).unwrap_or(u32::MAX),
            replicas_min: u32::try_from(keys.kafka_replicas_min).unwrap_or(u32::MAX),
            queued_logins: host.capacity.queued_logins(),
        };

        let mut running = KafkaFrontEnd::start(Arc::clone(&host.clients), sockets.collect(), settings)?;
        let mut delay = host.delay_stop();
        Ok(Box::pin(async move {
            tokio::select! {
                () = delay.announced() => {}
                // The server takes an early end for a failure.
                Some(_ended) = running.accepting.join_next() => return,
            }
            running.drain().await;
            drop(delay);
            host.finishing().await;
            running.stop(STOP_WITHIN).await;
        }))
    }

    fn connections_max(capacity: &Capacity) -> usize {
        capacity.kafka_connections
    }

    fn answer_bytes_max(capacity: &Capacity) -> usize {
        capacity.response_bytes
    }
}

/// How the node treats Kafka clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KafkaSettings {
    /// Whether a client creates a topic by asking for its metadata.
    pub(crate) auto_create: bool,
    /// Partitions of a topic that a client creates without a number.
    pub(crate) default_partitions: u32,
    /// A client that asks for fewer replicas gets more.
    pub(crate) replicas_min: u32,
    /// Most clients that wait for the beginning of their login. Each has an open file.
    pub(crate) queued_logins: usize,
}

impl KafkaSettings {
    /// The replicas of a new topic for which a client has `asked`. `None`: three, or fewer until the cluster has grown.
    fn replicas(&self, asked: Option<u32>) -> Option<u32> {
        let enough = asked.filter(|asked| *asked >= self.replicas_min);
        enough.or((self.replicas_min > AUTO_COPIES).then_some(self.replicas_min))
    }
}

/// A socket for Kafka clients.
#[derive(Debug)]
pub(crate) struct KafkaSocket {
    pub(crate) name: ListenerName,
    pub(crate) socket: TcpListener,
    /// How clients connect.
    pub(crate) security: Security,
    /// The certificate, if `security` demands TLS.
    pub(crate) tls: Option<HostCredentials>,
}

/// The listener that a client has connected to.
#[derive(Debug)]
struct Listener {
    name: ListenerName,
    security: Security,
    tls: Option<HostCredentials>,
    /// Whether only clients on this machine can connect.
    is_local: bool,
}

/// The state that all connections share.
#[derive(Debug)]
struct FrontEndState {
    clients: Arc<Clients>,
    /// It reads no record, and changes nothing.
    observer: Arc<Broker>,
    settings: KafkaSettings,
    /// True once the connections accept no more requests.
    finishing: watch::Sender<bool>,
    /// True once quotas hold no requests with `acks=0` any more. Each connection with such requests has a receiver.
    draining: watch::Sender<bool>,
    /// Places for clients that have to log in first. At most half of all places, so that they cannot keep clients
    /// of other listeners out.
    login_limiter: Arc<LoginLimiter>,
    /// Places for clients that wait for one of those. They have no place among the connections yet.
    queue: Arc<LoginLimiter>,
    hashing: PasswordHasher,
    sessions: Sessions,
    share_sessions: ShareSessions,
    /// Lines about broken connections.
    lines: Lines,
    /// Lines about failed logins.
    denials: Lines,
}

impl FrontEndState {
    fn new(clients: Arc<Clients>, settings: KafkaSettings) -> Self {
        let broker = Arc::clone(clients.observer());
        let logins = clients.limits().connections.div_ceil(2).min(broker.limits().memory.logins());
        Self {
            hashing: broker.access().hashing(login::HASHING_MAX),
            sessions: Sessions::new(&broker),
            share_sessions: ShareSessions::new(&broker),
            clients,
            observer: broker,
            settings,
            finishing: watch::Sender::new(false),
            draining: watch::Sender::new(false),
            login_limiter: LoginLimiter::new(logins),
            queue: LoginLimiter::queue(settings.queued_logins),
            lines: Lines::default(),
            denials: Lines::default(),
        }
    }
}

/// The running front-end for Kafka clients.
#[derive(Debug)]
pub(crate) struct KafkaFrontEnd {
    shared: Arc<FrontEndState>,
    accepting: JoinSet<()>,
}

impl KafkaSocket {
    fn open(self) -> io::Result<(Arc<Listener>, SocketAddr, tokio::net::TcpListener)> {
        let Self { name, socket, security, tls } = self;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let tls = tls.filter(|_| security.has_tls());
        if security.has_tls() && tls.is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "a listener with TLS has no certificate",
            ));
        }

        let listener = Listener { name, security, tls, is_local: address.ip().is_loopback() };
        Ok((Arc::new(listener), address, tokio::net::TcpListener::from_std(socket)?))
    }
}

impl KafkaFrontEnd {
    /// Starts to serve `clients` on `sockets`.
    fn start(clients: Arc<Clients>, sockets: Vec<KafkaSocket>, settings: KafkaSettings) -> io::Result<Self> {
        let opened: Vec<_> = sockets.into_iter().map(KafkaSocket::open).collect::<io::Result<_>>()?;
        let shared = Arc::new(FrontEndState::new(clients, settings));
        let mut accepting = JoinSet::new();
        for (listener, address, socket) in opened {
            accepting.spawn(accept(socket, address, listener, Arc::clone(&shared)));
        }
        Ok(Self { shared, accepting })
    }

    /// Appends the requests with `acks=0` that quotas hold, and refuses new connections if there are any. Call it before a
    /// stop, while the node still leads.
    pub(crate) async fn drain(&self) {
        let draining = &self.shared.draining;
        if draining.send(true).is_ok()
            && tokio::time::timeout(HELD_DRAIN_MAX, draining.closed()).await.is_err()
        {
            tracing::warn!(
                "the stop may drop records with acks=0 that a quota has held, because their append took too long"
            );
        }
    }

    /// Refuses new requests, answers those under way, and completes within `within`.
    pub(crate) async fn stop(self, within: Duration) {
        let Self { shared, mut accepting } = self;
        shared.finishing.send_replace(true);
        let ended = async { while accepting.join_next().await.is_some() {} };
        if tokio::time::timeout(within, ended).await.is_err() {
            tracing::warn!("the stop interrupts Kafka requests, because it took too long");
            // Ends all connections, too.
            accepting.abort_all();
        }
    }
}

/// Accepts connections until the front-end stops, except while the node is cut off. Then waits for their last answers.
async fn accept(
    mut socket: tokio::net::TcpListener,
    address: SocketAddr,
    listener: Arc<Listener>,
    shared: Arc<FrontEndState>,
) {
    let mut finishing = shared.finishing.subscribe();
    // Clients double their pause after each failed connection. So they would return late to a restarted node.
    let deadline = Instant::now() + FIRST_CONFIRMATION_MAX;
    while shared.observer.is_cut_off() && Instant::now() < deadline && !*finishing.borrow() {
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }

    let mut connections = JoinSet::new();
    let accepting = async {
        while accept_until_pause(&socket, &listener, &shared, &mut connections).await == Pause::CutOff {
            socket = refusing::while_cut_off(socket, address, &shared).await;
        }
        drop(socket);
    };

    tokio::select! {
        biased;
        _ = finishing.wait_for(|finishing| *finishing) => {}
        () = accepting => {}
    }
    while connections.join_next().await.is_some() {}
}

/// Why a listener accepts no further connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    CutOff,
    /// The node is about to stop. Clients keep their records for the next leader.
    Draining,
}

async fn accept_until_pause(
    socket: &tokio::net::TcpListener,
    listener: &Arc<Listener>,
    shared: &Arc<FrontEndState>,
    connections: &mut JoinSet<()>,
) -> Pause {
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.observer.cut_off() => return Pause::CutOff,
            Some(_ended) = connections.join_next() => continue,
            accepted = socket.accept() => accepted,
        };
        let is_draining = *shared.draining.borrow();
        match accepted {
            Ok(_) if is_draining => return Pause::Draining,
            Ok((stream, from)) => {
                drop(connections.spawn(admit(stream, from, Arc::clone(listener), Arc::clone(shared))));
            }
            Err(error) => {
                if let Some(hidden) = shared.lines.next() {
                    tracing::warn!(%error, hidden, "the Kafka front-end cannot accept a connection; retrying");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves a connection if it gets its places.
async fn admit(
    stream: tokio::net::TcpStream,
    from: SocketAddr,
    listener: Arc<Listener>,
    shared: Arc<FrontEndState>,
) {
    let broker = Arc::clone(&shared.observer);
    let Some((_place, entering)) = take_places(&listener, from, &shared).await else {
        broker.counts().kafka_connections_refused.inc();
        if let Some(hidden) = shared.lines.next() {
            tracing::warn!(%from, hidden, "a Kafka client is refused: the limit of connections or of waiting logins is reached");
        }
        return;
    };

    broker.counts().kafka_connections_opened.inc();
    let login_until = Instant::now() + shared.clients.limits().hello;
    Box::pin(connection::serve(stream, Arrival { from, listener, shared, entering, login_until })).await;
    broker.counts().kafka_connections_closed.inc();
}

/// Takes a place for a connection. If the listener demands a login, first waits for a place among the clients that have not
/// logged in. `None` if there is no more.
async fn take_places(
    listener: &Listener,
    from: SocketAddr,
    shared: &FrontEndState,
) -> Option<(OwnedSemaphorePermit, Option<LoginPermit>)> {
    if listener.security == Security::Plaintext {
        return Some((shared.clients.accept()?, None));
    }

    let entering = match shared.login_limiter.enter(from.ip()) {
        Some(place) => place,
        None => {
            let _waiting = shared.queue.enter(from.ip())?;
            let mut finishing = shared.finishing.subscribe();
            tokio::select! {
                place = tokio::time::timeout(QUEUE_MAX, shared.login_limiter.wait(from.ip())) => place.ok()?,
                _ = finishing.wait_for(|finishing| *finishing) => return None,
            }
        }
    };
    Some((shared.clients.accept()?, Some(entering)))
}
