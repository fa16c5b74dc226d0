//! Verifies a sealed (complete) segment file while it is copied.
//!
//! A copy must not pass damage on, and a separate verification would read the large file twice. So the bytes
//! are checked as they pass:
//!
//! 1. The header must belong to the expected cluster, log and base offset.
//! 2. Each frame (stored batch) must have valid checksums, and must continue the previous frame: its
//!    position, its offset and its chain (the running hash of the log's history).
//! 3. After the expected last frame, only the index and the footer may follow. They must have the bytes that
//!    sealing writes after these frames.
//!
//! The bytes arrive in pieces of any length. At most one incomplete frame is kept between two pieces,
//! whatever its length field states.
//!
//! Not here: a file that is already complete ([`super::verify_file`]).

use tidelog_wire::ids::{ClusterId, LeaderEpoch, TimestampMs};
use tidelog_wire::lengths::{narrow, wide};

use super::SegmentFile;
use crate::segment::LogTag;
use crate::segment::digest::Digest;
use crate::segment::frame::{FRAME_HEADER_BYTES, FrameFault, FrameHeader, PREFIX_BYTES};
use crate::segment::header::{HeaderFault, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::summary::Summary;
use crate::segment::walk::{Continuation, Depth, VerifiedFrame, verify_batch};
use crate::storage::Position;

/// Verifies a sealed segment file while it is copied.
#[derive(Debug)]
pub struct CopyCheck {
    cluster: ClusterId,
    expected: SegmentFile,
    tag: LogTag,
    /// Bytes that arrived but are not verified yet.
    pending: Vec<u8>,
    /// Position of the first pending byte in the file.
    position: u64,
    frames: Summary,
    digest: Digest,
    times: Option<CopiedTimes>,
}

/// The times in a copied segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedTimes {
    /// Append time of the first batch.
    pub first_append: TimestampMs,
    /// Append time of the last batch.
    pub last_append: TimestampMs,
    /// Largest timestamp that a producer gave to a record.
    pub max_timestamp: TimestampMs,
    /// Leader epoch of the last offset. 0 if compaction has removed its batch.
    pub last_epoch: LeaderEpoch,
}

/// Why the copied bytes are not the expected segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum CopyFault {
    /// The file has no valid header.
    #[error(transparent)]
    Header(Box<HeaderFault>),
    /// A frame does not verify, or does not continue the history before it.
    #[error("frame at byte {position}: {fault}")]
    Frame { position: Position, fault: FrameFault },
    /// The file is valid, but it is another one.
    #[error("{what} is {found}, expected {expected}")]
    Differs { what: &'static str, expected: u128, found: u128 },
}

impl CopyCheck {
    /// Starts the check of a file that should be the sealed segment `expected` of a log of `cluster`.
    #[must_use]
    pub fn new(cluster: ClusterId, expected: SegmentFile) -> Self {
        Self {
            cluster,
            expected,
            tag: LogTag::of(cluster, expected.log),
            pending: Vec::new(),
            position: 0,
            frames: Summary::new(expected.base, expected.chain_start),
            digest: Digest::default(),
            times: None,
        }
    }

    /// Verifies the next bytes of the file, except for an incomplete frame at their end.
    ///
    /// # Errors
    /// [`CopyFault`]: the bytes are not those of the expected segment.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), CopyFault> {
        self.pending.extend_from_slice(bytes);
        let mut at = 0;
        if self.position == 0 {
            let Some(header) = self.pending.get(..SEGMENT_HEADER_BYTES) else { return Ok(()) };
            self.verify_header(header)?;
            at = SEGMENT_HEADER_BYTES;
        }

        while self.frames.end < self.expected.end {
            let position = Position(self.position + wide(at));
            let bytes = self.pending.get(at..).unwrap_or_default();
            let next = self.next_frame(position, bytes);
            let Some(walked) = next.map_err(|fault| CopyFault::Frame { position, fault })? else { break };
            self.frames.take(&walked);
            self.digest = self.digest.with(&walked.header);

            let append = walked.header.append_time;
            let max_timestamp = self.frames.max_timestamp;
            let first_append = self.times.map_or(append, |times| times.first_append);
            let last_epoch = walked.batch.as_ref().map_or(LeaderEpoch::ZERO, |batch| batch.leader_epoch);
            self.times = Some(CopiedTimes { first_append, last_append: append, max_timestamp, last_epoch });
            at += narrow(u64::from(walked.header.frame_len));
        }

