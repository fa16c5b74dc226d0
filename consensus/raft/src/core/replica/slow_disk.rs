//! Decides when a leader transfers leadership because its own disk is slow.
//!
//! A slow disk of a follower delays no write, because a quorum acknowledges without it. A slow disk of the **leader**
//! delays every write: the leader applies, and so acknowledges, only entries that are durable on its own disk.
//!
//! 1. Under load, writes wait on all nodes, and another leader would be no faster. So the leader compares
//!    itself with its followers. A write is **late** if the followers have committed its entry, and the write
//!    has taken longer than [`Ticks::late_write`](crate::core::Ticks) plus [`SLOWER_FACTOR`] times the time
//!    that the followers needed. If the followers were very slow too, only a part of their time is multiplied.
//! 2. A healthy disk under load has late writes too: one sync may wait until the file system has written the
//!    data of other files. So a late write only begins a **stall**. The stall ends when a newer write is
//!    durable in time.
//! 3. A counter, the **delay**, sums up how long the disk has held up clients. Each tick of a stall in which
//!    committed entries wait adds to the delay. Each tick outside of a stall subtracts from the delay. The
//!    leader transfers leadership once the delay reaches [`Ticks::slow_disk`](crate::core::Ticks).
//!
//! For example, `late_write` is 20 ticks, and the followers have committed an entry after 2 ticks. Then the
//! leader's write is late after 20 + 4 * 2 = 28 ticks.
//!
//! A wrong decision costs only time: a transfer is always safe.

use std::collections::VecDeque;

use super::raft_node::RaftNode;

/// Minimum time between two transfers, as a multiple of `late_write`.
const TRANSFER_PAUSE_FACTOR: u64 = 20;
/// Equal disks under load differ by less than this factor.
const SLOWER_FACTOR: u64 = 4;
/// The time of the others counts up to this multiple of `late_write`. It may include a time without a quorum.
const OTHERS_FACTOR_MAX: u64 = 2;
/// The most commits that are remembered. A further commit is noted at a later tick, which only delays a transfer.
const OVERTAKEN_MAX: usize = 256;

/// The others have committed the entries up to `index` at the tick `at`, before they were durable here.
#[derive(Clone, Copy, Debug)]
struct EarlyCommit {
    index: u64,
    at: u64,
}

/// How a leader's disk has kept up with those of the others.
#[derive(Debug, Default)]
pub(super) struct DiskMonitor {
    /// The commits whose entries are not durable here, oldest first.
    overtaken: VecDeque<EarlyCommit>,
    /// During a stall, the last entry that has waited behind a late write.
    stalled_last: Option<u64>,
    delay_ticks: u64,
    /// No transfer before this tick.
    next_transfer_at: u64,
}

impl DiskMonitor {
    /// Returns whether the leader must transfer leadership now. Call it once per tick. `oldest_write` is the tick of the
    /// oldest write that is not durable.
    pub(super) fn update(&mut self, raft: &RaftNode, oldest_write: Option<u64>) -> bool {
        let log = &raft.state().raft_log;
        let group = raft.group.get();
        self.overtaken.retain(|commit| commit.index > log.persisted);

        let known = self.overtaken.back().map_or(log.persisted, |commit| commit.index);
        if log.committed > known && self.overtaken.len() < OVERTAKEN_MAX {
            self.overtaken.push_back(EarlyCommit { index: log.committed, at: raft.clock });
        }
        if self.stalled_last.take_if(|last| *last < log.persisted).is_some() {
            tracing::info!(group, delay_ticks = self.delay_ticks, "the leader's disk keeps up again");
        }

        let late_for = oldest_write.and_then(|since| self.late_for(raft, since));
        let delay_ticks = match (self.stalled_last, late_for) {
            (Some(_), _) => self.delay_ticks + u64::from(!self.overtaken.is_empty()),
            (None, Some(ticks)) => self.delay_ticks + ticks,
            (None, None) => self.delay_ticks.saturating_sub(1),
        };
        let slow_disk = u64::from(raft.ticks.slow_disk);
        self.delay_ticks = delay_ticks.min(slow_disk);
        if late_for.is_none() {
            return false;
        }

        self.stalled_last = Some(log.last_index());
        if delay_ticks < slow_disk || raft.clock < self.next_transfer_at {
            return false;
        }
        self.next_transfer_at = raft.clock + u64::from(raft.ticks.late_write) * TRANSFER_PAUSE_FACTOR;
        tracing::warn!(group, delay_ticks, "slow disk on the leader: transferring leadership");
        true
    }

    /// If the oldest write, which began at the tick `since`, is late: the ticks since the others have committed it.
    fn late_for(&self, raft: &RaftNode, since: u64) -> Option<u64> {
        let committed = self.overtaken.front()?.at.max(since);
        let others = committed - since;
        let alone = raft.clock.saturating_sub(committed);
        let late_write = u64::from(raft.ticks.late_write);
        let usual = others.min(late_write * OTHERS_FACTOR_MAX);
        (alone >= late_write + usual * (SLOWER_FACTOR - 1)).then_some(alone)
    }

    /// Forgets the entries when the replica does not lead. The delay stays, so a disk that is still slow loses its next
    /// leadership sooner.
    pub(super) fn reset(&mut self) {
        self.overtaken.clear();
        self.stalled_last = None;
    }
}
