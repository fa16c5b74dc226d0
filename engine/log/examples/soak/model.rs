//! The expected content of a record: a function of its generation, its writer and its number among
//! the records of that writer.
//!
//! A writer numbers its records in a log from 0 and waits for each acknowledgement. From any offset
//! on, a reader must therefore see the numbers of each writer rise by one, all bytes as computed
//! here, and offsets without gaps. A record that is lost, duplicated, changed, moved or from
//! another generation breaks one of these rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{Generation, Offset, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};

/// Description of a broken guarantee.
pub(crate) type Violation = String;

/// Length of generation, writer and number at the beginning of a record. The rest is filler.
const HEAD_BYTES: usize = 24;

/// A small random number generator. A seed gives the same work on every machine.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed ^ 0x9e37_79b9_7f4a_7c15)
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 27)).checked_rem(limit.max(1)).unwrap_or(0)
    }
}

/// The value of a record.
fn value(generation: Generation, writer: u64, number: u64) -> Vec<u8> {
    let mut rng = Rng::new(generation.get() ^ (writer << 40) ^ (number << 8));
    let fill = usize::try_from(rng.below(600)).unwrap_or(0);
    let mut bytes = Vec::with_capacity(HEAD_BYTES + fill + 8);
    for part in [generation.get(), writer, number] {
        bytes.extend_from_slice(&part.to_le_bytes());
    }

    while bytes.len() < HEAD_BYTES + fill {
        bytes.extend_from_slice(&rng.below(u64::MAX).to_le_bytes());
    }
    bytes
}

/// `count` records of a writer, starting at `number`.
pub(crate) fn batch(
    generation: Generation,
    writer: u64,
    number: u64,
    count: u64,
    time: TimestampMs,
) -> Result<Batch, Violation> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for number in number..number + count {
        let pushed = builder.push(time, None, Some(&value(generation, writer, number)), &[]);
        if pushed != Ok(PushOutcome::Taken) {
            return Err(format!("a record cannot be built: {pushed:?}"));
        }
    }
    builder.build(None).map_err(|error| format!("a batch cannot be built: {error}"))
}

/// Reads a log record by record and verifies it.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    generation: Generation,
    /// The next offset.
    pub(crate) next: Offset,
    numbers: BTreeMap<u64, u64>,
    /// Number of verified records.
    pub(crate) verified: u64,
}

impl Follower {
    /// Starts at `from`, with unknown positions of the writers.
    pub(crate) const fn new(generation: Generation, from: Offset) -> Self {
        Self { generation, next: from, numbers: BTreeMap::new(), verified: 0 }
    }

    /// Verifies the batches returned by a read at [`Follower::next`].
    pub(crate) fn take(&mut self, batches: Vec<Bytes>) -> Result<(), Violation> {
        for bytes in batches {
            let batch = Batch::parse(bytes, BatchLimits::default())
                .map_err(|error| format!("the data read at {} is not a batch: {error}", self.next))?;
            let base = batch.base_offset().ok_or("a batch without an offset was read")?;
            let records = Records::of(&batch).map_err(|error| format!("the batch at {base}: {error}"))?;
            let mut at = base;

            for record in records {
                let record = record.map_err(|error| format!("the record at {at}: {error}"))?;
                // A batch that begins before the requested offset is returned completely.
                if at >= self.next {
                    self.record(at, record.value.as_deref().unwrap_or_default())?;
                }
                at = at.plus(1);
            }
        }
        Ok(())
    }

    fn record(&mut self, at: Offset, found: &[u8]) -> Result<(), Violation> {
        if at != self.next {
            return Err(format!("offset {at} follows {}", self.next));
        }

        let (parts, _) = found.as_chunks();
        let mut parts = parts.iter().copied().map(u64::from_le_bytes);
        let (Some(generation), Some(writer), Some(number)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(format!("offset {at}: a record of {} bytes", found.len()));
        };
        if generation != self.generation.get() {
            return Err(format!("offset {at} of generation {} is one of {generation}", self.generation));
        }
        if found != value(self.generation, writer, number) {
            return Err(format!("offset {at}: record {number} of writer {writer} has wrong content"));
        }

        let expected = self.numbers.insert(writer, number + 1);
        if expected.is_some_and(|expected| expected != number) {
            return Err(format!("offset {at}: record {number} of writer {writer}, expected {expected:?}"));
        }
        self.next = self.next.plus(1);
        self.verified += 1;
        Ok(())
    }

    /// The next number of each writer, as far as its records were seen.
    pub(crate) const fn numbers(&self) -> &BTreeMap<u64, u64> {
        &self.numbers
    }
}
