//! The end of a run: repairs everything, and checks that the cluster works again and that all
//! replicas agree.
//!
//! 1. All links are restored, all disks are fast, and all nodes run.
//! 2. The checks are repeated until the cluster has reached the state that the catalogue intends,
//!    and until all clients have made progress. If that takes too long, it is a violation.
//! 3. All state machines, segment files and logs are compared across the nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_engine::log::LogReader;
use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_engine::storage::read_whole;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::placement::{Step, next_step, plan};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::cluster::{GroupPlacement, NodeState, Replica, Replication, WantedRole};
use tidelog_state::machine::Catalogue;
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};
use tidelog_wire::lengths::{narrow, wide};

use crate::coverage::CoverageEvent;
use crate::environment::store::at_once;
use crate::evidence::FILE_BYTES_MAX;
use crate::node::SimNode;
use crate::oracle::full_redundancy::{Comparison, FinalStatus, IntendedReplica, Intent, missing};
use crate::oracle::{Violation, offset_density};
use crate::settings::OperatorKind;
use crate::world::{Event, World};

/// Time between two checks.
const LOOK_MICROS: u64 = 100_000;
/// Staged files that no fetch needs are removed within this time.
const LINGER_MICROS: u64 = 11 * 60 * 1_000_000;
/// Additional time for compaction. It waits for the end of snapshots that nobody fetches any more.
const EXPORT_MICROS: u64 = 200_000_000;
/// Additional time for the repair of damaged segments.
const REPAIR_MICROS: u64 = 200_000_000;
/// For this time before its limit, a run checks more often whether the cluster has converged.
const LAST_MICROS: u64 = 15_000_000;
/// Bytes per read.
const READ_BYTES: usize = 256 << 10;
/// Maximum duration of a sync after the faults.
const DISK_MICROS: u64 = 500;

impl World {
    /// Ends the phase with faults: restores all links, makes all disks fast, and starts all nodes
    /// that are down.
    ///
    /// # Errors
    /// The cluster has given the id of a node to a second machine.
    pub(crate) fn storm_ends(&mut self) -> Result<(), Violation> {
        self.trace.note(self.schedule.now(), "calm", &[]);
        if self.settings.focus.is_none() && self.settings.operator.contains(&OperatorKind::DamageSegment) {
            // Nothing else happens from now on, so only a scrub may find this damage.
            self.damage_segment(&self.node_ids());
        }

        self.calm = true;
        self.scaling.dead = None;
        self.calm_since = self.schedule.now();
        self.end_second_machine()?;
        self.node_ids().into_iter().for_each(|node| self.mount_right_volume(node));
        self.links.heal();
        self.store.calm_down();
        self.align_clocks();
        self.processes.calm_down(self.settings.disk_micros.min(DISK_MICROS));

        for node in self.node_ids() {
            if let Some(state) = self.nodes.get(&node) {
                state.disk.clear_faults();
            }

            self.free_disk(node);
            let is_old =
                self.nodes.get(&node).is_some_and(|state| state.apply_version_max < TEST_APPLY_VERSION);
            if self.doomed.contains_key(&node) || is_old {
                self.kill(node, Crash::LoseUnsynced);
            }
            self.restart(node);
        }

        self.schedule.after(LOOK_MICROS, Event::CheckConvergence);
        Ok(())
    }

