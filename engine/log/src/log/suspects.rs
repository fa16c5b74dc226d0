//! The list of logs that may have damage.
//!
//! A node asks several times a second which of its logs need a repair. It may have ten thousand logs, and
//! nearly always none needs a repair. So the node visits only the logs in this list. A log adds itself before
//! it notes a damaged or an unreadable range of offsets.
//!
//! The list is only a filter: a log stays in it after its repair, until the data directory is closed.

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
