//! Errors of reading or building the records of a batch, each with its own code.

use crate::batch::{BatchError, Codec};
use crate::codes::Coded;

/// A codec that this program was built without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1531 batch: compressed with {name}, and this program was built without that codec; the batch is unchanged: \
     enable the cargo feature `{name}` of `tidelog-engine`", name = .codec.name()
)]
pub struct CodecMissing {
    /// The codec.
    pub codec: Codec,
}

/// Why a consumer cannot read the records of a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum RecordsError {
    /// The header of the batch breaks a rule. A newer release may have written it.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A field of a record is malformed.
    #[error(
        "E1511 batch: record {record}, byte {at} of the records: {what} is malformed. The \
         checksum is correct, so the producer wrote it this way: skip the batch, and check the \
         producer"
    )]
    Malformed {
        /// Number of the record in the batch, from 0.
        record: u32,
        at: usize,
        what: &'static str,
    },
    /// The codec cannot decompress the records.
    #[error(
        "E1512 batch: {} does not decompress: {reason}. The checksum is correct, so the \
         producer wrote it this way: skip the batch, and check the producer",
        .codec.name()
    )]
    Decompress { codec: Codec, reason: String },
    /// The codec is not compiled in.
    #[error(transparent)]
    CodecMissing(#[from] CodecMissing),
    /// The decompressed records exceed the size limit.
    #[error(
        "E1513 batch: {} decompresses to more than {max} bytes: skip the batch, or send \
         smaller batches",
        .codec.name()
    )]
    TooLarge { codec: Codec, max: usize },
    /// The batch has extra bytes after its last record.
    #[error(
        "E1514 batch: {extra} extra bytes after its {count} records. The checksum is correct, so \
         the producer wrote it this way: check the producer"
    )]
    Trailing { count: u32, extra: usize },
}

impl RecordsError {
    /// Whether the records can be read by a program with more codecs.
    #[must_use]
    pub const fn is_codec_missing(&self) -> bool {
        matches!(self, Self::CodecMissing(_))
    }
}

/// Why a producer cannot build a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum BuildError {
    /// The record is too large even for an empty batch. It was not added.
    #[error(
        "E1515 record: {bytes} bytes, the limit is {max}: send smaller records, or raise \
         `max.message.bytes` of the channel (16 MiB at most)"
    )]
    RecordTooLarge { bytes: usize, max: usize },
    /// The record has too many headers. It was not added.
    #[error(
        "E1516 record: {found} headers, the limit is {max}: send fewer headers, or put their data \
         into the value"
    )]
    TooManyHeaders { found: usize, max: usize },
    /// The batch has no records.
    #[error("E1518 batch: it has no records: add one before building")]
    Empty,
    /// The codec is not compiled in. The records are still uncompressed.
    #[error(transparent)]
    CodecMissing(#[from] CodecMissing),
    /// The codec failed to compress the records.
    #[error("E1519 batch: {} does not compress: {reason}: use another codec", .codec.name())]
    Compress { codec: Codec, reason: String },
    /// The new batch breaks a rule, for example by a negative producer sequence.
    #[error("E1520 batch: the new batch breaks a rule: {0}")]
    Rules(#[from] BatchError),
}

/// Why [`retain`](super::retain()) cannot change a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetainError {
    /// The records cannot be read.
    #[error(transparent)]
    Read(#[from] RecordsError),
    /// The remaining records cannot be put into a new batch.
    #[error(transparent)]
    Build(#[from] BuildError),
}