    /// Checks whether the cluster works again and has reached its intended state. If so, compares
    /// all replicas.
    pub(crate) fn check_convergence(&mut self) -> Result<(), Violation> {
        if self.ends_with_lost_group()? {
            self.schedule.after(LOOK_MICROS, Event::CheckConvergence);
            return Ok(());
        }

        self.switch_off_removed();
        self.rejoin_retired();
        let waiting = self.unsettled_node().or_else(|| missing(&self.intent(), &self.looks()));
        let waiting = waiting.or_else(|| self.unfinished_split());
        let unfinished = self.unfinished_transaction(waiting.is_none())?;
        let waiting = waiting.or(unfinished);
        let record = if waiting.is_none() { self.unfinished_record() } else { None };
        let waiting = waiting.or_else(|| record.as_ref().map(|record| record.seen.clone()));
        let waiting = waiting.or_else(|| self.keys.as_ref()?.waiting()).or_else(|| self.unapplied_setting());
        let waiting = waiting.or_else(|| self.clients.waiting()).or_else(|| self.unfinished_channel());
        let waiting =
            waiting.or_else(|| self.node_with_wrong_time()).or_else(|| self.backups.as_ref()?.waiting());
        let waiting = waiting.or_else(|| self.wrong_replica_count()).or_else(|| self.drained_leader());
        let waiting = waiting.or_else(|| self.unwritten_change());
        let damaged = self.damaged_log()?;
        let waiting =
            waiting.or(damaged).or_else(|| self.unwritten_checkpoint()).or_else(|| self.missing_key_file());

        // The cluster may still have to move voters into other zones.
        let crowded = if waiting.is_none() { self.check_spread().err() } else { None };
        let waiting = waiting.or_else(|| crowded.as_ref().map(ToString::to_string));
        // Followers may still receive the last entry.
        let had_settled = std::mem::replace(&mut self.has_settled, waiting.is_none());
        let waiting = waiting.or_else(|| (!had_settled).then(|| "the last entries".to_owned()));
        let compares = waiting.is_none();
        let waiting = if compares { self.difference()? } else { waiting };
        let Some(waiting) = waiting else {
            if self.settings.lingers {
                self.settings.lingers = false;
                self.calm_since = self.schedule.now().after(LINGER_MICROS);
                self.schedule.after(LINGER_MICROS, Event::CheckConvergence);
                self.has_lingered = true;
                return Ok(());
            }

            self.check_left_over()?;
            self.check_audit_log()?;
            for node in self.node_ids() {
                self.cover_recovery(node);
            }

            self.trace.note(self.schedule.now(), "converged", &[]);
            self.converged = true;
            return Ok(());
        };

        self.trace.words(self.schedule.now(), "waits", &waiting);
        // The nodes must find the damage. The repair of a log waits until all of it was read.
        let is_damaged = self.nodes.values().any(|state| !state.damaged.is_empty());
        let is_compacted = self.settings.tombstones_ms.is_some();
        let more = if is_damaged { REPAIR_MICROS } else { 0 };
        let more = if is_compacted { EXPORT_MICROS.max(more) } else { more };
        let limit = self.calm_since.after(self.settings.calm_micros).after(more);

        if self.schedule.now() > limit {
            let steps = self.next_steps();
            let property = crowded.or(record).map_or("eventual full redundancy", |found| found.property);
            return Err(Violation::of(property, format!("{waiting}; {}", steps.join("; "))));
        }

        // Repairs and compaction take long, and each comparison reads all files.
        let calm = self.schedule.now().0.saturating_sub(self.calm_since.0);
        let pause = if is_damaged { 10 * LOOK_MICROS } else { LOOK_MICROS };
        let pause = if is_compacted && compares {
            (calm / 2).clamp(10 * LOOK_MICROS, LAST_MICROS / 2)
        } else {
            pause
        };

        // Each drill adds an event to the meta group. If the nodes take turns, every second has one.
        let pause = if self.schedule.now().after(LAST_MICROS) > limit { LOOK_MICROS / 10 } else { pause };
        self.schedule.after(pause, Event::CheckConvergence);
        Ok(())
    }

    /// Compares all replicas. While records are being removed, one of them may be ahead. Then
    /// the difference is returned, and must disappear.
    fn difference(&mut self) -> Result<Option<String>, Violation> {
        match self.compare() {
            Err(found) if self.settings.removes_records() => Ok(Some(found.to_string())),
            compared => compared.map(|()| None),
        }
    }

    /// Whether the run has converged and continues for some minutes.
    pub(crate) fn lingers(&self) -> bool {
        self.has_lingered && self.schedule.now() < self.calm_since
    }

    /// The catalogue of the node that has applied the most entries of the meta group.
    pub(crate) fn newest_catalogue(&self) -> Option<Arc<Catalogue>> {
        let handles = self.nodes.values().filter_map(SimNode::handle);
        let applied = |handle: &&NodeHandle| handle.status(GroupId::META).map(|status| status.applied);
        handles.max_by_key(applied).map(|handle| handle.catalogue())
    }

    /// Describes a node that is still joining or leaving, or that is down, if there is one.
    fn unsettled_node(&self) -> Option<String> {
        let catalogue = self.newest_catalogue()?;
        let mut members = catalogue.members().map(|(node, member)| (node, member.state));
        members.find_map(|(node, state)| match state {
            NodeState::Active if self.handle(node).is_some() => None,
            NodeState::Active => Some(format!("node {node} is active in the catalogue, but does not run")),
            NodeState::Removed => None,
            NodeState::Joining | NodeState::Draining => Some(format!("node {node} is {state:?}")),
        })
    }

