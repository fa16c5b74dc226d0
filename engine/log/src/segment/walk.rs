//! Reads the frames (stored batches) of a segment file in order, and verifies each frame.
//!
//! A [`Walk`] reads ahead in large pieces and returns one frame at a time. At the first frame that does not
//! verify, it stops and returns the reason.
//!
//! The length of a damaged frame cannot be trusted, so the start of the next frame is unknown.
//! [`Walk::resync`] searches for it, byte by byte. That is safe because the checksum of a frame covers its
//! position and its log, so bytes inside a record, or a frame from another position, are not mistaken for the
//! next frame.

use std::io;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, Offset};
use tidelog_wire::lengths::{narrow, wide};

use super::LogTag;
use super::frame::{APPENDED, FRAME_HEADER_BYTES, FrameFault, FrameHeader, PREFIX_BYTES, chain_after};
use super::stored::{BATCH_HEADER_BYTES, BatchFacts};
use crate::storage::{File, Position};

/// Bytes per read.
const READ_AHEAD: usize = 256 << 10;

/// How much of each frame is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The header checksum and the position. Enough to find a frame.
    Headers,
    /// Also the checksum of the batch, its offset and the chain.
    Full,
}

/// The offset and the chain that the next frame must continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Continuation {
    pub(crate) offset: Offset,
    pub(crate) chain: Chain,
}

/// A verified frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VerifiedFrame {
    pub(crate) position: Position,
    pub(crate) header: FrameHeader,
    /// `None` for a marker and a gap.
    pub(crate) batch: Option<BatchFacts>,
}

impl VerifiedFrame {
    pub(crate) fn end(&self) -> Position {
        self.header.end(self.position)
    }

    /// The log's end offset after this frame.
    pub(crate) fn ends(&self) -> Offset {
        self.batch.map_or(Offset(self.header.raft_index.get()), |batch| batch.end())
    }

    /// The log's end offset before this frame. A marker and a gap state it; a batch has it as its base
    /// offset.
    pub(crate) fn begins(&self) -> Offset {
        match (self.batch, self.header.gap()) {
            (Some(batch), _) => batch.base_offset,
            (None, Some(gap)) => gap.start,
            (None, None) => Offset(self.header.raft_index.get()),
        }
    }

    /// Whether this frame stands for removed records.
    pub(crate) fn is_gap(&self) -> bool {
        self.header.gap().is_some()
    }
}

/// Result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A verified frame.
    Frame(VerifiedFrame),
    /// The limit was reached, or only zeros follow where a header would be.
    End,
    /// The bytes are not a valid next frame.
    Fault(FrameFault),
}

