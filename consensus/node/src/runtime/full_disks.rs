//! A full disk must not stop the commands that free space. This module tracks which nodes have full disks,
//! and decides which commands a leader still accepts.
//!
//! - If fewer than a majority of a raft group's voters have free disk space, the leader refuses appends
//!   before it proposes them. Such appends could use up the last bytes and never become durable. Other
//!   commands continue, so that trims and deletions can free space.
//! - A leader with a full disk refuses appends too, because it could not apply them. It transfers its groups
//!   to voters with free disk space.
//! - Meanwhile clients may store only [`STATE_BYTES_MAX`] of offsets, cursors, members and new transactions.
//!   Each node keeps a *disk reserve*: space that it frees when the disk is full. The rest of that reserve is
//!   for trims, the ends of transactions, and the next start.
//! - A *dead letter* is the copy of a job that a work queue has given up. If retention can remove the job
//!   only after its letter is stored, the letter is accepted while it fits. Each node with a full disk
//!   reports how many bytes fit.
//! - Work queues continue, because finished jobs may free space. They stop while the disks are *exhausted*:
//!   three quarters of the reserve are used up. Dead letters stop then too. Operators can still discard dead
//!   letters, up to [`SETTLING_BYTES_MAX`].
//! - Appends continue automatically once there is free disk space.
//!
//! Each node checks its own disk about every second (`super::threads::checkpointer`). While the disk is full,
//! the node repeats a notice to all connected nodes. Each notice expires after 5 s. So nodes with free disk
//! space send nothing, and a lost notice does no harm.
//!
//! Not here: disk space that is reserved for trims and recovery (the engine).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidelog_consensus::core::{GroupStatus, Members};
use tidelog_consensus::transport::Fullness;
use tidelog_engine::directory::Clock;
use tidelog_state::command::Command;
use tidelog_state::groups::ConsumerCommand;
use tidelog_state::logs::LogCommand;
use tidelog_state::queues::QueueCommand;
use tidelog_state::transactions::TransactionCommand;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};
use tidelog_wire::lengths::wide;

/// Interval between two notices.
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);
/// A notice expires after this time.
const NOTICE_VALID: Duration = Duration::from_secs(5);
/// What one leader accepts of the state of clients, until no disk is full any more.
const STATE_BYTES_MAX: usize = 4 << 20;
/// What one leader accepts of the changes of dead letters on exhausted disks, until no disk is full any more.
const SETTLING_BYTES_MAX: usize = 1 << 20;
/// After this time, the measurements and notices show the space that a letter has taken.
const LETTERS_MEASURED: Duration = Duration::from_secs(5);
/// About what the raft log adds to each entry.
const ENTRY_BYTES: usize = 64;

/// The nodes with a full disk, as far as this node knows.
pub(super) struct FullDisks {
    here: NodeId,
    clock: Arc<dyn Clock>,
    /// Whether any disk is full. Read for every append, without the lock.
    any_full: AtomicBool,
    known: Mutex<DiskStates>,
    /// The bytes of letters that the measurements may not show yet, and until when. Locked before `known`.
    recent_letters: Mutex<(u64, Duration)>,
}

#[derive(Default)]
struct DiskStates {
    /// `None` unless the disk of this node is full.
    this_node: Option<Fullness>,
    /// When this node sent its last notice.
    notified_at: Option<Duration>,
    /// The last notice of each other node, and when it arrived.
    others: BTreeMap<NodeId, (Fullness, Duration)>,
    /// The used part of [`STATE_BYTES_MAX`].
    state_bytes: usize,
    /// The used part of [`SETTLING_BYTES_MAX`].
    settling_bytes: usize,
    /// The groups that have taken letters since [`FullDisks::take_groups_with_letters`].
    with_letters: BTreeSet<GroupId>,
}

impl FullDisks {
    pub(super) fn new(here: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self {
            here,
            clock,
            any_full: AtomicBool::new(false),
            known: Mutex::default(),
            recent_letters: Mutex::default(),
        }
    }

