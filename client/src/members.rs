//! Requests for cluster membership, for many channels at once, and for cursors.

use std::time::Duration;

use tidelog_wire::ids::{LogId, NodeId, Offset};
use tidelog_wire::protocol::{
    Answer, CHANNELS_PER_REQUEST_MAX, ChannelOptions, ClusterInfo, CreatedChannel, CursorInfo, ErrorReply,
    NewChannel, Request,
};
use tokio::task::JoinSet;

use crate::admin::{ask, leader_of};
use crate::client::{Client, Target};
use crate::error::ClientError;

/// Most bytes of channel names in one request, so that its header stays within the limit.
const NAME_BYTES_PER_REQUEST_MAX: usize = 32 * 1024;

/// Number of further nodes to ask if the first one returned outdated members.
const MORE_NODES: usize = 8;
/// Timeout for their answers.
const ANOTHER_NODE: Duration = Duration::from_secs(2);

/// Steps that spread replicas and leaders evenly, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// Next changes to the wanted replicas of groups.
    pub replicas: Vec<String>,
    /// Leaders that should move.
    pub leaders: Vec<String>,
}

impl Client {
    /// Creates channels, with as few requests as possible. On return the logs of all new channels
    /// are open. Returns the result for each channel in order. If the outcome is unknown, the
    /// client does not retry.
    ///
    /// # Errors
    /// As [`Client::create_channel`], for one request as a whole. Earlier requests took effect. To
    /// keep their results, call this method once for each of [`channel_portions`].
    pub async fn create_channels(
        &self,
        channels: Vec<NewChannel>,
    ) -> Result<Vec<Result<CreatedChannel, ErrorReply>>, ClientError> {
        self.create_channels_with(channels, &ChannelOptions::default()).await
    }

    /// As [`Client::create_channels`], with the same options for all channels.
    ///
    /// # Errors
    /// As [`Client::create_channels`].
    pub async fn create_channels_with(
        &self,
        channels: Vec<NewChannel>,
        options: &ChannelOptions,
    ) -> Result<Vec<Result<CreatedChannel, ErrorReply>>, ClientError> {
        let mut outcomes = Vec::with_capacity(channels.len());
        for channels in channel_portions(channels) {
            let request = Request::CreateChannels { channels, options: options.clone() };
            ask!(self, Target::Any, request, Answer::ChannelsCreated(created) => outcomes.extend(created))?;
        }
        Ok(outcomes)
    }

    /// Returns all nodes and groups with their wanted and actual members. If the answer of the
    /// first node is outdated, the client asks others. If all answers are outdated,
    /// [`ClusterInfo::current`] is `false`.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`], [`ClientError::Timeout`].
    pub async fn cluster(&self) -> Result<ClusterInfo, ClientError> {
        let known = self.cluster_at(Target::Any).await?;
        if known.current {
            return Ok(known);
        }
        // Asks all of them at once, so that several dead nodes cause no longer delay than one.
        let mut asked = JoinSet::new();
        for node in self.cluster.nodes().into_iter().take(MORE_NODES) {
            let client = self.clone();
            asked.spawn(tokio::time::timeout(ANOTHER_NODE, async move {
                client.cluster_at(Target::Node(node)).await
            }));
        }
        while let Some(answered) = asked.join_next().await {
            if let Ok(Ok(Ok(info))) = answered
                && info.current
            {
                return Ok(info);
            }
        }
        Ok(known)
    }

    async fn cluster_at(&self, target: Target) -> Result<ClusterInfo, ClientError> {
        ask!(self, target, Request::Cluster, Answer::Cluster(info) => *info)
    }

    /// Moves all replicas off a node. The cluster does this in the background; [`Client::cluster`]
    /// shows the progress.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason, for example that too few nodes would remain;
    /// [`ClientError::Timeout`].
    pub async fn drain_node(&self, node: NodeId) -> Result<(), ClientError> {
        self.done(Target::Any, Request::DrainNode { node }).await
    }

    /// Cancels [`Client::drain_node`]. Replicas that are still on the node stay there, and the
    /// cluster moves the others back.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason, for example that the node has no replicas any
    /// more; [`ClientError::Timeout`].
    pub async fn keep_node(&self, node: NodeId) -> Result<(), ClientError> {
        self.done(Target::Any, Request::KeepNode { node }).await
    }

