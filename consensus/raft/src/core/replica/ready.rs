//! Turns raft's output into effects, and decides which message may leave when.
//!
//! A vote or an acknowledgement is a promise. If the message left before its data is on disk, a crash could
//! break the promise: a replica could vote twice, or lose a committed entry. But a message that waits without
//! need adds a sync to each write. raft returns its output in batches, called **readies**. The rules for them
//! are:
//!
//! - A **leader's** messages leave at once, if its term and vote are durable. Only the single voter of a raft
//!   group can lead before that. The leader's own disk is only one of the quorum, and raft counts that disk
//!   only after the write is reported as durable (section 10.2.1 of [Ongaro's
//!   thesis](https://github.com/ongardie/dissertation)).
//! - A **follower's** or **candidate's** messages promise data of the same ready or of an earlier ready. They
//!   wait until *all* readies up to their own are durable. If they waited for their own ready only, a
//!   repeated append could be acknowledged before its first copy is on disk.
//! - Exception: a heartbeat response promises no entry. It leaves at once if the current term and vote are
//!   durable, so heartbeats never wait for a disk.
//! - A response reports the commit index that the replica would know after a restart. The leader uses this
//!   index to decide when a removed replica is no longer needed.
//! - Term and vote go into the raft log **and then** into the votes file, a second copy by which a start
//!   notices a loss. A new commit index promises nothing, and is written with the next batch. Only the commit
//!   of a membership change is synced at once.
//! - The entries of a ready are served from memory at once, before they are on disk.
//! - Committed entries go to apply as they come. If apply has too many bytes pending, each ready gives it only
//!   one entry. A ready that would have nothing but committed entries then waits until apply reports progress.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::HardState;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Ready, SoftState};
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{LogId, RaftIndex, ReplicaId, Term};

