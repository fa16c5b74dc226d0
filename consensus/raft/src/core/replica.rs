//! One replica of a raft group: raft, and the parts that a real node needs around it.
//!
//! raft (the crate raft-rs) only decides about terms, votes and entries. A replica must also answer proposers,
//! limit its memory, install snapshots and stop its timers when it is idle. Each of these parts has a file and
//! owns its state. A part sees raft ([`RaftNode`]), and nothing of the other parts. This file passes inputs to
//! raft and to the parts, and [`ready`] collects the output.
//!
//! Only the leader takes proposals, and a follower forwards none. The proposer learns which node leads, and
//! sends the proposal there. So an entry has one path and one reply.
//!
//! | file | content |
//! |---|---|
//! | `raft_node` | raft, with members, clock and settings; changes of the members |
//! | `timeouts` | the election timer |
//! | `proposals`, `tokens`, `reads` | proposals for raft; open proposals and reads |
//! | `flow_control` | limits the bytes in flight to a follower |
//! | `ready` | turns raft's output into effects; **decides which message may leave when** |
//! | `incoming`, `exports` | installation of a snapshot; snapshots for followers |
//! | `catch_up` | compaction of the raft log; the entries that a follower needs after its snapshot |
//! | `damage` | damaged entries in the raft log |
//! | `hibernation`, `pace`, `slow_disk` | stops the timers of an idle raft group; tells which followers have caught up; moves leadership away from a slow disk |
//! | `leader_transfer` | planned transfer of leadership |

mod catch_up;
mod damage;
mod exports;
mod flow_control;
mod hibernation;
mod incoming;
mod leader_transfer;
mod pace;
mod proposals;
mod raft_node;
pub(super) mod reads;
pub(super) mod ready;
mod slow_disk;
mod timeouts;
mod tokens;

use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::{ProgressState, StateRole};
use tidelog_wire::ids::{NodeId, RaftIndex, ReplicaId, Term};
use tidelog_wire::lengths::wide;

use super::check::{MessageCheck, MessageDenial};
use super::config::{CoreLimits, ReplicaStart, RoutedLog, Ticks};
use super::delays::Delays;
use super::io::{Effects, Input, LeaderChange, Proposal, Reply, Token};
use super::members::{ChangeRefusal, MemberChange};
use super::memory::Memory;
use super::propose_error::ProposeError;
use super::start::{StartedReplica, entry_id};
use super::status::{GroupStatus, PeerStatus};
use catch_up::CatchUp;
use damage::Damage;
use exports::Exports;
use hibernation::Hibernation;
use incoming::IncomingSnapshot;
use leader_transfer::LeaderTransfer;
use pace::CommitHistory;
use proposals::Proposals;
use raft_node::RaftNode;
use reads::Reads;
use slow_disk::DiskMonitor;
use tokens::Tokens;

/// A running replica.
pub(super) struct Replica {
    raft: RaftNode,
    proposals: Proposals,
    tokens: Tokens,
    reads: Reads,
    /// Term and vote on disk.
    durable_vote: (u64, u64),
    /// Commit index that this replica would know after a restart.
    durable_commit: u64,
    /// Readies that are not durable yet, oldest first, each with the messages that wait for it.
    held: VecDeque<PendingReady>,
    durable_persist: u64,
    /// A hard state that is written with the next batch.
    unsaved: Option<HardState>,
    /// Last index and bytes of each task that apply has not finished.
    applying: VecDeque<(u64, u64)>,
    applying_bytes: u64,
    /// The last entry that went to apply.
    emitted: u64,
    seen_soft: (u64, StateRole),
    seen_hard: HardState,
    /// Commit index that the followers were told, or will be told.
    commit_sent: u64,
    reported_leader: Option<LeaderChange>,
    incoming: IncomingSnapshot,
    exports: Exports,
    catch_up: CatchUp,
    damage: Damage,
    hibernation: Hibernation,
    pace: CommitHistory,
    disk: DiskMonitor,
    leader_transfer: Option<LeaderTransfer>,
    routed_log: RoutedLog,
}

