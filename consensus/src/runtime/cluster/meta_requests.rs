//! Requests to the leader of the meta group, and its answers.
//!
//! A node registers, joins, reports and requests new replicas with commands for the meta group:
//! 1. If the node leads the meta group, it proposes the command itself.
//! 2. Otherwise it sends the command to the leader. If it does not know the leader, it asks any
//!    node that it can reach, and that node names the leader.
//! 3. The receiver checks that the sender may send the command, and proposes it. Commands about a
//!    node must come from that node. Only members may report about groups.
//!
//! Each attempt has a time limit. Nothing is retried here, because every caller checks again later
//! what is still to be done.
//!
//! `super::question` has the format of requests.
//!
//! The answer to a command is one byte for its status, then its content. Numbers have 8 bytes,
//! little-endian:
//!
//! | status | meaning | content |
//! |---:|---|---|
//! | 0 | done | the sender's replica of the meta group if it was registered or replaced, else nothing |
//! | 1 | refused | reason, as text |
//! | 2 | refused, because the sender's data is outdated | reason, as text |
//! | 3 | the receiver does not lead the meta group | node id of the leader; all ones if unknown |
//! | 4 | not possible now | reason, as text |
//! | 5 | refused permanently | reason, as text |
//! | 6 | done | the new producer id |

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, ProducerId, ReplicaId};

use super::question::{AskRefusal, Question};
use super::readiness;
use crate::apply::Catalogue;
use crate::apply::catalogue::group_placement::{LOST_STATE, UNBOUND};
use crate::apply::catalogue::node_state::NodeState;
use crate::core::ProposeError;
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::entry::{Command, MetaCommand, NodeRecord};
use crate::outcome::{Outcome, Refusal};
use crate::placement::may_start;
use crate::runtime::handle::{NodeHandle, WeakHandle};
use crate::transport::{AskSource, Asker, LaterAnswer, Network, TransportError};

/// How long the leader waits until a command is applied.
const ANSWER_PATIENCE: Duration = Duration::from_secs(2);
/// Time limit of one attempt.
const PATIENCE: Duration = Duration::from_secs(3);
/// Maximum number of nodes that one attempt asks.
const HOPS_MAX: usize = 4;
/// Stands for an unknown leader in an answer.
const UNKNOWN_LEADER: u64 = u64::MAX;

/// Result of a command that was sent to the leader of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardOutcome {
    /// The command was applied. A node that registered or replaced its replica of the meta group
    /// gets the id of that replica.
    Done(Option<ReplicaId>),
    /// A new producer id, which no other producer has.
    Producer(ProducerId),
    /// The command was refused.
    Refused(String),
    /// The command was refused, because the cluster knows newer data about the sender.
    Stale(String),
    /// The command was refused, because the cluster has retired the sender's data directory.
    Retired(String),
    /// Another node leads the meta group; `None` if it is unknown.
    NotLeader(Option<NodeId>),
    /// The command may have been applied or not: send it again.
    NotNow(String),
}

