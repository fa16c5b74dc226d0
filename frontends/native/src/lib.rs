//! The front-end for tidelog's native protocol: QUIC with TLS. Add [`Native`] to a server.
//!
//! 1. Client and node show certificates of the cluster's authority. A client without any certificate
//!    must log in instead (`login`). With another certificate, the TLS handshake fails.
//! 2. The first stream of a connection begins with a hello (`connection`). Anything else closes the
//!    connection.
//! 3. Each stream is a pipeline (`stream`). The node reads its requests in order and may answer
//!    them in any order. It proposes the batches of one stream in the order in which they arrive.
//! 4. The unanswered requests of a connection are bounded in number and bytes. At the limit the
//!    node stops reading, and the flow control of QUIC slows the client down. Other clients do not
//!    notice. It also stops while a large request waits for the node's memory for requests.
//!
//! A connection without traffic is closed after 2 s. Keep-alives every 500 ms prevent that while
//! both ends run.
//!
//! A stop loses no response, if its client reads it in time:
//! 1. The node refuses new connections, and answers requests until none is under way.
//! 2. It finishes every stream, and waits until the clients have acknowledged all bytes. An earlier
//!    close would discard the send buffers.
//! 3. It closes the endpoint.
//!
//! Not here: the meaning of requests (`requests` and [`tidelog_broker`]), and the format of frames
//! ([`tidelog_messages::protocol`]).

mod connection;
mod login;
mod requests;
mod stream;
#[cfg(test)]
mod tests;
mod throttling;

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quinn::{Endpoint, IdleTimeout, TransportConfig, VarInt};
use tidelog_messages::protocol::{CLOSE_CODE_CERTIFICATE, CLOSE_CODE_LOGIN};
use tidelog_tls::{Credentials, Protocol};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use tidelog_broker::Broker;
use tidelog_server::session::{Clients, LoginLimiter};
use tidelog_server::{BoxedFuture, Capacity, FrontEnd, Host, Ports, STOP_WITHIN, ServerError};

/// Longest time without traffic before a connection is closed.
const IDLE_MS: u32 = 2_000;
/// Interval of keep-alives on a connection without other traffic.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// Longest wait until the clients have confirmed the end of their connections.
const FAREWELL: Duration = Duration::from_millis(200);
/// Clients that have not logged in get this part of the connections.
const LOGINS_SHARE: usize = 4;
/// Most open streams of a connection.
const STREAMS_MAX: u32 = 16;
/// QUIC buffers the windows of so many streams for a connection whose client may write. So a stream of batches that waits
/// leaves space for the other streams.
const WRITER_WINDOW_STREAMS: usize = 2;
/// Most bytes that QUIC buffers for a connection whose client may not write.
const READER_WINDOW_BYTES: u32 = 256 << 10;

// The codes with which this node closes a connection. The text beside a code is for people.
/// The client violated the protocol.
const CLOSE_PROTOCOL: VarInt = VarInt::from_u32(1);
/// The node is stopping. The client should use another node.
const CLOSE_STOPPING: VarInt = VarInt::from_u32(2);
/// No hello arrived in time, the node is not ready yet, or the principal has its share of the connections.
const CLOSE_NOT_GREETED: VarInt = VarInt::from_u32(3);
/// The client did not read its responses, or held memory for a request without progress.
const CLOSE_STALLED: VarInt = VarInt::from_u32(4);
/// The client's certificate is revoked, or its authority is no longer trusted.
const CLOSE_CERTIFICATE: VarInt = VarInt::from_u32(CLOSE_CODE_CERTIFICATE);
/// The client has another IP address now, for which other rules may hold. It should connect again.
const CLOSE_MOVED: VarInt = VarInt::from_u32(6);
/// The password or the token is wrong, or no longer holds.
const CLOSE_LOGIN: VarInt = VarInt::from_u32(CLOSE_CODE_LOGIN);

/// Serves the Rust client and the command line at `listen.native`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Native;

impl FrontEnd for Native {
    const NAME: &'static str = "native";
    type Sockets = UdpSocket;

    fn bind(&self, ports: &mut Ports) -> Result<UdpSocket, ServerError> {
        ports.native()
    }

    fn serve(&self, socket: UdpSocket, host: Host) -> io::Result<BoxedFuture<()>> {
        let mut running = NativeFrontEnd::start(Arc::clone(&host.clients), socket, &host.credentials)?;
        Ok(Box::pin(async move {
            tokio::select! {
                () = host.finishing() => {}
                // The server takes an early end for a failure.
                _ = &mut running.accepting => {}
            }
            running.stop(STOP_WITHIN).await;
        }))
    }

    fn connections_max(capacity: &Capacity) -> usize {
        capacity.native_connections
    }

