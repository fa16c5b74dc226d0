//! One connection: TLS handshake, hello, then its streams.
//!
//! | the client sends | the node |
//! |---|---|
//! | a certificate of another authority, or another ALPN | fails the TLS handshake, and counts the connection as refused |
//! | no certificate, and a wrong password or token | closes with [`CLOSE_LOGIN`] and the error as text |
//! | a password or a token that ends, at any time | closes with [`CLOSE_LOGIN`] and the reason as text |
//! | a request after a login, while the node is cut off | closes with [`CLOSE_NOT_GREETED`] and the reason as text |
//! | a certificate that is revoked, or whose authority is dropped, at any time | closes with [`CLOSE_CERTIFICATE`] and the error as text |
//! | no hello within [`ConnectionLimits::hello`](tidelog_server::session::ConnectionLimits::hello) | closes the connection with [`CLOSE_NOT_GREETED`] |
//! | a certificate whose holder has its share of the connections | closes with [`CLOSE_NOT_GREETED`] and the reason as text |
//! | a request from another IP address than its handshake, unless it is an administrator | closes with [`CLOSE_MOVED`] |
//! | other bytes than a hello | closes with [`CLOSE_PROTOCOL`] and the error as text |
//! | a hello without a common version | answers with its own versions, then closes with [`CLOSE_PROTOCOL`] |
//! | a frame with impossible lengths | closes with [`CLOSE_PROTOCOL`] and the error as text |
//! | a request that holds memory without progress | closes with [`CLOSE_STALLED`] |
//! | too few acknowledgements for a response that holds memory | closes with [`CLOSE_STALLED`] |

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quinn::{Connection, Incoming, RecvStream, SendStream, VarInt};
use tidelog_messages::protocol::{
    ClientProtocol, FrameLimits, Hello, HelloAnswer, HelloRefusal, ProtocolError, ServerLimits, Welcome,
};
use tidelog_tls::{Holder, Refusal};
use tidelog_wire::ids::Incarnation;
use tidelog_wire::limits::TEXT_BYTES_MAX;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::login::{self, Refusal as LoginRefusal};
use super::stream::{self, FrameReader, StreamEnd};
use super::{
    CLOSE_CERTIFICATE, CLOSE_LOGIN, CLOSE_MOVED, CLOSE_NOT_GREETED, CLOSE_PROTOCOL, CLOSE_STALLED,
    FrontEndState, WRITER_WINDOW_STREAMS, window,
};
use tidelog_broker::{ListedConnection, Principal};
use tidelog_server::session::{Authority, Login, Revocation, Session, SessionEnd};

/// Longest TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Longest time for a refused client to read the reason.
const REFUSAL_MAX: Duration = Duration::from_secs(1);
/// Limits of the hello.
const HELLO_LIMITS: FrameLimits = FrameLimits { header_bytes_max: TEXT_BYTES_MAX + 64, payload_bytes_max: 0 };

/// The state that the streams of a connection share.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) connection: Connection,
    /// The address that the handshake has proven.
    from: SocketAddr,
    pub(super) shared: Arc<FrontEndState>,
    /// That of the holder of the client's certificate, or of its user.
    pub(super) session: Session,
    /// Unanswered requests.
    pub(super) requests: Arc<Semaphore>,
    /// Whether the connection has the receive window of a writer.
    is_writer: AtomicBool,
    /// The origin of the cluster, as the welcome tells it.
    pub(super) origin: Option<Incarnation>,
}

impl Peer {
    fn new(connection: Connection, from: SocketAddr, session: Session, shared: Arc<FrontEndState>) -> Self {
        Self {
            connection,
            from,
            requests: Arc::new(Semaphore::new(shared.clients.limits().requests)),
            is_writer: AtomicBool::new(false),
            origin: session.broker().origin(),
            shared,
            session,
        }
    }

    /// Closes the connection if its client has moved. QUIC delivers requests from a new address before it has proven that, so
    /// rules must not follow it.
    pub(super) fn check_address(&self) -> Result<(), StreamEnd> {
        if self.session.broker().limited_client().is_none()
            || self.connection.remote_address().ip() == self.from.ip()
        {
            return Ok(());
        }
        close(&self.connection, CLOSE_MOVED, "the client has another IP address now: connect again");
        Err(StreamEnd::Gone)
    }

    /// Closes the connection of a user if this node is cut off, because the password may have changed meanwhile.
    pub(super) fn check_confirmed(&self) -> Result<(), StreamEnd> {
        self.session.check_confirmed().map_err(|error| {
            close(&self.connection, CLOSE_NOT_GREETED, &error.to_string());
            StreamEnd::Gone
        })
    }

