//! Chooses the node from which a worker takes records.
//!
//! 1. The worker takes from one *ready* node at a time, and the node does not wait. So the worker locks no more than it
//!    was asked for.
//! 2. A node that had records goes to the back of the ready nodes. So no node's partitions starve.
//! 3. Each other node with a replica gets one *probe*: a request that waits for work and locks nothing. If the node
//!    reports work, it is ready again. So the worker finds a new leader even if its metadata is stale.
//! 4. Fresh metadata makes all leaders ready. The worker fetches it at intervals, and soon after a leader has failed.
//!
//! Accepts go with the next take to the node of their records. So the worker stays at one node for a few takes.
//!
//! If a node is slow to answer a take, the worker asks the next one, too. The caller gets the first answer with records.
//! Records that nobody claims go back to their queue without a failure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgements, Answer, ChannelInfo, ErrorCode, QUEUE_RECORDS_PER_REQUEST_MAX,
    QueueAnswer, QueueRequest, Request, Retry, TakeRequest,
};
use tidelog_wire::ids::{Generation, LogId, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::Subscription;
use super::job::{Job, jobs_of};
use crate::admin::ITEMS_PER_REQUEST_MAX;
use crate::client::MISSING;
use crate::cluster::CallError;
use crate::error::ClientError;
use crate::link::Lane;
use crate::requests::unexpected;

/// Longest wait of a probe at its node.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// Shortest time between two probes without work at one node, and between two requests for metadata.
const PAUSE: Duration = Duration::from_millis(100);
/// Time between two requests for metadata while all partitions have a leader.
const METADATA_INTERVAL: Duration = Duration::from_secs(5);
/// The worker asks another node after a take has been unanswered for this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Most takes with accepts in a row at one node, while another one is ready.
const STAY_MAX: u32 = 16;
/// Most logs whose accepts go with one take.
const LOGS_MAX: usize = 64;

/// What a node has answered to a take or a probe.
#[derive(Debug)]
enum TakeAnswer {
    Jobs(UnclaimedJobs),
    /// The node has locked nothing, but it has a record.
    Work,
    Nothing,
    /// The node has not answered, or its answer shows that the metadata is stale.
    Unknown,
    Error(ClientError),
}

/// Jobs on their way to the caller. Dropping them returns their records.
#[derive(Debug)]
struct UnclaimedJobs {
    subscription: Arc<Subscription>,
    jobs: Vec<Job>,
    /// See [`Subscription::takes`].
    take: Option<watch::Receiver<()>>,
}

impl Drop for UnclaimedJobs {
    fn drop(&mut self) {
        if !self.jobs.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let subscription = self.subscription.clone();
            let jobs = std::mem::take(&mut self.jobs);
            let take = self.take.take();
            runtime.spawn(async move {
                // If this fails, the locks expire.
                drop(subscription.acknowledge(&jobs, AcknowledgeType::Return, None).await);
                drop(take);
            });
        }
    }
}

/// The result of a request that outlives one call.
#[derive(Debug)]
enum BackgroundResult {
    Probe(NodeId, TakeAnswer),
    Metadata(Result<Option<ChannelInfo>, ClientError>),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Taker {
    subscription: Arc<Subscription>,
    generation: Generation,
    replicas: BTreeSet<NodeId>,
    leaders: BTreeSet<NodeId>,
    ready: VecDeque<NodeId>,
    /// The node from which each log has last delivered.
    sources: BTreeMap<LogId, NodeId>,
    /// The takes with accepts since the last one without.
    stayed: u32,
    /// The nodes with a probe in flight.
    probed: BTreeSet<NodeId>,
    background: JoinSet<BackgroundResult>,
    /// When to fetch the metadata. `None` while that request is in flight.
    metadata_due: Option<Instant>,
    /// Since when no partition has had a known leader.
    leaderless_since: Option<Instant>,
}

impl Taker {
    pub(super) fn new(subscription: Arc<Subscription>, channel: &ChannelInfo) -> Self {
        let mut taker = Self {
            subscription,
            generation: channel.generation,
            replicas: BTreeSet::new(),
            leaders: BTreeSet::new(),
            ready: VecDeque::new(),
            sources: BTreeMap::new(),
            stayed: 0,
            probed: BTreeSet::new(),
            background: JoinSet::new(),
            metadata_due: Some(Instant::now()),
            leaderless_since: None,
        };
        taker.follow(channel);
        taker
    }

