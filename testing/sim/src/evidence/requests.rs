//! Tells the checkers about requests where the nodes serve them: when each begins, and how it ends.
//!
//! A client cannot know that, because requests may be late and responses lost.

#![expect(clippy::wildcard_enum_match_arm, reason = "each checker needs only some requests and responses")]

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_broker::{BrokerError, FetchedBatches, ProposeError};
use tidelog_messages::access::{Effect, Principal};
use tidelog_messages::kafka::{ConsumerGroupHeartbeatRequest, ErrorCode};
use tidelog_messages::protocol::AccessRequest;
use tidelog_state::channels::ChannelState;
use tidelog_wire::batch::CHAIN_FROM;
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, Partition};
use xxhash_rust::xxh3::xxh3_64;

use crate::clients::poster::Post;
use crate::clients::protocol::{
    Call, GUEST, GroupRequest, Request, Response, Share, Topic, TransactionRequest,
};
use crate::coverage::CoverageEvent;
use crate::oracle::broker::idempotency::PostedRequest;
use crate::oracle::broker::register::WriteOutcome;
use crate::oracle::{Result, Violation};
use crate::schedule::Micros;
use crate::world::World;

/// A request that a node has begun.
#[derive(Debug)]
pub(crate) struct StartedRequest {
    call: Arc<Call>,
    began: Micros,
    /// For a read of offsets: the logs of the channel on the node.
    logs: Vec<LogId>,
}

/// The hash of the bytes of a batch that no node may change.
pub(super) fn content(batch: &[u8]) -> u64 {
    xxh3_64(batch.get(CHAIN_FROM..).unwrap_or_default())
}

fn posted(post: &Post) -> PostedRequest {
    let Post { generation, key, known_until, .. } = *post;
    PostedRequest { generation, key, contents: post.batches().map(|batch| content(&batch)), known_until }
}

impl World {
    /// A node begins a request.
    pub(crate) fn record_served(&mut self, call: Arc<Call>) {
        let began = self.schedule.now();
        let mut logs = Vec::new();
        self.record_arrival(&call.request);
        self.record_condition(&call.request);
        match &call.request {
            Request::Produce { topic, batches } => {
                let generation = match topic {
                    Topic::Name(name) => self.record_generation(call.node, name),
                    Topic::Id(_, generation) => Some(*generation),
                };
                for ((partition, batch), generation) in batches.iter().zip(generation.iter().cycle()) {
                    let log = LogId { generation: *generation, partition: Partition(*partition) };
                    self.oracles.generation_isolation.sent(log, content(batch));
                }
            }
            Request::Create { .. }
                if self.handle(call.node).is_some_and(|node| node.catalogue().takes_addresses()) =>
            {
                self.oracles.audit.expects_address(call.number);
            }
            Request::Post(post) => self.oracles.idempotency.sent(posted(post)),
            Request::Access(change) => {
                if let Some((effect, exists)) = rule_of_guest(change) {
                    self.oracles.permissions.rule(effect).begins(call.number, exists, began);
                }
            }
            Request::Group(group, GroupRequest::Commit { topic, partitions, position, .. }) => {
                self.record_generation(call.node, topic);
                let commit = (position.clone(), self.oracles.continuation.newest(topic));
                for share in partitions {
                    self.oracles.committed_offsets.of(group, share.partition).begins(
                        call.number,
                        commit.clone(),
                        began,
                    );
                }
            }
            Request::Group(_, GroupRequest::FetchOffsets { topic }) => {
                logs = self.logs_on(call.node, topic);
            }
            Request::Group(..) => self.doubt_if_overtaken(&call),
            Request::Queue(group, request) => self.record_queue_request(&call, group, request),
            _ => {}
        }
        self.served.insert(call.number, StartedRequest { call, began, logs });
    }

    /// The generation of a channel that exists on a node.
    fn record_generation(&mut self, node: NodeId, name: &str) -> Option<Generation> {
        let catalogue = self.handle(node)?.catalogue();
        let channel = catalogue.channel(name)?;
        self.record_channel(channel);
        matches!(channel.state, ChannelState::Creating | ChannelState::Active).then_some(channel.generation)
    }

