//! Gives the checkers their evidence: what goes into the cores of the nodes and comes out of them, raft
//! logs as they are on the disk, and segment files byte by byte.
//!
//! The nodes report each step before they act on it, and the simulation calls these functions in that
//! order. They do not change the simulated cluster.

mod conditions;
mod coverage;
mod encryption;
mod generations;
mod queues;
mod removals;
mod requests;
mod segments;
mod splits;
mod transactions;

pub(crate) use requests::StartedRequest;
pub(crate) use segments::FILE_BYTES_MAX;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Message;
use tidelog_consensus::core::{
    CommittedEntry, GroupStatus, HaltReason, Input, LeaderChange, Members, MessageRefusal, ReplicaStart,
    StagingOutcome, vouch,
};
use tidelog_consensus::raft_log::{RaftLog, ResolvingLog};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::{Command, MetaCommand, decode};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};
use xxhash_rust::xxh3::xxh3_64;

use crate::coverage::CoverageEvent;
use crate::environment::observer::Demands;
use crate::node::SimNode;
use crate::oracle::acknowledged_durability::Quorum;
use crate::oracle::raft::raft_logs::{ReopenedGroup, lies};
use crate::oracle::{Oracles, Violation};
use crate::world::World;

/// Path of the simulated raft log.
pub(crate) const RAFT_LOG: &str = "/data/raft/sim.log";

impl World {
    /// A node has started: records what its core found on the disk.
    pub(crate) fn record_start(&mut self, node: NodeId, replicas: &[GroupStatus]) -> Result<(), Violation> {
        self.oracles.log_matching.begins(node);
        let running: Vec<_> = replicas.iter().filter(|status| status.halted.is_none()).collect();
        let groups: Vec<GroupId> = running.iter().map(|status| status.group).collect();
        self.oracles.raft_logs.restarted(node, &groups);

        let unfinished = self.nodes.get(&node).map(|state| state.unfinished.clone()).unwrap_or_default();
        let finished = groups.iter().filter(|group| unfinished.contains(group)).count();
        self.coverage.add(CoverageEvent::SnapshotFinished, count(finished));

        let raft_log = self.nodes.get(&node).and_then(SimNode::raft_log);
        for status in running {
            let replica = status.replica;
            let base = status.applied;
            self.record_replica(node, status.group, replica, base, &status.members, raft_log.as_ref())?;
        }
        self.record_synced(node)
    }

    /// A replica has started: records what `raft_log`, the one on the disk, has of it. `base` is the last
    /// entry in its checkpoint.
    fn record_replica(
        &mut self,
        node: NodeId,
        group: GroupId,
        replica: ReplicaId,
        base: RaftIndex,
        members: &Members,
        raft_log: Option<&ResolvingLog>,
    ) -> Result<(), Violation> {
        self.focused.damaged.remove(&(group, replica));
        self.oracles
            .splits
            .starts(node, group, |ancestor| self.nodes.get(&node)?.oldest_checkpoint(ancestor))?;

        let Some(raft_log) = raft_log else { return Ok(()) };
        let unreadable = |error: &dyn std::fmt::Display| {
            Violation::of("recovered raft logs are readable", format!("node {node}: {error}"))
        };
        let log = raft_log.load(group).map_err(|error| unreadable(&error))?;
        let entries = match log.span {
            None => Vec::new(),
            Some(span) => {
                let end = RaftIndex(span.last.get().saturating_add(1));
                raft_log.entries(group, span.first, end, u64::MAX).map_err(|error| unreadable(&error))?
            }
        };

        self.coverage.add(CoverageEvent::StartWithReferences, u64::from(!log.references.is_empty()));
        self.coverage.add(CoverageEvent::StartDamaged, u64::from(log.damaged.is_some()));
        self.coverage.note(if entries.is_empty() {
            CoverageEvent::StartEmpty
        } else {
            CoverageEvent::StartWhole
        });

        let fields = [
            ("node", node.get()),
            ("group", group.get()),
            ("replica", replica.get()),
            ("base", base.get()),
            ("entries", count(entries.len())),
            ("term", log.hard_state.term),
            ("vote", log.hard_state.vote),
        ];

        self.trace.note(self.schedule.now(), "raft_log", &fields);
        self.oracles.log_matching.lie(node, group, None, &entries)?;
        let found =
            ReopenedGroup { replica, entries: &entries, hard_state: &log.hard_state, base: base.get() };
        self.oracles.raft_logs.reopened(node, group, found)?;

        let last = self.oracles.raft_logs.of(node, group).map_or(base.get(), |held| held.last());
        self.oracles.leader_append_only.begins(node, group, last);
        self.note_alone(members);
        if !members.voters.is_empty() {
            self.oracles.acknowledged_durability.begins(group, Quorum::from(members));
            self.oracles.safe_removal.begins(group, members);
        }
        Ok(())
    }

