//! A page of the records of one partition.

use tidelog_broker::Isolation;
use tidelog_messages::protocol::{Answer, BrowseFrom, BrowseRequest, Browsed, Request};
use tidelog_wire::ids::{Generation, LogId, Partition};

use super::call;
use super::channels::{find_channel, log_of};
use crate::admin::caller::HttpCaller;
use crate::admin::problem::Problem;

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
