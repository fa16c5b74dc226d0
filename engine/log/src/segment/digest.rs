//! The digest that identifies the content of a compacted segment.
//!
//! Each frame (stored batch) has a chain, the running hash of the log's history. Equal chains normally prove
//! that two segments are equal. But compaction keeps the chains of the original records, so the chains do not
//! show which records are left.
//!
//! The digest shows that: it is a hash over the checksums of all frames, in order. Two compacted segments
//! with the same digest have the same bytes.

use std::io;

use tidelog_wire::encode_newtype;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::LogTag;
use super::frame::{COMPACTED, FrameHeader};
use super::header::FIRST_FRAME;
use super::walk::{Depth, Walk};
use crate::storage::{File, Position};

/// A hash over the frames of a compacted segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

encode_newtype!(Digest);

impl Digest {
    /// The digest after one more frame.
    #[must_use]
    pub fn with(self, frame: &FrameHeader) -> Self {
        Self(xxh3_64_with_seed(&frame.crc32c.to_le_bytes(), self.0))
    }

    /// Computes the digest of the frames before `frames_end`. `None` if compaction has removed no record of
    /// them. Bytes that are not a frame count as the end.
    pub(crate) fn of_file(file: &dyn File, tag: LogTag, frames_end: Position) -> io::Result<Option<Self>> {
        let mut digest = Self::default();
        let mut is_compacted = false;
        let mut walk = Walk::new(file, tag, Depth::Headers, FIRST_FRAME, frames_end.get(), None);
        while let super::walk::Step::Frame(walked) = walk.step()? {
            digest = digest.with(&walked.header);
            is_compacted |= walked.header.kind == COMPACTED;
        }
        Ok(is_compacted.then_some(digest))
    }
}
