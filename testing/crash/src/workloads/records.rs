//! The guarantees for one log: the sent batches, and how many of them must be there.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::log::{LogReader, Visibility};
use tidelog_engine::segment::frame::chain_after;
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{Chain, LeaderEpoch, Offset, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::scenario::{Breach, Result, holds};

/// Builds a unique batch: every record contains `number`, and no two sectors are equal.
///
/// # Errors
/// [`Breach`] if the builder fails. Its limits should prevent that.
pub(super) fn batch(number: u64, records: u32, value_bytes: usize) -> Result<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for record in 0..records {
        let mut value = format!("{number}.{record}.").into_bytes();
        let mut noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        while value.len() < value_bytes {
            noise ^= noise << 13;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            value.extend_from_slice(&noise.to_le_bytes());
        }

        let time = TimestampMs(i64::try_from(number).unwrap_or(i64::MAX));
        match builder.push(time, None, Some(&value), &[]) {
            Ok(PushOutcome::Taken) => {}
            other => return Err(Breach(format!("batch {number} cannot be built: {other:?}"))),
        }
    }
    builder.build(None).map_err(Breach::by("build a batch"))
}

/// A sent batch with its position in the log.
#[derive(Clone, Debug)]
struct SentBatch {
    base: Offset,
    end: Offset,
    bytes: Bytes,
    chain: Chain,
}

#[derive(Clone, Debug, Default)]
pub(super) struct LogGuarantee {
    sent: Arc<Vec<SentBatch>>,
    /// All batches below this offset were acknowledged.
    durable: Offset,
    /// Acknowledged log start. The actual one is between this and `start_asked`.
    start: Offset,
    start_asked: Offset,
}

impl LogGuarantee {
    /// `batch` is about to be appended with `epoch`, so it may be there from now on. Returns its
    /// base offset.
    pub(super) fn send(&mut self, batch: &Batch, epoch: LeaderEpoch) -> Offset {
        let (base, chain) =
            self.sent.last().map_or((Offset::ZERO, Chain::ZERO), |last| (last.end, last.chain));
        let sent = SentBatch {
            base,
            end: base.plus(u64::from(batch.count())),
            bytes: batch.stamped_bytes(base, epoch),
            chain: chain_after(chain, base, &[batch.chain_input()]),
        };
        Arc::make_mut(&mut self.sent).push(sent);
        base
    }

    /// All sent batches are acknowledged as durable.
    pub(super) fn all_durable(&mut self) {
        self.durable = self.end();
    }

    /// Offset after the last sent batch.
    pub(super) fn end(&self) -> Offset {
        self.sent.last().map_or(Offset::ZERO, |last| last.end)
    }

    /// The log start is about to move to `to`, so it may be there from now on.
    pub(super) fn ask_start(&mut self, to: Offset) {
        self.start_asked = self.start_asked.max(to);
    }

    /// The new log start was acknowledged.
    pub(super) fn start_raised(&mut self) {
        self.start = self.start_asked;
    }

    pub(super) fn start(&self) -> Offset {
        self.start
    }

    /// Base offset of the batch in the middle of the log, for a trim.
    pub(super) fn middle(&self) -> Offset {
        let left: Vec<_> = self.sent.iter().filter(|sent| sent.base >= self.start).collect();
        left.get(left.len() / 2).map_or_else(|| self.end(), |sent| sent.base)
    }

    /// Checks the recovered log against the guarantee. Returns the new guarantee.
    pub(super) fn check(&self, reader: &LogReader) -> Result<Self> {
        let log = reader.log();
        let reader = reader.seeing(Visibility::Appended);
        let start = reader.start();
        let (end, chain) = reader.end_and_chain();
        let damage = reader.damage();
        holds(damage.is_empty(), || format!("log {log}: reported as damaged: {damage:?}"))?;
        holds(start >= self.start && start <= self.start_asked, || {
            format!(
                "log {log} starts at {start}; acknowledged: {}, requested: {}",
                self.start, self.start_asked
            )
        })?;
        holds(end >= self.durable, || {
            format!("log {log} ends at {end}, but everything below {} was acknowledged", self.durable)
        })?;

        let mut at = start;
        while at < end {
            let read = reader.read(at, 256 << 10).map_err(Breach::by(&format!("log {log}: read {at}")))?;
            let next = self.follow(start, at, &read.batches);
            let next = next.map_err(|Breach(what)| Breach(format!("log {log}: {what}")))?;
            holds(next > at && read.next == next, || {
                format!(
                    "log {log}: a read at {at} returned batches up to {next}, but continues at {}",
                    read.next
                )
            })?;
            at = next;
        }

        let kept = self.sent.partition_point(|sent| sent.end <= end);
        let last = kept.checked_sub(1).and_then(|last| self.sent.get(last));
        holds(last.map_or(end == Offset::ZERO, |last| last.end == end && last.chain == chain), || {
            format!("log {log} ends at {end} with chain {chain}; the sent batches have {last:?} there")
        })?;

        let mut sent = Arc::clone(&self.sent);
        if kept < sent.len() {
            Arc::make_mut(&mut sent).truncate(kept);
        }
        Ok(Self { sent, durable: end, start, start_asked: start })
    }

    /// Compares batches read at `at` with the sent ones, which must follow each other without a
    /// gap. Returns the offset after them. Only the first batch of the log may start below `at`,
    /// because the log may start inside it.
    fn follow(&self, start: Offset, at: Offset, batches: &[Bytes]) -> Result<Offset> {
        let mut at = at;
        for bytes in batches {
            let batch = Batch::parse(bytes.clone(), BatchLimits::CAP).map_err(Breach::by("parse a batch"))?;
            let base = batch.base_offset().unwrap_or_default();
            let sent = self.sent.iter().find(|sent| sent.base == base);
            let sent = sent.ok_or_else(|| Breach(format!("no batch was ever appended at {base}")))?;
            holds(base == at || (at == start && base < at && at < sent.end), || {
                format!("found the batch at {base}, expected the one at {at}")
            })?;
            holds(sent.bytes == bytes, || format!("the batch at {base} differs from the appended one"))?;
            at = sent.end;
        }
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test. The check looked up a batch by its own base offset and ignored the position
    /// at which it was read. So it accepted a reader that skipped or repeated a batch.
    #[test]
    fn a_skipped_or_repeated_batch_is_a_violation() {
        let mut guarantee = LogGuarantee::default();
        let sent: Vec<Bytes> = (0..3)
            .map(|number| {
                let batch = batch(number, 2, 30).unwrap();
                let base = guarantee.send(&batch, LeaderEpoch::ZERO);
                batch.stamped_bytes(base, LeaderEpoch::ZERO)
            })
            .collect();

        let follow = |start, at, batches: &[&Bytes]| {
            let batches: Vec<Bytes> = batches.iter().copied().cloned().collect();
            guarantee.follow(Offset(start), Offset(at), &batches).ok()
        };
        assert_eq!(follow(0, 0, &[&sent[0], &sent[1], &sent[2]]), Some(Offset(6)));
        assert_eq!(follow(3, 3, &[&sent[1], &sent[2]]), Some(Offset(6)), "the log starts inside the batch");
        assert_eq!(follow(0, 0, &[&sent[0], &sent[2]]), None, "one is skipped");
        assert_eq!(follow(0, 2, &[&sent[0]]), None, "one is repeated");
        assert_eq!(follow(0, 3, &[&sent[1]]), None, "no batch starts there, and neither does the log");
        assert_eq!(follow(0, 2, &[]), Some(Offset(2)), "no progress, which the caller rejects");
    }
}