    /// Describes a group that still has to open or close logs of a channel, if there is one. Its
    /// leader may have learned of the channel a moment ago.
    fn unfinished_channel(&self) -> Option<String> {
        let group = self.newest_catalogue()?.groups_pending().into_iter().next()?;
        Some(format!("group {group} still has to open or close channels"))
    }

    /// Describes what the audit log still lacks, if anything.
    fn unwritten_change(&self) -> Option<String> {
        let catalogue = self.newest_catalogue().filter(|_| self.settings.audits)?;
        if catalogue.audit_log().is_none() {
            return Some("the cluster has no audit log".to_owned());
        }
        catalogue.waiting_changes().next().map(|change| format!("the audit log lacks {change:?}"))
    }

    /// Compares the audit log with the confirmed changes, once no change waits for it.
    fn check_audit_log(&mut self) -> Result<(), Violation> {
        let Some(catalogue) = self.newest_catalogue().filter(|_| self.settings.audits) else { return Ok(()) };
        let (events, _) = catalogue.events(Some(0), usize::MAX);
        let records = self.oracles.audit.compare(&events)?;
        self.coverage.add(CoverageEvent::ChangeAudited, wide(records));
        Ok(())
    }

    /// Describes a group whose newest checkpoint lacks entries, if there is one, and requests it. The
    /// state machines are compared by their checkpoints.
    fn unwritten_checkpoint(&self) -> Option<String> {
        self.nodes.values().filter_map(SimNode::handle).for_each(NodeHandle::request_checkpoints);
        self.nodes.iter().find_map(|(node, state)| {
            let checkpoints = state.checkpoints(false);
            state.statuses().iter().find_map(|status| {
                let written = checkpoints.get(&status.group).map(|newest| newest.applied.index);
                (written != Some(status.applied)).then(|| {
                    let group = status.group;
                    format!("node {node}, group {group}: checkpoint {written:?}, applied {}", status.applied)
                })
            })
        })
    }

    /// The next steps of all leaders. They explain in a violation why the cluster makes no
    /// progress.
    fn next_steps(&self) -> Vec<String> {
        let mut steps = Vec::new();
        for (node, handle) in self.nodes.iter().filter_map(|(id, state)| Some((*id, state.handle()?))) {
            let catalogue = handle.catalogue();
            let statuses = handle.group_status();
            let guests = self.links.guests_of(node);
            steps.extend(guests.iter().map(|why| format!("node {node} has a guest: {why}")));
            steps.extend(handle.unknown_because().map(|why| format!("node {node}: {why}")));

            for status in statuses.iter().filter(|status| status.leader.is_none()) {
                let group = status.group;
                let replica = status.replica;
                let members = &status.members;
                steps.push(format!(
                    "node {node}, group {group}: replica {replica} knows no leader, {members:?}"
                ));
            }

            for status in statuses.iter().filter(|status| status.serves) {
                let step = next_step(&catalogue, status, |_| false);
                if step != Step::Settled {
                    steps.push(format!("node {node}, group {}: {step:?}, {:?}", status.group, status.peers));
                }
                if status.group == GroupId::META {
                    steps.push(format!("plan: {:?}", plan(&catalogue, &self.links.members_of(node))));
                }
            }
        }

        steps.extend(self.channels_without_leader());
        steps
    }

    /// Describes the channels that have logs in a group without a leader.
    fn channels_without_leader(&self) -> Vec<String> {
        let Some(catalogue) = self.newest_catalogue() else { return Vec::new() };
        let mut found = Vec::new();
        for (group, placement) in catalogue.groups().filter(|(group, _)| self.leader(*group).is_none()) {
            for channel in catalogue.channels().filter(|channel| channel.groups.contains(&group)) {
                let name = &channel.name;
                found.push(format!("{name} needs group {group}, which has no leader: {placement:?}"));
            }
        }
        found
    }

    fn intent(&self) -> Intent {
        let Some(catalogue) = self.newest_catalogue() else { return Intent::new() };
        let wanted = |replica: &Replica| IntendedReplica {
            node: replica.node,
            voter: replica.want == WantedRole::Voter,
        };
        catalogue
            .groups()
            .map(|(group, placement)| {
                (group, placement.wanted().map(|(id, replica)| (id, wanted(replica))).collect())
            })
            .collect()
    }

