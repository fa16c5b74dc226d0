//! Damage in the raft logs of several nodes at the same moment, whatever state the cluster is in.
//!
//! - Entries that a checkpoint covers are damaged on any number of nodes. That must cost nothing: no replica
//!   halts, and all usual checks apply. A start, a read for a follower or a scrub finds the damage.
//! - Entries after the checkpoints are damaged on several nodes, but each on one node only. The raft group must heal
//!   without an operator, and all usual checks apply.
//! - In both cases, a third of the entries are unreadable instead.
//! - A majority of a group loses its raft logs. The group then waits for an operator, so its replicas must
//!   keep their files and their places in the catalogue. Such a run ends without the usual checks.

use std::path::{Path, PathBuf};

use tidelog_consensus::core::{GroupStatus, HaltReason};
use tidelog_consensus::raft_log::{GroupLog, RaftLog, SimLog, is_reference};
use tidelog_engine::log::BatchPlace;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::fields::FieldReader;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};
use tidelog_wire::lengths::{narrow, wide};

use crate::coverage::CoverageEvent;
use crate::node::{DATA, SimNode};
use crate::oracle::Violation;
use crate::world::{Event, World};

/// Where a reference has the position and the length of its frame (`docs/formats/raft-log.md`).
const FRAME_AT: usize = 20;

impl SimNode {
    /// Damages an intact entry of the raft log. If it is a reference, a bit of its batch flips in the segment.
    /// Returns the replica, or `None` if there is no such entry.
    #[must_use]
    pub fn damage_entry(&self, group: GroupId, index: RaftIndex) -> Option<ReplicaId> {
        let raft_log = self.raft_log()?;
        let replica = raft_log.replica(group).ok()??;
        let stored = raft_log.stored_entries(group, index, RaftIndex(index.get() + 1), 0).ok()?.pop()?;
        if !is_reference(&stored) {
            return self.mark_entry(group, replica, index.get()).map(|()| replica);
        }

        let place: BatchPlace = FieldReader::new(&stored.data).get("place").ok()?;
        let (position, length): (u64, u32) =
            FieldReader::new(stored.data.get(FRAME_AT..)?).get("frame").ok()?;
        self.disk
            .flip_bit(&place.path(Path::new(DATA)), Position(position + u64::from(length) - 2), 0)
            .ok()?;
        self.disk.drop_caches();
        Some(replica)
    }

    /// Lets the disk refuse to read an entry of the raft log, until a write replaces it. Returns the replica.
    #[must_use]
    pub fn spoil_entry(&self, group: GroupId, index: RaftIndex) -> Option<ReplicaId> {
        let replica = self.raft_log()?.replica(group).ok()??;
        self.mark_entry(group, replica, index.get() | SimLog::UNREADABLE).map(|()| replica)
    }

    /// Damages what the raft log itself has of an entry.
    fn mark_entry(&self, group: GroupId, replica: ReplicaId, index: u64) -> Option<()> {
        let storage = self.disk.storage();
        let dir = PathBuf::from(DATA).join("raft");
        let path = dir.join(format!("entries-{group}-{replica}"));
        let marks = storage
            .open(&path, OpenMode::ReadWrite)
            .or_else(|_| storage.open(&path, OpenMode::CreateNew))
            .ok()?;
        marks.write_at(Position(marks.len().ok()?), &[&index.to_le_bytes()]).ok()?;
        marks.sync().and_then(|()| storage.sync_dir(&dir)).ok()
    }
}

impl World {
    /// Damages a covered entry of one group on most of its nodes, and schedules the next damage.
    pub(crate) fn damage_entries(&mut self) {
        if self.calm {
            return;
        }

        let delay = self.chance.duration(self.settings.entry_damage_micros);
        self.schedule.after(delay, Event::DamageEntries);
        let group = self.any_group(0);
        let mut damaged = Vec::new();
        for node in self.node_ids() {
            if !self.chance.one_in(5) && self.damage_entry(node, group).is_some() {
                damaged.push(node);
            }
        }

        self.coverage.add(CoverageEvent::EntriesDamaged, u64::from(damaged.len() > 1));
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
        let is_unreadable = self.chance.one_in(3);

        state.mark_entry(group, replica, if is_unreadable { index | SimLog::UNREADABLE } else { index })?;
        self.coverage.add(CoverageEvent::EntryUnreadable, u64::from(is_unreadable));
        let fields = [("node", node.get()), ("group", group.get()), ("index", index)];
        self.trace.note(self.schedule.now(), "damage_entry", &fields);
        Some(())
    }

