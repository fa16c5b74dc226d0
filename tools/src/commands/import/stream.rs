//! Imports a stream of lines: compares the records that the partition already has with the
//! beginning of the stream, and sends the rest. At the end it compares a file with all records.

use std::path::Path;

use serde::Serialize;
use tidelog_client::{Client, Consumer, ConsumerOptions, Start};
use tidelog_operations::OperationError;
use tidelog_operations::import::first_offset;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::protocol::OffsetSpec;

use crate::commands::consume::reading::next_records;
use crate::commands::produce;
use crate::commands::produce::Shape;
use crate::commands::produce::input::{KeyColumn, Line, read_ahead};
use crate::error::{CliError, Result};
use crate::output::Answer;
use crate::{online, progress};

/// Largest number of records per batch.
const BATCH_RECORDS: u32 = 500;

#[derive(Debug, Serialize)]
pub(super) struct ImportedLines {
    channel: String,
    log: String,
    /// Records that the partition had before this call, from an interrupted import.
    resumed_at: u64,
    /// Records appended by this call.
    appended: u64,
    /// Records of the partition after the import.
    records: u64,
    /// How the import verified that source and partition are equal.
    proof: &'static str,
}

impl Answer for ImportedLines {
    fn text(&self) -> String {
        let Self { channel, log, resumed_at, appended, records, proof } = self;
        format!(
            "channel {channel} ({log}): {records} records, {appended} appended now, {resumed_at} existed before; verified: {proof}"
        )
    }
}

/// The partition that receives the lines.
struct Receiver {
    client: Client,
    channel: String,
    log: LogId,
    /// The first offset that the partition ever had. It is above 0 if the partition continues an
    /// earlier generation of its channel.
    first: Offset,
}

impl Receiver {
    /// The number of records that were appended before `end`.
    const fn records(&self, end: Offset) -> u64 {
        end.get().saturating_sub(self.first.get())
    }

    /// Returns the log end after every earlier request has taken effect or failed.
    ///
    /// A trim to the current log start changes nothing, but it goes through the group's raft log.
    /// So when it returns, all earlier entries are applied.
    async fn settled_end(&self) -> Result<Offset> {
        let Self { client, channel, log, .. } = self;
        let start = client.offset_at(channel, *log, OffsetSpec::Earliest).await?;
        client.trim(channel, *log, start).await?;
        Ok(client.offset_at(channel, *log, OffsetSpec::Latest).await?)
    }
}

/// Imports the lines of a file, or of standard input, into a partition.
pub(super) async fn import(
    client: &Client,
    channel: String,
    partition: u32,
    file: Option<&Path>,
    key: Option<KeyColumn>,
) -> Result<ImportedLines> {
    let log = client.log(&channel, partition).await?;
    let first = first_offset(&online::admin(client), &channel, log).await?;
    let receiver = Receiver { client: client.clone(), channel, log, first };
    let resumed_at = receiver.settled_end().await?;
    let mut lines = produce::lines(file, key)?;
    let mut compared = Comparing::start(&receiver, resumed_at).await?;
    let existed = receiver.records(resumed_at);
    for _ in 0..existed {
        match lines.read()? {
            Some(line) => compared.next(&line).await?,
            None => return Err(compared.differs("the stream has fewer records")),
        }
    }
    let bar = progress::waiting("importing");
    let chunks = read_ahead(lines, BATCH_RECORDS)?;
    let shape = Shape { batch_records: BATCH_RECORDS, partition: Some(partition), ..Shape::default() };
    let counted = |records| bar.set_position(records);
    let sent = Box::pin(produce::send(client, &receiver.channel, shape, chunks, counted)).await?;
    bar.finish_and_clear();
    if let Some(failure) = sent.failure {
        return Err(failure);
    }
    let end = receiver.settled_end().await?;
    let appended = sent.summary.records;
    if end.get() != resumed_at.get() + appended {
        let why = format!("it ends at {end} after an import of {} records", resumed_at.get() + appended);
        return Err(OperationError::SourceMismatch { log, offset: end, why }.into());
    }
    let proof = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => {
            let mut lines = produce::lines(Some(file), key)?;
            let mut compared = Comparing::start(&receiver, end).await?;
            for _ in 0..receiver.records(end) {
                let line = lines.read()?.ok_or_else(|| compared.differs("the file became shorter"))?;
                compared.next(&line).await?;
            }
            "all records were read back and compared with the file"
        }
        None => "all records were acknowledged; standard input cannot be read again to compare them",
    };
    let records = receiver.records(end);
    let channel = receiver.channel;
    Ok(ImportedLines { channel, log: log.to_string(), resumed_at: existed, appended, records, proof })
}

/// Reads the partition from its start and compares the records with lines.
struct Comparing<'a> {
    receiver: &'a Receiver,
    consumer: Option<Consumer>,
    waiting: std::collections::VecDeque<tidelog_client::Record>,
    next: Offset,
}

impl<'a> Comparing<'a> {
    /// Starts a comparison. Reads nothing if the partition has no records below `end`.
    async fn start(receiver: &'a Receiver, end: Offset) -> Result<Self> {
        let consumer = if end == receiver.first {
            None
        } else {
            let partition = receiver.log.partition.get();
            let start = Start::Offset(receiver.first);
            let consumer = receiver.client.consumer(
                &receiver.channel,
                partition,
                start,
                ConsumerOptions { uncommitted: true, ..ConsumerOptions::default() },
            );
            Some(consumer.await?)
        };
        Ok(Self { receiver, consumer, waiting: std::collections::VecDeque::new(), next: receiver.first })
    }

    /// Compares the next record with `line`.
    async fn next(&mut self, line: &Line) -> Result<()> {
        if self.waiting.is_empty()
            && let Some(consumer) = &mut self.consumer
        {
            self.waiting = next_records(consumer).await?.records.into();
        }
        let Some(record) = self.waiting.pop_front() else {
            return Err(CliError::Stalled {
                log: self.receiver.log,
                offset: self.next,
                end: self.next.plus(1),
            });
        };
        if record.value.as_ref() != Some(&line.value) || record.key != line.key {
            return Err(self.differs("the record differs from the stream"));
        }
        self.next = self.next.plus(1);
        Ok(())
    }

    fn differs(&self, why: &str) -> CliError {
        OperationError::SourceMismatch { log: self.receiver.log, offset: self.next, why: why.to_owned() }
            .into()
    }
}
