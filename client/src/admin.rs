//! Requests that read or change the cluster. Each method sends one request of the native protocol.

use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, ChannelUuid, Generation, GroupId, LogId, NodeId, Offset, ProducerId};
use tidelog_wire::protocol::{
    Answer, AnswerFrame, ArchiveInfo, BackupProgress, BackupStep, ChannelOptions, CreatedChannel, NewChannel,
    NodeStatus, OffsetSpec, Request, Retry, SettingInfo, VerifiedPart,
};
use tokio::time::Instant;

use crate::client::{Call, Client, Target};
use crate::cluster::CallError;
use crate::error::{ClientError, Outcome};
use crate::link::Lane;

/// Sends a request, and takes the result from its answer. An answer of another kind is an error.
macro_rules! ask {
    ($client:expr, $target:expr, $request:expr, $answer:pat => $result:expr) => {{
        let request = $request;
        match $client.answer($client.call_of($target, &request)).await? {
            (_, $answer) => Ok($result),
            (node, _) => Err($crate::admin::unexpected(node, &request)),
        }
    }};
}
pub(crate) use ask;

impl Client {
    /// Creates a channel. On return its logs are open. If the outcome is unknown, the client does
    /// not retry.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the name exists;
    /// [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`].
    pub async fn create_channel(&self, new: NewChannel) -> Result<(Generation, ChannelUuid), ClientError> {
        self.create_channel_with(new, ChannelOptions::default()).await
    }

