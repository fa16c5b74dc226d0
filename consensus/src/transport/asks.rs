//! RPCs between nodes: small requests with a small response, each on its own stream.
//!
//! A node sends an RPC to the leader of a group if it does not lead the group itself. A node that
//! has not joined may send RPCs to any node. So guests may send them. They have their own limits:
//! bulk transfers never prevent the registration of a node.
//!
//! Not here: the content of RPCs (`crate::runtime`), and their encoding (`bulk`).

use bytes::{Bytes, BytesMut};
use tidelog_wire::ids::NodeId;
use tokio::time::timeout;

use super::bulk::{BulkReader, Kind, open_request, read_answer};
use super::error::{Remote, TransportError};
use super::network::ANSWER_BYTES_MAX;
use super::shared::Shared;

impl Shared {
    /// Sends an RPC: see [`Network::ask`](super::Network::ask).
    pub(super) async fn ask(&self, node: NodeId, request: Bytes) -> Result<Bytes, TransportError> {
        let peer = self.peer(node).ok_or(TransportError::UnknownNode { node })?;
        let limit = self.tuning.bulk_stall;
        let action = "answer a request";
        let asked = async {
            // The semaphore is never closed.
            let _slot = peer.asks().acquire().await.map_err(|_| TransportError::Stopped)?;
            let connection = peer.connection().ok_or(TransportError::NotConnected { node })?;
            answer(self, &connection, node, request).await
        };
        let peer = Remote::Node(node);
        timeout(limit, asked).await.map_err(|_| TransportError::Timeout { peer, action, limit })?
    }
}

async fn answer(
    shared: &Shared,
    connection: &quinn::Connection,
    node: NodeId,
    request: Bytes,
) -> Result<Bytes, TransportError> {
    let mut receive = open_request(connection, node, Kind::Rpc, request, 0).await?;
    let total = read_answer(&mut receive, node).await?;
    let max = u64::try_from(ANSWER_BYTES_MAX).unwrap_or(u64::MAX);
    if total > max {
        return Err(TransportError::TooLarge { node, what: "answer", bytes: total, max });
    }
    let mut reader = BulkReader::new(shared, receive, node, total);
    let mut gathered = BytesMut::new();
    while let Some(bytes) = reader.next().await? {
        gathered.extend_from_slice(&bytes);
    }
    Ok(gathered.freeze())
}
