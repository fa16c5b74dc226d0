//! Streams for RPCs, and for bulk transfers such as checkpoints and segment files.
//!
//! Unlike a raft message, a request needs a response, and that response may be a large file. So each request
//! gets a bidirectional QUIC stream of its own. The client sends the request, and the server responds with
//! the total length and then the bytes. A bulk transfer also has a start position, so it can continue after a
//! broken connection.
//!
//! These streams take turns with the raft groups, packet by packet (`super::lanes`). RPCs have their own
//! limits, so bulk transfers never block them. A *guest*, which is a peer that does not count as a member of
//! the cluster, may send RPCs but cannot fetch data.
//!
//! Not here: the content of requests, and the verification of fetched data. The callers do that.
//!
//! | request at | size | field                         |   | answer at | size | field                              |
//! |---:|-----:|---------------------------------------|---|---:|-----:|-------------------------------------------|
//! |  0 |    1 | `kind`: 1 transfer, 2 RPC             |   |  0 |    1 | `status`: 1 served, 2 refused             |
//! |  1 |    3 | reserved, zero                        |   |  1 |    3 | reserved, zero                            |
//! |  4 |    4 | `length`                              |   |  4 |    4 | length of the reason if refused, else zero |
//! |  8 |    8 | `position`; zero for an RPC           |   |  8 |    8 | `total` length of object or response      |
//! | 16 |   .. | `request`                             |   | 16 |   .. | the reason, or the bytes from `position` to `total` |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tidelog_wire::fields::{Field, FieldReader};
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{ENTRY_BYTES_MAX, KIB, TEXT_BYTES_MAX};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::error::{RemoteEnd, TransportError};
use super::frames::{broken_off, read_bytes, read_unless_ended};
use super::link::LinkFacts;
use super::network::{ANSWER_BYTES_MAX, Asker};
use super::shared::TransportState;
use crate::metrics::TransportMetrics;

/// Largest request in bytes. A dead letter may be as large as any batch. All other requests stay within
/// 4 MiB.
pub const BULK_REQUEST_BYTES_MAX: usize = ENTRY_BYTES_MAX;
/// Bytes that are read from a source and sent at a time.
const STEP: usize = 128 * KIB;
const HEAD_BYTES: usize = 16;
const SERVED: [u8; 4] = [1, 0, 0, 0];
const REFUSED: [u8; 4] = [2, 0, 0, 0];

/// The first 16 bytes of a request or an answer: kind or status, length, position or total.
type Head = ([u8; 4], (u32, u64));

/// Kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Bulk transfer: the bytes of an object from a position on.
    Transfer,
    /// RPC: a small response.
    Rpc,
}

impl Kind {
    const fn head(self) -> [u8; 4] {
        match self {
            Self::Transfer => [1, 0, 0, 0],
            Self::Rpc => [2, 0, 0, 0],
        }
    }
}

/// Serves the requests of one peer until the connection ends.
pub(super) async fn serve(
    shared: Arc<TransportState>,
    connection: quinn::Connection,
    facts: LinkFacts,
    member: Arc<AtomicBool>,
) -> TransportError {
    let mut requests = JoinSet::new();
    loop {
        let (send, receive) = tokio::select! {
            streams = connection.accept_bi() => match streams {
                Ok(streams) => streams,
                Err(source) => return TransportError::from_closed(RemoteEnd::Node(facts.peer.node), source),
            },
            Some(ended) = requests.join_next() => match ended {
                Ok(Err(error)) => return error,
                Ok(Ok(())) | Err(_) => continue,
            },
        };

        let shared = Arc::clone(&shared);
        let member = Arc::clone(&member);
        requests.spawn(async move { serve_one(&shared, &facts, &member, send, receive).await });
    }
}

