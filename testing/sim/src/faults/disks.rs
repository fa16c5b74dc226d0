//! Disks that are full or refuse operations for a while, and disks that lose a part of their data.
//!
//! A refused operation may halt a replica, but never the node, and nothing is lost. A lost part is
//! restored from the other nodes. So both checkers are strict: a node that ends, or gives up more than
//! its disk has lost, violates a property.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::path::PathBuf;

use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{OpenMode, Position, read_whole};
use tidelog_state::cluster::{NodeState, Replication};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ReplicaId};

use super::FaultEnd;
use super::focus::remove_files;
use crate::coverage::CoverageEvent;
use crate::evidence::FILE_BYTES_MAX;
use crate::node::{DATA, FREE_BYTES};
use crate::oracle::Violation;
use crate::settings::{Focus, OperatorKind};
use crate::world::{Event, World};

/// The bit that changes in a damaged byte.
const FLIPPED_BIT: u8 = 3;

/// Whether `node` is to keep its copy of `log`, beside another one.
fn keeps(catalogue: &Catalogue, node: NodeId, log: LogId) -> bool {
    let is_wanted = catalogue.channel_of(log.generation).is_none_or(|channel| {
        let replica = channel.group(log.partition).and_then(|group| catalogue.group(group)?.on(node));
        replica.is_some() && catalogue.replication(channel) != Replication::Fixed(1)
    });
    is_wanted && !matches!(catalogue.node_state(node), Some(NodeState::Draining | NodeState::Removed))
}

impl World {
    /// Makes the disk of a node refuse some operations of one group. Sometimes the node crashes and
    /// finds this at its start. Returns whether the node has such a group.
    pub(super) fn refuse_disk(&mut self, node: NodeId) -> bool {
        let replicas = self.oracles.raft_logs.replicas_on(node);
        let Some((group, replica)) = self.chance.pick(&replicas) else { return false };
        let is_start = self.chance.one_in(2);
        if is_start {
            self.crash(node, Crash::ProcessOnly);
        }

        let checkpoints = format!("checkpoints/{group}");
        let raft_log = format!("raft/group-{group}-{replica}");
        let dir = PathBuf::from(DATA).join(&checkpoints);
        let files = self.nodes.get(&node).map(|state| state.disk.files()).unwrap_or_default();
        let is_listed = files.iter().any(|file| file.starts_with(&dir));
        let faults = match (is_start, self.chance.below(5)) {
            (true, 0 | 1) => vec![(Operation::Read, Failure::Io, checkpoints, Recurrence::Always)],
            (true, 2) => vec![(Operation::List, Failure::Io, checkpoints, Recurrence::Once)],
            // A start syncs the directory first. Later, a failed sync ends the process.
            (true, 3) if is_listed => vec![(Operation::SyncDir, Failure::Io, checkpoints, Recurrence::Once)],
            (true, _) => vec![(Operation::Open, Failure::Io, raft_log, Recurrence::Once)],
            (false, 0) => vec![(Operation::Create, Failure::NoHandles, checkpoints, Recurrence::Once)],
            (false, 1) => vec![
                (Operation::Write, Failure::Io, "logs/".to_owned(), Recurrence::Once),
                // The restart of the replica reads the raft log.
                (Operation::Open, Failure::Io, "raft/group-".to_owned(), Recurrence::Always),
            ],
            (false, _) => vec![(Operation::Write, Failure::Io, "logs/".to_owned(), Recurrence::Once)],
        };

        let Some(state) = self.nodes.get_mut(&node) else { return false };
        state.refuses = true;
        for (operation, failure, path, lasting) in faults {
            state.disk.inject(Fault { lasting, ..Fault::next(operation, failure).on_path(&path) });
        }

        let length = self.chance.between(1_500_000, 6_000_000);
        self.schedule.after(length, Event::FaultEnd(FaultEnd::DiskWorks { node }));
        true
    }

    /// The disk of a node refuses nothing any more.
    pub(super) fn disk_works(&mut self, node: NodeId) {
        if let Some(state) = self.nodes.get_mut(&node) {
            state.disk.clear_faults();
            state.may_fail_to_start = false;
        }
    }

