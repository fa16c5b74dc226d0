//! An application sends and reads records, and should not have to find these calls among a hundred others. So the calls of
//! operators are methods of [`Admin`]. Most of them send one request of the native protocol.

mod backups;
mod balance;
mod certificates;
mod mirrors;
mod monitoring;
mod queues;
mod quotas;
mod tokens;
mod transactions;

use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::access::{Acl, UserKeys};
use tidelog_messages::protocol::{
    AccessRequest, Answer, AnswerFrame, CHANNELS_PER_REQUEST_MAX, ChannelOptions, ClusterInfo, Commit,
    ConsumerGroupInfo, ConsumerGroupSummary, ConsumerRequest, CreatedChannel, DELETIONS_PER_REQUEST_MAX,
    ErrorReply, NewChannel, NodeStatus, OFFSETS_PER_REQUEST_MAX, Request, Retry, SettingInfo, VerifiedPart,
    typed,
};
use tidelog_wire::ids::{Chain, ChannelUuid, ClusterId, Generation, GroupId, LogId, NodeId, Offset};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::{Call, Client, Target};
use crate::cluster::CallError;
use crate::error::ClientError;
use crate::link::Lane;
use crate::requests::{content_of, leader_of, unexpected};
pub use certificates::RevokedCertificates;
pub use queues::DEAD_LETTER_CHANNEL;
pub(crate) use queues::ITEMS_PER_REQUEST_MAX;

/// Most bytes of names in one request, so that its header stays within the limit.
const NAME_BYTES_PER_REQUEST_MAX: usize = 32 * 1024;
/// Number of further nodes to ask if the first one returned outdated members.
const MORE_NODES: usize = 8;
/// Timeout for their answers.
pub(crate) const ANOTHER_NODE: Duration = Duration::from_secs(2);

/// The calls of operators: channels, settings, users, groups, nodes and health. [`Client::admin`] returns it.
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    pub(crate) client: &'a Client,
}

