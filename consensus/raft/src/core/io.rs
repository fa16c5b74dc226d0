//! The inputs and the effects of the raft core.
//!
//! The core does no I/O, so that the simulator can run it. Events come in as an [`Input`], and the work to do
//! comes out as [`Effects`]. Raft is safe only if the runtime executes these effects in the right order:
//! - The runtime may send [`Effects::sends`] at once. The core has held back the messages that must wait for
//!   the disk.
//! - The runtime executes [`Effects::persists`] by number. It writes and syncs the raft log, then writes and
//!   syncs the votes file, and then reports [`Input::Persisted`]. The votes file is a second copy of each
//!   replica's term and vote. It never has a vote before the raft log has it. A votes file that is ahead of the
//!   raft log proves that the raft log has lost data.
//! - The runtime executes [`Effects::applies`] and [`Effects::installs`] of one raft group in the order in
//!   which they came out. The installation of a snapshot waits until its *install mark* is durable: a note in
//!   the raft log that makes a restart finish the installation.
//!
//! Not here: the meaning of an entry. The core passes context and data on as bytes.

#![expect(missing_docs, reason = "only fields that need more than their name and type have a comment")]

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState, Message};
use tidelog_engine::replica::{EntryId, Members};
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, ReplicaId, Term};

use super::config::ReplicaStart;
use super::delays::Delay;
use super::error::{HaltReason, MessageRefusal};
use super::members::MemberChange;
use super::propose_error::ProposeError;
use crate::raft_log::{GroupWrite, InstallMark, RaftLogError};
use crate::votes::Vote;

/// Number that the proposer gives to one proposal or read. It is not reused while the proposal is
/// open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// An event for the core.
#[derive(Clone, Debug)]
pub enum Input {
    /// One tick has passed.
    Tick,
    /// The runtime has measured a delay. Election timeouts follow it.
    Delayed(Delay),
    /// A message from the peer that is authenticated as `from`. It is decoded and not yet checked.
    Message { from: NodeId, group: GroupId, message: Box<Message> },
    /// Append an entry to a group's log. Only the leader takes it; nothing is forwarded. The token
    /// is returned with the committed entry, or with the reason why it will never commit.
    Propose { group: GroupId, token: Token, entry: Proposal },
    /// Request a read index: a node that has applied it sees everything acknowledged before the
    /// request. Followers forward the request to the leader. It may get lost without a reply, so
    /// the caller retries after a deadline. The token is returned with the index.
    ReadIndex { group: GroupId, token: Token },
    /// All [`PersistTask`]s up to this number are durable.
    Persisted { number: u64 },
    /// Entries up to `index` have been applied.
    Applied { group: GroupId, index: RaftIndex },
    /// Result of a read requested by [`Effects::log_reads`].
    LogRead { read: LogRead, found: Result<Vec<Entry>, Arc<RaftLogError>> },
    /// A checkpoint was written. Its last entry is `newest`. The raft log may drop the entries that
    /// the older of the two kept checkpoints includes: those up to `compact_to`. The disk has
    /// `spare_bytes` for those that followers still need.
    Checkpointed { group: GroupId, newest: EntryId, compact_to: RaftIndex, spare_bytes: u64 },
    /// Some entries in the raft log do not verify. The replica treats its applied entries as compacted.
    LogDamaged { group: GroupId },
    /// A snapshot of another replica proves that this entry is committed. Has no effect unless the raft log has it.
    Proven { group: GroupId, entry: EntryId },
    /// This replica was a voter from the beginning, and has never had data. So it may vote before its first snapshot.
    FirstVoter { group: GroupId, replica: ReplicaId },
    /// The staging of the snapshot requested by [`SnapshotFetch`] ended.
    SnapshotStaged { group: GroupId, snapshot: EntryId, result: StagingOutcome },
    /// The installation requested by [`SnapshotInstallation`] is finished and durable.
    SnapshotInstalled { group: GroupId, snapshot: EntryId },
    /// The checkpoint requested by [`Effects::exports`] is pinned, and peers can fetch it.
    SnapshotExported { group: GroupId, offer: SnapshotMetadata },
    /// The exported snapshot is no longer pinned.
    SnapshotWithdrawn { group: GroupId, snapshot: EntryId },
    /// Transfer leadership to `to`, or to the most up-to-date voter. No reply: watch the status.
    TransferLeader { group: GroupId, to: Option<NodeId> },
    /// Start this replica. It replaces a replica of the group that halted, was stopped, or has a
    /// lower id. Its [`GroupWrite::replica`](crate::raft_log::GroupWrite) must be durable before.
    Start(Box<ReplicaStart>),
    /// Stop the replica of a group. A leader first tells its most up-to-date voter to campaign.
    Stop { group: GroupId },
    /// Change the members of a group. Only the leader takes it. The token is returned with the
    /// committed entry, which names the new members ([`CommittedEntry::members`]), or with the reason
    /// for the refusal.
    ChangeMembers { group: GroupId, token: Token, change: MemberChange },
    /// The connection to a node was lost. Its process may only be slow.
    PeerDown { node: NodeId },
    /// The connection to a node was lost, because its process has ended.
    PeerEnded { node: NodeId },
    /// The callers of these proposals and reads no longer wait.
    Forget { group: GroupId, tokens: Vec<Token> },
    /// The node found that this replica must not continue.
    Halt { group: GroupId, reason: HaltReason },
}