    /// Another program takes all or almost all free space of a node's disk for a while. On each second node, overwrites
    /// need space too.
    pub(super) fn fill_disk(&mut self, node: NodeId) -> bool {
        let left = if self.chance.one_in(2) { 0 } else { self.chance.below(self.settings.reserve_bytes) };
        let Some(state) = self.nodes.get_mut(&node).filter(|state| !state.is_full) else { return false };
        state.is_full = true;
        state.disk.set_copy_on_write(node.get() % 2 == 1);
        state.disk.set_free_bytes(left);
        let length = self.chance.between(500_000, 5_000_000);
        self.schedule.after(length, Event::FaultEnd(FaultEnd::DiskHasSpace { node }));
        true
    }

    /// The disk of a node has free space again.
    pub(crate) fn free_disk(&mut self, node: NodeId) {
        if let Some(state) = self.nodes.get_mut(&node) {
            state.is_full = false;
            state.disk.set_free_bytes(FREE_BYTES);
        }
    }

    /// Damages the part of a node's raft log that belongs to one replica. The node is killed again a
    /// moment after its start in some cases.
    pub(super) fn damage_raft_log(&mut self, able: &[NodeId]) -> Result<(), Violation> {
        let Some(node) = self.chance.pick(able) else { return Ok(()) };
        let replicas = self.oracles.raft_logs.replicas_on(node);
        // The replica of the meta group is replaced in another way than the others.
        let of_meta = replicas.iter().copied().find(|(group, _)| *group == GroupId::META);
        let of_meta = of_meta.filter(|_| self.chance.one_in(2));
        let Some((group, replica)) = of_meta.or_else(|| self.chance.pick(&replicas)) else { return Ok(()) };
        let fields = [("node", node.get()), ("group", group.get())];
        if group != GroupId::META && self.chance.one_in(3) {
            self.trace.note(self.schedule.now(), "lose_checkpoints", &fields);
            return self.lose_checkpoints(node, group, replica);
        }

        self.trace.note(self.schedule.now(), "damage_raft_log", &fields);
        self.coverage.note(CoverageEvent::RaftLogDamaged);
        self.crash(node, Crash::LoseUnsynced);
        self.lost_replica(node, group, replica);
        self.mark_damaged(node, group, replica)?;
        for _ in 0..self.chance.below(3) {
            let delay = self.chance.between(500_000, 5_000_000);
            self.schedule.after(delay, Event::FaultEnd(FaultEnd::KillAgain { node }));
        }
        Ok(())
    }

    /// Deletes the checkpoints of one replica. Its raft log, with its votes, stays.
    fn lose_checkpoints(
        &mut self,
        node: NodeId,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), Violation> {
        self.coverage.note(CoverageEvent::CheckpointsLost);
        self.crash(node, Crash::LoseUnsynced);
        // A replica that never had data begins again, with its votes.
        let held = self.oracles.raft_logs.of(node, group);
        if held.is_some_and(|held| !held.entries.is_empty() || held.commit > 0) {
            self.lost_replica(node, group, replica);
        }

        let Some(state) = self.nodes.get_mut(&node) else { return Ok(()) };
        state.forgot.insert((group, replica));
        remove_files(state, &PathBuf::from(DATA).join("checkpoints").join(group.to_string()))
    }

    /// Marks the part of the raft log that belongs to a replica as damaged. Its node is down.
    pub(super) fn mark_damaged(
        &self,
        node: NodeId,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), Violation> {
        let Some(state) = self.nodes.get(&node) else { return Ok(()) };
        let storage = state.disk.storage();
        let dir = PathBuf::from(DATA).join("raft");
        let marked = storage
            .open(&dir.join(format!("group-{group}-{replica}")), OpenMode::CreateNew)
            .and_then(|file| file.sync())
            .and_then(|()| storage.sync_dir(&dir));
        marked.map_err(|error| Violation::of("the simulated disk works", error.to_string()))
    }

    /// A replica has lost its state. If it had promised anything, it must not come back.
    pub(super) fn lost_replica(&mut self, node: NodeId, group: GroupId, replica: ReplicaId) {
        let held = self.oracles.raft_logs.of(node, group);
        if held.is_some_and(|held| held.last() > 0 || held.durable_vote.1 != 0) {
            self.oracles.amnesia.lost_one(group, replica);
        }
        self.oracles.raft_logs.left(node, group);
        if let Some(state) = self.nodes.get_mut(&node) {
            state.forgot.insert((group, replica));
        }
    }

    /// Whether the other nodes have whole copies of all segments that were damaged somewhere. A scrub finds
    /// damage only after a while. So if an operator takes away the last whole copy before, no node can ever
    /// restore the records.
    pub(super) fn is_whole_without(&self, node: NodeId) -> bool {
        let damaged = self.nodes.values().flat_map(|state| state.damaged_files.keys());
        damaged.collect::<BTreeSet<_>>().into_iter().all(|(log, base)| self.has_whole_copy(*log, *base, node))
    }

