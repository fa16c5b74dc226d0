//! Transactions: a two-phase commit between raft groups. `docs/applications/transactions.md` has the design and the guarantees.
//!
//! 1. The *transaction coordinator* of an id is a raft group. Its leader answers the producer's requests.
//! 2. A *participant* is a raft group with logs or offsets of the transaction. Before it stores the first of them, its
//!    leader gets a permit from the coordinator.
//! 3. One entry of the coordinator decides. Then its leader has every participant apply `Finish`, and only then answers. So a
//!    commit that has returned is visible everywhere. A participant that was split names its children, and these apply it too.
//! 4. Timers abort what is open for too long, and continue what a former leader has left.
//!
//! All state is replicated, and apply checks every step again. This module only proposes, waits and repeats.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the requests of producers and operators: permissions, and where the coordinator is |
//! | `coordinator` | the steps of the coordinator's leader, and the permits of participants |
//! | `calls`, `peers` | what the leaders of two raft groups ask each other, and how it gets there |
//! | `timers` | timeouts, interrupted ends, expiry of ids |
//! | `inspection`, `held` | what operators see of transactional ids and of logs, and their aborts |
//! | `budget` | how many open transactions one principal may have |
//! | `ends` | counts the decisions |
//! | `barrier` | how a backup gets each transaction completely or not at all |
//! | `late_batches`, `late_offsets` | how a connection proves that its write is not a late one |
//!
//! Not here: reading committed records (`crate::records`), and the state (`tidelog_state::transactions`).

mod barrier;
pub(crate) mod budget;
mod calls;
pub(crate) mod coordinator;
pub(crate) mod ends;
pub(crate) mod held;
mod inspection;
pub(crate) mod late_batches;
mod late_offsets;
pub(crate) mod peers;
mod requests;
pub(crate) mod timers;

use std::sync::{Arc, OnceLock};

use tidelog_node::runtime::{NodeHandle, Pace};

use crate::context::Context;
use crate::fairness::{Budget, Budgets};
use budget::TransactionBudgets;
pub use calls::Protocol;
use coordinator::TransactionCoordinator;
pub use inspection::ProducerInfo;
pub use requests::TransactionSession;

/// The transactions, for one client.
///
/// Only the [coordinator](Transactions::coordinator_of) of an id answers its requests. Other nodes fail with a
/// [`BrokerError::Propose`](crate::BrokerError::Propose). Each request ends within the request limit, and can be
/// repeated. The caller may drop the future: a timer then completes what was decided.
#[derive(Clone, Copy, Debug)]
pub struct Transactions<'a> {
    context: &'a Arc<Context>,
    shared: &'a Shared,
}

/// What all callers share.
#[derive(Debug)]
pub(crate) struct Shared {
    coordinator: OnceLock<TransactionCoordinator>,
    budgets: TransactionBudgets,
    copied_since: held::FirstSeen,
}

impl Shared {
    pub(crate) fn new(ids: Arc<Budget>, budgets: &Budgets) -> Self {
        Self {
            coordinator: OnceLock::new(),
            budgets: TransactionBudgets::new(ids, budgets),
            copied_since: held::FirstSeen::default(),
        }
    }

    /// Starts the coordinator and its timers.
    pub(crate) fn attach(self: &Arc<Self>, context: &Context, handle: &NodeHandle) {
        let effects = context.effects();
        let timers = timers::run(Arc::downgrade(self), effects.clone(), context.watch_stopping());
        effects.executor.spawn(handle.watchdog().watch("transaction timers", Pace::Regular, timers));
        self.coordinator.get_or_init(|| TransactionCoordinator::new(handle.clone(), effects.clone()));
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> Transactions<'a> {
        Transactions { context, shared: self }
    }
}

impl<'a> Transactions<'a> {
    /// `None` until the node runs.
    pub(crate) fn coordinator(self) -> Option<&'a TransactionCoordinator> {
        self.shared.coordinator.get()
    }
}