    /// Returns up to `records_max` jobs, or none after the deadline.
    pub(super) async fn take(
        &mut self,
        records_max: u32,
        deadline: Option<Instant>,
    ) -> Result<Vec<Job>, ClientError> {
        if records_max == 0 {
            return Err(ClientError::Option {
                name: "records_max",
                found: "0".to_owned(),
                allowed: "at least 1",
            });
        }

        self.stayed = 0;
        self.follow_background()?;
        let (sender, mut answers) = mpsc::channel(1);
        let mut asked = BTreeSet::new();
        let mut next_take = Instant::now();

        loop {
            let now = Instant::now();
            self.ready.retain(|node| !asked.contains(node));
            if now >= next_take
                && let Some(node) = self.ready.pop_front()
            {
                let asking = self.ask(node, records_max, Vec::new());
                let sender = sender.clone();
                tokio::spawn(async move { sender.send((node, asking.await.0)).await.is_ok() });
                asked.insert(node);
                next_take = now + ANSWER_TIMEOUT;
            }

            self.start_background(&asked, now);
            if asked.is_empty() && deadline.is_some_and(|deadline| now >= deadline) {
                return Ok(Vec::new());
            }

            let times = [self.metadata_due, Some(next_take), deadline].into_iter().flatten();
            let wake = times.filter(|time| *time > now).fold(now + METADATA_INTERVAL, Instant::min);
            tokio::select! {
                biased;
                Some((node, found)) = answers.recv() => {
                    asked.remove(&node);
                    next_take = now;
                    if let Some(jobs) = self.note(node, found)? {
                        return Ok(jobs);
                    }
                }
                // Nodes that report work and then have none must not extend the wait forever.
                Some(Ok(news)) = self.background.join_next(),
                    if deadline.is_none_or(|deadline| now < deadline) || now >= next_take => self.learn(news)?,
                () = sleep_until(wake) => {}
            }
        }
    }

    /// The node at which the next take can carry these `accepts`. `None` if it is the turn of another one.
    pub(super) fn node_for(&self, accepts: &[Acknowledgements]) -> Option<NodeId> {
        let node = *self.sources.get(&accepts.first()?.log)?;
        let is_small = accepts.len() <= LOGS_MAX
            && accepts.iter().map(|one| one.ranges.len()).sum::<usize>() <= ITEMS_PER_REQUEST_MAX;
        let has_all = accepts.iter().all(|one| self.sources.get(&one.log) == Some(&node));
        let may_stay = self.stayed < STAY_MAX || self.ready.iter().all(|ready| *ready == node);
        (is_small && has_all && may_stay).then_some(node)
    }

    /// Takes once at `node`. Also returns whether the node has confirmed the `accepts`.
    pub(super) async fn take_at(
        &mut self,
        node: NodeId,
        records_max: u32,
        accepts: Vec<Acknowledgements>,
    ) -> (bool, Result<Vec<Job>, ClientError>) {
        if let Err(error) = self.follow_background() {
            return (false, Err(error));
        }

        self.stayed = self.stayed.saturating_add(1);
        self.start_background(&[node].into(), Instant::now());
        // As a task, so that the records go back if the caller or the timeout ends first.
        let asking = tokio::spawn(self.ask(node, records_max, accepts));
        let answered = timeout(ANSWER_TIMEOUT, asking).await.ok().and_then(Result::ok);
        let (found, is_accepted) = answered.unwrap_or((TakeAnswer::Unknown, false));
        self.ready.retain(|ready| *ready != node);
        (is_accepted, self.note(node, found).map(Option::unwrap_or_default))
    }