    /// Whether a node other than `without` has a segment that is not damaged there, or was repaired. If the
    /// segment is missing on `without`, that does not matter.
    fn has_whole_copy(&self, log: LogId, base: Offset, without: NodeId) -> bool {
        let length = |node: NodeId| {
            let path = self.segment_files(node).into_iter().find(|(of, at, _)| (*of, *at) == (log, base))?.2;
            self.nodes.get(&node)?.disk.storage().open(&path, OpenMode::Read).ok()?.len().ok()
        };
        let is_whole = |node: &NodeId| self.nodes.get(node).is_some_and(|state| !state.is_damaged(log, base));
        let Some(needed) = length(without) else { return true };

        // A copy that leaves is gone before anybody can find the damage.
        let catalogue = self.newest_catalogue();
        let stays = |node: &NodeId| catalogue.as_ref().is_none_or(|catalogue| keeps(catalogue, *node, log));
        let mut others = self.nodes.keys().filter(|node| **node != without && is_whole(node) && stays(node));
        others.any(|node| length(*node).is_some_and(|found| found >= needed))
    }

    /// Changes a bit in a segment of a running node, or makes a block unreadable. The node must get the bytes back from the others.
    pub(crate) fn damage_segment(&mut self, able: &[NodeId]) {
        let mut able = able.to_vec();
        let is_limited = self.settings.focus == Some(Focus::Repairs);
        if is_limited && let Some(damaged) = self.nodes.values().find(|state| !state.damaged.is_empty()) {
            // With so much damage, no node could repair the others.
            able = vec![damaged.id];
        }

        let Some(node) = self.chance.pick(&able) else { return };
        let mut files = self.segment_files(node);
        let Some(state) = self.nodes.get(&node) else { return };
        // Only synced data: the raft log still has the rest.
        files.retain(|(_, _, path)| state.disk.unsynced(path).is_ok_and(|unsynced| unsynced == 0));
        files.retain(|(log, base, _)| self.has_whole_copy(*log, *base, node));

        let place = self.chance.below(u64::try_from(files.len()).unwrap_or(0));
        let Some((log, base, path)) = usize::try_from(place).ok().and_then(|place| files.get(place)) else {
            return;
        };
        let Some(state) = self.nodes.get_mut(&node) else { return };
        let Ok(bytes) = read_whole(state.disk.storage().as_ref(), path, FILE_BYTES_MAX) else { return };
        let mut last = u64::try_from(bytes.len()).unwrap_or(0).saturating_sub(1);
        let mut may_lose_block = true;

        if self.settings.write_ahead_bytes.is_some() {
            // Damage above the checkpoint may cost the replica. A scenario tests that.
            let logs = state.checkpoints(true).into_values().flat_map(|checkpoint| checkpoint.logs);
            let mut states = logs.filter(|known| known.log == *log).map(|known| known.state);
            match states.next().map(|known| (base.cmp(&known.active_base), known.active_position.get())) {
                Some((Ordering::Less, _)) => {}
                Some((Ordering::Equal, end @ 1..)) => {
                    last = last.min(end.saturating_sub(1));
                    may_lose_block = false;
                }
                Some(_) | None => return,
            }
        }

        let position = self.chance.between(0, last);
        let (done, seen) = if may_lose_block && position.is_multiple_of(3) {
            (state.disk.spoil(path, position..position + 1), CoverageEvent::BlockUnreadable)
        } else {
            (state.disk.flip_bit(path, Position(position), FLIPPED_BIT), CoverageEvent::SegmentDamaged)
        };
        if done.is_err() {
            return;
        }
        if seen == CoverageEvent::BlockUnreadable {
            state.spoiled_files.insert(path.clone());
        }

        state.disk.drop_caches();
        state.damaged.insert(*log);
        let changed = usize::try_from(position).ok().and_then(|position| bytes.get(position));
        let changed = (position, changed.copied().unwrap_or_default() ^ 1 << FLIPPED_BIT);
        state.damaged_files.entry((*log, *base)).or_default().push(changed);

        let fields = [("node", node.get()), ("base", base.get()), ("position", position)];
        self.trace.note(self.schedule.now(), "damage_segment", &fields);
        self.coverage.note(seen);
        if self.settings.focus == Some(Focus::Repairs) {
            self.find_damage(node, *log);
        }
    }

