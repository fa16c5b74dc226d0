//! All clients of a node share its connections, memory and threads, and one principal must not use them up.
//! This module gives each principal a fair share.
//!
//! - A [`Budget`] is an amount, such as connections, memory, consumer groups or partitions. **A principal
//!   gets at most three quarters of what the others leave.** For example, a lone tenant can take 75 of 100
//!   connections, and the next tenant about 19 of the other 25. So something is left, however many principals
//!   are at their limit. The rule is the dynamic threshold of shared switch buffers (Choudhury and Hahne,
//!   1998).
//! - A [`FairSemaphore`] hands out threads for expensive work. Principals take turns, however many waiting
//!   requests each has.
//! - [`Budgets`] lists the budgets and other limits of a node. So the *verdict*, which sums up the health of
//!   the cluster, need not know the features that own them.
//!
//! Administrators are not limited to a share. What they hold still counts against the other principals,
//! except for appends. The health verdict names a principal that has asked for more than its share within the
//! last minute.
//!
//! Not here: the memory for requests, which waiting clients get by fair queuing (`tidelog-server`).

mod budget;
mod semaphore;

use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_node::runtime::Clock;

pub(crate) use budget::StoredAmount;
pub use budget::{Budget, LimitUsage, Share};
pub(crate) use semaphore::{FairPermit, FairSemaphore};

/// A limit of this node.
pub(crate) struct Limit {
    /// What is counted, in the plural.
    pub(crate) what: String,
    /// Returns how much is in use, if that is worth a report.
    pub(crate) read: Box<dyn Fn() -> Option<LimitUsage> + Send + Sync>,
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
