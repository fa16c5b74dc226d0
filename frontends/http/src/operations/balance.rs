//! The balance of the cluster: its plan, the loads, its settings, drains, and the number of replicas of a channel.

use tidelog_messages::protocol::{BalancePlan, BalanceRequest, NodeLoad, ReplicaProgress, Request, typed};

use super::call;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Whether the cluster is balanced, and its coming moves.
pub(crate) async fn balance_plan(caller: &HttpCaller) -> Result<BalancePlan, Problem> {
    call(&*caller.viewing()?, typed::balance_plan()).await
}

/// The load of each member.
pub(crate) async fn node_loads(caller: &HttpCaller) -> Result<Vec<NodeLoad>, Problem> {
    call(&*caller.viewing()?, typed::node_loads()).await
}

/// How many partitions of a channel have its number of replicas.
pub(crate) async fn replica_progress(
    caller: &HttpCaller,
    channel: String,
) -> Result<ReplicaProgress, Problem> {
    call(&*caller.viewing()?, typed::replica_progress(&channel)).await
}

/// Commits a change. The cluster carries it out in the background.
pub(crate) async fn change_balance(caller: &HttpCaller, change: BalanceRequest) -> Result<(), Problem> {
    super::change(&*caller.acting()?, Request::Balance(change)).await
}
