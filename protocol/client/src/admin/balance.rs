//! Shows and steers the balance of the cluster.

use tidelog_messages::protocol::{BalancePlan, BalanceRequest, ReplicaProgress, Request, typed};

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;

impl Admin<'_> {
    /// Returns whether the cluster is balanced, the load of each node, and the coming moves.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn balance_plan(self) -> Result<BalancePlan, ClientError> {
        self.client.ask(Target::Any, typed::balance_plan()).await
    }

    /// Sends one of the requests that change something. On return the change is committed, and the cluster
    /// carries it out in the background.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason: nothing was changed. [`ClientError::Timeout`]: repeat the call.
    pub async fn change_balance(self, change: BalanceRequest) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::done(Request::Balance(change))).await
    }

    /// Returns how many partitions of a channel have its number of replicas.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn replica_progress(self, channel: &str) -> Result<ReplicaProgress, ClientError> {
        self.client.ask(Target::Any, typed::replica_progress(channel)).await
    }
}