        self.pending.drain(..at);
        self.position += wide(at);
        let arrived = self.position + wide(self.pending.len());
        if arrived > self.expected.len { self.same_length(arrived) } else { Ok(()) }
    }

    /// Verifies that the file is complete, and returns its times.
    ///
    /// # Errors
    /// [`CopyFault`]: bytes are missing, or the end is not that of the expected segment.
    pub fn finish(self) -> Result<CopiedTimes, CopyFault> {
        self.same_length(self.position + wide(self.pending.len()))?;
        let expected = &self.expected;
        let frames = &self.frames;
        same("its end", expected.end.get().into(), frames.end.get().into())?;
        same("the chain at its end", expected.chain_end.get().into(), frames.chain.get().into())?;
        if let Some(digest) = expected.digest {
            same("the digest of its frames", digest.0.into(), self.digest.0.into())?;
        }

        let is_sealed = self.pending == frames.seal_bytes(self.tag);
        same("the number of valid footers", 1, is_sealed.into())?;
        let empty = CopyFault::Differs { what: "the number of its batches", expected: 1, found: 0 };
        self.times.ok_or(empty)
    }

    fn same_length(&self, found: u64) -> Result<(), CopyFault> {
        same("its length", self.expected.len.into(), found.into())
    }

    fn verify_header(&self, bytes: &[u8]) -> Result<(), CopyFault> {
        let header = SegmentHeader::decode(bytes).map_err(|fault| CopyFault::Header(Box::new(fault)))?;
        let expected = &self.expected;
        same("its cluster", self.cluster.0, header.cluster.0)?;
        same("its generation", expected.log.generation.get().into(), header.log.generation.get().into())?;
        same("its partition", expected.log.partition.get().into(), header.log.partition.get().into())?;
        same("its base offset", expected.base.get().into(), header.base.get().into())?;
        same("the chain at its start", expected.chain_start.get().into(), header.chain_start.get().into())?;
        let number = |digest: Option<Digest>| digest.unwrap_or_default().0.into();
        same("its digest", number(expected.digest), number(header.digest))
    }

    /// The frame at the beginning of `bytes`. `None` if its end has not arrived yet.
    fn next_frame(&self, position: Position, bytes: &[u8]) -> Result<Option<VerifiedFrame>, FrameFault> {
        let Some((head, _)) = bytes.split_at_checked(FRAME_HEADER_BYTES + PREFIX_BYTES) else {
            return Ok(None);
        };
        let header = FrameHeader::decode(head)?;
        header.check_length()?;

        if header.is_marker() {
            header.verify(position, &[], self.tag)?;
            return match header.gap() {
                Some(gap) if gap.start == self.frames.end => {
                    Ok(Some(VerifiedFrame { position, header, batch: None }))
                }
                Some(gap) => Err(FrameFault::BaseOffset { expected: self.frames.end, found: gap.start }),
                // Only embedded logs have markers, and nothing copies their segments.
                None => Err(FrameFault::Length { found: header.frame_len }),
            };
        }

        // Verified before the rest of the frame is awaited, so that a damaged length is found at once.
        header.verify(position, head.get(FRAME_HEADER_BYTES..).unwrap_or_default(), self.tag)?;
        let Some(batch) = bytes.get(FRAME_HEADER_BYTES..narrow(u64::from(header.frame_len))) else {
            return Ok(None);
        };
        let expected = Continuation { offset: self.frames.end, chain: self.frames.chain };
        let batch = verify_batch(&header, batch, batch.len(), Depth::Full, Some(expected))?;
        Ok(Some(VerifiedFrame { position, header, batch: Some(batch) }))
    }
}

fn same(what: &'static str, expected: u128, found: u128) -> Result<(), CopyFault> {
    if expected == found { Ok(()) } else { Err(CopyFault::Differs { what, expected, found }) }
}
