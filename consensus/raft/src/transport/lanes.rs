//! Shares one connection between votes, responses and the entries of many raft groups.
//!
//! In a single stream, a vote or a small append would wait for everything that another raft group has sent
//! before it. So messages travel in two **lanes**. The control lane carries votes, heartbeats and responses.
//! The append lane carries entries, and has a stream for each raft group. QUIC then decides about each
//! packet, and sends only as much as the link carries:
//!
//! 1. The control lane goes first.
//! 2. All other streams with data take turns: raft groups, RPCs and bulk transfers. They have the same
//!    priority, because quinn's priorities are strict: a stream with a lower priority would get no byte on a
//!    full link.
//!
//! Each lane has a limit in bytes, and a message counts for that limit until the peer has received it. So the
//! lanes never use up the flow control window of the connection, for which a vote would have to wait. If a lane
//! is at its limit, a stream may still queue messages as long as it holds less than an equal share of the
//! limit. So one busy raft group cannot shut the others out.
//!
//! One task sends on all streams, and one task receives. So the small messages of several raft groups share
//! packets.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::MIB;
use tokio::sync::{Semaphore, mpsc};

use super::echo;
use super::error::{RemoteEnd, TransportError};
use super::frames::{FRAME_HEAD, Fullness, Kind, broken_off, lane_head, lane_of, read_bytes, read_head};
use super::pieces::Pieces;
use super::settings::TransportTuning;
use super::shared::TransportState;
use crate::core::Lane;

/// Streams of the append lane. A cluster has no more raft groups.
pub(super) const APPEND_STREAMS_MAX: u32 = 1025;
/// Most bytes of the frames of one peer that have begun to arrive. A sender holds much less.
const ARRIVING_BYTES_MAX: usize = 256 * MIB;

/// One of the streams on which a node sends frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneStream {
    lane: Lane,
    number: u64,
}

impl LaneStream {
    /// The stream for the messages of a group on a lane.
    #[must_use]
    pub fn of(lane: Lane, group: GroupId) -> Self {
        let number = match lane {
            Lane::Control => 0,
            Lane::Append => group.get() % u64::from(APPEND_STREAMS_MAX),
        };
        Self { lane, number }
    }

    /// Whether its packets go before those of all other streams.
    #[must_use]
    pub const fn goes_first(self) -> bool {
        matches!(self.lane, Lane::Control)
    }
}

/// The send queues of one connection. Never blocks.
#[derive(Debug)]
pub(super) struct Outbox {
    queues: BTreeMap<LaneStream, Queue>,
    /// The bytes that each lane holds.
    lanes: BTreeMap<Lane, Arc<AtomicUsize>>,
    opened: mpsc::UnboundedSender<Drain>,
    frames_max: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Queue {
    frames: mpsc::Sender<Pieces>,
    bytes: Arc<AtomicUsize>,
}

/// The receiving half of a queue.
#[derive(Debug)]
pub(super) struct Drain {
    stream: LaneStream,
    frames: mpsc::Receiver<Pieces>,
}

/// Yields each queue of an [`Outbox`] at its first frame.
pub(super) type Drains = mpsc::UnboundedReceiver<Drain>;

impl Outbox {
    pub(super) fn new(tuning: &TransportTuning) -> (Self, Drains) {
        let (opened, drains) = mpsc::unbounded_channel();
        let outbox = Self {
            queues: BTreeMap::new(),
            lanes: BTreeMap::new(),
            opened,
            frames_max: tuning.queue_frames_max.max(1),
            bytes_max: tuning.queue_bytes_max,
        };
        (outbox, drains)
    }

    /// Queues a frame. False if the queue is full or its connection has ended.
    pub(super) fn push(&mut self, stream: LaneStream, head: Bytes, message: Pieces) -> bool {
        if !self.has_space(stream, message.bytes()) {
            return false;
        }

        let of_lane = self.lanes.entry(stream.lane).or_default();
        let queue = self.queues.entry(stream).or_insert_with(|| {
            let (sender, frames) = mpsc::channel(self.frames_max);
            // After the end of the connection, the queue is closed too.
            drop(self.opened.send(Drain { stream, frames }));
            Queue { frames: sender, bytes: Arc::default() }
        });
        let counters = [Arc::clone(of_lane), Arc::clone(&queue.bytes)];
        queue.frames.try_send(counted_frame(head, message, counters)).is_ok()
    }

    fn has_space(&self, stream: LaneStream, bytes: usize) -> bool {
        let held = |counter: &Arc<AtomicUsize>| counter.load(Ordering::Relaxed);
        if self.lanes.get(&stream.lane).map_or(0, held) < self.bytes_max {
            return true;
        }

        let busy = self.queues.values().filter(|queue| held(&queue.bytes) > 0).count();
        let own = self.queues.get(&stream).map_or(0, |queue| held(&queue.bytes));
        own + bytes <= self.bytes_max / (busy + 1)
    }
}

/// The last piece of a frame. quinn drops it when the peer has acknowledged the whole frame.
struct LastPiece {
    piece: Bytes,
    frame_bytes: usize,
    counters: [Arc<AtomicUsize>; 2],
}

impl AsRef<[u8]> for LastPiece {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

impl Drop for LastPiece {
    fn drop(&mut self) {
        for counter in &self.counters {
            counter.fetch_sub(self.frame_bytes, Ordering::Relaxed);
        }
    }
}

/// A frame that adds its size to `counters` as long as it is in memory.
fn counted_frame(head: Bytes, message: Pieces, counters: [Arc<AtomicUsize>; 2]) -> Pieces {
    let frame_bytes = head.len() + message.bytes();
    for counter in &counters {
        counter.fetch_add(frame_bytes, Ordering::Relaxed);
    }

    let mut pieces = message.0;
    pieces.retain(|piece| !piece.is_empty());
    pieces.insert(0, head);
    let piece = pieces.pop().unwrap_or_default();
    pieces.push(Bytes::from_owner(LastPiece { piece, frame_bytes, counters }));
    Pieces(pieces)
}

/// Sends queued frames until the connection ends, and returns the reason.
pub(super) async fn send(
    shared: Arc<TransportState>,
    connection: quinn::Connection,
    node: NodeId,
    mut drains: Drains,
) -> TransportError {
    let mut streams = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(drain) = drains.recv() => streams.push(send_stream(&shared, &connection, node, drain)),
            Some(cause) = streams.next() => return cause,
            else => return TransportError::Stopped,
        }
    }
}

