//! Builds the frame of a batch in memory. The frame is the batch as a segment stores it: with its offsets,
//! and behind a header with the chain (the running hash of the log's history).
//!
//! The writer needs the whole frame before it writes a byte. It can then compare the frame with a frame that
//! the file already has, and a failed write leaves the state of the log unchanged.

use bytes::Bytes;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{Chain, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::log::{AppendStamp, AppendedBatch};
use crate::segment::frame::{
    APPENDED, COMPACTED, FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES, chain_after,
};
use crate::segment::stored::BatchFacts;
use crate::segment::{FORMAT, LogTag};
use crate::storage::Position;
use crate::transactions::TransactionStep;

/// Bytes of a frame that are not shared with the received batch.
pub(crate) const HEAD_BYTES: usize = FRAME_HEADER_BYTES + PREFIX_BYTES;

/// A frame that is ready to be written at its position.
#[derive(Clone, Debug)]
pub(crate) struct PlannedFrame {
    pub(crate) position: Position,
    pub(crate) header: FrameHeader,
    /// Frame header and the first bytes of the batch.
    pub(crate) head: [u8; HEAD_BYTES],
    /// The rest of the batch, shared with the received buffer.
    pub(crate) rest: Bytes,
    pub(crate) batch: BatchFacts,
    pub(crate) appended: AppendedBatch,
    pub(crate) step: Option<TransactionStep>,
}

impl PlannedFrame {
    pub(crate) fn end(&self) -> Position {
        self.header.end(self.position)
    }
}

/// The state of a log before a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WritePoint {
    pub(crate) position: Position,
    pub(crate) end: Offset,
    pub(crate) chain: Chain,
    pub(crate) append_time: TimestampMs,
    pub(crate) synced_to: Position,
    pub(crate) tag: LogTag,
}

impl WritePoint {
    /// Moves behind `frame`.
    pub(crate) fn advance(&mut self, frame: &PlannedFrame) {
        self.position = frame.end();
        self.end = frame.batch.end();
        self.chain = frame.header.chain;
        self.append_time = frame.header.append_time;
    }
}

/// Length of the frame around `batch`.
pub(crate) fn frame_bytes(batch: &Batch) -> u64 {
    wide(batch.bytes().len()) + wide(FRAME_HEADER_BYTES)
}

/// Builds the frame of `batch` at `place`.
pub(crate) fn frame(place: &WritePoint, batch: &Batch, stamp: &AppendStamp) -> PlannedFrame {
    let append_time = stamp.append_time.max(place.append_time);
    let (prefix, rest) = batch.stamped(place.end, stamp.leader_epoch);
    let computed = || chain_after(place.chain, place.end, &[batch.chain_input()]);
    let chain = stamp.chain.unwrap_or_else(computed);
    let header = FrameHeader {
        crc32c: 0,
        frame_len: u32::try_from(frame_bytes(batch)).unwrap_or(u32::MAX),
        raft_index: stamp.raft_index,
        append_time,
        chain,
        synced_to: place.synced_to,
        log_tag: place.tag,
        format: FORMAT,
        kind: if stamp.chain.is_some() { COMPACTED } else { APPENDED },
    }
    .sealed(place.position, &prefix);

    let mut head = [0; HEAD_BYTES];
    let (frame, stamped) = head.split_at_mut(FRAME_HEADER_BYTES);
    frame.copy_from_slice(&header.encode());
    stamped.copy_from_slice(&prefix);

    let stored = BatchFacts {
        base_offset: place.end,
        leader_epoch: stamp.leader_epoch,
        ..BatchFacts::of(batch.header())
    };
    let appended = AppendedBatch { base_offset: place.end, last_offset: stored.last(), chain, append_time };
    let step = TransactionStep::of(batch.header(), batch.bytes());
    PlannedFrame { position: place.position, header, head, rest, batch: stored, appended, step }
}

/// Builds a marker at `place`. It has no batch and records that everything before it is durable.
pub(crate) fn mark(place: &WritePoint) -> FrameHeader {
    FrameHeader {
        crc32c: 0,
        frame_len: 48,
        raft_index: RaftIndex(place.end.get()),
        append_time: place.append_time,
        chain: place.chain,
        synced_to: place.synced_to,
        log_tag: place.tag,
        format: FORMAT,
        kind: APPENDED,
    }
    .sealed(place.position, &[])
}
