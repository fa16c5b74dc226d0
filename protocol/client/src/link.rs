//! A connection to one node: the greeting, three streams with pipelined requests, and the detection
//! of dead nodes.
//!
//! - Each connection has three lanes, and each lane is a stream: [`Lane::Control`] (the first
//!   stream, which starts with the greeting), [`Lane::Produce`] and [`Lane::Fetch`]. So fetched
//!   batches never delay acknowledgements.
//! - The caller writes a request itself, while it holds the lane's lock. So the requests of one
//!   caller keep their order, and no hand-over to another task delays them. If a caller is
//!   cancelled during a write, half a frame remains in the stream. The next caller detects this and
//!   closes the connection.
//! - One task per lane reads the answers and passes them to the waiting callers by correlation id.
//! - The watch counts ticks without a datagram from the node while answers are outstanding.
//!   Keep-alives make a live node send an acknowledgement every 50 ms, so 150 ms of silence mean
//!   that it is dead or unreachable. The watch counts ticks instead of time, so that it does not
//!   blame the node if this process itself got no processor time.
//!
//! A node that only gets no processor time is silent too. That costs little if the client can send
//! the request again. But the outcome of a request that must not be repeated, such as the creation
//! of a channel, would be unknown for no reason. So such a request waits until the idle timeout of
//! QUIC. All other requests that were written fail at once, and new ones use another connection.
//! Only a caller whose write waits for a full window also waits for that timeout.
//!
//! A stopping node finishes its half of each lane: it accepts no more requests there, but answers
//! may still arrive on other lanes. The client keeps that connection, and opens a new one for
//! further requests.
//!
//! When a connection ends, every waiting request gets a [`LinkError`] that says whether the request
//! was sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tidelog_messages::protocol::{
    AnswerFrame, Frame, FrameLimits, Hello, HelloAnswer, LoginProof, ProtocolError, Request, Welcome,
    encode_request,
};
use tidelog_wire::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

mod watch;

use crate::options::ClientOptions;
use watch::UnansweredCount;

/// Most unanswered requests on one lane.
const PENDING_MAX: usize = 4096;
/// Most unanswered fetches at one node, whatever limit the node offers.
const FETCHES_MAX: usize = 1024;
/// Size of one read, unless a frame needs more.
const READ_BYTES: usize = 64 * 1024;

/// A stream of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Small requests.
    Control,
    /// Batches from the client to the node.
    Produce,
    /// Batches from the node to the client.
    Fetch,
}

/// Why a connection did not deliver a request or its answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkError {
    /// The connection ended. The request may have arrived.
    #[error("the connection to node {node} ended: {reason}")]
    Lost { node: NodeId, reason: String },
    /// The node stopped sending. The request may have arrived.
    #[error("node {node} has sent nothing for {} ms", silence.as_millis())]
    Silent { node: NodeId, silence: Duration },
    /// Too many requests are unanswered. The request was not sent.
    #[error("{PENDING_MAX} requests to node {node} are unanswered already")]
    Full { node: NodeId },
    /// The node is stopping and accepts no more requests. The request was not sent.
    #[error("node {node} is stopping and accepts no more requests")]
    Finished { node: NodeId },
    /// The node is stopping and has sent its last answer. The request may have arrived.
    #[error("node {node} stopped without an answer")]
    Unanswered { node: NodeId },
    /// The node violates the protocol. The request may have arrived.
    #[error("node {node}: {source}")]
    Protocol { node: NodeId, source: ProtocolError },
}

/// Permit for a fetch. Other requests need none.
pub(crate) type FetchPermit = Option<OwnedSemaphorePermit>;

/// A caller that waits for an answer, and its permit. A cancelled caller does not release the
/// permit, because the node still processes the request.
struct AnswerWaiter {
    answer: oneshot::Sender<Result<AnswerFrame, LinkError>>,
    /// Whether the client will not send the request again if its outcome is unknown.
    is_only_attempt: bool,
    _permit: FetchPermit,
}

