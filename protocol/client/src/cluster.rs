//! Cached knowledge of the cluster: nodes, connections, channels and leaders. All of it may be
//! outdated; the client refreshes it on errors.
//!
//! - The client opens a connection to a node on first use. Per node, only one caller at a time
//!   connects.
//! - The client asks all known nodes for metadata at once, so a dead minority causes no delay. A node
//!   without contact to the others may lack a channel, its newest generation or its new partitions.
//!   So the client gives a majority of the nodes time to answer, and merges the answers. A node
//!   without a replica of a raft group may not know its leader. While a channel or a leader is
//!   missing, the client waits a moment for the other nodes too.
//! - The nodes in the latest metadata belong to the cluster. The client asks the nodes of the
//!   profile too if they are among them, or if no other node answers.
//! - A node becomes *suspect* for a while after its connection was lost. During that time the
//!   client does not accept it as leader and does not send data to it. It asks the other nodes
//!   until they have elected a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_messages::protocol::{
    Answer, AnswerFrame, ChannelInfo, MetadataInfo, NodeInfo, PartitionInfo, Request,
};
use tidelog_wire::ids::{LogId, NodeId};
use tidelog_wire::limits;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::dial::Dialer;
use crate::error::ClientError;
use crate::link::{Lane, Link, LinkError};
use crate::options::ClientOptions;

/// Most nodes that one metadata request asks.
pub(crate) const ASKED_MAX: usize = 16;
/// Most cached channels. Beyond this limit the client clears the cache.
const CHANNELS_MAX: usize = 10_000;
/// How long to wait for a more complete answer after an incomplete one.
const BETTER: Duration = Duration::from_millis(40);
/// The same, while no replica of a partition has answered. A distant node may first need a handshake.
const BETTER_OF_REPLICA: Duration = Duration::from_millis(600);
/// How long to wait while only a minority has described the channels. These nodes may be cut off.
const BETTER_OF_MAJORITY: Duration = Duration::from_millis(600);
/// Longest gap between two packets of a late fetch answer.
const STALL: Duration = Duration::from_secs(1);
/// Longest time that a late fetch answer may take in total after its deadline. Nodes disconnect
/// clients that take longer.
const LATE_MAX: Duration = Duration::from_secs(180);
/// How long a node stays suspect after its connection was lost.
const SUSPECT: Duration = Duration::from_millis(600);

/// Why a node did not answer a request.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not sent.
    #[error("{reason}")]
    NotSent { reason: String },
    /// The request was not sent, because a certificate or a clock prevents a secure connection.
    #[error("{reason}")]
    Untrusted { reason: String },
    /// The request was sent, at least in part. It may have taken effect.
    #[error("{reason}")]
    Sent { reason: String },
    /// The client cannot use this node. Retries would fail too.
    #[error(transparent)]
    Fatal(Box<ClientError>),
}

#[derive(Default)]
struct View {
    /// Nodes from the profile.
    seeds: BTreeMap<NodeId, String>,
    /// Nodes from the latest metadata.
    learned: BTreeMap<NodeId, String>,
    channels: BTreeMap<String, Arc<ChannelInfo>>,
    /// Newer than the metadata of the channels. `None` if the node that the metadata names does not
    /// lead.
    leaders: BTreeMap<String, BTreeMap<LogId, Option<NodeId>>>,
    suspects: BTreeMap<NodeId, Instant>,
    /// Nodes with a connection, as of the last check, and the largest batch that each accepts.
    linked: BTreeMap<NodeId, u32>,
    /// Smallest of these limits when the last connection was opened. Valid while there is no
    /// connection.
    batch_bytes_max: Option<u32>,
    /// Requested channels that no node knew, and since when.
    missing: BTreeMap<String, Instant>,
    /// Why certificates prevent a connection, if no node has sent metadata since.
    untrusted: Option<String>,
}

