//! Imports a stream of lines: compares the records that the partition already has with the
//! beginning of the stream, and sends the rest. At the end it compares a file with all records.

use std::collections::VecDeque;
use std::io::Read;

use serde::Serialize;
use tidelog_client::{Client, ConsumerOptions, Start};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_operations::OperationError;
use tidelog_operations::import::first_offset;
use tidelog_wire::ids::{LogId, Offset};

use crate::commands::channel::removal::settled_offsets;
use crate::commands::consume::reading::next_records;
use crate::commands::produce;
use crate::commands::produce::Shape;
use crate::commands::produce::input::{Lines, read_ahead};
use crate::commands::produce::syntax::Input;
use crate::error::{CliError, Result};
use crate::output::Answer;
use crate::signals::interrupted;
use crate::{online, progress};

/// Largest number of records per batch.
const BATCH_RECORDS: u32 = 500;

#[derive(Debug, Serialize)]
pub(super) struct ImportedLines {
    channel: String,
    log: String,
    #[serde(skip)]
    partition: u32,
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
        let Self { channel, partition, resumed_at, appended, records, proof, .. } = self;
        format!(
            "channel {channel}, partition {partition}: {records} records, {appended} appended now, {resumed_at} existed before; verified: {proof}"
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
    async fn settled_end(&self) -> Result<Offset> {
        Ok(settled_offsets(&self.client, &self.channel, self.log).await?.end)
    }

    /// Reads the partition from its start, and compares the records below `end` with the next lines.
    /// `too_short` is the reason in the error if the lines end first.
    async fn compare(
        &self,
        lines: &mut Lines<Box<dyn Read + Send>>,
        end: Offset,
        too_short: &str,
    ) -> Result<()> {
        let log = self.log;
        let first = self.first;
        if end == first {
            return Ok(());
        }

        let start = self.client.offset_at(&self.channel, log, OffsetSpec::Earliest).await?;
        if start > first {
            let why = format!("the records before offset {start} are removed, so they cannot be compared");
            return Err(OperationError::SourceMismatch {
                channel: self.channel.clone(),
                log,
                offset: first,
                why,
            }
            .into());
        }

        let options = ConsumerOptions { uncommitted: true, ..ConsumerOptions::default() };
        let mut consumer =
            self.client.consumer(&self.channel, log.partition.get(), Start::Offset(first), options).await?;
        let mut waiting = VecDeque::new();
        for offset in (first.get()..end.get()).map(Offset) {
            let differs = |why: &str| OperationError::SourceMismatch {
                channel: self.channel.clone(),
                log,
                offset,
                why: why.to_owned(),
            };
            let line = lines.read()?.ok_or_else(|| differs(too_short))?;
            if waiting.is_empty() {
                waiting.extend(next_records(&mut consumer).await?.records);
            }

            let record = waiting.pop_front().ok_or_else(|| CliError::Stalled {
                channel: self.channel.clone(),
                log,
                offset,
                end: offset.plus(1),
            })?;
            if record.value != line.record.value || record.key != line.record.key {
                return Err(differs("the record differs from the stream").into());
            }
        }
        Ok(())
    }
}

/// Imports the lines of a file, or of standard input, into a partition.
pub(super) async fn import(
    client: &Client,
    channel: String,
    partition: u32,
    input: &Input,
) -> Result<ImportedLines> {
    let log = client.log(&channel, partition).await?;
    let first = first_offset(&online::admin(client), &channel, log).await?;
    let receiver = Receiver { client: client.clone(), channel, log, first };
    let resumed_at = receiver.settled_end().await?;
    let mut lines = input.open()?;
    Box::pin(receiver.compare(&mut lines, resumed_at, "the stream has fewer records")).await?;

    let existed = receiver.records(resumed_at);
    let bar = progress::waiting("importing");
    let chunks = read_ahead(lines, BATCH_RECORDS)?;
    let shape = Shape { batch_records: BATCH_RECORDS, partition: Some(partition), ..Shape::default() };
    let counted = |records| bar.set_position(records);
    let sending = produce::send(client, &receiver.channel, shape, chunks, counted, interrupted());
    let sent = Box::pin(sending).await?;
    bar.finish_and_clear();
    if let Some(failure) = sent.failure {
        return Err(failure);
    }

    let end = receiver.settled_end().await?;
    let appended = sent.summary.records;
    if end.get() != resumed_at.get() + appended {
        let why = format!("it ends at {end} after an import of {} records", resumed_at.get() + appended);
        return Err(
            OperationError::SourceMismatch { channel: receiver.channel, log, offset: end, why }.into()
        );
    }

    let proof = match input.file() {
        Some(_) => {
            let mut lines = input.open()?;
            Box::pin(receiver.compare(&mut lines, end, "the file became shorter")).await?;
            "all records were read back and compared with the file"
        }
        None => "all records were acknowledged; standard input cannot be read again to compare them",
    };

    let records = receiver.records(end);
    let channel = receiver.channel;
    let partition = log.partition.get();
    Ok(ImportedLines {
        channel,
        log: log.to_string(),
        partition,
        resumed_at: existed,
        appended,
        records,
        proof,
    })
}
