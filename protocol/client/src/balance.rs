//! Shows and steers the balance of the cluster.

use tidelog_messages::protocol::{
    Answer, BalanceAnswer, BalancePlan, BalanceRequest, ReplicaProgress, Request,
};

use crate::admin::{ask, unexpected};
use crate::client::{Client, Target};
use crate::error::ClientError;

impl Client {
    /// Returns whether the cluster is balanced, the load of each node, and the coming moves.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn balance_plan(&self) -> Result<BalancePlan, ClientError> {
        let request = Request::Balance(BalanceRequest::Plan);
        ask!(self, Target::Any, request, Answer::Balancing(BalanceAnswer::Plan(plan)) => *plan)
    }

    /// Sends one of the requests that change something. On return the change is committed, and the cluster
    /// carries it out in the background.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason: nothing was changed. [`ClientError::Timeout`]: repeat the call.
    pub async fn change_balance(&self, change: BalanceRequest) -> Result<(), ClientError> {
        ask!(self, Target::Any, Request::Balance(change), Answer::Done => ())
    }

    /// Returns how many partitions of a channel have its number of replicas.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn replica_progress(&self, channel: &str) -> Result<ReplicaProgress, ClientError> {
        let request = Request::Balance(BalanceRequest::Replicas { channel: channel.to_owned() });
        ask!(self, Target::Any, request, Answer::Balancing(BalanceAnswer::Replicas(progress)) => progress)
    }
}
