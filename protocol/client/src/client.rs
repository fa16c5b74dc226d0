//! The client handle, and the loop that retries requests.
//!
//! | result of an attempt                 | next action                                                      |
//! |--------------------------------------|------------------------------------------------------------------|
//! | answer                               | return it                                                        |
//! | error, retry never                   | return the error: nothing was done                               |
//! | error, retry on the same node        | pause as long as the node says, then retry                       |
//! | error, retry on the leader           | ask the leader that the node names; else refresh the metadata    |
//! | unknown channel or offset            | retry for a moment, the replica may be behind; then as "never"   |
//! | unknown outcome, or connection lost  | retry if the request is repeatable; else return an error         |
//! | request not sent                     | retry on another node                                            |
//!
//! If the outcome of one attempt is unknown, the final error says so, whatever the later attempts
//! returned. For example, a channel name may exist because the first attempt created the channel.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    AnswerFrame, ChannelInfo, ChannelState, ErrorCode, ErrorReply, MetadataInfo, Request, Retry,
};
use tidelog_wire::ids::{ClusterId, LogId, NodeId, Partition};
use tokio::time::Instant;

use crate::admin::Admin;
use crate::cluster::{CallError, Cluster};
use crate::consumer::{Consumer, Start};
use crate::dial::Dialer;
use crate::error::{ClientError, Outcome};
use crate::link::Lane;
use crate::options::{ClientOptions, ConsumerOptions, ProducerOptions};
use crate::producer::Producer;
use crate::profile::Profile;
use crate::url::ClusterUrl;

/// How many times in a row the client follows a leader hint without a pause. Two nodes may name
/// each other.
pub(crate) const HINTS_MAX: u32 = 2;
/// Longest pause between retries, whatever a node requests.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A channel counts as deleted once nodes have reported it missing for this long.
pub(crate) const MISSING: Duration = Duration::from_secs(1);

/// Connection to a cluster. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Client").field("nodes", &self.cluster.nodes()).finish_non_exhaustive()
    }
}

/// The node that has to answer a request.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any node. It answers, or names the leader.
    Any,
    /// Only this node.
    Node(NodeId),
    /// The leader of a log.
    Leader { channel: String, log: LogId },
    /// Any node with a replica. Each attempt asks another one.
    Replica,
}

/// A request with everything that its retries need.
pub(crate) struct Call<'a> {
    pub(crate) target: Target,
    pub(crate) lane: Lane,
    pub(crate) request: &'a Request,
    /// Payload of the request: empty, or a batch.
    pub(crate) payload: Bytes,
    pub(crate) deadline: Instant,
    /// Longest wait for one answer.
    pub(crate) attempt: Duration,
    /// Whether the client may send the request again if its outcome is unknown.
    pub(crate) is_repeatable: bool,
}

impl Call<'_> {
    /// The final error of the call, given its last `error` and whether the outcome of an attempt is unknown.
    pub(crate) fn failure(&self, error: ClientError, is_uncertain: bool) -> ClientError {
        if is_uncertain && self.request.has_side_effects() && !error.may_have_committed() {
            let what = self.request.description().to_owned();
            let last = error.reason();
            return ClientError::MayHaveCommitted { what, last };
        }
        error
    }
}

/// State of the retry loop of one call.
#[derive(Default)]
struct RetryState {
    /// Leader from the last error.
    hint: Option<NodeId>,
    /// Number of leader hints so far.
    hints: u32,
    /// When a replica first seemed to be behind.
    behind_since: Option<Instant>,
    /// Whether the outcome of an attempt is unknown.
    uncertain: bool,
}

impl Client {
    /// Connects to the cluster that `url` names. Returns once a node has accepted the client.
    ///
    /// | URL | the client proves itself with |
    /// |---|---|
    /// | `tidelog://USER:PASSWORD@HOST:PORT?ca=FILE` | a password |
    /// | `tidelog://HOST:PORT?ca=FILE&token_file=FILE` | the token that the file has at each new connection |
    /// | `file:///PATH/client.toml` | the certificate of that [`Profile`] |
    ///
    /// Commas separate several hosts, and the default port is 7400. One running node is enough, because it names the others.
    /// `ca` is the file `ca.pem` of the cluster. Percent-encode `%` and `?` in a password.
    ///
    /// # Errors
    /// [`ClientError::Url`], [`ClientError::LoginRefused`], those of [`Profile::load`], and those of [`Client::metadata`].
    pub async fn connect(url: &str) -> Result<Self, ClientError> {
        Self::connect_with(url, ClientOptions::default()).await
    }

