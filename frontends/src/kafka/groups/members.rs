//! The requests of members of classic groups: join, sync, heartbeat, leave. Administrators remove members
//! of both types with the last one.

use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::access::Operation;
use tidelog_wire::kafka::{
    ErrorCode, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, MemberIdentity, MemberResponse, SyncGroupRequest, SyncGroupResponse,
};

use super::coordinator::GroupCoordinator;
use super::group::Group;
use super::messages::{Join, Reply, Sender, Sync, not_joined, not_synced};
use super::registry::Missing;
use crate::random;
use tidelog_broker::Broker;

/// Since this version, a new member joins twice, the second time with its id.
const ID_REQUIRED: i16 = 4;
/// Since this version, a restarted leader may be told to keep the assignments.
const MAY_SKIP: i16 = 9;
/// Since this version, one request removes several members.
const LEAVE_MANY: i16 = 3;
/// A member id begins with so many characters of the client's id.
const CLIENT_ID_CHARS: usize = 64;
/// Most assignors that a member may offer. Clients offer one to three.
const PROTOCOLS_MAX: usize = 64;
/// Shortest rebalance timeout. With a shorter one, a group could never complete a rebalance.
const REBALANCE_MIN: Duration = Duration::from_secs(1);

impl GroupCoordinator {
    /// Adds a member to its group. The answer comes when the join phase of the rebalance ends.
    pub(in crate::kafka) async fn join_group(
        &self,
        client: &Broker,
        request: JoinGroupRequest,
        version: i16,
        (client_id, client_host): (&str, &str),
    ) -> JoinGroupResponse {
        let member_id = request.member_id.clone();
        let joined = async {
            let name = request.group_id;
            let home = self.home(client, Operation::Read, &name)?;
            let new_id = new_id(client_id)?;
            if request.protocols.len() > PROTOCOLS_MAX {
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
            let session_timeout = millis(request.session_timeout_ms);
            let rebalance_timeout = millis(request.rebalance_timeout_ms).max(REBALANCE_MIN);
            let protocols = request.protocols.into_iter();
            let join = Join {
                sender: Sender { member_id: request.member_id, instance_id: request.group_instance_id },
                client_id: client_id.to_owned(),
                client_host: client_host.to_owned(),
                session_timeout,
                // Version 0 has no timeout of its own.
                rebalance_timeout: if version == 0 { session_timeout } else { rebalance_timeout },
                protocol_type: request.protocol_type,
                // A slice would keep the memory of the whole request.
                protocols: protocols.map(|each| (each.name, copy(&each.metadata))).collect(),
                new_id,
                id_required: version >= ID_REQUIRED,
                may_skip: version >= MAY_SKIP,
            };
            let bytes = join.protocols.iter().map(|(name, subscription)| name.len() + subscription.len());
            let asked = self.ask(home, &name, bytes.sum(), |group, now, ticket, out| {
                group.classic().ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?.join(now, ticket, join, out);
                Ok(())
            });
            match asked.await? {
                Reply::Joined(response) => Ok(response),
                Reply::Synced(_) => Err(ErrorCode::NOT_COORDINATOR),
            }
        };
        joined.await.unwrap_or_else(|error_code| not_joined(error_code, member_id))
    }

    /// Returns the assignment of a member, once the leader of its group has sent it.
    pub(in crate::kafka) async fn sync_group(
        &self,
        client: &Broker,
        request: SyncGroupRequest,
    ) -> SyncGroupResponse {
        let synced = async {
            let name = request.group_id;
            let home = self.home(client, Operation::Read, &name)?;
            let assignments = request.assignments.into_iter();
            let sync = Sync {
                sender: Sender { member_id: request.member_id, instance_id: request.group_instance_id },
                epoch: request.generation_id,
                protocol_type: request.protocol_type,
                protocol: request.protocol_name,
                assignments: assignments.map(|each| (each.member_id, copy(&each.assignment))).collect(),
            };
            let bytes = sync.assignments.iter().map(|(_, assignment)| assignment.len());
            let asked = self.ask(home, &name, bytes.sum(), |group, now, ticket, out| {
                group.classic().ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.sync(now, ticket, sync, out);
                Ok(())
            });
            match asked.await? {
                Reply::Synced(response) => Ok(response),
                Reply::Joined(_) => Err(ErrorCode::NOT_COORDINATOR),
            }
        };
        synced.await.unwrap_or_else(not_synced)
    }

    /// Keeps a member in its group, and tells it whether to join again.
    pub(in crate::kafka) fn heartbeat(
        &self,
        client: &Broker,
        request: &HeartbeatRequest,
    ) -> HeartbeatResponse {
        let (name, epoch) = (request.group_id.as_str(), request.generation_id);
        let instance_id = request.group_instance_id.clone();
        let sender = Sender { member_id: request.member_id.clone(), instance_id };
        let heard = self.home(client, Operation::Read, name).and_then(|home| {
            let heard = self.change(|state, now, _| {
                state.registry.hear(home, name, |group| heartbeat(group, now, &sender, epoch))
            });
            match heard {
                Some(heard) => heard,
                // The member may come from the coordinator before this one.
                None => {
                    let group = (home, name, Missing::Create(self.committed_epoch(home, name)?));
                    self.change(|state, now, out| {
                        state
                            .registry
                            .change(now, group, out, |group, _| heartbeat(group, now, &sender, epoch))
                    })?
                }
            }
        });
        HeartbeatResponse { error_code: heartbeat_code(heard), ..HeartbeatResponse::default() }
    }

    /// Removes members from their group, which then rebalances.
    pub(in crate::kafka) fn leave_group(
        &self,
        client: &Broker,
        request: LeaveGroupRequest,
        version: i16,
    ) -> LeaveGroupResponse {
        let name = request.group_id.as_str();
        let senders: Vec<Sender> = if version >= LEAVE_MANY {
            let sender = |MemberIdentity { member_id, group_instance_id: instance_id, .. }| Sender {
                member_id,
                instance_id,
            };
            request.members.into_iter().map(sender).collect()
        } else {
            vec![Sender { member_id: request.member_id, instance_id: None }]
        };
        let left = self.home(client, Operation::Read, name).map(|home| {
            let left = self.change(|state, now, out| {
                let group = (home, name, Missing::Refuse);
                state.registry.change(now, group, out, |group, out| group.leave(now, &senders, out))
            });
            left.unwrap_or_else(|error| vec![Err(error); senders.len()])
        });
        let results = match left {
            Ok(results) => results,
            Err(error_code) => return LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() },
        };
        if version < LEAVE_MANY {
            let error_code = results.first().map_or(ErrorCode::NONE, |result| code_of(*result));
            return LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() };
        }
        let members = senders.into_iter().zip(results).map(|(sender, result)| MemberResponse {
            member_id: sender.member_id,
            group_instance_id: sender.instance_id,
            error_code: code_of(result),
        });
        LeaveGroupResponse { members: members.collect(), ..LeaveGroupResponse::default() }
    }
}