    /// Widens the receive window once the client may write.
    pub(super) fn widen_window(&self) {
        if !self.is_writer.load(Ordering::Relaxed) && self.session.broker().may_write() {
            self.is_writer.store(true, Ordering::Relaxed);
            self.connection.set_receive_window(window(self.session.broker(), WRITER_WINDOW_STREAMS));
        }
    }
}

/// Serves a connection until it closes.
pub(super) async fn serve(incoming: Incoming, shared: Arc<FrontEndState>) {
    let from = incoming.remote_address();
    let connection = match timeout(HANDSHAKE_MAX, incoming).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            tracing::debug!(%from, %error, "a native connection was refused");
            if let Some(Refusal::OfPeer(reason)) = tidelog_tls::refusal(&error) {
                // The line names the address of the client.
                if let Ok(session) = shared.clients.open(Login::Anonymous, from) {
                    session.broker().access().log_certificate_refused(&reason);
                }
            }
            shared.clients.observer().counts().connections_refused.inc();
            return;
        }
        Err(_) => {
            shared.clients.observer().counts().connections_refused.inc();
            return;
        }
    };

    let counts = shared.clients.observer().counts();
    let identified = if connection.peer_identity().is_some() {
        certified(&connection, &shared).map(|login| (login, None))
    } else {
        let logged_in = Box::pin(login::log_in(&connection, from.ip(), &shared)).await;
        logged_in.map(|(login, greeting)| (login, Some(greeting)))
    };

    let (login, greeting) = match identified {
        Ok(identified) => identified,
        // A client that looks for one node leaves the others after their handshake.
        Err(_) if connection.close_reason().is_some() => return,
        Err(LoginRefusal(code, reason)) => {
            counts.connections_refused.inc();
            return close(&connection, code, &reason);
        }
    };

    let holder = login.principal().map_or_else(|| "a node".to_owned(), |principal| principal.to_string());
    let peer = match shared.clients.open(login, from) {
        Ok(session) => Arc::new(Peer::new(connection.clone(), from, session, Arc::clone(&shared))),
        Err(error) => {
            counts.connections_refused.inc();
            return close(&connection, CLOSE_NOT_GREETED, &error.to_string());
        }
    };

    counts.connections_opened.inc();
    let listed = peer.session.broker().list_connection(ClientProtocol::Native, from);
    tracing::debug!(%from, %holder, "a native connection is open");
    tokio::select! {
        // First, so that a revoked client gets no welcome.
        biased;
        ended = peer.session.ended() => match ended {
            SessionEnd::Revoked(error @ (Revocation::UserChanged | Revocation::TokenExpired)) => {
                close(&connection, CLOSE_LOGIN, &error.to_string());
            }
            SessionEnd::Revoked(error @ Revocation::Certificate(_)) => {
                counts.connections_refused.inc();
                peer.session.broker().access().log_certificate_refused(&error.to_string());
                close(&connection, CLOSE_CERTIFICATE, &error.to_string());
            }
            SessionEnd::Stalled(error) => {
                counts.connections_broken.inc();
                tracing::info!(%from, %holder, %error, "a native connection is stalled and is closed");
                close(&connection, CLOSE_STALLED, &error.to_string());
            }
        },
        ended = converse(&peer, &listed, greeting) => if let Err(error) = ended {
            counts.connections_broken.inc();
            tracing::info!(%from, %holder, %error, "a native connection violated the protocol and is closed");
            close(&connection, CLOSE_PROTOCOL, &error.to_string());
        },
    }
    counts.connections_closed.inc();
}

/// The login of a client that has presented a certificate.
fn certified(connection: &Connection, shared: &FrontEndState) -> Result<Login, LoginRefusal> {
    let refused = |error: tidelog_tls::TlsError| LoginRefusal(CLOSE_PROTOCOL, error.to_string());
    let holder = match tidelog_tls::peer_holder(connection, shared.credentials.cluster()).map_err(refused)? {
        Holder::Client(name) => Some(Principal::Client(name)),
        // Nodes are part of the cluster.
        Holder::Node(_) | Holder::Authority => None,
    };
    let certificate = shared.credentials.peer(connection).map_err(refused)?;
    Ok(Login::Certificate { holder, certificate, authority: Authority::Cluster(shared.credentials.clone()) })
}

pub(super) fn close(connection: &Connection, code: VarInt, reason: &str) {
    connection.close(code, reason.as_bytes());
}