    /// Remembers a node that is the only voter of a group.
    fn note_alone(&mut self, members: &Members) {
        if let [voter] = members.voters.as_slice() {
            self.alone.extend(members.node_of(*voter));
        }
    }

    /// The core of a node receives an input.
    pub(crate) fn record_input(&mut self, node: NodeId, input: Input) -> Result<(), Violation> {
        match input {
            Input::Persisted { number } => return self.record_persisted(node, number),
            Input::ReadIndex { group, token } => self.oracles.high_watermark.begins(node, token, group),
            Input::Start(start) => return self.record_begun(node, &start),
            Input::Stop { group } => return self.record_stop(node, group),
            Input::ChangeMembers { group, change, .. } => {
                self.cover_move(node, group, &change);
                self.cover_change(&change);
                self.disturb_change(node);
            }
            Input::TransferLeader { group, to: Some(to) } => self.cover_transfer(node, group, to),
            Input::LogRead { found, .. } => {
                self.coverage.note(if found.is_ok() {
                    CoverageEvent::LogRead
                } else {
                    CoverageEvent::LogReadOvertaken
                });
            }
            Input::Checkpointed { group, newest, .. } => {
                let fields = [("node", node.get()), ("group", group.get()), ("index", newest.index.get())];
                self.trace.note(self.schedule.now(), "checkpoint", &fields);
                self.coverage.note(CoverageEvent::CheckpointWritten);
            }
            Input::LogDamaged { .. } => self.coverage.note(CoverageEvent::EntriesScrubbed),
            Input::Proven { .. } => self.coverage.note(CoverageEvent::SplitProven),
            Input::FirstVoter { .. } => self.coverage.note(CoverageEvent::SplitMissed),
            Input::SnapshotExported { .. } => self.coverage.note(CoverageEvent::SnapshotExported),
            Input::SnapshotStaged { result: StagingOutcome::Ready, .. } => {
                self.coverage.note(CoverageEvent::SnapshotStaged);
                self.damage_before_installation(node);
            }
            Input::SnapshotStaged { result: StagingOutcome::Failed, .. } => {
                self.coverage.note(CoverageEvent::SnapshotGivenUp);
            }
            Input::SnapshotInstalled { group, snapshot } => {
                let fields = [("node", node.get()), ("group", group.get()), ("index", snapshot.index.get())];
                self.trace.note(self.schedule.now(), "install", &fields);
                self.coverage.note(CoverageEvent::SnapshotInstalled);
                if let Some(log) = self.oracles.raft_logs.of(node, group) {
                    self.oracles.splits.installed(node, group, log)?;
                }
                self.oracles.raft_logs.installed(node, group, snapshot.index.get());
            }
            Input::PeerDown { .. } | Input::PeerEnded { .. } => {
                self.coverage.note(CoverageEvent::ConnectionLost);
            }
            Input::Halt { group, reason } => {
                let words = format!("node {node}, group {group}: {reason}");
                self.trace.words(self.schedule.now(), "halt_requested", &words);
            }
            Input::TransferLeader { to: None, .. }
            | Input::SnapshotWithdrawn { .. }
            | Input::Tick
            | Input::Delayed(_)
            | Input::Message { .. }
            | Input::Propose { .. }
            | Input::Applied { .. }
            | Input::Forget { .. } => {}
        }
        Ok(())
    }

