//! The state machine of a *data group*, a raft group that stores partition logs. It has these logs, their
//! producers, and the list of deleted channels whose logs it has closed.
//!
//! All replicas of a log must store the same bytes at the same offsets. So an outcome depends only on the
//! entry and on this machine:
//! - An append needs an open log. The producer table detects retries. A new batch gets the next offsets, a
//!   leader epoch (`epoch_base` plus the entry's term), and an append time that never decreases within the
//!   log. The batch is written to its segment without a sync: until the next checkpoint, the raft log is the
//!   durable copy.
//! - A cursor is a named position in a log. It is deleted with the log.
//! - The offsets of a consumer group may be of any log in the cluster ([`crate::groups`]).
//! - A closed log leaves its end offset and the names of its cursors. If a channel of the same name is
//!   created later, its log continues there, on this raft group or on another.
//! - Opening, closing, trimming, expiring producers and setting cursors are idempotent.
//!
//! After a restart, the entries after the checkpoint are applied again. The storage engine finds their
//! batches in the segments, compares them, and writes only the missing batches.
//!
//! This file opens and closes logs, and passes every other command to its feature: [`crate::logs`],
//! [`crate::groups`], [`crate::transactions`], [`crate::mirrors`] or [`crate::queues`].
//!
//! Not here: deleting the files of closed logs ([`crate::machine::Machines::checkpoint_done`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::channels::{CURSORS_CONTINUED_MAX, Ends, LogEnd, RecentEnds};
use crate::checkpoint::data::{DataState, LOGS_PER_GROUP_MAX};
use crate::checkpoint::early_syncs::{EarlySync, UnsyncedBytes};
use crate::command::{Command, items};
use crate::groups::{ConsumerCommand, ConsumerGroups};
use crate::logs::{
    Append, CURSORS_PER_GROUP_MAX, CURSORS_PER_LOG_MAX, ClosedGenerations, Expiry, GroupProducers,
    IdempotencyKeys, LogCommand, Marks, OpenLog, Producers, SharedMarks, SharedProducers, expire_before,
};
use crate::queues::{Queues, SharedQueues};
use crate::splits::{FirstCheckpoint, Splits};
use crate::transactions::{SharedTransactions, TransactionCommand, TransactionState};
use tidelog_consensus::invariants::{GroupInvariant, at_most};
use tidelog_engine::log::{LogError, LogWriter, SyncJob};
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, LogState, LogToOpen};
use tidelog_engine::seeded;
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{Generation, GroupId, LeaderEpoch, LogId, Offset, Partition, TimestampMs};

use super::error::ApplyError;
use super::readers::LogReaders;
use crate::outcome::{Outcome, Refusal};

/// The logs that are damaged on this node, each with its damaged ranges.
pub(super) type DamagedRanges = BTreeMap<LogId, Vec<Range<Offset>>>;

/// Adds the damaged ranges that a closed machine knew to the checkpoint from which it is restored. That
/// checkpoint may be older than the damage, or come from another node. What it does not cover is
/// written again from the raft log.
pub(super) fn with_damage(mut checkpoint: Checkpoint, closed: &DamagedRanges) -> Checkpoint {
    for log in &mut checkpoint.logs {
        let end = log.state.end;
        let known = closed.get(&log.log).into_iter().flatten();
        let covered = known.filter(|range| range.start < end).map(|range| range.start..range.end.min(end));
        let missing: Vec<_> = covered.filter(|range| !log.damage.contains(range)).collect();
        log.damage.extend(missing);
    }
    checkpoint
}

pub(crate) fn leader_epoch(config: LogConfig, at: EntryId) -> Option<LeaderEpoch> {
    let term = i32::try_from(at.term.get()).ok()?;
    config.epoch_base.checked_add(term).map(LeaderEpoch)
}

/// More bytes than a quick task may write to one log.
const SMALL_TASK_BYTES: u64 = 1 << 20;

