//! The [`Network`] of a server: starts the QUIC endpoint and its tasks, and ends them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quinn::Runtime as _;
use tidelog_engine::directory::identity::Identity;
use tidelog_tls::Protocol;
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::bulk::BulkReader;
use super::directory::Directory;
use super::error::TransportError;
use super::frames::{Fullness, Kind};
use super::network::{AskSource, BoxFuture, BulkSource, DropReason, LinkCounts, Network, Transfer};
use super::offload::OffloadSocket;
use super::pairing;
use super::pieces::Pieces;
use super::settings::{PeerEvents, TransportConfig};
use super::shared::{Echoes, HANDSHAKES_MAX, TransportState};
use crate::core::Lane;
use crate::metrics::TransportMetrics;

/// Limit of open RPCs from all peers.
const ANSWERED_MAX: usize = 128;
/// How long a stopping node waits for its peers to notice.
const GOODBYE: Duration = Duration::from_millis(300);

/// The connections of one node to all others. They are closed when it is dropped, or by [`Network::stop`].
#[derive(Debug)]
pub struct Transport {
    pub(super) shared: Arc<TransportState>,
}

/// Stops the tasks, which keep `TransportState` alive.
impl Drop for Transport {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Transport {
    /// Binds the address for peers, and starts to dial and accept connections on `runtime`.
    ///
    /// Returns at once. [`PeerEvents::up`] reports each connection.
    ///
    /// # Errors
    /// - [`TransportError::Listen`]: the address cannot be bound, or the system has no randomness.
    /// - [`TransportError::Tls`]: the credentials cannot be used.
    ///
    /// Nothing runs after an error.
    pub fn start(
        config: TransportConfig,
        events: Arc<dyn PeerEvents>,
        bulk: Arc<dyn BulkSource>,
        asks: Arc<dyn AskSource>,
        runtime: &tokio::runtime::Handle,
    ) -> Result<Self, TransportError> {
        let TransportConfig { listen, hello, session, credentials, peers, resolver, directory, tuning } =
            config;
        let quic = tuning.quic();
        let mut server = tidelog_tls::server_config(&credentials, Protocol::Peer)?;
        server.transport_config(Arc::clone(&quic));

        let mut client = tidelog_tls::client_config(&credentials, Protocol::Peer)?;
        client.transport_config(quic);
        let failed = |source| TransportError::Listen { address: listen, source };
        let socket = tidelog_tls::udp_socket(listen).map_err(failed)?;
        let socket_buffer_bytes = tidelog_tls::buffer_bytes(&socket).ok();
        let entered = runtime.enter();
        let endpoint_config = tidelog_tls::endpoint_config(&credentials);
        let quinn_runtime = Arc::new(quinn::TokioRuntime);
        let socket = quinn_runtime.wrap_udp_socket(socket).map_err(failed)?;
        let socket = Arc::new(OffloadSocket::new(socket, runtime.clone()));
        let mut endpoint =
            quinn::Endpoint::new_with_abstract_socket(endpoint_config, Some(server), socket, quinn_runtime)
                .map_err(failed)?;

        drop(entered);
        endpoint.set_default_client_config(client);
        let seeds = peers.into_iter().filter(|(node, _)| *node != hello.node).collect();
        let shared = Arc::new(TransportState {
            hello,
            session,
            endpoint,
            socket_buffer_bytes,
            credentials,
            revoked: watch::Sender::default(),
            id_taken_at: watch::Sender::default(),
            tuning,
            events,
            bulk,
            asks,
            seeds,
            resolver,
            directory: RwLock::default(),
            peers: RwLock::default(),
            metrics: Arc::new(TransportMetrics::default()),
            bulk_slots: Semaphore::new(tuning.bulk_served_max),
            ask_slots: Semaphore::new(ANSWERED_MAX),
            handshake_slots: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            no_warning_before: Mutex::default(),
            runtime: runtime.clone(),
            echoes: Echoes::default(),
            stopping: watch::Sender::new(false),
        });

        pairing::know(&shared, directory);
        runtime.spawn(pairing::accept(Arc::clone(&shared)));
        Ok(Self { shared })
    }
}

impl Network for Transport {
    fn send(&self, to: NodeId, lane: Lane, group: GroupId, message: Pieces) -> Result<(), DropReason> {
        self.shared.push(to, lane, Kind::Raft(group), message)
    }

    fn report_full_disk(&self, fullness: Fullness) {
        for peer in self.connected() {
            if let Err(dropped) =
                self.shared.push(peer.node, Lane::Control, Kind::DiskFull, fullness.encode())
            {
                tracing::trace!(to = %peer.node, ?dropped, "dropped the report of a full disk");
            }
        }
    }

    fn ask(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, TransportError>> {
        Box::pin(self.shared.ask(node, request))
    }

    fn fetch(
        &self,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> BoxFuture<'_, Result<Box<dyn Transfer>, TransportError>> {
        Box::pin(async move {
            let transfer: Box<dyn Transfer> = Box::new(self.shared.fetch(from, request, position).await?);
            Ok(transfer)
        })
    }

    fn echo<'a>(
        &'a self,
        to: NodeId,
        payload: &'a [u8],
        within: Duration,
    ) -> BoxFuture<'a, Result<(), TransportError>> {
        Box::pin(self.shared.echo(to, payload, within))
    }

    fn know(&self, directory: Directory) {
        pairing::know(&self.shared, directory);
    }

    fn introduce_anew(&self) {
        let peers: Vec<_> = self.shared.peers().values().cloned().collect();
        for peer in peers {
            peer.disconnect(&TransportError::Introduced { node: self.shared.hello.node });
        }
    }

    fn reachable(&self) -> Vec<(Identity, bool)> {
        self.shared.peers().values().filter_map(|peer| peer.hello()).collect()
    }

    fn links(&self) -> Vec<LinkCounts> {
        self.shared.peers().values().filter_map(|peer| peer.counts()).collect()
    }

    fn socket_buffer_bytes(&self) -> Option<u64> {
        self.shared.socket_buffer_bytes
    }

    fn is_id_taken(&self) -> bool {
        !self.shared.id_taken_at.borrow().is_empty()
    }

    fn metrics(&self) -> Arc<TransportMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.shared.close();
            if timeout(GOODBYE, self.shared.endpoint.wait_idle()).await.is_err() {
                tracing::debug!("a peer did not confirm the end of its connection");
            }
        })
    }
}

impl Transfer for BulkReader {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TransportError>> {
        Box::pin(self.next())
    }
}