    /// Cuts the power of all nodes, and damages entries after the checkpoints of one group on several of them. Returns
    /// false, and does nothing, while a node is down or a replica is halted or being replaced.
    pub(super) fn damage_uncovered_entries(&mut self) -> bool {
        let group = self.any_group(0);
        let is_whole = |state: &SimNode| {
            let statuses = state.statuses();
            statuses.iter().all(|status| status.halted.is_none() && status.members.learners.is_empty())
                && statuses.iter().any(|status| status.group == group && status.members.voters.len() == 3)
        };
        if !self.nodes.values().all(is_whole) {
            return false;
        }

        self.cut_all_power();
        let mut entries = self.repairable_entries(group).unwrap_or_default();
        let nodes = self.node_ids();
        let first = narrow(self.chance.below(3));
        let count = narrow(self.chance.between(2, 6));
        let count = count.min(entries.len());

        for node in nodes.iter().cycle().skip(first).take(count) {
            let index = entries.swap_remove(narrow(self.chance.below(wide(entries.len()))));
            // An unreadable reference does not tell its term, so the next entry must.
            let is_unreadable = self.chance.one_in(3) && self.has_next_of_same_term(*node, group, index);
            let damage = if is_unreadable { SimNode::spoil_entry } else { SimNode::damage_entry };
            let replica = self.nodes.get(node).and_then(|state| damage(state, group, index));
            self.coverage.add(CoverageEvent::EntryUnreadable, u64::from(is_unreadable));
            if let Some(replica) = replica {
                self.focused.damaged.entry((group, replica)).or_default().push(index);
            }

            let fields = [("node", node.get()), ("group", group.get()), ("index", index.get())];
            self.trace.note(self.schedule.now(), "damage_uncovered_entry", &fields);
        }

        self.coverage.add(CoverageEvent::UncoveredEntriesDamaged, u64::from(count > 1));
        true
    }

    fn has_next_of_same_term(&self, node: NodeId, group: GroupId, index: RaftIndex) -> bool {
        let log = self.nodes.get(&node).and_then(|state| state.raft_log()?.load(group).ok());
        log.is_some_and(|log| {
            log.term(index).is_some() && log.term(index) == log.term(RaftIndex(index.get() + 1))
        })
    }

    /// Checks that a replica on `node` has given up its repair only if the other nodes lack one of its damaged entries.
    pub(crate) fn check_given_up(&self, node: NodeId, status: &GroupStatus) -> Result<(), Violation> {
        let group = status.group;
        let replica = status.replica;
        let is_lost = status.halted.as_ref().is_some_and(HaltReason::lost_state);
        let Some(damaged) = self.focused.damaged.get(&(group, replica)).filter(|_| is_lost) else {
            return Ok(());
        };
        let others = self.nodes.iter().filter(|(other, _)| **other != node);
        let logs: Vec<_> = others.filter_map(|(_, state)| state.raft_log()).collect();
        let has_copy = |index: &RaftIndex| {
            logs.iter().any(|log| log.entries(group, *index, RaftIndex(index.get() + 1), 0).is_ok())
        };

        if damaged.iter().all(has_copy) {
            let seen = format!("node {node}, group {group}, replica {replica}: other nodes have {damaged:?}");
            return Err(Violation::of("a replica gives up only a repair that cannot succeed", seen));
        }
        Ok(())
    }

    /// The entries that all nodes have after their checkpoints, and whose term they can tell after damage. A halted
    /// replica compacts nothing, so such an entry stays on some node until the group has a majority again.
    fn repairable_entries(&self, group: GroupId) -> Option<Vec<RaftIndex>> {
        let read = |state: &SimNode| -> Option<(RaftIndex, GroupLog)> {
            let log = state.raft_log()?.load(group).ok().filter(|log| log.install.is_none())?;
            let checkpoint = state.checkpoints(false).remove(&group)?;
            checkpoint.members.contains(log.replica?).then_some((checkpoint.applied.index, log))
        };
        let logs = self.nodes.values().map(read).collect::<Option<Vec<_>>>()?;
        let covered = logs.iter().map(|(covered, _)| *covered).max()?;
        let (_, any) = logs.first()?;
        let is_repairable = |index: &RaftIndex| {
            let term = any.term(*index);
            let after = RaftIndex(index.get() + 1);
            let tells_term = |log: &GroupLog| log.references.contains(index) || log.term(after) == term;
            term.is_some() && logs.iter().all(|(_, log)| log.term(*index) == term && tells_term(log))
        };
        Some((covered.get() + 1..=any.span?.last.get()).map(RaftIndex).filter(is_repairable).collect())
    }

    /// Lets two or three of three replicas lose their raft logs. Tries again later if they have no files yet.
    pub(super) fn damage_majority(&mut self) -> Result<(), Violation> {
        let group = self.any_group(1);
        let mut nodes = self.node_ids();
        let spared = self.chance.pick(&nodes).filter(|_| self.chance.one_in(2));
        nodes.retain(|node| Some(*node) != spared);

        // The child of a split has files before it has a raft log.
        if !self.chance.one_in(8)
            || nodes.iter().any(|node| {
                self.files_of(*node, group).is_empty() || self.oracles.raft_logs.of(*node, group).is_none()
            })
        {
            self.schedule.after(100_000, Event::Trouble);
            return Ok(());
        }

        self.trace.note(self.schedule.now(), "damage_majority", &[("group", group.get())]);
        self.coverage.note(CoverageEvent::MajorityDamaged);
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
