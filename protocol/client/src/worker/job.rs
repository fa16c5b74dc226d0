//! Jobs, and how the answer to a take becomes jobs.
//!
//! The client checks the checksum of each batch, and that the batches have exactly the records that the node has
//! locked. Otherwise a worker could acknowledge a record that it has never seen.

use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{TakeRequest, TakeResult, TakenLog};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tidelog_wire::records::{Record, Records};

use crate::error::ClientError;

/// A record that a worker has locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The record, with its offset.
    pub record: Record,
    /// Its log: the generation of the channel, and the partition.
    pub log: LogId,
    /// How often the record was delivered, including this time.
    pub deliveries: u32,
    /// The token of the lock. All jobs of one take have the same one.
    pub token: u64,
    /// Set if a worker has disappeared with a record of this take, so that the record may have killed it. Run at most so
    /// many jobs at once, or the others fail with it. The number falls with each failure, down to 1.
    pub jobs_max: Option<u32>,
    /// How long the lock lasts after the take, and after each renewal.
    pub lock: Duration,
}

/// Checks the answer of `node` to `request`, and returns its jobs.
pub(super) fn jobs_of(
    node: NodeId,
    channel: &str,
    request: &TakeRequest,
    taken: &TakeResult,
    mut payload: Bytes,
) -> Result<Vec<Job>, ClientError> {
    let wrong = |why: String| ClientError::WrongRecords { node, why };
    let mut jobs = Vec::new();
    let lock = Duration::from_millis(taken.lock_ms.into());
    let records_max = usize::try_from(request.records_max).unwrap_or(usize::MAX);
    for TakenLog { log, bytes, acquired } in &taken.logs {
        let log = *log;
        let bytes = usize::try_from(*bytes).unwrap_or(usize::MAX);
        if log.generation != request.generation {
            return Err(wrong(format!("it has {log:#}, but the worker asked for channel `{channel}`")));
        }

        let place = || format!("partition {} of channel `{channel}`", log.partition);
        if bytes > payload.len() {
            return Err(wrong(format!("{} lacks some of its {bytes} bytes", place())));
        }

        let mut batches = payload.split_to(bytes);
        let offsets = acquired.iter().map(|one| (one.first.get()..=one.last.get(), one.deliveries));
        let mut locked = offsets.flat_map(|(all, count)| all.map(move |one| (Offset(one), count))).peekable();
        while let Some(&(offset, _)) = locked.peek() {
            let batch = AnyBatch::take_first(&mut batches, BatchLimits::CAP)
                .map_err(|source| ClientError::BadBatch {
                    channel: channel.to_owned(),
                    log,
                    offset,
                    node,
                    source,
                })?
                .ok_or_else(|| {
                    wrong(format!("offset {offset} of {} is locked, but has no record", place()))
                })?;
            let unreadable =
                |source| ClientError::BadRecords { channel: channel.to_owned(), log, offset, source };
            for record in Records::of(&batch).map_err(unreadable)? {
                let record = record.map_err(unreadable)?;
                // A record of more than 16 MiB comes with its whole batch, which is compressed.
                if record.offset != offset && batch.codec() != tidelog_wire::batch::Codec::None {
                    continue;
                }

                let Some((_, deliveries)) = locked.next().filter(|(offset, _)| *offset == record.offset)
                else {
                    return Err(wrong(format!(
                        "offset {} of {} is not the next locked one",
                        record.offset,
                        place()
                    )));
                };

                if jobs.len() == records_max {
                    return Err(wrong(format!(
                        "it has more than the {records_max} records of channel `{channel}` that were asked for"
                    )));
                }

                let token = taken.holder;
                let jobs_max = taken.jobs_max;
                jobs.push(Job { record, log, deliveries, token, jobs_max, lock });
            }
        }

        if !batches.is_empty() {
            return Err(wrong(format!("{} has {} bytes after its locked records", place(), batches.len())));
        }
    }

    if !payload.is_empty() {
        return Err(wrong(format!("{} bytes belong to no partition of channel `{channel}`", payload.len())));
    }
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::AcquiredRange;
    use tidelog_wire::batch::Codec;
    use tidelog_wire::ids::{Generation, LeaderEpoch, Partition, TimestampMs};
    use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

    use super::*;

    /// A batch with the offsets 10, 11 and 12.
    fn batch() -> Vec<u8> {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for _ in 0..3 {
            assert_eq!(builder.push(TimestampMs(1), None, Some(b"value"), &[]).unwrap(), PushOutcome::Taken);
        }
        builder.build(None).unwrap().stamped_bytes(Offset(10), LeaderEpoch(1)).to_vec()
    }

    fn read(batch: Vec<u8>, locked: &[(u64, u64, u32)], records_max: u32) -> Result<Vec<Job>, ClientError> {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let range = |&(first, last, deliveries)| AcquiredRange {
            first: Offset(first),
            last: Offset(last),
            deliveries,
        };
        let bytes = batch.len().try_into().unwrap();
        let acquired = locked.iter().map(range).collect();
        let taken = TakeResult { logs: vec![TakenLog { log, bytes, acquired }], ..TakeResult::default() };
        let group = "g".to_owned();
        let generation = log.generation;
        let request = TakeRequest {
            group,
            generation,
            records_max,
            bytes_max: 1,
            wait_ms: 0,
            acknowledgements: Vec::new(),
        };
        jobs_of(NodeId(0), "jobs", &request, &taken, batch.into())
    }

    #[test]
    fn each_job_has_the_delivery_count_of_its_range() {
        let jobs = read(batch(), &[(10, 10, 4), (11, 12, 1)], 3).unwrap();
        let found: Vec<_> = jobs.iter().map(|job| (job.record.offset.get(), job.deliveries)).collect();
        assert_eq!(found, [(10, 4), (11, 1), (12, 1)]);
    }

    #[test]
    fn records_that_differ_from_the_locks_or_exceed_the_request_are_an_error() {
        for (first, last, records_max) in
            [(10, 11, 9), (10, u64::MAX, 9), (11, 13, 9), (12, 10, 9), (10, 12, 2)]
        {
            let read = read(batch(), &[(first, last, 1)], records_max);
            assert!(matches!(read, Err(ClientError::WrongRecords { .. })), "{first}..={last}: {read:?}");
        }
    }

    /// Regression: the error had the generation of the channel, although the worker knows its name.
    #[test]
    fn an_error_about_wrong_records_names_the_channel_and_the_partition() {
        for locked in [&[(10, 11, 1)][..], &[(10, 13, 1)], &[]] {
            let message = read(batch(), locked, 9).unwrap_err().to_string();
            assert!(message.starts_with("E3153 "), "{message}");
            assert!(message.contains("partition 0 of channel `jobs`"), "{message}");
        }
    }

    #[test]
    fn a_changed_byte_is_an_error() {
        let mut batch = batch();
        *batch.last_mut().unwrap() ^= 1;
        assert!(matches!(read(batch, &[(10, 12, 1)], 3), Err(ClientError::BadBatch { .. })));
    }
}
