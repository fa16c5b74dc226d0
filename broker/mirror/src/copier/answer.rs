//! Checks the source's answer to a fetch of one partition, and turns it into a raft entry for the copy.
//!
//! An answer may be cut off or damaged, or come from a log whose history has changed. Such bytes must not
//! reach the copy. The functions here have no side effects, and accept any bytes.
//!
//! 1. [`Answer::read`] keeps the whole and intact batches at the beginning of the answer.
//! 2. [`Answer::compare`] checks after each interruption that the source still has the last batch of the
//!    copy.
//! 3. [`Answer::entry`] builds the entry. It decides about the new log start, and checks whether the source's
//!    compaction may have removed a tombstone or a transaction marker before the copier fetched it. A tombstone
//!    that may be missed marks the copy as *unproven*: it may keep a key that the source has deleted. A marker
//!    that may be missed is an error, because the outcome of a transaction would be unknown.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use tidelog_engine::seeded;
use tidelog_messages::kafka::PartitionData;
use tidelog_state::mirrors::{GAP_PRODUCER, SourceFetch};
use tidelog_wire::batch::{AnyBatch, BatchError, BatchHeader, BatchLimits, CHAIN_FROM, MAGIC};
use tidelog_wire::ids::{Chain, Offset, ProducerId};
use tidelog_wire::limits::MIB;
use tidelog_wire::records::transaction_end;

use super::Fault;

/// Most bytes of batches in one entry, unless the first batch is larger.
pub(super) const ENTRY_BYTES: usize = 2 * MIB;

/// The attribute of a batch whose first timestamp says when compaction removes its tombstones.
const DELETE_HORIZON: u16 = 1 << 6;

/// The usable part of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The source's log start.
    pub start: Offset,
    /// The source's high watermark, and at least the end of the batches.
    pub source_end: Offset,
    /// Whole batches with correct checksums and rising offsets.
    pub batches: Bytes,
    /// The number of their records.
    pub records: u64,
    /// The offset of the next fetch.
    pub next: Offset,
    /// The leader epoch of the last batch, if there is one.
    pub last_epoch: Option<i32>,
}

/// The state of a copy before an entry.
#[derive(Clone, Debug, Default)]
pub struct Position {
    /// Its log start.
    pub start: Offset,
    /// Its log end.
    pub end: Offset,
    /// The running hash of its history at the log end.
    pub chain: Chain,
    /// The first offset of each open transaction.
    pub open: BTreeMap<ProducerId, Offset>,
    /// Whether the source may have removed tombstones and markers behind `end`.
    pub is_late: bool,
}

impl Answer {
    /// Reads the answer to a fetch at `from`. Returns a fault too if the very first batch is unusable. A later one is
    /// left to the next fetch. If no other partition of the response has records, it `is_sole`, and the source must
    /// not cut its first batch.
    #[must_use]
    pub fn read(data: PartitionData, from: Offset, is_sole: bool) -> (Self, Option<Fault>) {
        let start = offset(data.log_start_offset);
        let source_end = offset(data.high_watermark);
        let mut all = data.records.joined();
        let mut answer = Self { start: start.min(source_end), source_end, next: from, ..Self::default() };
        let mut rest = all.clone();
        let mut taken = 0;
        let problem = loop {
            let batch = match take_batch(&mut rest, is_sole) {
                Ok(Some(batch)) => batch,
                other => break other.err(),
            };
            let (base, end) = range(batch.header());
            let size = batch.bytes().len();
            if taken == 0 && end <= from && !rest.is_empty() {
                all.advance(size);
                continue;
            }

            // No checksum covers the base offset.
            if end <= answer.next
                || taken > 0 && base < answer.next
                || base > answer.next.max(start) && end > source_end
            {
                break Some(format!("it has the base offset {base}, in a log that ends at {source_end}"));
            }
            if taken > 0 && taken + size > ENTRY_BYTES {
                break None;
            }

            taken += size;
            answer.records += u64::from(batch.count());
            answer.next = end;
            answer.last_epoch = Some(batch.header().leader_epoch);
        };

        if taken == 0 {
            return (answer, problem.map(|problem| Fault::BadBatch { offset: from, problem }));
        }
        (Self { batches: all.slice(..taken), source_end: source_end.max(answer.next), ..answer }, None)
    }

