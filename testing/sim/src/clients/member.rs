//! A member of a consumer group. It joins, gets partitions, commits offsets for them, and follows each error code as
//! Kafka's clients do.
//!
//! Now and then its process leaves the group and restarts, crashes, or stalls for longer than its session. After all
//! faults, it stays until every partition has a member and it has committed once. Then it leaves for good.
//!
//! It tells the checker which partitions it holds. It reads no records: its offsets are made up.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_messages::kafka::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ErrorCode, JoinGroupRequest,
    JoinGroupRequestProtocol, JoinGroupResponse, SyncGroupRequest, SyncGroupRequestAssignment,
    TopicPartitions,
};
use tidelog_wire::ids::NodeId;

use super::protocol::{Call, GroupRequest, Position, Request, Response, Sender, Share};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::node::{SESSION_MICROS, SESSION_MS};
use crate::oracle::Violation;
use crate::schedule::Micros;

/// The value of `group.protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// With an eager assignor: a member gives up all partitions before it joins.
    Classic,
    /// KIP-848.
    Consumer,
}

#[derive(Debug)]
enum Phase {
    Joining,
    /// Only in a classic group. The leader has the assignments of all members.
    Syncing(Vec<SyncGroupRequestAssignment>),
    Stable,
    /// Its process does nothing until this time. If it has not ended, it still believes that it has its partitions.
    Away {
        until: Micros,
        has_ended: bool,
    },
    Gone,
}

#[derive(Debug)]
pub(super) struct Member {
    protocol: Protocol,
    group: String,
    topic: String,
    sender: Sender,
    coordinator: Option<NodeId>,
    phase: Phase,
    /// The partitions that it reads.
    held: BTreeSet<Share>,
    /// Those of them that it must release.
    revoked: BTreeSet<Share>,
    /// Whether the coordinator is known to have everything that a heartbeat can tell.
    is_known: bool,
    /// What it has sent as a commit last.
    position: Option<Position>,
    has_committed_in_calm: bool,
}

impl Client for Member {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle()
            && let Some(request) = self.next_request(context)
        {
            context.send(self.coordinator, Request::Group(self.group.clone(), request));
        }
        context.chance.between(20_000, 150_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        let Request::Group(_, request) = &call.request else { return Ok(()) };
        match (request, response) {
            (_, Response::Coordinator(node)) => self.coordinator = Some(node),
            // The answer to its last request as a member.
            (_, _) if matches!(self.phase, Phase::Away { .. } | Phase::Gone) => {}
            (_, Response::Joined(joined)) => self.joined(joined, context.settings.partitions),
            (_, Response::Synced(assignment)) => {
                self.phase = Phase::Stable;
                context.coverage.note(CoverageEvent::ClassicAssigned);
                let share = |partition: &u8| Share { topic: None, partition: i32::from(*partition) };
                self.held = assignment.iter().map(share).collect();
                context.oracles.membership.takes(context.id, &self.group, &self.held, context.now)?;
            }
            (_, Response::Heard(heard)) => self.heard(&heard, context)?,
            (GroupRequest::Commit { .. }, Response::Done) => self.has_committed_in_calm |= context.calm,
            (_, Response::Refused(error)) => self.refused(request, error, context)?,
            (_, Response::Disconnected) => (self.coordinator, self.is_known) = (None, false),
            (_, _) => {}
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        (!matches!(self.phase, Phase::Gone))
            .then(|| format!("a member of a group makes no progress: {self:?}"))
    }
}

impl Member {
    pub(super) fn new(protocol: Protocol, group: &str, topic: &str, instance_id: Option<String>) -> Self {
        Self {
            protocol,
            group: group.to_owned(),
            topic: topic.to_owned(),
            sender: Sender { instance_id, ..Sender::default() },
            coordinator: None,
            phase: Phase::Joining,
            held: BTreeSet::new(),
            revoked: BTreeSet::new(),
            is_known: false,
            position: None,
            has_committed_in_calm: false,
        }
    }

