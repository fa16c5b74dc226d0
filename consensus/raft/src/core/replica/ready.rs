//! Turns raft's output into effects, and decides which message may leave when.
//!
//! - A **leader's** messages leave at once. Its own disk is only one of the quorum, and raft counts
//!   it only after its write is reported as durable.
//! - A **follower's** or **candidate's** messages promise data of the same ready or an earlier one.
//!   They wait until *all* readies up to their own are durable. If they waited for their own ready
//!   only, a repeated append could be acknowledged before its first copy is on disk.
//! - Exception: a heartbeat response promises no entry. It leaves at once if the current term and
//!   vote are durable, so heartbeats never wait for a disk.
//! - A response reports the commit index that the replica would know after a restart. The leader
//!   uses it to decide when a removed replica is no longer needed.
//! - Term and vote go into the raft log **and then** into the votes file. A hard state that changes
//!   only the commit index promises nothing and is written with the next batch.
//! - The entries of a ready are served from memory from now on, before they are on disk.
//! - Committed entries go to apply as they come. If apply has too many bytes pending, it gets one
//!   entry at a time, and then none until it reports progress.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::HardState;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Ready, SoftState};
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{LogId, RaftIndex, ReplicaId, Term};

use super::{Held, Replica, flow_control};
use crate::core::error::HaltReason;
use crate::core::io::{
    Answer, ApplyTask, Committed, Effects, InstallSnapshot, LeaderChange, Outgoing, Reply, WriteAhead,
};
use crate::core::members::members_of;
use crate::core::propose_error::ProposeError;
use crate::core::snapshot_metadata::SnapshotData;
use crate::core::start::entry_id;
use crate::core::store::tail::entry_bytes;
use crate::raft_log::{GroupWrite, InstallChange};
use crate::votes::Vote;

/// Limit of readies per replica and collection. The rest follows with the next input.
const READIES_MAX: usize = 64;

/// With more unapplied entries, a group writes nothing ahead. Each request looks at all of them.
const UNAPPLIED_MAX: u64 = 1024;

/// The persist that one collection builds for all replicas.
#[derive(Debug)]
pub(in crate::core) struct PendingPersist {
    pub(in crate::core) number: u64,
    pub(in crate::core) writes: Vec<GroupWrite>,
    pub(in crate::core) votes: Vec<Vote>,
    pub(in crate::core) ahead: Vec<WriteAhead>,
}

impl Replica {
    /// Everything up to persist `number` is durable. Tells raft, and sends the held messages.
    pub(in crate::core) fn persisted(&mut self, number: u64, effects: &mut Effects) {
        self.durable_persist = self.durable_persist.max(number);
        self.release(effects);
    }

    /// Records that `snapshot` is installed.
    pub(in crate::core) fn installed(&mut self, snapshot: EntryId, effects: &mut Effects) {
        if !self.incoming.finish(snapshot) {
            return;
        }

        self.release(effects);
        let index = snapshot.index.get();
        self.raft.raw.advance_apply_to(index);
        self.damage.checkpointed(snapshot.index);
        self.emitted = self.emitted.max(index);
        self.applying.clear();
        self.applying_bytes = 0;

        let unknown = ProposeError::MayHaveCommitted { group: self.raft.group };
        let unseen = self.tokens.drain_to(index);
        effects.replies.extend(unseen.into_iter().map(|token| Reply::failed(token, unknown)));
    }

    /// Sends the messages of all readies that are durable.
    fn release(&mut self, effects: &mut Effects) {
        let installing = self.incoming.is_installing();
        let durable = self.durable_persist;
        while let Some(held) =
            self.held.pop_front_if(|held| held.persist <= durable && !(held.install && installing))
        {
            self.durable_commit = self.durable_commit.max(held.commit);
            self.settle(held.ready, held.vote);
            for message in held.messages {
                effects.sends.extend(self.answer(message));
            }
        }
        self.evict();
    }

