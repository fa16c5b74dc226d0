//! To tell a slow network from a slow node, an operator needs round-trip times. An echo request measures the
//! round trip to this node, and optionally from this node to another node.

use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::transport::ECHO_BYTES_MAX;
use tidelog_wire::ids::NodeId;

use super::ClusterAdmin;
use crate::error::{BrokerError, not_ready};

/// Longest round trip to another node.
const PEER_MAX: Duration = Duration::from_secs(1);

impl ClusterAdmin<'_> {
    /// Sends `payload` to node `through` and back, and returns the round-trip time in nanoseconds;
    /// `None` without such a node.
    ///
    /// # Errors
    /// - [`BrokerError::InvalidRequest`]: more than [`ECHO_BYTES_MAX`] bytes.
    /// - [`BrokerError::NotReady`]: the other node did not send the payload back.
    pub async fn echo(self, through: Option<NodeId>, payload: &Bytes) -> Result<Option<u64>, BrokerError> {
        if payload.len() > ECHO_BYTES_MAX {
            let reason = format!("an echo of {} bytes, the limit is {ECHO_BYTES_MAX}", payload.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let Some(peer) = through else { return Ok(None) };
        let took = self.context.open()?.echo(peer, payload, PEER_MAX).await;
        let took = took.map_err(|error| not_ready!("the way to node {peer} ({error})"))?;
        Ok(Some(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX)))
    }
}
