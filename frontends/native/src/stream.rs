//! One stream: reads requests and writes responses.
//!
//! The stream reads frames in order. It proposes a batch before it reads the next frame, so batches
//! keep their order. Each response has its own task, so a slow one does not block the others.
//!
//! The stream reads the body of a frame only if its bytes fit into the memory for requests, and
//! starts a request only if there is a free slot. Until then it reads nothing.
//!
//! A stream ends when the client finishes it or when the node stops. In both cases the last
//! response finishes the node's half. The stream counts as open until the client has acknowledged
//! every byte.
//!
//! Not here: the meaning of requests (`requests`).

#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use tidelog_messages::protocol::{
    Frame, FrameLimits, LENGTHS_BYTES, ProtocolError, RequestFrame, encode_answer,
};
use tokio::sync::{Mutex, OwnedSemaphorePermit, watch};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::{Peer, close};
use super::requests::{self, Reply};
use super::{CLOSE_PROTOCOL, CLOSE_STALLED};
use tidelog_server::session::{RequestShare, ResponseBudget};

/// Size of one read, unless a frame needs more. A large packet has several small requests, and each
/// read takes the lock of the connection.
const READ_BYTES: usize = 8 << 10;
/// Space for the head of a response. An acknowledgement fits into it.
const HEAD_BYTES: usize = 64;

/// A stopping node no longer waits for a client that sends nothing for this long.
const SILENCE: Duration = Duration::from_millis(300);

/// Why a stream has no more frames.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// The client violated the protocol.
    Broken(ProtocolError),
    /// The client closed the stream or the connection.
    Gone,
}

impl From<ProtocolError> for StreamEnd {
    fn from(error: ProtocolError) -> Self {
        Self::Broken(error)
    }
}

/// A source of bytes: a QUIC stream, or a test.
pub(super) trait Source {
    /// Returns up to `max` bytes, `None` at the end, or an error if the rest will never arrive.
    async fn chunk(&mut self, max: usize) -> Result<Option<Bytes>, StreamEnd>;
}

impl Source for RecvStream {
    async fn chunk(&mut self, max: usize) -> Result<Option<Bytes>, StreamEnd> {
        match self.read_chunk(max, true).await {
            Ok(chunk) => Ok(chunk.map(|chunk| chunk.bytes)),
            Err(_) => Err(StreamEnd::Gone),
        }
    }
}

/// Splits a stream into frames.
#[derive(Debug)]
pub(super) struct FrameReader<S> {
    source: S,
    received: BytesMut,
    limits: FrameLimits,
}

impl<S: Source> FrameReader<S> {
    pub(super) fn new(source: S, limits: FrameLimits) -> Self {
        Self { source, received: BytesMut::new(), limits }
    }

    pub(super) fn set_limits(&mut self, limits: FrameLimits) {
        self.limits = limits;
    }

    /// Waits for the next frame, and returns the size of its payload. `None` at the end of the stream.
    async fn payload_bytes(&mut self) -> Result<Option<usize>, StreamEnd> {
        loop {
            let bytes = Frame::payload_bytes(&self.received, self.limits)?;
            if bytes.is_some() || !self.read(READ_BYTES).await? {
                return Ok(bytes);
            }
        }
    }

    /// Returns the next frame with its share of the memory for requests, or `None` at the end of the
    /// stream. Waits for `admit` with the size of the frame before it reads more than [`READ_BYTES`]
    /// of the body.
    pub(super) async fn next<F: Future<Output = Result<Option<RequestShare>, StreamEnd>>>(
        &mut self,
        admit: impl FnOnce(usize) -> F,
    ) -> Result<Option<(Frame, Option<RequestShare>)>, StreamEnd> {
        let mut missing = Frame::missing_bytes(&self.received, self.limits)?;
        while self.received.len() < LENGTHS_BYTES {
            if !self.read(READ_BYTES).await? {
                return Ok(None);
            }
            missing = Frame::missing_bytes(&self.received, self.limits)?;
        }

        let (frame, share) = match Frame::take(&mut self.received, self.limits)? {
            Some(frame) => {
                let share = admit(frame_bytes(&frame)).await?;
                (Some(frame), share)
            }
            None => {
                let share = admit(self.received.len() + missing).await?;
                (self.read_rest(missing, share.as_ref()).await?, share)
            }
        };

        if let Some(share) = &share {
            share.note_missing(0);
        }
        Ok(frame.map(|frame| (frame, share)))
    }

