//! The frame: a batch as a segment stores it, behind a header of 48 bytes.
//!
//! The checksum of a batch does not show whether the batch is at the right place. So the frame header ties
//! the batch to its position in the file, to its log, and to all earlier batches of that log. The last tie is
//! the chain, a running hash of these batches.

use std::hash::Hasher;
use std::ops::Range;

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{FieldReader, MalformedField};
use tidelog_wire::ids::{Chain, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;
use twox_hash::xxhash3_64::{DEFAULT_SECRET_LENGTH, RawHasher, SecretBuffer};

use super::{FORMAT, LogTag};
use crate::storage::Position;

/// Bytes of a frame header.
pub const FRAME_HEADER_BYTES: usize = 48;

/// Leading batch bytes that the batch's own CRC does not cover. The checksum of the frame covers
/// them.
pub const PREFIX_BYTES: usize = 21;

/// Longest frame: header, batch, and what encryption adds. A longer one is rejected even if its
/// checksum matches.
pub const FRAME_BYTES_MAX: u64 = 48 + BATCH_LIMIT + 52;

const BATCH_LIMIT: u64 = 16 << 20;

/// [`FrameHeader::kind`] of a frame as it was appended.
pub const APPENDED: u16 = 0;
/// [`FrameHeader::kind`] of a frame from which compaction has removed records. It has the chain that the
/// removed records led to, so the chain does not follow from its bytes.
pub const COMPACTED: u16 = 1;

/// Header of a frame: 48 bytes, little-endian, then one record batch.
///
/// | at | size | field         | meaning                                                           |
/// |---:|-----:|---------------|-------------------------------------------------------------------|
/// |  0 |    4 | `crc32c`      | of bytes 4..48, this frame's position (8 bytes), and the 21 batch bytes that the batch's own CRC omits |
/// |  4 |    4 | `frame_len`   | whole frame in bytes; checked against the limit before allocating; 48 is a marker without a batch |
/// |  8 |    8 | `raft_index`  | entry that carried the batch; 0 when embedded; without a batch the log's end offset there |
/// | 16 |    8 | `append_time` | leader's, in ms since 1970; never falls within a log              |
/// | 24 |    8 | `chain`       | hash of all history up to and including this frame                |
/// | 32 |    8 | `synced_to`   | position known durable at this write; 0 under consensus; in a gap its first offset |
/// | 40 |    4 | `log_tag`     | hash of cluster, generation, partition: rejects misdirected writes |
/// | 44 |    2 | `format`      | 1; a reader refuses every value it does not know                  |
/// | 46 |    2 | `kind`        | 0: as appended; 1: compaction has removed records; every other value is refused |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table explains the fields")]
pub struct FrameHeader {
    pub crc32c: u32,
    pub frame_len: u32,
    pub raft_index: RaftIndex,
    pub append_time: TimestampMs,
    pub chain: Chain,
    pub synced_to: Position,
    pub log_tag: LogTag,
    pub format: u16,
    pub kind: u16,
}

encode_struct!(FrameHeader {
    crc32c,
    frame_len,
    raft_index,
    append_time,
    chain,
    synced_to,
    log_tag,
    format,
    kind,
});

/// Why the bytes at a position are not a valid frame of this log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum FrameFault {
    /// The file ends inside the frame.
    #[error("the file ends inside the frame")]
    Short,
    /// The length is below the minimum or above the maximum of a frame.
    #[error("frame length {found} is outside the allowed range")]
    Length { found: u32 },
    /// The checksum over header, position and first batch bytes does not match.
    #[error("header checksum {found:#010x}, expected {expected:#010x}")]
    HeaderChecksum { expected: u32, found: u32 },
    /// The frame belongs to another log or cluster.
    #[error("log tag {found:#010x}, expected {expected:#010x}: the frame belongs to another log")]
    Tag { expected: u32, found: u32 },
    /// The checksum is valid, but this version does not know the format.
    #[error("frame format is {found}, this version reads {FORMAT}")]
    UnknownFormat { found: u16 },
    /// The checksum is valid, but this version does not know the kind.
    #[error("frame kind is {found}, this version reads {APPENDED} and {COMPACTED}")]
    Kind { found: u16 },
    /// `synced_to` is larger than the frame's own position.
    #[error("synced_to is {found}, beyond the position of the frame")]
    SyncedTo { found: Position },
    /// The batch does not have the length that the frame reserves for it.
    #[error("the batch is {found} bytes long, the frame holds {expected}")]
    BatchLength { expected: u64, found: u64 },
    /// The batch's own checksum does not match.
    #[error("batch checksum {found:#010x}, expected {expected:#010x}")]
    BatchChecksum { expected: u32, found: u32 },
    /// The batch does not have the next offset of the log.
    #[error("base offset {found}, expected {expected}")]
    BaseOffset { expected: Offset, found: Offset },
    /// The chain does not continue the history of this log.
    #[error("chain {found:#018x}, expected {expected:#018x}")]
    Chain { expected: u64, found: u64 },
}

impl From<MalformedField> for FrameFault {
    fn from(_: MalformedField) -> Self {
        Self::Short
    }
}