    fn settle(&mut self, ready: u64, vote: (u64, u64)) {
        self.raft.change(|raw| raw.on_persist_ready(ready));
        self.durable_vote = vote;
        if seeded!(AckBeforeQuorum) && self.raft.is_leader()
            || seeded!(ServeUncommitted) && !self.raft.is_leader()
        {
            let persisted = self.raft.state().raft_log.persisted;
            self.raft.raw.raft.raft_log.commit_to(persisted);
        }
    }

    /// Turns all pending output of raft into effects.
    pub(in crate::core) fn collect(
        &mut self,
        pending: &mut PendingPersist,
        effects: &mut Effects,
    ) -> Result<(), HaltReason> {
        flow_control::limit_followers(&mut self.raft, self.proposals.bytes());
        self.proposals.flush(&mut self.raft, &mut self.tokens, effects);
        self.begin_reads();
        self.broadcast_commit();

        let mut write = GroupWrite::new(self.raft.group);
        let mut vote = None;
        for _ in 0..READIES_MAX {
            if let Some(reason) = self.raft.raw.store().take_failure() {
                return Err(reason);
            }

            let limits = &self.raft.limits;
            let others = self.raft.others;
            let full = self.applying_bytes >= limits.left(limits.applying_bytes_max, others.applying);
            if !self.raft.raw.has_ready() || (full && self.only_commits()) {
                break;
            }

            let committed_max = if full { 0 } else { self.raft.limits.committed_bytes_per_ready_max };
            self.raft.raw.raft.set_max_committed_size_per_ready(committed_max);
            let ready = self.raft.raw.ready();
            if let Some(reason) = self.raft.raw.store().take_failure() {
                return Err(reason);
            }
            self.take(ready, pending.number, &mut write, &mut vote, effects)?;
        }

        if !self.is_switching() {
            self.damage.drop_covered(&self.raft, &mut write, &self.seen_hard, effects);
        }
        if !write.is_empty() {
            pending.ahead.extend(self.write_ahead(&write));
            pending.writes.push(write);
        }

        pending.votes.extend(vote);
        let group = self.raft.group;
        let term = Term(self.raft.state().term);
        effects.log_reads.append(&mut self.raft.raw.mut_store().backlog().ask(group, term));
        self.exports.request(&self.raft, effects);
        self.report_leader(effects);
        Ok(())
    }

    /// The request to write ahead, if `write` has large batches and the group has several voters.
    fn write_ahead(&self, write: &GroupWrite) -> Option<WriteAhead> {
        let bytes_min = self.raft.limits.write_ahead_bytes?;
        // A request makes the log writer wait for apply, so none is made in vain.
        if write.entries.iter().map(entry_bytes).sum::<u64>() < bytes_min
            || self.raft.members().voters.len() < 2
        {
            return None;
        }

        let mut bytes: BTreeMap<LogId, u64> = BTreeMap::new();
        for entry in write.entries.iter().filter(|entry| entry.get_entry_type() == EntryType::EntryNormal) {
            if let Some(log) = (self.routed_log)(&entry.context) {
                *bytes.entry(log).or_default() += entry_bytes(entry);
            }
        }

        let logs: Vec<_> =
            bytes.into_iter().filter(|(_, bytes)| *bytes >= bytes_min).map(|(log, _)| log).collect();
        let applied = self.raft.state().raft_log.applied;
        let last = write.entries.last()?.index;
        if logs.is_empty() || last.saturating_sub(applied) > UNAPPLIED_MAX {
            return None;
        }

        let tail = &self.raft.raw.store().tail;
        let unapplied = tail.slice(applied.saturating_add(1), last.saturating_add(1), u64::MAX)?;
        Some(WriteAhead { group: self.raft.group, logs, unapplied })
    }

