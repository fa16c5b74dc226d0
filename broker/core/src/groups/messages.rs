//! Kafka's group requests have many versions, and the state machines should know none of them. These types
//! hold what a member sends to the coordinator of its consumer group, and the answers, independent of
//! versions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::kafka::{ErrorCode, JoinGroupResponse, SyncGroupResponse};
use tidelog_wire::ids::LogId;

use super::consumer::assignors::Assignor;
use super::patterns::Pattern;

/// Identifies a request whose answer comes later.
pub(super) type Ticket = u64;

/// Answers to earlier requests.
pub(super) type Answers = Vec<(Ticket, Reply)>;

/// What tools show of the client of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientInfo<'a> {
    /// The name that the client gives itself.
    pub id: &'a str,
    /// Its address.
    pub host: &'a str,
}

/// The sender of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sender {
    /// The id that the coordinator assigned.
    pub(super) member_id: String,
    /// The id of a static member, from its configuration.
    pub(super) instance_id: Option<String>,
}

/// A member joins the group, or joins again for a rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JoinRequest {
    /// An empty member id stands for a new member.
    pub(super) sender: Sender,
    pub(super) client_id: String,
    pub(super) client_host: String,
    /// The member is removed if it is silent for this long.
    pub(super) session_timeout: Duration,
    /// The longest time that the member takes to join again.
    pub(super) rebalance_timeout: Duration,
    /// "consumer", "connect" or another word of the client.
    pub(super) protocol_type: String,
    /// The assignors that the member supports, best first, each with its subscription.
    pub(super) protocols: Vec<(String, Bytes)>,
    /// The id that the member gets if it needs one. Random, never used before.
    pub(super) new_id: String,
    /// Whether a new member must join a second time with its id. So a client that never sees the
    /// answer leaves no member behind.
    pub(super) id_required: bool,
    /// Whether the client knows `skip_assignment`.
    pub(super) may_skip: bool,
}

/// A member asks for its assignment. The leader sends the assignments of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SyncRequest {
    pub(super) sender: Sender,
    pub(super) epoch: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol: Option<String>,
    pub(super) assignments: Vec<(String, Bytes)>,
}

/// An answer that comes later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Joined(JoinGroupResponse),
    Synced(SyncGroupResponse),
    Heard(Result<HeartbeatAnswer, ErrorCode>),
    /// One result for each member.
    Left(Vec<Result<(), ErrorCode>>),
}

/// The answer to a member that did not join. `member_id` is the id to join with: a new one for
/// [`ErrorCode::MEMBER_ID_REQUIRED`].
pub(super) fn not_joined(error_code: ErrorCode, member_id: String) -> JoinGroupResponse {
    let protocol_name = Some(String::new());
    JoinGroupResponse { error_code, member_id, protocol_name, ..JoinGroupResponse::default() }
}

/// The answer to a member that gets no assignment.
pub(super) fn not_synced(error_code: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse { error_code, ..SyncGroupResponse::default() }
}

/// What a member of a consumer protocol group sends. Fields that did not change are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) sender: Sender,
    /// The epoch of the member, or a request to join or leave.
    pub(super) epoch: i32,
    pub(super) client_id: String,
    pub(super) client_host: String,
    /// The longest time that the member takes to release partitions.
    pub(super) rebalance_timeout: Option<Duration>,
    /// The topics to which the member subscribes by name.
    pub(super) names: Option<BTreeSet<String>>,
    /// The member also subscribes to the topics that this selects. Its text is empty to end that.
    pub(super) pattern: Option<Pattern>,
    /// The topics that patterns select now: the one of this member, and those that the group has not seen results for.
    pub(super) matching: Vec<(Pattern, Arc<BTreeSet<String>>)>,
    pub(super) assignor: Option<Assignor>,
    /// The partitions that the member has.
    pub(super) owned: Option<BTreeSet<LogId>>,
}

impl Heartbeat {
    /// The epoch of a static member that leaves until its process has restarted.
    pub(super) const LEAVES_FOR_RESTART: i32 = -2;

    pub(super) const fn is_joining(&self) -> bool {
        self.epoch == 0
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.epoch < 0
    }

    /// Clients send all fields when they join, and after an error.
    pub(super) const fn has_all_fields(&self) -> bool {
        let is_subscribed = self.names.is_some() || self.pattern.is_some();
        self.rebalance_timeout.is_some() && is_subscribed && self.owned.is_some()
    }
}

/// The answer to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HeartbeatAnswer {
    pub(super) member_id: String,
    pub(super) epoch: i32,
    /// When the member must send the next heartbeat.
    pub(super) next_after: Duration,
    /// The partitions that the member may read from now on. `None` if they did not change.
    pub(super) assignment: Option<BTreeSet<LogId>>,
}