async fn send_stream(
    shared: &TransportState,
    connection: &quinn::Connection,
    node: NodeId,
    mut drain: Drain,
) -> TransportError {
    let lost = |source| TransportError::from_closed(RemoteEnd::Node(node), source);
    let refused = || {
        let deaf = TransportError::Malformed { node, what: "lane: it stopped reading" };
        connection.close_reason().map_or(deaf, lost)
    };
    let mut stream = match connection.open_uni().await {
        Ok(stream) => stream,
        Err(source) => return lost(source),
    };

    // All other streams have the default of quinn, which is 0.
    let priority = i32::from(drain.stream.goes_first());
    if stream.set_priority(priority).is_err()
        || stream.write_all(&lane_head(drain.stream.lane)).await.is_err()
    {
        return refused();
    }

    while let Some(mut frame) = drain.frames.recv().await {
        let frame_bytes = frame.bytes();
        if stream.write_all_chunks(&mut frame.0).await.is_err() {
            return refused();
        }
        shared.metrics.frames_sent.inc();
        shared.metrics.bytes_sent.inc_by(wide(frame_bytes));
    }
    TransportError::Stopped
}

/// Receives the frames of a peer until the connection ends, and returns the reason. Drops those of a guest.
pub(super) async fn receive(
    shared: Arc<TransportState>,
    connection: quinn::Connection,
    node: NodeId,
    member: Arc<AtomicBool>,
) -> TransportError {
    let arriving = Semaphore::new(ARRIVING_BYTES_MAX);
    let receiver = Receiver { shared, node, member, arriving, has_control: AtomicBool::new(false) };
    let mut streams = FuturesUnordered::new();
    let mut accepted = std::pin::pin!(connection.accept_uni());
    loop {
        tokio::select! {
            stream = &mut accepted => match stream {
                Ok(stream) => {
                    streams.push(receiver.read_stream(stream));
                    accepted.set(connection.accept_uni());
                }
                Err(source) => return TransportError::from_closed(RemoteEnd::Node(node), source),
            },
            Some(Err(cause)) = streams.next() => return cause,
        }
    }
}

/// What the streams of one peer share.
struct Receiver {
    shared: Arc<TransportState>,
    node: NodeId,
    member: Arc<AtomicBool>,
    /// One permit for each byte of [`ARRIVING_BYTES_MAX`].
    arriving: Semaphore,
    has_control: AtomicBool,
}

impl Receiver {
    async fn read_stream(&self, mut stream: quinn::RecvStream) -> Result<Infallible, TransportError> {
        let lane = self.read_lane(&mut stream).await?;
        loop {
            let (kind, message) = self.read_frame(&mut stream).await?;
            self.deliver(lane, kind, message)?;
            // Reading never waits while data is available, so let the connection's own task run too.
            tokio::task::consume_budget().await;
        }
    }

    async fn read_lane(&self, stream: &mut quinn::RecvStream) -> Result<Lane, TransportError> {
        let mut head = [0; 4];
        stream.read_exact(&mut head).await.map_err(|error| broken_off(error, self.node))?;
        let is_allowed =
            |lane: &Lane| *lane == Lane::Append || !self.has_control.swap(true, Ordering::Relaxed);
        lane_of(head).filter(is_allowed).ok_or(TransportError::Malformed { node: self.node, what: "lane" })
    }

    async fn read_frame(&self, stream: &mut quinn::RecvStream) -> Result<(Kind, Bytes), TransportError> {
        let node = self.node;
        let (length, kind) = read_head(stream, node).await?;
        let Ok(_permits) = self.arriving.try_acquire_many(u32::try_from(length).unwrap_or(u32::MAX)) else {
            let bytes = wide(ARRIVING_BYTES_MAX - self.arriving.available_permits() + length);
            let max = wide(ARRIVING_BYTES_MAX);
            return Err(TransportError::TooLarge { node, what: "set of unfinished messages", bytes, max });
        };
        let message = read_bytes(stream, length, node).await?;

        self.shared.metrics.frames_received.inc();
        self.shared.metrics.bytes_received.inc_by(wide(FRAME_HEAD + length));
        Ok((kind, message))
    }

    fn deliver(&self, lane: Lane, kind: Kind, message: Bytes) -> Result<(), TransportError> {
        let Self { shared, node, .. } = self;
        if !self.member.load(Ordering::Acquire) {
            shared.metrics.dropped_guest().inc();
            return Ok(());
        }

        match kind {
            Kind::Raft(group) => shared.events.message(*node, lane, group, message),
            Kind::EchoRequest => echo::requested(shared, *node, message)?,
            Kind::EchoResponse => echo::responded(shared, *node, &message)?,
            Kind::DiskFull => shared.events.disk_full(*node, Fullness::decode(&message)),
        }
        Ok(())
    }
}
