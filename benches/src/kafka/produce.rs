//! Appends by four producers, each with its own connection and partition: batches of 1,000 records
//! of 1 KiB, five in flight.
//!
//! Every record is encoded and every batch gets its checksum during the measurement.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use tidelog_client::{Client, ClientOptions, NewRecord, Producer, ProducerOptions};
use tidelog_tools::measure::payload::Payload;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::limits::{BATCH_BYTES_DEFAULT, KIB, MIB};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Pushed};

use super::connection::Connection;
use super::node::Node;
use crate::clock::{self, Limit};
use crate::rounds::sync_baseline;
use crate::slices::{Load, in_parallel, repeat};

/// Producers, connections and partitions.
pub(super) const PRODUCERS: u32 = 4;
/// Records in a batch.
pub(super) const RECORDS: u32 = 1000;
/// Batches in flight of one producer. A node remembers as many to recognise retries.
const IN_FLIGHT: u32 = 5;

/// Builds the next batch of a producer.
pub(super) fn next_batch(producer: &mut ProducerStamp, records: u32, value: &[u8]) -> Result<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for _ in 0..records {
        ensure!(builder.push(clock::wall(), None, Some(value), &[])? != Pushed::Full, "the batch is full");
    }
    let batch = builder.build(Some(*producer)).context("build a batch")?;
    let after = i64::from(producer.first_sequence) + i64::from(records);
    producer.first_sequence = i32::try_from(after & i64::from(i32::MAX)).unwrap_or(0);
    Ok(batch)
}

/// A producer that uses Kafka's protocol.
struct KafkaProducer<'a> {
    connection: Connection,
    topic: &'a str,
    partition: i32,
    stamp: ProducerStamp,
    value: &'a [u8],
}

impl<'a> KafkaProducer<'a> {
    fn open(node: &Node, topic: &'a str, partition: u32, value: &'a [u8]) -> Result<Self> {
        let mut connection = Connection::open(node.kafka)?;
        let stamp = connection.init_producer()?;
        Ok(Self { connection, topic, partition: partition.try_into()?, stamp, value })
    }

    /// Keeps batches in flight while `more` says so. Returns the number of durable records.
    fn produce(&mut self, more: impl Fn(u64) -> bool) -> Result<u64> {
        let (mut in_flight, mut sent, mut durable) = (0, 0, 0);
        loop {
            while in_flight < IN_FLIGHT && more(sent) {
                let batch = next_batch(&mut self.stamp, RECORDS, self.value)?;
                self.connection.put_batch(self.topic, self.partition, batch)?;
                self.connection.flush()?;
                in_flight += 1;
                sent += u64::from(RECORDS);
            }
            if in_flight == 0 {
                return Ok(durable);
            }
            self.connection.acknowledged()?;
            in_flight -= 1;
            durable += u64::from(RECORDS);
        }
    }
}

/// Producers that use Kafka's protocol, each on a thread of its own.
pub(super) fn kafka<'a>(node: &Node, topic: &'a str, value: &'a [u8]) -> Result<Load<'a>> {
    let producers = (0..PRODUCERS).map(|partition| KafkaProducer::open(node, topic, partition, value));
    let mut producers = producers.collect::<Result<Vec<_>>>()?;
    Ok(Box::new(move |length| {
        let limit = Limit::of(length);
        Ok(in_parallel(&mut producers, |producer| producer.produce(|_| !limit.is_over()))?.iter().sum())
    }))
}

/// Fills partition 0 of `topic` with about `records` records.
pub(super) fn fill(node: &Node, topic: &str, value: &[u8], records: u64) -> Result<()> {
    KafkaProducer::open(node, topic, 0, value)?.produce(|sent| sent < records).map(drop)
}

/// Native producers, each with a client and a task of its own.
pub(super) fn native<'a>(node: &'a Node, channel: &str, value: &'a Bytes) -> Result<Load<'a>> {
    let (runtime, mut producers) = (&node.host.runtime, Vec::new());
    for _ in 0..PRODUCERS {
        let options = ProducerOptions {
            batch_bytes: BATCH_BYTES_DEFAULT,
            batch_records: RECORDS,
            // Only full batches are sent.
            linger: Duration::from_secs(10),
            buffer_bytes: 8 * MIB,
            ..ProducerOptions::default()
        };
        let opening = async {
            Client::new(node.profile.clone(), ClientOptions::default())?.producer(channel, options).await
        };
        producers.push(Arc::new(runtime.block_on(opening).context("make a producer")?));
    }
    Ok(Box::new(move |length| {
        let limit = Limit::of(length);
        let tasks = (0..).zip(&producers).map(|(partition, producer)| {
            let record = NewRecord { partition: Some(partition), ..NewRecord::value(value.clone()) };
            runtime.spawn(produce_natively(Arc::clone(producer), record, limit))
        });
        let tasks: Vec<_> = tasks.collect();
        tasks.into_iter().map(|task| runtime.block_on(task)?.context("append with native clients")).sum()
    }))
}

/// Returns the number of durable records.
async fn produce_natively(producer: Arc<Producer>, record: NewRecord, limit: Limit) -> Result<u64> {
    let before = producer.summary().records();
    while !limit.is_over() {
        for _ in 0..RECORDS {
            // Lost records would be missing in the summary.
            drop(producer.send(record.clone()).await?);
        }
    }
    producer.flush().await;
    Ok(producer.summary().records() - before)
}

/// The disk alone: writes and syncs one batch of `records` at a time, to all `files` at once. Counts the
/// records that are in all of them.
pub(super) fn disk(folder: &Path, files: &[&str], records: u32) -> Result<Load<'static>> {
    let bytes = Payload::new(records.try_into()?, KIB)?.batch.into_bytes();
    let syncs = files.iter().map(|name| sync_baseline(&folder.join(name), bytes.clone()));
    let mut syncs = syncs.collect::<Result<Vec<_>>>()?;
    Ok(Box::new(move |length| {
        let each = in_parallel(&mut syncs, |sync| repeat(length, || sync().map(|_| records.into())))?;
        Ok(each.into_iter().min().unwrap_or(0))
    }))
}
