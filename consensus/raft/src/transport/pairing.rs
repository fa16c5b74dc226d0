//! Keeps one connection to each peer.
//!
//! Connections break, and nodes join and leave while a cluster runs. So this file dials each known peer while
//! it has no connection, accepts incoming connections, and applies the rules of `link`.
//!
//! A known peer has an address. An unknown node may connect as a *guest*: it can send RPCs, but unlike a
//! *member* it takes no part in raft. This node forgets a guest when its connection ends. When the directory of
//! known nodes changes, all connections are checked again. A guest can become a member without a new
//! connection, and a member whose data directory the cluster has replaced becomes a guest.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidelog_wire::address::Address;
use tokio::time::Instant;

use super::directory::Directory;
use super::error::TransportError;
use super::handshake::{GreetedConnection, check_origin, dial, greet};
use super::lanes::Outbox;
use super::link::{LinkFacts, judge};
use super::peer::{Link, Peer, Route, close};
use super::resolve::DialTarget;
use super::session;
use super::shared::{HANDSHAKES_MAX, TransportState};

/// The node with the higher id waits this long before it dials, so that both rarely dial at the
/// same time.
const COURTESY: Duration = Duration::from_millis(60);

/// Minimum time between two warnings about failed accepted connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Replaces the known data: adds, moves and removes peers, and checks all connections again.
pub(super) fn know(shared: &Arc<TransportState>, directory: Directory) {
    let nodes: BTreeSet<_> = shared.seeds.keys().chain(directory.nodes.keys()).copied().collect();
    shared.revoked.send_replace(Arc::clone(&directory.revoked));
    *shared.directory.write() = directory;
    for node in nodes.iter().copied().filter(|node| *node != shared.hello.node) {
        let Some(peer) = shared.peer_or_guest(node) else { continue };
        peer.set_route(shared.route(node));
        if peer.begins_dialling() {
            shared.runtime.spawn(keep_connected(Arc::clone(shared), peer));
        }
    }

    let peers: Vec<_> = shared.peers().values().cloned().collect();
    for peer in peers {
        if !nodes.contains(&peer.node) {
            peer.set_route(Route::Wait);
            shared.forget_guest(&peer);
        }
        shared.runtime.spawn(judge_again(Arc::clone(shared), peer));
    }
}

/// Checks the connection to a peer again, and reports a change.
async fn judge_again(shared: Arc<TransportState>, peer: Arc<Peer>) {
    let turn = peer.turn.lock().await;
    let directory = shared.directory().clone();
    let changed = {
        let mut state = peer.state();
        let seen = state.seen;
        let Some(link) = &state.link else { return };
        let facts = link.facts;
        if let Err(foreign) = check_origin(peer.node, directory.origin, facts.origin) {
            close(&link.connection, &foreign);
            return;
        }

        let standing = judge(&facts, &directory, seen.as_ref());
        let was = link.member.swap(standing.is_ok(), Ordering::AcqRel);
        if standing.is_ok() {
            state.seen = Some(facts.seen());
        }
        (was != standing.is_ok()).then_some((facts, standing))
    };

    match changed {
        Some((facts, Ok(()))) => shared.events.up(&facts.peer),
        Some((_, Err(cause))) => {
            peer.log_guest(&cause);
            shared.events.down(peer.node, &cause);
        }
        None => {}
    }
    drop(turn);
}

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept(shared: Arc<TransportState>) {
    while let Some(incoming) = shared.endpoint.accept().await {
        let scarce = shared.handshake_slots.available_permits() < HANDSHAKES_MAX / 2;
        if scarce && incoming.may_retry() {
            // A sender with a forged address does not receive the retry, and takes no slot.
            incoming.retry().unwrap_or_else(|error| error.into_incoming().refuse());
            continue;
        }

        let Ok(permit) = Arc::clone(&shared.handshake_slots).try_acquire_owned() else {
            shared.metrics.handshakes_failed.inc();
            incoming.refuse();
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let address = incoming.remote_address();
            let greeted = greet(&shared, incoming).await;
            drop(permit);

            let outcome = match greeted {
                Ok(greeted) => use_accepted(&shared, greeted).await,
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                report_failure(&shared, &error);
                log_failure(&shared, address, &error);
            }
        });
    }
}

