//! Members of classic consumer groups send four requests: join, sync, heartbeat and leave. This module checks
//! them, and passes them to the group. Administrators also use the leave request, to remove members from
//! groups of both types.

use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, MemberIdentity, SyncGroupRequest,
    SyncGroupResponse,
};

use super::ConsumerGroups;
use super::coordinator::MissingGroupPolicy;
use super::group::Group;
use super::member::MEMBER_BYTES;
use super::messages::{ClientInfo, JoinRequest, Reply, Sender, SyncRequest, not_joined, not_synced};

/// A member id begins with at most so many bytes of the client's id.
const CLIENT_ID_BYTES: usize = 128;
/// Most assignors that a member may offer. Clients offer one to three.
const PROTOCOLS_MAX: usize = 64;
/// Shortest rebalance timeout. With a shorter one, a group could never complete a rebalance.
const REBALANCE_MIN: Duration = Duration::from_secs(1);

/// What the client of a joining member can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinOptions {
    /// A new member joins twice, the second time with its id.
    pub id_required: bool,
    /// A restarted leader may be told to keep the assignments.
    pub may_skip: bool,
}

impl ConsumerGroups<'_> {
    /// Adds a member to its group. The answer comes when the join phase of the rebalance ends.
    pub async fn join(
        self,
        request: JoinGroupRequest,
        options: JoinOptions,
        client: ClientInfo<'_>,
    ) -> JoinGroupResponse {
        let member_id = request.member_id.clone();
        let joined = async {
            let located = self.locate(Operation::Read, &request.group_id, MissingGroupPolicy::Create).await?;
            if request.protocols.len() > PROTOCOLS_MAX {
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }

            let join = JoinRequest {
                sender: Sender { member_id: request.member_id, instance_id: request.group_instance_id },
                client_id: client.id.to_owned(),
                client_host: client.host.to_owned(),
                session_timeout: millis(request.session_timeout_ms),
                rebalance_timeout: millis(request.rebalance_timeout_ms).max(REBALANCE_MIN),
                protocol_type: request.protocol_type,
                // A slice would keep the memory of the whole request.
                protocols: request
                    .protocols
                    .into_iter()
                    .map(|each| (each.name, copy(&each.metadata)))
                    .collect(),
                new_id: self.new_id(client.id)?,
                id_required: options.id_required,
                may_skip: options.may_skip,
            };

            let of_member = located.held(|group| match group {
                Group::Classic(group) => group.growth(&join),
                Group::Consumer(_) => None,
            });
            let ids = join.new_id.len() + join.sender.instance_id.as_ref().map_or(0, String::len);
            let more = of_member.unwrap_or_else(|| MEMBER_BYTES + ids + join.replacing_bytes());
            let asked = located.ask(more, |group, now, ticket, out| match group.classic() {
                Some(group) => group.join(now, ticket, join, out),
                None => out.push((
                    ticket,
                    Reply::Joined(not_joined(ErrorCode::INCONSISTENT_GROUP_PROTOCOL, join.sender.member_id)),
                )),
            });

            let log = |code: &ErrorCode| self.log_group_limit("join", located.name, *code);
            let Reply::Joined(response) = asked.await.inspect_err(log)? else {
                return Err(ErrorCode::NOT_COORDINATOR);
            };
            log(&response.error_code);
            Ok(response)
        };
        joined.await.unwrap_or_else(|error_code| not_joined(error_code, member_id))
    }

    /// Returns the assignment of a member, once the leader of its group has sent it and a quorum has persisted it.
    pub async fn sync(self, request: SyncGroupRequest) -> SyncGroupResponse {
        let synced = async {
            let located = self.locate(Operation::Read, &request.group_id, MissingGroupPolicy::Leave).await?;
            let assignments = request.assignments.into_iter();
            let sync = SyncRequest {
                sender: Sender { member_id: request.member_id, instance_id: request.group_instance_id },
                epoch: request.generation_id,
                protocol_type: request.protocol_type,
                protocol: request.protocol_name,
                assignments: assignments.map(|each| (each.member_id, copy(&each.assignment))).collect(),
            };

            let bytes: usize = sync.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
            let replaced = located.held(|group| match group {
                Group::Classic(group) => group
                    .members
                    .values()
                    .fold(group.ended_bytes, |sum, member| sum + member.assignment.len()),
                Group::Consumer(_) => 0,
            });

            let more = bytes.saturating_sub(replaced);
            let asked = located.ask(more, |group, now, ticket, out| match group.classic() {
                Some(group) => group.sync(now, ticket, sync, out),
                None => out.push((ticket, Reply::Synced(not_synced(ErrorCode::UNKNOWN_MEMBER_ID)))),
            });
            let log = |code: &ErrorCode| self.log_group_limit("sync", located.name, *code);
            let Reply::Synced(response) = asked.await.inspect_err(log)? else {
                return Err(ErrorCode::NOT_COORDINATOR);
            };
            Ok(response)
        };
        synced.await.unwrap_or_else(not_synced)
    }

    /// Keeps a member in its group. [`ErrorCode::REBALANCE_IN_PROGRESS`] tells it to join again.
    pub async fn heartbeat(self, request: HeartbeatRequest) -> Result<(), ErrorCode> {
        let sender = Sender { member_id: request.member_id, instance_id: request.group_instance_id };
        let located = self.locate(Operation::Read, &request.group_id, MissingGroupPolicy::Leave).await?;
        located.check(|group, now| match group {
            Group::Classic(group) => group.heartbeat(now, &sender, request.generation_id),
            Group::Consumer(_) => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        })
    }

    /// Removes members from their group, which then rebalances. Returns one result for each.
    pub async fn leave(
        self,
        name: &str,
        members: &[MemberIdentity],
    ) -> Result<Vec<Result<(), ErrorCode>>, ErrorCode> {
        let sender = |member: &MemberIdentity| Sender {
            member_id: member.member_id.clone(),
            instance_id: member.group_instance_id.clone(),
        };
        let located = self.locate(Operation::Read, name, MissingGroupPolicy::Leave).await?;
        let senders: Vec<Sender> = members.iter().map(sender).collect();
        let asked = located.ask(0, |group, now, ticket, out| {
            let results = group.leave(now, &senders, out);
            out.push((ticket, Reply::Left(results)));
        });
        let Reply::Left(results) = asked.await? else { return Err(ErrorCode::NOT_COORDINATOR) };
        Ok(results)
    }

    /// A member id that no other member has. It begins with the client's id, as in Kafka, because tools
    /// show it.
    pub(super) fn new_id(self, client_id: &str) -> Result<String, ErrorCode> {
        let number = self.context.effects().random.number().map_err(|error| {
            tracing::warn!(%error, "there is no random number for a member of a consumer group");
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        })?;
        let (client_id, _) = client_id.split_at(client_id.floor_char_boundary(CLIENT_ID_BYTES));
        Ok(format!("{client_id}-{number:032x}"))
    }
}

pub(super) fn millis(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
