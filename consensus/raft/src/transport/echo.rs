//! Echoes: a node sends a payload, and the peer sends it back.
//!
//! A node needs the round-trip time to a peer, and proof that the peer responds. An empty echo takes the
//! control lane, the stream with priority that heartbeats use. An echo with a payload takes the append lane, as
//! entries do. So each measures what these messages meet. The response is the same message, in a frame of
//! another kind (`super::frames`).
//!
//! | message at | size | field    | meaning                                    |
//! |---:|-----:|----------|----------------------------------------------------|
//! |  0 |    8 | `number` | little-endian; chosen by the requesting node       |
//! |  8 |   .. | payload  | any bytes, the same in both directions             |
//!
//! Like any other message, an echo is lost if a queue is full.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tidelog_wire::ids::NodeId;
use tidelog_wire::limits::KIB;

use super::error::{RemoteEnd, TransportError};
use super::frames::Kind;
use super::shared::TransportState;
use crate::core::Lane;

/// Largest payload of an echo.
pub const ECHO_BYTES_MAX: usize = 64 * KIB;
const HEAD: usize = 8;

fn encode(number: u64, payload: &[u8]) -> Bytes {
    let mut message = BytesMut::with_capacity(HEAD.saturating_add(payload.len()));
    message.put_u64_le(number);
    message.put_slice(payload);
    message.freeze()
}

const fn lane_of(message: &[u8]) -> Lane {
    if message.len() == HEAD { Lane::Control } else { Lane::Append }
}

/// Sends the echo of a peer back.
pub(super) fn requested(shared: &TransportState, from: NodeId, message: Bytes) -> Result<(), TransportError> {
    number(from, &message)?;
    if let Err(dropped) = shared.push(from, lane_of(&message), Kind::EchoResponse, message) {
        tracing::trace!(%from, ?dropped, "dropped the response to an echo");
    }
    Ok(())
}

/// Wakes the caller whose echo came back.
pub(super) fn responded(
    shared: &TransportState,
    from: NodeId,
    message: &Bytes,
) -> Result<(), TransportError> {
    shared.echoes.answered(from, number(from, message)?);
    Ok(())
}

fn number(from: NodeId, message: &Bytes) -> Result<u64, TransportError> {
    match message.split_first_chunk::<HEAD>() {
        Some((number, payload)) if payload.len() <= ECHO_BYTES_MAX => Ok(u64::from_le_bytes(*number)),
        Some(_) | None => Err(TransportError::Malformed { node: from, what: "echo" }),
    }
}

impl TransportState {
    /// Sends an echo: see [`Network::echo`](super::Network::echo).
    pub(super) async fn echo(
        &self,
        to: NodeId,
        payload: &[u8],
        within: Duration,
    ) -> Result<(), TransportError> {
        if payload.len() > ECHO_BYTES_MAX {
            let count = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
            let bytes = count(payload.len());
            let max = count(ECHO_BYTES_MAX);
            return Err(TransportError::TooLarge { node: to, what: "echo", bytes, max });
        }

        let not_sent = TransportError::NotConnected { node: to };
        let Some((waiting, told)) = self.echoes.begin(to) else { return Err(not_sent) };
        let message = encode(waiting.number, payload);
        if self.push(to, lane_of(&message), Kind::EchoRequest, message).is_err() {
            return Err(not_sent);
        }

        let late =
            TransportError::Timeout { peer: RemoteEnd::Node(to), action: "answer an echo", limit: within };
        match tokio::time::timeout(within, told).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(late),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_bytes_of_echoes_never_change() {
        let echoes = [encode(7, b""), encode(7, b"payload")];
        let bytes = echoes.concat();
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-echoes.bin"));
        for echo in &echoes {
            assert_eq!(number(NodeId(1), echo).unwrap(), 7);
        }
    }
}