    /// Locks the state, without expired notices.
    fn known(&self) -> MutexGuard<'_, DiskStates> {
        let now = self.clock.now();
        let mut known = self.known.lock();
        known.others.retain(|_, (_, notified_at)| now.saturating_sub(*notified_at) < NOTICE_VALID);

        let any_full = known.this_node.is_some() || !known.others.is_empty();
        self.any_full.store(any_full, Ordering::Relaxed);
        if !any_full {
            known.state_bytes = 0;
            known.settling_bytes = 0;
        }
        known
    }

    /// Sets how full the disk of this node is. Returns whether that is a change, apart from the space for letters.
    pub(super) fn set_full(&self, fullness: Option<Fullness>) -> bool {
        let before = std::mem::replace(&mut self.known().this_node, fullness);
        drop(self.known());
        before.map(Fullness::is_exhausted) != fullness.map(Fullness::is_exhausted)
    }

    /// Whether a group that refuses appends takes `bytes` of dead letters for which retention waits. Counts them.
    pub(super) fn admits_letters(&self, status: Option<&GroupStatus>, bytes: usize) -> bool {
        let now = self.clock.now();
        let mut recent = self.recent_letters.lock();
        let before = if now < recent.1 { recent.0 } else { 0 };
        let after = before.saturating_add(wide(bytes.saturating_add(ENTRY_BYTES)));

        // One batch may take all the space. Several leave most of it to the other leaders, which write to the same disks.
        let needed = if before == 0 { after } else { after.saturating_mul(4) };
        let fits = !self.leads_at(status, |fullness| fullness.letter_bytes() < needed);
        if fits {
            *recent = (after, now.saturating_add(LETTERS_MEASURED));
            self.known().with_letters.extend(status.map(|status| status.group));
        }
        fits
    }

    /// The groups that have taken letters on full disks since the last call.
    pub(super) fn take_groups_with_letters(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.known().with_letters)
    }

    /// Whether any disk may be full.
    pub(super) fn is_any_full(&self) -> bool {
        self.any_full.load(Ordering::Relaxed)
    }

    /// Whether exhausted disks take an entry of `bytes` that [settles dead letters](is_settling). Counts it.
    pub(super) fn admits_settling(&self, bytes: usize) -> bool {
        let mut known = self.known();
        let after = known.settling_bytes.saturating_add(bytes).saturating_add(ENTRY_BYTES);
        let fits = after <= SETTLING_BYTES_MAX;
        if fits {
            known.settling_bytes = after;
        }
        fits
    }

    /// Records the notice of another node.
    pub(super) fn peer_is_full(&self, node: NodeId, fullness: Fullness) {
        let now = self.clock.now();
        self.known().others.insert(node, (fullness, now));
        drop(self.known());
    }

    /// The notice that this node must send now. Records it as sent.
    pub(super) fn due_notice(&self) -> Option<Fullness> {
        let now = self.clock.now();
        let mut known = self.known();
        let is_due = known.notified_at.is_none_or(|at| now.saturating_sub(at) >= NOTICE_INTERVAL);
        let notice = known.this_node.filter(|_| is_due)?;
        known.notified_at = Some(now);
        Some(notice)
    }

    /// Whether the disk of `node` is full, as far as this node knows.
    pub(super) fn is_full(&self, node: NodeId) -> bool {
        self.fullness(node).is_some()
    }

    fn fullness(&self, node: NodeId) -> Option<Fullness> {
        if !self.any_full.load(Ordering::Relaxed) {
            return None;
        }

        let known = self.known();
        let of_other = known.others.get(&node).map(|(fullness, _)| *fullness);
        if node == self.here { known.this_node } else { of_other }
    }

    /// Whether this node leads the group and must refuse appends to it now.
    pub(super) fn refuses(&self, status: Option<&GroupStatus>) -> bool {
        self.leads_at(status, |_| true)
    }

    /// Whether this node leads the group and must refuse all that frees no space by itself.
    pub(super) fn is_exhausted(&self, status: Option<&GroupStatus>) -> bool {
        self.leads_at(status, Fullness::is_exhausted)
    }

    /// Whether this node leads the group, and its disk is too full, or those of too many voters.
    fn leads_at(&self, status: Option<&GroupStatus>, is_too_full: impl Fn(Fullness) -> bool) -> bool {
        if !self.any_full.load(Ordering::Relaxed) {
            return false;
        }

        let has_space = |node: NodeId| !self.fullness(node).is_some_and(&is_too_full);
        let led = status.filter(|status| status.leader == Some(self.here));
        led.is_some_and(|status| !has_space(self.here) || !is_majority(&status.members, has_space))
    }

    /// Whether an entry of `bytes` with state of clients may be proposed. Counts it if the group refuses appends.
    pub(super) fn admits_state(&self, status: Option<&GroupStatus>, bytes: usize) -> bool {
        if !self.refuses(status) {
            return true;
        }

        let mut known = self.known();
        let cost = bytes.saturating_add(ENTRY_BYTES);
        // Large entries leave space for small ones.
        let fits = cost <= STATE_BYTES_MAX.saturating_sub(known.state_bytes) / 8;
        if fits {
            known.state_bytes += cost;
        }
        fits
    }

    /// Whether a majority of the voters has free disk space.
    pub(super) fn has_majority(&self, members: &Members) -> bool {
        is_majority(members, |node| !self.is_full(node))
    }

    /// Whether a leader on `node` gives its group away. Without a majority with space, that would gain nothing.
    pub(super) fn must_transfer(&self, node: NodeId, members: &Members) -> bool {
        self.is_full(node) && self.has_majority(members)
    }

    /// The node that should lead the group instead of this one, because the disk of this one is
    /// full.
    pub(super) fn transfer_target(&self, status: &GroupStatus) -> Option<NodeId> {
        if !self.must_transfer(self.here, &status.members) {
            return None;
        }

        let mut able = status.peers.iter().filter(|peer| peer.active && peer.caught_up && !peer.learner);
        able.find(|peer| peer.node != self.here && !self.is_full(peer.node)).map(|peer| peer.node)
    }
}