#[derive(Default)]
struct AnswerWaiters {
    by_correlation: BTreeMap<u64, AnswerWaiter>,
    /// Why the lane takes no more requests.
    refusal: Option<LinkError>,
}

/// Receives the answer.
pub(crate) type AnswerReceiver = oneshot::Receiver<Result<AnswerFrame, LinkError>>;

/// Unanswered requests of one lane.
struct PendingRequests {
    waiting: Mutex<AnswerWaiters>,
    /// Received bytes of answers.
    received_bytes: AtomicU64,
    owed: Arc<UnansweredCount>,
}

struct LaneState {
    /// `None` during a write. If it is still `None` afterwards, the stream ends in half a frame.
    send: tokio::sync::Mutex<Option<quinn::SendStream>>,
    pending: Arc<PendingRequests>,
}

/// A connection to one node, after the greeting.
pub(crate) struct Link {
    pub(crate) node: NodeId,
    pub(crate) welcome: Welcome,
    connection: quinn::Connection,
    lanes: [LaneState; 3],
    next_correlation: AtomicU64,
    /// Permits for fetches. Fetches may wait at the node for a long time, so they use at most half
    /// of its request slots.
    fetches: Arc<Semaphore>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.connection.close(0_u32.into(), b"client is done");
    }
}

impl Link {
    /// Greets the node at the other end of `connection` and opens the lanes.
    pub(crate) async fn greet(
        node: NodeId,
        connection: quinn::Connection,
        proof: Option<LoginProof>,
        options: &ClientOptions,
    ) -> Result<Arc<Self>, LinkError> {
        let client = options.name.as_str();
        let lost = |reason: String| LinkError::Lost { node, reason };
        let refused = |source| LinkError::Protocol { node, source };
        let open = async || connection.open_bi().await.map_err(|error| lost(error.to_string()));
        let (mut send, mut receive) = open().await?;
        let mut hello = BytesMut::new();
        Hello::new(client).encode(&mut hello).map_err(refused)?;
        if let Some(proof) = proof {
            proof.encode(&mut hello).map_err(refused)?;
        }

        send.write_all(&hello).await.map_err(|error| lost(error.to_string()))?;
        let mut received = BytesMut::new();
        let frame = read_frame(&mut receive, &mut received, node, &AtomicU64::new(0)).await?;
        let welcome = match HelloAnswer::decode(&frame).map_err(refused)? {
            HelloAnswer::Welcome(welcome) => welcome,
            HelloAnswer::Refused(refusal) => {
                let hello = Hello::new(client);
                return Err(refused(ProtocolError::Version {
                    asked_lowest: hello.version_lowest,
                    asked_highest: hello.version_highest,
                    spoken_lowest: refusal.version_lowest,
                    spoken_highest: refusal.version_highest,
                }));
            }
        };

        let owed = Arc::new(UnansweredCount::default());
        let lane = |send, receive, received| {
            let waiting = Mutex::default();
            let received_bytes = AtomicU64::new(0);
            let pending = Arc::new(PendingRequests { waiting, received_bytes, owed: owed.clone() });
            let reader = Reader { node, connection: connection.clone(), pending: pending.clone() };
            tokio::spawn(reader.run(receive, received));
            LaneState { send: tokio::sync::Mutex::new(Some(send)), pending }
        };

        let control = lane(send, receive, received);
        let (send, receive) = open().await?;
        let produce = lane(send, receive, BytesMut::new());
        let (send, receive) = open().await?;
        let fetch = lane(send, receive, BytesMut::new());
        let lanes = [control, produce, fetch];
        let pending = lanes.each_ref().map(|lane| lane.pending.clone());
        tokio::spawn(leave_if_silent(node, connection.clone(), owed.clone(), pending, options.silence));

        let slots = usize::try_from(welcome.limits.requests_max).unwrap_or(usize::MAX);
        let fetches = Arc::new(Semaphore::new((slots / 2).clamp(1, FETCHES_MAX)));
        Ok(Arc::new(Self { node, welcome, connection, lanes, next_correlation: AtomicU64::new(1), fetches }))
    }

