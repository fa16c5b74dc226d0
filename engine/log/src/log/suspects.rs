//! The logs that may have damage, so that the search for it visits no healthy log.
//!
//! A node asks several times a second which of its logs need a repair. It may have ten thousand, and nearly always none does.
//! So a log adds itself to this list before it notes a damaged or a refused range.
//!
//! The list is only a filter: a log stays in it after its repair, until the directory is closed.

use std::collections::BTreeSet;

use tidelog_wire::ids::LogId;

use crate::locks::{Arc, Mutex, locked};

/// The logs of a data directory that have had damaged or refused ranges since it was opened. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SuspectLogs(Arc<Mutex<BTreeSet<LogId>>>);

impl SuspectLogs {
    /// In rising order. All other logs have no [`file_damage`](super::LogReader::file_damage) and no
    /// [`refusals`](super::LogReader::refusals).
    #[must_use]
    pub fn logs(&self) -> Vec<LogId> {
        locked(&self.0).iter().copied().collect()
    }

    pub(crate) fn add(&self, log: LogId) {
        locked(&self.0).insert(log);
    }
}