    fn looks(&self) -> Vec<FinalStatus> {
        let statuses = |(node, state): (&NodeId, &SimNode)| {
            let node = *node;
            state.statuses().into_iter().map(move |status| FinalStatus {
                group: status.group,
                node,
                replica: status.replica,
                voter: status.members.voters.contains(&status.replica) && !status.members.is_joint(),
                leader: status.leader,
                term: status.term,
                last: status.last,
                applied: status.applied,
                halted: status.halted.as_ref().map(ToString::to_string),
            })
        };
        self.nodes.iter().flat_map(statuses).collect()
    }

    /// After some minutes without faults, no staged files may be left.
    fn check_left_over(&self) -> Result<(), Violation> {
        for (node, state) in self.nodes.iter().filter(|_| self.has_lingered) {
            let staged = state.disk.files().into_iter().find(|path| path.starts_with("/data/staging"));
            if let Some(path) = staged {
                let seen = format!("node {node}: {} is left over", path.display());
                return Err(Violation::of("no left-over files", seen));
            }
        }
        Ok(())
    }

    /// Describes a channel with a requested number of replicas in a group that does not keep this number, if there is one.
    fn wrong_replica_count(&self) -> Option<String> {
        let catalogue = self.newest_catalogue()?;
        catalogue.channels().find_map(|channel| {
            // An even number is rounded up.
            let name = &channel.name;
            let wanted = *self.replica_counts.get(&channel.generation)? | 1;
            let is_wrong = |found: &&GroupPlacement| {
                found.replication != Replication::Fixed(wanted)
                    || found.replicas.len() != narrow(wanted.into()).min(self.nodes.len())
            };
            let found = channel.groups.iter().filter_map(|group| catalogue.group(*group)).find(is_wrong)?;
            Some(format!("{name} must have {wanted} replicas, but one of its groups has {found:?}"))
        })
    }

    /// Describes a split that is not finished, if there is one.
    fn unfinished_split(&self) -> Option<String> {
        let catalogue = self.newest_catalogue()?;
        let (group, _) = catalogue.groups().find(|(group, _)| catalogue.is_splitting(*group))?;
        Some(format!("group {group} is still splitting: {:?}", catalogue.planned_split(group)))
    }

    /// Describes a drained node that leads although another voter could, if there is one.
    fn drained_leader(&self) -> Option<String> {
        let catalogue = self.newest_catalogue()?;
        let may_lead = |node: NodeId| !catalogue.balance().without_leaders.contains(&node);
        catalogue.groups().filter_map(|(group, _)| self.leader(group)).find_map(|(node, status)| {
            let mut voters = status.members.voters.iter().filter_map(|voter| status.members.node_of(*voter));
            (!may_lead(node) && voters.any(may_lead))
                .then(|| format!("drained node {node} leads group {}", status.group))
        })
    }

    /// Compares the state machines and files of all nodes, and reads all logs completely.
    fn compare(&mut self) -> Result<(), Violation> {
        let mut comparison = Comparison::default();
        for node in self.node_ids() {
            let checkpoints = self.nodes.get(&node).map(|state| state.checkpoints(false)).unwrap_or_default();
            // Files of a replica that has left may stay on the disk.
            let here = self.handle(node).map(NodeHandle::groups).unwrap_or_default();
            for (group, checkpoint) in checkpoints.into_iter().filter(|(group, _)| here.contains(group)) {
                comparison.machine(node, group, &comparable(checkpoint))?;
            }

            self.record_open_transactions(node)?;
            self.record_stored_queues(node)?;
            self.compare_files(node, &mut comparison)?;
            self.compare_logs(node, &mut comparison)?;
        }
        Ok(())
    }