    /// Whether the connection can carry requests.
    pub(crate) fn is_alive(&self) -> bool {
        self.connection.close_reason().is_none() && self.lanes.iter().all(|lane| lane.pending.is_open())
    }

    /// Closes the connection with `reason`. All waiting callers get an error.
    pub(crate) fn close(&self, reason: &str) {
        self.connection.close(1_u32.into(), reason.as_bytes());
    }

    /// Waits for a permit to fetch. Returns `None` for other lanes, which need no permit.
    pub(crate) async fn fetch_permit(&self, lane: Lane) -> FetchPermit {
        match lane {
            Lane::Fetch => self.fetches.clone().acquire_owned().await.ok(),
            Lane::Control | Lane::Produce => None,
        }
    }

    /// Received bytes of answers on a lane. While this number grows, a late answer is still
    /// arriving.
    pub(crate) fn received_bytes(&self, lane: Lane) -> u64 {
        self.lane(lane).pending.received_bytes.load(Ordering::Relaxed)
    }

    const fn lane(&self, lane: Lane) -> &LaneState {
        let [control, produce, fetch] = &self.lanes;
        match lane {
            Lane::Control => control,
            Lane::Produce => produce,
            Lane::Fetch => fetch,
        }
    }

    /// Sends a request and its payload. Returns a receiver for the answer. The permit is released
    /// when the answer has arrived.
    ///
    /// Consecutive requests of one caller arrive in order.
    pub(crate) async fn send(
        &self,
        lane: Lane,
        request: &Request,
        payload: Bytes,
        permit: FetchPermit,
    ) -> Result<AnswerReceiver, LinkError> {
        let node = self.node;
        let lane = self.lane(lane);
        let correlation = self.next_correlation.fetch_add(1, Ordering::Relaxed);
        let mut head = BytesMut::with_capacity(128);
        encode_request(correlation, request, payload.len(), &mut head)
            .map_err(|source| LinkError::Protocol { node, source })?;

        let mut guard = lane.send.lock().await;
        let (answer, awaited) = oneshot::channel();
        // A batch has sequence numbers, with which its producer can repeat it.
        let is_only_attempt = !request.is_repeatable() && !request.appends_batch();
        lane.pending.add(correlation, AnswerWaiter { answer, is_only_attempt, _permit: permit }, node)?;

        let Some(mut send) = guard.take() else {
            self.close("a request was cancelled while it was sent");
            return Err(LinkError::Lost {
                node,
                reason: "a request was cancelled while it was sent".to_owned(),
            });
        };

        let mut chunks = [head.freeze(), payload];
        let written = send.write_all_chunks(&mut chunks).await;
        *guard = Some(send);
        if let Err(error) = written {
            // The readers detect the end and inform all waiting callers.
            self.close(&error.to_string());
        }
        Ok(awaited)
    }
}

impl PendingRequests {
    fn add(&self, correlation: u64, waiting: AnswerWaiter, node: NodeId) -> Result<(), LinkError> {
        let mut waiters = self.waiting.lock();
        if let Some(refusal) = &waiters.refusal {
            return Err(refusal.clone());
        }
        if waiters.by_correlation.len() >= PENDING_MAX {
            return Err(LinkError::Full { node });
        }

        waiters.by_correlation.insert(correlation, waiting);
        self.owed.more();
        Ok(())
    }

    fn take(&self, correlation: u64) -> Option<AnswerWaiter> {
        let waiting = self.waiting.lock().by_correlation.remove(&correlation)?;
        self.owed.fewer(1);
        Some(waiting)
    }

    fn is_open(&self) -> bool {
        self.waiting.lock().refusal.is_none()
    }

    fn is_empty(&self) -> bool {
        self.waiting.lock().by_correlation.is_empty()
    }

