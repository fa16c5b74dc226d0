//! One connection to one peer, from its hello to its end.
//!
//! A session runs these tasks: send both lanes, receive both lanes, serve RPCs and bulk transfers.
//! Lane messages of a guest are read and dropped. When one task ends, the session ends. A violation
//! closes the connection, and the peer gets the reason. So does the revocation of its certificate.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::task::JoinSet;

use super::bulk;
use super::ended_process::process_ended;
use super::error::{Remote, TransportError};
use super::lanes::{self, Drains};
use super::link::LinkFacts;
use super::shared::Shared;

/// Runs until the connection ends, closes it, and returns the reason.
pub(super) async fn run(
    shared: &Arc<Shared>,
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
        source = connection.closed() => TransportError::from_closed(Remote::Node(node), source),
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
