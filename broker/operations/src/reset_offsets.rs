//! Moves a consumer group or a share group to other offsets, so that it reads records again or skips them.
//!
//! An operator should see the new offsets first, and then get exactly those offsets. So there are two steps:
//!
//! 1. [`plan`] turns a target, such as a time, into offsets, and changes nothing.
//! 2. [`apply`] sets these offsets, however many records have arrived since.
//!
//! A name means the consumer group of that name if there is one, and otherwise the share group. If neither
//! exists, the reset creates a consumer group. For a share group, the offset of its first unfinished record
//! counts as its committed offset.

use std::collections::BTreeMap;

use tidelog_messages::protocol::{
    ConsumerRequest, OFFSETS_PER_REQUEST_MAX, OffsetSpec, QueueRequest, Request, typed,
};
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};

use crate::client::AdminClient;
use crate::concurrently::each;
use crate::error::{OperationError, Result};

/// Most queues that one request resets. A node accepts 64 KiB.
const QUEUES_PER_REQUEST_MAX: usize = 2_048;

/// Where a consumer group or share group continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetPosition {
    /// At the log start.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At the first record with this timestamp or a later one.
    Time(TimestampMs),
    /// At this offset, or at the nearest one that the partition has.
    Offset(Offset),
}

/// A reset to plan.
#[derive(Clone, Debug)]
pub struct Reset {
    /// The target.
    pub to: ResetPosition,
    /// `None`: all partitions that the group has read.
    pub channel: Option<String>,
    /// Only this partition of `channel`.
    pub partition: Option<Partition>,
}

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A consumer group, which may not exist yet.
    Consumer,
    /// A share group.
    Share,
}

/// What a reset would do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The kind of the group.
    pub kind: Kind,
    /// The number of its members. The offsets can only be set while there is none.
    pub members: usize,
    /// Ordered by channel and partition.
    pub offsets: Vec<PlannedOffset>,
}

/// The new offset of one partition.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the names explain the fields")]
pub struct PlannedOffset {
    pub channel: String,
    pub log: LogId,
    pub committed: Option<Offset>,
    pub to: Offset,
}

/// A reset has failed.
#[derive(Debug)]
pub struct ResetFailure {
    /// How many offsets, counted from the first, are certainly set.
    pub done: usize,
    /// Why the others may not be.
    pub cause: OperationError,
}

/// A group before its reset.
struct GroupBeforeReset {
    kind: Kind,
    members: usize,
    committed: BTreeMap<LogId, Option<Offset>>,
}

/// A name without a group stands for a new consumer group.
async fn find(client: &AdminClient, name: &str) -> Result<GroupBeforeReset> {
    if let Some(group) = client.call(typed::consumer_group(name)).await? {
        let committed = group.partitions.iter().map(|partition| (partition.log, partition.committed));
        return Ok(GroupBeforeReset {
            kind: Kind::Consumer,
            members: group.members.len(),
            committed: committed.collect(),
        });
    }

    // The list comes first, so that a new consumer group needs no coordinator of share groups.
    let is_listed = client.call(typed::share_groups()).await?.iter().any(|group| group.name == name);
    let found = if is_listed { client.call(typed::share_group(name)).await? } else { None };
    let Some(group) = found else {
        return Ok(GroupBeforeReset { kind: Kind::Consumer, members: 0, committed: BTreeMap::new() });
    };
    let known = group.queues.iter().map(|queue| (queue.log, Some(queue.start)));
    let committed = known.chain(group.unknown.iter().map(|log| (*log, None))).collect();
    Ok(GroupBeforeReset { kind: Kind::Share, members: group.members.len(), committed })
}

/// The kind of the consumer group or share group `name`, for a caller that has not kept its [`Plan`].
///
/// # Errors
/// Its coordinator does not answer, or the client may not see it.
pub async fn kind_of(client: &AdminClient, name: &str) -> Result<Kind> {
    Ok(find(client, name).await?.kind)
}

/// Computes the offsets of a reset, and changes nothing. Asks the leaders of `at_once` partitions at the same time.
///
/// # Errors
/// The channel or the partition does not exist, or a leader does not answer. Without a channel, also if the group does
/// not exist.
pub async fn plan(client: &AdminClient, name: &str, reset: Reset, at_once: usize) -> Result<Plan> {
    let Reset { to, channel, partition } = reset;
    let GroupBeforeReset { kind, members, committed } = find(client, name).await?;
    let mut chosen: Vec<(String, LogId)> = match channel {
        Some(channel) => {
            let logs = match partition {
                Some(partition) => vec![client.log(&channel, partition).await?],
                None => {
                    client.channel(&channel).await?.partitions.iter().map(|partition| partition.log).collect()
                }
            };
            logs.into_iter().map(|log| (channel.clone(), log)).collect()
        }
        None if committed.is_empty() && kind == Kind::Consumer => {
            return Err(OperationError::NoGroup { name: name.to_owned() });
        }
        None => {
            let channels = client.call(typed::metadata(None)).await?.channels.into_iter();
            let names: BTreeMap<_, _> = channels.map(|channel| (channel.generation, channel.name)).collect();
            committed.keys().filter_map(|log| Some((names.get(&log.generation)?.clone(), *log))).collect()
        }
    };

    chosen.sort();
    let planned = |(channel, log): (String, LogId)| {
        let committed = committed.get(&log).copied().flatten();
        async move {
            target(client, &channel, log, to).await.map(|to| PlannedOffset { channel, log, committed, to })
        }
    };
    Ok(Plan { kind, members, offsets: each(chosen, at_once, planned).await? })
}