/// The state machine of one data group. See the module documentation.
#[derive(Debug)]
pub(crate) struct DataMachine {
    pub(crate) group: GroupId,
    pub(crate) engine: Arc<Engine>,
    pub(crate) readers: LogReaders,
    pub(crate) logs: BTreeMap<LogId, OpenedLog>,
    closed: ClosedGenerations,
    /// The ends of closed logs, for the name's next generation.
    ends: RecentEnds<Generation>,
    /// Logs that were closed after the last checkpoint was taken. That checkpoint still names them.
    leaving: BTreeSet<LogId>,
    /// The consumer groups whose offsets this raft group stores.
    pub(crate) consumers: ConsumerGroups,
    pub(crate) transactions: SharedTransactions,
    pub(crate) queues: SharedQueues,
    pub(crate) splits: Arc<Splits>,
    /// The first checkpoints of the children that were split off since the restore.
    pub(crate) children: Vec<FirstCheckpoint>,
    /// Number of cursors in all logs.
    pub(crate) cursors: usize,
    /// Logs with producers to expire.
    pub(crate) expiring: BTreeSet<LogId>,
    pub(crate) producers: GroupProducers,
    pub(crate) keys: IdempotencyKeys,
    /// Logs to be synced before the next checkpoint.
    pub(crate) to_sync: BTreeSet<LogId>,
    /// The outcomes of the first appends of the next entry, if the disk has refused a later one.
    pub(crate) bundle_outcomes: Vec<Outcome>,
}

#[derive(Debug)]
pub(crate) struct OpenedLog {
    pub(crate) writer: LogWriter,
    pub(crate) producers: SharedProducers,
    pub(crate) expiry: Expiry,
    pub(crate) marks: SharedMarks,
    /// Append time of the last batch. It never decreases.
    pub(crate) append_time: TimestampMs,
    pub(crate) unsynced: UnsyncedBytes,
}

impl DataMachine {
    /// Restores a machine from a checkpoint.
    pub(super) fn restore(
        engine: Arc<Engine>,
        readers: LogReaders,
        Checkpoint { group, applied, logs, state, .. }: Checkpoint,
    ) -> Result<Self, ApplyError> {
        let bad_state = |what| ApplyError::BadState { group, applied, what };
        let DataState {
            closed,
            ends,
            consumers,
            mut marks,
            transactions,
            mut in_logs,
            queues,
            mut producers,
            splits,
            keys,
        } = DataState::decode_checked(&state, applied.index, &logs).map_err(bad_state)?;

        let consumers = ConsumerGroups::new(consumers);
        let transactions = SharedTransactions::new(transactions);
        let queues = SharedQueues::new(queues);
        let splits = Arc::new(splits);
        readers.publish_splits(group, Arc::clone(&splits));
        readers.publish_group(group, Some((consumers.clone(), transactions.clone(), queues.clone())));

        let mut machine = Self {
            group,
            engine,
            readers,
            logs: BTreeMap::new(),
            closed,
            ends,
            leaving: BTreeSet::new(),
            consumers,
            transactions,
            queues,
            splits,
            children: Vec::new(),
            cursors: 0,
            expiring: BTreeSet::new(),
            producers: GroupProducers::default(),
            keys: if seeded!(RestoreWithoutKeys) { IdempotencyKeys::default() } else { keys },
            to_sync: BTreeSet::new(),
            bundle_outcomes: Vec::new(),
        };

        let (leaving, logs): (Vec<_>, Vec<_>) = logs.into_iter().partition(|log| log.closed);
        machine.leaving.extend(leaving.iter().map(|log| log.log));
        let wanted: Vec<LogToOpen<'_>> = logs
            .iter()
            .map(|log| LogToOpen { log: log.log, config: log.config, state: Some(&log.state) })
            .collect();
        let opened = machine.engine.open_logs(&wanted);

        for (log, opened) in logs.into_iter().zip(opened) {
            let (writer, _) = opened.map_err(|source| machine.cannot(log.log, "open the log", source))?;
            writer.restore_damage(&log.damage);
            writer.restore_compacted(log.compacted);
            if seeded!(RestoreWithoutOpen) {
                in_logs.remove(&log.log);
            }

            writer.restore_transactions(in_logs.remove(&log.log).unwrap_or_default());
            let marks = marks.remove(&log.log).unwrap_or_default();
            let owned = producers.remove(&log.log).unwrap_or_default();
            let known = Producers { unowned: log.producers, owned, copied_to: marks.mirror.copied_to };
            let known = if seeded!(DropProducerState) { Producers::default() } else { known };
            machine.admit(log.log, writer, known, log.state.append_time, marks);
        }

        if marks.is_empty() && in_logs.is_empty() && producers.is_empty() {
            debug_assert!(machine.has_state(&state), "a restore loses nothing of its checkpoint");
            Ok(machine)
        } else {
            let problem = "of a log that is not open";
            Err(bad_state(MalformedField { field: "marks", problem }))
        }
    }

