//! Consumer groups: list, describe, reset and delete.
//!
//! A reset has two steps. The preview turns a target into offsets, and changes nothing. The second step sets
//! exactly these offsets, however many records have arrived since. It also works for a share group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_broker::Broker;
use tidelog_messages::protocol::{
    ConsumerGroupInfo, ConsumerRequest, GroupLagDetail, GroupLags, Request, typed,
};
use tidelog_operations::AdminClient;
use tidelog_operations::reset_offsets::{self, Kind, Plan, PlannedOffset, Reset, ResetFailure};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

use super::channels::{channel_names, find_channel, log_end, log_of};
use super::{call, change};
use crate::caller::HttpCaller;
use crate::problem::{Problem, Refusal};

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
    Ok(caller.viewing()?.ask_here(typed::group_lags()).await?)
}

/// One consumer group with its members and its lag.
pub(crate) async fn group(caller: &HttpCaller, name: &str) -> Result<GroupDetail, Problem> {
    let broker = caller.viewing()?;
    let lag = broker.ask_here(typed::group_lag(name));
    let (info, lag) = tokio::join!(describe(&broker, name), lag);
    let info = info?.ok_or_else(|| no_group(name))?;
    let lag = lag.unwrap_or_default();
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
    if let Some(channel) = &reset.channel {
        // Names a missing permission, and waits for a channel that another node has just created.
        find_channel(&broker, channel, None).await?;
    } else if reset.partition.is_some() {
        return Err(Problem::malformed("it names a partition, but no channel"));
    }

    let Plan { members, offsets, .. } =
        reset_offsets::plan(&admin(broker), name, reset, ASKED_AT_ONCE).await?;
    let step = |PlannedOffset { channel, log: LogId { generation, partition }, committed, to }| ResetStep {
        channel,
        generation,
        partition,
        committed,
        to,
    };
    Ok(ResetPreview { members, partitions: offsets.into_iter().map(step).collect() })
}

/// Sets the offsets of a preview, and returns the kind of the group. Fails while the group has members, and if a
/// channel was created again.
pub(crate) async fn apply_reset(
    caller: &HttpCaller,
    name: &str,
    steps: &[ResetStep],
) -> Result<Kind, Problem> {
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
            let end = log_end(&broker, log).await?;
            let beyond = || Problem::malformed(format!("offset {to} is beyond the end {end} of {log:#}"));
            (to <= end).then_some(()).ok_or_else(beyond)
        }
    };

    let checks: Vec<_> = offsets.iter().copied().map(within_log).collect();
    futures_util::stream::iter(checks).buffered(ASKED_AT_ONCE).try_collect::<()>().await?;
    let client = admin(broker);
    let kind = reset_offsets::kind_of(&client, name).await?;
    match reset_offsets::apply(&client, name, kind, &offsets).await {
        Ok(()) => Ok(kind),
        Err(ResetFailure { done: 0, cause }) => Err(cause.into()),
        Err(ResetFailure { done, cause }) => {
            Err(Refusal::PartlyReset { done, all: offsets.len(), cause: cause.to_string() }.into())
        }
    }
}

/// The client through which an operation has the permissions of `broker`.
pub(super) fn admin(broker: Arc<Broker>) -> AdminClient {
    let effects = broker.effects().clone();
    AdminClient::new(broker, effects.executor, effects.clock)
}

/// Deletes a consumer group with its offsets. Fails while it has members.
pub(crate) async fn delete_group(caller: &HttpCaller, name: &str) -> Result<(), Problem> {
    let broker = caller.acting()?;
    // The broker does not report a missing group, so that a client can repeat the request.
    describe(&broker, name).await?.ok_or_else(|| no_group(name))?;
    change(&broker, Request::Consumers(ConsumerRequest::Delete { name: name.to_owned() })).await
}

pub(super) async fn describe(broker: &Broker, name: &str) -> Result<Option<ConsumerGroupInfo>, Problem> {
    call(broker, typed::consumer_group(name)).await
}

fn no_group(name: &str) -> Problem {
    Problem::missing(format!("consumer group `{name}`"))
}
