//! [`AdminClient`]: the requests that operations send, and the time and tasks that they use.
//!
//! Not here: finding leaders, retries and time limits. The [`Cluster`] does that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    AccessRequest, Answer, ArchiveInfo, ArchivedAccess, BackupProgress, BackupStep, BarrierStep, ChannelInfo,
    ChannelOptions, Cluster, ClusterInfo, ConsumerGroupInfo, ConsumerRequest, CopyKeysRequest, CursorInfo,
    DeadLetterInfo, JobProgress, KeyAnswer, KeyRequest, MetadataInfo, MirrorAnswer, MirrorJob, MirrorRequest,
    NewChannel, OffsetSpec, QueueAnswer, QueueRequest, Request, RequestError, RequestErrorKind, RestoredCopy,
    SettingInfo, ShareGroupInfo, ShareGroupSummary, unexpected_answer,
};
use tidelog_messages::quotas::{Entity, Rates};
use tidelog_node::runtime::{Clock, Executor, Job};
use tidelog_wire::certificates::CertificateStatus;
use tidelog_wire::ids::{Chain, Generation, GroupId, LogId, NodeId, Offset, Partition, RaftIndex, Term};
use tidelog_wire::keys::MasterKeyId;

use crate::copy::WINDOW;
use crate::error::OperationError;

type Result<T, E = RequestError> = std::result::Result<T, E>;

/// The client through which an operation uses a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdminClient {
    cluster: Arc<dyn Cluster<Error = RequestError>>,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Batches that the reader of a file may be ahead of their copies.
    pub(crate) read_ahead: usize,
}

/// The node that has to answer.
enum Target<'a> {
    Any,
    Node(NodeId),
    Leader(&'a str, LogId),
}

/// Sends a request, and takes the result from its answer. An answer of another kind is an error. A payload follows
/// the request after a semicolon.
macro_rules! ask {
    ($client:expr, $target:expr, $request:expr, $answer:pat => $result:expr) => {
        ask!($client, $target, $request; Bytes::new(), $answer => $result)
    };
    ($client:expr, $target:expr, $request:expr; $payload:expr, $answer:pat => $result:expr) => {
        $client.ask($target, $request, $payload, |answer| if let $answer = answer { Some($result) } else { None }).await
    };
}

impl AdminClient {
    /// A client that sends its requests to `cluster`.
    #[must_use]
    pub fn new(
        cluster: Arc<dyn Cluster<Error = RequestError>>,
        executor: Arc<dyn Executor>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { cluster, executor, clock, read_ahead: WINDOW }
    }

    /// Lets the reader of a file get so many `batches` ahead before it blocks its thread. An executor with only one
    /// thread needs space for all batches of a file.
    #[must_use]
    pub fn with_read_ahead(self, batches: usize) -> Self {
        Self { read_ahead: batches, ..self }
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn sleep(&self, time: Duration) -> Job {
        self.executor.sleep(time)
    }

    async fn ask<T>(
        &self,
        target: Target<'_>,
        request: Request,
        payload: Bytes,
        result: impl FnOnce(Answer) -> Option<T>,
    ) -> Result<T> {
        let (what, has_side_effects) = (request.name(), request.has_side_effects());
        let answer = match target {
            Target::Any => self.cluster.call(request, payload),
            Target::Node(node) => self.cluster.send(node, request),
            Target::Leader(channel, log) => self.cluster.call_leader(channel, log, request, payload),
        };
        result(answer.await?).ok_or_else(|| RequestError {
            kind: if has_side_effects {
                RequestErrorKind::MayHaveCommitted
            } else {
                RequestErrorKind::Permanent
            },
            message: unexpected_answer(None, what),
            reply: None,
        })
    }

    /// Sends a request about mirrors.
    ///
    /// # Errors
    /// The error says whether the request may have taken effect.
    pub async fn mirrors(&self, request: MirrorRequest) -> Result<MirrorAnswer> {
        ask!(self, Target::Any, Request::Mirror(Box::new(request)), Answer::Mirror(answer) => *answer)
    }

    /// Sends a request whose answer has no content.
    pub(crate) async fn change(&self, request: Request) -> Result<()> {
        ask!(self, Target::Any, request, Answer::Done => ())
    }
}

// Channels and their logs.
impl AdminClient {
    pub(crate) async fn metadata(&self, channels: Option<Vec<String>>) -> Result<MetadataInfo> {
        ask!(self, Target::Any, Request::Metadata { channels }, Answer::Metadata(info) => info)
    }

    pub(crate) async fn channel(&self, name: &str) -> Result<Arc<ChannelInfo>, OperationError> {
        let mut found = self.metadata(Some(vec![name.to_owned()])).await?.channels.into_iter();
        let unknown = || OperationError::UnknownChannel { channel: name.to_owned() };
        found.find(|channel| channel.name == name).map(Arc::new).ok_or_else(unknown)
    }

    pub(crate) async fn log(&self, channel: &str, partition: Partition) -> Result<LogId, OperationError> {
        let info = self.channel(channel).await?;
        let log = LogId { generation: info.generation, partition };
        if info.partitions.iter().any(|found| found.log == log) {
            return Ok(log);
        }
        let partitions = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX);
        Err(OperationError::UnknownPartition { channel: channel.to_owned(), log, partitions })
    }

