//! A batch is a duplicate only if it has the records that the log has stored for it.
//!
//! Apply knows a batch by its producer, epoch and sequence numbers. Some clients give these numbers to other records after a
//! failed send. An acknowledgement would then drop those records. So the node that has proposed a duplicate reads the stored
//! batch before it answers. The read is outside of apply, and changes no replicated state.
//!
//! | the stored records | the answer |
//! |---|---|
//! | have the same keys and values. Times, headers and compression may differ | the duplicate is acknowledged |
//! | were removed by compaction, retention or a trim | the same. The records that are left must be equal |
//! | have another key or value | [`BrokerError::OtherRecords`] |
//! | cannot be read in time | [`BrokerError::RetryUnverified`]: the client retries |
//!
//! This replica has applied the duplicate, so it has applied the original too, whichever leader has proposed that. The read is
//! an ordinary one, which decrypts and asks the archive. It has the permissions of the node, because a producer need not read.
//!
//! Not here: batches whose duplicates are recognized otherwise. Apply compares the hash of a request with an idempotency key,
//! and the chain of a copy. A repeated batch of dead letters may differ, and its queue reads the stored one.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::seeded;
use tidelog_messages::protocol::Isolation;
use tidelog_wire::batch::{AnyBatch, BatchHeader, BatchLimits, HEADER_BYTES};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records;

use super::Records;
use super::fetch::{FetchLimits, Fetched, LogFetch, NoBudget, range_of};
use super::produce::Acknowledged;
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
    /// Those of the stored batch.
    offsets: Range<Offset>,
}

impl Records<'_> {
    /// Checks that `log` has the records of the plain `batch` where apply has `found` its sequence numbers.
    pub(super) async fn confirm_duplicate(
        self,
        log: LogId,
        batch: Bytes,
        found: Acknowledged,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        if seeded!(AckOtherRecords) {
            return Ok(());
        }
        let retry = Retry { log, batch, offsets: found.base_offset..found.last_offset.plus(1) };
        let comparing = Box::pin(self.first_difference(&retry, deadline));
        let compared = self.context.effects().by(deadline, comparing).await;
        match compared.unwrap_or_else(|| Err(not_ready!("the stored batch"))) {
            Ok(None) => Ok(()),
            Ok(Some(offset)) => Err(BrokerError::OtherRecords { log, offset }),
            Err(cause) => Err(BrokerError::RetryUnverified { log, cause: cause.to_string() }),
        }
    }

    /// The offset of the first stored record that differs from its record in `retry`.
    async fn first_difference(
        self,
        retry: &Retry,
        deadline: Deadline,
    ) -> Result<Option<Offset>, BrokerError> {
        let turn = self.context.turn(&self.shared.comparisons, deadline).await;
        let _turn = turn.ok_or_else(|| not_ready!("the comparison of retries"))?;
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
    async fn read_stored(self, log: LogId, offset: Offset) -> Result<Fetched, BrokerError> {
        let own = self.context.for_caller(None, None, None);
        let request =
            LogFetch { log, offset, bytes_max: 1, any_replica: true, isolation: Isolation::Uncommitted };
        let limits = FetchLimits { bytes_min: 1, bytes_max: 1, wait: Duration::ZERO };
        let mut fetched = self.shared.serve(&own).read_logs(&[request], limits, &mut NoBudget).await;
        fetched.pop().unwrap_or_else(|| Err(not_ready!("log {log}")))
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