/// Reads the frames of one file.
pub(crate) struct Walk<'a> {
    file: &'a dyn File,
    tag: LogTag,
    depth: Depth,
    position: Position,
    /// Upper bound for the end of the frames.
    limit: u64,
    /// `None` after a resync, until the next frame states offset and chain.
    expected: Option<Continuation>,
    buffer: Vec<u8>,
    buffer_at: u64,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(
        file: &'a dyn File,
        tag: LogTag,
        depth: Depth,
        from: Position,
        limit: u64,
        expected: Option<Continuation>,
    ) -> Self {
        Self { file, tag, depth, position: from, limit, expected, buffer: Vec::new(), buffer_at: 0 }
    }

    /// Returns the next frame. After [`Step::End`] or [`Step::Fault`], returns the same result
    /// again.
    pub(crate) fn step(&mut self) -> io::Result<Step> {
        let at = self.position.get();
        if at >= self.limit {
            return Ok(Step::End);
        }

        let Some(head) = self.bytes(at, FRAME_HEADER_BYTES)? else {
            return self.short_rest(at);
        };
        if head.iter().all(|byte| *byte == 0) {
            return Ok(Step::End);
        }

        match self.frame(at)? {
            Ok(walked) => {
                self.go_behind(&walked);
                Ok(Step::Frame(walked))
            }
            Err(fault) => Ok(Step::Fault(fault)),
        }
    }

    /// Handles a rest that is shorter than a header: the end if it is all zeros, otherwise a fault.
    fn short_rest(&mut self, at: u64) -> io::Result<Step> {
        let rest = narrow(self.limit.saturating_sub(at));
        let zeros = self.bytes(at, rest)?.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0));
        Ok(if zeros { Step::End } else { Step::Fault(FrameFault::Short) })
    }

    /// Searches for the next valid frame of this log after a fault and returns it. The walk
    /// continues after that frame. Returns `None` if there is no valid frame up to the limit.
    pub(crate) fn resync(&mut self) -> io::Result<Option<VerifiedFrame>> {
        let mut at = match self.depth {
            // The record count of the last batch was not verified. The frame at this position may
            // be the valid one.
            Depth::Headers => self.position.get(),
            Depth::Full => self.position.get().saturating_add(1),
        };
        while at.saturating_add(wide(FRAME_HEADER_BYTES)) <= self.limit {
            self.expected = None;
            let candidate = self.tag_at(at)?;
            if candidate && let Ok(walked) = self.frame(at)? {
                self.go_behind(&walked);
                return Ok(Some(walked));
            }
            at = at.saturating_add(1);
        }
        Ok(None)
    }

    /// Returns the next valid frame of this log, whatever is before it. `None`: there is none up to
    /// the limit.
    pub(crate) fn next_valid(&mut self) -> io::Result<Option<VerifiedFrame>> {
        match self.step()? {
            Step::Frame(walked) => Ok(Some(walked)),
            Step::End | Step::Fault(_) => self.resync(),
        }
    }

    fn go_behind(&mut self, walked: &VerifiedFrame) {
        self.position = walked.end();
        self.expected = Some(Continuation { offset: walked.ends(), chain: walked.header.chain });
    }

    /// Whether a frame of this log could begin at `at`. Compares only the tag, which is cheaper
    /// than a checksum.
    fn tag_at(&mut self, at: u64) -> io::Result<bool> {
        let tag = self.tag.0.to_le_bytes();
        let found = self.bytes(at, FRAME_HEADER_BYTES)?.and_then(|head| head.get(40..44));
        Ok(found == Some(&tag))
    }

    /// Verifies the frame at `at`. Until the header checksum holds, reads only the header and the
    /// batch bytes that this checksum covers, so a corrupt length field cannot cause a large read.
    fn frame(&mut self, at: u64) -> io::Result<Result<VerifiedFrame, FrameFault>> {
        let position = Position(at);
        let tag = self.tag;
        let limit = self.limit;
        let Some(head) = self.bytes(at, FRAME_HEADER_BYTES)? else { return Ok(Err(FrameFault::Short)) };
        let header = match FrameHeader::decode(head) {
            Ok(header) => header,
            Err(fault) => return Ok(Err(fault)),
        };

        if let Err(fault) = header.check_length() {
            return Ok(Err(fault));
        }
        if header.is_marker() {
            let verified = header.verify(position, &[], tag).and_then(|()| self.verify_marker(&header));
            return Ok(verified.map(|()| VerifiedFrame { position, header, batch: None }));
        }
        if header.end(position).get() > limit {
            return Ok(Err(FrameFault::Short));
        }

        let batch_at = at.saturating_add(wide(FRAME_HEADER_BYTES));
        let Some(prefix) = self.bytes(batch_at, PREFIX_BYTES)? else { return Ok(Err(FrameFault::Short)) };
        if let Err(fault) = header.verify(position, prefix, tag) {
            return Ok(Err(fault));
        }

        let batch_len = narrow(u64::from(header.frame_len)).saturating_sub(FRAME_HEADER_BYTES);
        let wanted = match self.depth {
            Depth::Headers => BATCH_HEADER_BYTES,
            Depth::Full => batch_len,
        };
        let depth = self.depth;
        let expected = self.expected;
        let Some(batch) = self.bytes(batch_at, wanted)? else { return Ok(Err(FrameFault::Short)) };

        Ok(verify_batch(&header, batch, batch_len, depth, expected).map(|batch| VerifiedFrame {
            position,
            header,
            batch: Some(batch),
        }))
    }

    /// The batch of the frame that the last step returned.
    pub(crate) fn batch_bytes(&mut self, walked: &VerifiedFrame) -> io::Result<Bytes> {
        let at = walked.position.get().saturating_add(wide(FRAME_HEADER_BYTES));
        let len = narrow(walked.end().get().saturating_sub(at));
        Ok(self.bytes(at, len)?.map(Bytes::copy_from_slice).unwrap_or_default())
    }

    /// Verifies a marker, which must state the current end offset and chain of the log, or a gap, which must
    /// begin there.
    fn verify_marker(&self, header: &FrameHeader) -> Result<(), FrameFault> {
        let gap = header.gap();
        let found = gap.as_ref().map_or(Offset(header.raft_index.get()), |gap| gap.start);
        match (self.depth, self.expected) {
            (Depth::Full, Some(expected)) if expected.offset != found => {
                Err(FrameFault::BaseOffset { expected: expected.offset, found })
            }
            (Depth::Full, Some(expected)) if gap.is_none() && expected.chain != header.chain => {
                Err(FrameFault::Chain { expected: expected.chain.get(), found: header.chain.get() })
            }
            (Depth::Full | Depth::Headers, _) => Ok(()),
        }
    }

    /// Returns `len` bytes at `at`, or `None` if they reach beyond the limit.
    fn bytes(&mut self, at: u64, len: usize) -> io::Result<Option<&[u8]>> {
        if at.saturating_add(wide(len)) > self.limit {
            return Ok(None);
        }

        let buffered = at
            .checked_sub(self.buffer_at)
            .is_some_and(|skip| skip.saturating_add(wide(len)) <= wide(self.buffer.len()));
        if !buffered {
            let whole = (self.limit - at).min(wide(READ_AHEAD.max(len)));
            // Keeps the bytes that it has already.
            let known = at.checked_sub(self.buffer_at).map_or(usize::MAX, narrow).min(self.buffer.len());
            self.buffer.drain(..known);

            let from = self.buffer.len();
            self.buffer.resize(narrow(whole), 0);
            self.buffer_at = at;

            let rest = self.buffer.get_mut(from..).unwrap_or_default();
            if let Err(error) = self.file.read_at(Position(at + wide(from)), rest) {
                self.buffer.clear();
                return Err(error);
            }
        }

        let skip = narrow(at - self.buffer_at);
        Ok(self.buffer.get(skip..skip + len))
    }
}