    fn next_request(&mut self, context: &mut Context<'_>) -> Option<GroupRequest> {
        match &self.phase {
            Phase::Gone => None,
            Phase::Away { until, .. } if context.now < *until => None,
            Phase::Away { has_ended: true, .. } => {
                self.sender.member_id.clear();
                self.phase = Phase::Joining;
                None
            }
            Phase::Away { has_ended: false, .. } => {
                self.phase = Phase::Stable;
                self.commit(context)
            }
            _ if self.coordinator.is_none() => Some(GroupRequest::FindCoordinator),
            Phase::Joining if self.protocol == Protocol::Classic => Some(GroupRequest::Join(self.join())),
            Phase::Joining => {
                if self.sender.member_id.is_empty() {
                    self.sender.member_id = format!("member-{:x}", context.chance.draw());
                }
                self.sender.epoch = 0;
                self.is_known = false;
                Some(self.heartbeat())
            }
            Phase::Syncing(assignments) => Some(GroupRequest::Sync(SyncGroupRequest {
                group_id: self.group.clone(),
                generation_id: self.sender.epoch,
                member_id: self.sender.member_id.clone(),
                group_instance_id: self.sender.instance_id.clone(),
                assignments: assignments.clone(),
                ..SyncGroupRequest::default()
            })),
            Phase::Stable => self.work(context),
        }
    }

    /// The next step of a member that has its partitions.
    fn work(&mut self, context: &mut Context<'_>) -> Option<GroupRequest> {
        let membership = &mut context.oracles.membership;
        let partitions = context.settings.partitions;
        if context.calm
            && membership.has_covered(&self.group, partitions, context.now)
            && (self.has_committed_in_calm || self.held.is_empty())
        {
            return Some(self.leave(Phase::Gone, context));
        }
        if !context.calm && context.chance.one_in(context.settings.restart_one_in) {
            let until = context.now.after(context.chance.below(2 * SESSION_MICROS));
            return match context.chance.below(4) {
                0 => {
                    self.phase = Phase::Away { until, has_ended: false };
                    None
                }
                1 => {
                    context.coverage.note(CoverageEvent::MemberCrashed);
                    self.leave(Phase::Away { until, has_ended: true }, context);
                    None
                }
                _ => {
                    let soon = context.now.after(context.chance.below(SESSION_MICROS / 4));
                    let leave = self.leave(Phase::Away { until: soon, has_ended: true }, context);
                    // A static member of a classic group keeps its place for its next process.
                    (self.protocol == Protocol::Consumer || self.sender.instance_id.is_none())
                        .then_some(leave)
                }
            };
        }

        if !self.revoked.is_empty() && context.chance.one_in(3) {
            self.held.retain(|share| !self.revoked.contains(share));
            context.oracles.membership.releases(context.id, &std::mem::take(&mut self.revoked));
            self.is_known = false;
        }

        let commit = if context.chance.one_in(2) { self.commit(context) } else { None };
        Some(commit.unwrap_or_else(|| self.heartbeat()))
    }

    /// Gives up all partitions, and enters `phase`.
    fn resign(&mut self, phase: Phase, context: &mut Context<'_>) {
        self.phase = phase;
        self.held = BTreeSet::new();
        self.revoked = BTreeSet::new();
        context.oracles.membership.resigns(context.id);
    }

    /// Resigns, and returns the request that tells the coordinator.
    fn leave(&mut self, phase: Phase, context: &mut Context<'_>) -> GroupRequest {
        let will_return = self.sender.instance_id.is_some() && !matches!(phase, Phase::Gone);
        self.resign(phase, context);
        self.sender.epoch = if will_return { -2 } else { -1 };
        match self.protocol {
            Protocol::Classic => GroupRequest::Leave(self.sender.clone()),
            Protocol::Consumer => self.heartbeat(),
        }
    }

    /// Commits for all of its partitions. Without new records, clients repeat their last commit.
    fn commit(&mut self, context: &mut Context<'_>) -> Option<GroupRequest> {
        let repeated = self.position.take().filter(|_| context.chance.one_in(4));
        let position = self.position.insert(repeated.unwrap_or_else(|| Position {
            offset: context.chance.below(1_000).cast_signed(),
            metadata: format!("client {} at {}", context.id.0, context.now),
        }));

        // It commits by name. So it does not if it has partitions of two topics with that name.
        let first = self.held.first()?;
        let last = self.held.last()?;
        (first.topic == last.topic).then(|| GroupRequest::Commit {
            sender: self.sender.clone(),
            topic: self.topic.clone(),
            partitions: self.held.iter().copied().collect(),
            position: position.clone(),
        })
    }