impl Admin<'_> {
    /// Creates a channel. On return its logs are open. If the outcome is unknown, the client does
    /// not retry.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the name exists;
    /// [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`].
    pub async fn create_channel(self, new: NewChannel) -> Result<(Generation, ChannelUuid), ClientError> {
        self.create_channel_with(new, ChannelOptions::default()).await
    }

    /// As [`Admin::create_channel`], with settings, and with the offsets at which the logs begin.
    ///
    /// # Errors
    /// As [`Admin::create_channel`].
    pub async fn create_channel_with(
        self,
        new: NewChannel,
        options: ChannelOptions,
    ) -> Result<(Generation, ChannelUuid), ClientError> {
        let request = typed::create_channel(new, options);
        let deadline = self.client.deadline();
        loop {
            let call = Call { deadline, ..self.client.call_of(Target::Any, request.request()) };
            let (node, answer) = self.client.answer(call).await?;
            let reply = match content_of(&request, node, answer)? {
                Ok(CreatedChannel { generation, uuid }) => return Ok((generation, uuid)),
                Err(reply) => reply,
            };
            let what = request.request().description().to_owned();

            match reply.retry {
                // The previous channel of this name is still being deleted.
                Retry::Here { after_ms } => {
                    let pause =
                        Duration::from_millis(after_ms.into()).max(self.client.cluster.options.retry_pause);
                    self.client.pause(pause, deadline).await;
                    if Instant::now() >= deadline {
                        return Err(self.client.timed_out(&what, &reply.message));
                    }
                }
                Retry::MayHaveCommitted => {
                    return Err(ClientError::MayHaveCommitted { what, last: reply.message });
                }
                Retry::Never | Retry::Leader => return Err(ClientError::Refused { node, what, reply }),
            }
        }
    }

    /// Returns all settings of a channel, by name.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn settings(self, channel: &str) -> Result<Vec<SettingInfo>, ClientError> {
        self.client.ask(Target::Any, typed::settings(channel)).await
    }

    /// Changes a channel, which continues to take records: sets `partitions`, the values in `set`,
    /// and the defaults of the settings in `reset`. On return the logs of new partitions are open.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a setting that the nodes cannot honour;
    /// [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`].
    pub async fn configure_channel(
        self,
        channel: &str,
        partitions: Option<u32>,
        set: Vec<(String, String)>,
        reset: Vec<String>,
    ) -> Result<(), ClientError> {
        let request = Request::ConfigureChannel { channel: channel.to_owned(), partitions, set, reset };
        self.client.done(Target::Any, request).await
    }

    /// Deletes a channel. With a generation, deletes the channel only if it still has that
    /// generation.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::MayHaveCommitted`], [`ClientError::Timeout`].
    pub async fn delete_channel(
        self,
        name: &str,
        generation: Option<Generation>,
    ) -> Result<Generation, ClientError> {
        self.client.ask(Target::Any, typed::delete_channel(name, generation)).await
    }

    /// Moves the log start of a partition to `to` and deletes all records before it. Returns the
    /// log start.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an offset outside of the log;
    /// [`ClientError::Timeout`].
    pub async fn trim(self, channel: &str, log: LogId, to: Offset) -> Result<Offset, ClientError> {
        self.client.ask(leader_of(channel, log), typed::trim(log, to)).await
    }

    /// Returns the state of one node, with its logs if `with_logs` is set. The timeout is short, so
    /// that callers can check dead nodes too.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the node does not answer within twice the connect timeout.
    pub async fn node_status(self, node: NodeId, with_logs: bool) -> Result<NodeStatus, ClientError> {
        let request = typed::node_status(with_logs);
        let deadline =
            self.client.deadline().min(Instant::now() + 2 * self.client.cluster.options.connect_timeout);
        self.client
            .ask_with(
                &request,
                Call { deadline, ..self.client.call_of(Target::Node(node), request.request()) },
            )
            .await
    }

    /// Returns the chain of all records before `offset`, from the replica of one node.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an offset that the replica does not have;
    /// [`ClientError::Timeout`].
    pub async fn chain_at(self, node: NodeId, log: LogId, offset: Offset) -> Result<Chain, ClientError> {
        self.client.ask(Target::Node(node), typed::chain_at(log, offset)).await
    }

    /// Lets a node read and verify a few MiB of its replica of a log, starting at `from`. The next
    /// part starts at [`VerifiedPart::next`].
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a log that is not on this node;
    /// [`ClientError::Timeout`].
    pub async fn verify(self, node: NodeId, log: LogId, from: Offset) -> Result<VerifiedPart, ClientError> {
        self.client.ask(Target::Node(node), typed::verify(log, from)).await
    }

    /// Requests a transfer of a group's leadership to another node. The metadata shows whether it
    /// succeeded.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn transfer_leader(self, group: GroupId, to: NodeId) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::transfer_leader(group, to)).await
    }

    /// Sends `payload` to a node and back, over the stream that carries batches. With `through`,
    /// that node first sends it on to a second node and back. The result is the duration of this
    /// second part in nanoseconds, as the first node measured it. The client does not retry.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Unreachable`].
    pub async fn echo(
        self,
        node: NodeId,
        through: Option<NodeId>,
        payload: Bytes,
    ) -> Result<Option<u64>, ClientError> {
        let request = Request::Echo { through };
        let what = request.description().to_owned();
        let sent = payload.clone();
        match self.client.cluster.call(node, Lane::Produce, &request, payload, self.client.deadline()).await {
            Ok(AnswerFrame { answer: Ok(Answer::Echoed { peer_ns }), payload, .. }) if payload == sent => {
                Ok(peer_ns)
            }
            Ok(AnswerFrame { answer: Ok(_), .. }) => Err(unexpected(node, &request)),
            Ok(AnswerFrame { answer: Err(reply), .. }) => Err(ClientError::Refused { node, what, reply }),
            Err(CallError::Fatal(error)) => Err(*error),
            Err(CallError::Untrusted { reason }) => Err(ClientError::Untrusted { tried: reason }),
            Err(error @ (CallError::Sent { .. } | CallError::NotSent { .. })) => {
                Err(ClientError::Unreachable { tried: error.to_string() })
            }
        }
    }
}

// Users and the rules for access: list and change them.
//
// Needs the permissions `describe` and `alter` for the cluster. Other nodes apply a change within
// moments.
impl Admin<'_> {
    /// Returns the names of all users, in order.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn users(self) -> Result<Vec<String>, ClientError> {
        self.client.ask(Target::Any, typed::users()).await
    }

    /// Returns the cluster for which the keys of a new password must be derived. After a restore of
    /// users, it is not the one that answers.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn salt_cluster(self) -> Result<ClusterId, ClientError> {
        self.client.ask(Target::Any, typed::salt_cluster()).await
    }

    /// Adds a user with the keys from a backup. Succeeds if the user has these keys already.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the user has other keys, or if the salts of the existing users belong to
    /// another cluster; [`ClientError::Timeout`].
    pub async fn add_user(self, name: &str, keys: UserKeys) -> Result<(), ClientError> {
        self.change_access(AccessRequest::AddUser { name: name.to_owned(), keys: Box::new(keys) }).await
    }

    /// Adds a user, or changes the password of an existing one. `tidelog_tls::scram::user_keys`
    /// computes the keys of a password for [`Admin::salt_cluster`]. The password never leaves the caller.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a name that is not allowed; [`ClientError::Timeout`].
    pub async fn set_user(self, name: &str, keys: UserKeys) -> Result<(), ClientError> {
        self.change_access(AccessRequest::SetUser { name: name.to_owned(), keys: Box::new(keys) }).await
    }

    /// Removes a user, and the rules for this user alone. Succeeds if there is no such user.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn remove_user(self, name: &str) -> Result<(), ClientError> {
        self.change_access(AccessRequest::RemoveUser { name: name.to_owned() }).await
    }

    /// Returns all rules, ordered by principal and resource.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn acls(self) -> Result<Vec<Acl>, ClientError> {
        self.client.ask(Target::Any, typed::acls()).await
    }

    /// Adds operations to a rule, which allows or denies them.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn add_rule(self, acl: Acl) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Allow(acl)).await
    }

    /// Takes operations away from a rule. Succeeds if there is no such rule.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn withdraw(self, acl: Acl) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Withdraw(acl)).await
    }

    /// A repeated change has no further effect, so the client may repeat it.
    pub(crate) async fn change_access(self, request: AccessRequest) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::Access(request)).await
    }
}