    /// A reader finds the damage at once. Sometimes checkpoints hang while the node repairs it.
    fn find_damage(&mut self, node: NodeId, log: LogId) {
        let reader = self.handle(node).and_then(|handle| handle.reader(log));
        // The error is expected.
        let _damaged = reader.map(|reader| reader.verify(reader.start(), u64::MAX));
        let hangs = self.chance.one_in(2);
        let length = self.chance.between(12_000_000, 25_000_000);
        if let Some(running) = self.running(node).map(|running| running.process.number).filter(|_| hangs) {
            self.processes.hang(running, "checkpointer", length);
            self.coverage.note(CoverageEvent::CheckpointsHang);
        }
    }

    /// A node fetches segments. In some runs, more sectors of its disk fail meanwhile.
    pub(crate) fn damage_more(&mut self, node: NodeId) {
        let is_damaged = self.nodes.get(&node).is_some_and(|state| !state.damaged.is_empty());
        if self.settings.focus == Some(Focus::Repairs) && !self.calm && is_damaged && self.chance.one_in(8) {
            self.damage_segment(&[node]);
        }
    }

    /// A node has staged a snapshot. In some runs a segment is damaged now, which the snapshot may reuse.
    pub(crate) fn damage_before_installation(&mut self, node: NodeId) {
        let has_damage =
            self.settings.focus.is_none() && self.settings.operator.contains(&OperatorKind::DamageSegment);
        if has_damage && !self.calm && self.stable_members().is_some() && self.chance.one_in(2) {
            self.damage_segment(&[node]);
        }
    }

    /// A node must not forget damage that it has found before it is repaired.
    pub(crate) fn check_known_damage(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(state) = self.nodes.get_mut(&node).filter(|state| !state.refuses) else { return Ok(()) };
        let Some((running, handle)) = state.running.as_mut().and_then(|running| {
            let handle = running.handle.clone()?;
            Some((running, handle))
        }) else {
            return Ok(());
        };

        for log in &state.damaged {
            let Some(reader) = handle.reader(*log) else { continue };
            let before = running.damage.insert(*log, reader.damage()).unwrap_or_default();
            for range in before.into_iter().filter(|range| range.start >= reader.start()) {
                let is_known = || reader.damage().iter().any(|known| known.contains(&range.start));
                if is_known() {
                    continue;
                }

                // The result is in the list of damaged ranges.
                let _read = reader.verify(range.start, 1);
                if is_known() {
                    let seen = format!("node {node} has forgotten that {range:?} of log {log} is damaged");
                    return Err(Violation::of("known damage is repaired", seen));
                }
            }
        }
        Ok(())
    }

    /// After all faults: describes a log that is still damaged, if there is one. Looks at the disks, not
    /// through the nodes, because these must find the damage by themselves.
    ///
    /// # Errors
    /// A node does not know of damage after the time in which it should verify all of its data.
    pub(crate) fn damaged_log(&mut self) -> Result<Option<String>, Violation> {
        let is_late = self.schedule.now() > self.calm_since.after(self.settings.scrub_micros / 4 * 5);
        for state in self.nodes.values_mut() {
            for log in state.damaged.clone() {
                let Some(reader) = state.handle().and_then(|handle| handle.reader(log)) else { continue };
                let of_log = state.damaged_files.keys().filter(|(of, _)| *of == log);
                let bases = of_log.map(|(_, base)| *base).filter(|base| state.is_damaged(log, *base));
                let whole: Vec<_> = bases.filter(|base| !state.stays_damaged(log, *base)).collect();
                let node = state.id;
                let known = [reader.file_damage(), reader.refusals()].concat();
                if is_late && known.is_empty() && !whole.is_empty() {
                    let seen = format!("node {node} does not know that log {log} is damaged: {whole:?}");
                    return Err(Violation::of("damage is found in time", seen));
                }

                let to_repair = state.handle().map(|handle| handle.readers().logs_to_repair());
                if !known.is_empty() && to_repair.is_some_and(|logs| !logs.contains(&log)) {
                    let seen = format!("node {node} does not list log {log} for a repair of {known:?}");
                    return Err(Violation::of("damage is found in time", seen));
                }
                if !whole.is_empty() || !known.is_empty() {
                    return Ok(Some(format!(
                        "node {node}: log {log} is damaged: {whole:?}, known: {known:?}"
                    )));
                }

                state.damaged.remove(&log);
                // The repair has restarted a replica. The cluster has the usual time to settle.
                self.calm_since = self.schedule.now();
            }
        }
        Ok(None)
    }
}