    /// Whether this machine has exactly the encoded `state` of a checkpoint. Only for assertions.
    fn has_state(&self, state: &[u8]) -> bool {
        DataState::decode(state).is_ok_and(|mut stored| {
            // An unsafe recovery may store empty items, which `DataMachine::state` leaves out.
            stored.marks.retain(|_, marks| *marks != Marks::default());
            stored.in_logs.retain(|_, known| *known != LogTransactions::default());
            stored.producers.retain(|_, owned| !owned.is_empty());
            stored == self.state()
        })
    }

    fn admit(
        &mut self,
        log: LogId,
        writer: LogWriter,
        producers: Producers,
        append_time: TimestampMs,
        marks: Marks,
    ) {
        self.cursors += marks.cursors.len();
        let marks = SharedMarks::new(marks);
        let expiry = Expiry::of(&producers);
        self.producers.add(producers.counts());

        let producers = SharedProducers::new(producers);
        let unsynced = UnsyncedBytes::default();
        self.readers.insert(log, writer.reader(), marks.clone(), producers.clone());
        let opened = OpenedLog { writer, producers, expiry, marks, append_time, unsynced };
        self.logs.insert(log, opened);
        self.watch_producers(log);
    }

    /// Notes whether a log has producers to expire.
    pub(crate) fn watch_producers(&mut self, log: LogId) {
        let Some(opened) = self.logs.get_mut(&log) else { return };
        let producers = opened.producers.view();
        if !self.expiring.contains(&log) && opened.expiry.is_due(&producers, opened.append_time) {
            self.expiring.insert(log);
        }
    }

    /// Subtracts the cursors that the entry `at` has deleted from the count.
    pub(crate) fn uncount_cursors(&mut self, at: EntryId, deleted: usize) -> Result<(), ApplyError> {
        let counted = at_most(GroupInvariant::CursorsCounted, deleted, self.cursors);
        counted.map_err(|found| found.of(self.group, at.index))?;
        self.cursors -= deleted;
        Ok(())
    }

    /// Whether the log is open.
    pub(crate) fn is_open(&self, log: LogId) -> bool {
        self.logs.contains_key(&log)
    }

    /// Whether the log is open and its active segment has space for `bytes` and many more small
    /// batches.
    pub(super) fn has_space(&self, log: LogId, bytes: u64) -> bool {
        self.logs
            .get(&log)
            .is_some_and(|opened| opened.writer.fits_active_segment(bytes.saturating_add(SMALL_TASK_BYTES)))
    }

    /// The last leader epoch of a generation, if it is closed here permanently.
    pub(super) fn closed(&self, generation: Generation) -> Option<LeaderEpoch> {
        if self.logs_of(generation).next().is_some() { None } else { self.closed.last_epoch(generation) }
    }

    /// The ends of a generation's closed logs. `None` if it had none here, or if all of them
    /// ended at offset 0 without cursors.
    pub(super) fn ends(&self, generation: Generation) -> Option<&Ends> {
        self.ends.get(&generation)
    }

    fn logs_of(&self, generation: Generation) -> impl Iterator<Item = LogId> {
        let first = LogId { generation, partition: Partition(0) };
        let last = LogId { generation, partition: Partition(u32::MAX) };
        self.logs.range(first..=last).map(|(log, _)| *log)
    }

