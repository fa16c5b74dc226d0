//! Accepts HTTP connections. Slow or idle connections never block a health check.
//!
//! 1. The TLS handshake, and then all headers of a request, must each arrive within [`HEADERS_MAX`]. Otherwise the
//!    connection is closed, even if it sends a byte now and then.
//! 2. The number of connections follows `limits.memory`. For a new connection beyond it, the oldest one of the address with
//!    most connections is closed, unless its request has a place (`places`). Those have smaller limits, and a request
//!    beyond them gets a status.
//! 3. A connection whose answer holds memory without progress is closed.
//! 4. A stop completes the requests under way, and closes event streams at once.
//!
//! So a client may find its idle connection closed. HTTP clients then connect again.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tidelog_broker::ListedConnection;
use tidelog_server::session::{StallReason, seldom};
use tidelog_tls::HostCredentials;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::caller::OpenSession;
use super::places::Place;
use super::stall::{Socket, TimeoutSocket};

/// Time limit for all headers of a request. Also limits the idle time between two requests.
pub(super) const HEADERS_MAX: Duration = Duration::from_secs(5);
/// Most bytes of the address and the headers of a request.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Pause after an error of `accept`, for example when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// A connection. Each of its requests has it as an extension.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) from: IpAddr,
    pub(super) port: u16,
    /// Its entry in the node's list of connections, from its first request on.
    pub(super) listed: OnceLock<ListedConnection>,
    pub(super) place: Place,
    /// The session of its last request. The next request of the same caller uses it too.
    pub(super) session: watch::Sender<Option<OpenSession>>,
}

impl Connection {
    fn new(from: SocketAddr) -> Self {
        Self {
            from: from.ip().to_canonical(),
            port: from.port(),
            listed: OnceLock::new(),
            place: Place::default(),
            session: watch::Sender::new(None),
        }
    }

    /// Completes when an answer holds memory of the node without progress.
    async fn stalled(&self) -> StallReason {
        let mut sessions = self.session.subscribe();
        loop {
            let open = sessions.borrow_and_update().clone();
            let stalled = async {
                match &open {
                    Some(open) => open.session.stalled().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                stalled = stalled => return stalled,
                // `self` has the sender, so this cannot fail.
                _ = sessions.changed() => {}
            }
        }
    }
}

/// An extension of requests that are not encrypted, although the listener has a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlaintextMarker;

/// Serves `router` until `stopped` completes, and then completes the requests that it has read.
///
/// Dropping the future closes all connections.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<HostCredentials>,
    router: Router,
    connections_max: usize,
    stopped: impl Future<Output = ()>,
) {
    let mut stopped = pin!(stopped);
    let (stopping, _) = watch::channel(());
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<(AbortHandle, Weak<Connection>)> = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            () = stopped.as_mut() => break,
            Some(_ended) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                // Not for each connection, because there may be thousands.
                if oldest_first.len() >= connections_max.min(2 * connections.len()) {
                    oldest_first.retain(|(task, _)| !task.is_finished());
                }
                if oldest_first.len() >= connections_max
                    && let Some(oldest) = first_to_close(&oldest_first)
                    && let Some((task, _)) = oldest_first.remove(oldest)
                {
                    task.abort();
                }

                let connection = Arc::new(Connection::new(from));
                let known = Arc::downgrade(&connection);
                let answered = answer(stream, connection, tls.clone(), router.clone(), stopping.subscribe());
                oldest_first.push_back((connections.spawn(answered), known));
                // In a flood, a connection must get its turn before newer ones push it out.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "admin HTTP cannot accept a connection; retrying");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    drop((listener, stopping));
    while connections.join_next().await.is_some() {}
}

