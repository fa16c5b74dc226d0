//! When a replica applies a batch, it recognizes a retry by its producer, epoch and sequence numbers
//! ([KIP-98]). But some clients reuse these numbers for other records after a failed send. Acknowledging such
//! a batch as a duplicate would lose its records.
//!
//! So the node that has proposed a duplicate reads the stored batch, and compares the records before it
//! answers. The read happens outside of apply, and changes no replicated state.
//!
//! | the stored records | the answer |
//! |---|---|
//! | have the same keys and values. Times, headers and compression may differ | the duplicate is acknowledged |
//! | were removed by compaction, retention or a trim | the duplicate is acknowledged if the records that are left are equal |
//! | have another key or value | [`BrokerError::OtherRecords`] |
//! | cannot be read in time | [`BrokerError::RetryUnverified`]: the client retries |
//!
//! This replica has applied the duplicate, so it has applied the original too, whichever leader has proposed
//! the original. The read is an ordinary read, which decrypts and asks the archive. It has the permissions of
//! the node, because a producer may lack the permission to read.
//!
//! A log normally remembers the *owner* of a producer's batches: the principal that has sent them. A batch
//! that a mirror, a restore or a recovery has stored has no owner. So apply accepts only a retry with the
//! same bytes, and refuses other bytes. After such a refusal, the node compares the records too, and
//! acknowledges the retry if they are equal. The stored batch may belong to another principal, so in this
//! case no record may be missing.
//!
//! Not here: batches whose duplicates are recognized otherwise. Apply compares the hash of a request with an
//! idempotency key, and the chain (the running hash of the log) of a restored or imported batch. A repeated
//! batch of dead letters may differ, and its queue reads the stored batch.
//!
//! [KIP-98]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::replica::RecordedBatch;
use tidelog_engine::seeded;
use tidelog_messages::protocol::Isolation;
use tidelog_wire::batch::{AnyBatch, Batch, BatchHeader, BatchLimits, HEADER_BYTES};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records;

use super::Records;
use super::fetch::{FetchLimits, FetchedBatches, LogFetch, NoBudget, range_of};
use super::produce::AcknowledgedBatch;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};

/// Most comparisons at a time. Each holds one stored batch.
pub(super) const COMPARISONS_MAX: usize = 8;

/// The batch of a producer that apply has taken for a duplicate.
#[derive(Clone)]
struct Retry {
    log: LogId,
    /// Not encrypted.
    batch: Bytes,
    /// The offsets of the stored batch.
    offsets: Range<Offset>,
}