    /// As [`Client::create_channel`], with settings, and with the offsets at which the logs begin.
    ///
    /// # Errors
    /// As [`Client::create_channel`].
    pub async fn create_channel_with(
        &self,
        new: NewChannel,
        options: ChannelOptions,
    ) -> Result<(Generation, ChannelUuid), ClientError> {
        let (request, deadline) = (Request::CreateChannels { channels: vec![new], options }, self.deadline());
        loop {
            let (node, answer) =
                self.answer(Call { deadline, ..self.call_of(Target::Any, &request) }).await?;
            let Answer::ChannelsCreated(mut created) = answer else { return Err(unexpected(node, &request)) };
            let reply = match created.pop().ok_or_else(|| unexpected(node, &request))? {
                Ok(CreatedChannel { generation, uuid }) => return Ok((generation, uuid)),
                Err(reply) => reply,
            };
            let what = request.name().to_owned();
            match reply.retry {
                // The previous channel of this name is still being deleted.
                Retry::Here { after_ms } => {
                    let pause = Duration::from_millis(after_ms.into()).max(self.cluster.options.retry_pause);
                    self.pause(pause, deadline).await;
                    if Instant::now() >= deadline {
                        return Err(self.timed_out(&what, &reply.message));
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
    pub async fn settings(&self, channel: &str) -> Result<Vec<SettingInfo>, ClientError> {
        let request = Request::Settings { channel: channel.to_owned() };
        ask!(self, Target::Any, request, Answer::Settings(settings) => settings)
    }

    /// Changes a channel, which continues to take records: sets `partitions`, the values in `set`,
    /// and the defaults of the settings in `reset`. On return the logs of new partitions are open.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a setting that the nodes cannot honour;
    /// [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`].
    pub async fn configure_channel(
        &self,
        channel: &str,
        partitions: Option<u32>,
        set: Vec<(String, String)>,
        reset: Vec<String>,
    ) -> Result<(), ClientError> {
        let request = Request::ConfigureChannel { channel: channel.to_owned(), partitions, set, reset };
        self.done(Target::Any, request).await
    }

    /// Deletes a channel. With a generation, deletes the channel only if it still has that
    /// generation.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::MayHaveCommitted`], [`ClientError::Timeout`].
    pub async fn delete_channel(
        &self,
        name: &str,
        generation: Option<Generation>,
    ) -> Result<Generation, ClientError> {
        let request = Request::DeleteChannel { name: name.to_owned(), generation };
        ask!(self, Target::Any, request, Answer::ChannelDeleted { generation } => generation)
    }

    /// Moves the log start of a partition to `to` and deletes all records before it. Returns the
    /// log start.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an offset outside of the log;
    /// [`ClientError::Timeout`].
    pub async fn trim(&self, channel: &str, log: LogId, to: Offset) -> Result<Offset, ClientError> {
        let request = Request::Trim { log, to };
        ask!(self, leader_of(channel, log), request, Answer::Trimmed { log_start } => log_start)
    }

    /// Returns the name and the URL of the cluster's archive, and the groups that a backup must save.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn archive(&self) -> Result<ArchiveInfo, ClientError> {
        ask!(self, Target::Any, Request::Archive, Answer::Archive(info) => info)
    }

    /// Begins or continues the part of one group in a backup. Repeat the call while the group is working. A
    /// node gives the step up after a minute without a call.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the nodes have no archive; [`ClientError::Timeout`].
    pub async fn back_up(&self, step: BackupStep) -> Result<BackupProgress, ClientError> {
        ask!(self, Target::Any, Request::Backup(step), Answer::Backup(progress) => progress)
    }

    /// Returns the offset of a position in a partition, as its leader knows it.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`].
    pub async fn offset_at(&self, channel: &str, log: LogId, at: OffsetSpec) -> Result<Offset, ClientError> {
        self.offset_from(leader_of(channel, log), log, at).await
    }

    pub(crate) async fn offset_from(
        &self,
        target: Target,
        log: LogId,
        at: OffsetSpec,
    ) -> Result<Offset, ClientError> {
        let any_replica = matches!(target, Target::Node(_));
        ask!(self, target, Request::OffsetAt { log, at, any_replica }, Answer::Offset { offset } => offset)
    }

    /// Returns the state of one node, with its logs if `with_logs` is set. The timeout is short, so
    /// that callers can check dead nodes too.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the node does not answer within twice the connect timeout.
    pub async fn node_status(&self, node: NodeId, with_logs: bool) -> Result<NodeStatus, ClientError> {
        let request = Request::NodeStatus { with_logs };
        let deadline = self.deadline().min(Instant::now() + 2 * self.cluster.options.connect_timeout);
        match self.answer(Call { deadline, ..self.call_of(Target::Node(node), &request) }).await? {
            (_, Answer::NodeStatus(status)) => Ok(*status),
            (node, _) => Err(unexpected(node, &request)),
        }
    }

    /// Returns the chain of all records before `offset`, from the replica of one node.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an offset that the replica does not have;
    /// [`ClientError::Timeout`].
    pub async fn chain_at(&self, node: NodeId, log: LogId, offset: Offset) -> Result<Chain, ClientError> {
        ask!(self, Target::Node(node), Request::ChainAt { log, offset }, Answer::Chain { chain } => chain)
    }

    /// Lets a node read and verify a few MiB of its replica of a log, starting at `from`. The next
    /// part starts at [`VerifiedPart::next`].
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a log that is not on this node;
    /// [`ClientError::Timeout`].
    pub async fn verify(&self, node: NodeId, log: LogId, from: Offset) -> Result<VerifiedPart, ClientError> {
        ask!(self, Target::Node(node), Request::Verify { log, from }, Answer::Verified(piece) => piece)
    }

    /// Requests a transfer of a group's leadership to another node. The metadata shows whether it
    /// succeeded.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn transfer_leader(&self, group: GroupId, to: NodeId) -> Result<(), ClientError> {
        ask!(self, Target::Any, Request::TransferLeader { group, to }, Answer::TransferStarted => ())
    }

    /// Sends `payload` to a node and back, over the stream that carries batches. With `through`,
    /// that node first sends it on to a second node and back. The result is the duration of this
    /// second part in nanoseconds, as the first node measured it. The client does not retry.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Unreachable`].
    pub async fn echo(
        &self,
        node: NodeId,
        through: Option<NodeId>,
        payload: Bytes,
    ) -> Result<Option<u64>, ClientError> {
        let request = Request::Echo { through };
        let (what, sent) = (request.name().to_owned(), payload.clone());
        match self.cluster.call(node, Lane::Produce, &request, payload, self.deadline()).await {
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

    pub(crate) async fn init_producer(&self, deadline: Instant) -> Result<(ProducerId, i16), ClientError> {
        let request = Request::InitProducer;
        match self.answer(Call { deadline, ..self.call_of(Target::Any, &request) }).await? {
            (_, Answer::Producer { id, epoch }) => Ok((id, epoch)),
            (node, _) => Err(unexpected(node, &request)),
        }
    }

    /// Sends a request whose answer has no content.
    pub(crate) async fn done(&self, target: Target, request: Request) -> Result<(), ClientError> {
        ask!(self, target, request, Answer::Done => ())
    }

    /// Makes the call, and returns the node that answered and its answer.
    pub(crate) async fn answer(&self, call: Call<'_>) -> Result<(NodeId, Answer), ClientError> {
        let (node, answered) = self.call(&call).await?;
        let refused = |reply| ClientError::Refused { node, what: call.request.name().to_owned(), reply };
        Ok((node, answered.answer.map_err(refused)?))
    }
}

pub(crate) fn leader_of(channel: &str, log: LogId) -> Target {
    Target::Leader { channel: channel.to_owned(), log }
}

pub(crate) fn unexpected(node: NodeId, request: &Request) -> ClientError {
    let (what, outcome) = (request.name().to_owned(), Outcome::unanswered(request));
    ClientError::UnexpectedAnswer { node, what, outcome }
}