    /// Fails all waiting requests with `error`, and all later ones with `later`.
    fn end(&self, error: &LinkError, later: LinkError) {
        self.fail(|_| true, error, later);
    }

    /// As [`PendingRequests::end`], but only for the waiting requests that are `chosen`.
    fn fail(&self, chosen: impl Fn(&AnswerWaiter) -> bool, error: &LinkError, later: LinkError) {
        let mut waiters = self.waiting.lock();
        waiters.refusal = Some(later);
        for (_, waiter) in waiters.by_correlation.extract_if(.., |_, waiter| chosen(waiter)) {
            self.owed.fewer(1);
            // A cancelled caller no longer receives the error.
            drop(waiter.answer.send(Err(error.clone())));
        }
    }
}

/// Once the node is silent, fails the requests that the client can repeat. Closes the connection unless others remain.
async fn leave_if_silent(
    node: NodeId,
    connection: quinn::Connection,
    owed: Arc<UnansweredCount>,
    lanes: [Arc<PendingRequests>; 3],
    silence: Duration,
) {
    if !watch::falls_silent(&connection, &owed, silence).await {
        return;
    }

    let error = LinkError::Silent { node, silence };
    for lane in &lanes {
        lane.fail(|waiter| !waiter.is_only_attempt, &error, error.clone());
    }
    if lanes.iter().all(|lane| lane.is_empty()) {
        connection.close(2_u32.into(), b"the node sends nothing");
    }
}

/// Reads the answers of one lane until the connection ends.
struct Reader {
    node: NodeId,
    connection: quinn::Connection,
    pending: Arc<PendingRequests>,
}

impl Reader {
    async fn run(self, mut receive: quinn::RecvStream, mut received: BytesMut) {
        let error = loop {
            let received_bytes = &self.pending.received_bytes;
            let frame = match read_frame(&mut receive, &mut received, self.node, received_bytes).await {
                Ok(frame) => frame,
                Err(error) => break error,
            };
            let (waiting, answer) = match AnswerFrame::decode(frame) {
                Ok(answer) => (self.pending.take(answer.correlation), Ok(answer)),
                Err(source) => {
                    let waiting = source.correlation().and_then(|correlation| self.pending.take(correlation));
                    let error = LinkError::Protocol { node: self.node, source };
                    if waiting.is_none() {
                        break error;
                    }
                    (waiting, Err(error))
                }
            };

            if let Some(waiting) = waiting {
                drop(waiting.answer.send(answer));
            }
        };

        if let LinkError::Finished { node } = error {
            return self.pending.end(&LinkError::Unanswered { node }, error);
        }
        self.connection.close(1_u32.into(), error.to_string().as_bytes());
        self.pending.end(&error, error.clone());
    }
}

/// Reads the next frame. Adds received bytes to `received_bytes` as they arrive.
async fn read_frame(
    receive: &mut quinn::RecvStream,
    received: &mut BytesMut,
    node: NodeId,
    received_bytes: &AtomicU64,
) -> Result<Frame, LinkError> {
    let refused = |source| LinkError::Protocol { node, source };
    loop {
        if let Some(frame) = Frame::take(received, FrameLimits::ANSWERS).map_err(refused)? {
            return Ok(frame);
        }

        let missing = Frame::missing_bytes(received, FrameLimits::ANSWERS).map_err(refused)?;
        match receive.read_chunk(missing.max(READ_BYTES), true).await {
            Ok(Some(chunk)) => {
                received_bytes.fetch_add(u64::try_from(chunk.bytes.len()).unwrap_or(0), Ordering::Relaxed);
                received.extend_from_slice(&chunk.bytes);
            }
            Ok(None) => {
                Frame::check_end(received).map_err(refused)?;
                return Err(LinkError::Finished { node });
            }
            // The text of this error does not have its cause.
            Err(quinn::ReadError::ConnectionLost(cause)) => {
                return Err(LinkError::Lost { node, reason: cause.to_string() });
            }
            Err(error) => return Err(LinkError::Lost { node, reason: error.to_string() }),
        }
    }
}
