//! Operators want to see the progress of repairs of damaged segments, and of copies of whole replicas. This
//! module tracks the running transfers of this node, and the finished transfers.
//!
//! A repair or a copy may need several fetches. The sources and the bytes add up until the files are
//! installed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use parking_lot::Mutex;
use tidelog_messages::protocol::Transfer;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

/// Most ended transfers that wait for their events.
const FINISHED_MAX: usize = 4096;

/// Records of several logs.
type Ranges = Vec<(LogId, Range<Offset>)>;

/// A repair or a copy whose files are installed.
#[derive(Debug)]
pub(in crate::runtime) struct FinishedTransfer {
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
    finished: Vec<FinishedTransfer>,
}

/// Shows a fetch until it is dropped.
pub(super) struct TransferGuard<'a>(&'a Transfers, GroupId);

impl Transfers {
    pub(in crate::runtime) fn running(&self) -> Vec<Transfer> {
        self.0.lock().running.values().cloned().collect()
    }

    pub(in crate::runtime) fn take_finished(&self) -> Vec<FinishedTransfer> {
        std::mem::take(&mut self.0.lock().finished)
    }

    /// A group has one fetch at a time.
    pub(super) fn begin(&self, group: GroupId, repaired: Option<LogId>, source: NodeId) -> TransferGuard<'_> {
        let transfer = Transfer { group, repaired, source: Some(source), bytes_done: 0, bytes: None };
        self.0.lock().running.insert(group, transfer);
        TransferGuard(self, group)
    }

    /// Sets the bytes that are done, and all bytes.
    pub(super) fn advance(&self, group: GroupId, progress: (u64, Option<u64>)) {
        if let Some(transfer) = self.0.lock().running.get_mut(&group) {
            (transfer.bytes_done, transfer.bytes) = progress;
        }
    }

    pub(super) fn arrived(&self, group: GroupId, from: NodeId, bytes: u64) {
        let mut known = self.0.lock();
        if let Some(transfer) = known.running.get_mut(&group) {
            transfer.source = Some(from);
        }

        let (sources, sum) = known.received.entry(group).or_default();
        sources.insert(from);
        *sum = sum.saturating_add(bytes);
    }

    /// The files of a copy are installed, or those of a repair whose manifest came from a node.
    pub(super) fn finish(&self, group: GroupId, repair: Option<(Ranges, NodeId)>) {
        let mut known = self.0.lock();
        let (repaired, from) = repair.unzip();
        // After a restart, all files may have been in staging already.
        let (sources, bytes) =
            known.received.remove(&group).unwrap_or_else(|| (from.into_iter().collect(), 0));
        if known.finished.len() < FINISHED_MAX {
            known.finished.push(FinishedTransfer { group, repaired, sources, bytes });
        }
    }

    /// A merge has repaired records with the segment of a node.
    pub(in crate::runtime) fn merged(&self, group: GroupId, repaired: Ranges, from: NodeId) {
        // The failed repairs before it have received nothing of use.
        self.0.lock().received.remove(&group);
        self.finish(group, Some((repaired, from)));
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().running.remove(&self.1);
    }
}
