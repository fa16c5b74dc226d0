//! Transactions. A data group is the coordinator of some transactional ids, and a participant of any transaction that
//! writes to it.
//!
//! 1. The coordinator opens a transaction, and lists its logs and consumer groups.
//! 2. The participants store its batches and offsets.
//! 3. One entry of the coordinator decides it. The participants then carry out the decision, which they never refuse.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal`, `apply` | [`TransactionCommand`]; why one changed nothing; its effect |
//! | `coordinator`, `former_ids` | the transactional ids of a coordinator; the last runs of removed ones |
//! | `participant` | the parts of open transactions |
//! | `state` | both roles, as readers see them |
//!
//! Not here: timers, and the calls between coordinator and participants (the broker).

mod apply;
mod command;
mod coordinator;
mod former_ids;
mod participant;
mod refusal;
mod state;
#[cfg(test)]
pub(crate) mod tests;

pub use command::{Decision, EndRule, Joined, Permit, TRANSACTION_LOGS_MAX, Transaction, TransactionCommand};
pub use coordinator::{Coordinator, Phase, Transactional};
pub use participant::{PARTS_MAX, Part, Participant};
pub use refusal::TransactionRefusal;
pub use state::{SharedTransactions, TransactionState};