impl ForwardOutcome {
    /// Translates the result of the proposal.
    #[must_use]
    pub fn of(result: Result<Outcome, ProposeError>) -> Self {
        #[cfg(feature = "defects")]
        if let Ok(Outcome::Refused(unknown @ Refusal::UnknownReplica { .. })) = &result
            && plays(Defect::RefuseRepeatedReplacement)
        {
            return Self::Refused(unknown.to_string());
        }
        match result {
            Ok(Outcome::Refused(stale @ (Refusal::StaleNode { .. } | Refusal::OtherIncarnation { .. }))) => {
                Self::Stale(stale.to_string())
            }
            Ok(Outcome::Refused(retired @ Refusal::IncarnationRetired { .. })) => {
                Self::Retired(retired.to_string())
            }
            // The replica was already replaced, and the old one has been forgotten since. The
            // sender has not received the first answer.
            Ok(Outcome::Refused(Refusal::UnknownReplica { .. })) => Self::Done(None),
            // The group soon switches to the newest apply version that all nodes support.
            Ok(Outcome::Refused(early @ Refusal::ApplyVersionTooLow { .. })) => {
                Self::NotNow(early.to_string())
            }
            Ok(Outcome::Refused(refusal)) => Self::Refused(refusal.to_string()),
            Ok(Outcome::ProducerMinted(producer)) => Self::Producer(producer),
            // Another client may have created the channel at the same time.
            Ok(Outcome::ChannelsCreated(created)) => {
                let refusals = created.into_iter().filter_map(Result::err);
                let mut others = refusals.filter(|why| !matches!(why, Refusal::ChannelExists { .. }));
                others.next().map_or(Self::Done(None), |refusal| Self::Refused(refusal.to_string()))
            }
            Ok(_) => Self::Done(None),
            Err(error @ (ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. })) => {
                Self::NotLeader(error.leader())
            }
            Err(error) => Self::NotNow(error.to_string()),
        }
    }

    fn encode(&self) -> Bytes {
        let (status, rest) = match self {
            Self::Done(None) => (0, Vec::new()),
            Self::Done(Some(replica)) => (0, replica.get().to_le_bytes().to_vec()),
            Self::Refused(text) => (1, text.clone().into_bytes()),
            Self::Stale(text) => (2, text.clone().into_bytes()),
            Self::NotLeader(leader) => (3, leader.map_or(UNKNOWN_LEADER, NodeId::get).to_le_bytes().to_vec()),
            Self::NotNow(text) => (4, text.clone().into_bytes()),
            Self::Retired(text) => (5, text.clone().into_bytes()),
            Self::Producer(producer) => (6, producer.get().to_le_bytes().to_vec()),
        };
        [vec![status], rest].concat().into()
    }

    fn decode(bytes: &[u8]) -> Self {
        let unread = || Self::NotNow("the response cannot be decoded".to_owned());
        let Some((status, rest)) = bytes.split_first() else { return unread() };
        let text = || String::from_utf8_lossy(rest).into_owned();
        match (status, rest.first_chunk()) {
            (0, replica) => Self::Done(replica.map(|replica| ReplicaId(u64::from_le_bytes(*replica)))),
            (1, _) => Self::Refused(text()),
            (2, _) => Self::Stale(text()),
            (3, Some(leader)) => Self::NotLeader(
                Some(NodeId(u64::from_le_bytes(*leader))).filter(|node| node.get() != UNKNOWN_LEADER),
            ),
            (4, _) => Self::NotNow(text()),
            (5, _) => Self::Retired(text()),
            (6, Some(producer)) => Self::Producer(ProducerId(i64::from_le_bytes(*producer))),
            (_, _) => unread(),
        }
    }
}

/// Has the leader of the meta group apply `command`. Makes one attempt with a time limit.
pub(in crate::runtime) async fn ask_leader(node: &NodeHandle, command: MetaCommand) -> ForwardOutcome {
    let within = node.shared.executor.timeout(PATIENCE, attempt(node, command));
    within.await.unwrap_or_else(|_| ForwardOutcome::NotNow("no response in time".to_owned()))
}

/// As [`ask_leader`], for a command of a client. If the link to the leader is dead, a peer relays the
/// command. The client may be connected to no other node than this one.
async fn forward(node: &NodeHandle, command: MetaCommand) -> ForwardOutcome {
    let route = node.shared.peer_views.leader(GroupId::META).filter(|(_, leader)| {
        node.leader(GroupId::META).is_none() && !node.connected_peers().contains(leader)
    });
    let (Some((peer, _)), Some(transport)) = (route, node.transport()) else {
        return ask_leader(node, command).await;
    };
    let asked = transport.ask(peer, Question::Relay(command).encode());
    match node.shared.executor.timeout(PATIENCE, asked).await {
        Ok(Ok(answer)) => ForwardOutcome::decode(&answer),
        Ok(Err(error)) => ForwardOutcome::NotNow(error.to_string()),
        Err(_) => ForwardOutcome::NotNow("no response in time".to_owned()),
    }
}

async fn attempt(node: &NodeHandle, command: MetaCommand) -> ForwardOutcome {
    let here = node.identity().node;
    let leader = node.leader(GroupId::META);
    if leader == Some(here) {
        let submitted = node.submit(GroupId::META, Command::Meta(command), ANSWER_PATIENCE);
        return ForwardOutcome::of(submitted.await);
    }
    match node.transport() {
        Some(transport) => follow_hints(transport, leader, &Question::Propose(command).encode()).await,
        None => ForwardOutcome::NotLeader(None),
    }
}