    pub(crate) async fn create_channel(
        &self,
        new: NewChannel,
        options: ChannelOptions,
    ) -> Result<Generation> {
        let request = Request::CreateChannels { channels: vec![new], options };
        let created = ask!(self, Target::Any, request, Answer::ChannelsCreated(mut all) => all.pop()?)?;
        Ok(created?.generation)
    }

    pub(crate) async fn settings(&self, channel: &str) -> Result<Vec<SettingInfo>> {
        ask!(self, Target::Any, Request::Settings { channel: channel.to_owned() }, Answer::Settings(all) => all)
    }

    pub(crate) async fn offset_at(&self, channel: &str, log: LogId, at: OffsetSpec) -> Result<Offset> {
        let request = Request::OffsetAt { log, at, any_replica: false };
        ask!(self, Target::Leader(channel, log), request, Answer::Offset { offset } => offset)
    }

    pub(crate) async fn chain_at(&self, node: NodeId, log: LogId, offset: Offset) -> Result<Chain> {
        ask!(self, Target::Node(node), Request::ChainAt { log, offset }, Answer::Chain { chain } => chain)
    }

    pub(crate) async fn chain_of_leader(&self, channel: &str, log: LogId, offset: Offset) -> Result<Chain> {
        ask!(self, Target::Leader(channel, log), Request::ChainAt { log, offset }, Answer::Chain { chain } => chain)
    }

    /// Sends a `Copy` or an `Import` at its first poll.
    pub(crate) async fn append(
        &self,
        channel: &str,
        log: LogId,
        request: Request,
        batch: Bytes,
    ) -> Result<()> {
        ask!(self, Target::Leader(channel, log), request; batch, Answer::Produced { .. } => ())
    }

    /// The ids of the master keys that all running nodes have. `None` if the cluster does not encrypt.
    pub(crate) async fn master_keys(&self) -> Result<Option<BTreeSet<MasterKeyId>>> {
        let request = Request::CopyKeys(CopyKeysRequest::MasterKeys);
        ask!(self, Target::Any, request, Answer::MasterKeys(ids) => ids.map(BTreeSet::from_iter))
    }

    pub(crate) async fn keyed_chains(
        &self,
        channel: &str,
        log: LogId,
        chains: Vec<Chain>,
    ) -> Result<Vec<Chain>> {
        let request = Request::CopyKeys(CopyKeysRequest::Chains { log, chains });
        ask!(self, Target::Leader(channel, log), request, Answer::KeyedChains(keyed) => keyed)
    }

    pub(crate) async fn restore_copy(&self, channel: &str, copy: RestoredCopy) -> Result<()> {
        let (log, request) = (copy.log, Request::Mirror(Box::new(MirrorRequest::RestoreCopy(copy))));
        ask!(self, Target::Leader(channel, log), request, Answer::Mirror(_) => ())
    }

    /// Asks the `node` that runs the job, or else the leader of its `log`, or else any node.
    pub(crate) async fn mirror_job(
        &self,
        name: &str,
        job: MirrorJob,
        log: Option<(&str, LogId)>,
        node: Option<NodeId>,
    ) -> Result<JobProgress> {
        let first = log.map_or(Target::Any, |(channel, log)| Target::Leader(channel, log));
        let request = Request::Mirror(Box::new(MirrorRequest::Job { name: name.to_owned(), job }));
        let progress = |answer| if let MirrorAnswer::Job(progress) = answer { Some(progress) } else { None };
        ask!(self, node.map_or(first, Target::Node), request, Answer::Mirror(answer) => progress(*answer)?)
    }

    /// Returns the log start.
    pub(crate) async fn trim(&self, channel: &str, log: LogId, to: Offset) -> Result<Offset> {
        ask!(self, Target::Leader(channel, log), Request::Trim { log, to }, Answer::Trimmed { log_start } => log_start)
    }

    pub(crate) async fn cursors(&self, channel: &str, log: LogId) -> Result<Vec<CursorInfo>> {
        ask!(self, Target::Leader(channel, log), Request::Cursors { log, name: None }, Answer::Cursors(all) => all)
    }

    pub(crate) async fn set_cursor(
        &self,
        channel: &str,
        log: LogId,
        name: &str,
        offset: Offset,
    ) -> Result<()> {
        let request = Request::SetCursor { log, name: name.to_owned(), offset: Some(offset) };
        ask!(self, Target::Leader(channel, log), request, Answer::Done => ())
    }
}

// The cluster, its backups, and access to it.
impl AdminClient {
    pub(crate) async fn cluster(&self) -> Result<ClusterInfo> {
        ask!(self, Target::Any, Request::Cluster, Answer::Cluster(info) => *info)
    }

    pub(crate) async fn archive(&self) -> Result<ArchiveInfo> {
        ask!(self, Target::Any, Request::Archive, Answer::Archive(info) => info)
    }

