//! What the raft core needs at its start: the state of each replica, the timeouts and the limits.
//!
//! The core reads no file at its start. So the runtime reads the checkpoints, the raft log and the votes file
//! (a second copy of each replica's term and vote), and passes their content in a [`CoreConfig`].

use tidelog_engine::replica::{Checkpoint, EntryId, Members};
use tidelog_wire::ids::{BootEpoch, GroupId, LogId, ReplicaId};

use crate::raft_log::GroupLog;
use crate::votes::Vote;

/// Everything that a [`NodeCore`](super::NodeCore) needs.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The node's boot epoch. It distinguishes read-index rounds of different starts.
    pub boot: BootEpoch,
    /// The node's replicas, one per group.
    pub groups: Vec<ReplicaStart>,
    /// Timing in ticks.
    pub ticks: Ticks,
    /// Limits for memory, messages and queues.
    pub limits: CoreLimits,
    /// Seed of all election timeouts. The same seed and inputs give the same run.
    pub seed: u64,
    /// Finds the batches that may be written ahead.
    pub routed_log: RoutedLog,
}

/// Returns the log to which an entry appends a batch, from the entry's context. `None` for every other entry.
pub type RoutedLog = fn(&[u8]) -> Option<LogId>;

/// One replica, as described by its files.
///
/// A **blank** replica has no data yet. Its checkpoint facts are the defaults (entry 0, no
/// members), even if checkpoint files of an older replica exist. It always needs a snapshot, and
/// neither votes nor campaigns before. Log and votes are still its own, because it may have been
/// blank at an earlier start too.
#[derive(Clone, Debug)]
pub struct ReplicaStart {
    /// The group.
    pub group: GroupId,
    /// This node's replica.
    pub replica: ReplicaId,
    /// Facts from the newest usable checkpoint. Defaults for a blank replica.
    pub checkpoint: CheckpointFacts,
    /// Content of the raft log, read and checked to its end.
    pub log: GroupLog,
    /// Entry of the votes file. `None` if the file does not list the group.
    pub vote: Option<Vote>,
}

impl ReplicaStart {
    /// A replica without data.
    #[must_use]
    pub fn blank(group: GroupId, replica: ReplicaId) -> Self {
        let log = GroupLog { replica: Some(replica), ..GroupLog::default() };
        Self { group, replica, checkpoint: CheckpointFacts::default(), log, vote: None }
    }

    /// Whether the replica has no data yet.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.checkpoint == CheckpointFacts::default()
    }

    /// Whether the replica has lost its checkpoint. It may have acknowledged entries that are neither in
    /// its raft log nor in the next snapshot.
    #[must_use]
    pub fn lacks_checkpoint(&self) -> bool {
        self.is_blank() && self.log.had_data()
    }
}

/// Facts of a checkpoint that the core needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointFacts {
    /// Last entry that the checkpoint includes.
    pub applied: EntryId,
    /// Last entry that was durable in the raft log when the checkpoint was written.
    pub last_durable: EntryId,
    /// Members of the group at that entry.
    pub members: Members,
}

impl From<&Checkpoint> for CheckpointFacts {
    fn from(checkpoint: &Checkpoint) -> Self {
        Self {
            applied: checkpoint.applied,
            last_durable: checkpoint.last_durable,
            members: checkpoint.members.clone(),
        }
    }
}

/// Timing in [`Input::Tick`](super::Input::Tick)s. A tick of a server is 25 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticks {
    /// Interval between a leader's heartbeats.
    pub heartbeat: u32,
    /// Minimum election timeout on fast machines.
    pub election_min: u32,
    /// Maximum election timeout on fast machines. On slow ones, both grow by the same factor.
    pub election_max: u32,
    /// Pauses and round trips raise the minimum election timeout at most to this. So a dead leader is replaced long before
    /// the confirmation of a catalogue expires.
    pub silence_max: u32,
    /// Failed campaigns raise the minimum election timeout at most to this. An election also waits at most this
    /// long for disks that are as slow as this node's disk.
    pub campaign_max: u32,
    /// After a vote has come too late, an election waits at most this long for the next one.
    pub late_vote_max: u32,
    /// The leader sends a snapshot again if the follower has not caught up after this time.
    pub snapshot_retry: u32,
    /// An idle leader proposes hibernation after this time.
    pub hibernate_after: u32,
    /// A leader's write is late after this time, plus four times the time that a quorum of others has needed.
    pub late_write: u32,
    /// A leader transfers leadership once late writes have delayed its group for this time.
    pub slow_disk: u32,
}

impl Default for Ticks {
    fn default() -> Self {
        Self {
            heartbeat: 2,
            election_min: 12,
            election_max: 24,
            silence_max: 80,
            campaign_max: 240,
            late_vote_max: 800,
            snapshot_retry: 120,
            hibernate_after: 40,
            late_write: 20,
            slow_disk: 120,
        }
    }
}

/// Limits that the core enforces. Anything beyond them is refused or dropped, never queued.
///
/// The groups share the limits of the node. Each group gets what the others leave, and at least one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreLimits {
    /// Size of one entry: context and data.
    pub entry_bytes_max: u64,
    /// Size of the entries in one append message, unless a single entry is larger.
    pub message_bytes_max: u64,
    /// Unacknowledged append messages per follower.
    pub inflight_max: usize,
    /// Bytes of those messages, per follower and group. An entry that is larger than a message counts as one message.
    pub inflight_bytes_max: u64,
    /// Bytes that are proposed and not committed, on the node.
    pub uncommitted_bytes_max: u64,
    /// Bytes of committed entries in one ready.
    pub committed_bytes_per_ready_max: u64,
    /// Bytes that apply has not finished, on the node. Beyond it apply gets one entry of a group at a time, and a
    /// follower takes no more entries.
    pub applying_bytes_max: u64,
    /// Bytes of entries that must stay in memory, on the node.
    pub tail_bytes_max: u64,
    /// Bytes of entries kept in memory for followers that lag but respond, on the node.
    pub tail_bytes_kept: u64,
    /// Bytes of old entries that the raft log keeps for followers that get a snapshot, on the node.
    pub catch_up_bytes_max: u64,
    /// Bytes per tick read from the raft log for lagging followers, per group, beyond the bytes of
    /// new entries. One message is always allowed.
    pub read_bytes_per_tick_max: u64,
    /// Open proposals, per group.
    pub tokens_max: usize,
    /// Open read-index rounds, per group.
    pub reads_max: usize,
    /// If one write to the raft log has this many bytes for one partition log, they go only into that log's
    /// segment. `None`: never.
    pub write_ahead_bytes: Option<u64>,
}

impl Default for CoreLimits {
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Self {
            entry_bytes_max: 16 * MIB + 64 * 1024,
            message_bytes_max: MIB,
            inflight_max: 256,
            inflight_bytes_max: 8 * MIB,
            uncommitted_bytes_max: 64 * MIB,
            committed_bytes_per_ready_max: 8 * MIB,
            applying_bytes_max: 32 * MIB,
            tail_bytes_max: 160 * MIB,
            tail_bytes_kept: 32 * MIB,
            catch_up_bytes_max: 1024 * MIB,
            read_bytes_per_tick_max: 4 * MIB,
            tokens_max: 65_536,
            reads_max: 1_024,
            write_ahead_bytes: None,
        }
    }
}
