//! Backups as tools see them.
//!
//! A backup may take hours, so no request waits for its end. A tool sends one [`BackupStep`] to the leader of
//! each data group, and repeats it until the group is saved. Then it does the same with the meta group, whose
//! leader completes the backup. A new leader begins its step again.
//!
//! Before that, the tool makes a *barrier* with one [`BarrierStep`] after the other. It copies a state of each data
//! group, such that each transaction is committed in all of them or in none.

use std::time::Duration;

use bincode::{Decode, Encode};
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{Chain, ClusterId, Generation, GroupId, Incarnation, LogId, Offset, RaftIndex, Term};
use tidelog_wire::keys::WrappedKey;

/// Longest time for which a backup holds commits back.
pub const HOLD_MAX: Duration = Duration::from_secs(5);

/// The archive of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ArchiveInfo {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Its origin. Both together name its archive.
    pub origin: Incarnation,
    /// The store of the answering node. `None` if it has none.
    pub url: Option<String>,
    /// The data groups, with every one that was created before the request.
    pub groups: Vec<GroupId>,
}

/// The part of one raft group in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BackupStep {
    /// Name of the backup.
    pub name: String,
    /// A random number, the same in all steps of one backup.
    pub token: u64,
    /// The channels to save. Empty for the whole cluster.
    pub channels: Vec<String>,
    /// Whether to read all archived bytes. Otherwise only manifests and lengths are checked.
    pub reads_back: bool,
    /// The group.
    pub group: GroupId,
    /// For the meta group: the results of all data groups, sorted.
    pub saved: Vec<(GroupId, Term, RaftIndex)>,
}

/// The steps of a barrier. Every data group must have done one before any begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BarrierStep {
    /// Shows that the group answers. So a group without a leader delays no commit in the others.
    Probe,
    /// Lets new commits wait, for at most [`HOLD_MAX`]. Ends when all participants have finished the earlier ones.
    Hold,
    /// Copies the state of the group. A [`BackupStep`] with the same token saves this copy, if the node still has it.
    Note,
    /// Lets commits continue. Fails if the hold has ended before.
    Release,
}

/// How far a [`BackupStep`] is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the states explain the fields")]
pub enum BackupProgress {
    /// The node has verified this many segments, and continues while the request is repeated. `waits_for` is
    /// what delays it now.
    Working { segments: u64, waits_for: Option<String> },
    /// The store has the data group up to this entry.
    Saved { term: Term, index: RaftIndex },
    /// The backup is complete. It has these channels, with the end of each partition.
    Complete { channels: Vec<(String, Generation, Vec<Offset>)> },
    /// A repetition does not help. There is no new backup. `code` is that of the error in `reason`.
    Failed { reason: String, code: Option<Code> },
}

/// What a restore or an import asks of a cluster that encrypts. Any node answers, and only to an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum CopyKeysRequest {
    /// Returns the ids of the master keys that all running nodes have. Every client learns that a cluster does not encrypt.
    MasterKeys,
    /// Lets a channel read batches with these keys. A repetition changes nothing.
    Adopt { generation: Generation, keys: Vec<WrappedKey> },
    /// Returns what `log` stores in place of these chains of a source with plain records.
    Chains { log: LogId, chains: Vec<Chain> },
}