    /// The logs of a channel that exist on a node. One that was created again may have fewer than before.
    fn logs_on(&mut self, node: NodeId, name: &str) -> Vec<LogId> {
        let catalogue =
            self.record_generation(node, name).and(self.handle(node)).map(|handle| handle.catalogue());
        let channel = catalogue.as_ref().and_then(|catalogue| catalogue.channel(name));
        channel.into_iter().flat_map(|channel| channel.logs()).map(|(log, _)| log).collect()
    }

    fn doubt_if_overtaken(&mut self, call: &Call) {
        let newest = self.connections.newest(call.client);
        if newest > call.number {
            self.oracles.membership.doubts(call.client, newest);
        }
    }

    /// A node drops the unfinished requests of one connection, or of all.
    pub(crate) fn record_dropped(&mut self, node: NodeId, connection: Option<u64>) {
        connection.into_iter().for_each(|number| self.oracles.queues.holders.ends_session(number));
        let is_dropped =
            |call: &Call| call.node == node && connection.is_none_or(|only| only == call.connection);
        let dropped: Vec<_> = self.served.extract_if(.., |_, served| is_dropped(&served.call)).collect();
        dropped.iter().for_each(|(_, served)| self.record_ending(&served.call, WriteOutcome::Unknown));
    }

    /// Nothing that a request does can begin after now.
    fn record_ending(&mut self, call: &Call, ending: WriteOutcome) {
        let now = self.schedule.now();
        match &call.request {
            Request::Access(change) => {
                if let Some((effect, _)) = rule_of_guest(change) {
                    self.oracles.permissions.rule(effect).ends(call.number, ending, now);
                }
            }
            Request::Group(group, GroupRequest::Commit { partitions, .. }) => {
                for share in partitions {
                    self.oracles.committed_offsets.of(group, share.partition).ends(call.number, ending, now);
                }
            }
            Request::Group(..) => self.doubt_if_overtaken(call),
            _ => {}
        }
    }

    /// A node responds.
    pub(crate) fn record_response(&mut self, call: &Call, response: &Response) -> Result<()> {
        let Some(served) = self.served.remove(&call.number) else { return Ok(()) };
        self.record_ending(call, ending_of(response));
        if let Request::Transaction(request) = &call.request
            && !matches!(response, Response::Fetched(..))
        {
            self.trace.explain(self.schedule.now(), || {
                format!(
                    "node {}, {:?} at {}: {request:?}: {response:?}",
                    call.node, call.client, served.began
                )
            });
        }

        if let Request::Queue(group, request) = &call.request {
            self.record_queue_response(call, served.began, group, request, response)?;
        }

        self.record_verdict(&call.request, response)?;
        match (&call.request, response) {
            (Request::Metadata { name }, _) => drop(self.record_generation(call.node, name)),
            (Request::Group(group, request), _) => self.record_group(&served, group, request, response)?,
            (Request::Fetch { log, is_linearizable, .. }, Response::Fetched(from, fetched)) => {
                self.coverage.add(CoverageEvent::ReadIndexServed, u64::from(*is_linearizable));
                self.record_fetched(call.node, *log, *from, fetched)?;
            }
            (
                Request::Transaction(TransactionRequest::Read { log, .. }),
                Response::Fetched(from, fetched),
            ) => {
                self.record_committed_read(call.node, *log, *from, fetched)?;
            }
            (Request::GuestFetch { .. }, Response::Done | Response::Failed(BrokerError::Denied { .. })) => {
                let is_allowed = matches!(response, Response::Done);
                self.coverage.note(if is_allowed {
                    CoverageEvent::GuestAllowed
                } else {
                    CoverageEvent::GuestDenied
                });
                self.oracles.permissions.decided(call.node, is_allowed, served.began)?;
            }
            (Request::Create { channel, .. }, Response::Done) => {
                self.oracles.audit.created(call.number, &channel.name);
            }
            (Request::Delete { name, generation }, Response::Done) => {
                self.oracles.audit.deleted(name, *generation);
            }
            (Request::Post(post), Response::Posted(appended)) => {
                self.oracles.idempotency.answered(posted(post), appended, self.schedule.now())?;
            }
            (_, Response::Produced(batches)) => {
                let errors = batches.iter().filter_map(|batch| batch.result.as_ref()?.as_ref().err());
                errors.into_iter().try_for_each(|error| self.record_error(call.node, error))?;
            }
            (_, Response::Taken(delivery)) => {
                delivery.errors.iter().try_for_each(|error| self.record_error(call.node, error))?;
            }
            (_, Response::Failed(error)) => self.record_error(call.node, error)?,
            (_, _) => {}
        }
        Ok(())
    }

