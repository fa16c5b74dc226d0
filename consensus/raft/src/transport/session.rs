//! Runs one connection to one peer, from the end of its handshake until it closes.
//!
//! A connection that works only in part would lose messages unnoticed. So a **session** runs all tasks of a
//! connection together, and ends when any task ends. One task sends raft messages, one receives them, and one
//! serves RPCs and transfers of files. If the peer is a *guest*, which does not count as a member of the
//! cluster, its raft messages are read and dropped.
//!
//! If the peer violates the protocol, or its certificate is revoked, the session closes the connection and
//! tells the peer the reason.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::task::JoinSet;

use super::bulk;
use super::ended_process::process_ended;
use super::error::{RemoteEnd, TransportError};
use super::lanes::{self, Drains};
use super::link::LinkFacts;
use super::shared::TransportState;

/// Runs until the connection ends, closes it, and returns the reason.
pub(super) async fn run(
    shared: &Arc<TransportState>,
    connection: &quinn::Connection,
    facts: LinkFacts,
    drains: Drains,
    member: Arc<AtomicBool>,
) -> TransportError {
    let node = facts.peer.node;
    let mut tasks = JoinSet::new();
    tasks.spawn(lanes::send(Arc::clone(shared), connection.clone(), node, drains));
    tasks.spawn(lanes::receive(Arc::clone(shared), connection.clone(), node, Arc::clone(&member)));
    tasks.spawn(bulk::serve(Arc::clone(shared), connection.clone(), facts, member));

    let cause = tokio::select! {
        source = connection.closed() => TransportError::from_closed(RemoteEnd::Node(node), source),
        ended = tasks.join_next() => match ended {
            Some(Ok(cause)) => cause,
            Some(Err(_)) | None => TransportError::Stopped,
        },
        error = shared.certificate_ended(connection) => error.into(),
        () = process_ended(connection) => {
            TransportError::ProcessEnded { node, address: connection.remote_address() }
        }
    };

    if cause.is_violation() {
        shared.metrics.violations.inc();
        tracing::warn!(%node, error = %cause, "closing the connection to a peer that broke the protocol");
    }
    connection.close(cause.close_code(), cause.to_string().as_bytes());
    cause
}
