//! Appends of single records: 64 producers have one record of 1 KiB in flight each.
//!
//! They share one connection, as the tasks of one program do.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tidelog_tools::measure::load::Load;
use tidelog_wire::batch::ProducerStamp;

use super::connection::Connection;
use super::node::Node;
use super::produce::next_batch;
use crate::clock::{self, Limit};
use crate::slices;

pub(super) const IN_FLIGHT: usize = 64;

/// Producers that share one connection with Kafka's protocol.
pub(super) struct KafkaSingles {
    connection: Connection,
    topic: String,
    value: Bytes,
    /// One for each record in flight.
    producers: Vec<ProducerStamp>,
}

impl KafkaSingles {
    pub(super) fn open(node: &Node, topic: &str, value: &Bytes, in_flight: usize) -> Result<Self> {
        let mut connection = Connection::open(node.kafka)?;
        let producers = (0..in_flight).map(|_| connection.init_producer()).collect::<Result<_, _>>()?;
        Ok(Self { connection, topic: topic.to_owned(), value: value.clone(), producers })
    }

    /// Appends a single record and waits for its acknowledgement.
    pub(super) fn append(&mut self) -> Result<Duration> {
        clock::time_of(|| {
            self.put(0)?;
            self.connection.flush()?;
            self.connection.acknowledged()
        })
    }

    fn put(&mut self, producer: usize) -> Result<()> {
        let Some(producer) = self.producers.get_mut(producer) else { return Ok(()) };
        let batch = next_batch(producer, 1, &self.value)?;
        self.connection.put_batch(&self.topic, 0, batch)
    }

    pub(super) fn run(&mut self, length: Duration) -> Result<u64> {
        let (limit, mut records) = (Limit::of(length), 0);
        let count = self.producers.len();
        (0..count).try_for_each(|producer| self.put(producer))?;
        let (mut oldest, mut in_flight) = (0, count);
        while in_flight > 0 {
            // Everything that can be sent is sent before the client waits.
            if !self.connection.has_more() {
                self.connection.flush()?;
            }
            self.connection.acknowledged()?;
            records += 1;
            in_flight -= 1;
            if !limit.is_over() {
                self.put(oldest)?;
                in_flight += 1;
            }
            oldest = (oldest + 1) % count;
        }
        Ok(records)
    }
}

/// Producers of one native client.
pub(super) fn native<'a>(node: &'a Node, channel: &str, value: &Bytes) -> Result<slices::Load<'a>> {
    let (runtime, clients, channels) = (&node.host.runtime, [node.client.clone()], [channel.to_owned()]);
    let mut load =
        runtime.block_on(Load::open(&clients, &channels, IN_FLIGHT, value)).context("make a producer")?;
    Ok(Box::new(move |length| {
        runtime.block_on(load.stretch(length)).context("append with the native client")?;
        Ok(load.take().samples.len().try_into()?)
    }))
}
