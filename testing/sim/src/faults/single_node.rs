//! A cluster of one node loses the checkpoints of one raft group, or its part of the raft log.
//!
//! No other node has the data. `tidelog cluster recover` can rebuild the group from its log files, so the
//! node must keep all of them, however many checkpoints its other groups write. The group does not work
//! until then, so such a run ends without the usual checks.

use std::path::PathBuf;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::ids::{GroupId, NodeId};

use super::focus::remove_files;
use crate::coverage::CoverageEvent;
use crate::node::{DATA, SimNode};
use crate::oracle::Violation;
use crate::world::{Event, World};

/// The other groups write checkpoints for this time after the faults.
const REST_MICROS: u64 = 3_000_000;

impl World {
    /// Lets the node lose a part of one group. Tries again later if no group has files yet.
    pub(super) fn lose_part_of_single_node(&mut self) -> Result<(), Violation> {
        self.schedule.after(100_000, Event::Trouble);
        let node = NodeId(0);
        if !self.focused.kept_files.is_empty() || !self.chance.one_in(8) {
            return Ok(());
        }

        let group = self.any_group(1);
        let replicas = self.oracles.raft_logs.replicas_on(node);
        let replica = replicas.into_iter().find(|(of, _)| *of == group);
        let Some((_, replica)) = replica else { return Ok(()) };
        let files = self.files_of(node, group);
        if files.is_empty() {
            return Ok(());
        }

        let fields = [("node", node.get()), ("group", group.get())];
        self.trace.note(self.schedule.now(), "lose_part", &fields);
        self.coverage.note(CoverageEvent::OnlyCopyDamaged);
        self.crash(node, Crash::ProcessOnly);
        self.focused.kept_files.extend(files.into_iter().map(|file| (node, file)));
        self.lost_replica(node, group, replica);
        if self.chance.one_in(2) {
            return self.mark_damaged(node, group, replica);
        }

        let dir = PathBuf::from(DATA).join("checkpoints").join(group.to_string());
        self.nodes.get(&node).map_or(Ok(()), |state| remove_files(state, &dir))
    }

    /// The files of the group's logs.
    pub(super) fn files_of(&self, node: NodeId, group: GroupId) -> Vec<PathBuf> {
        let catalogue = self.handle(node).map(NodeHandle::catalogue);
        let channels = catalogue.iter().flat_map(|catalogue| catalogue.channels());
        let logs = channels.flat_map(|channel| channel.logs_on(group));
        let logs = logs.filter(|log| !self.oracles.splits.has_left(*log, group));
        let dirs: Vec<PathBuf> = logs
            .map(|log| {
                let dir = PathBuf::from(DATA).join("logs").join(log.generation.to_string());
                dir.join(log.partition.to_string())
            })
            .collect();

        let mut files = self.nodes.get(&node).map(|state| state.disk.files()).unwrap_or_default();
        files.retain(|file| dirs.iter().any(|dir| file.starts_with(dir)));
        files
    }

    /// Whether the run ends here, because a group has lost its only replica or its majority.
    ///
    /// # Errors
    /// The node has deleted a file that the recovery of the group needs.
    pub(crate) fn ends_with_lost_group(&mut self) -> Result<bool, Violation> {
        if self.focused.kept_files.is_empty() {
            return Ok(false);
        }

        self.nodes.values().filter_map(SimNode::handle).for_each(NodeHandle::request_checkpoints);
        self.check_needed()?;
        let on_disk =
            |state: &SimNode| state.disk.files().into_iter().map(|file| (state.id, file)).collect::<Vec<_>>();
        let files = self.nodes.values().flat_map(on_disk).collect();

        if let Some((node, file)) = self.focused.kept_files.difference(&files).next() {
            let seen = format!(
                "node {node}: {} is deleted, but its group needs it for its recovery",
                file.display()
            );
            return Err(Violation::of("records are deleted only on request", seen));
        }

        self.converged = self.schedule.now() > self.calm_since.after(REST_MICROS);
        Ok(true)
    }
}