    fn begin_reads(&mut self) {
        if let Some(context) = self.reads.begin() {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgReadIndex);
            message.set_entries(vec![Entry { data: context, ..Entry::default() }].into());
            self.raft.step(message);
        }
    }

    /// Reports the leader if it changed since the last report.
    fn report_leader(&mut self, effects: &mut Effects) {
        let change = LeaderChange {
            group: self.raft.group,
            term: Term(self.raft.state().term),
            leader: self.raft.leader_node(),
            here: self.raft.is_leader(),
        };
        let same = self.reported_leader.is_some_and(|shown| {
            (shown.leader, shown.here) == (change.leader, change.here)
                && (!change.here || shown.term == change.term)
        });
        if !same {
            self.reported_leader = Some(change);
            effects.leadership.push(change);
        }
    }

    /// Broadcasts the commit index if no later entries will carry it to the followers. A separate
    /// message for each commit would double the number of messages under load.
    fn broadcast_commit(&mut self) {
        let log = &self.raft.state().raft_log;
        let committed = log.committed;
        let last = log.last_index();
        if !self.raft.is_leader() {
            self.commit_sent = committed;
        } else if committed > self.commit_sent && committed == last {
            self.commit_sent = committed;
            self.raft.raw.raft.bcast_append();
        }
    }

    /// Whether raft's only output is committed entries.
    fn only_commits(&self) -> bool {
        let raft = self.raft.state();
        let (leader_id, raft_state) = self.seen_soft;
        raft.msgs.is_empty()
            && raft.read_states.is_empty()
            && raft.soft_state() == SoftState { leader_id, raft_state }
            && raft.hard_state() == self.seen_hard
            && raft.raft_log.unstable_entries().is_empty()
            && raft.raft_log.unstable_snapshot().is_none()
    }

    fn take(
        &mut self,
        mut ready: Ready,
        number: u64,
        write: &mut GroupWrite,
        vote: &mut Option<Vote>,
        effects: &mut Effects,
    ) -> Result<(), HaltReason> {
        let mut must_sync = false;
        if let Some(soft) = ready.ss() {
            self.seen_soft = (soft.leader_id, soft.raft_state);
        }
        if let Some(hard) = ready.hs() {
            let hard = if seeded!(SkipVoteWrite) { &HardState { vote: 0, ..hard.clone() } } else { hard };
            if (hard.term, hard.vote) != (self.seen_hard.term, self.seen_hard.vote) {
                must_sync = true;
                let voted = (hard.vote != 0).then_some(ReplicaId(hard.vote));
                *vote = Some(Vote {
                    group: self.raft.group,
                    replica: self.raft.id,
                    term: Term(hard.term),
                    vote: voted,
                });
            }

            self.seen_hard = hard.clone();
            self.unsaved = Some(hard.clone());
        }

        let install = !ready.snapshot().is_empty();
        if install {
            must_sync = true;
            self.begin_install(ready.snapshot(), write, effects)?;
        }

        let entries = ready.take_entries();
        if !entries.is_empty() {
            must_sync = true;
            self.raft.raw.mut_store().append(&entries)?;
            if let Some(first) = entries.first() {
                write.entries.retain(|held| held.index < first.index);
            }
            write.entries.extend(entries);
        }

        // A removed replica may disappear once the others know of the removal. So the commit of a
        // membership change is synced: the old voters alone could not find it out again.
        let is_change = |entry: &Entry| entry.get_entry_type() != EntryType::EntryNormal;
        must_sync |= self.unsaved.is_some() && ready.committed_entries().iter().any(is_change);
        if must_sync && let Some(hard) = self.unsaved.take() {
            write.hard_state = Some(hard);
        }

        self.answer_reads(&mut ready, effects);
        self.hand_to_apply(&mut ready, effects)?;
        let at_once = ready.take_messages();
        let persisted = ready.take_persisted_messages();
        let ready_number = ready.number();
        self.raft.change(|raw| raw.advance_append_async(ready));

        let held = self.split_messages(at_once, persisted, effects);
        let vote = (self.raft.state().term, self.raft.state().vote);
        let behind = self.held.back().map(|last| last.persist);
        let persist = if must_sync { Some(number) } else { behind };
        if let Some(persist) = persist {
            let since = self.raft.clock;
            let commit = if self.unsaved.is_none() { self.seen_hard.commit } else { 0 };
            let held = Held { persist, ready: ready_number, vote, commit, install, since, messages: held };
            self.held.push_back(held);
        } else {
            self.settle(ready_number, vote);
            for message in held {
                effects.sends.extend(self.answer(message));
            }
        }
        Ok(())
    }

    /// Prepares a message that may leave now. Responses report the durable commit index.
    fn answer(&self, mut message: Message) -> Option<Outgoing> {
        if matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        ) {
            message.commit = message.commit.min(self.durable_commit);
        }
        self.raft.outgoing(message)
    }

    /// Sends the messages that may leave at once, and returns those that must wait.
    fn split_messages(
        &self,
        at_once: Vec<Message>,
        persisted: Vec<Message>,
        effects: &mut Effects,
    ) -> Vec<Message> {
        let vote_is_durable = (self.raft.state().term, self.raft.state().vote) == self.durable_vote;
        let mut held = Vec::new();
        for message in at_once {
            // A leader is elected by a durable candidacy, so its vote is always durable. If it were
            // not, its messages would belong to a term that it could forget.
            if vote_is_durable {
                effects.sends.extend(self.raft.outgoing(message));
            } else {
                held.push(message);
            }
        }

        for message in persisted {
            if vote_is_durable && message.get_msg_type() == MessageType::MsgHeartbeatResponse {
                effects.sends.extend(self.answer(message));
            } else {
                held.push(message);
            }
        }
        held
    }

    fn answer_reads(&mut self, ready: &mut Ready, effects: &mut Effects) {
        for state in ready.take_read_states() {
            let answer = Answer::ReadIndex(RaftIndex(state.index));
            let tokens = self.reads.answered(&state.request_ctx);
            effects.replies.extend(tokens.into_iter().map(|token| Reply { token, answer }));
        }
    }

    fn hand_to_apply(&mut self, ready: &mut Ready, effects: &mut Effects) -> Result<(), HaltReason> {
        let committed = ready.take_committed_entries();
        let Some(last) = committed.last().map(|entry| entry.index) else { return Ok(()) };
        let group = self.raft.group;
        let mut bytes = 0u64;
        let mut entries: Vec<Committed> = Vec::with_capacity(committed.len());

        for entry in committed {
            bytes += entry_bytes(&entry);
            let decided = self.tokens.decide(entry.index, entry.term);
            let superseded = decided.superseded.into_iter();
            effects
                .replies
                .extend(superseded.map(|token| Reply::failed(token, ProposeError::Superseded { group })));

            let members = self.raft.apply_change(&entry).inspect_err(|_| {
                // These entries are never applied, so this is the last chance to answer for them.
                let open = entries.iter().filter_map(|entry| entry.token).chain(decided.committed);
                effects
                    .replies
                    .extend(open.map(|token| Reply::failed(token, ProposeError::MayHaveCommitted { group })));
            })?;

            entries.push(Committed {
                index: RaftIndex(entry.index),
                term: Term(entry.term),
                token: decided.committed,
                members,
                entry,
            });
        }

        self.emitted = last;
        self.applying.push_back((last, bytes));
        self.applying_bytes += bytes;
        effects.applies.push(ApplyTask { group: self.raft.group, entries });
        Ok(())
    }

    fn begin_install(
        &mut self,
        snapshot: &raft::eraftpb::Snapshot,
        write: &mut GroupWrite,
        effects: &mut Effects,
    ) -> Result<(), HaltReason> {
        let metadata = snapshot.get_metadata();
        let id = entry_id(metadata.index, metadata.term);
        let mark = self.incoming.install(id).map_err(|found| found.of(self.raft.group, id.index))?;
        let conf = metadata.get_conf_state().clone();
        self.raft.raw.mut_store().restart_at(id, conf.clone());

        // The message check has verified this data.
        let nodes = SnapshotData::decode(&snapshot.data).map(|data| data.nodes).unwrap_or_default();
        self.raft.membership.set_members(&members_of(&conf, &nodes));
        self.damage.replaced();
        write.entries.clear();
        write.install = InstallChange::Set(mark);
        effects.installs.push(InstallSnapshot {
            group: self.raft.group,
            mark,
            hard_state: self.seen_hard.clone(),
        });
        debug_assert!(self.raft.state().state != StateRole::Leader, "a leader installs nothing");
        Ok(())
    }
}
