//! `tidelog consume`: prints committed records in the order of their partition.
//!
//! Without `--follow` it reads one partition after the other, each up to its high watermark at the
//! start. With `--follow` it reads all partitions in parallel and prints records as they arrive.
//! With `--node` it reads only the replica on that node, so that replicas can be compared.
//!
//! Reading is at most [`ANSWERS_WAITING`] answers ahead of printing.

pub(crate) mod format;

use std::io::{self, BufWriter, Write};
use std::time::Duration;

use tidelog_client::{Client, Consumer, ConsumerOptions, Record};
use tidelog_wire::ids::{NodeId, Offset, Partition};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::arguments::Consume;
use crate::error::{CliError, Result};
use crate::output::Output;
use crate::signals::interrupted;
use format::RecordLine;

/// Limit of answers that wait to be printed, over all partitions.
const ANSWERS_WAITING: usize = 4;
/// How long a node may wait for new records before it answers.
const WAIT: Duration = Duration::from_millis(500);
/// Limit of consecutive empty answers although records are known to exist.
const EMPTY_MAX: u32 = 60;

/// Where reading stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The high watermark of the first answer.
    FirstWatermark,
    /// Only an interruption stops it.
    Never,
}

/// Records of one partition, in order.
pub(crate) struct Chunk {
    pub(crate) partition: Partition,
    pub(crate) records: Vec<Record>,
}

pub(crate) async fn run(consume: Consume, client: &Client, output: &Output) -> Result<()> {
    let name = consume.channel.as_str();
    let info = client.channel(name).await?;
    let options = ConsumerOptions { max_wait: WAIT, node: consume.node, ..ConsumerOptions::default() };
    let all = info.partitions.iter().map(|found| found.log.partition.get());
    let partitions = consume.partition.map_or_else(|| all.collect(), |partition| vec![partition]);
    let mut consumers = Vec::new();
    for partition in partitions {
        let found = info.partitions.iter().find(|found| found.log.partition == Partition(partition));
        let lacks = |node: &NodeId| found.is_some_and(|found| !found.replicas.contains(node));
        if let (Some(node), Some(found)) = (consume.node.map(NodeId).filter(lacks), found) {
            return Err(CliError::NoReplica { log: found.log, node });
        }
        consumers.push(client.consumer(name, partition, consume.from, options.clone()).await?);
    }
    output.set_answered();
    let mut writer = Writer::new(output.is_json(), consume.max);
    if consume.follow {
        return follow(consumers, &mut writer).await;
    }
    for consumer in consumers {
        if write_all(consumer, &mut writer).await? == Written::Enough {
            break;
        }
    }
    Ok(())
}

async fn write_all(consumer: Consumer, writer: &mut Writer) -> Result<Written> {
    let (chunks, mut received) = mpsc::channel(ANSWERS_WAITING);
    let reading = tokio::spawn(Box::pin(read(consumer, End::FirstWatermark, chunks)));
    while let Some(chunk) = received.recv().await {
        if writer.write(&chunk)? == Written::Enough {
            reading.abort();
            return Ok(Written::Enough);
        }
    }
    joined(reading.await)?;
    Ok(Written::More)
}

async fn follow(consumers: Vec<Consumer>, writer: &mut Writer) -> Result<()> {
    let (chunks, mut received) = mpsc::channel(ANSWERS_WAITING);
    // Dropping the set stops its tasks.
    let mut readers = JoinSet::new();
    for consumer in consumers {
        readers.spawn(Box::pin(read(consumer, End::Never, chunks.clone())));
    }
    drop(chunks);
    // One future for all rounds also catches a signal that arrives during a write.
    let mut interrupted = Box::pin(interrupted());
    loop {
        tokio::select! {
            interrupted = &mut interrupted => return interrupted.map_err(|source| CliError::Runtime { source }),
            Some(ended) = readers.join_next() => match joined(ended) {
                Ok(()) => {}
                Err(error) => return before(&mut received, writer, error),
            },
            chunk = received.recv() => match chunk {
                Some(chunk) => if writer.write(&chunk)? == Written::Enough { return Ok(()) },
                None => return Ok(()),
            },
        }
    }
}

