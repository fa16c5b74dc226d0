//! How far the repairs and copies of this node are, and which have ended.
//!
//! A repair or a copy may need several fetches. The sources and the bytes add up until the files are installed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;

use tidelog_messages::protocol::Transfer;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

use crate::mutex::locked;

/// Most ended transfers that wait for their events.
const FINISHED_MAX: usize = 4096;

/// Records of several logs.
type Ranges = Vec<(LogId, Range<Offset>)>;

/// A repair or a copy whose files are installed.
#[derive(Debug)]
pub(in crate::runtime) struct Finished {
    pub(in crate::runtime) group: GroupId,
    /// The repaired records. `None` for a copy of the group.
    pub(in crate::runtime) repaired: Option<Ranges>,
    /// The nodes that sent its data.
    pub(in crate::runtime) sources: BTreeSet<NodeId>,
    pub(in crate::runtime) bytes: u64,
}

#[derive(Debug, Default)]
pub(in crate::runtime) struct Transfers(Mutex<TransferTable>);

#[derive(Debug, Default)]
struct TransferTable {
    running: BTreeMap<GroupId, Transfer>,
    /// The sources and bytes of each group since its last installation.
    received: BTreeMap<GroupId, (BTreeSet<NodeId>, u64)>,
    finished: Vec<Finished>,
}

/// Shows a fetch until it is dropped.
pub(super) struct Shown<'a>(&'a Transfers, GroupId);

impl Transfers {
    pub(in crate::runtime) fn running(&self) -> Vec<Transfer> {
        locked(&self.0).running.values().cloned().collect()
    }

    pub(in crate::runtime) fn take_finished(&self) -> Vec<Finished> {
        std::mem::take(&mut locked(&self.0).finished)
    }

    /// A group has one fetch at a time.
    pub(super) fn begin(&self, group: GroupId, repaired: Option<LogId>, source: NodeId) -> Shown<'_> {
        let transfer = Transfer { group, repaired, source: Some(source), bytes_done: 0, bytes: None };
        locked(&self.0).running.insert(group, transfer);
        Shown(self, group)
    }

    /// Sets the bytes that are done, and all bytes.
    pub(super) fn advance(&self, group: GroupId, progress: (u64, Option<u64>)) {
        if let Some(transfer) = locked(&self.0).running.get_mut(&group) {
            (transfer.bytes_done, transfer.bytes) = progress;
        }
    }

    pub(super) fn arrived(&self, group: GroupId, from: NodeId, bytes: u64) {
        let mut known = locked(&self.0);
        if let Some(transfer) = known.running.get_mut(&group) {
            transfer.source = Some(from);
        }

        let (sources, sum) = known.received.entry(group).or_default();
        sources.insert(from);
        *sum = sum.saturating_add(bytes);
    }

    /// The files of a copy are installed, or those of a repair whose manifest came from a node.
    pub(super) fn finish(&self, group: GroupId, repair: Option<(Ranges, NodeId)>) {
        let mut known = locked(&self.0);
        let (repaired, from) = repair.unzip();
        // After a restart, all files may have been in staging already.
        let (sources, bytes) =
            known.received.remove(&group).unwrap_or_else(|| (from.into_iter().collect(), 0));
        if known.finished.len() < FINISHED_MAX {
            known.finished.push(Finished { group, repaired, sources, bytes });
        }
    }

    /// A merge has repaired records with the segment of a node.
    pub(in crate::runtime) fn merged(&self, group: GroupId, repaired: Ranges, from: NodeId) {
        // The failed repairs before it have received nothing of use.
        locked(&self.0).received.remove(&group);
        self.finish(group, Some((repaired, from)));
    }
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        locked(&self.0.0).running.remove(&self.1);
    }
}