/// Asks the leader if it is known, otherwise any reachable node. Then asks the nodes that the
/// answers name.
async fn follow_hints(transport: &dyn Network, leader: Option<NodeId>, question: &Bytes) -> ForwardOutcome {
    // Members first, because guests know less about the cluster.
    let mut reachable = transport.reachable();
    reachable.sort_by_key(|(_, member)| !member);
    let mut others = reachable.into_iter().map(|(hello, _)| hello.node);
    let mut next = leader.or_else(|| others.next());
    let mut last = ForwardOutcome::NotLeader(None);
    for _ in 0..HOPS_MAX {
        let Some(node) = next else { return last };
        last = match transport.ask(node, question.clone()).await {
            Ok(answer) => ForwardOutcome::decode(&answer),
            Err(error) => ForwardOutcome::NotNow(error.to_string()),
        };
        next = match &last {
            ForwardOutcome::Done(_)
            | ForwardOutcome::Producer(_)
            | ForwardOutcome::Refused(_)
            | ForwardOutcome::Stale(_)
            | ForwardOutcome::Retired(_) => return last,
            ForwardOutcome::NotLeader(Some(leader)) if *leader != node => Some(*leader),
            ForwardOutcome::NotLeader(_) | ForwardOutcome::NotNow(_) => others.find(|other| *other != node),
        };
    }
    last
}

/// Answers the requests of other nodes.
pub(in crate::runtime) struct Answers {
    /// Set once the node runs. Until then, all requests are refused.
    pub(in crate::runtime) node: Arc<OnceLock<WeakHandle>>,
}

impl AskSource for Answers {
    fn ask(&self, peer: Asker, request: Bytes) -> LaterAnswer {
        let node = self.node.get().and_then(WeakHandle::upgrade);
        Box::pin(async move {
            let node = node.ok_or(AskRefusal::NotRunning)?;
            let command = match Question::decode(request)? {
                Question::Propose(command) => command,
                Question::MyReplicas => return Ok(readiness::answer(&node, peer.hello.node)),
                Question::Time => return Ok(node.clock().wall().get().to_le_bytes().to_vec().into()),
                Question::Runs(group, replica) => {
                    let status = node.status(group);
                    let runs = status.is_some_and(|found| found.replica == replica && found.halted.is_none());
                    return Ok(vec![u8::from(runs)].into());
                }
                Question::MayReplace(group, replica) => {
                    let may = readiness::lets_replace(&node, peer.hello.node, (group, replica)).await;
                    return Ok(vec![u8::from(may)].into());
                }
                // The catalogue of a guest may have another history.
                Question::CatalogueIndex | Question::View(_) | Question::Relay(_) if !peer.member => {
                    return Ok(Bytes::new());
                }
                Question::CatalogueIndex => return Ok(node.tell_catalogue_index().await),
                Question::View(groups) => return Ok(node.tell_view(peer.hello.node, groups)),
                Question::Relay(command) => {
                    check_sender(&node, &peer, &command)?;
                    return Ok(ask_leader(&node, command).await.encode());
                }
            };
            check_sender(&node, &peer, &command)?;
            if let Some(taken) = node_id_taken(&node, &command) {
                return Ok(ForwardOutcome::Refused(taken.to_string()).encode());
            }
            // Without a working replica of the meta group, the sender has no catalogue that lists
            // its new replica.
            let needs_replica = matches!(
                &command,
                MetaCommand::JoinNode(_)
                    | MetaCommand::RegisterNode(_)
                    | MetaCommand::ReplaceReplica { group: GroupId::META, .. }
            );
            let submitted = node.submit(GroupId::META, Command::Meta(command), ANSWER_PATIENCE);
            let mut asked = ForwardOutcome::of(submitted.await);
            if let (ForwardOutcome::Done(replica), true) = (&mut asked, needs_replica) {
                *replica = meta_replica_of(&node, peer.hello.node, peer.hello.incarnation).await;
            }
            Ok(asked.encode())
        })
    }
}

