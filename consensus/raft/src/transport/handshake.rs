//! The exchange of *hellos*, the first messages on a connection between two nodes.
//!
//! TLS proves that each node trusts the certificate authority of the other node, and that the dialled node has
//! the expected id. But TLS does not tell which protocol versions the peer speaks, or on which data directory
//! it runs. So the hellos agree on a version, and show the cluster and the peer's *incarnation*, the random id
//! of its data directory.
//!
//! The dialling node sends its hello first. The other node responds with its own hello, or closes the
//! connection with a reason. A peer whose certificate is revoked gets no hello.

use std::net::SocketAddr;
use std::sync::Arc;

use tidelog_engine::directory::identity::Identity;
use tidelog_tls::{expect_node, first_success, node_name};
use tidelog_wire::ids::{Incarnation, NodeId};
use tokio::time::timeout;

use super::error::{RemoteEnd, TransportError};
use super::frames::broken_off;
use super::hello::{HELLO_LEN, HelloFrame, VERSIONS, common_version};
use super::link::{LinkFacts, gives_up};
use super::peer::close;
use super::resolve::DialTarget;
use super::shared::TransportState;

/// Action in timeout errors. The timeout
/// [`TransportTuning::handshake`](super::TransportTuning::handshake) applies twice: to TLS and to
/// the hello.
const ACTION: &str = "complete the handshake";

/// Dials a peer at all its addresses and keeps the first connection that succeeds. Then exchanges
/// hellos, unless this node [`gives_up`]. The caller decides whether to use the connection.
pub(super) async fn dial(
    shared: &Arc<TransportState>,
    node: NodeId,
    targets: &[Arc<DialTarget>],
) -> Result<(quinn::Connection, LinkFacts), TransportError> {
    let attempt = |target: &Arc<DialTarget>| dial_target(Arc::clone(shared), node, Arc::clone(target));
    let attempts: Vec<_> = targets.iter().map(attempt).collect();
    let connection = first_success(attempts).await.map_err(|tried| all_failed(node, tried))?;
    let peer = RemoteEnd::NodeAt(node, connection.remote_address());
    let limit = shared.tuning.handshake;
    let answer = timeout(limit, exchange(shared, &connection, node)).await;
    let answer = answer.unwrap_or(Err(TransportError::Timeout { peer, action: ACTION, limit }));
    let answer = answer.inspect_err(|error| close(&connection, error))?;
    Ok((connection, LinkFacts::of(&answer, shared.hello.node)))
}

async fn dial_target(
    shared: Arc<TransportState>,
    node: NodeId,
    target: Arc<DialTarget>,
) -> Result<quinn::Connection, TransportError> {
    let found = target.find(shared.resolver.as_ref(), shared.tuning.handshake).await;
    let unknown = |source| TransportError::Lookup { node, address: target.address().clone(), source };
    let attempt = |address| connect(Arc::clone(&shared), node, address);
    let attempts: Vec<_> = found.map_err(unknown)?.into_iter().map(attempt).collect();
    first_success(attempts).await.map_err(|tried| all_failed(node, tried))
}

async fn connect(
    shared: Arc<TransportState>,
    node: NodeId,
    address: SocketAddr,
) -> Result<quinn::Connection, TransportError> {
    let peer = RemoteEnd::NodeAt(node, address);
    let connecting = shared.endpoint.connect(address, &node_name(node, shared.hello.cluster));
    let connecting = connecting.map_err(|error| {
        if matches!(error, quinn::ConnectError::InvalidRemoteAddress(_)) {
            TransportError::Family { node, address }
        } else if matches!(error, quinn::ConnectError::EndpointStopping) {
            TransportError::Stopped
        } else {
            TransportError::Refused { peer, reason: error.to_string(), is_id_taken: false }
        }
    })?;

    let limit = shared.tuning.handshake;
    match timeout(limit, connecting).await {
        Ok(connected) => connected.map_err(|source| TransportError::from_closed(peer, source)),
        Err(_) => Err(TransportError::Timeout { peer, action: ACTION, limit }),
    }
}

/// Combines the errors of all addresses.
fn all_failed(node: NodeId, mut tried: Vec<TransportError>) -> TransportError {
    // A name such as `localhost` has IPv4 and IPv6 addresses, and most nodes listen on one kind
    // only.
    if tried.iter().any(|error| !matches!(error, TransportError::Family { .. })) {
        tried.retain(|error| !matches!(error, TransportError::Family { .. }));
    }
    match tried.pop() {
        Some(only) if tried.is_empty() => only,
        last => {
            tried.extend(last);
            // The attempts end in any order. Sorting makes the text stable, so that it is logged
            // only once.
            tried.sort_by_cached_key(ToString::to_string);
            TransportError::Nowhere { node, tried }
        }
    }
}

