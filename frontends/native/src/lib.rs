//! The front-end for the native protocol: QUIC with mutual TLS.
//!
//! 1. Client and node show certificates of the cluster's authority. Otherwise the TLS handshake
//!    fails.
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
use tidelog_messages::protocol::{CLOSE_CODE_CERTIFICATE, FrameLimits};
use tidelog_tls::{Credentials, Protocol};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::StartError;
use crate::budget::{RequestBudget, TotalBudget};
use crate::connections::Connections;
use crate::thread_shares::ThreadShares;
use tidelog_broker::Broker;

/// Longest time without traffic before a connection is closed.
const IDLE_MS: u32 = 2_000;
/// Interval of keep-alives on a connection without other traffic.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// Longest wait until the clients have confirmed the end of their connections.
const FAREWELL: Duration = Duration::from_millis(200);
/// Most open streams of a connection.
const STREAMS_MAX: u32 = 16;
/// QUIC buffers the windows of so many streams for a connection whose client may write. So a stream of batches that waits
/// leaves space for the other streams.
const WRITER_WINDOW_STREAMS: usize = 2;
/// Most bytes that QUIC buffers for a connection whose client may not write.
const READER_WINDOW_BYTES: u32 = 256 << 10;
/// Largest frame from a client.
const FRAME_BYTES_MAX: usize =
    8 + FrameLimits::REQUESTS.header_bytes_max + FrameLimits::REQUESTS.payload_bytes_max;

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

/// Limits for connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NativeLimits {
    /// Most connections at a time.
    pub(crate) connections: usize,
    /// Most unanswered requests of one connection.
    pub(crate) requests: usize,
    /// Most bytes of unanswered requests of one connection. The same limit applies to its
    /// responses.
    pub(crate) bytes: usize,
    /// Most bytes of responses of all connections together.
    pub(crate) all_answer_bytes: usize,
    /// Longest time in which a client reads no byte of a response. The response stays in memory
    /// meanwhile.
    pub(crate) stall: Duration,
    /// Longest wait for the hello of a new connection.
    pub(crate) hello: Duration,
    /// The least read rate of a client that has as many responses under way as allowed.
    pub(crate) answer_bytes_per_second_min: usize,
}

impl NativeLimits {
    /// Longest time from a finished response to its last byte. Other responses of the connection
    /// may go first, or at the same time.
    pub(crate) fn answer_longest(&self) -> Duration {
        let seconds = self.bytes.div_ceil(self.answer_bytes_per_second_min.max(1));
        self.stall.saturating_add(Duration::from_secs(u64::try_from(seconds).unwrap_or(u64::MAX)))
    }
}

/// The state that all connections share.
#[derive(Debug)]
struct Shared {
    broker: Arc<Broker>,
    credentials: Credentials,
    limits: NativeLimits,
    /// Unanswered requests.
    under_way: watch::Sender<usize>,
    /// Streams with responses that their client may not have acknowledged.
    streams: watch::Sender<usize>,
    /// True once the streams accept no more requests.
    finishing: watch::Sender<bool>,
    connections: Connections,
    threads: ThreadShares,
    /// Memory for responses.
    budget: Arc<TotalBudget>,
    /// Memory for requests.
    request_budget: Arc<RequestBudget>,
}

/// The running native front-end.
pub(crate) struct NativeFrontEnd {
    endpoint: Endpoint,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

impl NativeFrontEnd {
    /// Starts to serve `broker` on `socket`, with the certificate in `credentials`.
    pub(crate) fn start(
        broker: Arc<Broker>,
        socket: UdpSocket,
        credentials: &Credentials,
        limits: NativeLimits,
        request_budget: Arc<RequestBudget>,
    ) -> Result<Self, StartError> {
        let endpoint = open(socket, credentials, window(&broker, 1))
            .map_err(|source| StartError { front_end: "native", source })?;
        let shared = Arc::new(Shared {
            connections: Connections::new(&broker, "native connections", limits.connections),
            threads: ThreadShares::new(&broker, "native requests in line for a processor"),
            budget: TotalBudget::new(&broker, "bytes of native responses", limits.all_answer_bytes),
            broker,
            credentials: credentials.clone(),
            limits,
            under_way: watch::Sender::new(0),
            streams: watch::Sender::new(0),
            finishing: watch::Sender::new(false),
            request_budget,
        });
        let accepting = tokio::spawn(accept(endpoint.clone(), Arc::clone(&shared)).boxed());
        Ok(Self { endpoint, shared, accepting })
    }

    /// Refuses new requests, answers those under way, and completes within `within`.
    pub(crate) async fn stop(self, within: Duration) {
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
async fn accept(endpoint: Endpoint, shared: Arc<Shared>) {
    while let Some(incoming) = endpoint.accept().await {
        let scarce = shared.connections.free() < shared.limits.connections / 2;
        if scarce && incoming.may_retry() {
            // A client with a forged address never receives the retry packet, and takes no slot.
            incoming.retry().unwrap_or_else(|error| error.into_incoming().refuse());
            continue;
        }
        let Some(slot) = shared.connections.accept() else {
            shared.broker.counts().connections_refused.inc();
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
