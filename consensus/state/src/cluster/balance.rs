//! The balancing of replicas and leaders over the nodes: what operators have set, and what the planner has
//! decided.
//!
//! The *planner* chooses leaders and moves replicas. It runs on the leader of the meta group (the raft group
//! of the catalogue), and only that node knows the loads from which it decides. After a failover, the next
//! leader must continue the moves that have begun. So the catalogue (the cluster's metadata) stores the
//! decisions.
//!
//! A move is refused unless its raft group has exactly its intended members. So a late or repeated move
//! changes nothing.
//!
//! Not here: the planner (`tidelog_node::placement`), and the number of replicas of a channel
//! (`crate::channels`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, GroupId, NodeId, ReplicaId};
use tidelog_wire::{encode_enum, encode_struct};

use super::{GROUPS_MAX, GroupPlacement, NODES_MAX, NodeState, WantedRole};
use crate::channels::ALL_CHANNELS_MAX;
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};
use crate::versions::BALANCE_VERSION;

/// The lowest limit for copies.
const COPY_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// The shortest time after which a node counts as dead. A restart of its process is faster.
const REBUILD_AFTER_MS_MIN: u64 = 10_000;

/// What operators have set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// No move or split begins for the balance. Repairs, removals and changes of replicas continue.
    pub paused: bool,
    /// What each node may send for copies of replicas. `None`: there is no limit.
    pub copy_bytes_per_second: Option<u64>,
    /// The other nodes rebuild the replicas of a node that is down for so long. `None`: they wait for an operator.
    pub rebuild_after_ms: Option<u64>,
    /// These nodes keep their replicas, but lead only where no other voter can. [`NodeState::Draining`] is a removal instead.
    pub without_leaders: BTreeSet<NodeId>,
}

encode_enum! {
    /// A change of the [`Balance`]. A repeated one has no further effect.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum BalanceChange {
        /// Pauses or resumes the balancing.
        1 = Pause { paused: bool },
        /// Sets the limit for copies, at least 64 KiB/s, or removes it.
        2 = LimitCopies { bytes_per_second: Option<u64> },
        /// Sets the time until the replicas of a dead node are rebuilt, at least 10 s, or removes it.
        3 = RebuildAfter { ms: Option<u64> },
        /// Keeps leaders off a node, or lets it lead again.
        4 = KeepLeadersOff { node: NodeId, off: bool },
    }
}

/// All that the catalogue stores for the balance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BalanceState {
    pub(crate) settings: Balance,
    /// The leaders that the planner has chosen. `None` before its first choice.
    pub(crate) leaders: Option<BTreeMap<GroupId, NodeId>>,
    /// The voter of each group that leaves for the one that a move has added.
    pub(crate) moving: BTreeMap<GroupId, ReplicaId>,
    /// The number of replicas of each channel for which it was changed.
    pub(crate) replicas: BTreeMap<Generation, u32>,
}

encode_struct! {
    Balance { paused, copy_bytes_per_second, rebuild_after_ms, without_leaders: set items(NODES_MAX) }
    BalanceState { settings, leaders, moving: map items(GROUPS_MAX), replicas: map items(ALL_CHANNELS_MAX) }
}

impl Catalogue {
    /// What operators have set for the balance.
    #[must_use]
    pub const fn balance(&self) -> &Balance {
        &self.balance.settings
    }

    /// Whether every node supports splits, moves and chosen leaders.
    #[must_use]
    pub fn supports_balance(&self) -> bool {
        self.version_known() >= BALANCE_VERSION
    }

    /// The leader that the planner has chosen for `group`. The node may have no voter of it yet, or not any more.
    #[must_use]
    pub fn chosen_leader(&self, group: GroupId) -> Option<NodeId> {
        self.balance.leaders.as_ref()?.get(&group).copied()
    }

