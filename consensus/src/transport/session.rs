//! One connection to one peer, from its hello to its end.
//!
//! A session runs these tasks: send both lanes, receive both lanes, serve RPCs and bulk transfers.
//! Lane messages of a guest are read and dropped. When one task ends, the session ends. A violation
//! closes the connection, and the peer gets the reason. So does the revocation of its certificate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;
use tokio::task::JoinSet;

use super::ended_process::process_ended;
use super::error::{Remote, TransportError};
use super::frames::{Drain, FRAME_HEAD, Fullness, Kind, broken_off, lane_of, read_frame, send_lane};
use super::link::LinkFacts;
use super::shared::Shared;
use super::{bulk, echo};
use crate::core::Lane;

/// Receivers of the send queues of a new connection.
#[derive(Debug)]
pub(super) struct Drains {
    pub(super) control: Drain,
    pub(super) append: Drain,
}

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
    let metrics = || Arc::clone(&shared.metrics);
    tasks.spawn(send_lane(connection.clone(), node, Lane::Control, drains.control, metrics()));
    tasks.spawn(send_lane(connection.clone(), node, Lane::Append, drains.append, metrics()));
    tasks.spawn(receive_lanes(Arc::clone(shared), connection.clone(), node, Arc::clone(&member)));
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

/// Accepts the peer's streams, at most one per lane.
async fn receive_lanes(
    shared: Arc<Shared>,
    connection: quinn::Connection,
    node: NodeId,
    member: Arc<AtomicBool>,
) -> TransportError {
    let mut lanes = JoinSet::new();
    let mut open = BTreeSet::new();
    loop {
        let stream = tokio::select! {
            stream = connection.accept_uni() => stream,
            Some(ended) = lanes.join_next() => {
                return ended.unwrap_or(TransportError::Malformed { node, what: "message: reader failed" });
            }
        };
        let mut stream = match stream {
            Ok(stream) => stream,
            Err(source) => return TransportError::from_closed(Remote::Node(node), source),
        };
        let mut head = [0; 4];
        if let Err(error) = stream.read_exact(&mut head).await {
            return broken_off(error, node);
        }
        match lane_of(head) {
            Some(lane) if open.insert(lane) => {
                lanes.spawn(receive_lane(Arc::clone(&shared), node, lane, stream, Arc::clone(&member)));
            }
            Some(_) | None => return TransportError::Malformed { node, what: "lane" },
        }
    }
}

async fn receive_lane(
    shared: Arc<Shared>,
    node: NodeId,
    lane: Lane,
    mut stream: quinn::RecvStream,
    member: Arc<AtomicBool>,
) -> TransportError {
    loop {
        match read_frame(&mut stream, node).await {
            Ok((kind, message)) => {
                shared.metrics.frames_received.inc();
                shared.metrics.bytes_received.inc_by(wide(message.len().saturating_add(FRAME_HEAD)));
                let handled = match kind {
                    _ if !member.load(Ordering::Acquire) => {
                        shared.metrics.dropped_guest().inc();
                        Ok(())
                    }
                    Kind::Raft(group) => {
                        shared.events.message(node, lane, group, message);
                        Ok(())
                    }
                    Kind::EchoRequest => echo::requested(&shared, node, message),
                    Kind::EchoResponse => echo::responded(&shared, node, &message),
                    Kind::DiskFull => {
                        shared.events.disk_full(node, Fullness::decode(&message));
                        Ok(())
                    }
                };
                if let Err(error) = handled {
                    return error;
                }
                // Reading never waits while data is available, so let the connection's own task run
                // too.
                tokio::task::consume_budget().await;
            }
            Err(error) => return error,
        }
    }
}