    /// Learns what the requests in the background have found.
    fn follow_background(&mut self) -> Result<(), ClientError> {
        while let Some(Ok(news)) = self.background.try_join_next() {
            // This answer may be old, so the node may have records by now.
            if let BackgroundResult::Probe(node, TakeAnswer::Nothing) = news {
                self.make_ready(node);
            }
            self.learn(news)?;
        }
        Ok(())
    }

    /// Probes the nodes that are neither ready nor `asked`, and fetches the metadata if that is due.
    fn start_background(&mut self, asked: &BTreeSet<NodeId>, now: Instant) {
        for &node in &self.replicas {
            if !self.ready.contains(&node) && !asked.contains(&node) && self.probed.insert(node) {
                let asking = self.ask(node, 0, Vec::new());
                self.background.spawn(async move {
                    let (found, _) = asking.await;
                    if !matches!(found, TakeAnswer::Work) {
                        sleep_until(now + PAUSE).await;
                    }
                    BackgroundResult::Probe(node, found)
                });
            }
        }
        if self.metadata_due.take_if(|due| *due <= now).is_some() {
            let subscription = self.subscription.clone();
            self.background.spawn(async move {
                let Subscription { client, channel, .. } = &*subscription;
                let found = client.cluster.refresh(Some(vec![channel.clone()]), now + client.attempt()).await;
                BackgroundResult::Metadata(
                    found.map(|info| info.channels.into_iter().find(|one| one.name == *channel)),
                )
            });
        }
    }

    /// A take, or with 0 records a probe. The result also says whether the node has confirmed the `acknowledgements`.
    fn ask(
        &self,
        node: NodeId,
        records_max: u32,
        acknowledgements: Vec<Acknowledgements>,
    ) -> impl Future<Output = (TakeAnswer, bool)> + use<> {
        let records_max = records_max.min(u32::try_from(QUEUE_RECORDS_PER_REQUEST_MAX).unwrap_or(u32::MAX));
        let subscription = self.subscription.clone();
        let generation = self.generation;
        let wait = if records_max == 0 { PROBE_WAIT } else { Duration::ZERO };
        let pending = (records_max > 0).then(|| subscription.takes.subscribe());
        async move {
            let Subscription { client, options, .. } = &*subscription;
            let group = options.group.clone();
            let bytes_max = options.bytes_max;
            let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            let take = TakeRequest { group, generation, records_max, bytes_max, wait_ms, acknowledgements };

            // A take that is given up leaves its records locked, so it gets the whole time.
            let request = Request::Queues(QueueRequest::Take(take.clone()));
            let deadline = client.deadline() + wait;
            let frame = match client.cluster.call(node, Lane::Fetch, &request, Bytes::new(), deadline).await {
                Ok(frame) => frame,
                Err(CallError::Fatal(error)) => return (TakeAnswer::Error(*error), false),
                Err(_) => return (TakeAnswer::Unknown, false),
            };
            let is_confirmed = matches!(&frame.answer, Ok(Answer::Queues(QueueAnswer::Taken(taken))) if taken.is_acknowledged);
            let found = match frame.answer {
                Ok(Answer::Queues(QueueAnswer::Taken(taken))) => {
                    match jobs_of(node, &subscription.channel, &take, &taken, frame.payload) {
                        Ok(jobs) if !jobs.is_empty() => {
                            TakeAnswer::Jobs(UnclaimedJobs { subscription, jobs, take: pending })
                        }
                        Ok(_) if taken.has_work => TakeAnswer::Work,
                        Ok(_) => TakeAnswer::Nothing,
                        Err(error) => TakeAnswer::Error(error),
                    }
                }
                Ok(_) => TakeAnswer::Error(unexpected(node, &request)),
                Err(reply) => match (&reply.code, reply.retry) {
                    (ErrorCode::UnknownChannel | ErrorCode::GenerationMismatch { .. }, _) => {
                        TakeAnswer::Unknown
                    }
                    (_, Retry::Never) => TakeAnswer::Error(ClientError::Refused {
                        node,
                        what: request.description().to_owned(),
                        reply,
                    }),
                    (_, _) => TakeAnswer::Unknown,
                },
            };
            (found, is_confirmed)
        }
    }