/// Serves one request. Returns an error only if the peer broke the protocol, which ends the
/// session. If the peer stopped reading, nobody is left to tell.
async fn serve_one(
    shared: &Arc<TransportState>,
    facts: &LinkFacts,
    member: &AtomicBool,
    mut send: quinn::SendStream,
    mut receive: quinn::RecvStream,
) -> Result<(), TransportError> {
    let peer = facts.peer;
    let stall = shared.tuning.bulk_stall;
    // The connection's stream limit also limits the requests that wait here.
    let Ok(request) = timeout(stall, read_request(&mut receive, peer.node)).await else { return Ok(()) };
    let Some(request) = request? else { return Ok(()) };

    match request {
        (Kind::Rpc, _, request) => {
            let Ok(_permit) = shared.ask_slots.try_acquire() else {
                return refuse(&mut send, stall, "too many open requests").await;
            };
            let member = member.load(Ordering::Acquire);
            let asker = Asker { hello: peer, origin: facts.origin, member };

            match shared.asks.ask(asker, request).await {
                Ok(answer) if answer.len() > ANSWER_BYTES_MAX => {
                    refuse(&mut send, stall, "the response exceeds the size limit").await
                }
                // If the peer does not read the response, the response is dropped.
                Ok(answer) => timeout(stall, send_answer(&mut send, answer))
                    .await
                    .map_or(Ok(()), |told| told.or(Ok(()))),
                Err(reason) => refuse(&mut send, stall, &reason.to_string()).await,
            }
        }
        (Kind::Transfer, position, request) => {
            let Ok(_permit) = shared.bulk_slots.try_acquire() else {
                return refuse(&mut send, stall, "too many open bulk transfers").await;
            };
            if !member.load(Ordering::Acquire) {
                let guest = TransportError::Guest { node: peer.node };
                return refuse(&mut send, stall, &guest.to_string()).await;
            }
            transfer(shared, peer.node, send, position, request).await
        }
    }
}

async fn send_answer(send: &mut quinn::SendStream, answer: Bytes) -> Result<(), quinn::WriteError> {
    send.write_all(&head(SERVED, 0, wide(answer.len()))).await?;
    send.write_chunk(answer).await?;
    send.finish().or(Ok(()))
}

async fn transfer(
    shared: &Arc<TransportState>,
    node: NodeId,
    mut send: quinn::SendStream,
    position: u64,
    request: Bytes,
) -> Result<(), TransportError> {
    let source = Arc::clone(&shared.bulk);
    let stall = shared.tuning.bulk_stall;
    let opened = tokio::task::spawn_blocking(move || source.open(node, request)).await;
    let mut object = match opened {
        Ok(Ok(object)) if position <= object.total() => object,
        Ok(Ok(_)) => return refuse(&mut send, stall, "the position is beyond the end").await,
        Ok(Err(reason)) => return refuse(&mut send, stall, &reason.to_string()).await,
        Err(_) => return refuse(&mut send, stall, "internal error").await,
    };

    let total = object.total();
    let Ok(Ok(())) = timeout(stall, send.write_all(&head(SERVED, 0, total))).await else {
        return Ok(());
    };
    let mut at = position;

    while at < total {
        let left = usize::try_from(total.saturating_sub(at)).unwrap_or(STEP).min(STEP);
        let read = tokio::task::spawn_blocking(move || {
            let read = object.read(at, left);
            (object, read)
        });
        let bytes = match read.await {
            Ok((back, Ok(bytes))) if !bytes.is_empty() && bytes.len() <= left => {
                object = back;
                bytes
            }
            Ok((_, Ok(_) | Err(_))) | Err(_) => {
                tracing::warn!(%node, position = at, total, "bulk transfer failed: cannot read the source");
                return Ok(()); // Dropping the stream tells the peer.
            }
        };

        let len = bytes.len();
        if let Some(delay) = object.delay(len) {
            tokio::time::sleep(delay).await;
        }

        // A peer that reads nothing loses its slot. It can fetch the rest later.
        match timeout(stall, send.write_chunk(bytes)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Ok(()),
        }
        shared.metrics.bulk_bytes_sent.inc_by(wide(len));
        at = at.saturating_add(wide(len));
    }

    // If the peer stopped reading, it needs no more data.
    send.finish().or(Ok(()))
}

/// Returns `None` if the stream ends within the request: the caller on the peer has given up, and dropped the stream.
async fn read_request(
    receive: &mut quinn::RecvStream,
    node: NodeId,
) -> Result<Option<(Kind, u64, Bytes)>, TransportError> {
    let Some(head) = read_unless_ended(receive, HEAD_BYTES, node).await? else { return Ok(None) };
    let (kind, (length, position)) = decode_head(&head, node, "request")?;
    let kind = [Kind::Transfer, Kind::Rpc].into_iter().find(|known| known.head() == kind);
    let kind = kind.ok_or(TransportError::Malformed { node, what: "request" })?;
    let length = checked_len(length, BULK_REQUEST_BYTES_MAX, node, "bulk request")?;
    let request = read_unless_ended(receive, length, node).await?;
    Ok(request.map(|request| (kind, position, request)))
}

async fn read_head(
    receive: &mut quinn::RecvStream,
    node: NodeId,
    what: &'static str,
) -> Result<Head, TransportError> {
    let mut head = [0; HEAD_BYTES];
    receive.read_exact(&mut head).await.map_err(|error| broken_off(error, node))?;
    decode_head(&head, node, what)
}

