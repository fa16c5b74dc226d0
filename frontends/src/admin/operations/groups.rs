//! Consumer groups: list, describe, reset and delete.
//!
//! A reset has two steps. The preview turns a target into offsets, and changes nothing. The second step sets
//! exactly these offsets, however many records have arrived since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_broker::Broker;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::protocol::{
    Answer, ConsumerGroupInfo, ConsumerRequest, GroupLagDetail, GroupLags, OFFSETS_PER_REQUEST_MAX,
    OffsetSpec, Request, UsageAnswer, UsageRequest,
};

use super::call;
use super::channels::{find_channel, log_of};
use crate::admin::caller::HttpCaller;
use crate::admin::problem::{Problem, Refusal};

/// Partitions whose leaders are asked at the same time.
const ASKED_AT_ONCE: usize = 16;

/// One consumer group.
#[derive(Clone, Debug)]
pub(crate) struct GroupDetail {
    /// Its state and its members, from its coordinator.
    pub(crate) info: ConsumerGroupInfo,
    /// Its lag, for each partition. `None` if it is unknown.
    pub(crate) lag: Option<GroupLagDetail>,
    /// The names of the channels in `info`, as far as the caller may see them.
    pub(crate) channels: BTreeMap<Generation, String>,
}

/// Where a consumer group continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResetTo {
    Earliest,
    Latest,
    /// At the first record with this timestamp or a later one.
    Time(TimestampMs),
    /// At this offset, or at the nearest one that the partition has.
    Offset(Offset),
}

/// A reset to preview.
#[derive(Clone, Debug)]
pub(crate) struct Reset {
    pub(crate) to: ResetTo,
    /// `None`: all partitions that the group has read.
    pub(crate) channel: Option<String>,
    /// Only this partition of `channel`.
    pub(crate) partition: Option<Partition>,
}

/// What a reset would do: the answer of a preview, and the body that carries it out.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ResetPreview {
    /// Number of members, only for people. The offsets can only be set while there is none.
    #[serde(default)]
    pub(crate) members: usize,
    /// Ordered by channel and partition.
    pub(crate) partitions: Vec<ResetStep>,
}

/// The new offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ResetStep {
    pub(crate) channel: String,
    /// The generation that you saw. The request fails if the channel was created again.
    pub(crate) generation: Generation,
    pub(crate) partition: Partition,
    /// The offset at the time of the preview. Only for people: a reset ignores it.
    pub(crate) committed: Option<Offset>,
    /// The new offset.
    #[schemars(extend("maximum" = i64::MAX))]
    pub(crate) to: Offset,
}

/// The consumer groups that the caller may see, with their lag.
pub(crate) async fn groups(caller: &HttpCaller) -> Result<GroupLags, Problem> {
    let answer = Box::pin(caller.viewing()?.monitoring().usage(UsageRequest::Groups)).await?;
    let UsageAnswer::Groups(groups) = answer else { return Err(Problem::unexpected(&Answer::Usage(answer))) };
    Ok(groups)
}

/// One consumer group with its members and its lag.
pub(crate) async fn group(caller: &HttpCaller, name: &str) -> Result<GroupDetail, Problem> {
    let broker = caller.viewing()?;
    let lag = Box::pin(broker.monitoring().usage(UsageRequest::Group { name: name.to_owned() }));
    let (info, lag) = tokio::join!(describe(&broker, name), lag);
    let info = info?.ok_or_else(|| no_group(name))?;
    let lag = if let Ok(UsageAnswer::Group(lag)) = lag { lag.map(|lag| *lag) } else { None };
    let read: BTreeSet<Generation> =
        info.partitions.iter().map(|partition| partition.log.generation).collect();
    let mut channels = channel_names(&broker)?;
    channels.retain(|generation, _| read.contains(generation));
    Ok(GroupDetail { info, lag, channels })
}

/// Computes the offsets of a reset, and changes nothing. With a channel, the group need not exist.
pub(crate) async fn preview_reset(
    caller: &HttpCaller,
    name: &str,
    reset: Reset,
) -> Result<ResetPreview, Problem> {
    let broker = caller.viewing()?;
    let group = describe(&broker, name).await?;
    let (members, known) = group.map_or((0, Vec::new()), |group| (group.members.len(), group.partitions));
    let committed: BTreeMap<_, _> = known.into_iter().map(|known| (known.log, known.committed)).collect();
    let mut chosen: Vec<(String, LogId)> = match (reset.channel, reset.partition) {
        (Some(channel), Some(partition)) => {
            let log = log_of(&find_channel(&broker, &channel, None).await?, partition)?;
            vec![(channel, log)]
        }
        (Some(channel), None) => {
            let info = find_channel(&broker, &channel, None).await?;
            info.partitions.iter().map(|partition| (channel.clone(), partition.log)).collect()
        }
        (None, Some(_)) => return Err(Problem::malformed("it names a partition, but no channel")),
        (None, None) if committed.is_empty() => return Err(no_group(name)),
        (None, None) => {
            let names = channel_names(&broker)?;
            committed.keys().filter_map(|log| Some((names.get(&log.generation)?.clone(), *log))).collect()
        }
    };
    chosen.sort();
    let mut steps = Vec::with_capacity(chosen.len());
    for (channel, log) in chosen {
        let (broker, committed) = (&broker, committed.get(&log).copied().flatten());
        steps.push(async move {
            let (LogId { generation, partition }, to) = (log, target(broker, log, reset.to).await?);
            Ok::<_, Problem>(ResetStep { channel, generation, partition, committed, to })
        });
    }
    let partitions = futures_util::stream::iter(steps).buffered(ASKED_AT_ONCE).try_collect().await?;
    Ok(ResetPreview { members, partitions })
}

