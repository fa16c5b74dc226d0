//! Appends.

use tidelog_broker::{AppendedRecords, ChannelAppend};

use crate::admin::caller::HttpCaller;
use crate::admin::problem::Problem;

/// Appends records. On success a majority has persisted all of them.
pub(crate) async fn append(
    caller: &HttpCaller,
    append: ChannelAppend<'_>,
) -> Result<AppendedRecords, Problem> {
    Ok(caller.acting()?.append_records(append).await?)
}