    /// As [`Client::connect`], with other options. These may have the login instead of the URL.
    ///
    /// # Errors
    /// As [`Client::connect`], and [`ClientError::Option`].
    pub async fn connect_with(url: &str, mut options: ClientOptions) -> Result<Self, ClientError> {
        options.check()?;
        let client = match (ClusterUrl::parse(url)?, options.login.take()) {
            (ClusterUrl::Profile(path), None) => Self::new(Profile::load(&path)?, options)?,
            (ClusterUrl::Hosts { addresses, ca, login: Some(login) }, None)
            | (ClusterUrl::Hosts { addresses, ca, login: None }, Some(login)) => {
                let dialer = Dialer::with_login(login, ca, &options).await?;
                let seed = find_seed(&dialer, &addresses, &options).await?;
                Self { cluster: Cluster::new(dialer, [seed].into(), options) }
            }
            (ClusterUrl::Hosts { .. }, None) => return Err(ClientError::Url { reason: "it has no login" }),
            (_, Some(_)) => return Err(ClientError::Url { reason: "both it and the options have a login" }),
        };
        client.metadata(Some(Vec::new())).await?;
        Ok(client)
    }

    /// Creates a client for the cluster of `profile`. The client connects on first use, inside a
    /// tokio runtime.
    ///
    /// # Errors
    /// [`ClientError::Tls`], [`ClientError::Option`].
    pub fn new(profile: Profile, options: ClientOptions) -> Result<Self, ClientError> {
        options.check()?;
        if options.login.is_some() {
            let allowed = "none, because a profile has a certificate";
            return Err(ClientError::Option { name: "login", found: "a login".to_owned(), allowed });
        }

        let dialer = Dialer::new(&profile, &options)?;
        let seeds = profile.nodes.into_iter().map(|node| (node.id, node.native)).collect();
        Ok(Self { cluster: Cluster::new(dialer, seeds, options) })
    }

