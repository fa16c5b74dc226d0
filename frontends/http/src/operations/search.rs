//! Searches: records of all partitions of a channel, which the nodes filter.

use std::time::Duration;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{Search, SearchPage};

use super::channels::find_channel;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Returns `search` for the channel of this name, at the position in `token`. Fails if the token is that of another
/// search or of another generation.
pub(crate) async fn begin_search(
    caller: &HttpCaller,
    channel: &str,
    mut search: Search,
    token: Option<&str>,
) -> Result<Search, Problem> {
    let broker = caller.acting()?;
    broker.check(Operation::Read, ResourceKind::Channel, channel)?;
    if let Some(token) = token {
        search
            .resume(Some(caller.known_origin()?), token)
            .map_err(|error| Problem::malformed(error.to_string()))?;
    }

    let generation = find_channel(&broker, channel, token.map(|_| search.generation)).await?.generation;
    Ok(Search { generation, ..search })
}

/// The next page of a search.
pub(crate) async fn search(caller: &HttpCaller, search: &Search) -> Result<SearchPage, Problem> {
    read(caller, &mut search.clone(), Duration::ZERO).await
}

/// The next page with a record or a gap. After `wait`, and when the node stops, it is an empty page. Advances `search`.
pub(crate) async fn follow(
    caller: &HttpCaller,
    search: &mut Search,
    wait: Duration,
) -> Result<SearchPage, Problem> {
    if search.backward {
        return Err(Problem::malformed("`last` reads backward, so it cannot wait for new records"));
    }
    search.follows = true;
    read(caller, search, wait).await
}

async fn read(caller: &HttpCaller, search: &mut Search, wait: Duration) -> Result<SearchPage, Problem> {
    let session = caller.acting_session()?;
    // `begin_search` has checked the permission. A reader must be listed also while it waits.
    caller.note_read(search.generation);
    Ok(session.read(search, wait).await?)
}
