//! Only the leader of the meta group can change the catalogue (the cluster's replicated metadata), but every
//! node needs changes. This module forwards commands to that leader, and answers the requests of other nodes.
//!
//! A node registers, joins, reports and requests new replicas with commands for the meta group:
//! 1. If the node leads the meta group, it proposes the command itself.
//! 2. Otherwise it sends the command to the leader. If it does not know the leader, it asks any node that it
//!    can reach, and that node names the leader.
//! 3. The receiver checks that the sender may send the command ([`Proposer`]), and proposes it.
//!
//! Each attempt has a time limit. The node's own tasks make one attempt, because they check again later what
//! is still to be done. [`NodeHandle::change_catalogue`] repeats the attempts for a client. An attempt ends
//! at the first unknown outcome, because the command may have been applied. So only `change_catalogue` must
//! remember that an earlier attempt had an unknown outcome.
//!
//! `super::question` has the format of requests and answers.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::transport::{
    ANSWER_BYTES_MAX, AnswerFuture, AskSource, Asker, Network, TransportError,
};
use tidelog_engine::seeded;
use tidelog_state::cluster::{LOST_STATE, NodeRecord, NodeState, UNBOUND};
use tidelog_state::command::{Command, MetaCommand, Proposer};
use tidelog_state::groups::OpaqueBytes;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::versions::refuse_new;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, ReplicaId};

use super::question::{AskRefusal, Question};
use super::readiness;
use crate::placement::{may_start, reports};
use crate::runtime::handle::{NodeHandle, WeakHandle};

/// The leader waits at least this long until a command is applied.
const ANSWER_MIN: Duration = Duration::from_secs(2);
/// An attempt has this much more time, for the way to the leader and back.
const HOPS_TIME: Duration = Duration::from_secs(1);
/// Maximum number of nodes that one attempt asks.
const HOPS_MAX: usize = 4;
/// Pause between two attempts of [`NodeHandle::change_catalogue`].
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest reason in an answer.
const REASON_BYTES_MAX: usize = 4096;

encode_enum! {
    /// Result of a command that was sent to the leader of the meta group.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) enum ForwardOutcome {
        /// The leader applied the command. A node that registered, or replaced its replica of the meta group, gets
        /// the id of that replica.
        1 = Applied { outcome: Outcome, replica: Option<ReplicaId> },
        /// Another machine has the node id of the sender. The command was not proposed.
        2 = Refused { reason: String as text REASON_BYTES_MAX },
        /// Another node leads the meta group; `None` if it is unknown. The command was not proposed.
        3 = NotLeader(leader: Option<NodeId>),
        /// The command was not applied, and never will be. Send it again.
        4 = NotNow { reason: String as text REASON_BYTES_MAX },
        /// The command may have been applied, or may still be.
        5 = Unknown { reason: String as text REASON_BYTES_MAX },
    }
}

impl ForwardOutcome {
    /// Translates the result of the proposal.
    #[must_use]
    pub(crate) fn of(result: Result<Outcome, ProposeError>) -> Self {
        match result {
            // The group soon switches to the newest apply version that all nodes support.
            Ok(Outcome::Refused(early @ Refusal::ApplyVersionTooLow { .. })) => {
                Self::NotNow { reason: early.to_string() }
            }
            Ok(outcome) => Self::Applied { outcome, replica: None },
            Err(error @ (ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. })) => {
                Self::NotLeader(error.leader())
            }
            Err(error @ ProposeError::MayHaveCommitted { .. }) => Self::Unknown { reason: error.to_string() },
            Err(error) => Self::NotNow { reason: error.to_string() },
        }
    }

    /// Translates the answer of another node.
    fn of_answer(answer: Result<Bytes, TransportError>) -> Self {
        match answer {
            Ok(bytes) => Self::from_bytes(&bytes).unwrap_or_else(|error| Self::Unknown {
                reason: format!("the answer is not valid: {error}"),
            }),
            // The request was not sent, or the receiver refused it before a proposal.
            Err(
                error @ (TransportError::NotConnected { .. }
                | TransportError::UnknownNode { .. }
                | TransportError::BulkRefused { .. }),
            ) => Self::NotNow { reason: error.to_string() },
            Err(error) => Self::Unknown { reason: error.to_string() },
        }
    }

    fn timed_out() -> Self {
        Self::Unknown { reason: "no response in time".to_owned() }
    }

    fn encode(&self) -> Bytes {
        let answer = self.to_bytes();
        // The transport would refuse a longer answer, and a refusal means that nothing was proposed.
        if answer.len() > ANSWER_BYTES_MAX {
            return Self::Unknown { reason: "the outcome is too long for an answer".to_owned() }.to_bytes();
        }
        answer
    }

    fn into_result(self) -> Result<Outcome, ProposeError> {
        let group = GroupId::META;
        match self {
            Self::Applied { outcome, .. } => Ok(outcome),
            Self::NotLeader(leader) => Err(ProposeError::not_leader(group, leader)),
            Self::Refused { reason } | Self::NotNow { reason } => {
                tracing::debug!(%reason, "the meta group did not get a forwarded command");
                Err(ProposeError::NotReady { group })
            }
            Self::Unknown { reason } => {
                tracing::debug!(%reason, "the outcome of a forwarded command is unknown");
                Err(ProposeError::MayHaveCommitted { group })
            }
        }
    }
}

