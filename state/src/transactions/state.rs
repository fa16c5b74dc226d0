//! The replicated state of a raft group's transactions, as apply shares it with readers on other threads.

use std::sync::{Arc, PoisonError, RwLock};

use tidelog_wire::encode_struct;

use super::coordinator::Coordinator;
use super::participant::Participant;

/// The two roles of a raft group in transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionState {
    /// The transactional ids whose transactions it decides.
    pub coordinator: Coordinator,
    /// The open transactions with records or offsets in it.
    pub participant: Participant,
}

encode_struct!(TransactionState { coordinator, participant });

/// The transactions of one raft group. Clones share them. Only apply changes them.
#[derive(Clone, Debug, Default)]
pub struct SharedTransactions(Arc<RwLock<TransactionState>>);

impl SharedTransactions {
    pub(crate) fn new(state: TransactionState) -> Self {
        Self(Arc::new(RwLock::new(state)))
    }

    /// Returns what `read` returns for the current state. Apply waits meanwhile, so `read` must be quick.
    pub fn read<T>(&self, read: impl FnOnce(&TransactionState) -> T) -> T {
        read(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut TransactionState) -> T) -> T {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}