    fn join(&self) -> JoinGroupRequest {
        let metadata = Bytes::from(self.topic.clone());
        JoinGroupRequest {
            group_id: self.group.clone(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: SESSION_MS,
            member_id: self.sender.member_id.clone(),
            group_instance_id: self.sender.instance_id.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol { name: "rotating".to_owned(), metadata }],
            reason: None,
        }
    }

    /// The leader gives each partition to another member in each epoch. An assignment has a byte for each.
    fn joined(&mut self, joined: JoinGroupResponse, partitions: u32) {
        self.sender.member_id = joined.member_id;
        self.sender.epoch = joined.generation_id;
        if joined.error_code == ErrorCode::MEMBER_ID_REQUIRED {
            return;
        }

        let count = joined.members.len();
        let shift = usize::try_from(joined.generation_id).unwrap_or(0);
        let members = joined.members.into_iter().filter(|_| !joined.skip_assignment);
        let assignments = members.enumerate().map(|(place, member)| {
            let all = (0..partitions).filter_map(|partition| u8::try_from(partition).ok());
            let own = all.filter(|partition| (usize::from(*partition) + shift) % count == place);
            SyncGroupRequestAssignment { member_id: member.member_id, assignment: own.collect() }
        });
        self.phase = Phase::Syncing(assignments.collect());
    }

    /// A heartbeat of the consumer protocol leaves out what the coordinator knows.
    fn heartbeat(&self) -> GroupRequest {
        if self.protocol == Protocol::Classic {
            return GroupRequest::Heartbeat(self.sender.clone());
        }

        let owned = self.held.iter().map(|share| TopicPartitions {
            topic_id: share.topic.unwrap_or_default(),
            partitions: vec![share.partition],
        });
        let is_full = !self.is_known || !self.revoked.is_empty();
        GroupRequest::ConsumerHeartbeat(ConsumerGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.sender.member_id.clone(),
            member_epoch: self.sender.epoch,
            instance_id: self.sender.instance_id.clone(),
            rebalance_timeout_ms: if is_full { SESSION_MS } else { -1 },
            subscribed_topic_names: is_full.then(|| vec![self.topic.clone()]),
            topic_partitions: is_full.then(|| owned.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        })
    }

    fn heard(
        &mut self,
        heard: &ConsumerGroupHeartbeatResponse,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        self.phase = Phase::Stable;
        self.sender.epoch = heard.member_epoch;
        self.is_known = true;

        let Some(assigned) = Share::all_in(heard) else { return Ok(()) };
        self.revoked = self.held.difference(&assigned).copied().collect();
        let new: BTreeSet<Share> = assigned.difference(&self.held).copied().collect();
        context.coverage.add(CoverageEvent::ConsumerAssigned, u64::from(!new.is_empty()));
        self.is_known = new.is_empty();
        self.held.extend(&new);
        context.oracles.membership.takes(context.id, &self.group, &new, context.now)
    }

    fn refused(
        &mut self,
        request: &GroupRequest,
        error: ErrorCode,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        self.is_known = false;
        match error {
            ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => self.coordinator = None,
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::STALE_MEMBER_EPOCH => {}
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::FENCED_MEMBER_EPOCH => {
                self.resign(Phase::Joining, context);
            }
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => {
                context.coverage.note(CoverageEvent::MemberExpelled);
                self.resign(Phase::Joining, context);
                if self.protocol == Protocol::Classic {
                    self.sender.member_id.clear();
                }
            }
            // These end a real client. Its supervisor starts it again.
            ErrorCode::FENCED_INSTANCE_ID | ErrorCode::UNRELEASED_INSTANCE_ID => {
                self.resign(Phase::Away { until: context.now.after(200_000), has_ended: true }, context);
            }
            _ => {
                return Err(Violation::of(
                    "valid requests of members are served",
                    format!("{request:?}: {error:?}"),
                ));
            }
        }
        Ok(())
    }
}
