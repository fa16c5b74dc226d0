//! When a work queue gives a record up, it writes a *dead letter* to another channel, which can have a copy
//! of the record. An operator may retry the record after its own log has removed it. The queue then delivers
//! the copy in the dead letter.
//!
//! 1. A *take* (a worker's request for records) finds no record at the offset. It asks for the copy, and
//!    tries the record again later.
//! 2. In the background, the leader of the letter's log returns the letter. The state of the queue says where
//!    the letter is, so no client can forge a letter.
//! 3. The next take delivers the record at its old offset. The record is not appended to any log again, so no
//!    other reader sees it twice.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_state::command::Owner;
use tidelog_state::queues::Letter;
use tidelog_wire::batch::AnyBatch;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::{EncodedRecord, EncodedRecords};
use tokio::sync::OwnedSemaphorePermit;

use super::notices::{alone, original};
use crate::error::{BrokerError, not_ready};
use crate::queues::WorkQueues;
use crate::queues::pages::RecordLookup;

/// Most copies that one read asks for.
const WANTED_MAX: usize = 500;
/// Copies that no worker takes within this time leave their memory to other queues.
const KEPT: Duration = Duration::from_secs(30);

/// The copies of one queue.
#[derive(Debug, Default)]
pub(in crate::queues) struct Copies {
    wanted: BTreeMap<Offset, Letter>,
    is_reading: bool,
    /// Whether the last read has failed.
    has_failed: bool,
    ready: CopiedRecords,
}

/// The result of one read, by the offsets of the records. `None` if a letter is gone.
#[derive(Debug, Default)]
pub(in crate::queues) struct CopiedRecords {
    records: BTreeMap<Offset, Option<(EncodedRecord, AnyBatch)>>,
    kept_until: Duration,
    _memory: Option<[OwnedSemaphorePermit; 2]>,
}

impl Copies {
    /// The record at `offset` from its `letter`. Asks for it if that is not read yet.
    pub(in crate::queues) fn find(&mut self, offset: Offset, letter: Letter) -> RecordLookup<'_> {
        match self.ready.records.get(&offset) {
            Some(Some((record, batch))) => RecordLookup::Record(record, batch),
            Some(None) => RecordLookup::Nothing(offset.plus(1)),
            None if self.wanted.len() < WANTED_MAX && !self.is_reading => {
                self.wanted.insert(offset, letter);
                RecordLookup::Later
            }
            // While letters cannot be read, the other records of the queue go first.
            None if self.has_failed => RecordLookup::Later,
            None => RecordLookup::Spent,
        }
    }

    /// Keeps only the copies of records that still wait. Returns the letters to read next, once none of these is left.
    pub(in crate::queues) fn begin(
        &mut self,
        now: Duration,
        waits: impl Fn(Offset) -> bool,
    ) -> Option<BTreeMap<Offset, Letter>> {
        self.ready.records.retain(|offset, _| waits(*offset));
        if self.ready.records.is_empty() || now >= self.ready.kept_until {
            self.ready = CopiedRecords::default();
        }

        let is_due = !self.is_reading && !self.wanted.is_empty() && self.ready.records.is_empty();
        self.is_reading |= is_due;
        is_due.then(|| self.wanted.clone())
    }

    /// Takes the result of a read. Returns the offsets that are worth another try now.
    pub(in crate::queues) fn end(&mut self, read: Option<CopiedRecords>) -> Vec<Offset> {
        self.is_reading = false;
        self.has_failed = read.is_none();
        self.ready = read.unwrap_or_default();
        self.wanted.retain(|offset, _| !self.has_failed && !self.ready.records.contains_key(offset));
        self.ready.records.keys().copied().collect()
    }
}

/// Reads the first of the `wanted` records of `log`.
pub(in crate::queues) async fn read(
    queues: WorkQueues<'_>,
    log: LogId,
    tenant: Owner,
    wanted: BTreeMap<Offset, Letter>,
) -> Result<CopiedRecords, BrokerError> {
    let table = &queues.shared.table;
    let _turn = table.archive_searches.acquire().await;
    let letters = queues.read_letters(&Vec::from_iter(wanted.values().copied()), true).await?;
    let mut records = BTreeMap::new();
    let mut bytes = 0;

    for (offset, letter) in wanted.into_keys().zip(letters) {
        let batch = letter.and_then(|letter| alone(&original(letter, log.partition, offset)?));
        bytes += batch.as_ref().map_or(0, |batch| batch.bytes().len());
        let decoded = |batch| Some((EncodedRecords::of(&batch, offset).ok()?.next()?.ok()?, batch));
        records.insert(offset, batch.and_then(decoded));
    }

    let memory = table.memory_for_copies(tenant, bytes);
    let kept_until = queues.context.effects().now().saturating_add(KEPT);
    let no_memory = || not_ready!("memory for the records of dead letters");
    Ok(CopiedRecords { records, kept_until, _memory: Some(memory.ok_or_else(no_memory)?) })
}