fn decode_head(head: &[u8], node: NodeId, what: &'static str) -> Result<Head, TransportError> {
    FieldReader::new(head).get(what).map_err(|_| TransportError::Malformed { node, what })
}

fn head(kind: [u8; 4], length: u32, position: u64) -> Bytes {
    (kind, (length, position)).to_bytes()
}

fn checked_len(length: u32, max: usize, node: NodeId, what: &'static str) -> Result<usize, TransportError> {
    match usize::try_from(length) {
        Ok(length) if length <= max => Ok(length),
        Ok(_) | Err(_) => Err(TransportError::TooLarge { node, what, bytes: length.into(), max: wide(max) }),
    }
}

/// Sends the reason for a refusal. Does not wait for a peer that does not read, because it would
/// keep its slot.
async fn refuse(send: &mut quinn::SendStream, stall: Duration, reason: &str) -> Result<(), TransportError> {
    let reason: String = reason.chars().take(TEXT_BYTES_MAX / 4).collect();
    let length = u32::try_from(reason.len()).unwrap_or(0);
    let written = async {
        send.write_all(&head(REFUSED, length, 0)).await?;
        send.write_all(reason.as_bytes()).await
    };
    if let Ok(Ok(())) = timeout(stall, written).await { send.finish().or(Ok(())) } else { Ok(()) }
}

/// Reads the data of one bulk transfer.
#[derive(Debug)]
pub(super) struct BulkReader {
    stream: quinn::RecvStream,
    node: NodeId,
    /// Position of the next bytes. After an error, fetch again from here.
    pub(super) position: u64,
    /// Length of the whole object. The caller must check it.
    pub(super) total: u64,
    stall: Duration,
    metrics: Arc<TransportMetrics>,
    /// Held until the transfer ends.
    #[expect(dead_code, reason = "held for its drop")]
    slot: Option<OwnedSemaphorePermit>,
}

impl BulkReader {
    pub(super) fn new(shared: &TransportState, stream: quinn::RecvStream, node: NodeId, total: u64) -> Self {
        let stall = shared.tuning.bulk_stall;
        let metrics = Arc::clone(&shared.metrics);
        Self { stream, node, position: 0, total, stall, metrics, slot: None }
    }

    /// See [`Transfer::next`](super::Transfer::next).
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, TransportError> {
        let left = self.total.saturating_sub(self.position);
        if left == 0 {
            return Ok(None);
        }

        // Reading never waits while data is available. Without this yield, a caller's loop could
        // block the connection's task on this thread. The peer would then get no packets and close
        // the connection.
        tokio::task::yield_now().await;

        let step = usize::try_from(left).unwrap_or(STEP).min(STEP);
        let read = timeout(self.stall, self.stream.read_chunk(step, true)).await;
        let peer = RemoteEnd::Node(self.node);
        let read =
            read.map_err(|_| TransportError::Timeout { peer, action: "send bulk data", limit: self.stall })?;

        match read {
            Ok(Some(chunk)) => {
                self.metrics.bulk_bytes_received.inc_by(wide(chunk.bytes.len()));
                self.position = self.position.saturating_add(wide(chunk.bytes.len()));
                Ok(Some(chunk.bytes))
            }
            Err(quinn::ReadError::ConnectionLost(source)) => Err(TransportError::from_closed(peer, source)),
            Ok(None) | Err(_) => {
                Err(TransportError::BulkEnded { node: self.node, position: self.position, total: self.total })
            }
        }
    }
}

