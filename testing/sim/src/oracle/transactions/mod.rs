//! **Transactions are atomic**, for records and offsets (docs/applications/transactions.md).
//!
//! | file | what it knows | what it checks |
//! |---|---|---|
//! | [`attempts`] | what each client has written, and how it believes its transactions have ended | a commit has all writes of one attempt, once, and no others; fencing; one output for each input |
//! | [`ledger`] | the committed entries | no outcome changes; nothing joins a finished transaction |
//! | [`logs`] | the batches and control batches that each log must have | committed reads, the last stable offset, control batches |

pub(crate) mod attempts;
pub(crate) mod ledger;
pub(crate) mod logs;

use tidelog_wire::ids::GroupId;

/// A transaction: its coordinator and its number.
pub(crate) type Key = (GroupId, u64);

/// The checkers of transactions.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    pub(crate) attempts: attempts::Attempts,
    pub(crate) ledger: ledger::Ledger,
    pub(crate) logs: logs::Logs,
}
