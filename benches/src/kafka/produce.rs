//! Appends of records of 1 KiB, by Kafka clients and by native ones.
//!
//! - Batches: four producers, each with its own connection and partition. Each has five batches of 1,000
//!   records in flight.
//! - Single records: 64 producers have one record in flight each. They share one connection, as the tasks of
//!   one program do.
//!
//! Every record is encoded and every batch gets its checksum during the measurement.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use tidelog_client::{Client, ClientOptions, NewRecord, Producer, ProducerOptions};
use tidelog_tools::measure::load;
use tidelog_tools::measure::payload::Payload;
use tidelog_wire::batch::{Codec, ProducerStamp};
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

/// How the producers of one connection append.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) producers: usize,
    /// Batches in flight of each producer. A node remembers five to recognise retries.
    pub(super) in_flight: usize,
    /// Records in a batch.
    pub(super) records: u32,
}

const BATCHES: Shape = Shape { producers: 1, in_flight: 5, records: RECORDS };
pub(super) const SINGLES: Shape = Shape { producers: 64, in_flight: 1, records: 1 };

/// Producers that share one connection with Kafka's protocol.
pub(super) struct KafkaProducers<'a> {
    connection: Connection,
    topic: &'a str,
    partition: i32,
    value: &'a [u8],
    shape: Shape,
    /// They take turns. The first one sends the next batch.
    stamps: VecDeque<ProducerStamp>,
}

impl<'a> KafkaProducers<'a> {
    pub(super) fn open(
        node: &Node,
        topic: &'a str,
        partition: u32,
        value: &'a [u8],
        shape: Shape,
    ) -> Result<Self> {
        let mut connection = Connection::open(node.kafka)?;
        let stamps = (0..shape.producers).map(|_| connection.init_producer()).collect::<Result<_>>()?;
        Ok(Self { connection, topic, partition: partition.try_into()?, value, shape, stamps })
    }

    /// Keeps batches in flight while `more` accepts the number of sent records. Returns that number once all
    /// are durable.
    pub(super) fn produce(&mut self, more: impl Fn(u64) -> bool) -> Result<u64> {
        let mut in_flight = 0;
        let mut sent = 0;
        loop {
            while in_flight < self.shape.producers * self.shape.in_flight && more(sent) {
                self.put_batch()?;
                in_flight += 1;
                sent += u64::from(self.shape.records);
            }

            if in_flight == 0 {
                return Ok(sent);
            }
            // Everything that can be sent is sent before the client waits.
            if !self.connection.has_more() {
                self.connection.flush()?;
            }

            self.connection.acknowledged()?;
            in_flight -= 1;
        }
    }

    /// Builds the batch of the next producer, and passes it to the connection.
    fn put_batch(&mut self) -> Result<()> {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for _ in 0..self.shape.records {
            let pushed = builder.push(clock::wall(), None, Some(self.value), &[])?;
            ensure!(pushed != Pushed::Full, "the batch is full");
        }

        let stamp = self.stamps.pop_front().context("there is no producer")?;
        let first_sequence = stamp.first_sequence.wrapping_add_unsigned(self.shape.records) & i32::MAX;
        self.stamps.push_back(ProducerStamp { first_sequence, ..stamp });
        let batch = builder.build(Some(stamp)).context("build a batch")?;
        self.connection.put_batch(self.topic, self.partition, batch)
    }
}

/// Single records from producers that use Kafka's protocol.
pub(super) fn kafka_singles<'a>(node: &Node, topic: &'a str, value: &'a [u8]) -> Result<Load<'a>> {
    let mut producers = KafkaProducers::open(node, topic, 0, value, SINGLES)?;
    Ok(Box::new(move |length| {
        let limit = Limit::of(length);
        producers.produce(|_| !limit.is_over())
    }))
}

/// Single records from producers of one native client.
pub(super) fn native_singles<'a>(node: &'a Node, channel: &str, value: &Bytes) -> Result<Load<'a>> {
    let runtime = &node.host.runtime;
    let clients = [node.client.clone()];
    let channels = [channel.to_owned()];
    let mut load = runtime
        .block_on(load::Load::open(&clients, &channels, SINGLES.producers, value))
        .context("make a producer")?;
    Ok(Box::new(move |length| {
        runtime.block_on(load.stretch(length)).context("append with the native client")?;
        Ok(load.take().samples.len().try_into()?)
    }))
}

/// Producers that use Kafka's protocol, each on a thread of its own.
pub(super) fn kafka<'a>(node: &Node, topic: &'a str, value: &'a [u8]) -> Result<Load<'a>> {
    let producers =
        (0..PRODUCERS).map(|partition| KafkaProducers::open(node, topic, partition, value, BATCHES));
    let mut producers = producers.collect::<Result<Vec<_>>>()?;
    Ok(Box::new(move |length| {
        let limit = Limit::of(length);
        Ok(in_parallel(&mut producers, |producer| producer.produce(|_| !limit.is_over()))?.iter().sum())
    }))
}

/// Fills partition 0 of `topic` with about `records` records.
pub(super) fn fill(node: &Node, topic: &str, value: &[u8], records: u64) -> Result<()> {
    KafkaProducers::open(node, topic, 0, value, BATCHES)?.produce(|sent| sent < records).map(drop)
}

/// Native producers, each with a client and a task of its own.
pub(super) fn native<'a>(node: &'a Node, channel: &str, value: &'a Bytes) -> Result<Load<'a>> {
    let runtime = &node.host.runtime;
    let mut producers = Vec::new();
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
    producer.flush().await?;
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