/// Prints the records that were read before a reader failed. If they reach the requested number,
/// the error does not matter: the reader was ahead.
fn before(received: &mut mpsc::Receiver<Chunk>, writer: &mut Writer, error: CliError) -> Result<()> {
    // Other readers may continue to send, so take only the chunks that are waiting now.
    for _ in 0..received.len() {
        if let Ok(chunk) = received.try_recv()
            && writer.write(&chunk)? == Written::Enough
        {
            return Ok(());
        }
    }
    Err(error)
}

/// Returns the result of a task. A panic in the task continues here.
pub(crate) fn joined(ended: Result<Result<()>, tokio::task::JoinError>) -> Result<()> {
    match ended {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_cancelled) => Ok(()),
    }
}

/// Sends the records of `consumer` to `chunks`, until `end` or until the receiver is dropped.
pub(crate) async fn read(mut consumer: Consumer, end: End, chunks: mpsc::Sender<Chunk>) -> Result<()> {
    let partition = consumer.log().partition;
    let (mut end_offset, mut empty) = (None, 0);
    loop {
        let mut fetched = consumer.poll().await?;
        let end_offset = *end_offset.get_or_insert(match end {
            End::FirstWatermark => fetched.high_watermark,
            End::Never => Offset(u64::MAX),
        });
        fetched.records.retain(|record| record.offset < end_offset);
        let records = fetched.records;
        empty = if records.is_empty() { empty + 1 } else { 0 };
        if !records.is_empty() && chunks.send(Chunk { partition, records }).await.is_err() {
            return Ok(());
        }
        if consumer.position() >= end_offset {
            return Ok(());
        }
        if empty > EMPTY_MAX && end == End::FirstWatermark {
            return Err(CliError::Stalled {
                log: consumer.log(),
                offset: consumer.position(),
                end: end_offset,
            });
        }
    }
}

/// Whether to print more records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Written {
    More,
    /// The requested number is reached, or nothing reads the output any more.
    Enough,
}

/// Prints records to standard output.
struct Writer {
    out: BufWriter<io::Stdout>,
    json: bool,
    left: Option<u64>,
}

impl Writer {
    fn new(json: bool, max: Option<u64>) -> Self {
        Self { out: BufWriter::with_capacity(256 << 10, io::stdout()), json, left: max }
    }

    fn write(&mut self, chunk: &Chunk) -> Result<Written> {
        match self.write_records(chunk) {
            Ok(written) => Ok(written),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Written::Enough),
            Err(source) => {
                Err(CliError::File { path: "standard output".into(), action: "write to it", source })
            }
        }
    }

    fn write_records(&mut self, chunk: &Chunk) -> io::Result<Written> {
        for record in &chunk.records {
            if self.left == Some(0) {
                break;
            }
            if self.json {
                serde_json::to_writer(&mut self.out, &RecordLine { partition: chunk.partition, record })?;
            } else {
                self.out.write_all(record.value.as_deref().unwrap_or_default())?;
            }
            self.out.write_all(b"\n")?;
            self.left = self.left.map(|left| left.saturating_sub(1));
        }
        self.out.flush()?;
        Ok(if self.left == Some(0) { Written::Enough } else { Written::More })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidelog_wire::ids::{Generation, LogId, TimestampMs};

    use super::*;

    /// `consume --max --follow` reads ahead. When it read damage there, it failed before it had
    /// printed the requested records.
    #[tokio::test]
    async fn records_before_damage_are_printed_before_the_error() {
        let stalled = || CliError::NoReplica {
            log: LogId { generation: Generation(1), partition: Partition(0) },
            node: NodeId(0),
        };
        let record = |offset| Record {
            offset: Offset(offset),
            timestamp: TimestampMs(0),
            key: None,
            value: Some(Bytes::from_static(b"x")),
            headers: Vec::new(),
        };
        for (max, is_enough) in [(3, true), (4, false)] {
            let (chunks, mut received) = mpsc::channel(ANSWERS_WAITING);
            for records in [vec![record(0), record(1)], vec![record(2)]] {
                let sent = chunks.send(Chunk { partition: Partition(0), records }).await;
                assert!(sent.is_ok());
            }
            let mut writer = Writer::new(false, Some(max));
            assert_eq!(before(&mut received, &mut writer, stalled()).is_ok(), is_enough);
            assert_eq!(writer.left, Some(max - 3));
        }
    }
}
