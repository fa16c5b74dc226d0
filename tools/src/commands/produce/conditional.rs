//! `tidelog produce --if-end`: a script wants its records stored only if nobody else has written.
//!
//! The command reads its whole input first, and sends it as one batch. So it stores all records or none, also if a line is wrong.

use std::io;
use std::pin::Pin;

use clap::Args;
use tidelog_client::{Client, ClientError, NewRecord};
use tidelog_wire::ids::{Generation, LogId, Offset};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORD_BYTES_MIN};
use tokio::time::Instant;

use super::syntax::refuse_if;
use super::{Chunks, ProduceOutcome, Shape, Summary, shaped};
use crate::error::{CliError, Result};
use crate::progress::signal_or;

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Condition {
    /// Stores all records as one batch, and only if the partition ends at this offset. Otherwise it stores none, and
    /// exits with 7. A channel with several partitions needs --partition.
    #[arg(long, value_name = "OFFSET")]
    if_end: Option<u64>,
    /// With --if-end: the generation that the channel must still have. A channel that is created again continues the offsets.
    #[arg(long, value_name = "G", requires = "if_end")]
    generation: Option<u64>,
}

impl Condition {
    /// Appends the whole input. Without a condition, it does nothing and returns `None`.
    ///
    /// # Errors
    /// Only errors before the batch is sent. Later ones are in [`ProduceOutcome::failure`].
    pub(super) async fn send(
        self,
        client: &Client,
        channel: &str,
        shape: &Shape,
        chunks: &mut Chunks,
        mut signal: Pin<&mut impl Future<Output = io::Result<()>>>,
    ) -> Result<Option<ProduceOutcome>> {
        let Some(end) = self.if_end.map(Offset) else { return Ok(None) };
        let log = signal_or(&mut signal, self.log(client, channel, shape.partition)).await?;
        let records = signal_or(&mut signal, read_all(chunks, shape)).await?;
        let sizes: Vec<u64> =
            records.iter().map(|record| record.value.as_ref().map_or(0, |value| wide(value.len()))).collect();

        let started = Instant::now();
        let mut appender = client.appender_of_log(channel, log);
        let appended = signal_or(signal, async { Ok(appender.append_if(end, records).await?) }).await;

        let mut summary = Summary { seconds: started.elapsed().as_secs_f64(), ..Summary::default() };
        match &appended {
            Ok(appended) => {
                for (number, bytes) in (0..).zip(sizes) {
                    summary.acknowledged(log.partition, appended.base_offset.plus(number), bytes);
                }
            }
            Err(CliError::Client(ClientError::Conflict { end, .. })) => summary.end = Some(*end),
            Err(CliError::Client(error)) => summary.has_unknown = error.may_have_committed(),
            Err(_) => summary.has_unknown = true,
        }
        Ok(Some(ProduceOutcome { summary, failure: appended.err() }))
    }

    async fn log(self, client: &Client, channel: &str, partition: Option<u32>) -> Result<LogId> {
        let info = client.active_channel(channel).await?;
        refuse_if(
            partition.is_none() && info.partitions.len() > 1,
            "--if-end needs --partition in this channel",
        )?;

        let log = client.appender(channel, partition.unwrap_or(0)).await?.log();
        let found = log.generation;
        if let Some(expected) = self.generation.map(Generation).filter(|expected| *expected != found) {
            return Err(ClientError::ChannelChanged { channel: channel.to_owned(), expected, found }.into());
        }
        Ok(log)
    }
}

/// The records of the input. It stops as soon as no batch can hold them.
async fn read_all(chunks: &mut Chunks, shape: &Shape) -> Result<Vec<NewRecord>> {
    let mut records = Vec::new();
    let mut bytes = 0;
    while let Some(chunk) = chunks.recv().await {
        for line in chunk.map_err(CliError::ConditionalInput)? {
            bytes +=
                RECORD_BYTES_MIN + line.value().len() + line.record.key.as_ref().map_or(0, |key| key.len());
            records.push(shaped(line.record, shape));
        }
        if bytes > BATCH_BYTES_CAP {
            return Err(ClientError::NoBatch {
                reason: format!("the input exceeds {BATCH_BYTES_CAP} bytes"),
            }
            .into());
        }
    }
    Ok(records)
}