impl Records<'_> {
    /// The final result of the plain `batch`, which apply has taken for a duplicate or has refused for its sequence.
    pub(super) async fn judge_retry(
        self,
        log: LogId,
        batch: Bytes,
        applied: Result<AcknowledgedBatch, BrokerError>,
        deadline: Deadline,
    ) -> Result<AcknowledgedBatch, BrokerError> {
        match applied {
            Ok(found) => self.confirm_duplicate(log, batch, found, deadline).await.map(|()| found),
            Err(refusal) => self.find_copy(log, batch, deadline).await?.ok_or(refusal),
        }
    }

    /// Checks that `log` has the records of the plain `batch` where apply has `found` its sequence numbers.
    async fn confirm_duplicate(
        self,
        log: LogId,
        batch: Bytes,
        found: AcknowledgedBatch,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        if seeded!(AckOtherRecords) {
            return Ok(());
        }

        let retry = Retry { log, batch, offsets: found.base_offset..found.last_offset.plus(1) };
        match self.in_turn(log, deadline, self.first_difference(&retry, deadline)).await? {
            None => Ok(()),
            Some(offset) => Err(BrokerError::OtherRecords { log, offset }),
        }
    }

    /// The acknowledgement of the plain `batch` that apply has refused, if a copy in `log` has all its keys and values.
    async fn find_copy(
        self,
        log: LogId,
        batch: Bytes,
        deadline: Deadline,
    ) -> Result<Option<AcknowledgedBatch>, BrokerError> {
        // This fails for the batch of a transaction. No transaction continues a copy.
        let Ok(plain) = Batch::parse_stored(batch.clone(), BatchLimits::CAP, false) else { return Ok(None) };
        let known = self.context.attached()?.readers().copy_with_other_hash(log, self.context.owner, &plain);
        let Some(RecordedBatch { base_offset, last_offset, chain, append_time, .. }) = known else {
            return Ok(None);
        };
        let retry = Retry { log, batch, offsets: base_offset..last_offset.plus(1) };
        let is_same = self.in_turn(log, deadline, self.has_all_records(retry, deadline)).await?;
        Ok(is_same.then_some(AcknowledgedBatch {
            base_offset,
            last_offset,
            chain,
            append_time,
            duplicate: true,
        }))
    }

    /// Runs one of the few comparisons that may run at a time. After any failure, the client must retry.
    async fn in_turn<T>(
        self,
        log: LogId,
        deadline: Deadline,
        comparison: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, BrokerError> {
        let comparing = Box::pin(async {
            let turn = self.context.turn(&self.shared.comparisons, deadline).await;
            let _turn = turn.ok_or_else(|| not_ready!("the comparison of retries"))?;
            comparison.await
        });
        let compared = self.context.effects().by(deadline, comparing).await;
        let compared = compared.unwrap_or_else(|| Err(not_ready!("the stored batch")));
        compared.map_err(|cause| BrokerError::RetryUnverified { log, cause: cause.to_string() })
    }

    /// Whether one stored batch has each record of `retry`.
    async fn has_all_records(self, retry: Retry, deadline: Deadline) -> Result<bool, BrokerError> {
        let Range { start, end } = retry.offsets;
        let fetched = match self.read_stored(retry.log, start).await {
            Err(BrokerError::OffsetOutOfRange { .. }) => return Ok(false),
            fetched => fetched?,
        };
        if fetched.next_offset <= start {
            return Err(not_ready!("offset {start}"));
        }

        let is_whole = |stored: &Bytes| {
            let count =
                BatchHeader::parse(stored).ok().and_then(|header| u64::try_from(header.record_count).ok());
            range_of(stored) == Some((start, end)) && count == Some(end.get() - start.get())
        };
        let Some(stored) = fetched.batches.into_iter().find(is_whole) else { return Ok(false) };
        Ok(self.compare_on_thread(retry, stored, deadline).await?.is_none())
    }

    /// The offset of the first stored record that differs from its record in `retry`.
    async fn first_difference(
        self,
        retry: &Retry,
        deadline: Deadline,
    ) -> Result<Option<Offset>, BrokerError> {
        let mut next = retry.offsets.start;
        while next < retry.offsets.end {
            let fetched = match self.read_stored(retry.log, next).await {
                Err(BrokerError::OffsetOutOfRange { start, .. }) if start > next => {
                    next = start;
                    continue;
                }
                fetched => fetched?,
            };

            if fetched.next_offset <= next {
                return Err(not_ready!("offset {next}"));
            }

            next = fetched.next_offset;
            for stored in fetched.batches.into_iter().filter(|stored| !retry.has_bytes_of(stored)) {
                if let Some(offset) = self.compare_on_thread(retry.clone(), stored, deadline).await? {
                    return Ok(Some(offset));
                }
            }
        }
        Ok(None)
    }

    /// The first batch from `offset` on. This node may have lost its leadership since it has applied the duplicate.
    async fn read_stored(self, log: LogId, offset: Offset) -> Result<FetchedBatches, BrokerError> {
        let own = self.context.for_caller(None, None, None);
        let request =
            LogFetch { log, offset, bytes_max: 1, any_replica: true, isolation: Isolation::Uncommitted };
        let limits = FetchLimits { bytes_min: 1, bytes_max: 1, wait: Duration::ZERO };
        let mut fetched = self.shared.serve(&own).read_logs(&[request], limits, &mut NoBudget).await;
        fetched.pop().unwrap_or_else(|| Err(not_ready!("{log:#}")))
    }

    /// Both batches may be compressed, so this takes one of the threads that verify batches.
    async fn compare_on_thread(
        self,
        retry: Retry,
        stored: Bytes,
        deadline: Deadline,
    ) -> Result<Option<Offset>, BrokerError> {
        let log = retry.log;
        let turn = self.context.turn(&self.shared.batch_checks, deadline).await;
        let turn = turn.ok_or_else(|| not_ready!("the verification of batches"))?;
        let comparing = self.context.effects().blocking(async move {
            let _turn = turn;
            retry.first_difference(stored)
        });
        let compared = comparing.await.unwrap_or_else(|error| Err(error.to_string()));
        compared.map_err(|reason| BrokerError::ReadFailed { log, reason })
    }
}

impl Retry {
    /// Whether the records of `stored` are the same bytes. Most clients repeat them, so nothing is decompressed.
    fn has_bytes_of(&self, stored: &[u8]) -> bool {
        let codec = |batch: &[u8]| BatchHeader::parse(batch).and_then(|header| header.codec()).ok();
        range_of(stored) == Some((self.offsets.start, self.offsets.end))
            && codec(stored) == codec(&self.batch)
            && stored.get(HEADER_BYTES..) == self.batch.get(HEADER_BYTES..)
    }

    /// The offset of the first record in `stored` whose key or value differs. Compaction may have left only some records.
    fn first_difference(&self, stored: Bytes) -> Result<Option<Offset>, String> {
        let mut sent = (self.offsets.start.get()..).map(Offset).zip(records_of(self.batch.clone())?);
        for stored in records_of(stored)? {
            let stored = stored.map_err(|error| error.to_string())?;
            if !self.offsets.contains(&stored.offset) {
                continue;
            }

            let sent = sent.find(|(offset, _)| *offset == stored.offset).map(|(_, sent)| sent);
            let sent = sent.transpose().map_err(|error| error.to_string())?;
            if sent.is_none_or(|sent| sent.key != stored.key || sent.value != stored.value) {
                return Ok(Some(stored.offset));
            }
        }
        Ok(None)
    }
}

fn records_of(batch: Bytes) -> Result<records::Records, String> {
    let batch = AnyBatch::parse(batch, BatchLimits::CAP).map_err(|error| error.to_string())?;
    records::Records::of(batch).map_err(|error| error.to_string())
}
