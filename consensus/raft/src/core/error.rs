//! Why the raft core drops a message or halts a replica.
//!
//! A bad message or a replica with lost data must not stop the whole node. So a [`MessageRefusal`] drops only
//! one message. A [`HaltReason`] halts only one replica: that replica no longer votes or acknowledges,
//! because its answers might be wrong.

use tidelog_engine::replica::EntryId;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId, Term};

/// Why a peer's message was dropped. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum MessageRefusal {
    /// This node has no replica of the group.
    #[error("E1201 raft group {group} has no replica on this node: compare the configuration of both nodes")]
    UnknownGroup { group: GroupId },
    /// The message is for another replica.
    #[error(
        "E1202 raft group {group}: message for replica {found}, but this node has replica {expected}: the \
         sender has an older membership; act only if this persists"
    )]
    WrongRecipient { group: GroupId, expected: ReplicaId, found: ReplicaId },
    /// The sending node does not have the replica that the message names as its sender.
    #[error(
        "E1203 raft group {group}: node {node} sent a message as replica {claimed}, which is not a member on \
         that node: compare the certificates and configuration of both nodes"
    )]
    UnknownSender { group: GroupId, node: NodeId, claimed: ReplicaId },
    /// A kind of message that peers must not send.
    #[error(
        "E1204 raft group {group}: a peer sent {kind}, which no peer may send: compare the versions of both \
         nodes"
    )]
    ForbiddenKind { group: GroupId, kind: &'static str },
    /// A number that no correct peer sends.
    #[error(
        "E1205 raft group {group}: {field} is {found}, expected {expected}: compare the versions of both \
         nodes, then report this as a bug"
    )]
    Absurd { group: GroupId, field: &'static str, found: u64, expected: &'static str },
    /// The entries have gaps, or their terms decrease.
    #[error(
        "E1206 raft group {group}: entry {index} of term {term} does not follow entry {previous}: compare the \
         versions of both nodes, then report this as a bug"
    )]
    EntriesOutOfOrder { group: GroupId, index: RaftIndex, term: Term, previous: EntryId },
    /// A part of the message exceeds its size limit.
    #[error(
        "E1207 raft group {group}: {what} has {bytes} bytes, at most {max} are allowed: set the same limits on \
         all nodes"
    )]
    Oversized { group: GroupId, what: &'static str, bytes: u64, max: u64 },
    /// Invalid snapshot metadata.
    #[error(
        "E1208 raft group {group}: invalid snapshot metadata: {found}; expected {expected}: compare the \
         versions of both nodes"
    )]
    BadSnapshot { group: GroupId, found: String, expected: &'static str },
    /// A response without a request.
    #[error("E1209 raft group {group}: {kind} that this replica did not expect; dropped, nothing to do")]
    Unsolicited { group: GroupId, kind: &'static str },
    /// Entries arrive faster than they are persisted and applied. This is not the sender's fault.
    #[error(
        "E1210 raft group {group}: {bytes} bytes of entries wait for disk and apply, the limit is {max}: the \
         sender retries; check the disk if this persists"
    )]
    TailFull { group: GroupId, bytes: u64, max: u64 },
    /// The replica is halted, has no data yet, or installs a snapshot.
    #[error(
        "E1211 raft group {group}: this replica cannot take the message now: it is halted, has no data yet, or \
         installs a snapshot; nothing to do"
    )]
    NotTaking { group: GroupId },
}

