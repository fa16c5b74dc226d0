//! Counts the events that a large run must include: every fault, and every code path that only a
//! fault reaches.
//!
//! A simulation proves nothing about code that it never executes. So each event has a counter,
//! summed over all seeds. A full run fails if one of the counters is 0.

use std::collections::BTreeMap;

/// Defines the counted events: name, name on the screen, description.
macro_rules! counted {
    ($($name:ident $text:literal $meaning:literal,)*) => {
        /// An event that a large run must include.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum CoverageEvent {
            $(#[doc = $meaning] $name,)*
        }

        impl CoverageEvent {
            /// All events.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The name on the screen.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

counted! {
    CutLink "fault.cut_link" "A link was cut in both directions.",
    CutOneWay "fault.cut_one_way" "A link was cut in one direction.",
    Isolate "fault.isolate" "A node lost all links to the others.",
    KillProcess "fault.kill_process" "A process was killed. The page cache remained.",
    LoseUnsynced "fault.lose_unsynced" "A machine lost its power and all unsynced data.",
    CutPower "fault.cut_power" "A machine lost its power. Unsynced data was lost, torn or kept at random.",
    DieInOperation "fault.die_in_operation" "A machine lost its power during a disk operation.",
    CutAllPower "fault.cut_all_power" "All machines lost their power at once.",
    ReviveThenCut "fault.restart_then_cut_power" "A process restarted, answered, and then lost its power.",
    StopNode "fault.stop_node" "A node stopped as a server stops.",
    RefuseDisk "fault.refuse_disk" "A disk refused some operations for a while.",
    FillDisk "fault.fill_disk" "A disk was full for a while.",
    NoVolume "fault.boot_without_volume" "A machine booted without its volume.",
    VolumeAwaited "volumes.awaited" "An empty node waited for its volume, because a group needed that.",
    VolumeReplaced "volumes.replaced" "An empty node replaced its missing volume by itself.",
    RetiredReturned "fault.retired_directory" "A machine booted with a directory that the cluster had retired.",
    RetiredRestarted "volumes.retired_restarted" "A directory started again after it had learned of its retirement.",
    LoseZone "fault.lose_zone" "All machines of a zone lost their power.",
    ZoneSurvived "zones.survived" "All groups had a leader and producers went on while a zone was down.",
    SlowDisksSurvived "zones.survived_on_slow_disks" "The same while all disks were slow.",
    SlowProcessorsSurvived "zones.survived_on_slow_processors" "The same while all nodes were paused again and again.",
    LongCut "fault.long_cut" "Links were cut for longer than a confirmation is valid.",
    RaftLogDamaged "operator.raft_log_damaged" "The raft log of one replica was damaged.",
    EntriesDamaged "fault.entries_damaged_together" "Entries that checkpoints cover were damaged on several nodes at once.",
    UncoveredEntriesDamaged "fault.uncovered_entries_damaged" "Entries after the checkpoints were damaged on several nodes at once.",
    EntriesRepaired "raft_log.entries_repaired" "A node replaced damaged entries by copies from other nodes.",
    EntriesScrubbed "scrub.damaged_entries_found" "A scrub has found damaged entries.",
    StartDamaged "start.covered_damage" "A replica started although entries in its checkpoint were damaged.",
    MajorityDamaged "fault.majority_damaged" "A majority of a group lost its raft logs at once.",
    CheckpointsLost "operator.checkpoints_lost" "The checkpoints of one replica were lost.",
    SegmentDamaged "operator.segment_damaged" "A segment was damaged.",
    BlockUnreadable "operator.block_unreadable" "A block of a segment became unreadable.",
    DamageScrubbed "scrub.damage_found" "A scrub has found damage.",
    FailedRemoved "operator.failed_node_removed" "A failed machine was removed for good.",
    FoundingDisturbed "fault.during_founding" "A node crashed or a link was cut while nodes founded their cluster.",
    FoundingWiped "fault.wipe_during_founding" "A disk was wiped while nodes founded their cluster.",
    SecondMachine "fault.second_machine" "Another machine started with the id of a node that was down.",
    InstallationInterrupted "fault.installation_interrupted" "A node crashed while it installed snapshots.",
    CheckpointsHang "fault.checkpoints_hang" "The checkpoints of a node did not continue for some seconds.",
    ApplyHangs "fault.apply_hangs" "The state machines of a node did not continue for a while.",
    OnlyCopyDamaged "fault.only_copy_damaged" "A single node lost a part of a group.",
    SlowDisk "fault.slow_disk" "A disk was slow for a while.",
    Pause "fault.pause" "A process was paused for a while.",
    JumpClock "fault.jump_clock" "A clock jumped.",
    ClockAhead "fault.clock_ahead" "The only wrong clock was ahead.",
    ClockBehind "fault.clock_behind" "The only wrong clock was behind.",
    AllClocksJump "fault.all_clocks_jump" "All clocks jumped at once.",
    StartDuringJump "time.start_during_jump" "A node started after all clocks had jumped.",
    TimeConfirmed "time.confirmed" "An operator confirmed the time.",
    NodeAdded "operator.node_added" "A new node asked to join.",
    NodeDrained "operator.node_drained" "A node was drained.",
    RemovalRefused "operator.removal_refused" "The cluster rejected the removal of a node with a reason.",
    NodeLeft "operator.node_left" "A node had left the cluster and was switched off.",
    Wiped "operator.disk_lost" "A node lost its disk and joined again.",
    ReplacedInTurn "operator.replaced_in_turn"
        "A node lost its disk as soon as all nodes were ready after the loss of another disk.",
    BeganAnew "operator.rejoined_after_loss"
        "A node with lost replicas gave up its other replicas and joined again.",
    DiskPutBack "operator.old_disk_restored" "An old copy replaced the disk of a node.",
    StaleNode "operator.stale_node" "The cluster told a node that it knows a later start of it.",
    GroupAdded "operator.group_added" "A group was created at run time.",
    RaftLogLost "operator.raft_log_lost" "A node lost its raft log.",
    RaftLogUnreadable "operator.raft_log_unreadable" "A bad block kept the raft log of a node closed.",
    EntryUnreadable "operator.entry_unreadable" "The disk of a node refused to read a raft entry.",
    UnknownSessionIgnored "network.unknown_session_ignored"
        "A message from a session that the catalogue does not know was dropped.",
    MemberAdded "members.added" "A leader added a replica.",
    MemberPromoted "members.promoted" "A leader promoted a learner to a voter.",
    MemberDemoted "members.demoted" "A leader demoted a voter to a learner.",
    MemberRemoved "members.removed" "A leader removed a replica.",
    JointEntered "members.joint_entered" "A group entered a joint configuration.",
    JointLeft "members.joint_left" "A leader left a joint configuration.",
    HandOverToLeave "members.transfer_before_removal"
        "A leader transferred its leadership before its removal.",
    HandOverToPreferred "members.transfer_to_preferred"
        "A leader transferred its leadership to the preferred node.",
    ReplicaPlaced "plan.replica_placed" "The catalogue got a new wanted replica.",
    ReplicaRetired "plan.replica_retired" "The catalogue no longer wants a replica.",
    NodeForgotten "plan.node_removed" "A node without replicas was removed from the cluster.",
    GroupSplit "split.applied" "A group gave logs to a new one.",
    SplitByPlanner "split.by_planner" "The cluster itself had planned a split.",
    ChildSplit "split.of_child" "The child of a split was split.",
    SplitInTransaction "split.in_transaction" "A split moved records of an open transaction.",
    SplitProven "split.before_snapshot" "A replica had to apply a split before it could take a snapshot.",
    SplitMissed "split.missed" "A voter had missed a split, and could vote without data.",
    LogMoved "split.log_moved" "A parent refused an entry for a log of its child.",
    ChildMoved "split.child_moved" "A child got a voter on another node.",
    SplitDisturbed "fault.during_split" "A fault was aimed at a step of a split.",
    ReplicasChanged "balance.replicas_changed" "A channel got another number of replicas.",
    BalancePaused "balance.paused" "An operator paused the balancing.",
    CopiesLimited "balance.copies_limited" "An operator limited the bandwidth of copies.",
    LeadersKeptOff "balance.leaders_kept_off" "An operator kept leaders off a node.",
    LongOutage "fault.long_outage" "A machine was down for longer than the cluster waits for it.",
    Rebuilt "balance.rebuilt" "Replicas of a dead node were rebuilt on others.",
    ReplicaHalted "core.halted" "A replica detected lost state and halted.",
    ReplicaStopped "core.replica_stopped" "A node stopped a replica that is no longer wanted.",
    Transfer "fault.transfer" "A leader was asked to transfer its leadership.",
    MessageLost "network.message_lost" "The network lost a message.",
    AnswerLost "network.answer_lost" "A connection ended after an RPC was executed, before its answer arrived.",
    MessageRepeated "network.message_repeated" "The network delivered a message twice.",
    ConnectionLost "network.connection_lost" "A node lost the connection to another one.",
    Hibernated "core.hibernated" "An idle group hibernated.",
    Woke "core.woken" "A hibernated group woke up.",
    TailFull "core.tail_full" "A follower rejected entries, because too many waited for its disk.",
    MessageRefused "core.message_rejected" "A core rejected a message.",
    FedTogether "core.inputs_batched" "A core processed several inputs at once.",
    Elected "core.elected" "A leader was elected.",
    HandedOver "core.leader_transferred" "A leader transferred its leadership as requested.",
    ReadIndexServed "core.read_index" "A linearizable read was answered.",
    ProposalSuperseded "core.superseded" "Another entry was committed at the index of a proposal.",
    ProposalNotLeader "core.not_leader" "A proposal reached a node that does not lead.",
    ProposalBusy "core.busy" "A proposal or a read was rejected, because too many were waiting.",
    ProposalMayHaveCommitted "core.may_have_committed"
        "The outcome of a proposal became unknown, because a snapshot replaced the log.",
    ProposalDiskFull "core.disk_full" "A batch was rejected, because disks were full.",
    LogTruncated "raft_log.truncated" "Entries of a follower were overwritten.",
    LogRead "raft_log.read" "A leader read entries for a lagging follower from the raft log.",
    LogReadOvertaken "raft_log.read_overtaken"
        "Such entries were compacted before the leader could read them.",
    LogCompacted "raft_log.compacted" "A raft log was compacted.",
    CheckpointWritten "checkpoint.written" "A checkpoint was written.",
    SnapshotExported "snapshot.exported" "A checkpoint was exported as a snapshot.",
    SnapshotFetched "snapshot.fetch_started" "A replica started to fetch a snapshot.",
    SnapshotFromOther "snapshot.from_other" "A node other than the leader sent parts of a snapshot.",
    SnapshotInterrupted "snapshot.interrupted" "A snapshot transfer was interrupted.",
    SnapshotStaged "snapshot.staged" "A snapshot was completely staged.",
    SnapshotReused "snapshot.reused_files" "A snapshot reused existing files.",
    SnapshotGivenUp "snapshot.given_up" "A snapshot transfer was given up.",
    SnapshotInstalled "snapshot.installed" "A replica installed a snapshot.",
    SnapshotFinished "snapshot.finished_at_start"
        "A start completed an installation that a crash had interrupted.",
    StartWhole "start.log_complete"
        "A replica started with a raft log that continues where its checkpoint ends.",
    StartBlank "start.blank" "A replica started without any data.",
    StartAgain "start.at_run_time" "A replica was started at run time with its existing data.",
    StartGenesis "start.genesis" "A replica of a new group started with its first checkpoint.",
    StartEmpty "start.log_empty" "A replica started without entries.",
    Buffered "segments.buffered" "A node kept frames in a write buffer.",
    TailCached "segments.tail_cached" "A reader got batches from the tail cache.",
    Bundled "raft_log.bundled" "One entry had the batches of several logs.",
    WrittenOnce "raft_log.written_once" "A node wrote batches only into segments.",
    StartWithReferences "recovery.references" "A replica started with a raft log that refers to segments.",
    RecoveryKept "recovery.frames_kept" "A start kept frames above the checkpoint.",
    RecoveryReplayed "recovery.frames_confirmed" "Replayed entries confirmed kept frames.",
    RecoveryCut "recovery.torn_tail_cut" "A start truncated a torn tail.",
    SegmentSealed "segment.sealed" "A segment was sealed.",
    Acknowledged "client.acknowledged" "A batch was acknowledged.",
    Duplicate "client.duplicate" "A retry was recognised as a duplicate.",
    GivenUp "client.given_up" "A producer gave up a batch and continued with a new producer id.",
    OutOfOrder "client.out_of_order" "A batch arrived before its predecessor.",
    Resumed "client.resumed" "A producer continued in a log that did not know it.",
    ClosedRefused "client.log_closed" "A batch for a deleted generation was rejected.",
    CorruptRefused "client.corrupt_batch" "A batch was rejected that was damaged on its way.",
    WideProduce "client.wide_produce" "A request had batches for several partitions.",
    Disconnected "client.disconnected" "A client closed a connection that was broken or silent.",
    LateRequest "client.late_request" "A request arrived after its client had closed the connection.",
    GuestAllowed "access.allowed" "A user with a permission was served.",
    GuestDenied "access.denied" "A user without a permission was denied.",
    ChangeAudited "access.audited" "A record of the audit log was compared with the confirmed changes.",
    ClassicAssigned "group.classic_assigned" "A member of a classic group got its assignment.",
    ConsumerAssigned "group.consumer_assigned" "A member of a consumer protocol group got more partitions.",
    MemberCrashed "group.member_crashed" "A member ended without leaving its group.",
    MemberExpelled "group.member_expelled" "A member learned that its group had gone on without it.",
    MemberTakenOver "group.member_taken_over" "A new coordinator accepted the heartbeat of a member of the last one.",
    Committed "group.committed" "A commit of a member was acknowledged.",
    OffsetsReset "group.offsets_reset" "A tool changed the offsets of a group without members.",
    OffsetRead "group.offset_read" "A committed offset was read.",
    OffsetContinued "group.offset_continued" "An offset was read whose channel was created again since its commit.",
    TransactionCommitted "transaction.committed" "A transaction was committed.",
    TransactionAborted "transaction.aborted" "A client aborted its transaction.",
    TransactionTimedOut "transaction.timed_out" "A timer aborted a transaction.",
    TransactionFenced "transaction.fenced" "A new epoch aborted a transaction.",
    FinishedElsewhere "transaction.finished_elsewhere" "A group other than the coordinator finished its part.",
    WriteOvertaken "transaction.write_overtaken" "A write was refused, because its transaction had just ended.",
    OtherRecordsRefused "client.other_records" "A batch was refused that had the sequence numbers of other records.",
    Forged "fault.forged_batch" "A log stored a batch with a producer id that its principal had not got.",
    KeyRepeated "append.key_repeated" "A repeated append with an idempotency key got its first offsets.",
    ConditionMet "condition.met" "A log stored a conditional batch of an idempotent producer.",
    ConditionFailed "condition.conflict" "Such a batch met a conflict.",
    ConditionRepeated "condition.repeated" "The retry of such a batch was a success, although the log had grown.",
    SequenceReused "condition.sequence_reused" "A log stored a batch with the sequence number of one that had met a conflict.",
    HeaderTested "condition.header_tested" "A batch met a conflict because of the offsets in its headers.",
    HeaderIgnored "condition.header_ignored" "A channel without the setting stored a batch against its headers.",
    PostMet "condition.post_met" "A conditional append with an idempotency key was stored.",
    PostFailed "condition.post_conflict" "Such an append met a conflict.",
    ProducersFull "full.producers" "A principal had its share of the producers of a log.",
    IdEvicted "full.transactional_ids" "A client found its transactional id evicted.",
    ProducersEvicted "producers.evicted" "A crowded log evicted its idle producers.",
    ZombieRefused "transaction.zombie_refused" "A client learned that its epoch was fenced.",
    RepetitionDemanded "transaction.repetition_demanded" "A client had to show that its request was not a late one.",
    AbortedHidden "transaction.aborted_hidden" "A committed read had a replacement for an aborted batch.",
    OutcomeSearched "transaction.outcome_searched" "A committed read had batches before the listed aborts.",
    StagedOffsetRead "transaction.offset_read" "An offset was read that a transaction had committed.",
    Delivered "queue.delivered" "A worker got a record for the first time.",
    Redelivered "queue.redelivered" "A record was delivered again.",
    SuspectDelivered "queue.suspect_delivered" "A record was delivered after a worker had disappeared with it.",
    LastAttempt "queue.last_attempt" "A record was delivered alone, because its next failure could be its last.",
    AcknowledgedWithTake "queue.acknowledged_with_take" "One request acknowledged records and asked for others.",
    SessionClosed "queue.session_closed" "A worker closed its session, which returned a record without a failure.",
    RecordAccepted "queue.accepted" "A worker accepted a record.",
    AcceptedAtNewLeader "queue.accepted_at_new_leader" "A worker accepted a record that an earlier leader had locked.",
    RecordReleased "queue.released" "A worker released a record.",
    RecordRejected "queue.rejected" "A worker rejected a record.",
    RecordReturned "queue.returned" "A worker returned a record without a failure.",
    LockRenewed "queue.lock_renewed" "A worker renewed a lock.",
    LockExpired "queue.lock_expired" "The lock of a worker expired.",
    LockLost "queue.lock_lost" "An acknowledgement was refused, because its lock had ended.",
    LocksAtLimit "queue.locks_at_limit" "A queue had as many locks as its group allows.",
    QueueFull "full.queue" "A queue had as many unfinished records as the nodes allow.",
    DeliveryLost "queue.delivery_lost" "A lock ended whose record no node had sent.",
    SessionEnded "queue.session_ended" "A lock ended with its session.",
    SessionLost "queue.session_lost" "A leader ended the lock of a session that it did not have.",
    StaleChange "queue.stale_change" "Apply refused a change that was decided for another state.",
    BackedOff "queue.backed_off" "A record was delivered after a back-off.",
    DelayedTaken "queue.delayed_taken" "A queue took a delayed record that it had passed.",
    DelayedSearched "queue.delayed_searched" "It did so with more delayed records than a node caches.",
    KeyWaited "queue.key_waited" "A record waited for an earlier one with its key.",
    AbortedSkipped "queue.aborted_skipped" "A queue of committed records passed an aborted one.",
    RecordFiltered "queue.record_filtered" "The filter of a share group skipped a record.",
    RecordUnclaimed "queue.record_unclaimed" "A queue reported a record that every group had skipped.",
    RecordRemoved "queue.record_removed" "Retention, a trim or compaction removed an unfinished record.",
    RecordGivenUp "queue.given_up" "A dead record was finished.",
    LetterWritten "queue.letter_written" "A dead letter was written.",
    LettersRepeated "queue.letters_repeated" "A batch of dead letters was recognised as a duplicate.",
    LettersWaited "queue.letters_waited" "A description showed dead records whose letters could not be written.",
    LettersDenied "queue.letters_denied" "A record died while the principal of its letter lacked a right.",
    ReportWritten "queue.report_written" "A dead letter had the report of a worker.",
    LetterRetried "queue.letter_retried" "An operator retried a dead letter.",
    LetterDiscarded "queue.letter_discarded" "An operator discarded a dead letter.",
    CopyDelivered "queue.copy_delivered" "A retried record was delivered although its log may have lost it.",
    LaterLog "queue.later_log" "A queue began in a log that was created after the subscription.",
    FinishedRemoved "queue.finished_removed" "A log removed records that all its queues had finished.",
    PartitionsAdded "channel.partitions_added" "A channel got more partitions.",
    Created "channel.created" "A channel was created.",
    Deleted "channel.deleted" "A channel was deleted.",
    Recreated "channel.recreated" "A channel was created with the name of a deleted one.",
    CopiesAsked "channel.replicas_requested" "A channel was created with a requested number of replicas.",
    ProducersExpired "channel.producers_expired" "A leader expired the idle producers of a log.",
    CursorSet "channel.cursor_set" "A cursor was set.",
    CursorDeleted "channel.cursor_deleted" "A cursor was deleted.",
    UserSet "access.user_set" "A user was added, or got a new password.",
    AccessChanged "access.changed" "A user was removed, or a permission was changed.",
    Trimmed "channel.trimmed" "A log was trimmed.",
    Purged "channel.purged" "A log was purged.",
    ExpiredByAge "channel.expired_by_age" "A log has removed records that `retention.ms` does not keep.",
    ExpiredBySize "channel.expired_by_size" "A log has removed records that `retention.bytes` does not keep.",
    ExpiredByCount "channel.expired_by_count" "A log has removed records that `retention.records` does not keep.",
    UnusedDeleted "channel.unused_deleted" "The cluster has deleted a channel that nobody used.",
    RemovedByDefault "channel.removed_by_default" "A default for a prefix has removed records.",
    SettingChanged "channel.setting_changed" "A setting has changed for a channel with records.",
    DelayRefused "client.delay_refused" "A channel refused a delivery time beyond its retention.",
    Throttled "client.throttled" "A request waited for its quota.",
    Upgraded "start.upgraded" "A node started with a newer release than before.",
    OnlyArchived "archive.removed_from_nodes" "The nodes have removed records that the archive keeps.",
    ArchiveRead "archive.read" "Records were read that only the archive had.",
    ClusterSettingChanged "cluster_settings.changed" "An operator has changed cluster settings.",
    ClusterSettingRefused "cluster_settings.refused" "A change of cluster settings has failed.",
    BackupTaken "backup.complete" "A backup was complete.",
    ScheduledBackupTaken "backup.scheduled" "The nodes have completed a backup of their schedule.",
    BackupFailed "backup.failed" "A backup has failed.",
    BackupRestored "backup.restored" "A new cluster got the records of a backup.",
    TransactionRestored "backup.transaction_restored" "A restore had a committed transaction.",
    TransactionEndedByRestore "backup.transaction_aborted" "A restore aborted a transaction that was open in its backup.",
    OffsetRestored "backup.offset_restored" "A restore had a committed offset.",
    JobRestored "backup.job_restored" "A restored queue had an unfinished job.",
    DeadLetterRestored "backup.dead_letter_restored" "A restored queue had a dead letter.",
    Encrypted "keys.batch_encrypted" "A batch with the marker was stored encrypted.",
    StoredPlain "keys.plain_before_enable" "A batch was stored plain, before its cluster encrypted.",
    EncryptedDuplicate "keys.duplicate" "An encrypted retry was recognised as a duplicate.",
    EncryptedAgain "keys.compacted" "Compaction has encrypted the rest of a batch.",
    KeysRotated "keys.rotated" "A rotation to a new master key has ended.",
    KeyRetired "keys.retired" "A master key was retired.",
    KeysRepeated "keys.command_repeated" "A command about keys has failed, and was repeated.",
    RestoredAfterRetire "keys.restored_after_retire" "A backup was restored without any master key of its time.",
    KeysDisturbed "fault.during_key_change" "A crash was aimed at a step of a command about keys.",
    WrongMasterKey "fault.wrong_master_key" "A start with a wrong master key, or none, was refused.",
    KeyFileDamaged "fault.key_file_damaged" "A key file was damaged or lost.",
    CompactionBegun "compaction.goal_set" "The replicas of a log had to compact it.",
    TombstonesRemoved "compaction.tombstones_removed" "They had to remove tombstones, too.",
    CompactedRead "compaction.read" "A complete log was read of which compaction had removed records.",
    SegmentEnded "channel.segment_ended" "A segment that was not full has ended because of its age or records.",
}

/// How often each event occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<CoverageEvent, u64>,
}

impl Coverage {
    /// Counts one occurrence of an event.
    pub fn note(&mut self, what: CoverageEvent) {
        self.add(what, 1);
    }

    /// Counts `times` occurrences of an event.
    pub fn add(&mut self, what: CoverageEvent, times: u64) {
        if times > 0 {
            let count = self.counts.entry(what).or_insert(0);
            *count = count.saturating_add(times);
        }
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (what, times) in &other.counts {
            self.add(*what, *times);
        }
    }

    /// How often the event occurred.
    #[must_use]
    pub fn of(&self, what: CoverageEvent) -> u64 {
        self.counts.get(&what).copied().unwrap_or(0)
    }

    /// The count of each event by name, including the events that never occurred.
    #[must_use]
    pub fn by_name(&self) -> BTreeMap<&'static str, u64> {
        CoverageEvent::ALL.iter().map(|what| (what.name(), self.of(*what))).collect()
    }

    /// The names of the events that never occurred.
    #[must_use]
    pub fn never(&self) -> Vec<&'static str> {
        CoverageEvent::ALL.iter().filter(|what| self.of(**what) == 0).map(|what| what.name()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn events_that_never_occurred_are_listed() {
        let mut coverage = Coverage::default();
        for what in CoverageEvent::ALL.iter().filter(|what| **what != CoverageEvent::Purged) {
            coverage.note(*what);
        }

        assert_eq!(coverage.never(), [CoverageEvent::Purged.name()]);
        let mut sum = Coverage::default();
        sum.add(CoverageEvent::Purged, 2);
        sum.merge(&coverage);
        assert!(sum.never().is_empty());
        assert_eq!(sum.of(CoverageEvent::Purged), 2);
    }

    #[test]
    fn each_event_has_its_own_name() {
        let names: BTreeSet<_> = CoverageEvent::ALL.iter().map(|what| what.name()).collect();
        assert_eq!(names.len(), CoverageEvent::ALL.len());
    }
}