    /// Applies `command` of the entry `at`.
    ///
    /// # Errors
    /// This replica cannot write. The entry was not applied, or only a part of its bundle.
    pub(super) fn apply(&mut self, at: EntryId, command: Command) -> Result<Outcome, ApplyError> {
        debug_assert!(
            self.bundle_outcomes.is_empty() || matches!(command, Command::Bundle { .. }),
            "an interrupted bundle continues before any other entry"
        );

        match command {
            Command::Append { log, append_time, batch } => {
                self.append(log, None, None, Append { at, append_time, owner: None, batch })
            }
            Command::Resume { log, append_time, inherited, batch } => {
                self.append(log, Some(inherited), None, Append { at, append_time, owner: None, batch })
            }
            Command::AppendAs { log, append_time, owner, resumes, batch } => {
                self.append(log, resumes, None, Append { at, append_time, owner: Some(owner), batch })
            }
            Command::AppendOnce { log, append_time, owner, key, batch } => {
                self.append_once(log, owner, key, None, Append { at, append_time, owner: Some(owner), batch })
            }
            Command::AppendIf { log, append_time, owner, end, key, resumes, batch } => {
                let append = Append { at, append_time, owner: Some(owner), batch };
                match key {
                    Some(key) => self.append_once(log, owner, key, Some(end), append),
                    None => self.append(log, resumes, Some(end), append),
                }
            }
            Command::Bundle { appends, batches } => self.apply_bundle(at, &appends, batches),
            Command::ReserveKey { log, owner, key } => Ok(self.reserve_key(at, log, owner, key)),
            Command::ExpireKeys { last } => {
                self.keys.expire(last);
                Ok(Outcome::KeysExpired)
            }
            Command::OpenLogs { logs } => self.open_logs(&logs),
            Command::Copy { log, append_time, base, chain, after, batch } => {
                self.copy(log, base, chain, after, Append { at, append_time, owner: None, batch })
            }
            Command::Mirror { log, append_time, copy, batches } => {
                self.mirror(log, &copy, Append { at, append_time, owner: None, batch: batches })
            }
            Command::Mirrors(command) => self.apply_to_mirrors(at, command),
            Command::CloseLogs { generations } => self.close_logs(at, &generations),
            Command::Log { log, command } => self.apply_to_log(at, log, command),
            Command::Checkpoint => Ok(Outcome::CheckpointDue),
            Command::Consumers { term, .. } if term != at.term => {
                Ok(Outcome::Refused(Refusal::NotCoordinator))
            }
            Command::Consumers { command: ConsumerCommand::Stage { name, claim, permit, set }, .. } => {
                self.stage(at, name, claim, &permit, set)
            }
            Command::AppendInTransaction { log, append_time, owner, permit, resumes, batch } => self
                .append_in_transaction(
                    log,
                    &permit,
                    resumes,
                    Append { at, append_time, owner: Some(owner), batch },
                ),
            Command::Transactions(command) => {
                let is_finish = matches!(command, TransactionCommand::Finish(_));
                let outcome = self.apply_transactions(at, command)?;
                debug_assert!(
                    !is_finish || outcome == Outcome::TransactionsChanged,
                    "a participant never refuses a decision"
                );
                Ok(outcome)
            }
            Command::Queues(command) => {
                if let Some(refusal) = command.find_in_logs(|log| self.moved(log)) {
                    return Ok(Outcome::Refused(refusal));
                }

                let end_of = |log| self.logs.get(&log).map(|opened| opened.writer.state().end);
                Ok(self.queues.change(|queues| queues.apply(at.index, command, end_of)))
            }
            Command::Consumers { command, .. } => Ok(self.consumers.apply(command)),
            // `Machines` raises the apply version of every raft group itself, and has the members for a
            // split.
            Command::Meta(_) | Command::Split(_) | Command::RaiseApplyVersion { .. } => {
                Ok(Outcome::Refused(Refusal::WrongGroup { group: self.group }))
            }
        }
    }

    /// Logs with producers to expire or to evict, each with the command that removes those that are silent from now on.
    pub(super) fn expiring(&self) -> impl Iterator<Item = (LogId, LogCommand)> {
        let expired = self.expiring.iter().filter_map(|log| {
            Some((
                *log,
                LogCommand::ExpireProducers { before: expire_before(self.logs.get(log)?.append_time) },
            ))
        });

        let kept = self.producers.kept_per_log(self.logs.len());
        let crowded = self.logs.iter().filter(move |(_, opened)| opened.producers.view().is_crowded(kept));
        expired.chain(
            crowded
                .map(|(log, opened)| (*log, LogCommand::EvictProducers { below: opened.writer.state().end })),
        )
    }

    pub(crate) fn not_open(&self, log: LogId) -> Outcome {
        Outcome::Refused(self.moved(log).unwrap_or(match self.closed.last_epoch(log.generation) {
            Some(_) => Refusal::LogClosed { log },
            None => Refusal::LogUnknown { log },
        }))
    }

    /// The refusal for a log that a split has taken away.
    pub(crate) fn moved(&self, log: LogId) -> Option<Refusal> {
        self.splits.child_with(log).map(|group| Refusal::LogMoved { log, group })
    }

