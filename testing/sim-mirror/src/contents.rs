//! Reads a whole log as consumers do, and compares a copy with its source. It uses no code of the mirror.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_broker::{Broker, BrokerError, FetchedBatches, Isolation};
use tidelog_messages::protocol::{FetchRequest, OffsetSpec};
use tidelog_sim::UnlimitedBudget;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::{Record, Records};

use crate::Place;
use crate::cluster::Cluster;
use crate::source::Product;

/// All that a log has.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The log.
    pub log: LogId,
    /// Its start.
    pub start: u64,
    /// Its last stable offset.
    pub stable: u64,
    /// Its end.
    pub end: u64,
    /// The leader epoch that clients are told.
    pub epoch: i32,
    /// Its batches.
    pub batches: Vec<AnyBatch>,
    /// Its records by offset, also those of aborted and open transactions.
    pub records: BTreeMap<u64, Record>,
    /// The offsets of those that a reader of committed records gets.
    pub committed: BTreeSet<u64>,
}

impl Contents {
    /// The first difference from `source`. Of a compacted log, only common offsets and the last value of each key count.
    #[must_use]
    pub fn difference(&self, source: &Self, is_compacted: bool) -> Option<String> {
        let bounds = |of: &Self| (of.start, of.stable, of.end);
        if bounds(self) != bounds(source) {
            return Some(format!(
                "start, stable and end are {:?}, at the source {:?}",
                bounds(self),
                bounds(source)
            ));
        }

        for offset in self.records.keys().chain(source.records.keys()) {
            let [own, theirs] =
                [self, source].map(|of| Some((of.records.get(offset)?, of.committed.contains(offset))));
            if own != theirs && (!is_compacted || own.zip(theirs).is_some()) {
                return Some(format!("offset {offset} has {own:?}, at the source {theirs:?}"));
            }
        }

        if is_compacted {
            let own = self.last_values();
            let theirs = source.last_values();
            return (own != theirs)
                .then(|| format!("the keys have the offsets {own:?}, at the source {theirs:?}"));
        }

        let (own, theirs) =
            self.data().zip(source.data()).find(|(own, theirs)| own.bytes() != theirs.bytes())?;
        Some(format!("a batch is {:?}, at the source {:?}", own.header(), theirs.header()))
    }

    /// Leaves out what is below `start`.
    pub(crate) fn trim(&mut self, start: u64) {
        self.start = self.start.max(start);
        self.records = self.records.split_off(&start);
        self.batches.retain(|batch| batch.last_offset() >= Some(Offset(start)));
    }

    /// The batches with records of applications.
    pub fn data(&self) -> impl Iterator<Item = &AnyBatch> {
        self.batches.iter().filter(|batch| !batch.is_control() && batch.count() > 0)
    }

    /// The offset of the last committed value of each key that is not deleted.
    fn last_values(&self) -> BTreeMap<Option<Bytes>, u64> {
        let mut last = BTreeMap::new();
        for (offset, record) in self.records.iter().filter(|(offset, _)| self.committed.contains(offset)) {
            match record.value {
                Some(_) => last.insert(record.key.clone(), *offset),
                None => last.remove(&record.key),
            };
        }
        last
    }
}

impl Cluster {
    /// Reads a partition from its leader. If the cluster answers as Kafka, this is the log that mirrors see.
    pub async fn read(&self, place: Place) -> Contents {
        self.time.until("a log can be read", async || self.try_read(place).await).await
    }

    /// One attempt of [`Cluster::read`].
    pub async fn try_read(&self, place: Place) -> Result<Contents, String> {
        let (log, leader) =
            self.leader(place).ok_or_else(|| format!("{self:?} has no leader of {place:?}"))?;
        let read = leader.run(|broker| async move { read(&broker, log).await }).await;
        let contents =
            read.map_err(|_| "no answer")?.map_err(|error| format!("{self:?} {place:?}: {error}"))?;
        if self.shape.product == Product::Tidelog {
            return Ok(contents);
        }

        let mut behaviour = self.behaviour();
        let shown = behaviour.log(log);
        shown.follow(contents.start, contents.batches);
        Ok(shown.contents(log))
    }
}

async fn read(broker: &Broker, log: LogId) -> Result<Contents, BrokerError> {
    broker.records().catch_up(log).await?;
    let (last, batches) = fetch_from(broker, log, 0, Isolation::Uncommitted).await?;
    let (_, committed) = fetch_from(broker, log, 0, Isolation::Committed).await?;
    let (again, unchanged) = fetch_from(broker, log, 0, Isolation::Uncommitted).await?;
    let is_kept =
        unchanged.iter().take(batches.len()).map(AnyBatch::bytes).eq(batches.iter().map(AnyBatch::bytes));
    if again.log_start != last.log_start || !is_kept {
        return Err(BrokerError::NotReady { what: "a log that has just lost records".to_owned() });
    }

    let start = last.log_start.get();
    let stable = last.last_stable_offset.get();
    Ok(Contents {
        log,
        start,
        stable,
        end: last.high_watermark.get(),
        epoch: broker.channels().leader_epoch(log).map_or(-1, |epoch| epoch.get()),
        records: records_of(&batches).split_off(&start),
        committed: records_of(&committed)
            .into_keys()
            .filter(|offset| (start..stable).contains(offset))
            .collect(),
        batches,
    })
}

/// The batches that this replica has from an offset on, or from the log start. Also returns the last response.
pub(crate) async fn fetch_from(
    broker: &Broker,
    log: LogId,
    from: u64,
    isolation: Isolation,
) -> Result<(FetchedBatches, Vec<AnyBatch>), BrokerError> {
    let start = broker.records().offset_at(log, OffsetSpec::Earliest, true).await?;
    let mut offset = start.max(Offset(from));
    let mut all = Vec::new();
    loop {
        let request = FetchRequest {
            log,
            offset,
            max_bytes: 1 << 20,
            min_bytes: 0,
            max_wait_ms: 0,
            any_replica: true,
            isolation,
        };

        let fetched = Box::pin(broker.records().fetch(&request, &mut UnlimitedBudget)).await?;
        all.extend(batches_of(&fetched.batches));
        if fetched.next_offset <= offset || fetched.next_offset >= fetched.high_watermark {
            return Ok((fetched, all));
        }
        offset = fetched.next_offset;
    }
}

pub(crate) fn batches_of(parts: &[Bytes]) -> Vec<AnyBatch> {
    let mut bytes = Bytes::from(parts.concat());
    let mut batches = Vec::new();
    while let Ok(Some(batch)) = AnyBatch::take_first(&mut bytes, BatchLimits::CAP) {
        batches.push(batch);
    }
    assert!(bytes.is_empty(), "a node serves only valid batches: {bytes:?}");
    batches
}

pub(crate) fn records_of<'a>(batches: impl IntoIterator<Item = &'a AnyBatch>) -> BTreeMap<u64, Record> {
    let data = batches.into_iter().filter(|batch| !batch.is_control());
    data.flat_map(Records::of).flatten().flatten().map(|record| (record.offset.get(), record)).collect()
}
