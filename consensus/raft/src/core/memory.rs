//! Counts the memory that entries take on a node.
//!
//! A node may have many raft groups, so a limit for each group would not limit the node. All replicas therefore
//! share the limits in [`CoreLimits`]. A replica may use what the other replicas leave, and always enough for
//! one message. So a raft group that is stuck slows the other raft groups down, but never stops them.

use super::config::CoreLimits;

/// Bytes of entries that one or several replicas hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Memory {
    /// In memory for raft.
    pub(super) tail: u64,
    /// Proposed, and not committed.
    pub(super) uncommitted: u64,
    /// Given to apply.
    pub(super) applying: u64,
    /// In the raft log only for followers that get a snapshot. Their index is in memory.
    pub(super) catch_up: u64,
}

impl Memory {
    pub(super) const fn plus(self, other: Self) -> Self {
        let Self { tail, uncommitted, applying, catch_up } = other;
        Self {
            tail: self.tail + tail,
            uncommitted: self.uncommitted + uncommitted,
            applying: self.applying + applying,
            catch_up: self.catch_up + catch_up,
        }
    }

    pub(super) const fn minus(self, part: Self) -> Self {
        let Self { tail, uncommitted, applying, catch_up } = part;
        Self {
            tail: self.tail - tail,
            uncommitted: self.uncommitted - uncommitted,
            applying: self.applying - applying,
            catch_up: self.catch_up - catch_up,
        }
    }
}

impl CoreLimits {
    /// The part of the limit `max` for a replica while the others hold `taken`.
    pub(super) fn left(&self, max: u64, taken: u64) -> u64 {
        max.saturating_sub(taken).max(self.message_bytes_max.min(max))
    }
}