    /// Takes an open log out of this machine, in the entry `at`. Its files, queues and idempotency keys stay.
    pub(crate) fn release(&mut self, at: EntryId, log: LogId) -> Result<Option<OpenedLog>, ApplyError> {
        let Some(opened) = self.logs.remove(&log) else { return Ok(None) };
        self.readers.remove(log);
        self.uncount_cursors(at, opened.marks.read(|marks| marks.cursors.len()))?;
        self.expiring.remove(&log);
        self.producers.subtract(opened.producers.view().counts());
        Ok(Some(opened))
    }

    fn cannot(&self, log: LogId, action: &'static str, source: LogError) -> ApplyError {
        ApplyError::CannotChange { group: self.group, log, action, source }
    }

    /// The part of the machine's state that the checkpoint does not store with its logs.
    pub(crate) fn state(&self) -> DataState {
        let marks = self.logs.iter().map(|(log, opened)| (*log, opened.marks.read(Marks::clone)));
        let marks = marks.filter(|(_, marks)| *marks != Marks::default()).collect();
        let closed = self.closed.clone();
        let ends = self.ends.clone();
        let in_logs =
            self.logs.iter().map(|(log, opened)| (*log, opened.writer.transactions(LogTransactions::clone)));
        let in_logs = in_logs.filter(|(_, known)| *known != LogTransactions::default()).collect();
        let transactions = self.transactions.read(TransactionState::clone);
        let queues = self.queues.read(Queues::clone);
        let producers = self.logs.iter().map(|(log, opened)| (*log, opened.producers.view().owned.clone()));
        let producers = producers.filter(|(_, owned)| !owned.is_empty()).collect();
        let consumers = self.consumers.all();
        let splits = Splits::clone(&self.splits);
        let keys = self.keys.clone();
        DataState { closed, ends, consumers, marks, transactions, in_logs, queues, producers, splits, keys }
    }

    /// The logs for a checkpoint, and the syncs that must finish before it is written.
    pub(crate) fn checkpoint(&self) -> (Vec<LogCheckpoint>, Vec<(LogId, SyncJob)>) {
        // The seeded defect must reach the disk, because it proves the enumeration of crash states.
        debug_assert!(
            self.logs.values().all(|opened| !opened.writer.has_buffer()) || seeded!(CheckpointOfBuffer),
            "a checkpoint names only frames that are in files"
        );

        let logs = self.logs.iter().map(|(log, opened)| LogCheckpoint {
            log: *log,
            config: opened.writer.config(),
            state: opened.writer.state(),
            producers: opened.producers.view().unowned.clone(),
            damage: opened.writer.file_damage(),
            compacted: opened.writer.compacted(),
            closed: false,
        });
        let syncs = self.logs.iter().map(|(log, opened)| (*log, opened.writer.sync_target()));
        (logs.collect(), syncs.collect())
    }

    /// Syncs for the logs that have written a full piece since the last call.
    pub(crate) fn early_syncs(&mut self) -> Vec<EarlySync> {
        let due = std::mem::take(&mut self.to_sync).into_iter();
        let sync = |log| {
            let job = self.logs.get(&log)?.writer.sync_target();
            Some(EarlySync { group: self.group, log, job })
        };
        due.filter_map(sync).collect()
    }

    /// All logs that may have files here: open logs, and closed ones whose files are not deleted
    /// yet.
    pub(super) fn all_logs(&self) -> Vec<LogId> {
        let all: BTreeSet<LogId> = self.leaving.iter().chain(self.logs.keys()).copied().collect();
        all.into_iter().collect()
    }

    /// The damage of the open logs.
    pub(crate) fn damage(&self) -> DamagedRanges {
        let open = self.logs.iter().map(|(log, opened)| (*log, opened.writer.file_damage()));
        open.filter(|(_, ranges)| !ranges.is_empty()).collect()
    }

    /// Deletes the files of those `logs` that are not open here.
    pub(super) fn remove_missing(&mut self, logs: &[LogId]) -> Result<(), ApplyError> {
        self.leaving.extend(logs.iter().filter(|log| !self.logs.contains_key(log)));
        self.remove_closed()
    }

    /// Deletes the files of closed logs. The engine unlinks a file once no kept checkpoint names
    /// it.
    pub(crate) fn remove_closed(&mut self) -> Result<(), ApplyError> {
        while let Some(log) = self.leaving.first().copied() {
            self.engine
                .remove_log_of(self.group, log)
                .map_err(|source| self.cannot(log, "remove the closed log", source))?;
            self.leaving.remove(&log);
        }
        Ok(())
    }
}