    /// A replica stops while its node runs. It ends if the catalogue does not have it any more. Otherwise
    /// it starts again, or a new replica replaces it.
    fn record_stop(&mut self, node: NodeId, group: GroupId) -> Result<(), Violation> {
        let fields = [("node", node.get()), ("group", group.get())];
        self.trace.note(self.schedule.now(), "stop_replica", &fields);
        self.coverage.note(CoverageEvent::ReplicaStopped);
        self.oracles.monotonic_reads.begins(node);

        let held = self.oracles.raft_logs.of(node, group);
        let Some(replica) = held.map(|held| held.replica) else { return Ok(()) };
        let catalogue = self.handle(node).map(NodeHandle::catalogue);
        let placement = catalogue.as_ref().and_then(|catalogue| catalogue.group(group));
        if placement.is_some_and(|placement| placement.replicas.contains_key(&replica)) {
            return Ok(());
        }

        // A node without a catalogue deletes nothing yet.
        if catalogue.is_some_and(|catalogue| catalogue.has_left(group, replica)) {
            let logs = &self.oracles.raft_logs;
            self.oracles.safe_removal.deleted(node, group, replica, logs)?;
        }

        self.oracles.raft_logs.left(node, group);
        if let Some(state) = self.nodes.get_mut(&node) {
            // Its raft log is cleared, but its votes stay. So it halts at every start, and is stopped
            // again, until another replica replaces it.
            state.forgot.insert((group, replica));
        }
        Ok(())
    }

    /// A replica starts while its node runs.
    fn record_begun(&mut self, node: NodeId, start: &ReplicaStart) -> Result<(), Violation> {
        let group = start.group;
        let replica = start.replica;
        let fields = [("node", node.get()), ("group", group.get()), ("replica", replica.get())];
        self.trace.note(self.schedule.now(), "begin_replica", &fields);

        let was_damaged = self.focused.damaged.contains_key(&(group, replica));
        if was_damaged && vouch(start).is_err() {
            // It has given up its repair, and halts at once.
            return Ok(());
        }

        let is_known = self.oracles.raft_logs.of(node, group).is_some_and(|held| held.replica == replica);
        if let Some(state) = self.nodes.get_mut(&node).filter(|_| is_known) {
            state.forgot.remove(&(group, replica));
        }

        self.coverage.note(match (is_known, start.is_blank()) {
            (true, _) => CoverageEvent::StartAgain,
            (false, true) => CoverageEvent::StartBlank,
            (false, false) => CoverageEvent::StartGenesis,
        });
        if !is_known && self.oracles.splits.is_child(group) {
            self.disturb_split(node);
        }
        if !is_known {
            let logs = &self.oracles.raft_logs;
            let before = logs.of(node, group).map(|held| held.replica);
            if let Some(before) =
                before.filter(|before| !self.focused.damaged.contains_key(&(group, *before)))
            {
                self.oracles.safe_removal.replaced(node, group, before, replica, logs)?;
            }
            self.oracles.raft_logs.left(node, group);
        }

        let base = start.checkpoint.applied.index;
        let members = &start.checkpoint.members;
        let raft_log = self.nodes.get(&node).and_then(SimNode::raft_log);
        self.record_replica(node, group, replica, base, members, raft_log.as_ref())?;

        // The start of the node has synced what a killed process had written, also for a replica that starts only now.
        if self.nodes.get(&node).is_some_and(|state| state.has_synced(group)) {
            self.oracles.raft_logs.synced_groups(node, |synced| synced == group);
        }
        if was_damaged {
            // The start of the node has synced its entries, and the repair has synced its own write.
            self.oracles.raft_logs.synced_groups(node, |synced| synced == group);
        }
        Ok(())
    }