/// Content of an entry. The bytes are shared, never copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// `Entry.context`.
    pub context: Bytes,
    /// `Entry.data`.
    pub data: Bytes,
}

/// Result of staging a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StagingOutcome {
    /// Whole, verified and durable.
    Ready,
    /// Failed for now. The next attempt reuses the fetched files.
    Failed,
}

/// Everything that the runtime must do.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to send now.
    pub sends: Vec<OutgoingMessage>,
    /// Data to persist, ordered by number.
    pub persists: Vec<PersistTask>,
    /// Committed entries to apply, in order within a group.
    pub applies: Vec<ApplyTask>,
    /// Replies that do not depend on apply.
    pub replies: Vec<Reply>,
    /// Changes of leadership.
    pub leadership: Vec<LeaderChange>,
    /// Snapshots to fetch into staging.
    pub fetches: Vec<SnapshotFetch>,
    /// Groups that no longer need their staged snapshot. Release what is held for it, before
    /// executing [`Effects::fetches`].
    pub abandoned: Vec<GroupId>,
    /// Staged snapshots to install.
    pub installs: Vec<SnapshotInstallation>,
    /// Checkpoints that followers need: pin one, then report [`Input::SnapshotExported`].
    pub exports: Vec<ExportRequest>,
    /// Entries to read from the raft log, in any order and in parallel with everything else.
    pub log_reads: Vec<LogRead>,
    /// Log prefixes that the raft log may drop.
    pub compactions: Vec<Compaction>,
    /// Refused messages, for log lines and metrics.
    pub refusals: Vec<Refusal>,
    /// Replicas that have just halted.
    pub halts: Vec<Halt>,
    /// Groups whose status may have changed. Call [`NodeCore::status`](super::NodeCore) for these
    /// only.
    pub touched: BTreeSet<GroupId>,
}

impl Effects {
    /// Whether there is nothing to do except to publish the status of [`Effects::touched`].
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
            && self.persists.is_empty()
            && self.applies.is_empty()
            && self.replies.is_empty()
            && self.leadership.is_empty()
            && self.fetches.is_empty()
            && self.abandoned.is_empty()
            && self.installs.is_empty()
            && self.exports.is_empty()
            && self.log_reads.is_empty()
            && self.compactions.is_empty()
            && self.refusals.is_empty()
            && self.halts.is_empty()
    }
}

/// A message to a peer.
#[derive(Clone, Debug, PartialEq)]
pub struct OutgoingMessage {
    pub to: NodeId,
    pub group: GroupId,
    pub lane: Lane,
    pub message: Message,
}

/// The stream that carries a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Votes, heartbeats and responses: small, never queued behind appends.
    Control,
    /// Entries and snapshot metadata. The groups take turns.
    Append,
}

