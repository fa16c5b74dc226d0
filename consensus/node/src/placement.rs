//! Placement: which nodes should have the replicas and the leader of each raft group, and the next step
//! towards that layout.
//!
//! Nodes join, leave and fail, and a leader can change in the middle of a move. So placement consists of pure
//! functions without memory, which the runtime and the simulator share.
//!
//! The catalogue (the cluster's replicated metadata) has the **intent**: the replicas that each group should
//! have. Each group's raft log has the **actual state**: its members.
//!
//! | caller | function | result |
//! |---|---|---|
//! | leader of the meta group | [`plan()`] | the next changes of the intent |
//! | leader of the meta group, with the [`Loads`] of the nodes | `redundancy` | commands that replace the replicas of dead nodes, or change the number of replicas |
//! | leader of the meta group, unless the balancing is paused | `balance` | leaders, splits and moves that even out the loads of the nodes |
//! | leader of each group | [`next_step()`] | the next change of its members, or a report of its members to the catalogue |
//! | leader of each group | [`preferred_leaders`] | the node that should lead instead |
//! | each node | [`local()`] | replicas to start and stop |
//! | each leader, for another node | [`reports`] | the state of that node's replicas |
//! | each node | [`replicas_ready`] | whether its replicas are ready |
//! | before the removal of a node | [`refuse_removal`] | the reason to refuse it |
//! | before the removal of a node, unless it is forced | [`refuse_for_zones`] | the group that would depend on one zone |
//! | before the replacement of a node with the only voter | [`move_votes`] | commands that move the vote to another node |
//! | an operator's preview of the coming moves | `coming_moves` | each [`Move`] with its bytes |
//!
//! Each function looks at the current state and returns one step. So it does not matter which leader took the
//! previous step, whether a step was taken twice, or whether a leader failed in between.
//!
//! Not here: the effect of a command on the catalogue ([`tidelog_state::cluster`]), member changes
//! ([`tidelog_consensus::core`]), and when to call these functions (the runtime).

mod balance;
mod leaders;
mod loads;
mod local;
mod plan;
mod readiness;
mod rebalance;
mod redundancy;
mod removal;
mod round;
mod shares;
mod step;
mod target;
#[cfg(test)]
mod tests;
mod votes;

pub(crate) use balance::plan_round;
pub use balance::{Obstacle, obstacles};
pub use leaders::{expected_leaders, preferred_leaders};
pub use loads::{BalancePace, HotPartition, Loads, NodeLoad, hot_partitions, node_loads};
pub(crate) use loads::{Disk, LoadReport, LogReport};
pub(crate) use local::{InitialState, local, may_start};
pub use plan::{PLAN_MAX, UNSETTLED_MAX, is_settled, plan};
pub(crate) use plan::{needs_loads, plan_by_load};
pub(crate) use readiness::{LeaderReport, replicas_ready, reports};
pub use readiness::{ReplicaReadiness, UnreadyReason};
pub(crate) use rebalance::coming_moves;
pub use rebalance::{Move, MoveKind};
pub use removal::{RemovalRefusal, refuse_drain, refuse_for_zones, refuse_removal, refuse_replicas};
pub use step::{Step, next_step};
pub use votes::move_votes;