/// The offset that `to` stands for.
async fn target(client: &AdminClient, channel: &str, log: LogId, to: ResetPosition) -> Result<Offset> {
    let at = |at| client.call_leader(channel, log, typed::offset_at(log, at));
    Ok(match to {
        ResetPosition::Earliest => at(OffsetSpec::Earliest).await?,
        ResetPosition::Latest => at(OffsetSpec::Latest).await?,
        ResetPosition::Time(time) => at(OffsetSpec::Time(time)).await?,
        ResetPosition::Offset(offset) => {
            let start = at(OffsetSpec::Earliest).await?;
            offset.min(at(OffsetSpec::Latest).await?).max(start)
        }
    })
}

/// Sets the `offsets` of a consumer group or share group. Creates a consumer group that does not exist.
///
/// # Errors
/// The group has members, a queue has locked or dead records, or a leader does not answer.
#[expect(clippy::result_large_err, reason = "a reset is rare, and waits for the network")]
pub async fn apply(
    client: &AdminClient,
    name: &str,
    kind: Kind,
    offsets: &[(LogId, Offset)],
) -> Result<(), ResetFailure> {
    let mut done = 0;
    for part in
        offsets.chunks(if kind == Kind::Share { QUEUES_PER_REQUEST_MAX } else { OFFSETS_PER_REQUEST_MAX })
    {
        let name = name.to_owned();
        let offsets = part.to_vec();
        let request = match kind {
            Kind::Consumer => Request::Consumers(ConsumerRequest::SetOffsets { name, offsets }),
            Kind::Share => Request::Queues(QueueRequest::Reset { group: name, starts: offsets }),
        };
        client.change(request).await.map_err(|cause| ResetFailure { done, cause: cause.into() })?;
        done += part.len();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tidelog_messages::protocol::{
        Answer, Cluster, PendingAnswer, QueueAnswer, RequestError, RequestErrorKind,
    };
    use tidelog_node::runtime::{SystemClock, TokioExecutor};
    use tidelog_wire::ids::NodeId;

    use super::*;

    /// A node without groups, whose coordinators of share groups are down. It answers each request about
    /// consumers as `Describe`.
    #[derive(Debug)]
    struct NodeWithoutCoordinators;

    impl Cluster for NodeWithoutCoordinators {
        type Error = RequestError;

        fn call(&self, request: Request, _: Bytes) -> PendingAnswer<'_, RequestError> {
            let answer = if matches!(request, Request::Consumers(_)) {
                Ok(Answer::ConsumerGroup(None))
            } else if matches!(request, Request::Queues(QueueRequest::List)) {
                Ok(Answer::Queues(QueueAnswer::Listed(Vec::new())))
            } else {
                let message = "the coordinator does not answer".to_owned();
                Err(RequestError { kind: RequestErrorKind::Unavailable, code: None, message, reply: None })
            };
            Box::pin(std::future::ready(answer))
        }

        fn send(&self, _: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
            self.call(request, Bytes::new())
        }
    }

    fn client() -> AdminClient {
        let executor = TokioExecutor::current();
        let clock = SystemClock::default();
        AdminClient::new(Arc::new(NodeWithoutCoordinators), Arc::new(executor), Arc::new(clock))
    }

    /// Regression: the admin API could not give a new consumer group its offsets. It asked a coordinator that gave no
    /// answer whether the name is that of a share group.
    #[tokio::test]
    async fn a_new_consumer_group_needs_no_coordinator_of_share_groups() {
        assert_eq!(kind_of(&client(), "billing").await.unwrap(), Kind::Consumer);
    }

    #[tokio::test]
    async fn an_answer_of_the_wrong_kind_sets_no_offset_for_sure() {
        let offsets = [(LogId::default(), Offset::ZERO)];
        let ResetFailure { done, cause } =
            apply(&client(), "billing", Kind::Consumer, &offsets).await.unwrap_err();
        assert!(done == 0 && cause.to_string().starts_with("E3118 "), "{done}: {cause}");
    }
}