    pub(crate) async fn has_archive(&self, node: NodeId) -> Result<bool> {
        ask!(self, Target::Node(node), Request::Archive, Answer::Archive(info) => info.url.is_some())
    }

    /// If the step completes the backup, the cluster deletes it after the time `keep`.
    pub(crate) async fn back_up(&self, step: BackupStep, keep: Option<Duration>) -> Result<BackupProgress> {
        let keep_ms = keep.map(|keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
        let request = Request::Backup { step, keep_ms };
        ask!(self, Target::Any, request, Answer::Backup(progress) => progress)
    }

    /// For [`BarrierStep::Note`], returns the last entry in the copy.
    pub(crate) async fn barrier(
        &self,
        token: u64,
        group: GroupId,
        step: BarrierStep,
    ) -> Result<Option<(Term, RaftIndex)>> {
        ask!(self, Target::Any, Request::Barrier { token, group, step }, Answer::Barrier { noted } => noted)
    }

    /// Only an administrator gets an answer to this request.
    pub(crate) async fn check_administrator(&self) -> Result<()> {
        ask!(self, Target::Any, Request::Access(AccessRequest::SaltCluster), Answer::SaltCluster(_) => ())
    }

    pub(crate) async fn certificates(&self, node: NodeId) -> Result<CertificateStatus> {
        let request = Request::Access(AccessRequest::Certificates);
        ask!(self, Target::Node(node), request, Answer::Certificates(status) => *status)
    }

    /// Asks the `node` that works on the request, or else any node.
    pub(crate) async fn keys(&self, node: Option<NodeId>, request: KeyRequest) -> Result<KeyAnswer> {
        ask!(self, node.map_or(Target::Any, Target::Node), Request::Keys(request), Answer::Keys(answer) => answer)
    }

    pub(crate) async fn quotas(&self) -> Result<Vec<(Entity, Rates)>> {
        ask!(self, Target::Any, Request::Access(AccessRequest::Quotas), Answer::Quotas(all) => all)
    }

    /// Adds what the cluster lacks of `item`. Returns `false` if somebody has removed all or a part of it since the first
    /// restore. That part stays removed.
    pub(crate) async fn restore_access(&self, item: ArchivedAccess) -> Result<bool> {
        let request = Request::Access(AccessRequest::Restore(Box::new(item)));
        ask!(self, Target::Any, request, answer @ (Answer::Done | Answer::StaysRemoved) => matches!(answer, Answer::Done))
    }
}

// Consumer groups and share groups.
impl AdminClient {
    pub(crate) async fn consumer_group(&self, name: &str) -> Result<Option<Box<ConsumerGroupInfo>>> {
        let request = Request::Consumers(ConsumerRequest::Describe { name: name.to_owned() });
        ask!(self, Target::Any, request, Answer::ConsumerGroup(found) => found)
    }

    pub(crate) async fn share_groups(&self) -> Result<Vec<ShareGroupSummary>> {
        ask!(self, Target::Any, Request::Queues(QueueRequest::List), Answer::Queues(QueueAnswer::Listed(all)) => all)
    }

    pub(crate) async fn share_group(&self, group: &str) -> Result<Option<ShareGroupInfo>> {
        let request = Request::Queues(QueueRequest::Describe { group: group.to_owned() });
        ask!(self, Target::Any, request, Answer::Queues(QueueAnswer::Described(found)) => found.map(|found| *found))
    }

    /// Lists some dead letters, from the offset `from` on. Only an empty list shows the end.
    pub(crate) async fn dead_letters(
        &self,
        group: &str,
        channel: &str,
        log: LogId,
        from: Offset,
    ) -> Result<Vec<DeadLetterInfo>> {
        let (group, count) = (group.to_owned(), u32::MAX);
        let request =
            Request::Queues(QueueRequest::DeadLetters { group, log, from, count, with_reports: false });
        ask!(self, Target::Leader(channel, log), request, Answer::Queues(QueueAnswer::DeadLetters(found)) => found)
    }

    /// Replaces a queue by the `encoded` one of a checkpoint. Returns `false`, and changes nothing, if a worker or an
    /// operator has used the queue.
    pub(crate) async fn restore_queue(
        &self,
        group: &str,
        channel: &str,
        log: LogId,
        encoded: Bytes,
    ) -> Result<bool> {
        let (leader, request) = (
            Target::Leader(channel, log),
            Request::Queues(QueueRequest::Restore { group: group.to_owned(), log }),
        );
        ask!(self, leader, request; encoded, Answer::Queues(QueueAnswer::Restored(is_replaced)) => is_replaced)
    }

    /// Points the dead letters of a queue to the `copies` of deleted logs. Returns how many records still depend on a
    /// letter in a deleted log.
    pub(crate) async fn relink_letters(
        &self,
        group: &str,
        channel: &str,
        log: LogId,
        copies: Vec<(LogId, (LogId, Offset))>,
    ) -> Result<u64> {
        let request = Request::Queues(QueueRequest::Relink { group: group.to_owned(), log, copies });
        ask!(self, Target::Leader(channel, log), request, Answer::Queues(QueueAnswer::Relinked(left)) => left)
    }
}