/// Why a replica is halted. A halted replica neither votes nor acknowledges.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum HaltReason {
    /// The votes file has a vote that the raft log lacks: the log lost its end.
    #[error(
        "E1220 raft group {group}: the votes file has term {vote_term}, but the raft log ends at term \
         {log_term}: the raft log lost a vote; the replica is halted: keep the data directory; other \
         voters of the group replace it; if there are none, see `tidelog cluster recover`"
    )]
    VotesAhead { group: GroupId, vote_term: Term, log_term: Term },
    /// The checkpoint is ahead of the raft log, and no install mark explains it.
    #[error(
        "E1221 raft group {group}: the checkpoint records entry {expected} as durable, but the raft log \
         {found}: the raft log lost entries; the replica is halted: keep the data directory; other voters \
         of the group replace it; if there are none, see `tidelog cluster recover`"
    )]
    DurableEntryMissing { group: GroupId, expected: EntryId, found: String },
    /// Neither the checkpoint nor the raft log has the entries between them.
    #[error(
        "E1222 raft group {group}: the checkpoint ends at entry {applied}, but the raft log starts at {first}: \
         the entries between them are lost; the replica is halted: keep the data directory; other voters \
         of the group replace it; if there are none, see `tidelog cluster recover`"
    )]
    LogBeginsLate { group: GroupId, applied: RaftIndex, first: RaftIndex },
    /// The hard state does not match the entries.
    #[error(
        "E1223 raft group {group}: the raft log's hard state has {field} {found}, but its entries have \
         {expected}: the raft log lost entries; the replica is halted: keep the data directory; other \
         voters of the group replace it; if there are none, see `tidelog cluster recover`"
    )]
    HardStateMismatch { group: GroupId, field: &'static str, found: u64, expected: u64 },
    /// The leader relies on entries that this replica no longer has.
    #[error(
        "E1224 raft group {group}: the leader reports entry {known} as durable on this replica, but its log \
         ends at {last}: the raft log lost acknowledged entries; the replica is halted, and the cluster \
         replaces it from the other replicas: keep the data directory"
    )]
    LeaderKnowsMore { group: GroupId, known: RaftIndex, last: RaftIndex },
    /// Two different entries were committed at one index.
    #[error(
        "E1225 raft group {group}: the leader sent entry {sent}, but entry {held} is committed on this \
         replica: two histories were committed; keep all data directories and report this as a bug"
    )]
    CommittedConflict { group: GroupId, sent: EntryId, held: EntryId },
    /// The raft log cannot be read.
    #[error(
        "E1226 raft group {group}: cannot read the raft log from entry {low}: {message}; the replica is \
         halted: check the disk, and keep the data directory; a majority of the other voters replaces it; if \
         there is none, see `tidelog cluster recover`"
    )]
    LogUnreadable { group: GroupId, low: RaftIndex, message: String },
    /// Entries after the checkpoint are damaged. The replica has lost nothing that other replicas cannot supply.
    #[error(
        "E1298 raft group {group}: entry {index} of the raft log is damaged: {message}; the replica is halted \
         until another node supplies its damaged entries: start all nodes of the group, and check the disk"
    )]
    AwaitsRepair { group: GroupId, index: RaftIndex, message: String },
    /// The installation of a snapshot was started and must be finished first.
    #[error(
        "E1227 raft group {group}: the installation of the snapshot at entry {index} is not finished; the \
         replica is halted until a retry succeeds: fix the error in the log lines before this one"
    )]
    InstallUnfinished { group: GroupId, index: RaftIndex },
    /// The checkpoint's list of members is invalid for this replica.
    #[error(
        "E1228 raft group {group}: invalid members: {found}; the replica is halted: check that the data \
         directory belongs to this node"
    )]
    BadMembers { group: GroupId, found: String },
    /// The raft log belongs to another replica of the group.
    #[error(
        "E1242 raft group {group}: the raft log belongs to replica {found}, expected replica {expected}; the \
         replica is halted, and the cluster replaces it from the other replicas"
    )]
    OthersLog { group: GroupId, expected: ReplicaId, found: ReplicaId },
    /// The cluster has retired the data directory.
    #[error(
        "E1127 the cluster has retired this data directory, so this node takes part in nothing; keep the directory, \
         because it may have records that the cluster lacks: start the node with its newer directory if it has one, \
         or once with `tidelogd --rejoin`, which keeps the old data in quarantine"
    )]
    Retired,
    /// Apply, or another part of the node, cannot continue with this replica.
    #[error("E1229 raft group {group}: the node halted this replica: {message}")]
    Outside { group: GroupId, remedy: Remedy, message: String },
}

/// How a halted replica can run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Restart it: the cause may have passed.
    Restart,
    /// Restart it for a while: the disk refuses to read its state. If that lasts, replace it, but only while the group
    /// works without it: the state may be intact.
    RestartForAWhile,
    /// Restart it once: a bug or damaged memory broke an invariant. If that happens again, replace it,
    /// but only while the group works without it: no state is lost.
    RestartOnce,
    /// Replace it: this disk has lost state that only a snapshot from another node can restore.
    Replace,
}

impl HaltReason {
    /// The same reason for a replica that the cluster may replace, although it has lost no state.
    #[must_use]
    pub fn replaceable(mut self) -> Self {
        if let Self::Outside { remedy, .. } = &mut self {
            *remedy = Remedy::Replace;
        }
        self
    }

    /// Whether the replica may have lost state that it must keep. Then only a new replica can
    /// replace it.
    #[must_use]
    pub const fn lost_state(&self) -> bool {
        match self {
            Self::VotesAhead { .. }
            | Self::DurableEntryMissing { .. }
            | Self::LogBeginsLate { .. }
            | Self::HardStateMismatch { .. }
            | Self::LeaderKnowsMore { .. }
            | Self::LogUnreadable { .. }
            | Self::OthersLog { .. }
            | Self::BadMembers { .. } => true,
            // An unfinished installation and a repair are retried. An operator must choose between two
            // committed histories.
            Self::InstallUnfinished { .. }
            | Self::AwaitsRepair { .. }
            | Self::CommittedConflict { .. }
            | Self::Retired => false,
            Self::Outside { remedy, .. } => matches!(remedy, Remedy::Replace),
        }
    }
}

/// The core cannot be built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum CoreError {
    /// A setting is out of range.
    #[error("E1240 {setting} is {found}, expected {expected}: correct the configuration")]
    BadSetting { setting: &'static str, found: u64, expected: &'static str },
    /// One node has two replicas of a group.
    #[error(
        "E1241 raft group {group} is listed twice: a node has one replica per group; report this as a bug"
    )]
    DuplicateGroup { group: GroupId },
}
