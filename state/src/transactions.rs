//! Transactions. A data group is the home of some transactional ids, and a participant of any transaction that
//! writes to it.
//!
//! 1. The home opens a transaction, and lists its logs and consumer groups.
//! 2. The participants store its batches and offsets.
//! 3. One entry of the home decides it. The participants then carry out the decision, which they never refuse.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal`, `apply` | [`TransactionCommand`]; why one changed nothing; its effect |
//! | `home`, `former_ids` | the transactional ids of a home; the last runs of removed ones |
//! | `participant` | the parts of open transactions |
//! | `state` | both roles, as readers see them |
//!
//! Not here: timers, and the calls between home and participants (the broker).

mod apply;
mod command;
mod former_ids;
mod home;
mod participant;
mod refusal;
mod state;
#[cfg(test)]
pub(crate) mod tests;

pub use command::{Decision, EndRule, Joined, Permit, TRANSACTION_LOGS_MAX, Transaction, TransactionCommand};
pub use home::{Home, Phase, Transactional};
pub use participant::{PARTS_MAX, Part, Participant};
pub use refusal::TransactionRefusal;
pub use state::{SharedTransactions, TransactionState};
