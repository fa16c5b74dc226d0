//! Reads by one consumer. The data is in the page cache.
//!
//! Every consumer checks the checksum of each batch and decodes each record. It requests the next
//! batches before it decodes the records of the last ones, as widespread clients do.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use anyhow::{Context as _, Result};
use tidelog_client::{ConsumerOptions, Start};
use tidelog_messages::kafka::FetchPartition;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::Offset;
use tidelog_wire::limits::{KIB, MIB};
use tidelog_wire::records::Records;

use super::connection::Connection;
use super::node::Node;
use crate::clock::Limit;
use crate::slices::{Load, repeat};

/// Most bytes of one response. The default of the native client.
const RESPONSE_BYTES: usize = 4 * MIB;

/// A consumer that uses Kafka's protocol.
pub(super) fn kafka<'a>(node: &Node, topic: &'a str) -> Result<Load<'a>> {
    let mut connection = Connection::open(node.kafka)?;
    let mut next = 0;
    let partition_max_bytes = RESPONSE_BYTES.try_into()?;
    let from = move |fetch_offset| FetchPartition { fetch_offset, partition_max_bytes, ..Default::default() };
    Ok(Box::new(move |length| {
        let limit = Limit::of(length);
        let mut records = 0;
        connection.send_fetch(topic, from(next))?;
        loop {
            let partition = connection.fetched()?;
            let mut bytes = partition.records.joined();
            let mut batches = Vec::new();
            while let Some(batch) =
                AnyBatch::take_first(&mut bytes, BatchLimits::CAP).context("check a batch")?
            {
                next = batch.last_offset().map_or(next, |last| last.get().cast_signed() + 1);
                batches.push(batch);
            }

            if next >= partition.high_watermark {
                next = 0;
            }

            let is_over = limit.is_over();
            if !is_over {
                connection.send_fetch(topic, from(next))?;
            }

            for batch in &batches {
                for record in Records::of(batch).context("read a batch")? {
                    record.context("read a record")?;
                    records += 1;
                }
            }

            if is_over {
                return Ok(records);
            }
        }
    }))
}

pub(super) fn native<'a>(node: &'a Node, channel: &str) -> Result<Load<'a>> {
    let consumer = node.client.consumer(channel, 0, Start::Earliest, ConsumerOptions::default());
    let mut consumer = node.host.runtime.block_on(consumer).context("make a consumer")?;
    Ok(Box::new(move |length| {
        repeat(length, || {
            let fetched =
                node.host.runtime.block_on(consumer.poll()).context("read with the native client")?;
            if consumer.position() >= fetched.high_watermark {
                consumer.seek(Offset::ZERO);
            }
            Ok(fetched.records.len().try_into()?)
        })
    }))
}

/// The network alone: the same bytes over TCP, from memory. The receiver does not look at them, and 1 KiB
/// counts as a record.
pub(super) fn loopback() -> Result<Load<'static>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listen on loopback")?;
    let mut stream = TcpStream::connect(listener.local_addr()?).context("open a connection")?;
    let (mut sending, _) = listener.accept()?;
    // Ends with the connection.
    std::thread::spawn(move || {
        let mut request = [0];
        let response = vec![7; RESPONSE_BYTES];
        while sending.read_exact(&mut request).and_then(|()| sending.write_all(&response)).is_ok() {}
    });

    let mut received = vec![0; RESPONSE_BYTES];
    Ok(Box::new(move |length| {
        repeat(length, || {
            stream
                .write_all(&[1])
                .and_then(|()| stream.read_exact(&mut received))
                .context("receive bytes")?;
            Ok((RESPONSE_BYTES / KIB).try_into()?)
        })
    }))
}