/// The hello of a client, and the stream on which it has come.
pub(super) struct Greeting {
    hello: Hello,
    send: SendStream,
    pub(super) reader: FrameReader<RecvStream>,
}

impl Greeting {
    /// `None` if the client has gone.
    pub(super) async fn receive(connection: &Connection) -> Result<Option<Self>, ProtocolError> {
        let Ok((send, receive)) = connection.accept_bi().await else { return Ok(None) };
        let mut reader = FrameReader::new(receive, HELLO_LIMITS);
        match reader.next(async |_| Ok(None)).await {
            Ok(Some((frame, _))) => Ok(Some(Self { hello: Hello::decode(&frame)?, send, reader })),
            Ok(None) | Err(StreamEnd::Gone) => Ok(None),
            Err(StreamEnd::Broken(error)) => Err(error),
        }
    }
}

/// Exchanges the hellos, then accepts streams until the connection closes. A login has `received` the hello already.
async fn converse(
    peer: &Arc<Peer>,
    listed: &ListedConnection,
    received: Option<Greeting>,
) -> Result<(), ProtocolError> {
    let hello = peer.shared.clients.limits().hello;
    let Ok(greeted) = timeout(hello, greet(peer, listed, received)).await else {
        close(&peer.connection, CLOSE_NOT_GREETED, &format!("no hello arrived within {hello:?}"));
        return Ok(());
    };
    let Some((send, reader)) = greeted? else { return Ok(()) };
    tokio::spawn(stream::serve(Arc::clone(peer), send, reader));
    while let Ok((send, receive)) = peer.connection.accept_bi().await {
        let reader = FrameReader::new(receive, FrameLimits::REQUESTS);
        tokio::spawn(stream::serve(Arc::clone(peer), send, reader));
    }
    Ok(())
}

/// Reads the hello and answers it. Returns `None` if the connection is closed and the client knows
/// the reason.
async fn greet(
    peer: &Peer,
    listed: &ListedConnection,
    received: Option<Greeting>,
) -> Result<Option<(SendStream, FrameReader<RecvStream>)>, ProtocolError> {
    let greeting = match received {
        Some(greeting) => Some(greeting),
        None => Greeting::receive(&peer.connection).await?,
    };
    let Some(Greeting { hello, mut send, mut reader }) = greeting else { return Ok(None) };
    listed.set_software(&hello.client);

    let Some(identity) = peer.shared.clients.observer().identity() else {
        close(&peer.connection, CLOSE_NOT_GREETED, "this node is not ready yet: retry shortly");
        return Ok(None);
    };
    let version = match hello.choose_version() {
        Ok(version) => version,
        Err(refusal) => {
            refuse(send, refusal).await?;
            return Err(ProtocolError::Version {
                asked_lowest: hello.version_lowest,
                asked_highest: hello.version_highest,
                spoken_lowest: refusal.version_lowest,
                spoken_highest: refusal.version_highest,
            });
        }
    };

    let welcome = Welcome {
        version,
        cluster: identity.cluster,
        origin: peer.origin,
        node: identity.node,
        incarnation: identity.incarnation,
        boot_epoch: identity.boot_epoch,
        limits: server_limits(peer),
    };

    if !put(&mut send, &HelloAnswer::Welcome(welcome)).await? {
        return Ok(None);
    }
    reader.set_limits(FrameLimits::REQUESTS);
    Ok(Some((send, reader)))
}

fn server_limits(peer: &Peer) -> ServerLimits {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let limits = peer.shared.clients.observer().limits();
    ServerLimits {
        batch_bytes_max: count(limits.batch_bytes),
        fetch_bytes_max: count(limits.fetch_bytes),
        requests_max: count(peer.shared.clients.limits().requests),
    }
}

/// Tells a client the supported versions, and gives it a moment to read them.
async fn refuse(mut send: SendStream, refusal: HelloRefusal) -> Result<(), ProtocolError> {
    if put(&mut send, &HelloAnswer::Refused(refusal)).await? && send.finish().is_ok() {
        drop(timeout(REFUSAL_MAX, send.stopped()).await);
    }
    Ok(())
}

/// Sends the answer to a hello. Returns `false` if the client has disconnected.
async fn put(send: &mut SendStream, answer: &HelloAnswer) -> Result<bool, ProtocolError> {
    let mut bytes = BytesMut::new();
    answer.encode(&mut bytes)?;
    Ok(send.write_all(&bytes).await.is_ok())
}
