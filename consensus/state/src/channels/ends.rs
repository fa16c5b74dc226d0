//! The ends of closed logs, where the next channel of the same name continues.
//!
//! A consumer knows a channel by its name, and may keep its offset when the channel is deleted and created
//! again. If the new log began at 0, a consumer at offset 100 would miss the first 100 records.
//!
//! So a deleted channel leaves the end offset of each partition, and the names of its cursors (named read
//! positions). The raft groups report them to the catalogue (the cluster's metadata), and the catalogue gives
//! them to the logs of the next channel with that name.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::encode_struct;
use tidelog_wire::ids::{Chain, Generation, LeaderEpoch, Offset, Partition};

/// Maximum number of cursors that one channel passes on from one raft group.
pub const CURSORS_CONTINUED_MAX: usize = 4096;

/// The end of a closed log, where the next generation's log begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The first offset that the log did not assign.
    pub offset: Offset,
    /// Names of its cursors. In the next log, they are at its first offset.
    pub cursors: BTreeSet<String>,
}

/// The ends of a channel's logs, by partition. A missing partition ended at offset 0, without
/// cursors.
pub type Ends = BTreeMap<Partition, LogEnd>;

/// The closed logs of one generation on one raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedLogs {
    /// The generation.
    pub generation: Generation,
    /// Highest leader epoch that the logs can have.
    pub last_epoch: LeaderEpoch,
    /// Their ends. At most [`LOGS_PER_ENTRY_MAX`](crate::command::LOGS_PER_ENTRY_MAX).
    pub ends: Ends,
}

/// The beginning of a log whose records are copied from elsewhere: the first offset of the source, and
/// its chain there. So the copy proves its history with the same chains as the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBeginning {
    /// The first offset.
    pub offset: Offset,
    /// The chain of all history before it.
    pub chain: Chain,
}

encode_struct! {
    LogBeginning { offset, chain }
    LogEnd { offset, cursors: set CURSORS_CONTINUED_MAX }
    ClosedLogs { generation, last_epoch, ends }
}

/// The number of offsets and cursor names in `ends`. It limits the size of entries and states.
pub(crate) fn weight(ends: &Ends) -> usize {
    ends.values().fold(0_usize, |sum, end| sum.saturating_add(end.weight()))
}

impl LogEnd {
    /// An end without cursors.
    #[must_use]
    pub const fn at(offset: Offset) -> Self {
        Self { offset, cursors: BTreeSet::new() }
    }

    pub(crate) fn weight(&self) -> usize {
        self.cursors.len().saturating_add(1)
    }
}