impl FrameHeader {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        let mut rest = bytes.as_mut_slice();
        let fields: [&[u8]; 9] = [
            &self.crc32c.to_le_bytes(),
            &self.frame_len.to_le_bytes(),
            &self.raft_index.get().to_le_bytes(),
            &self.append_time.get().to_le_bytes(),
            &self.chain.get().to_le_bytes(),
            &self.synced_to.get().to_le_bytes(),
            &self.log_tag.0.to_le_bytes(),
            &self.format.to_le_bytes(),
            &self.kind.to_le_bytes(),
        ];

        for field in fields {
            let (slot, behind) = rest.split_at_mut(field.len());
            slot.copy_from_slice(field);
            rest = behind;
        }
        bytes
    }

    /// Decodes the fields without checking them: see [`FrameHeader::verify`].
    ///
    /// # Errors
    /// [`FrameFault::Short`] if there are fewer than 48 bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameFault> {
        Ok(FieldReader::new(bytes).get("frame header")?)
    }

    /// Returns this header with the checksum for `position` and a batch that begins with `prefix`.
    #[must_use]
    pub fn sealed(mut self, position: Position, prefix: &[u8]) -> Self {
        self.crc32c = self.checksum(position, prefix);
        self
    }

    /// Checksum of a frame at `position` whose batch begins with `prefix`.
    #[must_use]
    pub fn checksum(&self, position: Position, prefix: &[u8]) -> u32 {
        let header = self.encode();
        let (_, checked) = header.split_at(4);
        // One call over one buffer is faster than one call for each part.
        let mut covered = [0; FRAME_HEADER_BYTES + 4 + PREFIX_BYTES];
        let (to_header, behind) = covered.split_at_mut(checked.len());
        let (to_position, to_prefix) = behind.split_at_mut(8);
        to_header.copy_from_slice(checked);
        to_position.copy_from_slice(&position.get().to_le_bytes());
        if prefix.len() == PREFIX_BYTES {
            to_prefix.copy_from_slice(prefix);
            return crc32c::crc32c(&covered);
        }

        let (before, _) = covered.split_at(FRAME_HEADER_BYTES + 4);
        crc32c::crc32c_append(crc32c::crc32c(before), prefix)
    }

    /// Checks that the length is that of a marker, or of a header and a batch within the limits.
    ///
    /// # Errors
    /// [`FrameFault::Length`].
    pub fn check_length(&self) -> Result<(), FrameFault> {
        let len = u64::from(self.frame_len);
        if self.is_marker() || (len >= wide(FRAME_HEADER_BYTES) + 61 && len <= FRAME_BYTES_MAX) {
            Ok(())
        } else {
            Err(FrameFault::Length { found: self.frame_len })
        }
    }

    /// Checks that this is a valid header of the log `tag` at `position`, before a batch that
    /// begins with `prefix` (empty for a marker). Verifies the checksum before it uses any other
    /// field.
    ///
    /// # Errors
    /// [`FrameFault`]: the first check that failed.
    pub fn verify(&self, position: Position, prefix: &[u8], tag: LogTag) -> Result<(), FrameFault> {
        let found = self.checksum(position, prefix);
        if found != self.crc32c {
            return Err(FrameFault::HeaderChecksum { expected: self.crc32c, found });
        }
        if self.format != FORMAT {
            return Err(FrameFault::UnknownFormat { found: self.format });
        }
        if self.kind > COMPACTED {
            return Err(FrameFault::Kind { found: self.kind });
        }

        if self.log_tag != tag {
            return Err(FrameFault::Tag { expected: tag.0, found: self.log_tag.0 });
        }
        if self.durable_to() > position {
            return Err(FrameFault::SyncedTo { found: self.synced_to });
        }

        match self.gap() {
            Some(gap) if gap.start >= gap.end => {
                Err(FrameFault::BaseOffset { expected: gap.end, found: gap.start })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The position up to which the file was durable when this frame was written.
    #[must_use]
    pub const fn durable_to(&self) -> Position {
        if self.kind == APPENDED { self.synced_to } else { Position::ZERO }
    }

    /// The offsets whose records compaction has removed, if this frame stands for them.
    #[must_use]
    pub fn gap(&self) -> Option<Range<Offset>> {
        let is_gap = self.is_marker() && self.kind == COMPACTED;
        is_gap.then(|| Offset(self.synced_to.get())..Offset(self.raft_index.get()))
    }

    /// Whether this is a frame without a batch: a marker, which records that everything before it is
    /// durable, or a gap.
    #[must_use]
    pub fn is_marker(&self) -> bool {
        u64::from(self.frame_len) == wide(FRAME_HEADER_BYTES)
    }

    /// Position of the next frame.
    #[must_use]
    pub fn end(&self, position: Position) -> Position {
        Position(position.get().saturating_add(u64::from(self.frame_len)))
    }
}

/// Chain after a batch: `xxh3_64(seed = chain before, base offset, batch bytes from 16 on)`. The
/// base offset is little-endian.
#[must_use]
pub fn chain_after(before: Chain, base_offset: Offset, from_byte_16: &[&[u8]]) -> Chain {
    // This hasher uses the vector instructions of the processor and needs no heap allocation.
    let Ok(state) = SecretBuffer::with_seed(before.get(), [0; DEFAULT_SECRET_LENGTH]) else {
        unreachable!("the secret has the default length of the hasher");
    };
    let mut hash = RawHasher::new(state);
    hash.write(&base_offset.get().to_le_bytes());
    for part in from_byte_16 {
        hash.write(part);
    }
    Chain(hash.finish())
}