async fn exchange(
    shared: &TransportState,
    connection: &quinn::Connection,
    node: NodeId,
) -> Result<HelloFrame, TransportError> {
    let peer = RemoteEnd::Node(node);
    let lost = |source| TransportError::from_closed(peer, source);
    shared.check_certificate(connection)?;

    let has_member = shared.peer(node).is_some_and(|known| known.is_connected_member());
    if gives_up(shared.hello.node, node, has_member) {
        return Err(TransportError::Duplicate { peer });
    }

    let (mut send, mut receive) = connection.open_bi().await.map_err(lost)?;
    let ours = shared.introduction(VERSIONS);
    let malformed = || TransportError::Malformed { node, what: "hello" };
    if send.write_all(&ours.encode()).await.is_err() {
        return Err(connection.close_reason().map_or_else(malformed, lost));
    }

    let mut bytes = [0; HELLO_LEN];
    receive.read_exact(&mut bytes).await.map_err(|error| broken_off(error, node))?;
    let theirs = HelloFrame::decode(&bytes).map_err(|_| malformed())?;
    check_cluster(shared, connection, &theirs)?;
    if theirs.hello.node != node {
        let address = connection.remote_address();
        let claimed = theirs.hello.node;
        return Err(TransportError::WrongNode { address, expected: node, claimed });
    }

    agree_on_version(shared, &theirs)?;
    Ok(theirs)
}

fn agree_on_version(shared: &TransportState, frame: &HelloFrame) -> Result<u16, TransportError> {
    let node = frame.hello.node;
    let theirs = frame.versions;
    common_version(VERSIONS, theirs).ok_or(TransportError::Version {
        node,
        own: shared.hello.node,
        ours: VERSIONS,
        theirs,
    })
}

fn check_cluster(
    shared: &TransportState,
    connection: &quinn::Connection,
    theirs: &HelloFrame,
) -> Result<(), TransportError> {
    let Identity { cluster, node, .. } = theirs.hello;
    if cluster != shared.hello.cluster {
        let address = connection.remote_address();
        let ours = shared.hello.cluster;
        return Err(TransportError::ForeignCluster { address, ours, theirs: cluster });
    }
    check_origin(node, shared.directory().origin, theirs.origin)
}

/// Refuses a peer of another cluster that was created with the same authority.
pub(super) fn check_origin(
    node: NodeId,
    ours: Option<Incarnation>,
    theirs: Option<Incarnation>,
) -> Result<(), TransportError> {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) if ours != theirs => {
            Err(TransportError::OtherOrigin { node, ours, theirs })
        }
        (Some(_) | None, _) => Ok(()),
    }
}

/// An accepted connection with a valid hello that has no response yet.
pub(super) struct GreetedConnection {
    pub(super) connection: quinn::Connection,
    pub(super) facts: LinkFacts,
    version: u16,
    send: quinn::SendStream,
}

impl GreetedConnection {
    /// Sends the response. From then on the dialling node uses the connection.
    pub(super) async fn answer(
        mut self,
        shared: &TransportState,
    ) -> Result<quinn::Connection, TransportError> {
        let versions = (self.version, self.version);
        let ours = shared.introduction(versions);
        let node = self.facts.peer.node;
        // The caller holds the peer's lock, so do not wait for a peer that reads nothing.
        let hello = ours.encode();
        if let Ok(Ok(())) = timeout(shared.tuning.handshake, self.send.write_all(&hello)).await {
            return Ok(self.connection);
        }

        let malformed = TransportError::Malformed { node, what: "hello: it stopped reading the response" };
        let lost = |source| TransportError::from_closed(RemoteEnd::Node(node), source);
        Err(self.connection.close_reason().map_or(malformed, lost))
    }
}

/// Completes TLS on an accepted connection, and reads the hello.
pub(super) async fn greet(
    shared: &TransportState,
    incoming: quinn::Incoming,
) -> Result<GreetedConnection, TransportError> {
    let peer = RemoteEnd::Address(incoming.remote_address());
    let limit = shared.tuning.handshake;
    let lost = |source| TransportError::from_closed(peer, source);
    let attempt = async {
        let connection = incoming.accept().map_err(lost)?.await.map_err(lost)?;
        read_hello(shared, &connection).await.inspect_err(|error| close(&connection, error))
    };
    timeout(limit, attempt).await.map_err(|_| TransportError::Timeout { peer, action: ACTION, limit })?
}

async fn read_hello(
    shared: &TransportState,
    connection: &quinn::Connection,
) -> Result<GreetedConnection, TransportError> {
    let peer = RemoteEnd::Address(connection.remote_address());
    shared.check_certificate(connection)?;
    let (send, mut receive) =
        connection.accept_bi().await.map_err(|source| TransportError::from_closed(peer, source))?;
    let mut bytes = [0; HELLO_LEN];
    let no_hello =
        || TransportError::Refused { peer, reason: "it sent no hello".to_owned(), is_id_taken: false };
    receive.read_exact(&mut bytes).await.map_err(|_| no_hello())?;

    let Ok(theirs) = HelloFrame::decode(&bytes) else {
        shared.metrics.violations.inc();
        return Err(no_hello());
    };
    let node = theirs.hello.node;
    check_cluster(shared, connection, &theirs)?;
    expect_node(connection, shared.hello.cluster, node)?;

    if node == shared.hello.node {
        let address = connection.remote_address();
        let expected = node;
        return Err(TransportError::OurOwnNode { address, node: expected });
    }

    let version = agree_on_version(shared, &theirs)?;
    Ok(GreetedConnection {
        connection: connection.clone(),
        facts: LinkFacts::of(&theirs, node),
        version,
        send,
    })
}