/// Verifies a batch against its frame, which is already verified, and against the expected offset
/// and chain.
pub(crate) fn verify_batch(
    header: &FrameHeader,
    bytes: &[u8],
    batch_len: usize,
    depth: Depth,
    expected: Option<Continuation>,
) -> Result<BatchFacts, FrameFault> {
    let batch = BatchFacts::decode(bytes).ok_or(FrameFault::Short)?;
    if batch.len != wide(batch_len) {
        return Err(FrameFault::BatchLength { expected: wide(batch_len), found: batch.len });
    }
    if let Some(expected) = expected
        && batch.base_offset != expected.offset
    {
        return Err(FrameFault::BaseOffset { expected: expected.offset, found: batch.base_offset });
    }

    match depth {
        Depth::Headers => {}
        Depth::Full => {
            batch.matches(bytes).map_err(|found| FrameFault::BatchChecksum { expected: batch.crc, found })?;
            if let Some(expected) = expected.filter(|_| header.kind == APPENDED) {
                let tail = bytes.get(16..).unwrap_or_default();
                let chain = chain_after(expected.chain, batch.base_offset, &[tail]);
                if chain != header.chain {
                    return Err(FrameFault::Chain { expected: chain.get(), found: header.chain.get() });
                }
            }
        }
    }
    Ok(batch)
}

#[cfg(test)]
mod tests;
