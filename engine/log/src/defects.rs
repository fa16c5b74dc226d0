//! Seeded defects: deliberate bugs that the simulator or a test must find, in this crate and in the crates
//! above it.
//!
//! A checker that never fails may be unable to fail. So we put known bugs into the code, and verify that the
//! checkers report them:
//!
//! 1. Each defect is a branch on [`seeded!`](crate::seeded) at the place where such a bug could occur. Some
//!    bugs had two places.
//! 2. A test activates one defect with [`play`]. A simulation run uses one thread, so the active defect is
//!    thread-local.
//! 3. A checker or a test must report it. `testing/sim/src/defects.rs` names the checker or the test for each
//!    defect.
//!
//! Servers are built without the feature `defects`. Then `seeded!` is the constant `false`: the compiler
//! checks each branch, and removes it.
//!
//! The second part of the table has bugs that the project really had and that somebody found by reading. The
//! third part is in the broker, and the fourth in transactions and work queues. Backups, mirrors, encryption
//! and the handlers of Kafka's requests follow. `docs/testing/defects.md` says what triggers each defect, and
//! which checker should see it.

use std::cell::Cell;

use tidelog_wire::ids::NodeId;

/// Whether this build contains the defects.
pub const ENABLED: bool = cfg!(feature = "defects");

/// Whether this [`Defect`] is active on the current thread: `seeded!(SkipSync)`. With a node as second argument,
/// whether it is active for that node. Always `false` in a server.
#[doc(hidden)]
#[macro_export]
macro_rules! seeded {
    ($defect:ident) => {
        $crate::defects::ENABLED && $crate::defects::plays($crate::defects::Defect::$defect)
    };
    ($defect:ident, $node:expr) => {
        $crate::seeded!($defect) && $crate::defects::plays_on($node)
    };
}

