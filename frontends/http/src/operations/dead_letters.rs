//! The dead letters of a share group: list, retry and discard.
//!
//! A report has the error output of a job. So the list needs the same login and permissions as the records.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{DeadLetterAction, DeadLetterInfo, SettleResult};
use tidelog_operations::dead_letters::DeadLetters;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};
use tidelog_wire::lengths::{narrow, wide};

use super::channels::find_channel;
use super::groups::admin;
use super::share_groups::{NamedQueue, share_group};
use crate::caller::HttpCaller;
use crate::problem::{Problem, Refusal};

/// A record of a work queue.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct QueuedRecord {
    pub(crate) channel: String,
    /// The generation that you saw. The request fails if the channel was created again.
    pub(crate) generation: Generation,
    pub(crate) partition: Partition,
    pub(crate) offset: Offset,
}

/// Where a page of dead letters begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageStart<'a> {
    pub(crate) channel: &'a str,
    pub(crate) partition: Partition,
    pub(crate) offset: Offset,
}

/// A page of dead letters, ordered by channel, partition and offset.
#[derive(Debug)]
pub(crate) struct DeadLetterPage {
    pub(crate) letters: Vec<(QueuedRecord, DeadLetterInfo)>,
    /// The first one of the next page.
    pub(crate) next: Option<QueuedRecord>,
    /// `false` if it skips a queue whose leader has not answered, or whose channel the caller may not read.
    pub(crate) complete: bool,
}

/// The result of a retry or a discard.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct SettledLetters {
    /// So many were retried or discarded.
    pub(crate) done: u64,
    /// So many records are gone from their channel and from their letters. They now count as removed.
    pub(crate) gone: u64,
}

impl SettledLetters {
    fn add(&mut self, part: &SettleResult) {
        self.done += wide(part.done.len());
        self.gone += wide(part.gone.len());
    }
}

impl NamedQueue {
    /// The number of its dead letters, also of the unwritten ones. `None` if its leader has not answered.
    pub(crate) fn dead_letters(&self) -> Option<u64> {
        self.state.as_ref().map(|queue| queue.dead.saturating_add(queue.dead_letters))
    }
}

/// Up to `count` dead letters in these `queues` of a group, from a channel, a partition and an offset on.
pub(crate) async fn dead_letters(
    caller: &HttpCaller,
    group: &str,
    queues: &[NamedQueue],
    PageStart { channel, partition, offset }: PageStart<'_>,
    count: u32,
) -> Result<DeadLetterPage, Problem> {
    let broker = caller.acting()?;
    broker.check(Operation::Read, ResourceKind::ConsumerGroup, group)?;
    let client = admin(Arc::clone(&broker));
    let count = narrow(count.into());
    let mut letters = Vec::new();
    let mut complete = true;

    for queue in queues.iter().filter(|queue| queue.dead_letters() != Some(0)) {
        let LogId { generation, partition: own } = queue.log;
        let name = queue.channel.as_str();
        if (name, own) < (channel, partition) {
            continue;
        }
        if queue.state.is_none() || broker.check(Operation::Read, ResourceKind::Channel, name).is_err() {
            complete = false;
            continue;
        }

        let from = if (name, own) == (channel, partition) { offset } else { Offset::ZERO };
        // One more than the page has shows where the next page begins.
        let wanted = (count + 1).saturating_sub(letters.len());
        let page = DeadLetters { client: &client, group, channel: name, log: queue.log }
            .list(from, wanted, true)
            .await?;
        let record = |offset| QueuedRecord { channel: name.to_owned(), generation, partition: own, offset };
        letters.extend(page.into_iter().map(|info| (record(info.offset), info)));
    }

    let next = letters.drain(count.min(letters.len())..).next().map(|(record, _)| record);
    Ok(DeadLetterPage { letters, next, complete })
}

/// Retries or discards `only` one dead letter of a group, or all in the channels that the caller may see. A queue that
/// fails stops no other one. The error is that of the first.
pub(crate) async fn settle_dead_letters(
    caller: &HttpCaller,
    group: &str,
    only: Option<QueuedRecord>,
    action: DeadLetterAction,
) -> Result<SettledLetters, Problem> {
    let broker = caller.acting()?;
    let client = admin(Arc::clone(&broker));
    let mut settled = SettledLetters::default();
    if let Some(QueuedRecord { channel, generation, partition, offset }) = only {
        find_channel(&broker, &channel, Some(generation)).await?;
        let letters =
            DeadLetters { client: &client, group, channel: &channel, log: LogId { generation, partition } };
        let mut part = SettleResult::default();
        letters.settle(&[offset], action, &mut part).await?;
        settled.add(&part);
        if settled.done + settled.gone == 0 {
            let what = format!("dead letter at offset {offset}");
            return Err(Refusal::Missing { what, next: "somebody may have retried or discarded it" }.into());
        }
        return Ok(settled);
    }

    broker.check(Operation::Read, ResourceKind::ConsumerGroup, group)?;
    let mut queues = share_group(caller, group).await?.queues;
    let mut failure = None;
    queues.retain(|queue| queue.dead_letters() != Some(0));

    // Leaders that have not answered come last, because each may take seconds of the request's time.
    queues.sort_by_key(|queue| queue.state.is_none());
    for queue in &queues {
        let letters = DeadLetters { client: &client, group, channel: &queue.channel, log: queue.log };
        let mut part = SettleResult::default();
        let result = letters.settle_all(action, &mut part).await;
        settled.add(&part);
        failure = failure.or(result.err().map(Problem::from));
    }

    let SettledLetters { done, gone } = settled;
    match failure {
        None => Ok(settled),
        Some(problem) if done + gone == 0 => Err(problem),
        Some(problem) => Err(Refusal::PartlySettled { done, gone, cause: problem.message }.into()),
    }
}