    /// Everything up to persist `number` is on the disk of a node, according to the node.
    fn record_persisted(&mut self, node: NodeId, number: u64) -> Result<(), Violation> {
        let Some(running) = self.running(node) else { return Ok(()) };
        let done = running.persists.iter().take_while(|persist| persist.number <= number).count();
        let persists: Vec<_> = running.persists.drain(..done).collect();
        for write in persists.iter().flat_map(|persist| &persist.writes) {
            let held = self.oracles.raft_logs.of(node, write.group);
            let Some(replica) = held.map(|held| held.replica) else { continue };
            let first = write.entries.first().map_or(0, |entry| entry.index);
            let before = held.and_then(|held| held.term(first.saturating_sub(1)));
            if held.is_some_and(|held| first > 0 && held.entries.contains_key(&first)) {
                self.coverage.note(CoverageEvent::LogTruncated);
            }
            self.oracles.log_matching.wrote(node, write.group, before, &write.entries);
            self.oracles.raft_logs.wrote(node, replica, write);
        }

        self.record_synced(node)?;
        // A vote may have waited for space in the votes file. Other threads may have written to the raft log since its sync.
        if persists.iter().any(|persist| !persist.votes.is_empty()) {
            for write in persists.iter().flat_map(|persist| &persist.writes) {
                self.record_synced_group(node, write.group);
            }
        }
        Ok(())
    }

    /// Counts the entries and the vote of a group as durable if a power cut would keep them.
    fn record_synced_group(&mut self, node: NodeId, group: GroupId) {
        let held = self.oracles.raft_logs.of(node, group);
        let is_in_doubt =
            held.is_some_and(|held| held.durable_vote != held.vote || held.durable < held.last());
        if is_in_doubt && self.nodes.get(&node).is_some_and(|state| state.has_synced(group)) {
            self.oracles.raft_logs.synced_groups(node, |synced| synced == group);
        }
    }

    /// The raft log of a node may be synced. Counts its entries as durable only if the disk has no
    /// unsynced bytes of it.
    pub(crate) fn record_synced(&mut self, node: NodeId) -> Result<(), Violation> {
        let unsynced = self.nodes.get(&node).map(|state| state.disk.unsynced(Path::new(RAFT_LOG)));
        if unsynced.is_some_and(|unsynced| unsynced.is_ok_and(|unsynced| unsynced == 0)) {
            self.oracles.raft_logs.synced(node);
            self.oracles.log_matching.synced(node)?;
        }
        Ok(())
    }

    /// The core of a node demands effects. None of them is executed yet.
    pub(crate) fn record_demands(&mut self, node: NodeId, demands: Demands) -> Result<(), Violation> {
        self.record_proposer(node);
        self.coverage.add(CoverageEvent::FedTogether, u64::from(demands.inputs > 1));
        for (replica, halt) in &demands.halts {
            self.halted(node, *replica, halt.group, &halt.reason)?;
        }

        for change in demands.leadership.iter().filter(|change| !change.here) {
            self.oracles.leader_append_only.leads(node, change.group, None);
        }

        for change in &demands.leadership {
            let fields = [
                ("node", node.get()),
                ("group", change.group.get()),
                ("term", change.term.get()),
                ("leader", change.leader.map_or(u64::MAX, NodeId::get)),
            ];

            self.trace.note(self.schedule.now(), "leader", &fields);
            self.cover_leader(change);
            if change.here {
                self.record_election(node, change, &demands)?;
            }
        }

        for write in demands.persists.iter().flat_map(|persist| &persist.writes) {
            self.oracles.leader_append_only.writes(node, write)?;
            self.oracles.election_safety.writes(write.group, &write.entries);
            self.record_proposals(node, write)?;
        }

        for committed in &demands.committed {
            for (index, of) in &committed.entries {
                let group = committed.group;
                let term = committed.term;
                self.oracles.leader_completeness.committed(group, index.get(), of.get(), term);
                self.oracles.raft_logs.handed(node, group, index.get());
            }
        }

        for (token, index) in &demands.read_indexes {
            self.oracles.high_watermark.read_index(node, *token, *index)?;
        }

        for refusal in &demands.refusals {
            let full = matches!(refusal.reason, MessageRefusal::TailFull { .. });
            self.coverage.note(if full { CoverageEvent::TailFull } else { CoverageEvent::MessageRefused });
        }

        for outgoing in &demands.sends {
            let log = self.oracles.raft_logs.of(node, outgoing.group);
            self.oracles.amnesia.sent(node, outgoing.group, &outgoing.message, log)?;
            self.oracles.election_safety.sent(node, outgoing.group, &outgoing.message, log)?;
            self.oracles.acknowledged_durability.sent(node, outgoing.group, &outgoing.message, log)?;
        }

        for compaction in &demands.compactions {
            self.coverage.note(CoverageEvent::LogCompacted);
            self.oracles.raft_logs.compacted(node, compaction.group, compaction.first_kept.get());
        }

        self.coverage.add(CoverageEvent::SnapshotFetched, count(demands.fetches.len()));
        self.coverage.add(CoverageEvent::SnapshotGivenUp, count(demands.abandoned.len()));
        if let Some(running) = self.running(node) {
            running.fetches.extend(demands.fetches.iter().map(|fetch| (fetch.group, fetch.from)));
            running.persists.extend(demands.persists);
        }
        Ok(())
    }

