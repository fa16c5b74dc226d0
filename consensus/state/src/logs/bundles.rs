//! Applies a [bundle](crate::command::Command::Bundle): one entry with batches for several logs.
//!
//! The disk may fill up between two batches of a bundle. Readers have then seen the earlier batches, so apply
//! cannot take them back. The state machine keeps their outcomes instead, and the next attempt continues
//! behind them. Until then it is in the middle of an entry, and no checkpoint can be taken.
//!
//! A crash needs nothing special. The restart applies the whole entry again, and does not write the batches
//! again that the segments have already.

use bytes::Bytes;
use tidelog_consensus::invariants::{GroupInvariant, equal};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::GroupId;

use super::Append;
use crate::command::{BundledAppend, with_batches};
use crate::machine::Machines;
use crate::machine::data::DataMachine;
use crate::machine::error::ApplyError;
use crate::outcome::Outcome;

impl Machines {
    /// Whether `group` has applied a part of a bundle, and will continue with the rest. It gives no checkpoint meanwhile.
    #[must_use]
    pub fn is_within_bundle(&self, group: GroupId) -> bool {
        let is_running = self.groups.get(&group).is_some_and(|state| !state.has_stopped);
        is_running && self.logs_of(group).is_some_and(|logs| !logs.bundle_outcomes.is_empty())
    }
}

impl DataMachine {
    /// Applies the appends of the entry `at` that have no outcome yet.
    ///
    /// # Errors
    /// This replica cannot write. Apply the same entry again, or drop the machine.
    pub(crate) fn apply_bundle(
        &mut self,
        at: EntryId,
        appends: &[BundledAppend],
        batches: Bytes,
    ) -> Result<Outcome, ApplyError> {
        let mut outcomes = std::mem::take(&mut self.bundle_outcomes);
        debug_assert!(
            outcomes.is_empty() || outcomes.len() < appends.len(),
            "an interrupted bundle has an append left"
        );
        outcomes.reserve(appends.len());
        for (append, batch) in with_batches(appends, batches).skip(outcomes.len()) {
            let BundledAppend { log, append_time, owner, .. } = *append;
            if let Err(error) =
                self.append_all(log, [Append { at, append_time, owner, batch }], &mut outcomes)
            {
                self.bundle_outcomes = outcomes;
                return Err(error);
            }
        }

        let counted = equal(GroupInvariant::OutcomePerAppend, outcomes.len(), appends.len());
        counted.map_err(|found| found.of(self.group, at.index))?;
        Ok(Outcome::Bundled(outcomes))
    }
}
