//! Each request about a consumer group must first find the coordinator, and pass a permission check. This
//! module has these common steps. A client needs the same permissions as in Kafka, for the consumer group and
//! for the topics that it names.

use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::cluster::events::quoted;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::NodeId;

use super::ConsumerGroups;
use super::coordinator::{Coordinator, LocatedGroup, MissingGroupPolicy};
use crate::error::BrokerError;
use crate::place;

impl<'a> ConsumerGroups<'a> {
    /// The node that coordinates the consumer group `name`, as far as this node knows.
    pub fn coordinator_of(self, name: &str) -> Result<NodeId, ErrorCode> {
        self.check_group(Operation::Describe, name)?;
        let handle = self.context.open().map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        let group = handle.catalogue().coordinator_group(name);
        let leader = group.and_then(|group| place::leader_to_ask(handle, group));
        leader.ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    pub(super) fn coordinator(self) -> Result<&'a Arc<Coordinator>, ErrorCode> {
        self.shared.coordinator.get().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Finds a consumer group that this node coordinates. Fails if the client may not do this with the group.
    pub(super) async fn locate<'b>(
        self,
        operation: Operation,
        name: &'b str,
        missing: MissingGroupPolicy,
    ) -> Result<LocatedGroup<'b>, ErrorCode>
    where
        'a: 'b,
    {
        self.check_group(operation, name)?;
        if missing == MissingGroupPolicy::Create
            && self.coordinator()?.node.catalogue().share_groups().has_subscribed(name)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }

        let located = self.coordinator()?.locate(self, name, missing).await;
        located.inspect_err(|code| self.log_group_limit("request", name, *code))
    }

    /// Checks the name of a consumer group, and whether the client may do this with the group.
    pub(super) fn check_group(self, operation: Operation, name: &str) -> Result<(), ErrorCode> {
        let checked = self.context.check(operation, ResourceKind::ConsumerGroup, name);
        checked.map_err(|error| of_check(&error, ErrorCode::GROUP_AUTHORIZATION_FAILED))?;
        // A raft entry cannot hold a longer name.
        if name.is_empty() || name.len() > TEXT_BYTES_MAX { Err(ErrorCode::INVALID_GROUP_ID) } else { Ok(()) }
    }

    pub(super) fn check_topic(self, operation: Operation, name: &str) -> Result<(), ErrorCode> {
        let checked = self.context.check(operation, ResourceKind::Channel, name);
        checked.map_err(|error| of_check(&error, ErrorCode::TOPIC_AUTHORIZATION_FAILED))
    }

    /// Whether a list shows this consumer group to the client. As in Kafka, the permission to see the cluster
    /// is enough.
    pub(crate) fn may_see(self, name: &str) -> bool {
        self.context.may(Operation::Describe, ResourceKind::Cluster, "")
            || self.context.may(Operation::Describe, ResourceKind::ConsumerGroup, name)
    }

    /// Logs a refused `request` about a consumer group, if `code` means that a limit is reached.
    pub(super) fn log_group_limit(self, request: &str, name: &str, code: ErrorCode) {
        if matches!(code, ErrorCode::GROUP_MAX_SIZE_REACHED | ErrorCode::INVALID_COMMIT_OFFSET_SIZE) {
            self.context.log_refusal(&format!(
                "E2152 refused a {request} of consumer group {}, because a limit of groups, members or bytes is reached: \
                 see `tidelog health`, and delete unused groups with `tidelog group delete`",
                quoted(name)
            ));
        }
    }
}

/// Clients give up after a denial, and retry after the other code.
const fn of_check(error: &BrokerError, denied: ErrorCode) -> ErrorCode {
    if matches!(error, BrokerError::Denied { .. }) { denied } else { ErrorCode::COORDINATOR_LOAD_IN_PROGRESS }
}
