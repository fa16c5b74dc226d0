//! What catches each seeded defect.
//!
//! A checker that never reports a violation may be unable to. So the simulation runs with a bug of
//! [`Defect`], seed after seed, until a checker reports it. If random runs reach a bug too rarely, a
//! test runs with it instead. A new defect does not compile until [`catcher`] has chosen one of these.

use serde::Serialize;
use tidelog_engine::defects::Defect;

use crate::run::{has_focus, play_all};
use crate::settings::Focus;

/// A search fails after it has simulated this many seeds.
pub const SEEDS_MAX: usize = 500;

/// What proves that a defect is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Catcher {
    /// `cargo xtask defects` simulates the seeds with this focus, or all seeds.
    Search(Option<Focus>),
    /// `cargo xtask defects` simulates two clusters with a mirror, in `testing/sim-mirror`.
    TwoClusters,
    /// `cargo xtask kafka-differences` compares the answers of a real node with those of Apache Kafka.
    ApacheKafka,
    /// A test in this file activates the defect, and expects its effect. The gate runs it.
    Test(&'static str),
}

/// What catches `defect`.
#[must_use]
#[rustfmt::skip]
pub const fn catcher(defect: Defect) -> Catcher {
    use Catcher::{ApacheKafka, Search, Test, TwoClusters};
    use Defect::*;
    match defect {
        AckBeforeQuorum | SkipSync | SkipRecoveredTailSync | SkipVoteWrite | ApplyTwice | IgnoreGeneration
        | ServeUncommitted | DropProducerState | RunLostReplica | ExpireProducersEarly | ReadyWithoutData
        | MiscountCursors | PanicInApply | AppendUnchecked | AcceptAnyFirstSequence | LoseOutcome
        | RemoveYoungSegment | PreferDefaults | ExpireByOwnClock | FollowLowerClock | StampByOwnClock
        | FollowClockJump | RemoveUnarchived | RemoveTombstonesEarly | CompactBeyondGoal | ScrubOnlyNewest
        | ReplaceAfterRefusedRead | RestartReplacedReplica | BeginWithNewestRules | GiveUpAllReplicas
        | EndAfterRefusedCheckpoint | LeaveDamage | LeaveHaltedReplica | IgnoreReplicaCount
        | HaltForCoveredDamage | GiveUpWithoutMajority | FoundWithoutSilentHosts | ReplaceNeededDirectory
        | RunRetiredReplicas | IgnoreProducerOwner | EvictActiveProducer | ReferBeforeSync
        | WriteAheadOfAnything | CheckpointOfBuffer | StartChildEarly
        | SplitWithoutProducers | RestoreWithoutKeys | PlainAfterEnable | KeyUsedBeforeSync | RotationDropsKey
        | CompactionKeepsSalt | CompactionWritesPlain | SegmentBeforeKey => Search(None),
        StopForOneGroup | EndAfterRefusedRead
        | EndAfterRefusedWrite => Search(Some(Focus::RefusedOperations)),
        WaitForLostGroup => Search(Some(Focus::OnlyReplicas)),
        AcceptSecondMachine => Search(Some(Focus::SecondMachine)),
        RetryLostStaging | DeleteFilesOfOtherInstall => Search(Some(Focus::Installations)),
        DeleteLogsOfHaltedReplica => Search(Some(Focus::SingleNode)),
        HoldCheckpointsForever => Search(Some(Focus::Repairs)),
        AckCommitEarly | ReadOffsetsUnconfirmed | ForgetMembers | AnswerBeforeSave | AcceptRemovedMember
        | AssignBeforeRelease => Search(Some(Focus::Groups)),
        ServeWhileCutOff => Search(Some(Focus::CutOff)),
        ResumeWithAnyBatch => Search(Some(Focus::Recreation)),
        SpreadOnlyMetaGroup => Search(Some(Focus::Zones)),
        FinishBeforeDecision | DoneBeforeFinish | ForgetEnding | TellZombieEpoch | RepeatAnyEnd
        | AppendAfterFinish | FinishAnyNumber | AbortWithoutAsking | LoseTimersAtStart | RestoreWithoutOpen
        | ExpireOpenProducer | EndAnyNumber | AckAbortedDuplicate | AcceptLateBatch | AcceptLateOffsets
        | ReadStableOffset | SkipSearch | ServeUnsearched | ShowStagedOffsets | RefuseFinish | ForgetFencing
        | CompactAborted | CompactOpen => Search(Some(Focus::Transactions)),
        CheckpointWithoutWaiting | IgnoreRevision | ConfirmBeforeCommit | DeliverBeforeCommit | KeepOldTimer
        | ReleaseAnyLock | NewSequenceForLetter | FinishWithoutLetter | MarkWithoutOffset | SkipByClock
        | LaterLogAtEnd | SkipCompactedJobs | LettersWithoutRights | SplitWithoutQueues
        | ReleaseUnclaimed => Search(Some(Focus::Queues)),

        ReleaseBeforeEnds | CommitOpenTransactions => Search(Some(Focus::Backups)),
        MirrorLateCopy | MirrorWrongMarker | MirrorNoTrim | MirrorLowEpoch | MirrorForgetsProducers
        | MirrorTrustsSource | MirrorNoDeadline | MirrorEarlyOffsets => TwoClusters,
        SkipKeptDataSync => Test("engine/log/tests/scenarios/recovery_under_consensus.rs"),
        ParentBeforeChild => Test("testing/crash/src/workloads/tests.rs"),
        ReportMembersEarly => Test("consensus/raft/src/core/tests/members.rs"),
        SearchOnlyOldEntries => Test("consensus/raft/src/core/tests/memory.rs"),
        RepeatReadNumbers => Test("consensus/raft/src/core/tests/stalls.rs"),
        TimeWithoutTimestamp | ValidationAddsPartitions | FencedAsOldEpoch => ApacheKafka,
        PlaceOnLostGroup => Test("consensus/state/src/cluster/tests.rs"),
        RemoveNodeOfUnstartedGroup | ReplaceBeforeAccepted => Test("consensus/node/src/placement/tests.rs"),
        StartWithoutFirstCheckpoint => Test("consensus/node/src/runtime/replicas/beginning.rs"),
        MistakeLossForOldFiles => Test("consensus/node/src/runtime/start/tests.rs"),
        RefuseRepeatedReplacement => Test("testing/sim/tests/nodes/lost_replicas.rs"),
        DeleteUnusedJobs => Test("testing/sim/tests/nodes/queues.rs"),
        ForgetFetch | KeepCancelledFetch => Test("testing/sim/tests/nodes/staging.rs"),
        SnapshotSkipsSplit | BlankVoterAbstains => Test("testing/sim/tests/nodes/missed_splits.rs"),
        AckOtherRecords | ConditionAtProposal | ConditionBeforeDuplicate => Search(None),
        RetryHashesCiphertext => Test("testing/sim/tests/nodes/encrypted_records.rs"),
        FinishOnlyInParent => Test("testing/sim/tests/nodes/splits.rs"),
        RepairOverReferences => Test("testing/sim/tests/nodes/write_once.rs"),
        RepairByIndexAlone | OpenLogsBeforeRepair => Test("testing/sim/tests/nodes/entry_repair.rs"),
    }
}