    /// A replica halted. This is a violation unless the simulation has removed its state, or its disk has
    /// refused an operation. In the second case it must not have lost anything.
    fn halted(
        &mut self,
        node: NodeId,
        replica: ReplicaId,
        group: GroupId,
        why: &HaltReason,
    ) -> Result<(), Violation> {
        let seen = format!("node {node}, group {group}, replica {replica}: {why}");
        self.trace.words(self.schedule.now(), "halt", &seen);
        self.coverage.note(CoverageEvent::ReplicaHalted);

        // A segment that a snapshot reuses was damaged after its verification. Half of the installation is done.
        let names_log = |log| seen.contains("E1237") && seen.contains(&format!("of {log:#} "));
        let is_reused = |state: &&mut SimNode| state.damaged.iter().copied().any(names_log);
        if let Some(state) = self.nodes.get_mut(&node).filter(is_reused) {
            state.forgot.insert((group, replica));
        }

        let expected = self.nodes.get(&node).is_some_and(|state| {
            // Without its raft log, a node may not know which replica it had.
            let is_unknown = state.has_lost && replica == ReplicaId::ZERO;
            // The recovery of a log, or the installation of a snapshot, may need more space than the reserve has.
            let lacks_space = state.is_full && (seen.contains("E1263") || seen.contains("E1238"));
            let names_file = |path: &PathBuf| seen.contains(path.to_string_lossy().as_ref());
            let met_bad_block = seen.contains("cannot write") && state.spoiled_files.iter().any(names_file);
            let is_refused = state.refuses || lacks_space || met_bad_block;
            is_unknown || state.forgot.contains(&(group, replica)) || is_refused && !why.lost_state()
        });

        let is_retired = *why == HaltReason::Retired && self.may_be_retired(node);
        let is_damaged = matches!(why, HaltReason::AwaitsRepair { .. } | HaltReason::LogUnreadable { .. })
            && self.focused.damaged.contains_key(&(group, replica));
        if expected || is_retired || is_damaged || self.death_in_operation(node).is_some() {
            return Ok(());
        }
        Err(Violation::of("no replica loses durable state", seen))
    }

    /// Checks the replicas that a node did not even start.
    pub(crate) fn check_absent(&mut self, node: NodeId) -> Result<(), Violation> {
        let statuses = self.nodes.get(&node).map(SimNode::statuses).unwrap_or_default();
        for status in statuses {
            if let Some(why) = &status.halted {
                self.halted(node, status.replica, status.group, why)?;
            }
        }
        Ok(())
    }

