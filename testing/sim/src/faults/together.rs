//! Damage in the raft logs of several nodes at the same moment, whatever state the cluster is in.
//!
//! - Entries that a checkpoint covers are damaged on any number of nodes. That must cost nothing: no replica
//!   halts, and all usual checks apply. A start, a read for a follower or a scrub finds the damage.
//! - A majority of a group loses its raft logs. The group then waits for an operator, so its replicas must
//!   keep their files and their places in the catalogue. Such a run ends without the usual checks.

use std::path::PathBuf;

use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{GroupId, NodeId};

use crate::coverage::Seen;
use crate::node::{DATA, SimNode};
use crate::oracle::Violation;
use crate::world::{Event, World};

impl World {
    /// Damages a covered entry of one group on most of its nodes, and schedules the next damage.
    pub(crate) fn damage_entries(&mut self) {
        if self.calm {
            return;
        }
        let delay = self.chance.duration(self.settings.entry_damage_micros);
        self.schedule.after(delay, Event::DamageEntries);
        let group = GroupId(self.chance.below(self.settings.data_groups.saturating_add(1)));
        let mut damaged = Vec::new();
        for node in self.node_ids() {
            if !self.chance.one_in(5) && self.damage_entry(node, group).is_some() {
                damaged.push(node);
            }
        }
        self.coverage.add(Seen::EntriesDamaged, u64::from(damaged.len() > 1));
        if self.chance.one_in(4) {
            for node in damaged {
                self.crash(node, Crash::ProcessOnly);
            }
        }
    }

    /// Damages an entry that the durable checkpoint of a replica covers, if the raft log has one.
    fn damage_entry(&mut self, node: NodeId, group: GroupId) -> Option<()> {
        // The machine would stop during the operations of this function.
        let state = self.nodes.get(&node).filter(|_| !self.doomed.contains_key(&node))?;
        let log = state.raft_log()?.load(group).ok()?;
        let (replica, span) = log.replica.zip(log.span)?;
        let checkpoint =
            state.checkpoints(true).remove(&group).filter(|known| known.members.contains(replica))?;
        let last = Some(checkpoint.applied.index.min(span.last)).filter(|last| *last >= span.first)?;
        let index = if self.chance.one_in(3) {
            last.get()
        } else {
            self.chance.between(span.first.get(), last.get())
        };
        let (storage, dir) = (state.disk.storage(), PathBuf::from(DATA).join("raft"));
        let path = dir.join(format!("entries-{group}-{replica}"));
        let marks = storage
            .open(&path, OpenMode::ReadWrite)
            .or_else(|_| storage.open(&path, OpenMode::CreateNew))
            .ok()?;
        marks.write_at(Position(marks.len().ok()?), &[&index.to_le_bytes()]).ok()?;
        marks.sync().and_then(|()| storage.sync_dir(&dir)).ok()?;
        let fields = [("node", node.get()), ("group", group.get()), ("index", index)];
        self.trace.note(self.schedule.now(), "damage_entry", &fields);
        Some(())
    }

    /// Lets two or three of three replicas lose their raft logs. Tries again later if they have no files yet.
    pub(super) fn damage_majority(&mut self) -> Result<(), Violation> {
        let group = GroupId(self.chance.between(1, self.settings.data_groups));
        let mut nodes = self.node_ids();
        let spared = self.chance.pick(&nodes).filter(|_| self.chance.one_in(2));
        nodes.retain(|node| Some(*node) != spared);
        if !self.chance.one_in(8) || nodes.iter().any(|node| self.files_of(*node, group).is_empty()) {
            self.schedule.after(100_000, Event::Trouble);
            return Ok(());
        }
        self.trace.note(self.schedule.now(), "damage_majority", &[("group", group.get())]);
        self.coverage.note(Seen::MajorityDamaged);
        for node in nodes {
            let Some(replica) = self.oracles.raft_logs.of(node, group).map(|held| held.replica) else {
                continue;
            };
            let files = self.files_of(node, group);
            self.focused.kept_files.extend(files.into_iter().map(|file| (node, file)));
            self.focused.needed.push((group, replica));
            self.crash(node, Crash::ProcessOnly);
            self.lost_replica(node, group, replica);
            self.mark_damaged(node, group, replica)?;
        }
        Ok(())
    }

    /// Checks that no replica has given itself up while its group has no majority.
    pub(super) fn check_needed(&self) -> Result<(), Violation> {
        for handle in self.nodes.values().filter_map(SimNode::handle) {
            let catalogue = handle.catalogue();
            let mut needed = self.focused.needed.iter();
            if let Some((group, replica)) =
                needed.find(|(group, replica)| catalogue.is_lost(*group, *replica))
            {
                let seen = format!("group {group} has no majority, and replica {replica} is being replaced");
                return Err(Violation::of(
                    "a replica gives itself up only while its group can do without it",
                    seen,
                ));
            }
        }
        Ok(())
    }
}
