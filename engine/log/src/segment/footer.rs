//! The index and the footer, which are written after the frames (stored batches) of a full segment. That is
//! called sealing.
//!
//! They let a reader find an offset or a time without reading all frames. They are part of the segment file,
//! so no separate index file can disagree with it.
//!
//! A segment is sealed if and only if its footer is valid. The checksum of the footer also covers the index.

use tidelog_wire::encode_struct;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Chain, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::header::FIRST_FRAME;
use super::{FORMAT, LogTag};
use crate::storage::Position;

/// Bytes of a footer.
pub const FOOTER_BYTES: usize = 64;

/// A frame gets an index entry if it begins at least this many bytes after the last indexed one.
pub(crate) const INDEX_EVERY: u64 = 64 << 10;

/// Bytes of an index entry.
pub const INDEX_ENTRY_BYTES: usize = 24;

const MAGIC: [u8; 8] = *b"TIDEFOOT";
const CRC_AT: usize = 60;

/// One entry of the sparse index: a frame, and the largest record timestamp before it.
///
/// | at | size | field        | meaning                                                          |
/// |---:|-----:|--------------|------------------------------------------------------------------|
/// |  0 |    8 | `offset`     | base offset of the frame's batch                                 |
/// |  8 |    8 | `position`   | where the frame begins                                           |
/// | 16 |    8 | `max_before` | largest record timestamp in the segment's frames before this one; `i64::MIN` if none |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table explains the fields")]
pub struct IndexEntry {
    pub offset: Offset,
    pub position: Position,
    pub max_before: TimestampMs,
}

/// Footer of a sealed segment: the last 64 bytes of the file, little-endian.
///
/// | at | size | field            | meaning                                                |
/// |---:|-----:|------------------|--------------------------------------------------------|
/// |  0 |    8 | magic            | `TIDEFOOT`                                             |
/// |  8 |    2 | `format`         | 1; a reader refuses every value it does not know       |
/// | 10 |    2 | reserved         | zero, enforced                                         |
/// | 12 |    4 | `index_entries`  | entries between `index_position` and the footer        |
/// | 16 |    8 | `record_count`   | records in the segment                                 |
/// | 24 |    8 | `last_offset`    | offset of its last record                              |
/// | 32 |    8 | `max_timestamp`  | largest record timestamp                               |
/// | 40 |    8 | `chain_end`      | hash of all history up to and including `last_offset`  |
/// | 48 |    8 | `index_position` | where the frames end and the index begins              |
/// | 56 |    4 | `log_tag`        | tag of the log                                         |
/// | 60 |    4 | crc32c           | of the index, then of bytes 0..60                      |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table explains the fields")]
pub struct Footer {
    pub index_entries: u32,
    pub record_count: u64,
    pub last_offset: Offset,
    pub max_timestamp: TimestampMs,
    pub chain_end: Chain,
    pub index_position: Position,
    pub log_tag: LogTag,
}

encode_struct!(IndexEntry { offset, position, max_before });
encode_struct!(Footer {
    index_entries,
    record_count,
    last_offset,
    max_timestamp,
    chain_end,
    index_position,
    log_tag,
});

/// Why a file does not end in a valid footer of this log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FooterFault {
    /// There is no footer: the segment is not sealed.
    #[error("the file does not end in a footer")]
    Absent,
    /// A footer of a format that this version does not know.
    #[error("footer format is {found}, this version reads {FORMAT}")]
    UnknownFormat {
        /// The format found.
        found: u16,
    },
    /// There is a footer, but its checksum, position or content is wrong.
    #[error("the footer does not match the file")]
    Bad,
}

impl From<MalformedField> for FooterFault {
    fn from(_: MalformedField) -> Self {
        Self::Bad
    }
}

impl Footer {
    /// Encodes the index and the footer as they are written after the frames.
    #[must_use]
    pub fn encode(&self, index: &[IndexEntry]) -> Vec<u8> {
        let mut out = FieldWriter::new();
        for entry in index {
            out.put(entry);
        }
        out.bytes(&MAGIC).put(&FORMAT).put(&0_u16).put(self);
        out.put(&crc32c::crc32c(out.as_slice()));
        out.into_bytes()
    }

    /// Decodes the footer from the last 64 bytes of a file of `file_len` bytes. Checks everything
    /// except the checksum, which also covers the index: see [`Footer::decode_index`].
    ///
    /// # Errors
    /// [`FooterFault`]: why the bytes are not a footer of this log.
    pub fn decode(bytes: &[u8], file_len: u64, tag: LogTag) -> Result<Self, FooterFault> {
        let mut fields = FieldReader::new(bytes);
        if bytes.len() != FOOTER_BYTES || fields.only("magic", MAGIC).is_err() {
            return Err(FooterFault::Absent);
        }

        let format = fields.get("format")?;
        if format != FORMAT {
            return Err(FooterFault::UnknownFormat { found: format });
        }

        fields.only("reserved", 0_u16)?;
        let footer: Self = fields.get("footer")?;
        let expected_len = footer
            .index_position
            .get()
            .checked_add(footer.index_bytes())
            .and_then(|len| len.checked_add(wide(FOOTER_BYTES)));

        // Entries are at least `INDEX_EVERY` bytes apart. This limits how much of an index is read.
        let frame_bytes = footer.index_position.get().checked_sub(FIRST_FRAME.get());
        let entries_max = frame_bytes.map(|bytes| (bytes / INDEX_EVERY).saturating_add(1));
        let entries_fit = entries_max.is_some_and(|max| u64::from(footer.index_entries) <= max);
        if footer.log_tag == tag && entries_fit && expected_len == Some(file_len) {
            Ok(footer)
        } else {
            Err(FooterFault::Bad)
        }
    }

    /// Length of the index in bytes.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        u64::from(self.index_entries).saturating_mul(wide(INDEX_ENTRY_BYTES))
    }

    /// Verifies and decodes the index. `bytes` runs from `index_position` to the end of the file.
    ///
    /// # Errors
    /// [`FooterFault::Bad`] if the checksum over index and footer does not match.
    pub fn decode_index(&self, bytes: &[u8]) -> Result<Vec<IndexEntry>, FooterFault> {
        let (checked, crc) = bytes.split_last_chunk::<4>().ok_or(FooterFault::Bad)?;
        if crc32c::crc32c(checked) != u32::from_le_bytes(*crc) {
            return Err(FooterFault::Bad);
        }

        let index_len = checked.len().checked_sub(CRC_AT).ok_or(FooterFault::Bad)?;
        let mut fields = FieldReader::new(checked.get(..index_len).ok_or(FooterFault::Bad)?);
        let mut entries = Vec::with_capacity(index_len.div_ceil(INDEX_ENTRY_BYTES));
        while !fields.left().is_empty() {
            entries.push(fields.get("index")?);
        }
        if wide(entries.len()) == u64::from(self.index_entries) { Ok(entries) } else { Err(FooterFault::Bad) }
    }
}