    /// Compares the first batch with `own`, the last one of the copy, whose last offset the fetch has asked for. Returns
    /// the leader epoch that the batch has at the source, unless compaction has removed it.
    ///
    /// # Errors
    /// The source has another log. Only one that `compacts` may lack records.
    pub fn compare(&self, own: &AnyBatch, compacts: bool) -> Result<Option<i32>, Fault> {
        let Ok(Some(theirs)) = AnyBatch::take_first(&mut self.batches.clone(), BatchLimits::CAP) else {
            return Ok(None);
        };
        let ours = own.header();
        let found = theirs.header();
        let (base, end) = range(ours);
        let thinned = |epoch| if compacts { Ok(epoch) } else { Err(Fault::Thinned { offset: base }) };
        if range(found).0 >= end || is_filler(found) {
            return thinned(None);
        }

        let name = |header: &BatchHeader| (range(header), header.is_control(), header.producer_id);
        if name(ours) == name(found) {
            let is_same = match own.is_control() {
                true => transaction_end(own) == transaction_end(&theirs),
                false => own.bytes().get(CHAIN_FROM..) == theirs.bytes().get(CHAIN_FROM..),
            };
            if is_same {
                return Ok(Some(found.leader_epoch));
            }

            // Compaction removes records, sets a delete horizon, or takes a batch out of its transaction.
            // Each replica of Kafka does so at its own time, so two compacted batches may differ, too.
            let is_rewritten = ours.record_count != found.record_count
                || ours.attributes != found.attributes
                || found.record_count <= found.last_offset_delta
                || found.attributes & DELETE_HORIZON != 0;
            if is_rewritten && !own.is_control() && ours.base_sequence == found.base_sequence {
                return thinned(Some(found.leader_epoch));
            }
        }

        // A halt stores this text unencrypted, so it has no checksum. That would reveal a short record.
        let evidence = format!(
            "its batch at offset {} differs from that of the copy at offset {base}",
            found.base_offset
        );
        Err(Fault::Diverged { end, evidence })
    }

    /// The first offset of the first batch.
    pub(super) fn first_offset(&self) -> Option<Offset> {
        self.headers().next().map(|first| range(&first).0)
    }

    /// The answer from its last batch with records below `end` on, and the last offset of that batch.
    pub(super) fn last_below(&self, end: Offset) -> Option<(Self, Offset)> {
        let mut at = 0;
        let mut found = None;
        for header in self.headers().take_while(|header| range(header).1 <= end) {
            if !header.is_control() && !is_filler(&header) {
                found = Some((at, Offset(range(&header).1.get().saturating_sub(1))));
            }
            at += header.total_bytes(BatchLimits::CAP).ok()?;
        }
        found.map(|(at, last)| (Self { batches: self.batches.slice(at..), ..self.clone() }, last))
    }

    /// The entry that continues a copy with [`Self::batches`]. `None` if it would change nothing.
    ///
    /// # Errors
    /// The batches do not continue the copy, or an open transaction may have lost its marker.
    pub fn entry(&self, copy: &Position) -> Result<Option<SourceFetch>, Fault> {
        let Position { end, chain, .. } = *copy;
        // The copy must end between two batches, and a log start may lie inside of one.
        let start = match self.first_offset() {
            Some(base) if base < end && self.start <= end => {
                return Err(Fault::Diverged {
                    end,
                    evidence: format!("its next batch begins at offset {base}"),
                });
            }
            Some(_) => self.start.min(self.next),
            None if self.start == self.source_end => self.start,
            None => self.start.min(end),
        };

        let start = if seeded!(MirrorNoTrim) { Offset::ZERO } else { start };
        if self.batches.is_empty() && start <= copy.start {
            return Ok(None);
        }

        // Only a record that the copy keeps can lack its tombstone.
        let keeps_records = start.max(copy.start) < end;
        let is_late = copy.is_late && start <= end && !seeded!(MirrorNoDeadline);
        let is_unproven = is_late && self.lacks_records(copy)? && keeps_records;
        Ok(Some(SourceFetch {
            end,
            chain,
            start,
            source_end: self.source_end,
            is_unproven,
            ..SourceFetch::default()
        }))
    }