/// Whether a majority of the voters is on nodes with space.
fn is_majority(members: &Members, has_space: impl Fn(NodeId) -> bool) -> bool {
    let counts = |replica: &&ReplicaId| members.node_of(**replica).is_some_and(&has_space);
    let majority = |voters: &[ReplicaId]| {
        voters.is_empty() || voters.iter().filter(counts).count().saturating_mul(2) > voters.len()
    };
    majority(&members.voters) && majority(&members.outgoing)
}

/// Whether the command stores state of a client, and helps to free no space.
pub(super) const fn has_client_state(command: &Command) -> bool {
    matches!(
        command,
        Command::Consumers {
            command: ConsumerCommand::Commit { .. }
                | ConsumerCommand::Stage { .. }
                | ConsumerCommand::Copy { .. }
                | ConsumerCommand::SetMembers { .. },
            ..
        } | Command::Log { command: LogCommand::SetCursor { .. }, .. }
            | Command::ReserveKey { .. }
            | Command::Transactions(TransactionCommand::Init { .. } | TransactionCommand::Join { .. })
    )
}

/// Whether the command is the work of a queue.
pub(super) const fn is_queue_work(command: &Command) -> bool {
    matches!(
        command,
        Command::Queues(
            QueueCommand::Open { .. } | QueueCommand::Change { .. } | QueueCommand::Restore { .. }
        )
    )
}

/// Whether the command changes the dead letters of a queue, as a discard does. Retention may wait for that.
pub(super) fn is_settling(command: &Command) -> bool {
    matches!(command, Command::Queues(QueueCommand::Change { change, .. }) if !change.dead_letters.is_empty())
}

#[cfg(test)]
mod tests;
