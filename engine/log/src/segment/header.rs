//! The header of a segment file: its cluster, its log, its first offset and the chain (the running hash of
//! the log's history) before that offset.
//!
//! A file can be renamed, or copied into the wrong directory. The header shows where the file really belongs.

use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Chain, ClusterId, LogId, Offset, TimestampMs};

use super::FORMAT;
use super::digest::Digest;
use crate::storage::Position;

/// Bytes of a segment header. The first frame begins here.
pub const SEGMENT_HEADER_BYTES: usize = 80;

/// Position of the first frame of a segment.
pub(crate) const FIRST_FRAME: Position = Position(80);
const _: () = assert!(SEGMENT_HEADER_BYTES == 80, "the first frame follows the header");

const MAGIC: [u8; 8] = *b"TIDESEGM";

/// Header of a segment: 80 bytes, little-endian.
///
/// | at | size | field         | meaning                                                     |
/// |---:|-----:|---------------|-------------------------------------------------------------|
/// |  0 |    8 | magic         | `TIDESEGM`                                                  |
/// |  8 |    2 | `format`      | 1; a reader refuses every value it does not know            |
/// | 10 |    2 | flags         | bit 0: compaction has removed records; the others are zero  |
/// | 12 |    4 | `partition`   | with `generation`, the log                                  |
/// | 16 |   16 | `cluster`     | cluster id                                                  |
/// | 32 |    8 | `generation`  | generation of the channel                                   |
/// | 40 |    8 | `base`        | first offset; also the name of the file                     |
/// | 48 |    8 | `chain_start` | hash of all history before `base`                           |
/// | 56 |    8 | `append_time` | of its first frame, in ms since 1970                        |
/// | 64 |    8 | `digest`      | of the frames, if bit 0 is set; otherwise zero              |
/// | 72 |    4 | reserved      | zero, enforced                                              |
/// | 76 |    4 | crc32c        | of bytes 0..76                                              |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table explains the fields")]
pub struct SegmentHeader {
    pub cluster: ClusterId,
    pub log: LogId,
    pub base: Offset,
    pub chain_start: Chain,
    pub append_time: TimestampMs,
    pub digest: Option<Digest>,
}

/// Why bytes are not a valid segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum HeaderFault {
    /// The file ends inside the header, the magic bytes are missing, or a reserved byte is set.
    #[error("segment header: {0}")]
    Field(#[from] MalformedField),
    /// The checksum does not match.
    #[error("segment header checksum {found:#010x}, expected {expected:#010x}")]
    Checksum { expected: u32, found: u32 },
    /// The checksum is valid, but this version does not know the format.
    #[error("segment format is {found}, this version reads {FORMAT}")]
    UnknownFormat { found: u16 },
}

impl SegmentHeader {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC)
            .put(&FORMAT)
            .put(&u16::from(self.digest.is_some()))
            .put(&self.log.partition)
            .put(&self.cluster);
        out.put(&self.log.generation).put(&self.base).put(&self.chain_start).put(&self.append_time);
        out.put(&self.digest.unwrap_or_default()).bytes(&[0; 4]);
        out.put(&crc32c::crc32c(out.as_slice()));

        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes.copy_from_slice(out.as_slice());
        bytes
    }

    /// Decodes a header. Verifies the checksum before it uses any other field.
    ///
    /// # Errors
    /// [`HeaderFault`]: why the bytes are not a valid header.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderFault> {
        let mut fields = FieldReader::new(bytes);
        let mut fields = FieldReader::new(fields.bytes("header", SEGMENT_HEADER_BYTES)?);
        let covered = fields.left().split_last_chunk::<4>().map_or(0, |(covered, _)| crc32c::crc32c(covered));
        fields.only("magic", MAGIC)?;

        let format = fields.get("format")?;
        let flags = fields.get::<u16>("flags")?;
        let partition = fields.get("partition")?;
        let mut header = Self {
            cluster: fields.get("cluster")?,
            log: LogId { generation: fields.get("generation")?, partition },
            base: fields.get("base")?,
            chain_start: fields.get("chain_start")?,
            append_time: fields.get("append_time")?,
            digest: None,
        };

        let digest = fields.get("digest")?;
        let reserved = fields.get::<[u8; 4]>("reserved")?;
        let expected = fields.get("crc32c")?;
        if expected != covered {
            return Err(HeaderFault::Checksum { expected, found: covered });
        }
        if format != FORMAT {
            return Err(HeaderFault::UnknownFormat { found: format });
        }

        match (flags, digest) {
            (0, Digest(0)) => {}
            (1, digest) => header.digest = Some(digest),
            (_, _) => return Err(MalformedField { field: "flags", problem: "unknown" }.into()),
        }

        if reserved != [0; 4] {
            return Err(MalformedField { field: "reserved", problem: "not zero" }.into());
        }
        Ok(header)
    }
}
