//! Appends by four producers, each with its own connection and partition: batches of 1,000 records
//! of 1 KiB, five in flight.
//!
//! Every record is encoded and every batch gets its checksum during the measurement.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tidelog_client::{Client, ClientOptions, NewRecord, Producer, ProducerOptions};
use tidelog_tools::payload::Payload;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::limits::{BATCH_BYTES_DEFAULT, MIB};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Pushed};
use tokio::runtime::Handle;

use super::connection::Connection;
use super::node::Node;
use crate::baseline::SyncBaseline;
use crate::clock::{self, Limit};
use crate::error::{Doing as _, Result};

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
        if builder.push(clock::wall(), None, Some(value), &[]).doing("encode a record")? == Pushed::Full {
            return Err("the batch is full").doing("encode a record");
        }
    }
    let batch = builder.build(Some(*producer)).doing("build a batch")?;
    let after = i64::from(producer.first_sequence) + i64::from(records);
    producer.first_sequence = i32::try_from(after & i64::from(i32::MAX)).unwrap_or(0);
    Ok(batch)
}

/// Producers that use Kafka's protocol.
pub(super) struct KafkaProducers(Vec<KafkaProducer>);

struct KafkaProducer {
    connection: Connection,
    topic: String,
    partition: i32,
    stamp: ProducerStamp,
    value: Bytes,
}

impl KafkaProducers {
    pub(super) fn open(node: &Node, topic: &str, value: &Bytes, producers: u32) -> Result<Self> {
        let producer = |partition| {
            let mut connection = node.connect()?;
            let stamp = connection.init_producer()?;
            let partition = i32::try_from(partition).unwrap_or(0);
            Ok(KafkaProducer { connection, topic: topic.to_owned(), partition, stamp, value: value.clone() })
        };
        (0..producers).map(producer).collect::<Result<_, _>>().map(Self)
    }
}

impl KafkaProducer {
    /// Keeps batches in flight while `more` says so. Returns the number of durable records.
    fn produce(&mut self, more: impl Fn(u64) -> bool) -> Result<u64> {
        let (mut in_flight, mut sent, mut durable) = (0, 0, 0);
        loop {
            while in_flight < IN_FLIGHT && more(sent) {
                let batch = next_batch(&mut self.stamp, RECORDS, &self.value)?;
                self.connection.put_batch(&self.topic, self.partition, batch)?;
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

impl KafkaProducers {
    pub(super) fn run(&mut self, length: Duration) -> Result<u64> {
        let limit = Limit::of(length);
        std::thread::scope(|scope| {
            let start =
                |producer| scope.spawn(move || KafkaProducer::produce(producer, |_| !limit.is_over()));
            let threads: Vec<_> = self.0.iter_mut().map(start).collect();
            let ended = threads.into_iter().map(|thread| {
                thread.join().map_err(|_| "a thread panicked").doing("append with Kafka clients")?
            });
            ended.sum()
        })
    }
}

/// Fills partition 0 of `topic` with about `records` records.
pub(super) fn fill(node: &Node, topic: &str, value: &Bytes, records: u64) -> Result<()> {
    let mut producers = KafkaProducers::open(node, topic, value, 1)?;
    producers.0.iter_mut().try_for_each(|producer| producer.produce(|sent| sent < records).map(drop))
}

pub(super) struct NativeProducers {
    runtime: Handle,
    producers: Vec<(u32, Producer)>,
    value: Bytes,
}

impl NativeProducers {
    pub(super) fn open(node: &Node, channel: &str, value: &Bytes) -> Result<Self> {
        let options = || ProducerOptions {
            batch_bytes: BATCH_BYTES_DEFAULT,
            batch_records: RECORDS,
            // Only full batches are sent.
            linger: Duration::from_secs(10),
            buffer_bytes: 8 * MIB,
            ..ProducerOptions::default()
        };
        let producer = |partition| {
            let client = Client::new(node.profile(), ClientOptions::default()).doing("make a client")?;
            let opened = node.runtime().block_on(client.producer(channel, options()));
            Ok((partition, opened.doing("make a producer")?))
        };
        let producers = {
            let _inside = node.runtime().enter();
            (0..PRODUCERS).map(producer).collect::<Result<_>>()?
        };
        Ok(Self { runtime: node.runtime().clone(), producers, value: value.clone() })
    }

    fn durable(&self) -> u64 {
        self.producers.iter().map(|(_, producer)| producer.summary().records()).sum()
    }

    pub(super) fn run(&mut self, length: Duration) -> Result<u64> {
        let (before, limit) = (self.durable(), Limit::of(length));
        let produce = |partition: u32, producer: Producer| {
            let record = NewRecord { partition: Some(partition), ..NewRecord::value(self.value.clone()) };
            self.runtime.spawn(async move {
                while !limit.is_over() {
                    for _ in 0..RECORDS {
                        // Lost records would be missing in the summary.
                        drop(producer.send(record.clone()).await?);
                    }
                }
                producer.flush().await;
                Ok::<_, tidelog_client::ClientError>((partition, producer))
            })
        };
        let tasks: Vec<_> = std::mem::take(&mut self.producers)
            .into_iter()
            .map(|(number, one)| produce(number, one))
            .collect();
        for task in tasks {
            let ended = self.runtime.block_on(task).doing("append with native clients")?;
            self.producers.push(ended.doing("append with native clients")?);
        }
        Ok(self.durable() - before)
    }
}

/// The disk alone: writes and syncs the bytes of one batch at a time.
pub(super) struct DiskBatches {
    sync: SyncBaseline,
    records: u32,
}

impl DiskBatches {
    /// `records` is the number of records that one sync makes durable.
    pub(super) fn prepare(folder: &Path, records: u32, bytes: usize) -> Result<Self> {
        let payload = Payload::new(usize::try_from(records).unwrap_or(1), bytes)?;
        Ok(Self { sync: SyncBaseline::prepare(folder, payload.batch.bytes().clone())?, records })
    }

    pub(super) fn run(&mut self, length: Duration) -> Result<u64> {
        let (limit, mut records) = (Limit::of(length), 0);
        while !limit.is_over() {
            self.sync.once()?;
            records += u64::from(self.records);
        }
        Ok(records)
    }
}

/// The disk with both copies of each record, like those in the raft log and in the segment: writes and
/// syncs the same batches to two files at once. Returns the records that are in both.
pub(super) fn run_both(disks: &mut [DiskBatches; 2], length: Duration) -> Result<u64> {
    std::thread::scope(|scope| {
        let threads = disks.each_mut().map(|disk| scope.spawn(move || disk.run(length)));
        let ended =
            threads.map(|thread| thread.join().map_err(|_| "a thread panicked").doing("use the disk")?);
        let [first, second] = ended;
        Ok(first?.min(second?))
    })
}
