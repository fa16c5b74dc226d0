//! A produce request that is encoded once and sent many times.
//!
//! Only the correlation id and the headers of the batches change: time, sequence and CRC. The CRC of a batch
//! is that of its records, XOR that of its header shifted by the length of the records. The shift is linear,
//! so a table with one entry for each bit computes it. No record is read again.

use std::ops::Range;

use bytes::BytesMut;
use crc32c::{crc32c, crc32c_combine};
use tidelog_messages::kafka::{
    PartitionProduceData, ProduceRequest, Request, TopicProduceData, encode_request,
};
use tidelog_wire::batch::{Batch, BatchHeader, Codec, HEADER_BYTES, PREFIX_BYTES, ProducerStamp};
use tidelog_wire::ids::{ProducerEpoch, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuildError, BuilderLimits};

use super::arguments::RECORD_BYTES;
use super::topic::{CLIENT_ID, TIMEOUT_MS};

/// Position in a frame: after the length, the API and its version.
const CORRELATION_ID_AT: usize = 8;
/// Position in a batch.
const CRC_AT: usize = PREFIX_BYTES - 4;
const ACKS_ALL: i16 = -1;

pub(super) struct Template {
    frame: BytesMut,
    /// The header of all batches of the next request, apart from time and CRC.
    pub(super) header: BatchHeader,
    /// The position of each batch in the frame, and the CRC of its records.
    batches: Vec<(usize, u32)>,
    /// The effect of each bit of a header's CRC on the CRC of the batch.
    shifts: [u32; 32],
}

impl Template {
    /// A request with a batch of `records` random records for each of `partitions`. Sequences start at 0.
    #[expect(clippy::expect_used, reason = "the loads are constants, and the encoder copies each batch")]
    pub(super) fn new(
        version: i16,
        topic: &str,
        partitions: &[i32],
        records: u64,
        id: ProducerEpoch,
    ) -> Self {
        let mut built = Vec::new();
        let mut partition_data = Vec::new();
        for &index in partitions {
            let batch = random_batch(&(0..records), id, TimestampMs::ZERO).expect("a valid batch");
            partition_data.push(PartitionProduceData { index, records: Some(batch.bytes().clone()) });
            built.push(batch);
        }

        let frame = encode(version, 0, topic, partition_data);
        let mut batches = Vec::new();
        let mut end = 0;
        for batch in &built {
            let (header, body) = batch.bytes().split_at(HEADER_BYTES);
            let gap = frame.windows(HEADER_BYTES).skip(end).position(|bytes| bytes == header);
            let at = end + gap.expect("the batch in the frame");
            batches.push((at, crc32c(body)));
            end = at + batch.bytes().len();
        }

        let first = built.first().expect("a partition");
        let shifts =
            std::array::from_fn(|bit| crc32c_combine(1 << bit, 0, first.bytes().len() - HEADER_BYTES));
        Self { frame, header: *first.header(), batches, shifts }
    }

    /// Turns the bytes into those of the next request.
    pub(super) fn advance(&mut self, correlation_id: i32, now: TimestampMs) {
        put(&mut self.frame, CORRELATION_ID_AT, &correlation_id.to_be_bytes());
        let header =
            BatchHeader { base_timestamp: now.get(), max_timestamp: now.get(), ..self.header }.encode();
        let of_header = crc32c(header.split_at(PREFIX_BYTES).1);
        let mut shifted = 0_u32;
        for (bit, shift) in self.shifts.iter().enumerate() {
            shifted ^= shift * ((of_header >> bit) & 1);
        }

        for &(at, of_records) in &self.batches {
            put(&mut self.frame, at, &header);
            put(&mut self.frame, at + CRC_AT, &(shifted ^ of_records).to_be_bytes());
        }
        // Sequence 0 follows `i32::MAX`.
        self.header.base_sequence =
            self.header.base_sequence.wrapping_add(self.header.record_count) & i32::MAX;
    }

    /// The request with its length prefix.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.frame
    }
}

/// A request with its length prefix.
pub(super) fn encode(
    version: i16,
    correlation_id: i32,
    topic: &str,
    partition_data: Vec<PartitionProduceData>,
) -> BytesMut {
    let topic_data = vec![TopicProduceData { name: topic.to_owned(), partition_data, ..Default::default() }];
    let request =
        ProduceRequest { transactional_id: None, acks: ACKS_ALL, timeout_ms: TIMEOUT_MS, topic_data };
    encode_request(version, correlation_id, Some(CLIENT_ID), &Request::Produce(request))
}

fn put(frame: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(place) = frame.get_mut(at..at + bytes.len()) {
        place.copy_from_slice(bytes);
    }
}

/// The records of `producer` with these `numbers`. Each has its own random bytes, so the batch does not compress.
pub(super) fn random_batch(
    numbers: &Range<u64>,
    producer: ProducerEpoch,
    time: TimestampMs,
) -> Result<Batch, BuildError> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let mut random = fastrand::Rng::new();
    let mut value = [0_u8; RECORD_BYTES];
    for _ in numbers.clone() {
        random.fill(&mut value);
        let _taken = builder.push(time, None, Some(value.as_slice()), &[])?;
    }

    // Sequence 0 follows `i32::MAX`.
    let first_sequence = i32::try_from(numbers.start % (1 << 31)).unwrap_or(0);
    builder.build(Some(ProducerStamp { id: producer.id, epoch: producer.epoch, first_sequence }))
}
