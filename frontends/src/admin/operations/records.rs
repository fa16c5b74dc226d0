//! Records: produce one, and read a page.

use schemars::JsonSchema;
use serde::Serialize;
use tidelog_broker::{BrokerError, Isolation, Random as _, SystemRandom};
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};
use tidelog_wire::murmur2::partition_of;
use tidelog_wire::protocol::{Answer, BrowseFrom, BrowseRequest, Browsed, Request};
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

use super::call;
use super::channels::{find_channel, log_of};
use crate::admin::caller::HttpCaller;
use crate::admin::problem::Problem;

/// Largest batch. A larger one could not be forwarded to the leader.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// A record to append.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewRecord {
    /// The generation that the caller saw.
    pub(crate) generation: Generation,
    /// `None`: as Kafka's clients choose it, by the key, or at random without one.
    pub(crate) partition: Option<Partition>,
    pub(crate) key: Option<Vec<u8>>,
    /// `None` is a tombstone.
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Where a record is.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub(crate) struct Appended {
    pub(crate) partition: Partition,
    pub(crate) offset: Offset,
}

/// Which records to read.
#[derive(Clone, Debug)]
pub(crate) struct RecordQuery {
    /// The generation of the page before. `None`: the current one.
    pub(crate) generation: Option<Generation>,
    pub(crate) partition: Partition,
    pub(crate) from: BrowseFrom,
    /// The more records a page may have, the shorter their excerpts. A single value is whole up to 1 MiB.
    pub(crate) count: u32,
    /// Only records whose key or value contains these bytes; at most 1024.
    pub(crate) search: Option<Vec<u8>>,
    /// A page of committed records has the last stable offset as its high watermark.
    pub(crate) isolation: Isolation,
}

/// Appends one record with the current time. On return a majority has persisted it.
pub(crate) async fn produce(
    caller: &HttpCaller,
    channel: &str,
    record: NewRecord,
) -> Result<Appended, Problem> {
    let broker = caller.acting()?;
    let info = find_channel(&broker, channel, Some(record.generation)).await?;
    let count = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX).max(1);
    let partition = match (record.partition, &record.key) {
        (Some(partition), _) => partition,
        (None, Some(key)) => partition_of(key, count),
        (None, None) => partition_of(&SystemRandom.number().map_err(Problem::bug)?.to_le_bytes(), count),
    };
    let log = log_of(&info, partition)?;
    let limits = BuilderLimits { lone_bytes_max: BATCH_BYTES_MAX, ..BuilderLimits::default() };
    let mut builder = BatchBuilder::new(Codec::None, limits);
    let headers: Vec<_> =
        record.headers.iter().map(|(name, value)| (name.as_slice(), value.as_deref())).collect();
    let pushed = builder.push(broker.time(), record.key.as_deref(), record.value.as_deref(), &headers);
    let batch = pushed.and_then(|_taken| builder.build(None));
    let batch = batch.map_err(|error| BrokerError::InvalidRequest { reason: error.to_string() })?;
    let answer = Box::pin(broker.call(Request::Produce { log }, batch.into_bytes())).await?;
    let Answer::Produced { base_offset, .. } = answer else { return Err(Problem::unexpected()) };
    Ok(Appended { partition, offset: base_offset })
}

/// A page of the records of one partition, and the log that has them.
pub(crate) async fn browse(
    caller: &HttpCaller,
    channel: &str,
    query: RecordQuery,
) -> Result<(LogId, Browsed), Problem> {
    let (broker, RecordQuery { generation, partition, from, count, search, isolation }) =
        (caller.acting()?, query);
    let log = log_of(&find_channel(&broker, channel, generation).await?, partition)?;
    // During an upgrade, the leader may know only the request for all records.
    let hides = isolation == Isolation::Committed && broker.transactions().are_supported();
    let kind = if hides { Request::BrowseCommitted } else { Request::Browse };
    let answer = call(&broker, kind(BrowseRequest { log, from, count, search })).await?;
    let Answer::Browsed(page) = answer else { return Err(Problem::unexpected()) };
    Ok((log, page))
}