    fn record_election(
        &mut self,
        node: NodeId,
        change: &LeaderChange,
        demands: &Demands,
    ) -> Result<(), Violation> {
        self.coverage.note(CoverageEvent::Elected);
        self.oracles.election_safety.leads(change.group, change.term, node)?;
        self.oracles.leader_append_only.leads(node, change.group, Some(change.term));

        // The only voter of a group leads before its log is written. So this includes the writes
        // that still wait.
        let mut log = self.oracles.raft_logs.of(node, change.group).cloned().unwrap_or_default();
        let queued = self.nodes.get(&node).and_then(|state| state.running.as_ref());
        let queued = queued.into_iter().flat_map(|running| &running.persists).chain(&demands.persists);
        for write in queued.flat_map(|persist| &persist.writes).filter(|write| write.group == change.group) {
            log.take(write);
        }

        self.oracles.splits.elected(node, change.group, change.term, &log)?;
        self.oracles.leader_completeness.elected(change.group, node, change.term, Some(&log))
    }

    /// A node accepted a message from a process with this session.
    pub(crate) fn record_accepted(
        &self,
        node: NodeId,
        session: u64,
        group: GroupId,
        message: &Bytes,
    ) -> Result<(), Violation> {
        let decoded = <Message as protobuf::Message>::parse_from_carllerche_bytes(message);
        decoded.map_or(Ok(()), |message| self.oracles.amnesia.taken(node, group, &message, session))
    }

    /// A node fetches a part of a snapshot from another one.
    pub(crate) fn record_fetch(&mut self, node: NodeId, from: NodeId) {
        let leaders = self.running(node).map(|running| running.fetches.values().copied().collect());
        let is_other = leaders.is_some_and(|leaders: BTreeSet<NodeId>| !leaders.contains(&from));
        self.coverage.add(CoverageEvent::SnapshotFromOther, u64::from(is_other));
        self.damage_more(node);
    }

    /// A state machine has applied entries.
    pub(crate) fn record_applied(
        &mut self,
        node: NodeId,
        group: GroupId,
        entries: &[CommittedEntry],
        outcomes: &[Outcome],
    ) -> Result<(), Violation> {
        let mut outcomes = outcomes.iter();
        for committed in entries {
            // An entry of raft itself has no command, and so no outcome.
            let command = decode(group, &committed.entry).ok().flatten();
            let outcome = command.as_ref().and_then(|_| outcomes.next());
            let outcome_hash = xxh3_64(format!("{outcome:?}").as_bytes());
            let hash = lies(&committed.entry).hash ^ committed.term.get();
            let safety = &mut self.oracles.state_machine_safety;
            let is_first = safety.applied(node, group, committed.index, hash, outcome_hash)?;
            if is_first {
                self.record_committed(group, committed, command.as_ref())?;
            }

            let Some((command, outcome)) = command.zip(outcome) else { continue };
            self.coverage.add(CoverageEvent::Bundled, u64::from(matches!(outcome, Outcome::Bundled(_))));
            for (part, outcome) in command.into_parts().into_iter().zip(outcome.parts()) {
                self.record_outcome(node, group, committed, part, outcome, is_first)?;
            }
        }

        if let Some((keys, handle)) =
            self.keys.as_ref().zip(self.handle(node)).filter(|_| group == GroupId::META)
        {
            keys.check_kept(&handle.catalogue())?;
        }
        if let Some((operator, handle)) = self.cluster_settings.as_ref().zip(self.handle(node)) {
            operator.check(&handle.catalogue())?;
        }

        let last = entries.last().map_or(0, |committed| committed.index.get());
        let fields = [("node", node.get()), ("group", group.get()), ("index", last)];
        self.trace.note(self.schedule.now(), "applied", &fields);
        Ok(())
    }

