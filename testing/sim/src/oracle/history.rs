//! All batches that were ever read. Several checkers compare new reads with them.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_engine::transactions::TransactionStep;
use tidelog_wire::batch::{AnyBatch, BatchLimits, CHAIN_FROM};
use tidelog_wire::ids::{LogId, NodeId, Offset, ProducerId};
use xxhash_rust::xxh3::xxh3_64;

use super::{Result, Violation};

/// Only forged batches have a timestamp before this one. They use the ids and sequence numbers of other producers.
pub(crate) const FORGED_BEFORE_MS: i64 = 1_000_000_000_000;

/// Identifies a batch in a log. No producer uses a sequence number twice in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchName {
    pub(crate) producer: ProducerId,
    /// Sequence number of its first record.
    pub(crate) sequence: i32,
}

/// A batch as it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadBatch {
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// Its producer and sequence number. `None` if it is forged, and in a transaction, because each epoch begins at sequence 0.
    pub(crate) name: Option<BatchName>,
    /// What it does to a transaction.
    pub(crate) step: Option<TransactionStep>,
    /// Hash of the bytes that no node may change.
    pub(crate) content: u64,
    /// Hash of all its bytes on disk.
    pub(crate) hash: u64,
    /// Whether compaction has removed none of its records.
    pub(crate) is_whole: bool,
}

/// All batches that were ever read.
#[derive(Debug, Default)]
pub(crate) struct History {
    logs: BTreeMap<LogId, BTreeMap<Offset, ReadBatch>>,
}

impl History {
    /// The batch that was read at offset `first`, if a batch begins there.
    pub(crate) fn at(&self, log: LogId, first: Offset) -> Option<ReadBatch> {
        self.logs.get(&log)?.get(&first).copied()
    }

    /// Adds a batch that was read.
    pub(crate) fn note(&mut self, log: LogId, read: ReadBatch) {
        self.logs.entry(log).or_default().insert(read.first, read);
    }
}

/// Parses the batches in `bytes`, which follow each other without gaps.
///
/// # Errors
/// The bytes are not valid batches, so the log has lost committed data.
pub(crate) fn parse(node: NodeId, log: LogId, bytes: &Bytes) -> Result<Vec<ReadBatch>> {
    let broken = |seen: String| Violation::of("stored data consists of valid batches", seen);
    let mut rest = bytes.clone();
    let mut reads = Vec::new();
    loop {
        let batch = AnyBatch::take_first(&mut rest, BatchLimits::CAP)
            .map_err(|error| broken(format!("log {log} on node {node}: {error}")))?;
        let Some(batch) = batch else { return Ok(reads) };
        let read = read_of(&batch)
            .ok_or_else(|| broken(format!("log {log} on node {node}: a batch has no offset")))?;
        reads.push(read);
    }
}

/// The data of a stored batch that the checkers compare. `None` if the batch has no offset.
pub(crate) fn read_of(batch: &AnyBatch) -> Option<ReadBatch> {
    let header = batch.header();
    let name = BatchName { producer: ProducerId(header.producer_id), sequence: header.base_sequence };
    let is_forged = header.base_timestamp < FORGED_BEFORE_MS;
    Some(ReadBatch {
        first: batch.base_offset()?,
        last: batch.last_offset()?,
        name: (header.producer_id >= 0 && !header.is_transactional() && !is_forged).then_some(name),
        step: TransactionStep::of(header, batch.bytes()),
        content: xxh3_64(batch.bytes().get(CHAIN_FROM..).unwrap_or_default()),
        hash: xxh3_64(batch.bytes()),
        is_whole: i64::from(batch.count()) == i64::from(header.last_offset_delta) + 1,
    })
}

/// A batch for the tests of the checkers.
#[cfg(test)]
pub(super) fn example(producer: u64, sequence: i32, first: u64, last: u64) -> ReadBatch {
    let name = BatchName { producer: ProducerId(i64::try_from(producer).unwrap()), sequence };
    let content = producer.wrapping_mul(1_000) ^ u64::try_from(sequence).unwrap();
    ReadBatch {
        first: Offset(first),
        last: Offset(last),
        name: Some(name),
        step: None,
        content,
        hash: content ^ first,
        is_whole: true,
    }
}
