//! Retention must act if a raft group stays on full disks. This module counts for how many passes of
//! retention each group that this node leads has had full disks.
//!
//! - If any replica has a full disk, the group takes checkpoints, because older checkpoints may keep removed
//!   files on the disk. The pauses between these checkpoints double, so a disk that stays full gets few more
//!   entries. The pauses become short again after the group has stored a dead letter (the copy of a job that
//!   a work queue has given up), because the raft log keeps a copy of the letter until the second checkpoint.
//! - If no majority has free space for some passes, retention may remove records that the archive does not
//!   have yet. It does so only if `archive.when_disk_full` is `remove`.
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
