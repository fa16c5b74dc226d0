//! Searches that wait for new records.
//!
//! A step of a search never waits. Between two steps, this node watches its own replicas of the logs, also those that it
//! does not lead. They only say when to take the next step, so a replica that lags can delay a record but never hide it.
//! Each step checks the permission, the generation and the quota again.

use std::time::Duration;

use tidelog_broker::{Broker, BrokerError, Isolation};
use tidelog_messages::protocol::{Search, SearchPage, SearchStart};
use tidelog_wire::ids::{LogId, Partition};
use tokio::time::Instant;

use crate::admin::caller::HttpCaller;
use crate::admin::problem::Problem;

/// Longest time between two steps. No replica announces an added partition.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The same if a log has no replica on this node, or no leader.
const UNWATCHED_PAUSE: Duration = Duration::from_millis(250);
/// Shortest time between two steps without a result. A follower may apply a record before its leader does.
const PAUSE_MIN: Duration = Duration::from_millis(10);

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
    let (broker, deadline) = (caller.acting()?, Instant::now() + wait);
    loop {
        let next_step = Instant::now() + PAUSE_MIN;
        let page = Box::pin(super::search(caller, search)).await?;
        let lacks_partition = page.unavailable.as_ref().is_some_and(|missing| !missing.partitions.is_empty());
        // The end that such a partition has later would skip the records in between.
        if search.position.is_none() && search.start == SearchStart::Latest && lacks_partition {
            return Err(BrokerError::NotReady { what: "a partition without a leader".to_owned() }.into());
        }
        search.position = Some(page.position.clone());
        let left = deadline.saturating_duration_since(Instant::now());
        if !page.records.is_empty() || !page.gaps.is_empty() || left.is_zero() {
            return Ok(page);
        }
        if page.left == 0 {
            appended(&broker, search, &page, left).await;
            tokio::time::sleep_until(next_step).await;
        }
        if broker.is_stopping() {
            return Ok(page);
        }
    }
}

/// Completes when a log may have grown since `page`, and at the latest after `wait`.
async fn appended(broker: &Broker, search: &Search, page: &SearchPage, wait: Duration) {
    let isolation = if search.filter.uncommitted { Isolation::Uncommitted } else { Isolation::Committed };
    let (mut watch, mut pause) = (broker.records().watch(), PAUSE_MAX);
    drop(watch.take_due());
    for (partition, end) in (0..).map(Partition).zip(&page.ends) {
        let log = LogId { generation: search.generation, partition };
        let is_read = search.partition.is_none_or(|only| only == partition);
        if is_read && !end.is_some_and(|end| watch.add(partition, log, end, isolation)) {
            pause = UNWATCHED_PAUSE;
        }
    }
    watch.begin_wait(pause.min(wait));
    watch.wait().await;
}