    /// Notes the answer of a node. Returns its jobs, if it has any.
    fn note(&mut self, node: NodeId, found: TakeAnswer) -> Result<Option<Vec<Job>>, ClientError> {
        match found {
            TakeAnswer::Jobs(mut unclaimed) => {
                self.make_ready(node);
                self.leaderless_since = None;
                self.sources.extend(unclaimed.jobs.iter().map(|job| (job.log, node)));
                return Ok(Some(std::mem::take(&mut unclaimed.jobs)));
            }
            TakeAnswer::Work => self.make_ready(node),
            TakeAnswer::Unknown if self.leaders.contains(&node) => {
                self.metadata_due = self.metadata_due.map(|due| due.min(Instant::now() + PAUSE));
            }
            TakeAnswer::Nothing | TakeAnswer::Unknown => {}
            TakeAnswer::Error(error) => return Err(error),
        }
        Ok(None)
    }

    fn learn(&mut self, news: BackgroundResult) -> Result<(), ClientError> {
        let found = match news {
            BackgroundResult::Probe(node, found) => {
                self.probed.remove(&node);
                return self.note(node, found).map(drop);
            }
            BackgroundResult::Metadata(found) => found,
        };

        self.metadata_due = Some(Instant::now() + PAUSE);
        let subscription = self.subscription.clone();
        let Subscription { client, channel, .. } = &*subscription;
        let last = match found {
            // A node without contact to the others may still know the previous generation.
            Ok(Some(info)) if info.generation >= self.generation => {
                self.follow(&info);
                if !self.leaders.is_empty() {
                    self.leaderless_since = None;
                    return Ok(());
                }
                "no partition has a leader".to_owned()
            }
            Ok(None) if client.cluster.missing_for(channel) >= MISSING => {
                return Err(ClientError::UnknownChannel { channel: channel.clone() });
            }
            Ok(_) => "no node knows the channel".to_owned(),
            Err(error @ (ClientError::Unreachable { .. } | ClientError::Untrusted { .. })) => error.reason(),
            Err(error) => return Err(error),
        };

        if self.leaderless_since.get_or_insert_with(Instant::now).elapsed()
            < client.cluster.options.request_timeout
        {
            return Ok(());
        }
        self.leaderless_since = None;
        Err(client.timed_out("Take", &last))
    }

    /// Adopts the generation, the replicas and the leaders of the channel.
    fn follow(&mut self, channel: &ChannelInfo) {
        let cluster = &self.subscription.client.cluster;
        let leaders =
            channel.partitions.iter().map(|one| one.leader.filter(|node| !cluster.is_suspect(*node)));
        let leaders: BTreeSet<Option<NodeId>> = leaders.collect();
        if !leaders.contains(&None) {
            self.metadata_due = Some(Instant::now() + METADATA_INTERVAL);
        }

        self.generation = channel.generation;
        self.sources.retain(|log, _| log.generation == channel.generation);
        self.leaders = leaders.iter().flatten().copied().collect();
        let replicas = channel.partitions.iter().flat_map(|partition| &partition.replicas);
        self.replicas = replicas.chain(&self.leaders).copied().collect();
        leaders.into_iter().flatten().for_each(|node| self.make_ready(node));
    }

    fn make_ready(&mut self, node: NodeId) {
        if !self.ready.contains(&node) {
            self.ready.push_back(node);
        }
    }
}