/// The place of the oldest connection without a place, of the address that has most of them. So a flood closes
/// its own connections.
fn first_to_close(oldest_first: &VecDeque<(AbortHandle, Weak<Connection>)>) -> Option<usize> {
    let mut by_address: BTreeMap<Option<IpAddr>, (usize, usize)> = BTreeMap::new();
    for (place, (_, connection)) in oldest_first.iter().enumerate() {
        let open = connection.upgrade();
        if open.as_ref().is_none_or(|open| !open.place.is_taken()) {
            by_address.entry(open.map(|open| open.from)).or_insert((0, place)).0 += 1;
        }
    }
    by_address.into_values().max_by_key(|(count, _)| *count).map(|(_, oldest)| oldest)
}

/// Completes the TLS handshake, if there is one. A client without TLS is served, so that it learns the reason.
async fn open(
    stream: TcpStream,
    tls: Option<HostCredentials>,
) -> Option<(Box<dyn Socket>, Option<PlaintextMarker>)> {
    stream.set_nodelay(true).ok()?;
    let Some(tls) = tls else { return Some((Box::new(stream), None)) };
    let mut first = [0];
    stream.peek(&mut first).await.ok()?;
    if first != [TLS_HANDSHAKE] {
        return Some((Box::new(stream), Some(PlaintextMarker)));
    }

    let accepted = Box::pin(tls.accept(stream)).await;
    let stream = accepted.inspect_err(|error| tracing::debug!(%error, "TLS of admin HTTP failed")).ok()?;
    Some((Box::new(stream), None))
}

/// Answers the requests of one connection until it ends, or until the sender of `stopping` is
/// dropped.
async fn answer(
    stream: TcpStream,
    connection: Arc<Connection>,
    tls: Option<HostCredentials>,
    router: Router,
    mut stopping: watch::Receiver<()>,
) {
    let opened = tokio::select! {
        opened = tokio::time::timeout(HEADERS_MAX, open(stream, tls)) => opened,
        _no_sender = stopping.changed() => return,
    };
    let Ok(Some((socket, lacks_tls))) = opened else { return };
    let router = TowerToHyperService::new(router);
    let own = Arc::clone(&connection);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&own));
        if let Some(lacks_tls) = lacks_tls {
            request.extensions_mut().insert(lacks_tls);
        }
        router.call(request)
    });

    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(TimeoutSocket::new(socket)), service);
    let mut serving = pin!(serving);
    let ended = tokio::select! {
        ended = serving.as_mut() => ended,
        error = seldom(connection.stalled()) => return tracing::debug!(%error, "a connection to admin HTTP is closed"),
        _no_sender = stopping.changed() => {
            if connection.place.is_stream() {
                return;
            }
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };

    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to admin HTTP failed");
    }
}

#[cfg(test)]
mod tests {
    use tidelog_broker::test_node::LIMITS;
    use tidelog_broker::{Broker, Effects};
    use tidelog_wire::ids::NodeId;

    use super::super::places::Places;
    use super::*;

    /// Regression: the oldest connection of all was closed for a new one. So one address that opened many connections
    /// ended the requests of everybody else.
    #[tokio::test]
    async fn a_flood_closes_its_own_connections_but_no_event_stream() {
        let from = |last| Arc::new(Connection::new(([10, 0, 0, last], 0).into()));
        let operator = 1;
        let flood = 2;
        let open = [operator, flood, flood, flood].map(from);
        let broker = Broker::new(NodeId(0), LIMITS, [].into(), Arc::default(), Effects::system());
        open[1].place.begin_stream(Places::new(&broker, 192).take_for_stream(None).unwrap());

        let known = |connection| (tokio::spawn(async {}).abort_handle(), Arc::downgrade(connection));
        let mut oldest_first: VecDeque<_> = open.iter().map(known).collect();

        assert_eq!(first_to_close(&oldest_first), Some(2));
        oldest_first.truncate(2);
        assert_eq!(first_to_close(&oldest_first), Some(0));
        oldest_first.pop_front();
        assert_eq!(first_to_close(&oldest_first), None, "only a stream is left");
    }
}