/// Sets the offsets of a preview. Fails while the group has members, and if a channel was created again.
pub(crate) async fn apply_reset(caller: &HttpCaller, name: &str, steps: &[ResetStep]) -> Result<(), Problem> {
    let broker = caller.acting()?;
    let mut by_channel: BTreeMap<(&str, Generation), Vec<&ResetStep>> = BTreeMap::new();
    for step in steps {
        by_channel.entry((&step.channel, step.generation)).or_default().push(step);
    }
    let mut offsets = Vec::with_capacity(steps.len());
    for ((channel, generation), steps) in by_channel {
        let info = find_channel(&broker, channel, Some(generation)).await?;
        for step in steps {
            offsets.push((log_of(&info, step.partition)?, step.to));
        }
    }
    let within_log = |(log, to): (LogId, Offset)| {
        let broker = Arc::clone(&broker);
        async move {
            let end = offset_at(&broker, log, OffsetSpec::Latest).await?;
            let beyond = || Problem::malformed(format!("offset {to} is beyond the end {end} of log {log}"));
            (to <= end).then_some(()).ok_or_else(beyond)
        }
    };
    let checks: Vec<_> = offsets.iter().copied().map(within_log).collect();
    futures_util::stream::iter(checks).buffered(ASKED_AT_ONCE).try_collect::<()>().await?;
    let mut done = 0;
    for part in offsets.chunks(OFFSETS_PER_REQUEST_MAX) {
        let request = ConsumerRequest::SetOffsets { name: name.to_owned(), offsets: part.to_vec() };
        match call(&broker, Request::Consumers(request)).await {
            Ok(_) => done += part.len(),
            Err(problem) if done == 0 => return Err(problem),
            Err(problem) => {
                return Err(Refusal::PartlyReset { done, all: offsets.len(), cause: problem.message }.into());
            }
        }
    }
    Ok(())
}

/// Deletes a consumer group with its offsets. Fails while it has members.
pub(crate) async fn delete_group(caller: &HttpCaller, name: &str) -> Result<(), Problem> {
    let broker = caller.acting()?;
    // The broker does not report a missing group, so that a client can repeat the request.
    describe(&broker, name).await?.ok_or_else(|| no_group(name))?;
    call(&broker, Request::Consumers(ConsumerRequest::Delete { name: name.to_owned() })).await.map(drop)
}

async fn describe(broker: &Broker, name: &str) -> Result<Option<ConsumerGroupInfo>, Problem> {
    let answer =
        call(broker, Request::Consumers(ConsumerRequest::Describe { name: name.to_owned() })).await?;
    let Answer::ConsumerGroup(group) = answer else { return Err(Problem::unexpected(&answer)) };
    Ok(group.map(|group| *group))
}

/// The offset that `to` stands for.
async fn target(broker: &Broker, log: LogId, to: ResetTo) -> Result<Offset, Problem> {
    match to {
        ResetTo::Earliest => offset_at(broker, log, OffsetSpec::Earliest).await,
        ResetTo::Latest => offset_at(broker, log, OffsetSpec::Latest).await,
        ResetTo::Time(time) => offset_at(broker, log, OffsetSpec::Time(time)).await,
        ResetTo::Offset(offset) => {
            let start = offset_at(broker, log, OffsetSpec::Earliest).await?;
            Ok(offset.min(offset_at(broker, log, OffsetSpec::Latest).await?).max(start))
        }
    }
}

async fn offset_at(broker: &Broker, log: LogId, at: OffsetSpec) -> Result<Offset, Problem> {
    let answer = call(broker, Request::OffsetAt { log, at, any_replica: false }).await?;
    let Answer::Offset { offset } = answer else { return Err(Problem::unexpected(&answer)) };
    Ok(offset)
}

pub(super) fn channel_names(broker: &Broker) -> Result<BTreeMap<Generation, String>, Problem> {
    Ok(broker
        .cluster()
        .metadata(None)?
        .channels
        .into_iter()
        .map(|channel| (channel.generation, channel.name))
        .collect())
}

fn no_group(name: &str) -> Problem {
    Problem::missing(format!("consumer group `{name}`"))
}