/// Whether the sender of a registration or replacement has a replica of the meta group after this outcome.
fn grants_replica(outcome: &Outcome) -> bool {
    // The replica was already replaced, and the old one has been forgotten since. The sender has not received
    // the first answer.
    let is_repeated = matches!(outcome, Outcome::Refused(Refusal::UnknownReplica { .. }))
        && !seeded!(RefuseRepeatedReplacement);
    is_repeated || !matches!(outcome, Outcome::Refused(_))
}

/// Whether a command, or a part of it, was refused. The deletion of a channel that is gone has reached its goal.
fn is_refusal(outcome: &Outcome) -> bool {
    let is_left =
        |result: &Result<(), Refusal>| !matches!(result, Ok(()) | Err(Refusal::UnknownGeneration { .. }));
    matches!(outcome, Outcome::Refused(_))
        || matches!(outcome, Outcome::ChannelsDeleted(results) if results.iter().any(is_left))
}

/// How long the leader waits until a command is applied. On slow machines, a fixed time would end every attempt too early.
fn answer_timeout(node: &NodeHandle) -> Duration {
    ANSWER_MIN.max(node.shared.published.election_timeout())
}

/// Time limit of one attempt.
fn attempt_timeout(node: &NodeHandle) -> Duration {
    answer_timeout(node).saturating_add(HOPS_TIME)
}

/// Has the leader of the meta group apply `command`. Makes one attempt with a time limit.
pub(in crate::runtime) async fn ask_leader(node: &NodeHandle, command: MetaCommand) -> ForwardOutcome {
    let within = node.shared.executor.timeout(attempt_timeout(node), attempt(node, command));
    within.await.unwrap_or_else(|_| ForwardOutcome::timed_out())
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
    let asked = transport.ask(peer, Question::Relay(command).to_bytes());
    let answer = node.shared.executor.timeout(attempt_timeout(node), asked).await;
    answer.map_or_else(|_| ForwardOutcome::timed_out(), ForwardOutcome::of_answer)
}

async fn attempt(node: &NodeHandle, command: MetaCommand) -> ForwardOutcome {
    let here = node.identity().node;
    let leader = node.leader(GroupId::META);
    if leader == Some(here) {
        let submitted = node.submit(GroupId::META, Command::Meta(command), answer_timeout(node));
        return ForwardOutcome::of(submitted.await);
    }

    match node.transport() {
        Some(transport) => follow_hints(transport, leader, command).await,
        None => ForwardOutcome::NotLeader(None),
    }
}

/// Asks the leader if it is known, otherwise any reachable node. Then asks the nodes that the
/// answers name.
async fn follow_hints(
    transport: &dyn Network,
    leader: Option<NodeId>,
    command: MetaCommand,
) -> ForwardOutcome {
    let question = Question::Propose(command).to_bytes();
    // Members first, because nodes that have not joined know less about the cluster.
    let mut reachable = transport.reachable();
    reachable.sort_by_key(|(_, member)| !member);

    let mut others = reachable.into_iter().map(|(hello, _)| hello.node);
    let mut next = leader.or_else(|| others.next());
    let mut last = ForwardOutcome::NotLeader(None);
    for _ in 0..HOPS_MAX {
        let Some(node) = next else { break };
        last = ForwardOutcome::of_answer(transport.ask(node, question.clone()).await);
        next = match &last {
            ForwardOutcome::Applied { .. }
            | ForwardOutcome::Refused { .. }
            | ForwardOutcome::Unknown { .. } => break,
            ForwardOutcome::NotLeader(Some(leader)) if *leader != node => Some(*leader),
            ForwardOutcome::NotLeader(_) | ForwardOutcome::NotNow { .. } => {
                others.find(|other| *other != node)
            }
        };
    }
    last
}

