//! The sizes at which the tables of producers, idempotency keys and transactions are full.
//!
//! A full table refuses or evicts, so these sizes decide outcomes. Replicas with different sizes would
//! diverge. That is why a node has no setting for them.
//!
//! Only tests and the simulator change the sizes. The simulator runs a whole cluster in one thread, and makes
//! the sizes tiny on that thread, so that the tables fill.

use std::cell::Cell;

use tidelog_engine::replica::PRODUCERS_MAX;

/// Most producers of one log that have an owner.
pub const OWNED_PRODUCERS_MAX: usize = 65_536;
/// Most producers with an owner in all logs of one raft group. They take less than half of the largest checkpoint.
const GROUP_PRODUCERS_MAX: usize = 2_097_152;
/// Most idempotency keys in all logs of one raft group. Each takes up to 89 bytes of a checkpoint.
const IDEMPOTENCY_KEYS_MAX: usize = 524_288;
/// Maximum size of the transactional ids of one raft group, and that of their transactions. An id counts its name twice,
/// 256 bytes, and its logs.
pub const COORDINATOR_BYTES_MAX: usize = 16 << 20;
/// Number of removed ids whose last run a coordinator remembers.
pub(crate) const FORMER_IDS_KEPT: usize = 32_768;
/// Number of producers whose last finished transaction a raft group remembers.
pub(crate) const FINISHED_KEPT: usize = 4096;

/// The sizes of the tables. None may exceed that of [`TableSizes::REAL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableSizes {
    /// A log with more producers evicts idle ones.
    pub producers_kept: usize,
    /// The principals share this number of producers in a log.
    pub producers_max: usize,
    /// The principals share this number of producers in a raft group. Above a quarter of it, its logs evict idle ones.
    pub group_producers_max: usize,
    /// The principals share these bytes of transactional ids in a coordinator.
    pub id_bytes_max: usize,
    /// Number of removed transactional ids whose last run a coordinator remembers.
    pub former_ids_kept: usize,
    /// Number of producers whose last finished transaction a participant remembers.
    pub finished_kept: usize,
    /// The principals share this number of idempotency keys in a raft group.
    pub keys_max: usize,
}

thread_local! {
    static SIZES: Cell<TableSizes> = const { Cell::new(TableSizes::REAL) };
}

impl TableSizes {
    /// The sizes of every real node.
    pub const REAL: Self = Self {
        producers_kept: PRODUCERS_MAX,
        producers_max: OWNED_PRODUCERS_MAX,
        group_producers_max: GROUP_PRODUCERS_MAX,
        id_bytes_max: COORDINATOR_BYTES_MAX,
        former_ids_kept: FORMER_IDS_KEPT,
        finished_kept: FINISHED_KEPT,
        keys_max: IDEMPOTENCY_KEYS_MAX,
    };

    /// The sizes on this thread.
    #[must_use]
    pub fn current() -> Self {
        SIZES.get()
    }

    /// Uses these sizes on this thread until the result is dropped. Only for a cluster whose replicas all run on it.
    #[must_use]
    pub fn simulate(self) -> SimulatedSizes {
        SimulatedSizes(SIZES.replace(self))
    }
}

/// Restores the earlier sizes when it is dropped.
#[derive(Debug)]
pub struct SimulatedSizes(TableSizes);

impl Drop for SimulatedSizes {
    fn drop(&mut self) {
        SIZES.set(self.0);
    }
}

/// The share of one principal in a table of size `max`: three quarters of what the `others` leave.
pub(crate) const fn share(max: usize, others: usize) -> usize {
    let left = max.saturating_sub(others);
    left - left / 4
}