/// A ready that is not durable yet.
#[derive(Debug)]
struct PendingReady {
    /// The persist that makes it durable, together with all earlier ones.
    persist: u64,
    /// raft's number of this ready.
    ready: u64,
    /// Term and vote once it is durable.
    vote: (u64, u64),
    /// Known commit index once it is durable.
    commit: u64,
    /// Whether its snapshot must also be installed before it counts as durable.
    install: bool,
    /// The tick in which it was created.
    since: u64,
    /// Messages to send once it is durable.
    messages: Vec<Message>,
}

impl Replica {
    pub(super) fn new(
        start: &ReplicaStart,
        started: StartedReplica,
        seed: u64,
        reads: Reads,
        ticks: Ticks,
        limits: CoreLimits,
        routed_log: RoutedLog,
    ) -> Self {
        let StartedReplica { mut raw, members, durable_vote } = started;
        // `Replica::broadcast_commit` does it.
        raw.raft.skip_bcast_commit(true);

        let raft = RaftNode::new(start, raw, members, seed, ticks, limits);
        let soft = raft.state().soft_state();
        Self {
            proposals: Proposals::default(),
            tokens: Tokens::default(),
            reads,
            durable_vote,
            durable_commit: raft.state().raft_log.committed,
            held: VecDeque::new(),
            durable_persist: 0,
            unsaved: None,
            applying: VecDeque::new(),
            applying_bytes: 0,
            emitted: start.checkpoint.applied.index.get(),
            seen_soft: (soft.leader_id, soft.raft_state),
            seen_hard: raft.state().hard_state(),
            commit_sent: 0,
            reported_leader: None,
            incoming: IncomingSnapshot::None,
            exports: Exports::default(),
            catch_up: CatchUp::default(),
            damage: Damage::of(start),
            hibernation: Hibernation::AWAKE,
            routed_log,
            pace: CommitHistory::default(),
            disk: DiskMonitor::default(),
            leader_transfer: None,
            raft,
        }
    }

    pub(super) const fn id(&self) -> ReplicaId {
        self.raft.id
    }

    /// Whether the clock is stopped, because the group is idle.
    pub(super) fn is_asleep(&self) -> bool {
        self.hibernation.is_asleep()
    }

