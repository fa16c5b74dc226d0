//! Limits the idempotent producers in all logs of a raft group.
//!
//! One checkpoint stores the producers of all logs, and its size is limited. A limit for each log is not
//! enough to ensure that the checkpoint can be written.
//!
//! So the whole raft group has a limit too, with the same rules as one log ([`super::producers`]). Above a
//! quarter of the limit, its logs evict idle producers. Each *principal* (the user or certificate that sends
//! the batches) may use three quarters of the places that the other principals leave. Beyond that share, its
//! new producers are refused. A producer counts once for each log to which it has written.
//!
//! The counts follow from the producer tables of the logs, so no checkpoint stores them.

use std::collections::BTreeMap;

use crate::command::Owner;
use crate::machine::table_sizes::{TableSizes, share};

/// The number of producers with an owner in all logs of a raft group.
#[derive(Debug, Default)]
pub(crate) struct GroupProducers {
    /// Only owners with a producer.
    owners: BTreeMap<Owner, usize>,
    /// The sum over all owners.
    count: usize,
}

impl GroupProducers {
    /// Counts the producers of one log.
    pub(crate) fn add(&mut self, log: impl Iterator<Item = (Owner, usize)>) {
        for (owner, count) in log {
            self.change(owner, 0, count);
        }
    }

    /// Stops counting the producers of one log.
    pub(crate) fn subtract(&mut self, log: impl Iterator<Item = (Owner, usize)>) {
        for (owner, count) in log {
            self.change(owner, count, 0);
        }
    }

    /// Notes that the number of producers of `owner` in one log has gone from `before` to `after`.
    pub(super) fn change(&mut self, owner: Owner, before: usize, after: usize) {
        if before == after {
            return;
        }
        debug_assert!(
            before <= self.count_of(owner),
            "the raft group counts the producers of each of its logs"
        );
        self.count = self.count + after - before;
        match self.count_of(owner) + after - before {
            0 => self.owners.remove(&owner),
            count => self.owners.insert(owner, count),
        };
    }

    /// The number of producers of all owners.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    fn count_of(&self, owner: Owner) -> usize {
        self.owners.get(&owner).copied().unwrap_or(0)
    }

    /// The number of producers of `owner`, if it may be at its share after `pending` batches of any principal.
    pub(super) fn at_share(&self, owner: Owner, pending: usize) -> Option<usize> {
        let count = self.count_of(owner);
        (count + pending >= share(TableSizes::current().group_producers_max, self.count - count))
            .then_some(count)
    }

    /// The number of producers above which a log evicts idle ones. The `logs` of a crowded group keep equal parts.
    pub(crate) fn kept_per_log(&self, logs: usize) -> usize {
        let sizes = TableSizes::current();
        let kept = sizes.group_producers_max / 4;
        if self.count > kept { sizes.producers_kept.min(kept / logs.max(1)) } else { sizes.producers_kept }
    }
}