    /// A replica has applied a command, or an append of a bundle. `is_first`: no other replica has.
    fn record_outcome(
        &mut self,
        node: NodeId,
        group: GroupId,
        committed: &CommittedEntry,
        mut command: Command,
        outcome: &Outcome,
        is_first: bool,
    ) -> Result<(), Violation> {
        let stored_bytes = encryption::batch_of(&mut command).map_or(0, |(_, batch)| batch.len());
        self.decrypt_command(&mut command, outcome, is_first)?;
        self.coverage.add(CoverageEvent::ProducersExpired, u64::from(*outcome == Outcome::ProducersExpired));
        if matches!(outcome, Outcome::GroupSplit { .. }) {
            self.disturb_split(node);
        }

        self.record_logs(&command, outcome);
        self.record_compaction(Some(&command), outcome)?;
        if !is_first {
            return Ok(());
        }

        self.record_scaling(node, group, committed, &command, outcome)?;
        self.record_removals(&command, outcome, stored_bytes)?;
        self.disturb_keys(node, &command);
        self.follow_directories(&command, outcome);
        self.record_transactions(group, &command, outcome)?;
        self.record_queues(committed, &command, outcome)?;
        if self.backups.is_some() {
            self.oracles.backups.applied(&command, outcome, self.schedule.now());
        }
        Ok(())
    }

    /// A replica is the first one that has applied an entry.
    fn record_committed(
        &mut self,
        group: GroupId,
        committed: &CommittedEntry,
        command: Option<&Command>,
    ) -> Result<(), Violation> {
        if let Some(members) = &committed.members {
            let index = committed.index;
            let voters = &members.voters;
            let outgoing = &members.outgoing;
            let words = format!("group {group}, entry {index}: voters {voters:?}, outgoing {outgoing:?}");
            self.trace.words(self.schedule.now(), "members", &words);
            self.coverage.add(CoverageEvent::JointEntered, u64::from(members.is_joint()));
            self.note_alone(members);
            self.oracles.safe_removal.changed(group, committed.index, members);
        }

        let meta = if let Some(Command::Meta(meta)) = command { Some(meta.plain()) } else { None };
        match meta {
            Some(MetaCommand::PlaceReplica { .. }) => self.coverage.note(CoverageEvent::ReplicaPlaced),
            Some(MetaCommand::RetireReplica { .. }) => {
                self.coverage.note(CoverageEvent::ReplicaRetired);
            }
            Some(MetaCommand::ForgetNode { .. }) => self.coverage.note(CoverageEvent::NodeForgotten),
            Some(MetaCommand::CreateGroup { nodes, .. }) => {
                self.change_asked = self.schedule.now();
                self.disturb_new_group(nodes);
            }
            Some(_) | None => {}
        }

        let Oracles { acknowledged_durability, raft_logs, .. } = &mut self.oracles;
        acknowledged_durability.committed(group, committed, raft_logs)?;
        self.oracles.high_watermark.applied(group, committed.index);
        self.oracles.raft_logs.forget_evidence(group, committed.index.get());
        Ok(())
    }

    /// Looks at the state of all nodes: hibernated groups, and segments that were sealed.
    pub(crate) fn sample(&mut self) -> Result<(), Violation> {
        for node in self.node_ids() {
            self.check_known_damage(node)?;
            self.record_open_transactions(node)?;
            self.record_stored_queues(node)?;

            let statuses = self.nodes.get(&node).map(SimNode::statuses).unwrap_or_default();
            statuses.iter().try_for_each(|status| self.check_given_up(node, status))?;
            let asleep = statuses.iter().filter(|status| status.hibernated);
            let asleep: BTreeSet<GroupId> = asleep.map(|status| status.group).collect();
            let Some(running) = self.running(node) else { continue };
            let before = std::mem::replace(&mut running.hibernated, asleep.clone());
            self.coverage.add(CoverageEvent::Hibernated, count(asleep.difference(&before).count()));
            self.coverage.add(CoverageEvent::Woke, count(before.difference(&asleep).count()));
        }

        let nodes = self.node_ids();
        self.chance.pick(&nodes).map_or(Ok(()), |node| self.record_segments(node))
    }

    /// The node that leads a group, if there is one. It may be outdated.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(NodeId, Arc<GroupStatus>)> {
        self.nodes.iter().find_map(|(id, state)| {
            let status = state.handle()?.status(group)?;
            (status.leader == Some(*id)).then_some((*id, status))
        })
    }
}

fn count(of: usize) -> u64 {
    u64::try_from(of).unwrap_or(u64::MAX)
}
