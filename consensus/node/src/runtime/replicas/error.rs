//! The error of starting, repairing and removing a replica. The caller retries later, and must know whether a
//! restart of the replica can help.
//!
//! [`ReplicaError::remedy`] decides that by the variant of the error. No code reads the text.

use std::time::Duration;

use tidelog_archive::ArchiveError;
use tidelog_consensus::core::{HaltReason, Remedy};
use tidelog_consensus::raft_log::RaftLogError;
use tidelog_consensus::snapshot::SnapshotError;
use tidelog_consensus::transport::TransportError;
use tidelog_engine::log::LogError;
use tidelog_engine::replica::CheckpointError;
use tidelog_engine::seeded;
use tidelog_state::machine::ApplyError;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{Chain, GroupId, LogId, Offset, RaftIndex, ReplicaId};

/// Why an operation on a replica of this node failed.
#[derive(Debug, thiserror::Error, Coded)]
pub(crate) enum ReplicaError {
    /// Apply cannot restore or continue the group's state.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A checkpoint cannot be read, written or removed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A log cannot be removed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The raft log cannot be read.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// A snapshot cannot be fetched, exported or installed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// Communication with another node failed.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The archive refuses or lacks something.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// An archived segment has another history than the running log.
    #[error(
        "E1253 {log:#}: the archived copy ends at offset {end} with chain {expected}, and the log has chain {found} there: \
         do not restore from this archive; compare the replicas with `tidelog cluster compare --deep`"
    )]
    OtherArchive { log: LogId, end: Offset, expected: Chain, found: Chain },
    /// The node is stopping.
    #[error("E1245 this node is stopping; the next start continues with the replica")]
    Stopping,
    /// A thread of the node did not answer.
    #[error(
        "E1246 a thread of this node did not answer within {limit:?}; it is retried automatically: check \
         whether the disk is full or slow"
    )]
    NoAnswer { limit: Duration },
    /// A newer replica of the group has replaced it on this node.
    #[error(
        "E1247 raft group {group}: replica {successor} has replaced replica {replica} on this node; nothing to do"
    )]
    Replaced { group: GroupId, replica: ReplicaId, successor: ReplicaId },
    /// The raft log belongs to another replica.
    #[error(
        "E1248 raft group {group}: the raft log belongs to {}, expected replica {expected}; it is \
         retried automatically",
        .found.map_or_else(|| "no replica".to_owned(), |found| format!("replica {found}"))
    )]
    OtherReplica { group: GroupId, expected: ReplicaId, found: Option<ReplicaId> },
    /// The raft log no longer continues the fetched segments.
    #[error(
        "E1249 raft group {group}: the raft log ends at entry {last} and does not continue the fetched segments, \
         which end at entry {snapshot}; they are fetched again automatically"
    )]
    Outdated { group: GroupId, snapshot: RaftIndex, last: RaftIndex },
    /// The parent of a split may still use the logs.
    #[error(
        "E1275 raft group {group} waits until raft group {parent} has a checkpoint of its split at entry {index} on this node; it is \
         retried automatically: if this lasts, follow the errors of raft group {parent}"
    )]
    AwaitsSplit { group: GroupId, parent: GroupId, index: RaftIndex },
}

impl ReplicaError {
    /// How the replica can run again.
    pub(in crate::runtime) fn remedy(&self) -> Remedy {
        if let Some(wrong) = self.wrong_remedy() {
            return wrong;
        }

        let lost = match self {
            Self::Apply(ApplyError::Checkpoint { source, .. }) | Self::Checkpoint(source) => {
                matches!(source, CheckpointError::AllBad { refused: false, .. })
            }
            Self::Apply(error) => matches!(error, ApplyError::NoCheckpoint { .. }),
            Self::RaftLog(error) => is_lost(error),
            Self::Snapshot(SnapshotError::RaftLog(error) | SnapshotError::Unread(error)) => is_lost(error),
            Self::Snapshot(error) => {
                matches!(error, SnapshotError::Manifest { .. } | SnapshotError::StagingLost { .. })
            }
            Self::Log(_)
            | Self::Transport(_)
            | Self::Archive(_)
            | Self::OtherArchive { .. }
            | Self::Stopping
            | Self::NoAnswer { .. }
            | Self::Replaced { .. }
            | Self::OtherReplica { .. }
            | Self::AwaitsSplit { .. }
            | Self::Outdated { .. } => false,
        };
        if lost {
            Remedy::Replace
        } else if self.is_bug() {
            Remedy::RestartOnce
        } else if self.has_unreadable_checkpoints() {
            Remedy::RestartForAWhile
        } else {
            Remedy::Restart
        }
    }