// Consumer groups of Kafka clients: list, describe, reset and delete them.
//
// Only the coordinator of a consumer group answers. Every other node names it, so the client needs to
// know nothing about coordinators.
impl Admin<'_> {
    /// Returns all consumer groups, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the leader of a raft group does not answer.
    pub async fn consumer_groups(self) -> Result<Vec<ConsumerGroupSummary>, ClientError> {
        let stored = self.consumer_groups_by_raft_group().await?;
        let mut groups: Vec<_> = stored.into_iter().flat_map(|(_, groups)| groups).collect();
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(groups)
    }

    /// Returns the consumer groups that each raft group stores.
    ///
    /// # Errors
    /// As [`Admin::consumer_groups`].
    pub async fn consumer_groups_by_raft_group(
        self,
    ) -> Result<Vec<(GroupId, Vec<ConsumerGroupSummary>)>, ClientError> {
        let mut stored = Vec::new();
        for stored_by in self.data_groups().await? {
            stored.push((stored_by, self.client.ask(Target::Any, typed::consumer_groups(stored_by)).await?));
        }
        Ok(stored)
    }

    /// Returns one consumer group with its members and committed offsets. `None` if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn consumer_group(self, name: &str) -> Result<Option<ConsumerGroupInfo>, ClientError> {
        self.client.ask(Target::Any, typed::consumer_group(name)).await
    }

    /// Sets committed offsets of a consumer group without members. On return they are durable on a
    /// quorum. Creates the consumer group if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the consumer group has members; [`ClientError::Timeout`]. With more
    /// than [`OFFSETS_PER_REQUEST_MAX`] offsets, some of them may have been set before the error.
    pub async fn set_consumer_offsets(
        self,
        name: &str,
        offsets: &[(LogId, Offset)],
    ) -> Result<(), ClientError> {
        for offsets in offsets.chunks(OFFSETS_PER_REQUEST_MAX) {
            let name = name.to_owned();
            let offsets = offsets.to_vec();
            let request = Request::Consumers(ConsumerRequest::SetOffsets { name, offsets });
            self.client.done(Target::Any, request).await?;
        }
        Ok(())
    }

    /// Deletes those of these consumer groups that have no members, hundreds with each request. Returns the
    /// names that no longer exist. `stored_by` comes from [`Admin::consumer_groups_by_raft_group`].
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`], [`ClientError::MayHaveCommitted`]. Some groups may
    /// have been deleted before the error, and a repeated call deletes the others.
    pub async fn delete_empty_consumer_groups(
        self,
        stored_by: GroupId,
        names: &[String],
    ) -> Result<Vec<String>, ClientError> {
        let longest = names.iter().map(String::len).max().unwrap_or(0).max(1);
        let mut deleted = Vec::new();
        for names in names.chunks((NAME_BYTES_PER_REQUEST_MAX / longest).clamp(1, DELETIONS_PER_REQUEST_MAX))
        {
            let request = typed::delete_empty_consumer_groups(stored_by, names.to_vec());
            let gone = self.client.ask(Target::Any, request).await?;
            deleted.extend(gone.into_iter().map(|group| group.name));
        }
        Ok(deleted)
    }

    /// Gives a consumer group commits from a backup, for those logs for which it has none. On return it has
    /// a durable commit for each of the logs. Creates the consumer group if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if a member reads a log that would get a commit; [`ClientError::Timeout`].
    /// Some commits may have been added before the error, and a repeated call adds the others.
    pub async fn add_commits(self, name: &str, commits: &[Commit]) -> Result<(), ClientError> {
        for commits in Commit::portions(commits) {
            let request = Request::Consumers(ConsumerRequest::AddCommits { name: name.to_owned(), commits });
            self.client.done(Target::Any, request).await?;
        }
        Ok(())
    }

    /// Deletes a consumer group without members. Succeeds if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the consumer group has members; [`ClientError::Timeout`].
    pub async fn delete_consumer_group(self, name: &str) -> Result<(), ClientError> {
        let request = Request::Consumers(ConsumerRequest::Delete { name: name.to_owned() });
        self.client.done(Target::Any, request).await
    }
}

/// Steps that spread replicas and leaders evenly, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// Next changes to the wanted replicas of groups.
    pub replicas: Vec<String>,
    /// Leaders that should move.
    pub leaders: Vec<String>,
}

// Requests for cluster membership, for many channels at once, and for cursors.
impl Admin<'_> {
    /// Creates channels, with as few requests as possible. On return the logs of all new channels
    /// are open. Returns the result for each channel in order. If the outcome is unknown, the
    /// client does not retry.
    ///
    /// # Errors
    /// As [`Admin::create_channel`], for one request as a whole. Earlier requests took effect. To
    /// keep their results, call this method once for each of [`channel_portions`].
    pub async fn create_channels(
        self,
        channels: Vec<NewChannel>,
        options: &ChannelOptions,
    ) -> Result<Vec<Result<CreatedChannel, ErrorReply>>, ClientError> {
        let mut outcomes = Vec::with_capacity(channels.len());
        for channels in channel_portions(channels) {
            outcomes.extend(
                self.client.ask(Target::Any, typed::create_channels(channels, options.clone())).await?,
            );
        }
        Ok(outcomes)
    }

    /// Returns all nodes and groups with their wanted and actual members. If the answer of the
    /// first node is outdated, the client asks others. If all answers are outdated,
    /// [`ClusterInfo::current`] is `false`.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`], [`ClientError::Timeout`].
    pub async fn cluster(self) -> Result<ClusterInfo, ClientError> {
        let known = self.cluster_at(Target::Any).await?;
        if known.current {
            return Ok(known);
        }

        // Asks all of them at once, so that several dead nodes cause no longer delay than one.
        let mut asked = JoinSet::new();
        for node in self.client.cluster.nodes().into_iter().take(MORE_NODES) {
            let client = self.client.clone();
            asked.spawn(tokio::time::timeout(ANOTHER_NODE, async move {
                client.admin().cluster_at(Target::Node(node)).await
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

    async fn cluster_at(self, target: Target) -> Result<ClusterInfo, ClientError> {
        self.client.ask(target, typed::cluster()).await
    }

    /// Moves all replicas off a node. The cluster does this in the background; [`Admin::cluster`]
    /// shows the progress. With `force`, also if the cluster then no longer survives the loss of a zone.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason, for example that too few nodes would remain;
    /// [`ClientError::Timeout`].
    pub async fn drain_node(self, node: NodeId, force: bool) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::DrainNode { node, force }).await
    }

    /// Declares a zone, so that nodes may use it. A declared one is not an error.
    ///
    /// # Errors
    /// [`ClientError::Refused`] for an invalid name; [`ClientError::Timeout`].
    pub async fn add_zone(self, zone: &str) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::AddZone { zone: zone.to_owned() }).await
    }

    /// Removes a zone. A missing one is not an error.
    ///
    /// # Errors
    /// [`ClientError::Refused`] while a node is in the zone; [`ClientError::Timeout`].
    pub async fn remove_zone(self, zone: &str) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::RemoveZone { zone: zone.to_owned() }).await
    }

    /// Cancels [`Admin::drain_node`]. Replicas that are still on the node stay there, and the
    /// cluster moves the others back.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason, for example that the node has no replicas any
    /// more; [`ClientError::Timeout`].
    pub async fn keep_node(self, node: NodeId) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::KeepNode { node }).await
    }

    /// Moves single votes off a node: in each group where only `node` votes, a replica on another
    /// node becomes a voter. The cluster does this in the background; [`Admin::cluster`] shows the
    /// progress.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason; [`ClientError::Timeout`].
    pub async fn move_votes(self, node: NodeId) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::MoveVotes { node }).await
    }

    /// Ends the membership of a node that holds no replicas any more.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason; [`ClientError::Timeout`].
    pub async fn forget_node(self, node: NodeId) -> Result<(), ClientError> {
        self.client.done(Target::Any, Request::ForgetNode { node }).await
    }

    /// Returns the steps of repairs and removals, and the changes of leaders. Unless `dry_run`, some leaders change at
    /// once. [`Admin::balance_plan`] has the whole plan.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn rebalance(self, dry_run: bool) -> Result<Balance, ClientError> {
        let (replicas, leaders) = self.client.ask(Target::Any, typed::rebalance(dry_run)).await?;
        Ok(Balance { replicas, leaders })
    }
}

/// Splits channels into portions. [`Admin::create_channels`] sends each portion as one request.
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
