//! Placement: the intended layout of the cluster, and the next step towards it. Pure functions that
//! the runtime and the simulator share.
//!
//! The catalogue has the **intent**. Each group's raft log has the **actual state**.
//!
//! | caller | function | result |
//! |---|---|---|
//! | leader of the meta group | [`plan()`] | the next changes of the intent |
//! | leader of each group | [`next_step()`] | the next change of its members, or a report |
//! | leader of each group | [`preferred_leaders`] | the node that should lead instead |
//! | each node | [`local()`] | replicas to start and stop |
//! | each leader, for another node | [`reports`] | the state of that node's replicas |
//! | each node | [`replicas_ready`] | whether its replicas are ready |
//! | before the removal of a node | [`refuse_removal`] | the reason to refuse it |
//! | the same, unless it is forced | [`refuse_for_zones`] | the group that would depend on one zone |
//! | before the replacement of a node with the only voter | [`move_votes`] | commands that move the vote to another node |
//! | dry run | [`rebalance()`] | the coming moves, as text |
//!
//! Each function looks at the current state and returns one step. So it does not matter which
//! leader took the previous step, whether a step was taken twice, or whether a leader failed in
//! between.
//!
//! Not here: the effect of a command on the catalogue ([`tidelog_state::cluster`]), member changes
//! ([`tidelog_consensus::core`]), and when to call these functions (the runtime).

mod leaders;
mod local;
mod plan;
mod readiness;
mod rebalance;
mod removal;
mod step;
mod target;
#[cfg(test)]
mod tests;
mod votes;

pub use leaders::{expected_leaders, preferred_leaders};
pub(crate) use local::{StartAs, local, may_start};
pub use plan::{PLAN_MAX, UNSETTLED_MAX, is_settled, plan};
pub(crate) use readiness::{LeaderReport, replicas_ready, reports};
pub use readiness::{Missing, ReplicaReadiness};
pub use rebalance::rebalance;
pub use removal::{RemovalRefusal, refuse_for_zones, refuse_removal};
pub use step::{Step, next_step};
pub use votes::move_votes;