    /// Checks the batches of a fetch, and what else the node has of their log.
    fn record_fetched(
        &mut self,
        node: NodeId,
        log: LogId,
        from: Offset,
        fetched: &FetchedBatches,
    ) -> Result<()> {
        self.oracles.read(node, log, from, &fetched.batches)?;
        self.oracles.log_start.used(log.generation, self.processes.wall());
        let Some(handle) = self.handle(node).cloned() else { return Ok(()) };
        let Some(reader) = handle.reader(log) else { return Ok(()) };
        let start = handle.log_start(log).unwrap_or(reader.start());
        let (end, chain) = reader.end_and_chain();
        let session = self.nodes.get(&node).map_or(0, |state| state.sessions);
        self.oracles.monotonic_reads.readable(node, session, log, end)?;
        self.record_log_start(node, log, start)?;

        let cursors = handle.readers().cursors(log).unwrap_or_default();
        self.oracles.cursors.found(node, log, start, &cursors, false)?;
        self.oracles.chain_agreement.is(log, end, chain, || format!("a reader on node {node}"))
    }

    /// Counts an error. If it says that data cannot be read, the disk of the node must explain that.
    fn record_error(&mut self, node: NodeId, error: &BrokerError) -> Result<()> {
        let has_damage = self.nodes.get(&node).is_some_and(|state| !state.damaged.is_empty());
        match error {
            BrokerError::Propose(ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. }) => {
                self.coverage.note(CoverageEvent::ProposalNotLeader);
            }
            BrokerError::Propose(ProposeError::Superseded { .. }) => {
                self.coverage.note(CoverageEvent::ProposalSuperseded);
            }
            BrokerError::Propose(ProposeError::MayHaveCommitted { .. }) => {
                self.coverage.note(CoverageEvent::ProposalMayHaveCommitted);
            }
            BrokerError::Propose(ProposeError::Busy { .. }) => {
                self.coverage.note(CoverageEvent::ProposalBusy);
            }
            BrokerError::Propose(ProposeError::DiskFull { .. }) => {
                self.coverage.note(CoverageEvent::ProposalDiskFull);
            }
            BrokerError::DamagedRange { .. } | BrokerError::UnreadableRange { .. } if has_damage => {}
            BrokerError::ReadFailed { .. } if self.death_in_operation(node).is_some() => {}
            BrokerError::DamagedRange { .. }
            | BrokerError::UnreadableRange { .. }
            | BrokerError::ReadFailed { .. }
            | BrokerError::UnknownKey { .. }
            | BrokerError::WrongTag { .. }
            | BrokerError::NotArchived { .. } => {
                return Err(Violation::of("committed data is readable", format!("node {node}: {error}")));
            }
            BrokerError::Unexpected { .. } => {
                return Err(Violation::of(
                    "an outcome belongs to its request",
                    format!("node {node}: {error}"),
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn record_group(
        &mut self,
        served: &StartedRequest,
        group: &str,
        request: &GroupRequest,
        response: &Response,
    ) -> Result<()> {
        let StartedRequest { call, began, .. } = served;
        let now = self.schedule.now();
        let is_coordinator = self.coordinates(call.node, group);
        self.trace.explain(now, || {
            format!("node {}, {:?} at {began}: {request:?}: {response:?}", call.node, call.client)
        });

        match (request, response) {
            (GroupRequest::FetchOffsets { topic }, Response::Offsets(found)) => {
                let mut logs = self.logs_on(call.node, topic);
                logs.retain(|log| served.logs.contains(log));
                for partition in 0..self.settings.partitions.cast_signed() {
                    let log = logs.iter().find(|log| log.partition == Partition(partition.cast_unsigned()));
                    let generation = log.map(|log| {
                        (log.generation, self.oracles.continuation.first(*log).unwrap_or_default())
                    });
                    let offsets = &mut self.oracles.committed_offsets;
                    let found = found.get(&partition);
                    let is_continued = offsets.read(group, partition, found, *began, generation)?;
                    self.coverage.add(CoverageEvent::OffsetRead, u64::from(found.is_some()));
                    self.coverage.add(CoverageEvent::OffsetContinued, u64::from(is_continued));
                }
            }
            (GroupRequest::Commit { sender, partitions, .. }, Response::Done) => {
                self.coverage.note(if sender.epoch < 0 {
                    CoverageEvent::OffsetsReset
                } else {
                    CoverageEvent::Committed
                });
                self.oracles.membership.committed(call.client, group, partitions, *began, now)?;
            }
            (_, Response::Refused(error)) if expels(request, *error) => {
                let is_newest = self.connections.newest(call.client) == call.number;
                if is_coordinator && is_newest {
                    self.oracles.membership.expelled(call.client, group, now)?;
                }
            }
            (_, Response::Done | Response::Synced(_) | Response::Heard(_)) if !is_coordinator => {
                self.oracles.membership.doubts(call.client, self.connections.newest(call.client));
            }
            (GroupRequest::ConsumerHeartbeat(beat), Response::Heard(heard))
                if beat.member_epoch < 0 || must_release(beat, Share::all_in(heard)) => {}
            (GroupRequest::Heartbeat(_), Response::Done) | (_, Response::Synced(_) | Response::Heard(_)) => {
                let before = self.coordinators.insert(call.client, call.node);
                let has_moved = before.is_some_and(|before| before != call.node);
                let is_heartbeat = matches!(request, GroupRequest::Heartbeat(_))
                    || matches!(request, GroupRequest::ConsumerHeartbeat(beat) if beat.member_epoch > 0);
                self.coverage.add(CoverageEvent::MemberTakenOver, u64::from(has_moved && is_heartbeat));
                self.oracles.membership.extends(call.client, call.number, *began);
            }
            (_, _) => {}
        }
        Ok(())
    }

    /// Whether a node leads the raft group that stores a consumer group, and no other one was elected since.
    fn coordinates(&self, node: NodeId, name: &str) -> bool {
        let status =
            self.handle(node).and_then(|handle| handle.status(handle.catalogue().coordinator_group(name)?));
        status.is_some_and(|status| self.oracles.election_safety.is_newest(status.group, status.term, node))
    }
}

/// Whether an error says that its member has lost its place. After lost answers, a member may have an old epoch, but
/// then it sends its partitions.
fn expels(request: &GroupRequest, error: ErrorCode) -> bool {
    let knows_epoch =
        matches!(request, GroupRequest::ConsumerHeartbeat(beat) if beat.topic_partitions.is_none());
    matches!(error, ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION)
        || error == ErrorCode::FENCED_MEMBER_EPOCH && knows_epoch
}

/// Whether the answer to a heartbeat takes a partition from its member.
fn must_release(beat: &ConsumerGroupHeartbeatRequest, assigned: Option<BTreeSet<Share>>) -> bool {
    let Some(assigned) = assigned else { return false };
    // A heartbeat without partitions gets an assignment only if that has changed.
    let Some(owned) = &beat.topic_partitions else { return true };
    owned.iter().any(|topic| {
        let share = |partition: &i32| Share { topic: Some(topic.topic_id), partition: *partition };
        topic.partitions.iter().any(|partition| !assigned.contains(&share(partition)))
    })
}

/// The guest's rule that a change is about, and whether it exists afterwards. `None` if it is about another user.
fn rule_of_guest(change: &AccessRequest) -> Option<(Effect, bool)> {
    let (AccessRequest::Allow(acl) | AccessRequest::Withdraw(acl)) = change else { return None };
    let is_guest = matches!(&acl.principal, Principal::User(name) if name == GUEST);
    is_guest.then_some((acl.effect, matches!(change, AccessRequest::Allow(_))))
}

/// What a response says about a commit, or about a change of a right.
const fn ending_of(response: &Response) -> WriteOutcome {
    match response {
        Response::Done => WriteOutcome::Acknowledged,
        Response::Failed(BrokerError::Propose(ProposeError::MayHaveCommitted { .. }))
        | Response::Refused(ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::NOT_COORDINATOR) => {
            WriteOutcome::Unknown
        }
        _ => WriteOutcome::Refused,
    }
}