/// Defines the defects, and the list of all of them.
macro_rules! defects {
    ($($(#[$description:meta])+ $name:ident,)+) => {
        /// A seeded defect.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Defect {
            $($(#[$description])+ $name,)+
        }

        impl Defect {
            /// All defects.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

defects! {
    /// A leader counts its own disk as a quorum.
    AckBeforeQuorum,
    /// The raft log skips a requested sync.
    SkipSync,
    /// The raft log does not sync the tail that its recovery kept.
    SkipRecoveredTailSync,
    /// The recovery of a log does not sync the data that it keeps.
    SkipKeptDataSync,
    /// A replica sends its vote without persisting it.
    SkipVoteWrite,
    /// After a restart, the last entry of the checkpoint is applied a second time.
    ApplyTwice,
    /// A batch for a deleted generation is appended to the newest log of its partition.
    IgnoreGeneration,
    /// A follower applies entries that are not committed yet.
    ServeUncommitted,
    /// A restart does not restore the producer state from the checkpoint.
    DropProducerState,
    /// A replica that starts from a checkpoint lacks its idempotency keys.
    RestoreWithoutKeys,
    /// A replica that lost persisted state still takes part in its group.
    RunLostReplica,
    /// Producers expire as soon as the log's time says so, without the extra wait.
    ExpireProducersEarly,
    /// A node reports ready as soon as its replicas know a leader, even if they lack records.
    ReadyWithoutData,
    /// A raft group still counts deleted cursors.
    MiscountCursors,
    /// Apply panics when a cursor is deleted.
    PanicInApply,
    /// A batch is appended without a look at its producer.
    AppendUnchecked,
    /// A log accepts any first sequence number of a producer that it does not know.
    AcceptAnyFirstSequence,
    /// Apply loses the outcome of an append.
    LoseOutcome,
    /// Retention removes records that it should keep.
    RemoveYoungSegment,
    /// A default overrides the channel's own value, and that of a longer prefix.
    PreferDefaults,
    /// A leader with a wrong clock removes young records.
    ExpireByOwnClock,
    /// Of two clocks that differ, the lower one is the time of the cluster.
    FollowLowerClock,
    /// A leader whose clock is ahead stamps records with it.
    StampByOwnClock,
    /// The time of the cluster follows a jump of all clocks, and a queue takes each time below its mark for due.
    FollowClockJump,
    /// The nodes remove old segments before the archive has them.
    RemoveUnarchived,
    /// Compaction removes a tombstone together with the older records of its key.
    RemoveTombstonesEarly,
    /// Each replica compacts as much as it can, not up to the goal of its group.
    CompactBeyondGoal,
    /// Scrubs verify only the newest segment of each log.
    ScrubOnlyNewest,
    /// The placement respects zones only for the meta group.
    SpreadOnlyMetaGroup,

    /// A replica that ends during a fetch forgets the fetch, its lock and the staged files.
    ForgetFetch,
    /// A replica is replaced because the disk refused to read its checkpoint for a moment.
    ReplaceAfterRefusedRead,
    /// A node that lost its raft log takes its checkpoints for those of an earlier incarnation.
    MistakeLossForOldFiles,
    /// A node with a new disk waits for the data of a group that was only on the old one.
    WaitForLostGroup,
    /// A replica that restarts within a running node numbers its reads from 0 again.
    RepeatReadNumbers,
    /// A node does not start if the checkpoints of one group cannot be listed.
    StopForOneGroup,
    /// A checkpoint of one group deletes logs of a halted replica that no checkpoint names yet.
    DeleteLogsOfHaltedReplica,
    /// New channels are placed in a group that has lost its only replica.
    PlaceOnLostGroup,
    /// A node can be removed although a group that never had a leader needs it.
    RemoveNodeOfUnstartedGroup,
    /// A node ends if the disk refuses to read the raft log while a replica restarts.
    EndAfterRefusedRead,
    /// A node that asks again for its new replica of the meta group is refused forever.
    RefuseRepeatedReplacement,
    /// A replaced replica can start again while its successor is starting.
    RestartReplacedReplica,
    /// The search for unapplied membership changes ends where the entries in memory begin.
    SearchOnlyOldEntries,
    /// A replacement deletes the data of its predecessor before the group has accepted it.
    ReplaceBeforeAccepted,
    /// A refused write to a log ends the node at the next sync of this log.
    EndAfterRefusedWrite,
    /// Each node of a new cluster starts with the newest apply rules that it knows.
    BeginWithNewestRules,
    /// A node gives up all of its replicas if the raft log of one group is damaged.
    GiveUpAllReplicas,
    /// A node ends if it has no free file descriptor or disk space for a checkpoint.
    EndAfterRefusedCheckpoint,
    /// A failed repair stops the checkpoints of its group forever.
    HoldCheckpointsForever,
    /// A replica that lost segments never gets them back from the other nodes.
    LeaveDamage,
    /// A replica whose staged snapshot is lost tries to install it forever.
    RetryLostStaging,
    /// A replica that a disk error has halted restarts only with its node.
    LeaveHaltedReplica,
    /// A second machine can join with the id of a node that is restarting.
    AcceptSecondMachine,
    /// A removed replica ends before a majority has persisted its removal.
    ReportMembersEarly,
    /// A channel with a requested number of replicas gets groups that follow the cluster size.
    IgnoreReplicaCount,
    /// A member of a new group starts empty if a crash came before its first checkpoint.
    StartWithoutFirstCheckpoint,
    /// The files of a cancelled fetch stay pinned forever.
    KeepCancelledFetch,
    /// A start that finishes one installation deletes the files of another one.
    DeleteFilesOfOtherInstall,
    /// A replica does not start because of a damaged entry that its checkpoint covers.
    HaltForCoveredDamage,
    /// A replica that has lost state gives itself up although its group has no majority without it.
    GiveUpWithoutMajority,
    /// An empty node founds a cluster without the hosts that do not answer.
    FoundWithoutSilentHosts,
    /// An empty node replaces its old directory although a group has no majority without that.
    ReplaceNeededDirectory,
    /// The replicas of a retired directory run on, and take records.
    RunRetiredReplicas,

    /// A producer continues in a log with any batch, also with one that has overtaken its oldest one.
    ResumeWithAnyBatch,
    /// A coordinator acknowledges a commit as soon as it has proposed it.
    AckCommitEarly,
    /// A coordinator returns offsets without asking a quorum whether it still leads.
    ReadOffsetsUnconfirmed,
    /// A new coordinator begins without the members of its groups.
    ForgetMembers,
    /// Members get their answers before the change of their group is durable.
    AnswerBeforeSave,
    /// A classic group accepts commits of members that it has removed.
    AcceptRemovedMember,
    /// A partition goes to its next member before the last one has released it.
    AssignBeforeRelease,
    /// A node that is cut off decides by the permissions that it knows.
    ServeWhileCutOff,

    /// A coordinator sends `Finish` before its decision is committed.
    FinishBeforeDecision,
    /// A coordinator proposes `Done` before its participants have finished.
    DoneBeforeFinish,
    /// A new leader of a coordinator does not repeat `Finish`.
    ForgetEnding,
    /// The `EndTxn` of a zombie returns the epoch of its successor.
    TellZombieEpoch,
    /// A commit after a timeout passes as a repetition of the abort.
    RepeatAnyEnd,
    /// Only the leader of a participant checks that a transaction is open, and apply does not.
    AppendAfterFinish,
    /// A repeated `Finish` ends the next transaction of its producer.
    FinishAnyNumber,
    /// A participant aborts after the timeout without asking the coordinator.
    AbortWithoutAsking,
    /// The transactions that a node finds at its start get no timers.
    LoseTimersAtStart,
    /// Checkpoints and snapshots lack the open transactions of the logs.
    RestoreWithoutOpen,
    /// A producer expires while it has an open transaction.
    ExpireOpenProducer,
    /// An `EndTxn` of the old protocol ends whichever transaction is open.
    EndAnyNumber,
    /// A batch is acknowledged as a duplicate of one in a finished transaction.
    AckAbortedDuplicate,
    /// Other records are acknowledged as a duplicate, because they have the sequence numbers of a stored batch.
    AckOtherRecords,
    /// A late batch of an aborted transaction joins the next one.
    AcceptLateBatch,
    /// Late offsets of a finished transaction join the next one.
    AcceptLateOffsets,
    /// A committed fetch includes the batch at the last stable offset.
    ReadStableOffset,
    /// A batch counts as committed if the list of the newest aborts lacks it.
    SkipSearch,
    /// A batch counts as committed if the search for its outcome fails.
    ServeUnsearched,
    /// Consumers see the offsets of open transactions.
    ShowStagedOffsets,
    /// A participant refuses `Finish` if one of its logs was deleted.
    RefuseFinish,
    /// A log takes the batches of all principals with one producer id for those of one producer.
    IgnoreProducerOwner,
    /// A new producer evicts another one at once, although that may still retry.
    EvictActiveProducer,
    /// Any former producer of an evicted transactional id can continue.
    ForgetFencing,
    /// Compaction lets an aborted record replace a committed one.
    CompactAborted,
    /// Compaction passes the last stable offset.
    CompactOpen,
    /// The raft log refers to frames that are not synced.
    ReferBeforeSync,
    /// A checkpoint names frames that are only in a write buffer.
    CheckpointOfBuffer,
    /// After a split, the checkpoint of the parent is written before that of the child.
    ParentBeforeChild,
    /// The child of a split starts while its parent has an older checkpoint.
    StartChildEarly,
    /// A snapshot replaces a raft log that has a split.
    SnapshotSkipsSplit,
    /// A voter that has missed a split does not vote in its child.
    BlankVoterAbstains,
    /// The child of a split lacks the producers of its logs.
    SplitWithoutProducers,
    /// The child of a split lacks the queues of its logs.
    SplitWithoutQueues,
    /// A coordinator does not finish a transaction in the child of a participant.
    FinishOnlyInParent,
    /// Frames are written ahead of entries that change their log.
    WriteAheadOfAnything,
    /// A repair replaces files that the raft log refers to.
    RepairOverReferences,
    /// Any entry with the same index replaces a damaged one.
    RepairByIndexAlone,
    /// A start opens the logs of a replica whose entries are not repaired yet.
    OpenLogsBeforeRepair,
    /// A checkpoint omits the waiting records of a queue.
    CheckpointWithoutWaiting,
    /// Apply takes a change of a queue that was decided for another state.
    IgnoreRevision,
    /// An acknowledgement is confirmed before its entry is committed.
    ConfirmBeforeCommit,
    /// Records are delivered before their locks are committed.
    DeliverBeforeCommit,
    /// The timer of an earlier lock ends a later one.
    KeepOldTimer,
    /// A late release ends the lock of another worker.
    ReleaseAnyLock,
    /// A batch of dead letters is repeated under a new producer.
    NewSequenceForLetter,
    /// Dead records are finished while their letters are still on the way.
    FinishWithoutLetter,
    /// The mark of delayed records covers all records with the same time.
    MarkWithoutOffset,
    /// A queue delivers a delayed record at once if it is due, without moving its mark.
    SkipByClock,
    /// The queue of an added partition or a recreated channel begins at the end of its log.
    LaterLogAtEnd,
    /// A queue passes the jobs that compaction has removed, and does not count them.
    SkipCompactedJobs,
    /// `delete.unused.ms` deletes a channel whose queues have unfinished jobs.
    DeleteUnusedJobs,
    /// Dead letters are written although their principal has lost its rights.
    LettersWithoutRights,
    /// A queue lets `retention.finished` remove a record that every group has skipped.
    ReleaseUnclaimed,

    /// The barrier of a backup lets commits continue before the groups have copied their log ends.
    ReleaseBeforeEnds,
    /// A restore commits the transactions that are open in its backup.
    CommitOpenTransactions,

    /// Apply takes a copy although its log is no longer mirrored.
    MirrorLateCopy,
    /// A mirror writes a control batch that misstates the transaction of the source.
    MirrorWrongMarker,
    /// A copy does not follow the log start of its source.
    MirrorNoTrim,
    /// The own leader epoch of a mirrored log is not above those of its copies.
    MirrorLowEpoch,
    /// A log does not learn the producers of its copies.
    MirrorForgetsProducers,
    /// A mirror continues without a proof that the source is the same log.
    MirrorTrustsSource,
    /// A mirror continues although the source may have removed tombstones and control batches that it has not read.
    MirrorNoDeadline,
    /// A mirror commits the offsets of groups before it has copied the records.
    MirrorEarlyOffsets,

    /// A leader appends a plain batch although its channel must encrypt.
    PlainAfterEnable,
    /// A leader uses a channel key before its key file is durable.
    KeyUsedBeforeSync,
    /// A rotation drops an older key of a channel.
    RotationDropsKey,
    /// Compaction encrypts the rest of a batch with the salt of the whole batch.
    CompactionKeepsSalt,
    /// Compaction does not encrypt a batch that it has changed.
    CompactionWritesPlain,
    /// A log recognizes the retry of a batch by a checksum of its ciphertext.
    RetryHashesCiphertext,
    /// The archive gets a segment before the key file that it needs.
    SegmentBeforeKey,

    /// The leader tests the condition of an append before its proposal, and leaves it out of the entry.
    ConditionAtProposal,
    /// Apply tests the condition of an append before it looks for a duplicate.
    ConditionBeforeDuplicate,

    /// `ListOffsets` finds a record by its time, and does not return that time.
    TimeWithoutTimestamp,
    /// `CreatePartitions` adds the partitions although the client only asks whether it could.
    ValidationAddsPartitions,
    /// `EndTxn` answers a fenced producer with the error code of its first two versions.
    FencedAsOldEpoch,
}

thread_local! {
    static PLAYED: Cell<Option<Defect>> = const { Cell::new(None) };
    static ONLY_ON: Cell<Option<NodeId>> = const { Cell::new(None) };
}

/// Activates this defect on the current thread, or none.
pub fn play(defect: Option<Defect>) {
    PLAYED.set(defect);
    ONLY_ON.set(None);
}

/// Activates this defect on the current thread, and only for one node.
pub fn play_on(defect: Defect, node: NodeId) {
    PLAYED.set(Some(defect));
    ONLY_ON.set(Some(node));
}

/// Runs a test with `defect`. The test must stay on the current thread.
///
/// # Panics
/// If the test passes.
pub fn assert_caught(defect: Defect, test: fn()) {
    play(Some(defect));
    let result = std::panic::catch_unwind(test);
    play(None);
    assert!(result.is_err(), "the test passes with {defect:?}");
}

/// Whether this defect is active on the current thread. Only for `seeded!`.
#[must_use]
pub fn plays(defect: Defect) -> bool {
    PLAYED.get() == Some(defect)
}

/// Whether the active defect applies to `node`. Only for `seeded!`.
#[must_use]
pub fn plays_on(node: NodeId) -> bool {
    ONLY_ON.get().is_none_or(|only| only == node)
}