    /// Whether all its writes are durable.
    pub(super) fn is_settled(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether raft has taken a snapshot that is not installed yet.
    fn is_switching(&self) -> bool {
        self.incoming.is_installing() || self.raft.state().raft_log.unstable_snapshot().is_some()
    }

    /// Whether a caller waits for a reply from this replica.
    fn has_waiters(&self) -> bool {
        !self.proposals.is_empty() || self.tokens.len() > 0 || self.reads.is_waited_for()
    }

    /// Whether this leader has nothing to do, and a restart of any member would lose nothing.
    fn is_idle(&self) -> bool {
        hibernation::is_idle(&self.raft)
            && !self.has_waiters()
            && self.held.is_empty()
            && self.raft.are_members_kept(self.durable_commit)
    }

    fn is_caught_up(&self, member: ReplicaId) -> bool {
        self.pace.is_caught_up(&self.raft, self.is_asleep(), member)
    }

    pub(super) fn failed_campaigns(&self) -> u32 {
        self.raft.failed_campaigns()
    }

    pub(super) fn late_vote(&self) -> u32 {
        self.raft.late_vote()
    }

    pub(super) fn tick(&mut self, delays: &Delays) {
        // During an installation raft's log starts after its applied index, and a campaign would
        // fail on that.
        if self.is_switching() || self.hibernation.is_paused(&self.raft.ticks) {
            return;
        }

        self.raft.clock += 1;
        // raft asserts that the only voter of a group has a durable log when it campaigns. A group
        // can shrink to one voter while a write is pending, so the campaign waits. Candidates of
        // larger groups lose nothing: their vote requests wait for the disk anyway.
        if !self.raft.is_leader() && !self.raft.is_log_durable() && self.raft.is_about_to_campaign() {
            return;
        }

        let has_counted = self.raft.tick(delays, self.durable_vote);
        let budget = self.raft.limits.read_bytes_per_tick_max;
        self.raft.raw.mut_store().backlog().renew_budget(budget);
        self.exports.tick();
        self.catch_up.update(&self.raft);

        if self.raft.is_leader() {
            self.exports.retry(&mut self.raft);
            self.pace.update(&self.raft);
            if self.disk.update(&self.raft, self.held.front().map(|oldest| oldest.since)) {
                self.transfer(None);
            }
            self.continue_transfer();
            self.consider_hibernation();
        } else {
            self.exports.forget_followers();
            self.pace.reset();
            self.disk.reset();
            if has_counted {
                hibernation::wake_voters_without_leader(&mut self.raft);
            }
        }
    }

    /// Counts a leader's idle ticks, and proposes hibernation after enough of them.
    fn consider_hibernation(&mut self) {
        let Hibernation::Awake { idle } = self.hibernation else { return };
        // A follower's last response may have arrived after the last entry was applied.
        self.evict();
        self.hibernation = if !self.is_idle() {
            Hibernation::AWAKE
        } else if idle.saturating_add(1) < self.raft.ticks.hibernate_after {
            Hibernation::Awake { idle: idle.saturating_add(1) }
        } else {
            hibernation::propose(&mut self.raft)
        };
    }

    /// The bytes of entries that this replica holds.
    pub(super) fn memory(&self) -> Memory {
        let uncommitted = if self.raft.is_leader() { wide(self.raft.state().uncommitted_size()) } else { 0 };
        let tail = self.raft.raw.store().tail.bytes();
        let catch_up = self.catch_up.bytes();
        Memory { tail, uncommitted, applying: self.applying_bytes, catch_up }
    }

    /// Tells this replica how many bytes of entries the other replicas of the node hold.
    pub(super) const fn share_memory_with(&mut self, others: Memory) {
        self.raft.others = others;
    }

    /// Checks a peer's message, then steps it.
    pub(super) fn message(
        &mut self,
        from: NodeId,
        mut message: Message,
        effects: &mut Effects,
    ) -> Result<(), MessageDenial> {
        let checks = MessageCheck {
            group: self.raft.group,
            membership: &self.raft.membership,
            asleep: self.is_asleep(),
            raft: self.raft.state(),
            limits: &self.raft.limits,
            others: self.raft.others,
            applying_bytes: self.applying_bytes,
            durable_vote: self.durable_vote,
            installing: self.is_switching(),
        };

        checks.check(from, &message)?;
        self.raft.heard_from(ReplicaId(message.from), from);
        let busy = !self.held.is_empty() || self.has_waiters() || self.is_switching();
        let sleeps = self.hibernation.before_step(&self.raft, busy, &mut message);
        let kind = message.get_msg_type();
        let sender = message.from;
        let context = message.context.clone();

        if kind == MessageType::MsgSnapshot && incoming::replaces_log(&self.raft, &message) {
            self.incoming.stage(self.raft.group, from, message, effects);
        } else {
            flow_control::step(&mut self.raft, message);
        }
        if self.hibernation.awaits(kind) {
            if self.is_idle() {
                self.hibernation.answered(&self.raft, kind, sender, &context);
            } else {
                self.hibernation.wake();
            }
        }

        self.continue_transfer();
        if sleeps {
            debug_assert_eq!(
                self.raft.state().raft_log.committed,
                self.raft.state().raft_log.last_index(),
                "a follower hibernates only if its whole log is committed"
            );
            self.hibernation = Hibernation::Asleep;
        }
        Ok(())
    }

    /// Takes an input from this node that concerns only this replica.
    pub(super) fn local(&mut self, input: Input, effects: &mut Effects) {
        match input {
            Input::Applied { index, .. } => self.applied(index),
            Input::LogRead { read, found } => {
                if !self.is_switching() {
                    self.damage.check_read(&mut self.raft, &read, &found);
                }
                self.raft.log_read(&read, found);
            }
            Input::LogDamaged { .. } => {
                if !self.is_switching() {
                    self.damage.skip_applied(&mut self.raft);
                }
            }
            Input::Proven { entry, .. } => {
                if !self.is_switching() && !self.raft.is_leader() {
                    self.raft.raw.raft.raft_log.maybe_commit(entry.index.get(), entry.term.get());
                }
            }
            Input::FirstVoter { replica, .. } => {
                self.raft.membership.is_first_voter |= replica == self.raft.id;
            }
            Input::Checkpointed { newest, compact_to, spare_bytes, .. } => {
                self.damage.checkpointed(newest.index);
                if !self.is_switching() {
                    self.catch_up.compact(&mut self.raft, compact_to, spare_bytes, effects);
                }
            }
            Input::SnapshotStaged { snapshot, result, .. } => {
                self.incoming.staged(&mut self.raft, snapshot, result, effects);
            }
            Input::SnapshotInstalled { snapshot, .. } => self.installed(snapshot, effects),
            Input::SnapshotExported { offer, .. } => self.exports.exported(&mut self.raft, &offer),
            Input::SnapshotWithdrawn { snapshot, .. } => exports::withdraw(&mut self.raft, snapshot),
            Input::TransferLeader { to, .. } => self.transfer(to),
            Input::Forget { tokens, .. } => {
                for token in tokens {
                    self.tokens.forget(token);
                    self.reads.forget(token);
                }
            }
            Input::Tick
            | Input::Persisted { .. }
            | Input::Delayed(_)
            | Input::PeerDown { .. }
            | Input::PeerEnded { .. }
            | Input::Message { .. }
            | Input::Propose { .. }
            | Input::ReadIndex { .. }
            | Input::Start(_)
            | Input::Stop { .. }
            | Input::ChangeMembers { .. }
            | Input::Halt { .. } => {}
        }
    }

    /// Queues a proposal for the next collection, or returns the reason for the refusal.
    pub(super) fn propose(&mut self, token: Token, proposal: Proposal) -> Result<(), ProposeError> {
        self.raft.check_leads()?;
        self.queue(token, Entry { context: proposal.context, data: proposal.data, ..Entry::default() })
    }

    /// Queues a membership change for the next collection, or returns the reason for the refusal.
    pub(super) fn change_members(&mut self, token: Token, change: &MemberChange) -> Result<(), ProposeError> {
        self.raft.check_leads()?;
        let group = self.raft.group;
        let refused = |reason| ProposeError::Members { group, reason };
        if self.raft.state().has_pending_conf() || self.proposals.has_change() {
            return Err(refused(ChangeRefusal::UnderWay));
        }

        change.check(&self.raft.members()).map_err(refused)?;
        if let Some(late) = change.promote.iter().find(|replica| !self.is_caught_up(**replica)) {
            return Err(refused(ChangeRefusal::NotCaughtUp(*late)));
        }
        self.queue(token, change.entry())
    }

    fn queue(&mut self, token: Token, entry: Entry) -> Result<(), ProposeError> {
        self.proposals.add(&self.raft, self.tokens.len(), token, entry)?;
        self.hibernation.wake();
        Ok(())
    }

    /// Adds a read to the next read-index round, or returns the reason for the refusal.
    pub(super) fn read_index(&mut self, token: Token) -> Result<(), ProposeError> {
        let group = self.raft.group;
        let raft = self.raft.state();
        if raft.leader_id == 0 {
            return Err(ProposeError::NoLeader { group });
        }
        if self.raft.is_leader() && !raft.commit_to_current_term() {
            return Err(ProposeError::NotReady { group });
        }
        if self.reads.waiting() >= self.raft.limits.tokens_max {
            return Err(ProposeError::busy(group));
        }

        self.reads.ask(token);
        self.hibernation.wake();
        Ok(())
    }

    fn applied(&mut self, index: RaftIndex) {
        let index = index.get();
        // Entries beyond `emitted` were given to apply by an older replica of the group.
        if index <= self.raft.state().raft_log.applied || index > self.emitted {
            return;
        }

        self.raft.raw.advance_apply_to(index);
        while let Some((_, bytes)) = self.applying.pop_front_if(|(last, _)| *last <= index) {
            self.applying_bytes = self.applying_bytes.saturating_sub(bytes);
        }

        debug_assert_eq!(
            self.applying_bytes,
            self.applying.iter().map(|(_, bytes)| bytes).sum::<u64>(),
            "each task is counted once"
        );
        self.evict();
    }

    /// Evicts entries that are durable, applied and on all followers. If more than
    /// `tail_bytes_kept` remain, also evicts entries that only lagging followers need.
    fn evict(&mut self) {
        let log = &self.raft.state().raft_log;
        let settled = log.persisted.min(log.applied);
        let keep = self.raft.limits.tail_bytes_kept.saturating_sub(self.raft.others.tail);
        let had = self.matched_by_all();
        let tail = &mut self.raft.raw.mut_store().tail;
        tail.evict(settled.min(had), 0);
        tail.evict(settled, keep);
    }

    /// Highest index that every active follower has. Followers that wait for a snapshot do not
    /// count, and inactive ones later get their entries from disk.
    fn matched_by_all(&self) -> u64 {
        let followers = self.raft.state().prs().iter().filter(|(id, progress)| {
            self.raft.is_leader()
                && progress.state != ProgressState::Snapshot
                && self.raft.heard_lately(ReplicaId(**id))
        });
        followers.map(|(_, progress)| progress.matched).min().unwrap_or(u64::MAX)
    }

    /// The connection to `node` is lost. If a leader there is known to be slow, it gets its whole timeout to connect again.
    pub(super) fn peer_down(&mut self, node: NodeId, delays: &Delays) {
        let is_slow = delays.timeout(&self.raft.ticks, [node], 0) > self.raft.ticks.election_min;
        if is_slow && self.raft.leader_node() == Some(node) {
            self.hibernation.wake();
        } else {
            self.peer_ended(node);
        }
    }

    /// The process of `node` is gone. That wakes a leader if a member is there. A follower whose leader is there wakes, and
    /// campaigns soon.
    pub(super) fn peer_ended(&mut self, node: NodeId) {
        self.raft.forget_late_vote_from(node);
        if self.raft.is_leader() {
            for (replica, _) in self.raft.membership.members.iter().filter(|(_, at)| **at == node) {
                self.hibernation.wake();
                self.raft.raw.report_unreachable(replica.get());
            }
        } else if self.raft.leader_node() == Some(node) {
            self.hibernation.wake();
            if !self.is_switching() {
                self.raft.expect_election();
            }
        }
    }

    fn transfer(&mut self, to: Option<NodeId>) {
        if self.raft.is_leader() {
            self.hibernation.wake();
            self.leader_transfer = Some(LeaderTransfer::new(&self.raft, to));
            self.continue_transfer();
        }
    }

    /// Starts the requested transfer if the target has caught up.
    fn continue_transfer(&mut self) {
        if let Some(transfer) = self.leader_transfer
            && transfer.proceed(&mut self.raft, self.pace.committed_before())
        {
            self.leader_transfer = None;
        }
    }

    /// Ends this replica: fails all its open proposals and reads, and lets another voter lead.
    pub(super) fn end(&mut self, effects: &mut Effects) {
        let group = self.raft.group;
        let mut fail = |tokens: Vec<Token>, why| {
            effects.replies.extend(tokens.into_iter().map(|token| Reply::failed(token, why)));
        };
        fail(self.proposals.drain(), ProposeError::NotReady { group });
        fail(self.reads.drain(), ProposeError::NotReady { group });
        fail(self.tokens.drain_to(u64::MAX), ProposeError::MayHaveCommitted { group });
        effects.sends.extend(self.raft.final_message());
    }

    pub(super) fn status(&self) -> GroupStatus {
        let raft = self.raft.state();
        let log = &raft.raft_log;
        let store = raft.store();
        let durable_term = store.terms.term(log.persisted).unwrap_or_default();
        let peers = self.raft.membership.members.iter().filter(|_| self.raft.is_leader()).filter_map(
            |(replica, node)| {
                let progress = raft.prs().get(replica.get())?;
                Some(PeerStatus {
                    replica: *replica,
                    node: *node,
                    matched: RaftIndex(progress.matched),
                    active: self.raft.heard_lately(*replica) || *replica == self.raft.id,
                    learner: !raft.prs().conf().voters().contains(replica.get()),
                    caught_up: self.is_caught_up(*replica),
                })
            },
        );

        GroupStatus {
            group: self.raft.group,
            replica: self.raft.id,
            role: self.raft.role(),
            term: Term(raft.term),
            leader: self.raft.leader_node(),
            first: RaftIndex(store.terms.base().index.get().saturating_add(1)),
            last: RaftIndex(log.last_index()),
            durable: entry_id(log.persisted, durable_term.get()),
            committed: RaftIndex(log.committed),
            applied: RaftIndex(log.applied),
            serves: self.raft.is_leader() && raft.apply_to_current_term(),
            tail_bytes: store.tail.bytes(),
            snapshot: self.incoming.phase(),
            members: self.raft.members(),
            members_kept: self.raft.are_members_kept(self.durable_commit),
            peers: peers.collect(),
            hibernated: self.hibernation.is_asleep(),
            halted: None,
        }
    }
}