impl NodeHandle {
    /// Has the meta group apply `command`, whichever node leads it, and returns the outcome. Members can create,
    /// change and delete channels this way, and get producer ids. This node's catalogue may lack the change for a
    /// moment longer.
    ///
    /// Retries for the time `within`, for example during an election. An attempt that has begun may take 3 s more,
    /// or longer on slow machines.
    ///
    /// # Errors
    /// [`ProposeError::MayHaveCommitted`] if an attempt has an unknown outcome, and no later one succeeds. A command that is
    /// not [repeatable](MetaCommand::is_repeatable) gets no later one. After other errors and after a refusal, no attempt has
    /// changed anything, and none will.
    pub async fn change_catalogue(
        &self,
        command: MetaCommand,
        within: Duration,
    ) -> Result<Outcome, ProposeError> {
        let group = GroupId::META;
        let clock = self.clock();
        if let Some(refusal) = refuse_new(&Command::Meta(command.clone()), || self.catalogue()) {
            return Ok(Outcome::Refused(refusal));
        }

        let deadline = clock.now().saturating_add(within);
        let mut unknown = None;
        loop {
            let result = if self.leader(group) == Some(self.identity().node) {
                let left = deadline.saturating_sub(clock.now()).max(answer_timeout(self));
                self.submit(group, Command::Meta(command.clone()), left).await
            } else {
                forward(self, command.clone()).await.into_result()
            };

            let error = match result {
                Ok(Outcome::Refused(Refusal::ApplyVersionTooLow { .. })) => ProposeError::NotReady { group },
                // The earlier attempt may be the reason for this refusal, or may still be applied.
                Ok(outcome) if is_refusal(&outcome) => return unknown.map_or(Ok(outcome), Err),
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };

            if matches!(error, ProposeError::MayHaveCommitted { .. }) {
                unknown = Some(error);
            }

            let is_final = matches!(error, ProposeError::TooLarge { .. })
                || unknown.is_some() && !command.is_repeatable()
                || *self.watch_stopping().borrow();
            if is_final || clock.now() >= deadline {
                return Err(unknown.unwrap_or(error));
            }
            self.shared.executor.sleep(RETRY_PAUSE).await;
        }
    }
}

/// Answers the requests of other nodes.
pub(in crate::runtime) struct RequestHandler {
    /// Set once the node runs. Until then, all requests are refused.
    pub(in crate::runtime) node: Arc<OnceLock<WeakHandle>>,
}

impl AskSource for RequestHandler {
    fn ask(&self, peer: Asker, request: Bytes) -> AnswerFuture {
        let node = self.node.get().and_then(WeakHandle::upgrade);
        Box::pin(async move {
            let node = node.ok_or(AskRefusal::NotRunning)?;
            let command = match Question::from_bytes(&request).map_err(|_| AskRefusal::UnknownKind)? {
                Question::Propose(command) => command,
                Question::MyReplicas => return Ok(reports(peer.hello.node, &node.group_status()).to_bytes()),
                Question::TimeReport => return Ok(node.time_report().to_bytes()),
                Question::Standing(confirms) => return Ok(standing(&node, confirms)),
                Question::Predecessor => return Ok(or_empty(node.predecessor_of(peer.hello).await)),
                Question::Content(groups) => {
                    return Ok(OpaqueBytes(node.catalogue().content_of(&groups).into()).to_bytes());
                }
                Question::Keys => return Ok(node.keyring().report().to_bytes()),
                Question::DamagedGroups => return Ok(node.damaged_groups().to_bytes()),
                Question::IsRetired => {
                    return Ok(node.catalogue().is_retired(peer.hello.incarnation).to_bytes());
                }
                Question::Runs((group, replica)) => {
                    let status = node.status(group);
                    let runs = status.is_some_and(|found| found.replica == replica && found.halted.is_none());
                    return Ok(runs.to_bytes());
                }
                Question::MayReplace((group, replica)) => {
                    return Ok(readiness::lets_replace(&node, peer.hello.node, group, replica)
                        .await
                        .to_bytes());
                }
                // A node that is not a member may have a catalogue with another history.
                Question::CatalogueIndex | Question::View(_) | Question::Relay(_) | Question::Broker(_)
                    if !peer.member =>
                {
                    return Ok(Bytes::new());
                }
                Question::Copies(_) | Question::Load | Question::Checkpoints(_) if !peer.member => {
                    return Ok(Bytes::new());
                }
                Question::Checkpoints(groups) => {
                    node.propose_checkpoints(&groups);
                    return Ok(Bytes::new());
                }
                Question::Load => return Ok(or_empty(node.load_report().await)),
                Question::Copies(request) => return Ok(node.answer_copies(request).await),
                Question::CatalogueIndex => return Ok(or_empty(node.own_catalogue_index().await)),
                Question::LedGroups => return Ok(or_empty(peer.member.then(|| node.led_terms()))),
                Question::View(groups) => return Ok(node.view_for(peer.hello.node, groups).to_bytes()),
                Question::Broker(request) => return Ok(node.answer_broker(request.0).await),
                Question::Relay(command) => {
                    check_sender(&node, &peer, &command)?;
                    return Ok(ask_leader(&node, command).await.encode());
                }
            };

            check_sender(&node, &peer, &command)?;
            if let Some(taken) = node_id_taken(&node, &command) {
                return Ok(ForwardOutcome::Refused { reason: taken.to_string() }.encode());
            }

            // Without a working replica of the meta group, the sender has no catalogue that lists
            // its new replica.
            let needs_replica = matches!(
                &command,
                MetaCommand::JoinNode(_)
                    | MetaCommand::RegisterNode(_)
                    | MetaCommand::ReplaceReplica { group: GroupId::META, .. }
            );

            let submitted = node.submit(GroupId::META, Command::Meta(command), answer_timeout(&node));
            let mut asked = ForwardOutcome::of(submitted.await);
            if let ForwardOutcome::Applied { outcome, replica } = &mut asked
                && needs_replica
                && grants_replica(outcome)
            {
                *replica = meta_replica_of(&node, peer.hello.node, peer.hello.incarnation).await;
            }
            Ok(asked.encode())
        })
    }
}

