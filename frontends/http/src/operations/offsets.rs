//! The committed offsets of a consumer group in one channel, for readers that are not members of the group.
//!
//! They are the offsets of Kafka's clients. The coordinator refuses a commit while the group has members, who would
//! overwrite it.

use std::collections::BTreeMap;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    ConsumerRequest, OFFSETS_PER_REQUEST_MAX, OffsetSpec, Request, Search, SearchPosition, SearchStart,
};
use tidelog_wire::ids::{Generation, Offset, Partition};
use tidelog_wire::lengths::narrow;

use super::change;
use super::channels::{find_channel, log_end, log_of};
use super::groups::describe;
use crate::caller::HttpCaller;
use crate::problem::{Problem, Refusal};

/// The generation of `channel`, and the offset of `group` in each partition. A missing group has none.
pub(crate) async fn committed(
    caller: &HttpCaller,
    group: &str,
    channel: &str,
    seen: Option<Generation>,
) -> Result<(Generation, Vec<Option<Offset>>), Problem> {
    let broker = caller.acting()?;
    let generation = find_channel(&broker, channel, seen).await?.generation;
    let stored = describe(&broker, group).await?.into_iter().flat_map(|info| info.partitions);
    let stored: BTreeMap<_, _> = stored
        .filter(|one| one.log.generation == generation)
        .map(|one| (one.log.partition, one.committed))
        .collect();

    // The coordinator may know a later generation, or more partitions. Their offsets would read as "none".
    broker.catch_up_catalogue().await;
    let count = find_channel(&broker, channel, Some(generation)).await?.partitions.len();
    let count = stored.keys().next_back().map_or(count, |last| count.max(narrow(last.get().into()) + 1));
    let offsets = (0..).take(count).map(|number| stored.get(&Partition(number)).copied().flatten());
    Ok((generation, offsets.collect()))
}

/// Lets a search without a position begin at the offsets of `group`, if that has any in the channel.
pub(crate) async fn start_at_group(
    caller: &HttpCaller,
    group: &str,
    channel: &str,
    search: &mut Search,
) -> Result<(), Problem> {
    if search.backward {
        return Err(Problem::malformed("it has both `last` and `group`"));
    } else if search.position.is_some() {
        // The position may lack a partition that had no leader.
        search.start = SearchStart::Earliest;
        return Ok(());
    }

    let (_, offsets) = committed(caller, group, channel, Some(search.generation)).await?;
    if offsets.iter().any(Option::is_some) {
        // A partition without an offset may be new, and then the group has read none of its records.
        search.position = Some(SearchPosition::at(offsets));
        search.start = SearchStart::Earliest;
    }
    Ok(())
}

/// Commits the offsets of the next records that `group` will read. On return a majority has persisted them.
pub(crate) async fn commit(
    caller: &HttpCaller,
    group: &str,
    channel: &str,
    generation: Generation,
    next: BTreeMap<Partition, Offset>,
) -> Result<(), Problem> {
    let broker = caller.acting()?;
    broker.check(Operation::Read, ResourceKind::ConsumerGroup, group)?;
    // The offsets may come from a node that already knows more partitions.
    broker.catch_up_catalogue().await;

    let info = find_channel(&broker, channel, Some(generation)).await?;
    let mut offsets = Vec::new();
    let mut stored = None;
    for (partition, offset) in next {
        let log = log_of(&info, partition)?;
        let here =
            Box::pin(broker.records().offset_at(log, OffsetSpec::Latest, true)).await.unwrap_or_default();
        if offset > here && stored.is_none() {
            stored = Some(Box::pin(describe(&broker, group)).await.ok().flatten());
        }

        // An unchanged offset needs no leader, so an offline partition does not block the others.
        let mut known = stored.iter().flatten().flat_map(|found| &found.partitions);
        let is_valid = offset <= here || known.any(|one| one.log == log && one.committed == Some(offset));
        let end = if is_valid { offset } else { log_end(&broker, log).await? };
        if offset > end {
            return Err(Problem::malformed(format!("offset {offset} is beyond the end {end} of {log:#}")));
        }
        offsets.push((log, offset));
    }

    for (number, part) in offsets.chunks(OFFSETS_PER_REQUEST_MAX).enumerate() {
        let request = ConsumerRequest::CommitOffsets { name: group.to_owned(), offsets: part.to_vec() };
        let Err(problem) = change(&broker, Request::Consumers(request)).await else { continue };
        let done = number * OFFSETS_PER_REQUEST_MAX;
        let all = offsets.len();
        return Err(if done > 0 {
            Refusal::PartlyReset { done, all, cause: problem.message }.into()
        } else {
            problem
        });
    }
    Ok(())
}