/// Name of a defect on the command line.
#[must_use]
pub fn name(defect: Defect) -> String {
    format!("{defect:?}")
}

/// The defect with this name.
///
/// # Errors
/// A message with all names.
pub fn parse(text: &str) -> Result<Defect, String> {
    let known = || Defect::ALL.iter().copied().map(name).collect::<Vec<_>>().join(", ");
    let found = Defect::ALL.iter().copied().find(|defect| name(*defect) == text);
    found.ok_or_else(|| format!("`{text}` is not a defect: choose one of {}", known()))
}

/// How a defect was found.
#[derive(Clone, Debug, Serialize)]
pub struct Detection {
    /// Name of the defect.
    pub defect: String,
    /// The first seed in which a checker found it. `None` if no checker did.
    pub seed: Option<u64>,
    /// The violated property.
    pub checker: Option<&'static str>,
    /// Description of the violation.
    pub seen: Option<String>,
}

/// Simulates the seeds of `focus` with `defect`, starting at 1, until a checker finds it.
#[must_use]
pub fn detect(defect: Defect, focus: Option<Focus>, threads: usize) -> Detection {
    let seeds = (1..=u64::MAX).filter(|seed| has_focus(*seed, focus));
    let last = seeds.take(SEEDS_MAX).last().unwrap_or_default();
    let summary = play_all(&(1..=last), focus, Some(defect), threads);
    // Seeds start in order, so all seeds before the first violation were simulated completely.
    let first = summary.violations.into_iter().next();
    let (seed, violation) = first.map_or((None, None), |(seed, violation)| (Some(seed), Some(violation)));
    Detection {
        defect: name(defect),
        seed,
        checker: violation.as_ref().map(|violation| violation.property),
        seen: violation.map(|violation| violation.seen),
    }
}
