//! A principal's share of the open transactions that have records or offsets in one raft group.
//!
//! A participant does not know the owner of a transactional id. So a transaction counts for each principal that may `write`
//! its id. A client at its share is told to retry, as at the limit itself. It can still commit or abort.
//!
//! Not here: the shares of a home, which checks them itself ([`tidelog_state::transactions::Home`]).

use std::sync::Arc;

use tidelog_state::transactions::{Joined, PARTS_MAX, TransactionRefusal, TransactionState};
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::ProducerId;
use tidelog_wire::lengths::wide;

use super::coordinator::TransactionCoordinator;
use crate::health::Monitor;
use crate::shares::{Budget, Share};
use crate::{Broker, BrokerError};

#[derive(Debug)]
pub(crate) struct TransactionShares {
    parts: Arc<Budget>,
}

impl TransactionShares {
    pub(crate) fn new(health: &Monitor) -> Self {
        let task = "Find the producers of this principal that leave transactions open, and abort those: see \
                    `tidelog transaction list`.";
        Self { parts: health.budget("open transactions in one raft group", wide(PARTS_MAX), task) }
    }
}

impl Broker {
    /// Checks that `producer` may write records or offsets to `wanted`, whose raft groups this node leads. Keep the result
    /// until they are applied.
    pub(crate) fn admit_write(
        &self,
        coordinator: &TransactionCoordinator,
        producer: ProducerId,
        wanted: &Joined,
    ) -> Result<Vec<Share>, BrokerError> {
        let Some(_) = self.limited_client() else { return Ok(Vec::new()) };
        let budget = (&self.shared.transaction_shares.parts, (Operation::Write, ResourceKind::Transaction));
        let admit = |state: &TransactionState| {
            let parts = state.participant.parts();
            let sizes = parts.values().map(|part| (part.transaction.id.as_str(), 1));
            self.admit_stored(budget, u64::from(!parts.contains_key(&producer)), wide(parts.len()), sizes)
        };
        let shares = wanted.participants().into_iter().filter_map(|group| coordinator.read(group, admit));
        let shares: Result<_, _> = shares.filter_map(Result::transpose).collect();
        Ok(shares.map_err(|_| TransactionRefusal::Full)?)
    }
}