    /// Whether no checkpoint of the group is usable, and the disk refuses to read one.
    const fn has_unreadable_checkpoints(&self) -> bool {
        matches!(
            self,
            Self::Apply(ApplyError::Checkpoint { source: CheckpointError::AllBad { refused: true, .. }, .. })
                | Self::Checkpoint(CheckpointError::AllBad { refused: true, .. })
        )
    }

    /// Whether our code has a bug, or the memory is damaged.
    const fn is_bug(&self) -> bool {
        match self {
            Self::Apply(error) => error.is_bug(),
            Self::Checkpoint(error) => matches!(error, CheckpointError::Broken(_)),
            Self::Log(error) => matches!(error, LogError::Broken(_)),
            Self::RaftLog(_)
            | Self::Snapshot(_)
            | Self::Transport(_)
            | Self::Archive(_)
            | Self::OtherArchive { .. }
            | Self::Stopping
            | Self::NoAnswer { .. }
            | Self::Replaced { .. }
            | Self::OtherReplica { .. }
            | Self::AwaitsSplit { .. }
            | Self::Outdated { .. } => false,
        }
    }

    /// The reason that a halted replica reports.
    pub(in crate::runtime) fn halt_reason(&self, group: GroupId) -> HaltReason {
        HaltReason::Outside { group, remedy: self.remedy(), message: self.to_string() }
    }
}

impl ReplicaError {
    /// The remedy with a seeded defect. `None` in every server.
    fn wrong_remedy(&self) -> Option<Remedy> {
        let is_read = matches!(
            self,
            Self::Apply(ApplyError::Checkpoint { .. }) | Self::Checkpoint(CheckpointError::AllBad { .. })
        );
        let is_staging = matches!(self, Self::Snapshot(SnapshotError::StagingLost { .. }));
        if is_read && seeded!(ReplaceAfterRefusedRead) {
            return Some(Remedy::Replace);
        }
        (is_staging && seeded!(RetryLostStaging)).then_some(Remedy::Restart)
    }
}

/// Whether entries of the raft log are lost. A disk that refuses to read them may do so later.
const fn is_lost(error: &RaftLogError) -> bool {
    matches!(error, RaftLogError::Damaged { .. })
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::PathBuf;

    use super::*;

    const GROUP: GroupId = GroupId(4);

    /// A full disk is temporary. After damage to the raft log or the loss of a manifest, only
    /// another node has the missing data.
    ///
    /// Regression: the cluster replaced a healthy replica if its disk refused one read of the checkpoint or
    /// the raft log.
    #[test]
    fn only_lost_data_requires_a_new_replica() {
        let path = || PathBuf::from("/data/raft");
        let damaged = || RaftLogError::Damaged {
            path: path(),
            place: "group 4".to_owned(),
            expected: "a state".to_owned(),
            found: "other bytes".to_owned(),
        };

        let full = || RaftLogError::Full { path: path(), source: ErrorKind::StorageFull.into() };
        let missing = || "its manifest".to_owned();
        let io = || CheckpointError::Io { path: path(), action: "read", source: ErrorKind::TimedOut.into() };
        let lost: [ReplicaError; 4] = [
            damaged().into(),
            SnapshotError::Unread(damaged()).into(),
            SnapshotError::StagingLost { group: GROUP, digest: 7, missing: missing() }.into(),
            ApplyError::NoCheckpoint { group: GROUP }.into(),
        ];

        assert!(lost.iter().all(|error| error.remedy() == Remedy::Replace), "{lost:?}");
        let refused = RaftLogError::Io { path: path(), action: "read", source: ErrorKind::TimedOut.into() };
        let passing: [ReplicaError; 6] = [
            io().into(),
            refused.into(),
            ApplyError::Checkpoint { group: GROUP, source: io() }.into(),
            full().into(),
            SnapshotError::RaftLog(full()).into(),
            SnapshotError::Adopt { group: GROUP, message: missing() }.into(),
        ];
        assert!(passing.iter().all(|error| error.remedy() == Remedy::Restart), "{passing:?}");
    }
}
