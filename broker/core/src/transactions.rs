//! A producer wants records in several partitions, and its consumer offsets, to become visible together or
//! not at all ([KIP-98]). They may be in different raft groups, so a transaction is a two-phase commit
//! between raft groups. `docs/applications/transactions.md` has the design and the guarantees.
//!
//! 1. The *transaction coordinator* of a transactional id is a raft group. Its leader answers the producer's
//!    requests.
//! 2. A *participant* is a raft group with logs or offsets of the transaction. Before the participant stores
//!    the first of them, its leader gets a *permit*: the coordinator's confirmation that the transaction is
//!    open and includes this log or consumer group.
//! 3. One entry of the coordinator decides the transaction. Then the coordinator's leader has every
//!    participant apply `Finish`, and only then answers. So when a commit returns, every participant has its
//!    outcome. If a participant has meanwhile given logs to new raft groups (a *split*), it names these raft
//!    groups, and they apply `Finish` too.
//! 4. Timers abort transactions that are open for too long, and finish what a former leader has left undone.
//!
//! All state is replicated, and the replicas check every step again when they apply it. This module only
//! proposes, waits and repeats.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the requests of producers; the checks of permissions, and where the coordinator is |
//! | `coordinator` | the steps of the coordinator's leader, and the permits of participants |
//! | `calls`, `peers` | what the leaders of two raft groups ask each other, and how these calls travel between nodes |
//! | `timers` | aborts after a timeout, completes interrupted commits and aborts, and removes idle transactional ids |
//! | `inspection`, `held` | how operators list and abort transactions, by transactional id and by log |
//! | `budget` | how many open transactions one principal may have |
//! | `ends` | counts commits and aborts by cause, for the metrics |
//! | `barrier` | how a backup gets each transaction completely or not at all |
//! | `late_batches`, `late_offsets` | keep a delayed write of a finished transaction out of the next transaction |
//!
//! Not here: reading committed records (`crate::records`), and the state (`tidelog_state::transactions`).
//!
//! [KIP-98]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging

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
    shared: &'a TransactionsState,
}

/// The state of transactions on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct TransactionsState {
    coordinator: OnceLock<TransactionCoordinator>,
    budgets: TransactionBudgets,
    copied_since: held::FirstSeenTimes,
}

impl TransactionsState {
    pub(crate) fn new(ids: Arc<Budget>, budgets: &Budgets) -> Self {
        Self {
            coordinator: OnceLock::new(),
            budgets: TransactionBudgets::new(ids, budgets),
            copied_since: held::FirstSeenTimes::default(),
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
