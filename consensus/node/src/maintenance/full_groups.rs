//! For how long the groups that this node leads have had full disks, in passes of retention.
//!
//! - If any replica has a full disk, the group takes checkpoints, because older ones may keep removed files. The
//!   pauses between them double, so a disk that stays full gets few more entries. They begin again after a dead letter,
//!   because the raft log keeps its copy until the second checkpoint.
//! - If no majority has free space for some passes, the group may give up records that wait for the archive.
//!
//! Not here: which disks are full (`crate::runtime::full_disks`).

use std::collections::BTreeMap;

use tidelog_consensus::core::GroupStatus;
use tidelog_wire::ids::GroupId;

use crate::runtime::NodeHandle;

/// Passes without a majority before a group counts as stopped. A running upload or another removal may still
/// free the space.
const STOPPED_PASSES: u32 = 3;

/// The data groups with a full disk.
#[derive(Debug, Default)]
pub(super) struct FullGroups(BTreeMap<GroupId, Passes>);

/// Numbers of passes in a row.
#[derive(Clone, Copy, Debug, Default)]
struct Passes {
    any_full: u32,
    no_majority: u32,
}

impl FullGroups {
    /// Counts a pass. `led` are the groups that this node leads now.
    pub(super) fn count(&mut self, node: &NodeHandle, led: impl Iterator<Item = GroupId>) {
        let before = std::mem::take(&mut self.0);
        let with_letters = node.take_groups_with_letters();
        for status in led.filter(|group| *group != GroupId::META).filter_map(|group| node.status(group)) {
            let GroupStatus { group, members, .. } = status.as_ref();
            if members.replicas.iter().any(|(_, member)| node.is_disk_full(*member)) {
                let Passes { any_full, no_majority } = before.get(group).copied().unwrap_or_default();
                let any_full = if with_letters.contains(group) { 0 } else { any_full };
                let no_majority =
                    if node.has_space_on_majority(members) { 0 } else { no_majority.saturating_add(1) };
                self.0.insert(*group, Passes { any_full: any_full.saturating_add(1), no_majority });
            }
        }
    }

    /// The groups that take a checkpoint in this pass.
    pub(super) fn checkpoints_due(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().filter(|(_, passes)| passes.any_full.is_power_of_two()).map(|(group, _)| *group)
    }

    /// Whether full disks have stopped the appends of a group for some passes.
    pub(super) fn is_stopped(&self, group: GroupId) -> bool {
        self.0.get(&group).is_some_and(|passes| passes.no_majority >= STOPPED_PASSES)
    }
}
