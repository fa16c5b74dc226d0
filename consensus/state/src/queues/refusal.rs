//! The reasons why a command of queues or share groups changed nothing.

use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;

use super::command::{GROUP_SUBSCRIPTIONS_MAX, SHARE_GROUPS_MAX, SUBSCRIPTIONS_MAX};
use crate::outcome::{Outcome, Refusal};

encode_enum! {
    /// Why a command changed no queue or share group.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the messages explain the refusals")]
    pub enum QueueRefusal {
        #[error("the queue has changed or was deleted meanwhile")]
        1 = Stale,
        #[error("the change breaks a rule of queues: this is a bug, report it with the node's log")]
        2 = Invalid,
        #[error("the queues of a raft group are at their common limit: finish their records, or delete unused share groups")]
        3 = Full,
        #[error("a queue has locked records or unwritten dead letters: stop its workers, and see `tidelog group describe`")]
        4 = InUse,
        #[error(
            "the cluster may have {SHARE_GROUPS_MAX} share groups with {SUBSCRIPTIONS_MAX} subscriptions, and one group \
             {GROUP_SUBSCRIPTIONS_MAX}: delete unused groups"
        )]
        5 = TooManyGroups,
    }
}

impl From<QueueRefusal> for Refusal {
    fn from(reason: QueueRefusal) -> Self {
        Self::Queue { reason }
    }
}

impl From<QueueRefusal> for Outcome {
    fn from(reason: QueueRefusal) -> Self {
        Self::Refused(reason.into())
    }
}