    /// The calls of operators.
    #[must_use]
    pub const fn admin(&self) -> Admin<'_> {
        Admin { client: self }
    }

    /// The id of the cluster, from its certificates.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster.dialer.cluster
    }

    /// Returns nodes and channels with their leaders, as far as the answering nodes know them.
    /// Returns all channels if `channels` is `None`. After the first answer, the client waits up to 600 ms for a majority
    /// of the nodes. The result may be outdated. In particular, it has a deleted channel if one answer still has it.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`], [`ClientError::Untrusted`], [`ClientError::WrongCluster`].
    pub async fn metadata(&self, channels: Option<Vec<String>>) -> Result<MetadataInfo, ClientError> {
        let deadline = self.deadline();
        let mut pause = self.cluster.options.retry_pause;
        let mut earlier = None;
        loop {
            let latest = match self.cluster.refresh(channels.clone(), deadline).await {
                Ok(info) => return Ok(info),
                Err(error @ (ClientError::Untrusted { .. } | ClientError::Unreachable { .. })) => error,
                Err(error) => return Err(error),
            };

            let error = match earlier {
                _ if matches!(latest, ClientError::Untrusted { .. }) => latest,
                Some(untrusted @ ClientError::Untrusted { .. }) => untrusted,
                // The deadline may end the last attempt before a node has repeated why it refuses.
                Some(earlier) if Instant::now() >= deadline => earlier,
                Some(_) | None => latest,
            };

            // An operator may renew the certificate or correct the clock before the deadline.
            if Instant::now() + pause >= deadline {
                return Err(error);
            }
            earlier = Some(error);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Returns the current state of the channel `name`.
    ///
    /// # Errors
    /// [`ClientError::UnknownChannel`], and those of [`Client::metadata`].
    pub async fn channel(&self, name: &str) -> Result<Arc<ChannelInfo>, ClientError> {
        let info = self.metadata(Some(vec![name.to_owned()])).await?;
        let found = info.channels.into_iter().find(|channel| channel.name == name);
        found.map(Arc::new).ok_or_else(|| ClientError::UnknownChannel { channel: name.to_owned() })
    }

    /// Creates a producer for a channel. Waits until the channel is active.
    ///
    /// # Errors
    /// [`ClientError::UnknownChannel`], [`ClientError::Option`], and those of [`Client::metadata`].
    pub async fn producer(&self, channel: &str, options: ProducerOptions) -> Result<Producer, ClientError> {
        let info = self.active_channel(channel).await?;
        Producer::start(self.clone(), &info, options)
    }

    /// Creates a consumer for one partition of a channel. The consumer starts at `start`.
    ///
    /// # Errors
    /// [`ClientError::UnknownChannel`], [`ClientError::UnknownPartition`], and those of [`Client::metadata`] and
    /// [`Client::offset_at`].
    pub async fn consumer(
        &self,
        channel: &str,
        partition: u32,
        start: Start,
        options: ConsumerOptions,
    ) -> Result<Consumer, ClientError> {
        let info = self.active_channel(channel).await?;
        self.consumer_of_log(channel, log_of(&info, partition)?, start, options).await
    }

    /// As [`Client::consumer`], for a log from [`Client::active_channel`]. So all consumers of a caller read
    /// the same generation, and need no metadata of their own.
    ///
    /// # Errors
    /// Those of [`Client::offset_at`].
    pub async fn consumer_of_log(
        &self,
        channel: &str,
        log: LogId,
        start: Start,
        options: ConsumerOptions,
    ) -> Result<Consumer, ClientError> {
        Consumer::start(self.clone(), channel.to_owned(), log, start, options).await
    }

    /// Returns the current log of a partition.
    ///
    /// # Errors
    /// As [`Client::channel`], and [`ClientError::UnknownPartition`].
    pub async fn log(&self, channel: &str, partition: u32) -> Result<LogId, ClientError> {
        let info = self.channel(channel).await?;
        log_of(&info, partition)
    }

    /// As [`Client::channel`], but waits until the logs of a new channel are open.
    ///
    /// # Errors
    /// As [`Client::channel`], and [`ClientError::Timeout`].
    pub async fn active_channel(&self, name: &str) -> Result<Arc<ChannelInfo>, ClientError> {
        let deadline = self.deadline();
        loop {
            let info = self.channel(name).await?;
            match info.state {
                ChannelState::Active => return Ok(info),
                ChannelState::Deleting => {
                    return Err(ClientError::UnknownChannel { channel: name.to_owned() });
                }
                ChannelState::Creating if Instant::now() >= deadline => {
                    return Err(
                        self.timed_out(&format!("opening channel `{name}`"), "its logs are being opened")
                    );
                }
                ChannelState::Creating => tokio::time::sleep(self.cluster.options.retry_pause).await,
            }
        }
    }

    /// Closes all connections. Close producers first: their unsent records fail.
    pub async fn close(self) {
        self.cluster.dialer.close().await;
    }

    /// A call without a payload, with the usual time limits.
    pub(crate) fn call_of<'a>(&self, target: Target, request: &'a Request) -> Call<'a> {
        // A request that must not be repeated gets the whole remaining time.
        let attempt =
            if request.is_repeatable() { self.attempt() } else { self.cluster.options.request_timeout };
        Call {
            target,
            lane: Lane::Control,
            request,
            payload: Bytes::new(),
            deadline: self.deadline(),
            attempt,
            is_repeatable: request.is_repeatable(),
        }
    }

    /// How long one node may take to answer before the client asks another one.
    pub(crate) fn attempt(&self) -> Duration {
        self.cluster.options.request_timeout / 3
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.cluster.options.request_timeout
    }

    pub(crate) fn timed_out(&self, what: &str, last: &str) -> ClientError {
        let waited = self.cluster.options.request_timeout.as_millis();
        let waited_ms = u64::try_from(waited).unwrap_or(u64::MAX);
        ClientError::Timeout { what: what.to_owned(), waited_ms, last: last.to_owned() }
    }

    /// Sends `call` and retries it as described above. Also returns the node that answered.
    pub(crate) async fn call(&self, call: &Call<'_>) -> Result<(NodeId, AnswerFrame), ClientError> {
        let (answered, is_uncertain) = self.try_call(call).await;
        answered.map_err(|error| call.failure(error, is_uncertain))
    }

    /// As [`Client::call`], but returns the last error as it is, and whether the outcome of an attempt is unknown.
    pub(crate) async fn try_call(
        &self,
        call: &Call<'_>,
    ) -> (Result<(NodeId, AnswerFrame), ClientError>, bool) {
        let mut tries = RetryState::default();
        let answered = self.attempts(call, &mut tries).await;
        (answered, tries.uncertain)
    }

    async fn attempts(
        &self,
        call: &Call<'_>,
        tries: &mut RetryState,
    ) -> Result<(NodeId, AnswerFrame), ClientError> {
        let what = call.request.description();
        let mut last = "no node is known to lead".to_owned();
        for attempt in 0_usize.. {
            if attempt > 0 && Instant::now() >= call.deadline {
                break;
            }

            let Some(node) = self.pick(&call.target, tries.hint.take(), attempt, call.deadline).await? else {
                self.pause(self.cluster.options.retry_pause, call.deadline).await;
                continue;
            };
            let until = call.deadline.min(Instant::now() + call.attempt);
            let payload = call.payload.clone();
            let pause = match self.cluster.call(node, call.lane, call.request, payload, until).await {
                Ok(AnswerFrame { answer: Err(reply), .. }) => {
                    last = describe(node, &reply);
                    self.refused(call, node, reply, tries)?
                }
                Ok(answered) => return Ok((node, answered)),
                Err(CallError::Fatal(error)) => return Err(*error),
                Err(CallError::Sent { reason }) if !call.is_repeatable => {
                    return Err(ClientError::MayHaveCommitted { what: what.to_owned(), last: reason });
                }
                Err(
                    error
                    @ (CallError::Sent { .. } | CallError::NotSent { .. } | CallError::Untrusted { .. }),
                ) => {
                    tries.uncertain |= matches!(error, CallError::Sent { .. });
                    last = error.to_string();
                    if let Target::Leader { channel, log } = &call.target {
                        self.cluster.set_leader(channel, *log, None);
                    }
                    self.cluster.options.retry_pause
                }
            };
            self.pause(pause, call.deadline).await;
        }
        Err(self.timed_out(what, &self.cluster.cause(&last)))
    }

    /// Returns the pause before the next attempt, or the final error. Stores a leader hint in
    /// `tries`.
    fn refused(
        &self,
        call: &Call<'_>,
        node: NodeId,
        reply: ErrorReply,
        tries: &mut RetryState,
    ) -> Result<Duration, ClientError> {
        let what = call.request.description().to_owned();
        let retry_pause = self.cluster.options.retry_pause;
        if is_behind(&call.target, &reply.code) {
            let since = *tries.behind_since.get_or_insert_with(Instant::now);
            if since.elapsed() < MISSING {
                return Ok(retry_pause);
            }
        }

        let set_leader = |leader| {
            if let Target::Leader { channel, log } = &call.target {
                self.cluster.set_leader(channel, *log, leader);
            }
        };

        if let (
            &ErrorCode::GenerationMismatch { asked: expected, current: found },
            Target::Leader { channel, .. },
        ) = (&reply.code, &call.target)
        {
            return Err(ClientError::ChannelChanged { channel: channel.clone(), expected, found });
        }

        match reply.retry {
            Retry::Never => Err(ClientError::Refused { node, what, reply }),
            Retry::Here { after_ms } => {
                if is_leaderless(&reply.code) {
                    set_leader(None);
                }
                Ok(Duration::from_millis(after_ms.into()).clamp(retry_pause, PAUSE_MAX))
            }
            Retry::MayHaveCommitted if !call.is_repeatable => {
                Err(ClientError::MayHaveCommitted { what, last: describe(node, &reply) })
            }
            Retry::MayHaveCommitted => {
                tries.uncertain = true;
                // The replica may have stopped. Then another node leads.
                set_leader(None);
                Ok(retry_pause)
            }
            Retry::Leader => {
                let leader = reply.leader().filter(|leader| *leader != node);
                set_leader(leader);
                tries.hint = leader;
                tries.hints += 1;
                let at_once = leader.is_some() && tries.hints <= HINTS_MAX;
                Ok(if at_once { Duration::ZERO } else { retry_pause })
            }
        }
    }

    /// Returns the node for the next attempt. `None` if no leader is known at the moment.
    async fn pick(
        &self,
        target: &Target,
        hint: Option<NodeId>,
        attempt: usize,
        deadline: Instant,
    ) -> Result<Option<NodeId>, ClientError> {
        match target {
            Target::Node(node) => {
                if !self.cluster.nodes().contains(node) {
                    self.find_nodes(deadline).await?;
                }
                Ok(Some(*node))
            }
            Target::Any | Target::Replica => {
                // Asks all nodes at once, so that dead nodes cause no delay.
                if !self.cluster.is_linked() && !self.find_nodes(deadline).await? {
                    return Ok(None);
                }

                let nodes = self.cluster.nodes();
                Ok(hint.or_else(|| nodes.iter().cycle().nth(attempt % nodes.len().max(1)).copied()))
            }
            Target::Leader { channel, log } => self.leader(channel, *log, deadline).await,
        }
    }

    /// Asks all known nodes for the list of nodes. Returns whether any node answered.
    async fn find_nodes(&self, deadline: Instant) -> Result<bool, ClientError> {
        match self.cluster.refresh(Some(Vec::new()), deadline).await {
            Ok(_) => Ok(true),
            Err(ClientError::Unreachable { .. } | ClientError::Untrusted { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the leader of a log. Refreshes the metadata if the leader is unknown. `None` if
    /// there is no leader at the moment.
    pub(crate) async fn leader(
        &self,
        channel: &str,
        log: LogId,
        deadline: Instant,
    ) -> Result<Option<NodeId>, ClientError> {
        if let Some(leader) = self.cluster.known_leader(channel, log) {
            return Ok(Some(leader));
        }
        match self.cluster.refresh(Some(vec![channel.to_owned()]), deadline).await {
            Ok(_) => {}
            // An operator may renew the certificate or correct the clock before the deadline.
            Err(ClientError::Unreachable { .. } | ClientError::Untrusted { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }
        match self.cluster.known_channel(channel) {
            Some(info) if info.generation == log.generation => Ok(self.cluster.known_leader(channel, log)),
            Some(info) if info.generation > log.generation => Err(ClientError::ChannelChanged {
                channel: channel.to_owned(),
                expected: log.generation,
                found: info.generation,
            }),
            // The channel existed, so a node that does not know it may be behind.
            Some(_) => Ok(None),
            None if self.cluster.missing_for(channel) < MISSING => Ok(None),
            None => Err(ClientError::UnknownChannel { channel: channel.to_owned() }),
        }
    }

    pub(crate) async fn pause(&self, pause: Duration, deadline: Instant) {
        tokio::time::sleep_until((Instant::now() + pause).min(deadline)).await;
    }
}

/// Tries the `addresses` until a node answers, or the time of a request has passed.
async fn find_seed(
    dialer: &Dialer,
    addresses: &[String],
    options: &ClientOptions,
) -> Result<(NodeId, String), ClientError> {
    let deadline = Instant::now() + options.request_timeout;
    let mut last =
        ClientError::Unreachable { tried: format!("{} did not answer in time", addresses.join(", ")) };
    loop {
        match tokio::time::timeout_at(deadline, dialer.find_node(addresses)).await {
            Ok(Err(error @ ClientError::Unreachable { .. })) => last = error,
            Ok(found) => return found,
            Err(_) => return Err(last),
        }
        if Instant::now() + PAUSE_MAX >= deadline {
            return Err(last);
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
}

/// Describes a node's error for use in a [`ClientError`] that itself states the outcome of the
/// request.
fn describe(node: NodeId, reply: &ErrorReply) -> String {
    match Outcome::of(reply) {
        // This message says that nothing was done, like the error that contains it, and what to do
        // next.
        Outcome::NotCommitted => format!("node {node}: {reply}"),
        Outcome::Committed | Outcome::Unknown => format!("node {node}: {}", reply.code.reason()),
    }
}

/// Whether the node does not lead and does not know the leader. The client then asks other nodes.
pub(crate) const fn is_leaderless(code: &ErrorCode) -> bool {
    matches!(code, ErrorCode::NoQuorum | ErrorCode::NotReady | ErrorCode::ShuttingDown)
}

/// Whether the error may only mean that the replica has not applied the latest entries yet.
const fn is_behind(target: &Target, code: &ErrorCode) -> bool {
    match (target, code) {
        (Target::Any, _) => false,
        (_, ErrorCode::UnknownChannel) => true,
        (Target::Node(_) | Target::Replica, ErrorCode::OffsetOutOfRange { asked, end, .. }) => {
            asked.0 > end.0
        }
        (_, _) => false,
    }
}

pub(crate) fn log_of(info: &ChannelInfo, partition: u32) -> Result<LogId, ClientError> {
    let found = info.partitions.iter().find(|found| found.log.partition == Partition(partition));
    found.map(|found| found.log).ok_or_else(|| ClientError::UnknownPartition {
        channel: info.name.clone(),
        partition,
        partitions: u32::try_from(info.partitions.len()).unwrap_or(u32::MAX),
    })
}
