//! A raft group can take part in only a limited number of open transactions, and one principal must not use
//! them up. So each principal (the identity of a client), except an administrator, gets a share of the open
//! transactions that have records or offsets in one raft group.
//!
//! That raft group does not know which principal has begun a transaction. So a transaction counts for each
//! principal that may `write` its id. A client that has used up its share is told to retry, as if the raft
//! group were full. It can still commit or abort.
//!
//! Not here: each principal's share of the transactional ids. The raft group that stores the ids checks that
//! share itself ([`tidelog_state::transactions::Coordinator`]).

use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_state::transactions::{PARTS_MAX, TransactionRefusal, TransactionScope, TransactionState};
use tidelog_wire::ids::ProducerId;
use tidelog_wire::lengths::wide;

use super::Transactions;
use super::coordinator::TransactionCoordinator;
use crate::error::BrokerError;
use crate::fairness::{Budget, Budgets, Share};

#[derive(Debug)]
pub(crate) struct TransactionBudgets {
    /// Only counts refusals for `tidelog health`. Each coordinator checks this share itself.
    pub(super) ids: Arc<Budget>,
    parts: Arc<Budget>,
}

/// Creates the budget of transactional ids.
pub(crate) fn of_ids(budgets: &Budgets) -> Arc<Budget> {
    let task = "Find the applications with ever new ids with `tidelog transaction list --all`, and give them stable ids.";
    budgets.budget("further transactional ids in one raft group", 0, task)
}

impl TransactionBudgets {
    pub(super) fn new(ids: Arc<Budget>, budgets: &Budgets) -> Self {
        let task = "Find the producers of this principal that leave transactions open, and abort those: see \
                    `tidelog transaction list`.";
        Self { ids, parts: budgets.budget("open transactions in one raft group", wide(PARTS_MAX), task) }
    }
}

impl Transactions<'_> {
    /// Checks that `producer` may write records or offsets to `wanted`, whose raft groups this node leads. Keep the result
    /// until they are applied.
    pub(crate) fn admit_write(
        self,
        coordinator: &TransactionCoordinator,
        producer: ProducerId,
        wanted: &TransactionScope,
    ) -> Result<Vec<Share>, BrokerError> {
        let Some(_) = self.context.limited_client() else { return Ok(Vec::new()) };
        let budget = &self.shared.budgets.parts;
        let admit = |state: &TransactionState| {
            let parts = state.participant.parts();
            let sizes = parts.values().map(|part| (part.transaction.id.as_str(), 1));
            let new = u64::from(!parts.contains_key(&producer));
            let all = wide(parts.len());
            self.context.admit_stored(budget, Operation::Write, ResourceKind::Transaction, new, all, sizes)
        };

        let shares = wanted.participants().into_iter().filter_map(|group| coordinator.read(group, admit));
        let shares: Result<_, _> = shares.filter_map(Result::transpose).collect();
        Ok(shares.map_err(|_| TransactionRefusal::Full)?)
    }
}
