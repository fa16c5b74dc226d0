//! Requests about quotas. They need the permissions `describe-configs` and `alter-configs` for the cluster.

use tidelog_messages::protocol::{AccessRequest, typed};
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;

impl Admin<'_> {
    /// Returns all quotas, ascending by entity. The list has every change that was acknowledged before.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn quotas(self) -> Result<Vec<(Entity, Rates)>, ClientError> {
        self.client.ask(Target::Any, typed::quotas()).await
    }

    /// Sets or removes rates of a quota. On return, the change is durable on a quorum.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also until every node supports quotas; [`ClientError::Timeout`].
    pub async fn change_quota(self, change: QuotaChange) -> Result<(), ClientError> {
        self.change_access(AccessRequest::ChangeQuota { change: Box::new(change), dry_run: false }).await
    }
}