    /// Whether an offset has no record. Fails if that offset may have had the marker of a transaction in the copy.
    fn lacks_records(&self, copy: &Position) -> Result<bool, Fault> {
        let mut open = copy.open.clone();
        let mut next = copy.end;
        let mut lacks = false;
        for header in self.headers() {
            let (base, end) = range(&header);
            let is_gap = base > next || is_filler(&header);
            if let Some(first) = is_gap.then(|| open.values().min().copied()).flatten() {
                return Err(Fault::OutcomeMissed { first, missing: next });
            }
            if header.is_control() {
                open.remove(&ProducerId(header.producer_id));
            }

            lacks |= is_gap || header.record_count <= header.last_offset_delta;
            next = end;
        }
        Ok(lacks)
    }

    fn headers(&self) -> impl Iterator<Item = BatchHeader> {
        let mut rest = self.batches.as_ref();
        std::iter::from_fn(move || {
            let header = BatchHeader::parse(rest).ok()?;
            rest = rest.get(header.total_bytes(BatchLimits::CAP).ok()?..)?;
            Some(header)
        })
    }
}

/// Whether a batch only stands for offsets whose records compaction has removed.
pub(super) fn is_filler(header: &BatchHeader) -> bool {
    header.record_count == 0 || ProducerId(header.producer_id) == GAP_PRODUCER
}

/// Kafka's -1 for an unknown offset becomes 0.
pub(super) fn offset(number: i64) -> Offset {
    Offset(u64::try_from(number).unwrap_or(0))
}

/// The first offset of a batch, and the one after its last.
fn range(header: &BatchHeader) -> (Offset, Offset) {
    let end = header.base_offset.saturating_add(i64::from(header.last_offset_delta) + 1);
    (offset(header.base_offset), offset(end))
}

/// Removes the first batch from `rest`. `None` if there is none, or only a part of one.
fn take_batch(rest: &mut Bytes, must_be_whole: bool) -> Result<Option<AnyBatch>, String> {
    // A message of an old format can be shorter than the header of a batch.
    if let Some(magic) = rest.get(CHAIN_FROM).filter(|magic| **magic != MAGIC) {
        return Err(format!("it has message format {magic}, expected {MAGIC}"));
    }

    let batch = match AnyBatch::take_first(rest, BatchLimits::CAP) {
        Ok(Some(batch)) => batch,
        Ok(None) => return Ok(None),
        Err(BatchError::Truncated { .. }) if !must_be_whole => return Ok(None),
        Err(BatchError::Truncated { found, expected }) => {
            return Err(format!("it ends after {found} bytes, expected {expected}"));
        }
        Err(BatchError::TooLarge { bytes, max }) => {
            return Err(format!("it has {bytes} bytes, the limit is {max}"));
        }
        Err(BatchError::Crc { .. }) => return Err("its bytes do not match its checksum".to_owned()),
        Err(error) => return Err(format!("its header is invalid ({error})")),
    };

    if batch.last_offset().is_none_or(|last| last >= offset(i64::MAX)) {
        return Err("its offsets are negative or too large".to_owned());
    }
    if batch.is_control() && batch.count() > 0 && !matches!(transaction_end(&batch), Ok(Some(_))) {
        return Err("its control record is neither a commit nor an abort".to_owned());
    }
    Ok(Some(batch))
}