impl View {
    /// Addresses of a node, from the metadata and from the profile.
    fn addresses(&self, node: NodeId) -> Vec<String> {
        let learned = self.learned.get(&node);
        let seed = self.seeds.get(&node).filter(|seed| Some(*seed) != learned);
        learned.into_iter().chain(seed).cloned().collect()
    }

    /// Merges two metadata answers. The result has the channels of both, because the client cannot tell whether a node
    /// lacks a new channel or still has a deleted one. The nodes come from the answer with more channels.
    fn completed(&self, one: MetadataInfo, other: MetadataInfo) -> MetadataInfo {
        let (mut more, less) =
            if other.channels.len() > one.channels.len() { (other, one) } else { (one, other) };
        let mut unmerged: BTreeMap<_, _> =
            less.channels.into_iter().map(|channel| (channel.name.clone(), channel)).collect();

        for channel in &mut more.channels {
            if let Some(known) = unmerged.remove(&channel.name) {
                self.complete_channel(channel, known);
            }
        }
        more.channels.extend(unmerged.into_values());
        more
    }

    /// Adds what another node has `known` of the `channel`: a newer generation, newer partitions, and leaders.
    fn complete_channel(&self, channel: &mut ChannelInfo, known: ChannelInfo) {
        // A node without contact to the others may still return the previous generation.
        if known.generation != channel.generation {
            if known.generation > channel.generation {
                *channel = known;
            }
            return;
        }

        for (partition, known) in channel.partitions.iter_mut().zip(&known.partitions) {
            // A split gives a log to a group with a higher id.
            if known.group > partition.group {
                partition.clone_from(known);
            }

            let believed =
                known.leader.filter(|leader| known.group == partition.group && !self.is_suspect(*leader));
            if partition.leader.is_none_or(|leader| self.is_suspect(leader)) {
                partition.leader = believed.or(partition.leader);
            }
        }

        // A generation never loses a partition, so the longer list is the newer one.
        let added = known.partitions.into_iter().skip(channel.partitions.len());
        channel.partitions.extend(added);
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.suspects.get(&node).is_some_and(|until| *until > Instant::now())
    }

    /// How long after the first answer to wait for more answers. Zero if `info` suffices.
    ///
    /// `info` merges the `answers` to a request for `channels`. The `silent` nodes have neither answered nor failed.
    fn wait_for_more(
        &self,
        info: &MetadataInfo,
        channels: Option<&[String]>,
        answers: AnswerCount,
        silent: &BTreeSet<NodeId>,
    ) -> Duration {
        let asks_only_for_nodes = channels.is_some_and(<[String]>::is_empty);
        let for_majority =
            if asks_only_for_nodes || answers.is_majority() { Duration::ZERO } else { BETTER_OF_MAJORITY };
        if self.is_complete(info, channels.unwrap_or_default()) {
            return for_majority;
        }
        for_majority.max(self.wait_for_better(info, silent))
    }

    /// How long after the first answer to wait for the `silent` nodes. Only the replicas of a partition know its leader.
    fn wait_for_better(&self, info: &MetadataInfo, silent: &BTreeSet<NodeId>) -> Duration {
        let is_unheard = |partition: &PartitionInfo| {
            partition.leader.is_none()
                && partition.replicas.iter().all(|node| silent.contains(node))
                && partition.replicas.iter().any(|node| !self.is_suspect(*node))
        };
        let mut partitions = info.channels.iter().flat_map(|channel| &channel.partitions);
        if partitions.any(is_unheard) { BETTER_OF_REPLICA } else { BETTER }
    }

    /// Whether `info` contains all requested channels, and for each partition a leader that is not
    /// suspect.
    fn is_complete(&self, info: &MetadataInfo, asked: &[String]) -> bool {
        let led = |partition: &PartitionInfo| partition.leader.is_some_and(|leader| !self.is_suspect(leader));
        has_channels(info, asked) && info.channels.iter().all(|channel| channel.partitions.iter().all(led))
    }
}