fn heartbeat(group: &mut Group, now: Duration, sender: &Sender, epoch: i32) -> Result<(), ErrorCode> {
    group.classic().ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.heartbeat(now, sender, epoch)
}

/// The code that answers a heartbeat. A new coordinator that cannot answer yet accepts all members, as
/// Kafka does: aiokafka ends its consumer at an error that tells it to wait.
fn heartbeat_code(heard: Result<(), ErrorCode>) -> ErrorCode {
    if heard == Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) { ErrorCode::NONE } else { code_of(heard) }
}

/// The code of a result.
fn code_of(result: Result<(), ErrorCode>) -> ErrorCode {
    result.err().unwrap_or(ErrorCode::NONE)
}

/// A member id that no other member has. It begins with the client's id, as in Kafka, because tools
/// show it.
pub(super) fn new_id(client_id: &str) -> Result<String, ErrorCode> {
    let number = random::number().map_err(|error| {
        tracing::warn!(%error, "the operating system has no random number for a member of a consumer group");
        ErrorCode::COORDINATOR_NOT_AVAILABLE
    })?;
    let client_id: String = client_id.chars().take(CLIENT_ID_CHARS).collect();
    Ok(format!("{client_id}-{number:032x}"))
}

pub(super) fn millis(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The coordinator of a group changed, and an aiokafka consumer ended.
    #[test]
    fn a_new_coordinator_that_is_not_ready_accepts_heartbeats() {
        assert_eq!(heartbeat_code(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)), ErrorCode::NONE);
        assert_eq!(heartbeat_code(Err(ErrorCode::NOT_COORDINATOR)), ErrorCode::NOT_COORDINATOR);
        assert_eq!(heartbeat_code(Err(ErrorCode::REBALANCE_IN_PROGRESS)), ErrorCode::REBALANCE_IN_PROGRESS);
    }
}