use super::{PendingReady, Replica, flow_control};
use crate::core::error::HaltReason;
use crate::core::io::{
    Answer, ApplyTask, CommittedEntry, Effects, LeaderChange, OutgoingMessage, Reply, SnapshotInstallation,
    WriteAheadRequest,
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
    pub(in crate::core) ahead: Vec<WriteAheadRequest>,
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
        debug_assert!(vote.0 >= self.durable_vote.0, "the durable term never decreases");

        let committed_before = self.raft.state().raft_log.committed;
        self.raft.change(|raw| raw.on_persist_ready(ready));
        self.durable_vote = vote;
        if seeded!(AckBeforeQuorum) && self.raft.is_leader()
            || seeded!(ServeUncommitted) && !self.raft.is_leader()
        {
            let persisted = self.raft.state().raft_log.persisted;
            self.raft.raw.raft.raft_log.commit_to(persisted);
        }

        let committed = self.raft.state().raft_log.committed;
        debug_assert!(
            committed == committed_before || self.raft.is_leader(),
            "a follower learns of commits from other replicas, never from its own disk"
        );
        debug_assert!(
            committed == committed_before || self.raft.is_on_quorum(committed),
            "a leader commits entry {committed} only after a quorum has persisted it"
        );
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
        debug_assert!(
            vote.is_none_or(|vote| write
                .hard_state
                .as_ref()
                .is_some_and(|hard| hard.term == vote.term.get())),
            "the raft log gets each term that the votes file gets, in the same persist"
        );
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
        self.assert_consistent();
        Ok(())
    }

    /// Checks in debug builds what holds after each collection.
    fn assert_consistent(&self) {
        let log = &self.raft.state().raft_log;
        let store = self.raft.raw.store();
        debug_assert!(log.applied <= self.emitted, "only entries that went to apply count as applied");
        debug_assert!(self.emitted <= log.committed, "only committed entries go to apply");
        debug_assert_eq!(
            self.applying.is_empty(),
            log.applied == self.emitted,
            "a task of apply is open exactly while some of its entries are not applied"
        );
        debug_assert!(
            !self.incoming.is_installing() || !self.held.is_empty(),
            "the response to a snapshot waits until the snapshot is installed"
        );

        // During an installation the store begins after the snapshot, which is neither durable nor applied yet.
        debug_assert!(
            self.is_switching() || store.tail.first() <= log.persisted.saturating_add(1),
            "an entry stays in memory until it is durable"
        );
        debug_assert!(
            self.is_switching() || store.terms.base().index.get() <= log.applied,
            "compaction drops only applied entries"
        );
    }

    /// The request to write ahead, if `write` has large batches and the group has several voters.
    fn write_ahead(&self, write: &GroupWrite) -> Option<WriteAheadRequest> {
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
        Some(WriteAheadRequest { group: self.raft.group, logs, unapplied })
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

    /// Checks in debug builds that `hard` may be written after the previous hard state.
    fn assert_follows_last_hard_state(&self, hard: &HardState) {
        let last = &self.seen_hard;
        let raft = self.raft.state();
        debug_assert_eq!(
            (hard.term, hard.vote),
            (raft.term, raft.vote),
            "the disk gets raft's term and vote"
        );
        debug_assert!(hard.term >= last.term, "the term never decreases");
        debug_assert!(hard.commit >= last.commit, "the commit index never decreases");
        debug_assert!(
            hard.term > last.term || last.vote == 0 || hard.vote == last.vote,
            "a replica votes at most once in a term"
        );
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
            self.assert_follows_last_hard_state(hard);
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
                debug_assert!(
                    write.entries.last().is_none_or(|last| last.index + 1 == first.index),
                    "the entries of one write have no gap"
                );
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
            let held =
                PendingReady { persist, ready: ready_number, vote, commit, install, since, messages: held };
            self.held.push_back(held);
        } else {
            debug_assert_eq!(vote, self.durable_vote, "a new term or vote always waits for a write");
            self.settle(ready_number, vote);
            for message in held {
                effects.sends.extend(self.answer(message));
            }
        }
        Ok(())
    }

    /// Prepares a message that may leave now. Responses report the durable commit index.
    fn answer(&self, mut message: Message) -> Option<OutgoingMessage> {
        debug_assert!(
            message.get_msg_type() != MessageType::MsgRequestVote
                || self.is_vote_durable(message.term, self.raft.id.get()),
            "a candidate asks for votes only after its own vote is durable"
        );
        debug_assert!(
            message.get_msg_type() != MessageType::MsgRequestVoteResponse
                || message.reject
                || self.is_vote_durable(message.term, message.to),
            "a vote leaves only after it is durable"
        );

        if matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        ) {
            message.commit = message.commit.min(self.durable_commit);
        }
        self.raft.outgoing(message)
    }

    /// Whether the disk has the vote for `candidate` in `term`, or a later term.
    fn is_vote_durable(&self, term: u64, candidate: u64) -> bool {
        self.durable_vote.0 > term || self.durable_vote == (term, candidate)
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
            // The only voter of a raft group leads before its vote is durable. Its messages must wait, because
            // they belong to a term that it could forget. Any other leader was elected with a durable vote.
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
        debug_assert_eq!(
            committed.first().map(|entry| entry.index),
            Some(self.emitted + 1),
            "apply gets each entry once, in order and without a gap"
        );
        debug_assert!(
            last <= self.raft.state().raft_log.persisted,
            "apply gets only entries that are durable here"
        );

        let group = self.raft.group;
        let mut bytes = 0u64;
        let mut entries: Vec<CommittedEntry> = Vec::with_capacity(committed.len());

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

            entries.push(CommittedEntry {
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
        debug_assert!(id.index.get() >= self.emitted, "a snapshot includes all entries that went to apply");

        let conf = metadata.get_conf_state().clone();
        self.raft.raw.mut_store().restart_at(id, conf.clone());

        // The message check has verified this data.
        let nodes = SnapshotData::decode(&snapshot.data).map(|data| data.nodes).unwrap_or_default();
        self.raft.membership.set_members(&members_of(&conf, &nodes));
        self.damage.replaced();
        write.entries.clear();
        write.install = InstallChange::Set(mark);
        effects.installs.push(SnapshotInstallation {
            group: self.raft.group,
            mark,
            hard_state: self.seen_hard.clone(),
        });
        debug_assert!(self.raft.state().state != StateRole::Leader, "a leader installs nothing");
        Ok(())
    }
}
