//! Hibernation: an idle raft group stops its timers and heartbeats.
//!
//! A node may have many idle raft groups. Their heartbeats would cost processor time and traffic, although
//! nothing happens.
//!
//! So a leader proposes hibernation after [`Ticks::hibernate_after`](crate::core::Ticks) idle ticks, if all
//! followers and learners have its whole log. The proposal is a heartbeat whose context is a marker and the
//! last index. A follower agrees if it has exactly this log, durable and known to be committed, and if no
//! write, proposal, read or snapshot is pending there. It answers with the same context and stops its clock.
//! Any other follower answers without the context. After all have agreed, the leader stops its clock too. From
//! then on the raft group has no heartbeats and no timers.
//!
//! ```text
//! Awake --idle long enough, asks--> Asking --all agreed--> Asleep
//!   ^------ timeout, or no longer idle --------'              |
//!   '------ any event ----------------------------------------'
//! ```
//! These events wake a replica: a message (except a late response that leaves the leader idle), a proposal, a
//! read, a leadership transfer, a membership change, and a lost connection. For a follower, only the connection
//! to the leader counts; for a leader, the connection to any member. The leader's entries and heartbeats wake
//! the followers.
//!
//! A follower that is awake while its leader sleeps reaches its election timeout, and requests pre-votes. These
//! requests wake the voters. Then the leader sends heartbeats again, or the members elect a new one. A learner
//! that restarts in a hibernated raft group does the same, although it gets no votes: it does not know the
//! leader yet.
//!
//! Why this is safe: hibernation only stops clocks. Terms, votes, entries and commits follow the
//! same rules, and linearizable reads still ask a quorum (there is no lease). The cost: a leader
//! that hangs without losing its connections is noticed only when a client needs it.

use std::collections::BTreeSet;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::raft_node::RaftNode;
use crate::core::config::Ticks;

/// Start of the context of a heartbeat that proposes hibernation, and of an agreeing response.
const MARK: [u8; 6] = *b"sleep1";

/// Whether a replica's clock runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Hibernation {
    /// The clock runs.
    Awake {
        /// Successive ticks in which a leader was idle.
        idle: u32,
    },
    /// A leader waits for its followers to agree. Its clock is stopped, so that no heartbeat wakes
    /// them.
    Asking {
        /// Followers that have not agreed yet.
        waiting: BTreeSet<u64>,
        /// Ticks since the proposal.
        ticks: u32,
    },
    /// The clock is stopped.
    Asleep,
}

impl Hibernation {
    pub(super) const AWAKE: Self = Self::Awake { idle: 0 };

    pub(super) fn is_asleep(&self) -> bool {
        *self == Self::Asleep
    }

    pub(super) fn wake(&mut self) {
        *self = Self::AWAKE;
    }

    /// Whether the clock is stopped in this tick.
    pub(super) fn is_paused(&mut self, times: &Ticks) -> bool {
        let timeout = times.heartbeat.saturating_mul(2);
        match self {
            Self::Asleep => true,
            Self::Asking { ticks, .. } if *ticks < timeout => {
                *ticks = ticks.saturating_add(1);
                true
            }
            // A follower does not answer. The leader repeats the proposal after the next idle
            // period.
            Self::Asking { .. } => {
                self.wake();
                false
            }
            Self::Awake { .. } => false,
        }
    }

    /// Looks at a checked message before raft gets it. The message wakes this replica, unless it
    /// proposes hibernation and this follower agrees. Returns whether it agrees. A replica that is
    /// `busy` does not.
    pub(super) fn before_step(&mut self, raft: &RaftNode, busy: bool, message: &mut Message) -> bool {
        let asks = message.get_msg_type() == MessageType::MsgHeartbeat && is_mark(&message.context);
        if asks && !busy && agrees(raft, message) {
            return true;
        }

        // Responses belong to requests from before the hibernation. `answered` handles them.
        if !is_response(message.get_msg_type()) {
            self.wake();
        }
        if asks {
            // A response without the context does not agree.
            message.context.clear();
        }
        false
    }