    /// Reads the `missing` bytes of a frame.
    async fn read_rest(
        &mut self,
        mut missing: usize,
        share: Option<&RequestShare>,
    ) -> Result<Option<Frame>, StreamEnd> {
        // A large frame gets a buffer of its own. Otherwise the stream would keep it after the answer.
        let is_large = self.received.len() + missing > 2 * READ_BYTES;
        // The system provides the memory as bytes arrive.
        self.received.reserve(missing);
        while missing > 0 && self.read(if is_large { missing } else { missing.max(READ_BYTES) }).await? {
            missing = Frame::missing_bytes(&self.received, self.limits)?;
            if let Some(share) = share {
                share.note_missing(missing);
            }
        }

        let frame = Frame::take(&mut self.received, self.limits)?;
        if is_large {
            self.received = BytesMut::new();
        }
        Ok(frame)
    }

    /// Reads up to `max` bytes. Returns `false` at the end of the stream, and fails if that is within a
    /// frame.
    async fn read(&mut self, max: usize) -> Result<bool, StreamEnd> {
        let Some(bytes) = self.source.chunk(max).await? else {
            Frame::check_end(&self.received)?;
            return Ok(false);
        };
        self.received.extend_from_slice(&bytes);
        Ok(true)
    }
}

const fn frame_bytes(frame: &Frame) -> usize {
    LENGTHS_BYTES + frame.header.len() + frame.payload.len()
}

/// The sending half of a stream, shared by the tasks of its responses.
///
/// Many responses are ready at the same time, because one sync covers many batches. If each task wrote
/// its own response, tokio would run the task of the connection after each of them, and it would send
/// one response per packet. So the first task waits until all ready tasks have run, and writes all
/// responses together.
#[derive(Debug)]
struct Answers {
    connection: Connection,
    stall: Duration,
    longest: Duration,
    ready: parking_lot::Mutex<Vec<Response>>,
    send: Mutex<SendStream>,
}

/// An encoded response. It holds its part of the limits until it is written.
#[derive(Debug)]
struct Response {
    chunks: Vec<Bytes>,
    /// When its last byte must be written. Earlier responses take their part of the time.
    deadline: Instant,
    _request: PendingRequest,
}

impl Answers {
    /// Writes a complete response, or leaves that to the task of an earlier one. If the client has
    /// disconnected, the reader of the stream notices.
    async fn put(
        &self,
        request: PendingRequest,
        correlation: u64,
        mut reply: Reply,
        budget: Option<ResponseBudget>,
    ) {
        if let Err(error) = &mut reply.answer {
            error.message = request.peer.session.broker().with_channel_names(&error.message);
        }

        let Some(mut chunks) = encoded(correlation, reply) else { return };
        // QUIC keeps the chunks until the client has acknowledged them, and drops them in order.
        drop(budget.and_then(|budget| budget.attach_to(&mut chunks)));

        let is_only = request.is_only();
        let deadline = Instant::now() + self.longest;
        if !self.add(Response { chunks, deadline, _request: request }) {
            return;
        }
        if !is_only {
            tokio::task::yield_now().await;
        }

        let mut send = self.send.lock().await;
        let responses = std::mem::take(&mut *self.ready());
        // The task of the connection does not run before all responses are written, unless the client
        // reads too slowly.
        for mut response in responses {
            // Usually the stream takes the whole response at once. Then no timer is needed.
            let Some(rest) = write_now(&mut send, &mut response.chunks).await else { continue };
            let written = timeout_at(response.deadline, self.write(&mut send, rest)).await;
            if !matches!(written, Ok(Ok(()))) {
                let stall = self.stall;
                let longest = self.longest;
                let reason = format!(
                    "the client read no byte of a response for {stall:?}, or not all of one for {longest:?}"
                );
                return close(&self.connection, CLOSE_STALLED, &reason);
            }
        }
    }