/// Logs why an accepted connection failed. It may come from a peer with an expired certificate, and
/// no other log line of this node shows that. Warnings are limited, because any host that reaches
/// the port can cause them.
fn log_failure(shared: &TransportState, address: SocketAddr, error: &TransportError) {
    let now = Instant::now();
    let mut no_warning_before = shared.no_warning_before.lock();
    if matches!(error, TransportError::Duplicate { .. }) || no_warning_before.is_some_and(|until| now < until)
    {
        tracing::debug!(%address, %error, "refused a connection");
        return;
    }
    *no_warning_before = Some(now + WARNING_INTERVAL);
    tracing::warn!(%address, %error, "refused a connection; more are only counted for a minute");
}

/// Counts failed handshakes. A duplicate connection is no failure.
fn report_failure(shared: &TransportState, error: &TransportError) {
    if !matches!(error, TransportError::Duplicate { .. }) {
        shared.metrics.handshakes_failed.inc();
    }
}

async fn use_accepted(
    shared: &Arc<TransportState>,
    greeted: GreetedConnection,
) -> Result<(), TransportError> {
    let facts = greeted.facts;
    let node = facts.peer.node;
    let unknown = TransportError::UnknownNode { node };
    let peer =
        shared.peer_or_guest(node).ok_or(unknown).inspect_err(|error| close(&greeted.connection, error))?;
    let turn = peer.turn.lock().await;
    let standing =
        peer.admits(&shared.directory(), &facts).inspect_err(|error| close(&greeted.connection, error))?;
    let connection = greeted.answer(shared).await?;

    use_connection(shared, &peer, connection, facts, standing);
    drop(turn);
    Ok(())
}

async fn use_dialled(
    shared: &Arc<TransportState>,
    peer: &Arc<Peer>,
    connection: quinn::Connection,
    facts: LinkFacts,
) -> Result<(), TransportError> {
    let turn = peer.turn.lock().await;
    let standing = peer.admits(&shared.directory(), &facts).inspect_err(|error| close(&connection, error))?;
    use_connection(shared, peer, connection, facts, standing);
    drop(turn);
    Ok(())
}

/// Takes `connection` into use and closes the previous one. The caller holds the peer's lock.
fn use_connection(
    shared: &Arc<TransportState>,
    peer: &Arc<Peer>,
    connection: quinn::Connection,
    facts: LinkFacts,
    standing: Result<(), TransportError>,
) {
    let node = facts.peer.node;
    let (outbox, drains) = Outbox::new(&shared.tuning);
    let member = Arc::new(AtomicBool::new(standing.is_ok()));
    let mut state = peer.state();
    state.serial += 1;
    if standing.is_ok() {
        state.seen = Some(facts.seen());
    }

    let serial = state.serial;
    let connection_kept = connection.clone();
    let flag = Arc::clone(&member);
    let link = Link { serial, facts, connection: connection_kept, outbox, member: flag };
    let before = state.link.replace(link);
    drop(state);

    if let Some(before) = before {
        let cause = TransportError::Replaced { node, boot_epoch: facts.peer.boot_epoch };
        close(&before.connection, &cause);
        shared.metrics.replaced.inc();
        shared.metrics.connected.dec();
        if before.is_member() {
            shared.events.down(node, &cause);
        }
    }

    shared.metrics.connected.inc();
    match standing {
        Ok(()) => shared.events.up(&facts.peer),
        Err(cause) => peer.log_guest(&cause),
    }

    peer.connected.send_replace(true);
    tracing::debug!(%node, boot_epoch = %facts.peer.boot_epoch, "connected to a peer");
    let shared = Arc::clone(shared);
    let peer = Arc::clone(peer);
    tokio::spawn(async move {
        let cause = session::run(&shared, &connection, facts, drains, member).await;
        session_ended(&shared, &peer, serial, &cause).await;
    });
}