fn has_channels(info: &MetadataInfo, names: &[String]) -> bool {
    names.iter().all(|name| info.channels.iter().any(|channel| channel.name == *name))
}

/// How many of the asked nodes have sent metadata.
#[derive(Clone, Copy)]
struct AnswerCount {
    received: usize,
    asked: usize,
}

impl AnswerCount {
    const fn is_majority(self) -> bool {
        2 * self.received > self.asked
    }
}

type Slot = Arc<tokio::sync::Mutex<Option<Arc<Link>>>>;

pub(crate) struct Cluster {
    pub(crate) options: ClientOptions,
    pub(crate) dialer: Dialer,
    view: Mutex<View>,
    links: Mutex<BTreeMap<NodeId, Slot>>,
}

impl Cluster {
    /// `seeds` are the nodes for the first connection, with their addresses.
    pub(crate) fn new(dialer: Dialer, seeds: BTreeMap<NodeId, String>, options: ClientOptions) -> Arc<Self> {
        let view = Mutex::new(View { seeds, ..View::default() });
        Arc::new(Self { options, dialer, view, links: Mutex::default() })
    }

    /// All nodes to ask: connected nodes first, suspect nodes last. If all are suspect, adds the
    /// nodes of the profile.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let view = self.view();
        let mut nodes: Vec<_> = view.learned.keys().copied().collect();
        if nodes.iter().all(|node| view.is_suspect(*node)) {
            nodes.extend(view.seeds.keys().filter(|node| !view.learned.contains_key(node)));
        }
        nodes.sort_by_key(|node| (view.is_suspect(*node), !view.linked.contains_key(node)));
        nodes
    }

    /// As [`Cluster::nodes`], followed by all other nodes of the profile. An old catalogue may lack those.
    pub(crate) fn nodes_ever_named(&self) -> Vec<NodeId> {
        let mut nodes = self.nodes();
        let others: Vec<_> = self.view().seeds.keys().filter(|node| !nodes.contains(node)).copied().collect();
        nodes.extend(others);
        nodes
    }

    /// Stores the addresses of nodes that the latest metadata does not have.
    pub(crate) fn add_nodes<'a>(&self, nodes: impl Iterator<Item = &'a NodeInfo>) {
        let mut view = self.view();
        for node in nodes {
            view.learned.entry(node.node).or_insert_with(|| node.native.clone());
        }
    }

    /// Whether the client has a connection to any node.
    pub(crate) fn is_linked(&self) -> bool {
        !self.view().linked.is_empty()
    }

    /// Largest batch that all connected nodes accept.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        let view = self.view();
        let smallest = view.linked.values().min().copied().or(view.batch_bytes_max);
        smallest.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(limits::BATCH_BYTES_CAP)
    }

    /// The channel from the latest metadata.
    pub(crate) fn known_channel(&self, name: &str) -> Option<Arc<ChannelInfo>> {
        self.view().channels.get(name).cloned()
    }

    /// Leader of a log. `None` if it is unknown or suspect.
    pub(crate) fn known_leader(&self, channel: &str, log: LogId) -> Option<NodeId> {
        let view = self.view();
        let partition =
            view.channels.get(channel)?.partitions.iter().find(|partition| partition.log == log)?;
        let named = view.leaders.get(channel).and_then(|leaders| leaders.get(&log));
        let leader = named.copied().unwrap_or(partition.leader)?;
        (!view.is_suspect(leader)).then_some(leader)
    }

    /// Nodes with a replica of a log, as far as known.
    pub(crate) fn known_replicas(&self, channel: &str, log: LogId) -> Vec<NodeId> {
        let view = self.view();
        let partitions = view.channels.get(channel).into_iter().flat_map(|info| &info.partitions);
        partitions.filter(|partition| partition.log == log).flat_map(|found| found.replicas.clone()).collect()
    }

    /// Stores the leader that a node named for a log. `None` if the previous leader no longer leads. That says nothing about
    /// the other logs of its group, which may have been split.
    pub(crate) fn set_leader(&self, channel: &str, log: LogId, leader: Option<NodeId>) {
        let mut view = self.view();
        let leader = leader.filter(|leader| !view.addresses(*leader).is_empty());
        if view.channels.get(channel).is_some_and(|info| info.generation == log.generation) {
            view.leaders.entry(channel.to_owned()).or_default().insert(log, leader);
        }
    }

    /// How long nodes have reported the channel as missing.
    pub(crate) fn missing_for(&self, channel: &str) -> Duration {
        self.view().missing.get(channel).map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Requests metadata from all nodes, merges the first answers, and caches the result.
    pub(crate) async fn refresh(
        self: &Arc<Self>,
        channels: Option<Vec<String>>,
        deadline: Instant,
    ) -> Result<MetadataInfo, ClientError> {
        let mut asked = JoinSet::new();
        // Wait for a more complete answer only from nodes that are not suspect.
        let mut expected = 0_usize;
        let mut silent = BTreeSet::new();
        for node in self.nodes().into_iter().take(ASKED_MAX) {
            silent.insert(node);
            let is_expected = !self.view().is_suspect(node);
            expected += usize::from(is_expected);
            let cluster = self.clone();
            let request = Request::Metadata { channels: channels.clone() };
            asked.spawn(async move {
                let answer = cluster.call(node, Lane::Control, &request, Bytes::new(), deadline).await;
                (is_expected, Some(node), answer.and_then(|answer| metadata_of(node, answer)))
            });
        }

        let mut tried = Vec::new();
        let mut untrusted = Vec::new();
        let mut fatal = None;
        let mut best = None::<MetadataInfo>;
        let mut until = deadline;
        let mut first = None;
        let mut answers = AnswerCount { received: 0, asked: silent.len() };

        while let Ok(Some(joined)) = tokio::time::timeout_at(until, asked.join_next()).await {
            let (is_expected, node, answer) = joined
                .unwrap_or_else(|error| (false, None, Err(CallError::Sent { reason: error.to_string() })));
            silent.retain(|silent| Some(*silent) != node);
            expected -= usize::from(is_expected);
            match answer {
                Ok(info) => {
                    let info = match best.take() {
                        Some(best) => self.view().completed(best, info),
                        None => info,
                    };
                    answers.received += 1;

                    let wait = self.view().wait_for_more(&info, channels.as_deref(), answers, &silent);
                    best = Some(info);
                    if wait.is_zero() {
                        break;
                    }
                    until = deadline.min(*first.get_or_insert_with(Instant::now) + wait);
                }
                Err(CallError::Fatal(error)) => fatal = Some(*error),
                Err(CallError::Untrusted { reason }) => untrusted.push(reason),
                // These reasons contain the node's name.
                Err(CallError::NotSent { reason } | CallError::Sent { reason }) => tried.push(reason),
            }

            if best.is_some() && expected == 0 {
                break;
            }
        }

        if let Some(info) = best {
            self.remember(&info, channels.as_deref());
            return Ok(info);
        }

        tried.extend(silent.into_iter().map(|node| self.silence(node, "did not answer in time")));
        match fatal {
            Some(fatal) if tried.is_empty() && untrusted.is_empty() => Err(fatal),
            // A node that is down does not explain a wrong password.
            Some(refused @ ClientError::LoginRefused { .. }) => Err(refused),
            // If a node rejects the certificate, report that first: a node that is down does not
            // explain it.
            _ if !untrusted.is_empty() => {
                let tried = self.view().untrusted.insert(untrusted.join("; ")).clone();
                Err(ClientError::Untrusted { tried })
            }
            Some(_) | None => Err(ClientError::Unreachable { tried: tried.join("; ") }),
        }
    }

    /// The cause of a timeout: the refusal of a certificate if there is one, otherwise the `last` error.
    pub(crate) fn cause(&self, last: &str) -> String {
        self.view().untrusted.clone().unwrap_or_else(|| last.to_owned())
    }

    /// Describes a node that did not answer, with its addresses.
    pub(crate) fn silence(&self, node: NodeId, what: &str) -> String {
        format!("node {node} at {} {what}", self.view().addresses(node).join(", "))
    }

    fn remember(&self, info: &MetadataInfo, asked: Option<&[String]>) {
        let mut view = self.view();
        view.untrusted = None;
        if !info.nodes.is_empty() {
            view.learned = info.nodes.iter().map(|node| (node.node, node.native.clone())).collect();
        }

        for name in asked.unwrap_or_default() {
            view.channels.remove(name);
            view.leaders.remove(name);
            if info.channels.iter().any(|channel| channel.name == *name) {
                view.missing.remove(name);
            } else if view.missing.len() < CHANNELS_MAX {
                view.missing.entry(name.clone()).or_insert_with(Instant::now);
            }
        }

        if asked.is_none() || view.channels.len() + info.channels.len() > CHANNELS_MAX {
            view.channels.clear();
            view.leaders.clear();
        }

        for channel in &info.channels {
            view.leaders.remove(&channel.name);
            view.channels.insert(channel.name.clone(), Arc::new(channel.clone()));
        }
    }

    /// Sends one request to one node and waits for the answer.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        lane: Lane,
        request: &Request,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<AnswerFrame, CallError> {
        let link = self.link(node, deadline).await?;
        let late = |_| {
            self.suspect(node);
            CallError::Sent { reason: format!("node {node} did not answer in time") }
        };
        let no_permit =
            |_| CallError::NotSent { reason: format!("too many fetches wait at node {node} already") };
        let permit = tokio::time::timeout_at(deadline, link.fetch_permit(lane)).await.map_err(no_permit)?;
        let sent = tokio::time::timeout_at(deadline, link.send(lane, request, payload, permit))
            .await
            .map_err(late)?;
        let mut awaited = sent.map_err(|error| self.link_failed(&link, error))?;
        let mut until = deadline;
        let latest = deadline + LATE_MAX;
        let answered = loop {
            let received_before = link.received_bytes(lane);
            match tokio::time::timeout_at(until, &mut awaited).await {
                Ok(answered) => break answered,
                // The answer is arriving. A repeated request would only delay it.
                Err(_)
                    if lane == Lane::Fetch
                        && link.received_bytes(lane) > received_before
                        && until < latest =>
                {
                    until = (Instant::now() + STALL).min(latest);
                }
                Err(elapsed) => return Err(late(elapsed)),
            }
        };

        match answered {
            Ok(Ok(answer)) => Ok(answer),
            // The node answered, but the client cannot decode the answer.
            Ok(Err(LinkError::Protocol { node, source })) if request.has_side_effects() => {
                link.close("does not speak the protocol");
                let what = request.description().to_owned();
                let last = format!("node {node}: {source}");
                Err(CallError::Fatal(Box::new(ClientError::MayHaveCommitted { what, last })))
            }
            Ok(Err(error)) => Err(self.link_failed(&link, error)),
            Err(_) => Err(CallError::Sent { reason: format!("the connection to node {node} ended") }),
        }
    }

    /// Converts the error of a connection. A lost connection, a silence and a stop make the node
    /// suspect.
    pub(crate) fn link_failed(&self, link: &Link, error: LinkError) -> CallError {
        let reason = error.to_string();
        match error {
            LinkError::Full { .. } => CallError::NotSent { reason },
            // Answers to other requests may still arrive, so the connection stays open.
            LinkError::Finished { node } => {
                self.suspect(node);
                CallError::NotSent { reason }
            }
            LinkError::Unanswered { node } | LinkError::Silent { node, .. } => {
                self.suspect(node);
                CallError::Sent { reason }
            }
            LinkError::Lost { .. } => {
                tracing::debug!(node = %link.node, %reason, "the connection is lost; other nodes are asked");
                link.close("lost");
                self.suspect(link.node);
                CallError::Sent { reason }
            }
            LinkError::Protocol { node, source } => {
                link.close("does not speak the protocol");
                CallError::Fatal(Box::new(ClientError::Protocol { node, source }))
            }
        }
    }

    /// Returns the connection to a node. Opens one if necessary.
    pub(crate) async fn link(&self, node: NodeId, deadline: Instant) -> Result<Arc<Link>, CallError> {
        let not_sent = |reason: String| CallError::NotSent { reason };
        let slot = {
            let mut links = self.links.lock();
            links.entry(node).or_default().clone()
        };
        let late = |_| not_sent(self.silence(node, "did not answer in time"));
        let mut slot = tokio::time::timeout_at(deadline, slot.lock()).await.map_err(late)?;

        // Only a new connection tells the origin of a node that had none.
        if let Some(link) = slot.as_ref().filter(|link| link.is_alive() && link.welcome.origin.is_some()) {
            return Ok(link.clone());
        }

        *slot = None;
        self.view().linked.remove(&node);
        let limit = self.options.connect_timeout.min(deadline.saturating_duration_since(Instant::now()));
        let made = timeout(limit, self.dial(node)).await.map_err(|_| {
            not_sent(self.silence(node, &format!("did not answer within {} ms", limit.as_millis())))
        });

        match made.and_then(|made| made) {
            Ok(link) => {
                let mut view = self.view();
                view.suspects.remove(&node);
                view.linked.insert(node, link.welcome.limits.batch_bytes_max);
                view.batch_bytes_max = view.linked.values().min().copied();
                drop(view);
                tracing::debug!(%node, boot_epoch = %link.welcome.boot_epoch, "connected");
                *slot = Some(link.clone());
                Ok(link)
            }
            Err(error) => {
                self.suspect(node);
                Err(error)
            }
        }
    }

    async fn dial(&self, node: NodeId) -> Result<Arc<Link>, CallError> {
        let addresses = self.view().addresses(node);
        if addresses.is_empty() {
            return Err(CallError::NotSent { reason: format!("node {node}: its address is unknown") });
        }
        self.dialer.dial(node, &addresses, &self.options).await
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.view().is_suspect(node)
    }

    pub(crate) fn suspect(&self, node: NodeId) {
        let mut view = self.view();
        view.suspects.insert(node, Instant::now() + SUSPECT);
        view.linked.remove(&node);
    }

    /// Asks the other nodes whether another node leads a log now. Used when `node` has not answered
    /// for a long time, so the client does not trust its own claim to lead.
    pub(crate) async fn is_replaced(
        self: &Arc<Self>,
        node: NodeId,
        channel: &str,
        log: LogId,
        deadline: Instant,
    ) -> bool {
        let until = deadline.max(Instant::now() + SUSPECT);
        self.view().suspects.insert(node, until);
        // If no node answers, keep the current leader.
        drop(self.refresh(Some(vec![channel.to_owned()]), deadline).await);

        let is_replaced = self.known_leader(channel, log).is_some_and(|leader| leader != node);
        let mut view = self.view();
        // A parallel call for another log may have made the node suspect again. Keep that mark.
        if !is_replaced && view.suspects.get(&node) == Some(&until) {
            view.suspects.remove(&node);
        }
        is_replaced
    }

    fn view(&self) -> parking_lot::MutexGuard<'_, View> {
        self.view.lock()
    }
}

fn metadata_of(node: NodeId, frame: AnswerFrame) -> Result<MetadataInfo, CallError> {
    let failed = |reason: String| Err(CallError::Sent { reason: format!("node {node}: {reason}") });
    match frame.answer {
        Ok(Answer::Metadata(info)) => Ok(info),
        Ok(_) => failed("it answers with something else".to_owned()),
        Err(reply) => failed(reply.to_string()),
    }
}

#[cfg(test)]
mod tests;
