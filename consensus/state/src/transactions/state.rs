//! The replicated state of a raft group's transactions.
//!
//! A raft group is both a coordinator and a participant. This value has both roles, and apply shares it with
//! readers on other threads.

use tidelog_wire::encode_struct;

use super::coordinator::Coordinator;
use super::participant::Participant;
use crate::shared::SharedState;

/// The two roles of a raft group in transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionState {
    /// The transactional ids whose transactions it decides.
    pub coordinator: Coordinator,
    /// The open transactions with records or offsets in it.
    pub participant: Participant,
}

encode_struct!(TransactionState { coordinator, participant });

/// The transactions of one raft group.
pub type SharedTransactions = SharedState<TransactionState>;