/// Data that must be durable before [`Input::Persisted`] reports its number.
#[derive(Clone, Debug, PartialEq)]
pub struct PersistTask {
    /// Increases by one with each persist.
    pub number: u64,
    /// Written to the raft log first, as one batch.
    pub writes: Vec<GroupWrite>,
    /// Written to the votes file after the raft log is synced.
    pub votes: Vec<Vote>,
    /// Whether the writes need a sync. Never false with votes.
    pub sync: bool,
    /// The groups whose `writes` have large batches.
    pub ahead: Vec<WriteAheadRequest>,
}

/// Asks to write the frames of large batches before the raft log, which then need not store them. It may be ignored.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteAheadRequest {
    pub group: GroupId,
    /// The logs with large batches among the new entries.
    pub logs: Vec<LogId>,
    /// The entries of the group after the last applied one, up to the new ones.
    pub unapplied: Vec<Entry>,
}

/// Committed entries to apply.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyTask {
    pub group: GroupId,
    /// Without gaps, starting after the group's previous task.
    pub entries: Vec<CommittedEntry>,
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedEntry {
    pub index: RaftIndex,
    pub term: Term,
    /// The local proposal that waits for this entry.
    pub token: Option<Token>,
    /// The members after this entry, if it changes them. Every checkpoint at or after it must
    /// record them.
    pub members: Option<Members>,
    /// The entry. A new leader's first entry has neither context nor data.
    pub entry: Entry,
}

/// Entries for a lagging follower, to be read with
/// [`RaftLog::entries`](crate::raft_log::RaftLog::entries).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRead {
    pub group: GroupId,
    /// The term of the request.
    pub term: Term,
    pub low: RaftIndex,
    /// One past the last entry.
    pub high: RaftIndex,
    /// Size limit. One entry is returned even if it is larger.
    pub bytes_max: u64,
}

/// A reply to a proposal or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    pub token: Token,
    pub answer: Answer,
}

impl Reply {
    pub(super) const fn failed(token: Token, why: ProposeError) -> Self {
        Self { token, answer: Answer::Failed(why) }
    }
}

/// A result that does not depend on apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The proposal or read failed.
    Failed(ProposeError),
    /// Apply up to this entry, then read.
    ReadIndex(RaftIndex),
}

/// The current leader of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    pub group: GroupId,
    pub term: Term,
    pub leader: Option<NodeId>,
    /// Whether this node leads.
    pub here: bool,
}

/// A snapshot to fetch into staging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFetch {
    pub group: GroupId,
    /// The leader that sent the metadata. Any up-to-date peer may serve the files.
    pub from: NodeId,
    /// The last entry it contains.
    pub snapshot: EntryId,
    /// Hash of the manifest.
    pub digest: u64,
    pub manifest_bytes: u64,
}

/// A staged snapshot to install. Its mark is in the persist of the same step: wait for that first.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotInstallation {
    pub group: GroupId,
    /// Index, term and digest of the snapshot.
    pub mark: InstallMark,
    /// The raft log's content after it is cleared.
    pub hard_state: HardState,
}

/// Metadata of a snapshot that peers can fetch from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMetadata {
    /// The last entry it contains.
    pub snapshot: EntryId,
    /// Hash of the manifest.
    pub digest: u64,
    pub manifest_bytes: u64,
    /// Members at that entry.
    pub members: Members,
}

/// A checkpoint that a follower needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportRequest {
    pub group: GroupId,
    /// The checkpoint must include this entry, so that its members name the follower. If the newest
    /// checkpoint is older, write a new one first.
    pub at_least: RaftIndex,
}

/// A log prefix that the raft log may drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    pub group: GroupId,
    /// The oldest entry to keep.
    pub first_kept: RaftIndex,
}

/// A refused message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub from: NodeId,
    pub group: GroupId,
    pub reason: MessageRefusal,
}

/// A replica that halted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halt {
    pub group: GroupId,
    pub reason: HaltReason,
}
