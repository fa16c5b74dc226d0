//! Searches: records of all partitions of a channel, which the nodes filter.

use std::time::Duration;

use tidelog_broker::Broker;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    Answer, FoundRecord, Request, Search, SearchAnswer, SearchPage, SearchRequest,
};
use tokio::time::{Instant, timeout_at};

use super::call;
use super::channels::find_channel;
use crate::admin::caller::HttpCaller;
use crate::admin::problem::Problem;

/// A page gets no further step after this time, or with these bytes.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_BYTES: usize = 1 << 20;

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

/// The next page of a search. It joins the steps of about 2 s, so that most searches need one request.
pub(crate) async fn search(caller: &HttpCaller, search: &Search) -> Result<SearchPage, Problem> {
    let (broker, deadline) = (caller.acting()?, Instant::now() + PAGE_TIME);
    let mut page = step(&broker, search.clone()).await?;
    caller.note_read(search.generation);
    loop {
        let count = search.count.saturating_sub(u32::try_from(page.records.len()).unwrap_or(u32::MAX));
        let is_full = count == 0 || page.records.iter().map(FoundRecord::size).sum::<usize>() >= PAGE_BYTES;
        let has_trouble = !page.gaps.is_empty() || page.unavailable.is_some();
        if is_full || has_trouble || page.left == 0 || Instant::now() >= deadline {
            return Ok(*page);
        }
        let next = step(&broker, Search { count, position: Some(page.position.clone()), ..search.clone() });
        // The quota has counted the records so far, so the client must get them. Its next request meets a lasting error.
        let Ok(Ok(mut next)) = timeout_at(deadline + PAGE_TIME, next).await else { return Ok(*page) };
        page.records.append(&mut next.records);
        next.records = std::mem::take(&mut page.records);
        page = next;
    }
}

async fn step(broker: &Broker, search: Search) -> Result<Box<SearchPage>, Problem> {
    let answer = call(broker, Request::Search(SearchRequest::Step(Box::new(search)))).await?;
    let Answer::Search(SearchAnswer::Page(page)) = answer else { return Err(Problem::unexpected()) };
    Ok(page)
}
