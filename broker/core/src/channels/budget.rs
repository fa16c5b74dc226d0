//! One principal must not use up the channels and partitions that the cluster can have. So each principal
//! gets a share: at most three quarters of what the other principals leave. Administrators have no share, and
//! only the limits of the cluster apply to them.
//!
//! Channels have no owner, so a channel counts for each principal that may create or alter it. This rule
//! needs no state, and all nodes get the same count. Concurrent requests on different nodes do not see each
//! other, so together they can exceed a share.

use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_state::channels::Channel;

use super::Channels;
use crate::error::{BrokerError, invalid_request};
use crate::fairness::{Budget, LimitUsage, Share, StoredAmount};

impl Channels<'_> {
    /// Checks that the client may add so many channels and partitions. Keep the result until this node knows them.
    ///
    /// # Errors
    /// [`BrokerError::InvalidRequest`]: the client would exceed its share.
    pub fn admit_partitions(self, channels: u64, partitions: u64) -> Result<Vec<Share>, BrokerError> {
        let Some(client) = self.context.limited_client().filter(|_| partitions > 0) else {
            return Ok(Vec::new());
        };
        let catalogue = self.context.attached()?.catalogue();
        let shares = self.shared;
        let may_create_any = || self.context.may(Operation::Create, ResourceKind::Cluster, "");
        let is_own = |channel: &&Channel| {
            let may = |operation| self.context.may(operation, ResourceKind::Channel, &channel.name);
            may(Operation::Create) || may(Operation::Alter) || may_create_any()
        };
        let admit = |what: &str, budget: &Arc<Budget>, amount, size: fn(&Channel) -> u64| {
            let all = catalogue.channels_of_clients().map(size).sum();
            let count =
                || StoredAmount { own: catalogue.channels_of_clients().filter(is_own).map(size).sum(), all };
            budget.admit(client, amount, all, count).map_err(|LimitUsage { used, max, .. }| {
                invalid_request!(
                    "{client} would have {used} {what}, but its share of the cluster is {max}: delete channels that it \
                     may create or alter"
                )
            })
        };

        Ok(vec![
            admit("channels", &shares.channels, channels, |_| 1)?,
            admit("partitions", &shares.partitions, partitions, |channel| channel.partitions().into())?,
        ])
    }
}