    fn answer_bytes_max(capacity: &Capacity) -> usize {
        capacity.response_bytes
    }
}

/// The state that all connections share.
#[derive(Debug)]
struct FrontEndState {
    clients: Arc<Clients>,
    credentials: Credentials,
    /// Places for clients without a certificate that have not logged in yet.
    logins: Arc<LoginLimiter>,
    /// Unanswered requests.
    under_way: watch::Sender<usize>,
    /// Streams with responses that their client may not have acknowledged.
    streams: watch::Sender<usize>,
    /// True once the streams accept no more requests.
    finishing: watch::Sender<bool>,
}

/// The running native front-end.
struct NativeFrontEnd {
    endpoint: Endpoint,
    shared: Arc<FrontEndState>,
    accepting: JoinHandle<()>,
}

impl NativeFrontEnd {
    /// Starts to serve `clients` on `socket`, with the certificate in `credentials`.
    fn start(clients: Arc<Clients>, socket: UdpSocket, credentials: &Credentials) -> io::Result<Self> {
        let endpoint = open(socket, credentials, window(clients.observer(), 1))?;
        let shared = Arc::new(FrontEndState {
            logins: LoginLimiter::new(clients.limits().connections.div_ceil(LOGINS_SHARE)),
            clients,
            credentials: credentials.clone(),
            under_way: watch::Sender::new(0),
            streams: watch::Sender::new(0),
            finishing: watch::Sender::new(false),
        });
        let accepting = tokio::spawn(accept(endpoint.clone(), Arc::clone(&shared)).boxed());
        Ok(Self { endpoint, shared, accepting })
    }

    /// Refuses new requests, answers those under way, and completes within `within`.
    async fn stop(self, within: Duration) {
        let Self { endpoint, shared, accepting } = self;
        let deadline = tokio::time::Instant::now() + within;
        // New connections are refused. Existing ones get all their responses.
        endpoint.set_server_config(None);

        let mut under_way = shared.under_way.subscribe();
        let answered = under_way.wait_for(|requests| *requests == 0);
        if tokio::time::timeout_at(deadline, answered).await.is_err() {
            tracing::warn!("the stop interrupts native requests, because it took too long");
        }

        shared.finishing.send_replace(true);
        let mut streams = shared.streams.subscribe();
        let acknowledged = streams.wait_for(|streams| *streams == 0);
        if tokio::time::timeout_at(deadline, acknowledged).await.is_err() {
            tracing::warn!("some clients did not read their last responses in time and are disconnected");
        }

        endpoint.close(CLOSE_STOPPING, b"this node is stopping: use another one");
        accepting.abort();
        // Gives the clients a moment to receive the close. Otherwise they notice it by a
        // timeout. A client that has ended without a close would delay the stop by seconds.
        let farewell = deadline.min(tokio::time::Instant::now() + FAREWELL);
        drop(tokio::time::timeout_at(farewell, endpoint.wait_idle()).await);
    }
}

/// Most bytes that QUIC buffers for so many `streams` that the node does not read. They are outside of the memory for
/// requests, like the buffers of TCP.
fn window(broker: &Broker, streams: usize) -> VarInt {
    VarInt::try_from(streams * broker.limits().memory.client_window_bytes()).unwrap_or(VarInt::MAX)
}

fn open(socket: UdpSocket, credentials: &Credentials, stream_window: VarInt) -> io::Result<Endpoint> {
    let mut config = tidelog_tls::server_config(credentials, Protocol::Native).map_err(io::Error::other)?;
    config.transport_config(Arc::new(transport(stream_window)));
    let endpoint = tidelog_tls::endpoint_config(credentials);
    Endpoint::new(endpoint, Some(config), socket, Arc::new(quinn::TokioRuntime))
}

fn transport(stream_window: VarInt) -> TransportConfig {
    let mut transport = tidelog_tls::transport_config();
    transport
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_MS))))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(stream_window)
        .receive_window(VarInt::from_u32(READER_WINDOW_BYTES));
    transport
}

/// Accepts connections until the endpoint is closed.
async fn accept(endpoint: Endpoint, shared: Arc<FrontEndState>) {
    while let Some(incoming) = endpoint.accept().await {
        let scarce = shared.clients.free_places() < shared.clients.limits().connections / 2;
        if scarce && incoming.may_retry() {
            // A client with a forged address never receives the retry packet, and takes no slot.
            incoming.retry().unwrap_or_else(|error| error.into_incoming().refuse());
            continue;
        }

        let Some(slot) = shared.clients.accept() else {
            shared.clients.observer().counts().connections_refused.inc();
            incoming.refuse();
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            connection::serve(incoming, shared).await;
            drop(slot);
        });
    }
}
