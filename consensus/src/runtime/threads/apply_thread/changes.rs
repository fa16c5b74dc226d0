//! What an applied entry changes for the node that applied it.

use crate::core::Committed;
use crate::outcome::Outcome;

/// Whether the entry changes the members and leaves more than one voter.
pub(super) fn leaves_several_voters(committed: &Committed) -> bool {
    let members = committed.members.as_ref();
    members.is_some_and(|members| members.voters.len().saturating_add(members.outgoing.len()) > 1)
}

/// Whether this outcome may change the catalogue or require `reconcile`.
pub(super) fn changes_intent(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::LogsOpened
        | Outcome::LogsClosed
        | Outcome::ApplyVersionRaised { .. }
        | Outcome::NodeRegistered
        | Outcome::Noted
        | Outcome::GroupCreated { .. }
        | Outcome::ReplicaPlaced { .. }
        | Outcome::ChannelsCreated(_)
        | Outcome::ChannelsDeleted(_) => true,
        Outcome::Appended { .. }
        | Outcome::CursorSet { .. }
        | Outcome::CursorDeleted
        | Outcome::ConsumersChanged
        | Outcome::LogStartSet { .. }
        | Outcome::CompactionGoalSet(_)
        | Outcome::SegmentEnded
        | Outcome::CheckpointDue
        | Outcome::ProducersExpired
        | Outcome::ProducerMinted(_)
        | Outcome::Refused(_) => false,
    }
}