impl TransportState {
    /// Requests an object: see [`Network::fetch`](super::Network::fetch).
    pub(super) async fn fetch(
        &self,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> Result<BulkReader, TransportError> {
        let peer = self.peer(from).ok_or(TransportError::UnknownNode { node: from })?;
        let limit = self.tuning.bulk_stall;
        let slot = timeout(limit, Arc::clone(&peer.fetches).acquire_owned()).await.map_err(|_| {
            TransportError::Timeout {
                peer: RemoteEnd::Node(from),
                action: "finish other bulk transfers",
                limit,
            }
        })?;
        // The semaphore is never closed.
        let slot = slot.map_err(|_| TransportError::Stopped)?;
        let connection = peer.connection().ok_or(TransportError::NotConnected { node: from })?;
        fetch(self, &connection, from, request, position, slot).await
    }
}

/// Sends the request for a bulk transfer, and reads the head of the response.
async fn fetch(
    shared: &TransportState,
    connection: &quinn::Connection,
    node: NodeId,
    request: Bytes,
    position: u64,
    slot: OwnedSemaphorePermit,
) -> Result<BulkReader, TransportError> {
    let peer = RemoteEnd::Node(node);
    let limit = shared.tuning.bulk_stall;
    let answer = async {
        let mut receive = open_request(connection, node, Kind::Transfer, request, position).await?;
        read_answer(&mut receive, node).await.map(|total| (receive, total))
    };
    let answer = timeout(limit, answer).await;
    let action = "answer a bulk request";
    let (stream, total) = answer.map_err(|_| TransportError::Timeout { peer, action, limit })??;

    if position > total {
        return Err(TransportError::BulkEnded { node, position, total });
    }
    Ok(BulkReader { position, slot: Some(slot), ..BulkReader::new(shared, stream, node, total) })
}

/// Opens a stream and sends a request. Returns the stream with the response.
async fn open_request(
    connection: &quinn::Connection,
    node: NodeId,
    kind: Kind,
    request: Bytes,
    position: u64,
) -> Result<quinn::RecvStream, TransportError> {
    let bytes = wide(request.len());
    let max = wide(BULK_REQUEST_BYTES_MAX);
    let too_large = || TransportError::TooLarge { node, what: "bulk request", bytes, max };
    let length = u32::try_from(request.len()).map_err(|_| too_large())?;
    if request.len() > BULK_REQUEST_BYTES_MAX {
        return Err(too_large());
    }

    let head = head(kind.head(), length, position);
    let lost = |source| TransportError::from_closed(RemoteEnd::Node(node), source);
    let (mut send, receive) = connection.open_bi().await.map_err(lost)?;
    let asked = async {
        send.write_all_chunks(&mut [head, request]).await.map_err(|_| ())?;
        send.finish().map_err(|_| ())
    };

    // If sending fails, the response or the closed connection tells the reason.
    if asked.await.is_err() {
        tracing::debug!(%node, "the peer did not read a request");
    }
    Ok(receive)
}

/// Reads the head of a response, and returns the total length.
async fn read_answer(receive: &mut quinn::RecvStream, node: NodeId) -> Result<u64, TransportError> {
    match read_head(receive, node, "bulk answer").await? {
        (SERVED, (0, total)) => Ok(total),
        (REFUSED, (length, _)) => {
            let length = checked_len(length, TEXT_BYTES_MAX, node, "refusal")?;
            let reason = read_bytes(receive, length, node).await?;
            Err(TransportError::BulkRefused { node, reason: String::from_utf8_lossy(&reason).into_owned() })
        }
        _ => Err(TransportError::Malformed { node, what: "bulk answer" }),
    }
}

impl TransportState {
    /// Sends an RPC: see [`Network::ask`](super::Network::ask).
    pub(super) async fn ask(&self, node: NodeId, request: Bytes) -> Result<Bytes, TransportError> {
        let peer = self.peer(node).ok_or(TransportError::UnknownNode { node })?;
        let limit = self.tuning.bulk_stall;
        let action = "answer a request";
        let asked = async {
            // The semaphore is never closed.
            let _slot = peer.asks.acquire().await.map_err(|_| TransportError::Stopped)?;
            let connection = peer.connection().ok_or(TransportError::NotConnected { node })?;
            answer(self, &connection, node, request).await
        };
        let peer = RemoteEnd::Node(node);
        timeout(limit, asked).await.map_err(|_| TransportError::Timeout { peer, action, limit })?
    }
}

/// Sends the request of an RPC, and reads the whole response.
async fn answer(
    shared: &TransportState,
    connection: &quinn::Connection,
    node: NodeId,
    request: Bytes,
) -> Result<Bytes, TransportError> {
    let mut receive = open_request(connection, node, Kind::Rpc, request, 0).await?;
    let total = read_answer(&mut receive, node).await?;
    let max = wide(ANSWER_BYTES_MAX);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_bytes_of_the_heads_of_requests_and_answers_never_change() {
        let heads =
            [(Kind::Transfer.head(), 3, 4), (Kind::Rpc.head(), 5, 0), (SERVED, 0, 6), (REFUSED, 7, 0)];
        let mut bytes = Vec::new();
        for (kind, length, position) in heads {
            let encoded = head(kind, length, position);
            assert_eq!(decode_head(&encoded, NodeId(1), "head").unwrap(), (kind, (length, position)));
            bytes.extend_from_slice(&encoded);
        }
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-rpc-heads.bin"));
    }
}
