//! The records of measurements. They have one size, and do not compress.

use bytes::Bytes;
use tidelog_client::ClientError;
use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::limits::MIB;
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

/// The value of a record, and a batch of such records.
#[derive(Clone, Debug)]
pub struct Payload {
    /// The record's value.
    pub value: Bytes,
    /// The batch around it. The baselines write and send its bytes.
    pub batch: Batch,
}

impl Payload {
    /// A batch of `count` records of `size` bytes, or of as many as fit into 2 MiB.
    ///
    /// # Errors
    /// If no record fits.
    pub fn new(count: usize, size: usize) -> Result<Self, ClientError> {
        let mut random = fastrand::Rng::with_seed(1);
        let value: Bytes = std::iter::repeat_with(|| random.u8(..)).take(size).collect();
        let limits = BuilderLimits { batch_bytes_max: 2 * MIB, ..BuilderLimits::default() };
        let mut builder = BatchBuilder::new(Codec::None, limits);
        for _ in 0..count {
            let _taken = builder.push(TimestampMs::ZERO, None, Some(&value), &[])?;
        }
        Ok(Self { batch: builder.build(None)?, value })
    }
}