impl Drop for DataMachine {
    fn drop(&mut self) {
        for log in self.logs.keys() {
            self.readers.remove(*log);
        }
        self.readers.publish_group(self.group, None);
    }
}

// Opens and closes the logs of a data group.
//
// Both are idempotent, and a closed log never opens again. A closed log leaves its end offset and the names
// of its cursors (`LogEnd`). The catalogue passes them to the name's next generation, whose log may be on
// another raft group.
impl DataMachine {
    pub(crate) fn open_logs(&mut self, logs: &[OpenLog]) -> Result<Outcome, ApplyError> {
        // A generation with open logs is not closed, however old it is. So it can get more partitions.
        let is_new = |open: &&OpenLog| {
            !self.is_open(open.log)
                && self.closed(open.log.generation).is_none()
                && self.moved(open.log).is_none()
        };
        let new: BTreeMap<LogId, &OpenLog> =
            logs.iter().filter(is_new).map(|open| (open.log, open)).collect();
        let all = self.logs.len() + new.len();

        if u32::try_from(all).is_ok_and(|all| all > LOGS_PER_GROUP_MAX) {
            return Ok(Outcome::Refused(Refusal::TooManyLogs { max: LOGS_PER_GROUP_MAX }));
        }

        for (log, open) in new {
            let state = LogState { chain: open.chain, ..LogState::starting_at(open.begin.offset) };
            let config = LogConfig { segment_bytes: open.segment_bytes, epoch_base: open.epoch_base };
            let (writer, _) = self
                .engine
                .open_log(log, config, Some(&state))
                .map_err(|source| self.cannot(log, "open the log", source))?;
            let space = items(CURSORS_PER_GROUP_MAX).saturating_sub(self.cursors);
            let names = open.begin.cursors.iter().take(space.min(items(CURSORS_PER_LOG_MAX)));
            let cursors = names.map(|name| (name.clone(), open.begin.offset)).collect();
            let marks = Marks { cursors, ..Marks::default() };
            self.admit(log, writer, Producers::default(), TimestampMs(0), marks);
        }
        Ok(Outcome::LogsOpened)
    }

    /// The leader epoch of the closing entry is the highest one that the closed logs can have,
    /// because terms never decrease along a raft log.
    fn close_logs(&mut self, at: EntryId, generations: &[Generation]) -> Result<Outcome, ApplyError> {
        for generation in generations {
            let logs: Vec<LogId> = self.logs_of(*generation).collect();
            let mut last_epoch = LeaderEpoch(0);
            let mut ends = Ends::new();
            let mut space = CURSORS_CONTINUED_MAX;
            for log in logs {
                if let Some(opened) = self.release(at, log)? {
                    let end = opened.end(space);
                    space -= end.cursors.len();
                    ends.insert(log.partition, end);
                    let epoch = leader_epoch(opened.writer.config(), at).unwrap_or(LeaderEpoch(i32::MAX));
                    last_epoch = last_epoch.max(epoch);
                    self.leaving.insert(log);
                }
            }

            self.closed.close(*generation, last_epoch);
            debug_assert!(self.closed(*generation).is_some(), "no log of a closed generation can open again");
            // Without an entry, a log ended where it began: at offset 0.
            if ends.values().any(|end| *end != LogEnd::default()) {
                self.ends.insert(*generation, ends);
            }
        }

        self.queues.change(|queues| queues.retain(|log| self.logs.contains_key(&log)));
        self.keys.retain(|log| self.logs.contains_key(&log));
        Ok(Outcome::LogsClosed)
    }
}

impl OpenedLog {
    /// The end of the log, with at most `cursors_max` cursors.
    fn end(&self, cursors_max: usize) -> LogEnd {
        let cursors = self.marks.read(|marks| marks.cursors.keys().take(cursors_max).cloned().collect());
        LogEnd { offset: self.writer.state().end, cursors }
    }
}

#[cfg(test)]
impl DataMachine {
    /// Changes the time of a log in memory, as a bug would.
    pub(super) fn spoil_time(&mut self, log: LogId) {
        if let Some(opened) = self.logs.get_mut(&log) {
            opened.append_time = TimestampMs(i64::MAX);
        }
    }
}