    /// Adds a response. Returns whether it is the first one, whose task writes all.
    fn add(&self, response: Response) -> bool {
        let mut ready = self.ready();
        ready.push(response);
        ready.len() == 1
    }

    fn ready(&self) -> parking_lot::MutexGuard<'_, Vec<Response>> {
        self.ready.lock()
    }

    /// Writes one response after the earlier ones. Fails if the client reads no byte for too long.
    async fn write(&self, send: &mut SendStream, mut rest: &mut [Bytes]) -> Result<(), Elapsed> {
        while !rest.is_empty() {
            match timeout(self.stall, send.write_chunks(rest)).await? {
                Ok(written) => rest = rest.get_mut(written.chunks..).unwrap_or_default(),
                Err(error) => {
                    tracing::trace!(%error, "the client of a response has disconnected");
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Writes as much as the stream takes without waiting. Returns the rest, if there is one.
async fn write_now<'a>(send: &mut SendStream, chunks: &'a mut [Bytes]) -> Option<&'a mut [Bytes]> {
    let written = tokio::select! {
        biased;
        written = send.write_chunks(chunks) => written.map_or(0, |written| written.chunks),
        () = std::future::ready(()) => 0,
    };
    chunks.get_mut(written..).filter(|rest| !rest.is_empty())
}

/// The bytes of a response. `None` if not even the error instead of it can be encoded.
fn encoded(correlation: u64, reply: Reply) -> Option<Vec<Bytes>> {
    let mut head = BytesMut::with_capacity(HEAD_BYTES);
    let payload_bytes = reply.payload.iter().map(Bytes::len).sum();
    let mut chunks = match encode_answer(correlation, &reply.answer, payload_bytes, &mut head) {
        Ok(()) => reply.payload,
        Err(error) => {
            encode_answer(correlation, &Reply::unsendable(&error).answer, 0, &mut head).ok()?;
            Vec::new()
        }
    };
    chunks.insert(0, head.freeze());
    Some(chunks)
}

/// An unanswered request. It holds its part of the connection's limits, and a stop waits for it.
#[derive(Debug)]
struct PendingRequest {
    peer: Arc<Peer>,
    _slot: OwnedSemaphorePermit,
    _share: Option<RequestShare>,
}

impl PendingRequest {
    fn new(peer: &Arc<Peer>, slot: OwnedSemaphorePermit, share: Option<RequestShare>) -> Self {
        peer.count_under_way(|requests| requests + 1);
        Self { peer: Arc::clone(peer), _slot: slot, _share: share }
    }

    /// Whether the connection has no other unanswered request.
    fn is_only(&self) -> bool {
        self.peer.requests.available_permits() + 1 >= self.peer.shared.clients.limits().requests
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.peer.count_under_way(|requests| requests.saturating_sub(1));
    }
}

impl Peer {
    /// Changes the number of unanswered requests. A stop waits for 0, so no other value wakes it.
    fn count_under_way(&self, change: impl FnOnce(usize) -> usize) {
        self.shared.under_way.send_if_modified(|requests| {
            *requests = change(*requests);
            *requests == 0
        });
    }
}

/// A stream whose client may not have acknowledged all responses. A stop waits for it.
struct OpenStream(Arc<Peer>);

impl OpenStream {
    fn new(peer: &Arc<Peer>) -> Self {
        peer.shared.streams.send_modify(|streams| *streams += 1);
        Self(Arc::clone(peer))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.shared.streams.send_modify(|streams| *streams = streams.saturating_sub(1));
    }
}

/// Serves a stream until the client has acknowledged the last response. A violation of the protocol
/// closes the connection.
pub(super) async fn serve(peer: Arc<Peer>, send: SendStream, mut reader: FrameReader<RecvStream>) {
    let open = OpenStream::new(&peer);
    let mut finishing = peer.shared.finishing.subscribe();
    let acknowledged = send.stopped();
    let answers = Arc::new(Answers {
        connection: peer.connection.clone(),
        stall: peer.shared.clients.limits().stall,
        longest: peer.shared.clients.limits().answer_longest(),
        ready: parking_lot::Mutex::default(),
        send: Mutex::new(send),
    });

    let error = loop {
        match take(&peer, &answers, &mut reader, &mut finishing).await {
            Ok(true) => {}
            // If the client closes the stream within a frame, only that request is lost.
            Ok(false) | Err(StreamEnd::Gone | StreamEnd::Broken(ProtocolError::CutShort { .. })) => {
                // The last response drops the sending half, which finishes the stream.
                // An incomplete request must not stay in memory meanwhile.
                drop((answers, reader));

                let is_gone = async {
                    drop(finishing.wait_for(|finishing| *finishing).await);
                    silence(&peer.connection).await;
                };
                tokio::select! {
                    // An error means that the connection is closed, so nobody will acknowledge
                    // anything.
                    _ = acknowledged => {}
                    () = is_gone => {}
                }
                return drop(open);
            }
            Err(StreamEnd::Broken(error)) => break error,
        }
    };

    peer.shared.clients.observer().counts().connections_broken.inc();
    tracing::info!(%error, from = %peer.connection.remote_address(), "a native stream violated the protocol, and its connection is closed");
    close(&peer.connection, CLOSE_PROTOCOL, &error.to_string());
}

/// Completes when the client has sent nothing for [`SILENCE`]. A live client acknowledges what it
/// receives. One that has ended without a close would delay a stop by seconds.
async fn silence(connection: &Connection) {
    let mut heard = None;
    while heard != Some(connection.stats().udp_rx.datagrams) {
        heard = Some(connection.stats().udp_rx.datagrams);
        tokio::time::sleep(SILENCE).await;
    }
}

/// Reads the next request and starts it. Returns `false` at the end of the stream, or once the node
/// finishes its streams.
async fn take(
    peer: &Arc<Peer>,
    answers: &Arc<Answers>,
    reader: &mut FrameReader<RecvStream>,
    finishing: &mut watch::Receiver<bool>,
) -> Result<bool, StreamEnd> {
    if *finishing.borrow() {
        return Ok(false);
    }

    peer.widen_window();
    let admit = |bytes| async move {
        tokio::select! {
            biased;
            share = peer.session.request_memory().take(bytes, peer.session.broker().may_write()) => Ok(Some(share)),
            _ = peer.connection.closed() => Err(StreamEnd::Gone),
        }
    };

    let within_quota = async {
        let Some(bytes) = reader.payload_bytes().await? else { return Ok(None) };
        let admitted = super::throttling::admit_payload(peer, bytes).await?;
        let next = reader.next(admit).await;
        if let Some(mut admitted) = admitted.filter(|_| next.is_ok()) {
            admitted.settle_produce();
        }
        next
    };

    let next = tokio::select! {
        biased;
        next = within_quota => next?,
        _ = finishing.wait_for(|finishing| *finishing) => None,
    };
    let Some((frame, share)) = next else { return Ok(false) };
    peer.check_address()?;
    peer.check_confirmed()?;

    // The semaphore is never closed.
    let slot = Arc::clone(&peer.requests).acquire_owned().await.map_err(|_| StreamEnd::Gone)?;
    let under_way = PendingRequest::new(peer, slot, share);
    let counts = peer.shared.clients.observer().counts();
    counts.requests.inc();

    let decoded = peer.session.threads().run(pin!(async { RequestFrame::decode(frame) })).await;
    let RequestFrame { correlation, request, payload } = match decoded {
        Ok(request) => request,
        Err(error) => {
            // Without a correlation id the node cannot answer.
            let Some(correlation) = error.correlation() else { return Err(error.into()) };
            counts.request_errors.inc();
            answers.put(under_way, correlation, Reply::undecodable(&error), None).await;
            return Ok(true);
        }
    };

    let api = request.name();
    let received = Instant::now();
    // Verifies and proposes a batch before the next frame is read.
    let answer = peer.session.threads().run(pin!(requests::begin(peer, request, payload))).await;
    let answer = peer.session.threads().run_later(answer);
    let answers = Arc::clone(answers);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            (reply, budget) = answer => {
                let counts = under_way.peer.shared.clients.observer().counts();
                counts.observe_request("native", api, received.elapsed());
                if reply.answer.is_err() {
                    counts.request_errors.inc();
                }
                answers.put(under_way, correlation, reply, budget).await;
            }
            _ = answers.connection.closed() => {}
        }
    });
    Ok(true)
}
