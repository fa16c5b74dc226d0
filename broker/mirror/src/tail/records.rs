//! Reads the records that `mirror copy-tail` sends to another cluster, and packs them into new batches. These
//! records, the *tail*, are the committed records that only this cluster has.
//!
//! The stored batches cannot be sent as they are: they have other producers, belong to transactions, or have
//! gaps from compaction.

use std::collections::VecDeque;
use std::ops::Range;

use tidelog_broker::Isolation;
use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Record};

use super::Kind;
use crate::jobs::Result;
use crate::jobs::reader::{CheckedBatch, Reader};
use crate::jobs::sides::Side;
use crate::source::Bound;

/// The committed records of a log, except those that another log has committed at the same offsets.
#[derive(Clone, Copy)]
pub(super) struct Tail<'a> {
    pub(super) kind: Kind,
    pub(super) local: Side<'a>,
    pub(super) unless_in: Option<Side<'a>>,
}

/// A range of a [`Tail`].
pub(super) struct TailReader<'a> {
    local: Side<'a>,
    range: Range<u64>,
    own: Reader<'a>,
    other: Option<Reader<'a>>,
    /// The rest of the current batch, and its codec.
    records: VecDeque<Record>,
    codec: Codec,
}

impl<'a> Tail<'a> {
    pub(super) async fn read(self, range: Range<u64>) -> Result<TailReader<'a>> {
        let other = match self.unless_in {
            Some(side) => {
                Some(Reader::new(side, Isolation::Committed, range.start..side.bound(Bound::Stable).await?))
            }
            None => None,
        };
        let own = Reader::new(self.local, Isolation::Committed, range.clone());
        Ok(TailReader { local: self.local, range, own, other, records: VecDeque::new(), codec: Codec::None })
    }
}

impl TailReader<'_> {
    /// The next record, which stays the next one.
    pub(super) async fn peek(&mut self) -> Result<Option<&Record>> {
        while self.records.is_empty()
            && let Some(read) = self.own.next_data().await?
        {
            let mut known = Vec::new();
            if let Some(other) = &mut self.other
                && let Some(theirs) = other.ending_at(read.last).await?.filter(CheckedBatch::has_records)
            {
                if theirs.equals(&read) {
                    continue;
                }
                known = other.records(&theirs).await?;
            }

            let mut records = self.own.records(&read).await?;
            let range = self.range.start.max(self.own.log_start)..self.range.end;
            records.retain(|record| {
                let same = known.get(known.partition_point(|one| one.offset < record.offset));
                range.contains(&record.offset.get()) && same != Some(record)
            });
            self.records = records.into();
            self.codec = read.batch.codec();
        }
        Ok(self.records.front())
    }

    /// Skips the records below `offset`, and counts them.
    pub(super) async fn skip_to(&mut self, offset: u64) -> Result<u64> {
        let mut count = 0;
        while self.peek().await?.is_some_and(|record| record.offset.get() < offset) {
            self.records.pop_front();
            count += 1;
        }
        Ok(count)
    }

    /// The next records as one batch without a producer, and the offset after the last of them. Only a single record may
    /// exceed `bytes_max`. It has its old codec then.
    pub(super) async fn batch(&mut self, bytes_max: usize) -> Result<Option<(Batch, u64)>> {
        if self.peek().await?.is_none() {
            return Ok(None);
        }

        let limits = BuilderLimits {
            batch_bytes_max: bytes_max,
            lone_bytes_max: BATCH_BYTES_CAP,
            ..BuilderLimits::default()
        };
        let mut builder = BatchBuilder::new(self.codec, limits);
        let mut end = 0;
        let local = self.local;

        while let Some(record) = self.peek().await? {
            let headers =
                Vec::from_iter(record.headers.iter().map(|header| (&*header.key, header.value.as_deref())));
            let pushed =
                builder.push(record.timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
            if pushed.map_err(|error| local.unreadable(record.offset.get(), &error))? == PushOutcome::Full {
                break;
            }
            end = record.offset.get() + 1;
            self.records.pop_front();
        }

        let built = local
            .effects()
            .blocking(async move { builder.build(None) })
            .await
            .map_err(|error| local.unreadable(end, &error))?;
        Ok(Some((built.map_err(|error| local.unreadable(end, &error))?, end)))
    }
}