    fn compare_files(&mut self, node: NodeId, comparison: &mut Comparison) -> Result<(), Violation> {
        let Some(handle) = self.handle(node) else { return Ok(()) };
        let catalogue = handle.catalogue();
        let groups = handle.groups();
        let here: BTreeSet<LogId> = catalogue
            .channels()
            .flat_map(|channel| channel.logs())
            .filter(|(_, group)| groups.contains(group))
            .map(|(log, _)| log)
            .collect();

        // The files of a deleted channel may differ between the nodes.
        let files: Vec<_> =
            self.segment_files(node).into_iter().filter(|(log, ..)| here.contains(log)).collect();
        for (log, base, path) in files {
            let Some(state) = self.nodes.get(&node) else { continue };
            if state.stays_damaged(log, base) {
                continue;
            }

            let storage = state.disk.storage();
            let bytes = read_whole(storage.as_ref(), &path, FILE_BYTES_MAX).map_err(|error| {
                Violation::of("stored data is valid", format!("node {node}, {}: {error}", path.display()))
            })?;
            comparison.file(node, log, base, &bytes)?;
            if base >= self.oracles.compaction.may_lack(log) {
                self.record_segment(node, log, base, &bytes.into())?;
            }
        }
        Ok(())
    }

    fn compare_logs(&mut self, node: NodeId, comparison: &mut Comparison) -> Result<(), Violation> {
        let Some(handle) = self.handle(node).cloned() else { return Ok(()) };
        let catalogue = handle.catalogue();
        let groups = handle.groups();
        for channel in catalogue.channels() {
            self.record_channel(channel);
            for (log, group) in channel.logs() {
                if !groups.contains(&group) {
                    continue;
                }

                let reader = handle.reader(log).ok_or_else(|| {
                    Violation::of(
                        "eventual full redundancy",
                        format!(
                            "node {node} has no log {log} of group {group}, whose channel is {:?}",
                            channel.state
                        ),
                    )
                })?;

                let start = handle.log_start(log).unwrap_or(reader.start());
                let (end, chain) = reader.end_and_chain();
                comparison.log(node, log, start, end)?;
                self.record_log_start(node, log, start)?;

                let cursors = handle.readers().cursors(log).unwrap_or_default();
                self.oracles.cursors.found(node, log, start, &cursors, true)?;
                self.oracles.chain_agreement.is(log, end, chain, || format!("node {node} at the end"))?;

                let local = self.read_archived(&handle, log, start)?;
                let mut at = local;
                let mut all = Vec::new();
                while at < end {
                    let read = reader.read(at, READ_BYTES).map_err(|error| {
                        Violation::of(
                            "committed data is readable",
                            format!("node {node}, log {log}: {error}"),
                        )
                    })?;

                    let batches = self.oracles.encryption.decrypt_all(log, &read.batches)?;
                    let next = self.oracles.read(node, log, at, &batches)?;
                    if next <= at {
                        offset_density::nothing(node, log, at, end)?;
                    }
                    at = next;
                    all.extend(batches);
                }

                let oracles = &self.oracles;
                if oracles.compaction.may_lack(log) > start {
                    oracles.compaction.left(node, log, local, &all)?;
                    self.coverage.note(CoverageEvent::CompactedRead);
                } else {
                    oracles.acknowledged_durability.all_read(log, start, end, &oracles.history)?;
                }
            }
        }
        Ok(())
    }
}

impl World {
    /// Reads the records that only the archive has. Returns the offset of the first one on the nodes.
    fn read_archived(&mut self, handle: &NodeHandle, log: LogId, start: Offset) -> Result<Offset, Violation> {
        let node = handle.identity().node;
        let reader = handle.reader(log);
        let local = reader.as_ref().map_or(start, LogReader::start);
        let archive = handle.archive_reader().zip(reader).and_then(|(all, reader)| all.before(&reader).ok());
        let mut at = start;

        while at < local {
            let read = archive.as_ref().map(|archive| at_once(archive.read(log, at, READ_BYTES)));
            let Some(Some(Ok(read))) = read else {
                let seen = format!("node {node}, log {log}: no record {at} in the archive, {read:?}");
                return Err(Violation::of("removed records are in the archive", seen));
            };
            let batches = self.oracles.encryption.decrypt_all(log, &read.batches)?;
            let next = self.oracles.read(node, log, at, &batches)?;
            if next <= at {
                offset_density::nothing(node, log, at, local)?;
            }

            self.coverage.note(CoverageEvent::ArchiveRead);
            at = next;
        }
        Ok(at.max(local))
    }
}

/// The checkpoint of a state machine without what may differ between replicas: the last durable entry of
/// the raft log, and damaged ranges on the disk.
fn comparable(mut checkpoint: Checkpoint) -> Checkpoint {
    checkpoint.last_durable = EntryId::default();
    for log in &mut checkpoint.logs {
        log.damage.clear();
        log.compacted = tidelog_engine::log::compaction::CompactionProgress::default();
    }
    checkpoint
}