    /// Whether a message of this kind may change the state after raft has taken it.
    pub(super) fn awaits(&self, kind: MessageType) -> bool {
        is_response(kind) && !matches!(self, Self::Awake { .. })
    }

    /// Takes a response to an idle leader. Hibernates after the last follower has agreed.
    pub(super) fn answered(&mut self, raft: &RaftNode, kind: MessageType, from: u64, context: &[u8]) {
        if let Self::Asking { waiting, .. } = self
            && kind == MessageType::MsgHeartbeatResponse
            && context == mark(raft.state().raft_log.last_index())
        {
            waiting.remove(&from);
            if waiting.is_empty() {
                *self = Self::Asleep;
            }
        }
    }
}

/// The context that proposes hibernation for a log that ends at `last`.
fn mark(last: u64) -> Vec<u8> {
    MARK.into_iter().chain(last.to_le_bytes()).collect()
}

fn is_mark(context: &[u8]) -> bool {
    context.starts_with(&MARK)
}

/// Proposes hibernation to all followers of an idle leader. Returns the state until they agree.
pub(super) fn propose(raft: &mut RaftNode) -> Hibernation {
    debug_assert!(is_idle(raft), "only an idle leader proposes hibernation");

    let raft = &mut raft.raw.raft;
    let followers: BTreeSet<u64> = raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != raft.id).collect();
    let last = raft.raft_log.last_index();
    // A heartbeat of this tick could arrive after the proposal, and wake a follower that has agreed.
    raft.msgs.retain(|message| message.get_msg_type() != MessageType::MsgHeartbeat);

    for follower in &followers {
        let mut question = Message { from: raft.id, to: *follower, term: raft.term, ..Message::default() };
        question.set_msg_type(MessageType::MsgHeartbeat);
        question.commit = raft.raft_log.committed;
        question.context = mark(last).into();
        raft.msgs.push(question);
    }

    if followers.is_empty() {
        Hibernation::Asleep
    } else {
        Hibernation::Asking { waiting: followers, ticks: 0 }
    }
}

/// Wakes the voters if this replica is a learner without a known leader. It requests pre-votes in
/// the current term, as often as a voter would campaign. The pre-votes are not counted.
pub(super) fn wake_voters_without_leader(raft: &mut RaftNode) {
    let is_member = raft.membership.is_member(raft.id);
    let raft = &mut raft.raw.raft;
    let is_time = raft.election_elapsed.checked_rem(raft.randomized_election_timeout()) == Some(0);
    if raft.leader_id != 0 || !is_time || !is_member {
        return;
    }

    let voters: BTreeSet<u64> = raft.prs().conf().voters().ids().iter().collect();
    if voters.contains(&raft.id) {
        return;
    }

    for voter in voters {
        let mut question = Message { from: raft.id, to: voter, term: raft.term, ..Message::default() };
        question.set_msg_type(MessageType::MsgRequestPreVote);
        question.index = raft.raft_log.last_index();
        question.log_term = raft.raft_log.last_term();
        raft.msgs.push(question);
    }
}

/// Whether a message answers a heartbeat or an append.
const fn is_response(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse)
}

/// Whether raft leads, has nothing to do, and all members have its whole log.
pub(super) fn is_idle(raft: &RaftNode) -> bool {
    let raft = raft.state();
    let log = &raft.raft_log;
    let last = log.last_index();
    raft.state == StateRole::Leader
        && (log.committed, log.applied, log.persisted) == (last, last, last)
        && raft.commit_to_current_term()
        && raft.lead_transferee.is_none()
        && raft.pending_read_count() == 0
        && raft.prs().iter().all(|(_, progress)| progress.matched == last)
}

/// Whether a follower has exactly the log for which the leader proposes hibernation.
fn agrees(raft: &RaftNode, message: &Message) -> bool {
    let raft = raft.state();
    let last = raft.raft_log.last_index();
    raft.state == StateRole::Follower
        && message.term == raft.term
        && message.from == raft.leader_id
        && message.context == mark(last)
        && message.commit == last
        && raft.raft_log.persisted == last
}
