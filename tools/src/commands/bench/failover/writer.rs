//! Writers with one record in flight each, and the check of their records.
//!
//! Each partition has one writer. It stores its outcomes in the [`Ledger`], and publishes the times of
//! its acknowledged writes. At the end the [`Checker`] of the chaos test compares each partition with
//! the ledger.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_client::{Client, ConsumerOptions, NewRecord, Producer, ProducerOptions, Start};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::checker::{Checker, Finding};
use crate::commands::consume::reading::next_records;
use crate::error::{CliError, Result};
use crate::ledger::{Ledger, Sizes};

const AFTER_FAILURE: Duration = Duration::from_millis(20);

/// The result of reading all records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReadBack {
    pub(super) lost: u64,
    pub(super) duplicated: u64,
    /// Records that are out of order, or not at their acknowledged offset.
    pub(super) reordered: u64,
    pub(super) acknowledged: u64,
    /// All findings in words, also those of other kinds. Empty if the logs are correct.
    pub(super) findings: Vec<String>,
}

impl ReadBack {
    fn add(&mut self, channel: &str, partition: u32, finding: &Finding) {
        match finding.kind {
            "lost" => self.lost += finding.count,
            "duplicated" => self.duplicated += finding.count,
            "reordered" | "displaced" => self.reordered += finding.count,
            _ => {}
        }
        self.findings.push(format!("partition {partition} of `{channel}`: {finding}"));
    }
}

/// All writers of a run. Dropping it stops them.
pub(super) struct Writers {
    ledger: Arc<Mutex<Ledger>>,
    partitions: Vec<(&'static str, u32)>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

/// When each acknowledged write of one writer began and ended.
pub(super) struct Writes(watch::Receiver<Vec<Range<Instant>>>);

impl Writers {
    pub(super) fn new(record_bytes: usize) -> Self {
        let ledger = Arc::new(Mutex::new(Ledger::new(Sizes::Fixed(record_bytes))));
        Self { ledger, partitions: Vec::new(), stop: watch::Sender::new(false), tasks: JoinSet::new() }
    }

    /// Starts the writer of a partition.
    pub(super) async fn start(
        &mut self,
        client: &Client,
        channel: &'static str,
        partition: u32,
    ) -> Result<Writes> {
        let producer = client.producer(channel, ProducerOptions::default()).await?;
        let (times, writes) = watch::channel(Vec::new());
        self.tasks.spawn(write(producer, partition, Arc::clone(&self.ledger), times, self.stop.subscribe()));
        self.partitions.push((channel, partition));
        Ok(Writes(writes))
    }

    /// Stops writing, reads each partition up to its high watermark, and compares it with the ledger.
    pub(super) async fn finish(self, client: &Client) -> Result<ReadBack> {
        self.stop.send_replace(true);
        self.tasks.join_all().await;
        let ledger = std::mem::take(&mut *locked(&self.ledger));
        let mut verdict = ReadBack { acknowledged: ledger.counts().0, ..ReadBack::default() };
        for (channel, partition) in self.partitions {
            for finding in check(client, channel, partition, &ledger).await? {
                verdict.add(channel, partition, &finding);
            }
        }
        Ok(verdict)
    }
}

impl Writes {
    /// Waits for `count` more acknowledged writes.
    ///
    /// # Errors
    /// [`CliError::NoLeader`] if that takes longer than `timeout`.
    pub(super) async fn acknowledged(&self, count: usize, timeout: Duration) -> Result<()> {
        let mut writes = self.0.clone();
        let until = writes.borrow_and_update().len() + count;
        match tokio::time::timeout(timeout, writes.wait_for(|writes| writes.len() >= until)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(CliError::NoLeader { seconds: timeout.as_secs() }),
        }
    }

    /// The writes that were in flight between two times.
    pub(super) fn between(&self, from: Instant, to: Instant) -> Vec<Range<Instant>> {
        self.0.borrow().iter().filter(|write| write.end > from && write.start < to).cloned().collect()
    }
}

fn locked(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock()
}

async fn write(
    producer: Producer,
    partition: u32,
    ledger: Arc<Mutex<Ledger>>,
    times: watch::Sender<Vec<Range<Instant>>>,
    stopped: watch::Receiver<bool>,
) {
    let generation = producer.generation();
    let writer = locked(&ledger).add_writer(generation);
    while !*stopped.borrow() {
        let written = locked(&ledger).send(writer);
        let record = NewRecord { partition: Some(partition), ..locked(&ledger).record(written, generation) };
        let begun = Instant::now();
        let outcome = async { producer.send(record).await?.await }.await;
        let ended = Instant::now();
        locked(&ledger).delivered(written, generation, &outcome);
        match outcome {
            Ok(_) => times.send_modify(|times| times.push(begun..ended)),
            Err(_) => tokio::time::sleep(AFTER_FAILURE).await,
        }
    }

    // The ledger has the outcome of each record.
    drop(producer.close().await);
}

async fn check(client: &Client, channel: &str, partition: u32, ledger: &Ledger) -> Result<Vec<Finding>> {
    let mut consumer =
        client.consumer(channel, partition, Start::Earliest, ConsumerOptions::default()).await?;
    let mut checker = Checker::new(consumer.log(), ledger);
    let mut end = None;
    loop {
        let fetched = next_records(&mut consumer).await?;
        let end = *end.get_or_insert(fetched.high_watermark);
        fetched.records.iter().for_each(|record| checker.record(record));
        if consumer.position() >= end {
            return Ok(checker.finish());
        }
        if fetched.records.is_empty() {
            return Err(CliError::Stalled {
                channel: channel.to_owned(),
                log: consumer.log(),
                offset: consumer.position(),
                end,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
    use tidelog_wire::records::Record;

    use super::*;

    /// Checks a log that has the records with these numbers. Records 0 to 2 are acknowledged.
    fn verdict(numbers: &[usize]) -> (u64, u64, u64, usize) {
        let log = LogId { generation: Generation(3), partition: Partition(0) };
        let mut ledger = Ledger::new(Sizes::Fixed(20));
        let writer = ledger.add_writer(log.generation);
        let mut values = Vec::new();
        for offset in 0..3 {
            let written = ledger.send(writer);
            ledger.acknowledged(written, log, Offset(offset));
            values.push(ledger.record(written, log.generation).value);
        }

        let mut checker = Checker::new(log, &ledger);
        for (offset, number) in (0..).map(Offset).zip(numbers) {
            let value = values.get(*number).cloned().flatten();
            checker.record(&Record {
                offset,
                timestamp: TimestampMs(0),
                key: None,
                value,
                headers: Vec::new(),
            });
        }

        let mut verdict = ReadBack::default();
        checker.finish().iter().for_each(|finding| verdict.add("load", 0, finding));
        (verdict.lost, verdict.duplicated, verdict.reordered, verdict.findings.len())
    }

    #[test]
    fn lost_duplicated_and_reordered_records_are_counted() {
        assert_eq!(verdict(&[0, 1, 2]), (0, 0, 0, 0));
        assert_eq!(verdict(&[0, 1]), (1, 0, 0, 1));
        assert_eq!(verdict(&[0, 1, 2, 1]), (0, 1, 0, 1));
        assert_eq!(verdict(&[0, 2, 1]), (0, 0, 3, 2), "two have other offsets, and one number decreases");
        assert_eq!(verdict(&[0, 1, 2, 77]), (0, 0, 0, 1), "77 was never written");
    }
}
