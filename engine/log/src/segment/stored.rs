//! The fields of a stored batch that the engine needs, such as its offsets, its times and its producer.
//!
//! The engine reads them from the header of the batch, and does not decode the records for that.
//!
//! Not here: whether the batch is well formed. `tidelog_wire::batch` checks that before the append; the
//! checksums prove that the batch has not changed since.

use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LeaderEpoch, Offset, ProducerId, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::producers::ProducerStamp;

/// Length of a batch's fixed header.
pub(crate) const BATCH_HEADER_BYTES: usize = 61;

/// The length field of a batch counts the bytes from 12 on.
const LENGTH_FROM: u64 = 12;

/// Fields of a [`BatchHeader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchFacts {
    pub(crate) base_offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    /// Length of the whole batch in bytes.
    pub(crate) len: u64,
    /// CRC-32C of the bytes from 21 on.
    pub(crate) crc: u32,
    pub(crate) last_offset_delta: u32,
    pub(crate) max_timestamp: TimestampMs,
    /// 0 if compaction has removed all of its records.
    pub(crate) record_count: u32,
    /// The idempotent producer that wrote the batch, if any. A control batch has none, because it has no sequence.
    pub(crate) producer: Option<ProducerStamp>,
}

impl BatchFacts {
    /// `None`: the bytes end inside the header, or the offset is not possible.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let header = BatchHeader::decode(bytes.first_chunk()?);
        (header.base_offset >= 0).then(|| Self::of(&header))
    }

    pub(crate) fn of(header: &BatchHeader) -> Self {
        Self {
            base_offset: Offset(header.base_offset.cast_unsigned()),
            leader_epoch: LeaderEpoch(header.leader_epoch),
            len: u64::from(header.length.cast_unsigned()).saturating_add(LENGTH_FROM),
            crc: header.crc,
            last_offset_delta: header.last_offset_delta.cast_unsigned(),
            max_timestamp: TimestampMs(header.max_timestamp),
            record_count: header.record_count.cast_unsigned(),
            producer: (header.producer_id >= 0 && !header.is_control()).then_some(ProducerStamp {
                id: ProducerId(header.producer_id),
                epoch: header.producer_epoch,
                first_sequence: header.base_sequence,
                // Compaction may have removed some of its records.
                count: header.last_offset_delta.cast_unsigned().saturating_add(1),
            }),
        }
    }

    pub(crate) fn last(&self) -> Offset {
        self.base_offset.plus(u64::from(self.last_offset_delta))
    }

    pub(crate) fn end(&self) -> Offset {
        self.last().plus(1)
    }

    /// Checks length and checksum of `bytes`, the whole batch. Returns the computed checksum if
    /// they do not match.
    pub(crate) fn matches(&self, bytes: &[u8]) -> Result<(), u32> {
        let found = crc_fast::crc32_iscsi(bytes.get(21..).unwrap_or_default());
        if found == self.crc && self.len == wide(bytes.len()) { Ok(()) } else { Err(found) }
    }
}
