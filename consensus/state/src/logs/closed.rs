//! The deleted channels whose logs a raft group has closed permanently. Each is named by its *generation*, a
//! number that rises with each new channel.
//!
//! An `OpenLogs` that was proposed before a deletion may be applied after the deletion, and must not open the
//! logs again. So the raft group remembers closed generations. For each generation it keeps the highest
//! leader epoch that the logs can have. The next channel of the same name must start above that epoch.
//!
//! The list is bounded. Beyond [`CLOSED_MAX`], the lowest generation is dropped. From then on, every
//! generation up to the dropped generation counts as closed, unless its logs are open. That is safe because
//! generations only increase, and a channel is opened long before ten thousand other channels are deleted.

use std::collections::BTreeMap;

use tidelog_wire::encode_struct;
use tidelog_wire::ids::{Generation, LeaderEpoch};

/// Maximum number of generations that are stored individually.
pub(crate) const CLOSED_MAX: usize = 10_000;

/// Closed generations. See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClosedGenerations {
    last_epochs: BTreeMap<Generation, LeaderEpoch>,
    /// All generations up to this one are closed, unless their logs are open.
    forgotten_to: Generation,
    /// Highest last epoch of the dropped generations.
    forgotten_epoch: LeaderEpoch,
}

encode_struct!(ClosedGenerations { forgotten_to, forgotten_epoch, last_epochs: map CLOSED_MAX });

impl ClosedGenerations {
    /// Adds a generation. A known one does not change.
    pub(crate) fn close(&mut self, generation: Generation, last_epoch: LeaderEpoch) {
        self.last_epochs.entry(generation).or_insert(last_epoch);
        while self.last_epochs.len() > CLOSED_MAX {
            let Some((generation, last_epoch)) = self.last_epochs.pop_first() else { return };
            self.forgotten_to = self.forgotten_to.max(generation);
            self.forgotten_epoch = self.forgotten_epoch.max(last_epoch);
        }
    }

    /// The last leader epoch of a closed generation. The caller checks whether its logs are open.
    pub(crate) fn last_epoch(&self, generation: Generation) -> Option<LeaderEpoch> {
        let forgotten = (generation <= self.forgotten_to).then_some(self.forgotten_epoch);
        self.last_epochs.get(&generation).copied().or(forgotten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of entries stays bounded. A dropped generation still counts as closed, with an
    /// epoch that is high enough.
    #[test]
    fn forgotten_generations_stay_closed() {
        let mut closed = ClosedGenerations::default();
        for generation in 1..=u64::try_from(CLOSED_MAX).unwrap() + 3 {
            let epoch = if generation == 2 { 900 } else { 7 };
            closed.close(Generation(generation), LeaderEpoch(epoch));
        }

        assert_eq!(closed.last_epochs.len(), CLOSED_MAX);
        for generation in 1..=3 {
            assert_eq!(closed.last_epoch(Generation(generation)), Some(LeaderEpoch(900)));
        }
        assert_eq!(closed.last_epoch(Generation(4)), Some(LeaderEpoch(7)));
        assert_eq!(closed.last_epoch(Generation(1_000_000)), None);
    }
}
