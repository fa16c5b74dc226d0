//! Fair shares: what all clients of a node use together, no principal can use up.
//!
//! - A [`Budget`] is an amount: connections, memory, groups, partitions. **A principal gets at most three quarters of what
//!   the others leave.** So a lone tenant can use most of a budget, and something is left however many are at their limit.
//!   The rule is the dynamic threshold of shared switch buffers (Choudhury and Hahne, 1998).
//! - A [`FairSemaphore`] hands out threads for expensive work. Principals take turns, however many requests each has waiting.
//! - [`Budgets`] lists the budgets and other limits of a node, so the verdict needs to know none of their owners.
//!
//! Administrators have no share, but what they hold counts for the others, except appends. The health verdict names a principal that has
//! asked for more than its share within the last minute.
//!
//! Not here: the memory for requests, which waiting clients get by fair queuing (`tidelog-server`).

mod budget;
mod semaphore;

use std::sync::Arc;

use tidelog_node::runtime::Clock;

use crate::mutex::Mutex;

pub(crate) use budget::Stored;
pub use budget::{Budget, InUse, Share};
pub(crate) use semaphore::{FairPermit, FairSemaphore};

/// A limit of this node.
pub(crate) struct Limit {
    /// What is counted, in the plural.
    pub(crate) what: String,
    /// Returns how much is in use, if that is worth a report.
    pub(crate) read: Box<dyn Fn() -> Option<InUse> + Send + Sync>,
    /// How a person frees some of it.
    pub(crate) task: &'static str,
}

/// The limits of a node, in the order in which its report lists them.
pub(crate) struct Budgets {
    clock: Arc<dyn Clock>,
    pub(crate) limits: Mutex<Vec<Limit>>,
}

impl Budgets {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, limits: Mutex::default() }
    }

    /// Creates a budget of `total`, and lists it. The texts are those of a [`Limit`].
    pub(crate) fn budget(&self, what: impl Into<String>, total: u64, task: &'static str) -> Arc<Budget> {
        let budget = Budget::new(total, Arc::clone(&self.clock));
        let watched = Arc::clone(&budget);
        self.limits.lock().push(Limit {
            what: what.into(),
            read: Box::new(move || watched.recently_refused()),
            task,
        });
        budget
    }
}