/// The answer to [`Question::Standing`].
fn standing(node: &NodeHandle, confirms: bool) -> Bytes {
    or_empty(node.shared.founding.answer(node.identity().incarnation, confirms))
}

/// An empty answer says that this node does not know.
fn or_empty(answer: Option<impl Field>) -> Bytes {
    answer.map(|known| known.to_bytes()).unwrap_or_default()
}

/// Checks that the sender may send this command, according to the table of commands.
fn check_sender(node: &NodeHandle, peer: &Asker, command: &MetaCommand) -> Result<(), AskRefusal> {
    let refused = |what| Err(AskRefusal::NotAllowed { node: peer.hello.node, what });
    match command.plain().proposer() {
        Proposer::Member if peer.member => Ok(()),
        Proposer::Member => refused("a change of the catalogue before it has joined"),
        Proposer::Leader => refused("a command that nodes do not send"),
        Proposer::Subject => check_subject(node, peer, command),
    }
}

/// Checks that the command is about the sender.
#[expect(clippy::wildcard_enum_match_arm, reason = "a command without a known subject is refused")]
fn check_subject(node: &NodeHandle, peer: &Asker, command: &MetaCommand) -> Result<(), AskRefusal> {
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
            let node = hello.node;
            let other = record.node;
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
        _ => refused("a command about another node"),
    }
}

/// Refuses a new data directory for a node id while the node with the old directory is connected,
/// or was a moment ago.
fn node_id_taken(node: &NodeHandle, command: &MetaCommand) -> Option<TransportError> {
    if seeded!(AcceptSecondMachine) {
        return None;
    }

    let MetaCommand::JoinNode(record) = command else { return None };
    let known = node.catalogue().member(record.node).map(|known| (known.incarnation, known.state));
    let (seen, state) = known?;
    let replaces = seen != record.incarnation && seen != UNBOUND && state != NodeState::Removed;
    let lost = node.shared.recent_peers.may_be_lost(record.node);
    let node = record.node;
    (replaces && !lost).then_some(TransportError::NodeIdTaken { node, found: record.incarnation, seen })
}

/// Refuses a node that belongs to another cluster with the same certificate authority. Its
/// catalogue has another origin.
fn same_cluster(node: &NodeHandle, theirs: Option<Incarnation>) -> Result<(), AskRefusal> {
    let ours = node.catalogue().origin();
    match theirs {
        Some(theirs) if ours != Some(theirs) => {
            let node = node.identity().node;
            // The sender gets this error, so `ours` and `theirs` are swapped.
            Err(TransportError::OtherOrigin { node, ours: theirs, theirs: ours.unwrap_or(UNBOUND) }.into())
        }
        Some(_) | None => Ok(()),
    }
}

/// The replica of the meta group that a node may start. Waits up to 1 s until the catalogue on this node
/// lists it, and until its predecessor is not needed any more.
async fn meta_replica_of(node: &NodeHandle, asking: NodeId, incarnation: Incarnation) -> Option<ReplicaId> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let mut catalogue = node.watch_catalogue();
    let replica = |catalogue: &Catalogue| may_start(catalogue, GroupId::META, asking, incarnation);
    let there = catalogue.wait_for(|catalogue| replica(catalogue).is_some());
    let there = node.shared.executor.timeout(TIMEOUT, there).await.ok()?.ok()?;
    replica(&there)
}

#[cfg(test)]
mod tests;