/// Checks that the sender may send this command. It may change only its own data, and may report
/// about groups if it is a member.
#[expect(clippy::wildcard_enum_match_arm, reason = "a command that is not listed is refused")]
fn check_sender(node: &NodeHandle, peer: &Asker, command: &MetaCommand) -> Result<(), AskRefusal> {
    let hello = &peer.hello;
    let refused = |what| Err(AskRefusal::NotAllowed { node: hello.node, what });
    let of_itself = |record: &NodeRecord| {
        record.node == hello.node
            && record.incarnation == hello.incarnation
            && record.boot_epoch == hello.boot_epoch
    };
    match command {
        MetaCommand::RegisterNode(record) | MetaCommand::JoinNode(record) if of_itself(record) => {
            same_cluster(node, peer.origin)
        }
        MetaCommand::RegisterNode(record) | MetaCommand::JoinNode(record) => {
            let (node, other) = (hello.node, record.node);
            Err(AskRefusal::OtherNode { node, other })
        }
        MetaCommand::ReplaceReplica { group, lost } => {
            let catalogue = node.catalogue();
            let replica = catalogue.group(*group).and_then(|placement| placement.replicas.get(lost));
            // The sender may repeat the request if it has not received the answer, even after the
            // lost replica has been forgotten.
            let same = |known: Incarnation| known == hello.incarnation || known == LOST_STATE;
            let own = replica.is_none_or(|known| known.node == hello.node && same(known.incarnation));
            if own { Ok(()) } else { refused("the replacement of another node's replica") }
        }
        MetaCommand::ReportMembers { .. } | MetaCommand::ReportLogs { .. } => match peer.member {
            true => Ok(()),
            false => refused("a report before it has joined"),
        },
        // For clients that may send a request to any node, such as those of Kafka.
        MetaCommand::CreateChannels { .. }
        | MetaCommand::ChangeChannel { .. }
        | MetaCommand::ChangeDefaults { .. }
        | MetaCommand::DeleteChannels(_)
        | MetaCommand::MintProducer
            if peer.member =>
        {
            Ok(())
        }
        _ => refused("a command that nodes do not send"),
    }
}

/// Refuses a new data directory for a node id while the node with the old directory is connected,
/// or was a moment ago.
fn node_id_taken(node: &NodeHandle, command: &MetaCommand) -> Option<TransportError> {
    #[cfg(feature = "defects")]
    if plays(Defect::AcceptSecondMachine) {
        return None;
    }
    let MetaCommand::JoinNode(record) = command else { return None };
    let known = node.catalogue().member(record.node).map(|known| (known.incarnation, known.state));
    let (seen, state) = known?;
    let replaces = seen != record.incarnation && seen != UNBOUND && state != NodeState::Removed;
    let (node, lost) = (record.node, node.shared.recent_peers.may_be_lost(record.node));
    (replaces && !lost).then_some(TransportError::NodeIdTaken { node, found: record.incarnation, seen })
}

/// Refuses a node that belongs to another cluster with the same certificate authority. Its
/// catalogue has another origin.
fn same_cluster(node: &NodeHandle, theirs: Option<Incarnation>) -> Result<(), AskRefusal> {
    let ours = node.catalogue().origin();
    match theirs {
        Some(theirs) if ours != Some(theirs) => {
            let node = node.identity().node;
            let (ours, theirs) = (theirs, ours.unwrap_or(UNBOUND));
            // The sender gets this error, so `ours` and `theirs` are swapped.
            Err(TransportError::OtherOrigin { node, ours, theirs }.into())
        }
        Some(_) | None => Ok(()),
    }
}

/// The replica of the meta group that a node may start. Waits up to 1 s until the catalogue on this node
/// lists it, and until its predecessor is not needed any more.
async fn meta_replica_of(node: &NodeHandle, asking: NodeId, incarnation: Incarnation) -> Option<ReplicaId> {
    const PATIENCE: Duration = Duration::from_secs(1);
    let mut catalogue = node.watch_catalogue();
    let replica = |catalogue: &Catalogue| may_start(catalogue, GroupId::META, asking, incarnation);
    let there = catalogue.wait_for(|catalogue| replica(catalogue).is_some());
    let there = node.shared.executor.timeout(PATIENCE, there).await.ok()?.ok()?;
    replica(&there)
}

impl NodeHandle {
    /// Has the meta group apply `command`, even if another node leads that group. Members can use
    /// this to create, change and delete channels, and to get producer ids. Makes one attempt of at
    /// most 3 s.
    pub async fn forward_to_meta(&self, command: MetaCommand) -> ForwardOutcome {
        forward(self, command).await
    }
}

#[cfg(test)]
mod tests;
