//! A classic consumer group goes through fixed states in each rebalance, and Kafka's tools show these states.
//! This module defines which event leads to which state.
//!
//! ```text
//! Empty --Rebalance--> PreparingRebalance --Joined--> CompletingRebalance --Assigned--> Stable
//!                              ^------------Rebalance----------'----------Rebalance-------'
//! ```
//!
//! From every state, the group becomes empty when its last member is gone.

use tidelog_wire::encode_enum;

/// The state of a consumer group. The names are Kafka's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum GroupState {
    /// No members.
    #[default]
    Empty,
    /// The coordinator waits until all members have joined.
    PreparingRebalance,
    /// The members know the new epoch. The coordinator waits for the assignment of their leader.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

encode_enum!(GroupState { 0 = Empty, 1 = PreparingRebalance, 2 = CompletingRebalance, 3 = Stable });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupEvent {
    /// The partitions must be assigned again: a member came, left, or changed its subscription.
    Rebalance,
    /// All members have joined, or the time for it is over.
    Joined,
    /// The leader of the group has sent the assignments.
    Assigned,
    /// The last member is gone.
    Emptied,
}

impl GroupState {
    /// The state after `event`, or `None` if `event` cannot happen here (a bug in the caller).
    pub(super) const fn after(self, event: GroupEvent) -> Option<Self> {
        use {GroupEvent as E, GroupState as S};
        match (self, event) {
            (S::Empty | S::CompletingRebalance | S::Stable, E::Rebalance) => Some(S::PreparingRebalance),
            (S::PreparingRebalance, E::Joined) => Some(S::CompletingRebalance),
            (S::CompletingRebalance, E::Assigned) => Some(S::Stable),
            (S::PreparingRebalance | S::CompletingRebalance | S::Stable, E::Emptied) => Some(S::Empty),
            (S::PreparingRebalance, E::Rebalance | E::Assigned)
            | (S::CompletingRebalance, E::Joined)
            | (S::Stable, E::Joined | E::Assigned)
            | (S::Empty, E::Joined | E::Assigned | E::Emptied) => None,
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_of_state_and_event_is_decided() {
        use {GroupEvent as E, GroupState as S};
        let events = [E::Rebalance, E::Joined, E::Assigned, E::Emptied];
        let table = [
            (S::Empty, [Some(S::PreparingRebalance), None, None, None]),
            (S::PreparingRebalance, [None, Some(S::CompletingRebalance), None, Some(S::Empty)]),
            (S::CompletingRebalance, [Some(S::PreparingRebalance), None, Some(S::Stable), Some(S::Empty)]),
            (S::Stable, [Some(S::PreparingRebalance), None, None, Some(S::Empty)]),
        ];

        for (state, expected) in table {
            assert_eq!(events.map(|event| state.after(event)), expected, "{}", state.name());
        }
    }
}
