//! Transactions: records and offsets in several raft groups become visible together, or not at all.
//!
//! No entry can change two raft groups. So one raft group, the *coordinator*, decides each transaction, and
//! the raft groups with its records and offsets, the *participants*, follow. One raft group can have both
//! roles: it may coordinate some transactional ids, and it is a participant of any transaction that writes to
//! it.
//!
//! 1. The coordinator opens a transaction, and lists its logs and consumer groups.
//! 2. The participants store its batches and offsets.
//! 3. One entry of the coordinator decides the transaction. The participants then carry out the decision, and
//!    never refuse it.
//!
//! Clients see the protocol of
//! [KIP-98](https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging),
//! or that of
//! [KIP-890](https://cwiki.apache.org/confluence/display/KAFKA/KIP-890%3A+Transactions+Server-Side+Defense).
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal`, `apply` | [`TransactionCommand`]; why a command was refused; the effect of a command |
//! | `coordinator`, `former_ids` | the transactional ids of a coordinator; the last producer id and epoch of each removed id |
//! | `participant` | what open transactions have written to a participant |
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

pub use command::{
    Decision, EndRule, Permit, TRANSACTION_LOGS_MAX, Transaction, TransactionCommand, TransactionScope,
};
pub use coordinator::{Coordinator, Phase, TransactionalIdState};
pub use participant::{PARTS_MAX, Part, Participant};
pub use refusal::TransactionRefusal;
pub use state::{SharedTransactions, TransactionState};