    /// The voter of `group` that is to leave once its successor votes.
    #[must_use]
    pub fn moving_replica(&self, group: GroupId) -> Option<ReplicaId> {
        let replica = *self.balance.moving.get(&group)?;
        let placement = self.group(group)?;
        (placement.voters().is_multiple_of(2) && placement.is_voter(replica)).then_some(replica)
    }

    pub(crate) fn change_balance(&mut self, change: BalanceChange) -> Result<Outcome, Refusal> {
        let at_least = |value: Option<u64>, min: u64, what: &str| match value {
            Some(asked) if asked < min => {
                Err(Refusal::BalanceOutOfRange { what: what.to_owned(), asked, min })
            }
            Some(_) | None => Ok(value),
        };
        match change {
            BalanceChange::Pause { paused } => self.balance.settings.paused = paused,
            BalanceChange::LimitCopies { bytes_per_second } => {
                self.balance.settings.copy_bytes_per_second =
                    at_least(bytes_per_second, COPY_BYTES_PER_SECOND_MIN, "bytes per second for copies")?;
            }
            BalanceChange::RebuildAfter { ms } => {
                self.balance.settings.rebuild_after_ms =
                    at_least(ms, REBUILD_AFTER_MS_MIN, "ms until a rebuild")?;
            }
            BalanceChange::KeepLeadersOff { node, off } => self.keep_leaders_off(node, off)?,
        }
        Ok(Outcome::Noted)
    }

    /// The active nodes that no operator keeps leaders off.
    pub fn leading_nodes(&self) -> impl Iterator<Item = NodeId> {
        let active = self.members().filter(|(_, known)| known.takes_part()).map(|(node, _)| node);
        active.filter(|node| !self.balance().without_leaders.contains(node))
    }

    /// Whether `group` has voters, and operators keep leaders off all their nodes.
    pub(crate) fn has_only_drained_voters(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|placement| {
            let mut voters = placement.wanted().filter(|(_, one)| one.want == WantedRole::Voter);
            placement.voters() > 0
                && voters.all(|(_, one)| self.balance().without_leaders.contains(&one.node))
        })
    }

    fn keep_leaders_off(&mut self, node: NodeId, off: bool) -> Result<(), Refusal> {
        let state = self.node_state(node).ok_or(Refusal::UnknownNode { node })?;
        if !off {
            self.balance.settings.without_leaders.remove(&node);
        } else if state == NodeState::Removed {
            return Err(Refusal::NodeState { node, state });
        } else if self.leading_nodes().all(|other| other == node) {
            return Err(Refusal::LastLeadingNode { node });
        } else {
            self.balance.settings.without_leaders.insert(node);
        }
        Ok(())
    }

    pub(crate) fn prefer_leaders(&mut self, mut leaders: BTreeMap<GroupId, NodeId>) -> Outcome {
        leaders
            .retain(|group, node| self.group(*group).is_some_and(|placement| placement.on(*node).is_some()));
        self.balance.leaders.get_or_insert_default().append(&mut leaders);
        Outcome::Noted
    }

    /// The placement of a data group that is neither changing its members nor splitting.
    #[must_use]
    pub fn group_at_rest(&self, group: GroupId) -> Option<&GroupPlacement> {
        self.group(group)
            .filter(|placement| group != GroupId::META && placement.is_settled() && !self.is_splitting(group))
    }

    pub(crate) fn move_replica(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        to: NodeId,
    ) -> Result<Outcome, Refusal> {
        let may_move = self.group_at_rest(group).is_some_and(|placement| {
            placement.is_voter(replica) && placement.on(to).is_none() && !placement.voters().is_multiple_of(2)
        });
        if !may_move {
            return Err(Refusal::StalePlan { group });
        }

        let placed = self.place_replica(group, to, WantedRole::Voter)?;
        self.balance.moving.insert(group, replica);
        debug_assert_eq!(
            self.moving_replica(group),
            Some(replica),
            "a move adds one voter before the old voter leaves"
        );
        Ok(placed)
    }
}
