//! All queues of a raft group share one limit for their state, and one tenant must not stop the queues of
//! another tenant. So a tenant may use half of what the other tenants leave.
//!
//! The *tenant* of a queue is the principal (the identity of a client) that has subscribed the share group to
//! the channel. If that principal was an administrator, the share group is a tenant of its own.

use tidelog_state::command::Owner;
use tidelog_state::queues::{DEAD_LETTERS_MAX, QUEUE_WEIGHT_MAX, Queue, Queues, UNFINISHED_MAX, Weight};

/// Most unfinished records of a queue whose raft group is three quarters full. So a few large tenants stop no other.
const CROWDED_MAX: usize = 256;

/// The limits of one queue at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Space {
    /// It takes no new record while it has so many unfinished ones.
    pub(super) records_max: usize,
    /// The weight that its tenant may still add.
    pub(super) free: usize,
    /// With so many dead letters, a new one replaces the oldest.
    pub(super) dead_letters_max: usize,
}

impl Space {
    /// The space of `queue` among `all`. `alone` is its limit of unfinished records without the others.
    pub(super) fn of(queue: Option<&Queue>, tenant: Owner, all: &Queues, alone: usize) -> Self {
        let own = all.weight_of(tenant);
        let total = all.weight();
        let limit = |has: usize, part: fn(Weight) -> usize| {
            (has + QUEUE_WEIGHT_MAX.saturating_sub(part(total - own)) / 2).saturating_sub(part(own))
        };
        let (records, dead) = queue.map_or((0, 0), |queue| (queue.records().len(), queue.dead_letters.len()));
        let by_crowd =
            if total.unfinished >= QUEUE_WEIGHT_MAX / 4 * 3 { CROWDED_MAX } else { UNFINISHED_MAX };

        Self {
            records_max: limit(records, |weight| weight.unfinished).min(by_crowd).min(alone),
            free: limit(0, |weight| weight.unfinished),
            dead_letters_max: limit(dead, |weight| weight.dead_letters).min(DEAD_LETTERS_MAX),
        }
    }
}
