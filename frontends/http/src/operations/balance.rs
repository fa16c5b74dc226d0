//! The balance of the cluster: its plan, the loads, its settings, drains, and the number of replicas of a channel.

use tidelog_messages::protocol::{
    Answer, BalanceAnswer, BalancePlan, BalanceRequest, NodeLoad, ReplicaProgress, Request,
};

use super::call;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Whether the cluster is balanced, and its coming moves.
pub(crate) async fn balance_plan(caller: &HttpCaller) -> Result<BalancePlan, Problem> {
    let BalanceAnswer::Plan(plan) = ask(caller, BalanceRequest::Plan).await? else {
        return Err(Problem::unexpected());
    };
    Ok(*plan)
}

/// The load of each member.
pub(crate) async fn node_loads(caller: &HttpCaller) -> Result<Vec<NodeLoad>, Problem> {
    let BalanceAnswer::Loads(loads) = ask(caller, BalanceRequest::Loads).await? else {
        return Err(Problem::unexpected());
    };
    Ok(loads)
}

/// How many partitions of a channel have its number of replicas.
pub(crate) async fn replica_progress(
    caller: &HttpCaller,
    channel: String,
) -> Result<ReplicaProgress, Problem> {
    let answer = ask(caller, BalanceRequest::Replicas { channel }).await?;
    let BalanceAnswer::Replicas(progress) = answer else { return Err(Problem::unexpected()) };
    Ok(progress)
}

/// Commits a change. The cluster carries it out in the background.
pub(crate) async fn change_balance(caller: &HttpCaller, change: BalanceRequest) -> Result<(), Problem> {
    call(&*caller.acting()?, Request::Balance(change)).await.map(drop)
}

async fn ask(caller: &HttpCaller, request: BalanceRequest) -> Result<BalanceAnswer, Problem> {
    let answer = call(&*caller.viewing()?, Request::Balance(request)).await?;
    let Answer::Balancing(answer) = answer else { return Err(Problem::unexpected()) };
    Ok(answer)
}
