//! Transactions: a two-phase commit between raft groups. `docs/applications/transactions.md` has the design and the guarantees.
//!
//! 1. The *home* of a transactional id is a raft group. Its leader answers the producer's requests.
//! 2. A *participant* is a raft group with logs or offsets of the transaction. Before it stores the first of them, its
//!    leader gets a permit from the home.
//! 3. One entry of the home decides. Then its leader has every participant apply `Finish`, and only then answers. So a
//!    commit that has returned is visible everywhere.
//! 4. Timers abort what is open for too long, and continue what a former leader has left.
//!
//! All state is replicated, and apply checks every step again. This module only proposes, waits and repeats.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the requests of producers and operators: permissions, and where the home is |
//! | `coordinator` | the steps of the home's leader, and the permits of participants |
//! | `calls`, `peers` | what the leaders of two raft groups ask each other, and how it gets there |
//! | `timers` | timeouts, interrupted ends, expiry of ids |
//! | `inspection`, `held` | what operators see of transactional ids and of logs, and their aborts |
//! | `shares` | how many open transactions one principal may have |
//! | `ends` | counts the decisions |
//! | `cut` | how a backup gets each transaction completely or not at all |
//! | `late_batches`, `late_offsets` | how a connection proves that its write is not a late one |
//!
//! Not here: reading committed records (`crate::records`), and the state (`tidelog_state::transactions`).

mod calls;
pub(crate) mod coordinator;
mod cut;
pub(crate) mod ends;
pub(crate) mod held;
mod inspection;
pub(crate) mod late_batches;
mod late_offsets;
pub(crate) mod peers;
mod requests;
pub(crate) mod shares;
pub(crate) mod timers;

pub use calls::Protocol;
pub use inspection::ProducerInfo;
pub use requests::{TransactionSession, Transactions};
