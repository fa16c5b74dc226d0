//! Appends.

use tidelog_broker::{AppendedRecords, ChannelAppend};

use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Appends records. On success a majority has persisted all of them.
pub(crate) async fn append(
    caller: &HttpCaller,
    append: ChannelAppend<'_>,
) -> Result<AppendedRecords, Problem> {
    Ok(Box::pin(caller.acting_session()?.append(append)).await?)
}
