//! Errors of record batches, each with its own code.

use crate::codes::Coded;

/// Why a node or client rejects bytes as a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum BatchError {
    /// The bytes end before the header does, or before the end that its `length` field declares.
    #[error(
        "E1501 batch: {found} bytes, expected at least {expected}: the batch was cut short; send \
         it again, whole"
    )]
    Truncated { found: usize, expected: usize },
    /// More bytes than one batch.
    #[error(
        "E1502 batch: {found} bytes, but its header declares {expected}: send exactly one batch \
         per request"
    )]
    Trailing { found: usize, expected: usize },
    /// The length field is impossible.
    #[error(
        "E1503 batch: byte 8: length {length}, expected at least 49: this is not a record batch; \
         check the client"
    )]
    Length { length: i32 },
    /// The batch exceeds the size limit.
    #[error(
        "E1504 batch: {bytes} bytes, the limit is {max}: send smaller batches, or raise \
         `max.message.bytes`"
    )]
    TooLarge { bytes: usize, max: usize },
    /// The batch has another format than 2.
    #[error(
        "E1505 batch: byte 16: magic {found}, expected 2: use a client that writes record batches of version 2"
    )]
    Magic { found: u8 },
    /// The checksum in the header does not match the bytes.
    #[error(
        "E1506 batch: byte 17: checksum {expected:#010x} in the header, {found:#010x} computed: \
         the batch changed in transit or on disk; send or read it again"
    )]
    Crc { found: u32, expected: u32 },
    /// The batch has more records than its bytes or offsets can hold. Or a producer sent one without
    /// records or with a gap.
    #[error(
        "E1507 batch: byte 57: {count} records with last offset delta {last_delta}: expected at \
         least one record, no gaps, and no more records than the bytes can hold; check the client"
    )]
    Count { count: i32, last_delta: i32 },
    /// The codec is unknown.
    #[error("E1508 batch: byte 21: codec {number}, expected 0 to 4: use none, gzip, snappy, lz4 or zstd")]
    Codec { number: u16 },
    /// An unknown attribute bit is set, or a producer sent a control or transactional batch.
    #[error(
        "E1509 batch: byte 21: attribute bits {bits:#06x}, which a producer may not set: send \
         neither control batches nor transactions"
    )]
    Attributes { bits: u16 },
    /// A producer id without epoch or sequence.
    #[error(
        "E1510 batch: byte 43: producer {id} with epoch {epoch} and sequence {sequence}: set all \
         three to 0 or more, or the id to -1 for no producer"
    )]
    Producer { id: i64, epoch: i16, sequence: i32 },
}