    /// Moves single votes off a node: in each group where only `node` votes, a replica on another
    /// node becomes a voter. The cluster does this in the background; [`Client::cluster`] shows the
    /// progress.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason; [`ClientError::Timeout`].
    pub async fn move_votes(&self, node: NodeId) -> Result<(), ClientError> {
        self.done(Target::Any, Request::MoveVotes { node }).await
    }

    /// Ends the membership of a node that holds no replicas any more.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason; [`ClientError::Timeout`].
    pub async fn forget_node(&self, node: NodeId) -> Result<(), ClientError> {
        self.done(Target::Any, Request::ForgetNode { node }).await
    }

    /// Spreads replicas and leaders evenly over the nodes. With `dry_run`, only returns the planned
    /// steps.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn rebalance(&self, dry_run: bool) -> Result<Balance, ClientError> {
        let request = Request::Rebalance { dry_run };
        ask!(self, Target::Any, request, Answer::Balance { replicas, leaders } => Balance { replicas, leaders })
    }

    /// Sets a cursor of a partition. On return the cursor is durable on a quorum.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`].
    pub async fn set_cursor(
        &self,
        channel: &str,
        log: LogId,
        name: &str,
        offset: Offset,
    ) -> Result<(), ClientError> {
        let request = Request::SetCursor { log, name: name.to_owned(), offset: Some(offset) };
        self.done(leader_of(channel, log), request).await
    }

    /// Deletes a cursor of a partition. Succeeds if the cursor does not exist.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn delete_cursor(&self, channel: &str, log: LogId, name: &str) -> Result<(), ClientError> {
        let request = Request::SetCursor { log, name: name.to_owned(), offset: None };
        self.done(leader_of(channel, log), request).await
    }

    /// Returns the position of a cursor, including every change made before the call. `None` if the
    /// cursor does not exist.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn cursor(&self, channel: &str, log: LogId, name: &str) -> Result<Option<Offset>, ClientError> {
        let found = self.cursors_of(channel, log, Some(name)).await?;
        Ok(found.into_iter().find(|cursor| cursor.name == name).map(|cursor| cursor.offset))
    }

    /// Returns all cursors of a partition, ordered by name.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn cursors(&self, channel: &str, log: LogId) -> Result<Vec<CursorInfo>, ClientError> {
        self.cursors_of(channel, log, None).await
    }

    async fn cursors_of(
        &self,
        channel: &str,
        log: LogId,
        name: Option<&str>,
    ) -> Result<Vec<CursorInfo>, ClientError> {
        let request = Request::Cursors { log, name: name.map(str::to_owned) };
        ask!(self, leader_of(channel, log), request, Answer::Cursors(cursors) => cursors)
    }
}

/// Splits channels into portions. [`Client::create_channels`] sends each portion as one request.
#[must_use]
pub fn channel_portions(channels: Vec<NewChannel>) -> Vec<Vec<NewChannel>> {
    let mut portions: Vec<Vec<NewChannel>> = Vec::new();
    let mut bytes = 0;
    for channel in channels {
        bytes += channel.name.len();
        match portions.last_mut() {
            Some(portion)
                if portion.len() < CHANNELS_PER_REQUEST_MAX && bytes <= NAME_BYTES_PER_REQUEST_MAX =>
            {
                portion.push(channel);
            }
            Some(_) | None => {
                bytes = channel.name.len();
                portions.push(vec![channel]);
            }
        }
    }
    portions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(name: String) -> NewChannel {
        NewChannel { name, partitions: 1, replicas: None, segment_bytes: None }
    }

    /// Regression: `channel create` with many long names sends several requests. If a later one failed, the
    /// command reported channels of the earlier ones as not created.
    #[test]
    fn a_thousand_short_names_are_one_request_and_long_ones_are_split() {
        let short = (0..1000).map(|number| channel(format!("c-{number}"))).collect();
        assert_eq!(channel_portions(short).iter().map(Vec::len).collect::<Vec<_>>(), [1000]);
        let more = (0..1001).map(|number| channel(format!("c-{number}"))).collect();
        assert_eq!(channel_portions(more).iter().map(Vec::len).collect::<Vec<_>>(), [1000, 1]);
        let long = (0..300).map(|_| channel("x".repeat(249))).collect();
        let long = channel_portions(long);
        assert_eq!((long.len(), long.iter().map(Vec::len).sum::<usize>()), (3, 300));
        for portion in long {
            assert_eq!(channel_portions(portion).len(), 1, "a portion is one request");
        }
        assert!(channel_portions(Vec::new()).is_empty());
    }
}