/// Handles the end of a session. If its connection was in use, the peer is now disconnected.
async fn session_ended(shared: &Arc<TransportState>, peer: &Arc<Peer>, serial: u64, cause: &TransportError) {
    let node = peer.node;
    let turn = peer.turn.lock().await;
    let ended = {
        let mut state = peer.state();
        let ours = state.link.as_ref().is_some_and(|link| link.serial == serial);
        if ours { state.link.take() } else { None }
    };

    if let Some(ended) = ended {
        shared.metrics.connected.dec();
        if ended.is_member() {
            shared.events.down(node, cause);
        }
        peer.connected.send_replace(false);
        tracing::debug!(%node, %cause, "disconnected from a peer");
        shared.forget_guest(peer);
    }
    drop(turn);
}

/// Dials a peer while it has an address and no connection. Ends when the peer is removed or the
/// transport stops.
async fn keep_connected(shared: Arc<TransportState>, peer: Arc<Peer>) {
    let node = peer.node;
    let (first, longest) = shared.tuning.redial;
    let courtesy = if shared.hello.node > node { COURTESY } else { Duration::ZERO };
    let mut connected = peer.connected.subscribe();
    let mut route = peer.route.subscribe();
    let mut pause = first;
    let mut logged = String::new();
    let mut targets: Vec<Arc<DialTarget>> = Vec::new();
    let stopped = shared.stopped();

    tokio::pin!(stopped);
    loop {
        targets = match &*route.borrow_and_update() {
            Route::Dial(addresses) => addresses.iter().map(|address| target(&targets, address)).collect(),
            Route::Wait => Vec::new(),
            Route::Gone => return,
        };

        let dialled = async {
            if targets.is_empty() {
                return std::future::pending().await;
            }
            // The sender is in `peer`, so these waits cannot fail.
            if connected.wait_for(|connected| !*connected).await.is_err() {
                return None;
            }

            let wait = if logged.is_empty() { courtesy } else { courtesy.saturating_add(pause) };
            let met = tokio::time::timeout(wait, connected.wait_for(|connected| *connected)).await.is_ok();
            if met {
                return Some(Ok(()));
            }
            Some(dial_and_use(&shared, &peer, &targets).await)
        };

        let outcome = tokio::select! {
            outcome = dialled => outcome,
            changed = route.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = &mut stopped => return,
        };

        let is_taken = matches!(&outcome, Some(Err(error)) if error.says_id_is_taken());
        shared.id_taken_at.send_if_modified(|at| if is_taken { at.insert(node) } else { at.remove(&node) });
        match outcome {
            Some(Ok(())) => {
                pause = first;
                logged.clear();
            }
            Some(Err(error)) => {
                report_failure(&shared, &error);
                let text = error.to_string();
                let expected = matches!(error, TransportError::Duplicate { .. });
                if text != logged && !expected {
                    let address: Vec<_> = targets.iter().map(|target| target.address().to_string()).collect();
                    let address = address.join(",");
                    tracing::warn!(%node, %address, %error, "cannot connect to a peer; retrying");
                }

                logged = text;
                pause = pause.saturating_mul(2).min(longest);
            }
            None => return,
        }
    }
}

/// Dials once. A duplicate of the connection in use is a success, so no pause delays the next dial.
async fn dial_and_use(
    shared: &Arc<TransportState>,
    peer: &Arc<Peer>,
    targets: &[Arc<DialTarget>],
) -> Result<(), TransportError> {
    match dial(shared, peer.node, targets).await {
        Ok((connection, facts)) => use_dialled(shared, peer, connection, facts).await,
        Err(TransportError::Duplicate { .. }) if peer.is_connected() => Ok(()),
        Err(error) => Err(error),
    }
}

/// The target for `address`. Reuses a previous one, because it may have a running lookup.
fn target(before: &[Arc<DialTarget>], address: &Address) -> Arc<DialTarget> {
    let known = before.iter().find(|target| target.address() == address);
    known.map_or_else(|| Arc::new(DialTarget::new(address.clone())), Arc::clone)
}
