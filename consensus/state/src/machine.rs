//! Apply: turns committed entries into logs and the catalogue (the cluster's metadata), identically on every
//! replica.
//!
//! If two replicas computed different results from one entry, a failover would change records that clients
//! have seen. So the rule is **same entries, same bytes**: an outcome depends only on the entry and on the
//! state of its raft group. It never depends on a clock, another raft group or a local failure. So all
//! replicas that have compacted a log equally far have the same bytes in it, and a checkpoint can be taken
//! after any entry.
//!
//! Each raft group has a state machine. A node restores the machine from the newest checkpoint, and then
//! applies every later entry in order. Raft group 0 has the catalogue, and the other raft groups have logs.
//!
//! A command can fail in two ways:
//! - The command is not allowed. Its outcome is the same [`Refusal`] on every replica, and apply continues.
//! - This node cannot write. The raft group stops on this node: the entry is neither applied nor skipped, and
//!   no later entry is applied. The other replicas continue.
//!
//! [`Machines::reconcile`] returns the proposals that bring the raft groups closer to what the catalogue asks
//! for.
//!
//! | file | content |
//! |---|---|
//! | `catalogue`, `data` | the machines of raft group 0 and of a raft group with logs; each passes a command to its feature |
//! | `error` | why apply stops on this replica |
//! | `readers` | what threads that serve clients see |
//! | `table_sizes` | when the tables of producers and transactions are full |
//!
//! Not here: threads, and returning outcomes to proposers (`tidelog-node`); which entries are committed
//! ([`tidelog_consensus::core`]).

pub(crate) mod catalogue;
pub(crate) mod data;
pub(crate) mod error;
pub(crate) mod readers;
pub(crate) mod table_sizes;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_consensus::core::{ApplyTask, CheckpointFacts, CommittedEntry, Token, WriteAheadRequest};
use tidelog_consensus::invariants::{GroupInvariant, at_most, check, equal};
use tidelog_consensus::raft_log::UnsyncedFrames;
use tidelog_engine::log::SpaceAhead;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, Members};
use tidelog_engine::seeded;
use tidelog_wire::ids::{Generation, GroupId, LeaderEpoch, LogId, RaftIndex};

use crate::channels::{self, Ends, GroupProgress};
use crate::command::{self, Command, MetaCommand};
use crate::logs::{Append, LogCommand};
use crate::outcome::{Outcome, Refusal};
use crate::versions::{self, OWNERS_VERSION};
pub use catalogue::Catalogue;
use data::{DamagedRanges, DataMachine, with_damage};
pub use error::ApplyError;
use error::contain;
pub use readers::LogReaders;
pub use table_sizes::{COORDINATOR_BYTES_MAX, OWNED_PRODUCERS_MAX, SimulatedSizes, TableSizes};

/// Most logs whose frames are written ahead of one write of the raft log. Each costs a sync.
const LOGS_AHEAD_MAX: usize = 4;
/// A change of a work queue is quick up to this size of its entry.
const QUICK_QUEUE_BYTES: u64 = 4096;

/// The state machines of all groups of one node.
#[derive(Debug)]
pub struct Machines {
    pub(crate) engine: Arc<Engine>,
    pub(crate) groups: BTreeMap<GroupId, GroupMachine>,
    pub(crate) catalogue: Arc<Catalogue>,
    readers: LogReaders,
    /// The logs of closed machines.
    closed_logs: BTreeMap<GroupId, Vec<LogId>>,
    /// The damage that closed machines knew, until its log opens again. After a split, another group opens it.
    closed_damage: DamagedRanges,
    /// The newest apply version that this node takes part in.
    known: u16,
}

/// The result of an [`ApplyTask`].
#[derive(Debug)]
pub struct ApplyResult {
    /// One outcome for each applied entry that has a command, in order.
    pub outcomes: Vec<(Option<Token>, Outcome)>,
    /// The group's last applied entry.
    pub applied: EntryId,
    /// The error that stopped the task, if any. Unless [`ApplyError::is_transient`], the group stays
    /// stopped until its replica is restarted.
    pub stopped: Option<ApplyError>,
    /// The entries that were not applied, starting with the one that stopped the task. They are
    /// committed, so the other replicas of the group apply them. Pass them again if
    /// [`ApplyError::is_transient`].
    pub rest: Vec<CommittedEntry>,
}

#[derive(Debug)]
pub(crate) struct GroupMachine {
    pub(crate) applied: EntryId,
    pub(crate) apply_version: u16,
    pub(crate) restored_from: CheckpointFacts,
    /// The members of the group after the last applied entry that changed them.
    pub(crate) members: Members,
    /// The last applied entry that changed the members or the apply version, or an earlier checkpoint.
    reconfigured: RaftIndex,
    /// The newest checkpoint on disk.
    pub(crate) checkpointed: EntryId,
    /// The damaged logs when the last checkpoint was due.
    pub(crate) damage: DamagedRanges,
    pub(crate) has_stopped: bool,
    pub(crate) machine: Machine,
}

#[derive(Debug)]
pub(crate) enum Machine {
    /// Its state is in [`Machines::catalogue`].
    Catalogue,
    Logs(Box<DataMachine>),
}

impl Machines {
    /// Opens the machines of `groups` from their newest checkpoints. The next entries to apply are
    /// those after the checkpoints.
    ///
    /// # Errors
    /// [`ApplyError`], if a group has no usable checkpoint or if one of its logs does not open.
    pub fn open(engine: Arc<Engine>, groups: &[GroupId]) -> Result<Self, ApplyError> {
        let catalogue = Arc::new(Catalogue::genesis(&[], &[]));
        let mut machines = Self {
            readers: LogReaders::new(engine.suspect_logs()),
            engine,
            groups: BTreeMap::new(),
            catalogue,
            closed_logs: BTreeMap::new(),
            closed_damage: DamagedRanges::new(),
            known: versions::TEST_APPLY_VERSION,
        };

        for group in groups {
            machines.reopen(*group)?;
        }
        Ok(machines)
    }

    /// Limits this node to this apply version, as an older release would be limited.
    #[must_use]
    pub fn knowing(mut self, apply_version_max: u16) -> Self {
        self.known = apply_version_max.min(versions::TEST_APPLY_VERSION);
        self
    }

    /// Closes a group's logs and drops its machine, so that a snapshot can replace its state.
    /// Before that, a running checkpoint of the group must finish or be dropped.
    pub fn close(&mut self, group: GroupId) {
        // The raft log has these records too. But it may be the reason why the group is closed.
        if let Err(error) = self.flush_buffers(group) {
            tracing::warn!(%group, "the files of a closed group lack their last frames: {error}");
        }
        if let Some(GroupMachine { machine: Machine::Logs(logs), .. }) = self.groups.remove(&group) {
            self.closed_logs.insert(group, logs.all_logs());
            self.closed_damage.extend(logs.damage());
        }
    }

    /// The logs of a closed machine. If nothing replaces them, the caller must remove them.
    #[must_use]
    pub fn closed_logs(&self, group: GroupId) -> Vec<LogId> {
        self.closed_logs.get(&group).cloned().unwrap_or_default()
    }

    /// Closes a group and keeps its files: the next [`Machines::reopen`] deletes no log of the closed machine.
    pub fn forget(&mut self, group: GroupId) {
        self.close(group);
        self.closed_logs.remove(&group);
        if group == GroupId::META {
            self.catalogue = Arc::new(Catalogue::genesis(&[], &[]));
        }
    }

    /// Restores a group's machine from its newest checkpoint, at a start or after
    /// [`Machines::close`]. Deletes the files of logs that the closed machine had and the
    /// checkpoint does not: they were deleted in between. Keeps the damaged ranges that any closed
    /// machine knew of its logs, unless they were repaired.
    ///
    /// # Errors
    /// The errors of [`Machines::open`]. The group then has no machine.
    pub fn reopen(&mut self, group: GroupId) -> Result<(), ApplyError> {
        self.close(group);
        contain(group, || {
            let loaded = self
                .engine
                .load_checkpoint(group)
                .map_err(|source| ApplyError::Checkpoint { group, source })?
                .ok_or(ApplyError::NoCheckpoint { group })?;
            let closed = self.closed_logs(group);
            let covered = loaded.newest.applied;
            let mut machine = self.restore(with_damage(loaded.newest, &self.closed_damage))?;
            debug_assert_eq!(machine.applied, covered, "apply continues exactly behind the checkpoint");
            if let Machine::Logs(logs) = &mut machine.machine {
                logs.remove_missing(&closed)?;
                self.closed_damage.retain(|log, _| !logs.is_open(*log));
            }

            self.closed_logs.remove(&group);
            self.groups.insert(group, machine);
            Ok(())
        })
    }

    fn restore(&mut self, mut checkpoint: Checkpoint) -> Result<GroupMachine, ApplyError> {
        if seeded!(ApplyTwice) && checkpoint.applied.index > RaftIndex(1) {
            checkpoint.applied.index = RaftIndex(checkpoint.applied.index.get().saturating_sub(1));
        }

        let group = checkpoint.group;
        let applied = checkpoint.applied;
        let found = checkpoint.apply_version;
        if found > self.known {
            return Err(ApplyError::UnknownApplyVersion { group, found, known: self.known });
        }

        let bad_state = |what| ApplyError::BadState { group, applied, what };
        let restored_from = CheckpointFacts::from(&checkpoint);
        let machine = if group == GroupId::META {
            self.catalogue = Arc::new(Catalogue::decode(&checkpoint.state).map_err(bad_state)?);
            Machine::Catalogue
        } else {
            let engine = Arc::clone(&self.engine);
            let readers = self.readers.clone();
            Machine::Logs(Box::new(DataMachine::restore(engine, readers, checkpoint)?))
        };

        self.readers.publish_version(group, found);
        Ok(GroupMachine {
            applied,
            apply_version: found,
            members: restored_from.members.clone(),
            restored_from,
            reconfigured: applied.index,
            checkpointed: applied,
            damage: DamagedRanges::new(),
            has_stopped: false,
            machine,
        })
    }

    /// Moves the machine of a data group into the result, so that another thread can apply its entries and write its
    /// buffers. The group is unknown here until [`Machines::take_back`].
    ///
    /// # Panics
    /// For the meta group, whose catalogue stays here.
    #[must_use]
    pub fn lend(&mut self, group: GroupId) -> Self {
        assert!(group != GroupId::META, "only data groups are lent");
        Self {
            engine: Arc::clone(&self.engine),
            groups: self.groups.remove_entry(&group).into_iter().collect(),
            catalogue: Arc::clone(&self.catalogue),
            readers: self.readers.clone(),
            closed_logs: BTreeMap::new(),
            closed_damage: DamagedRanges::new(),
            known: self.known,
        }
    }

    /// Takes back the result of [`Machines::lend`].
    pub fn take_back(&mut self, lent: Self) {
        debug_assert!(
            lent.groups.keys().all(|group| !self.groups.contains_key(group)),
            "a raft group has one machine, also while it is lent"
        );
        self.groups.extend(lent.groups);
    }

    /// Applies committed entries in order and stops at the first error.
    pub fn apply(&mut self, task: ApplyTask) -> ApplyResult {
        let ApplyTask { group, mut entries } = task;
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut done = 0;
        let stopped = contain(group, || self.apply_all(group, &entries, &mut done, &mut outcomes)).err();
        if let Some(error) = stopped.as_ref().filter(|error| !error.is_transient()) {
            self.stop(group, error);
        }

        let rest = entries.split_off(done.min(entries.len()));
        ApplyResult { outcomes, applied: self.applied(group).unwrap_or_default(), stopped, rest }
    }

    /// Applies `entries` and counts them in `done`.
    fn apply_all(
        &mut self,
        group: GroupId,
        entries: &[CommittedEntry],
        done: &mut usize,
        outcomes: &mut Vec<(Option<Token>, Outcome)>,
    ) -> Result<(), ApplyError> {
        while let Some(left @ [first, ..]) = entries.get(*done..) {
            if let Some((count, result)) = self.apply_appends(group, left, outcomes) {
                *done += count;
                result?;
            } else {
                let outcome = self.apply_entry(group, first)?;
                *done += 1;
                outcomes.extend(outcome.map(|outcome| (first.token, outcome)));
            }
        }

        let Some(state) = self.groups.get(&group) else { return Ok(()) };
        let checkpointed = state.checkpointed.index;
        let applied = state.applied.index;
        debug_assert!(
            entries.last().is_none_or(|last| last.index == applied),
            "a task ends at its last entry"
        );
        let checked = at_most(GroupInvariant::CheckpointIsApplied, checkpointed.get(), applied.get());
        Ok(checked.map_err(|found| found.of(group, applied))?)
    }

    /// Applies the appends to one log with which `entries` begin. Returns their number, and the
    /// error of the next one. `None` if the first entry must be applied by itself.
    fn apply_appends(
        &mut self,
        group: GroupId,
        entries: &[CommittedEntry],
        outcomes: &mut Vec<(Option<Token>, Outcome)>,
    ) -> Option<(usize, Result<(), ApplyError>)> {
        let state = self.groups.get_mut(&group).filter(|state| !state.has_stopped)?;
        let Machine::Logs(logs) = &mut state.machine else { return None };
        let log = command::plain_log(&entries.first()?.entry.context)?;
        let mut before = state.applied;
        let version = state.apply_version;
        let appends = entries.iter().map_while(|committed| {
            let at = EntryId { index: committed.index, term: committed.term };
            let is_next = at.index.get() == before.index.get().saturating_add(1) && at.term >= before.term;
            before = at;
            if !is_next || command::plain_log(&committed.entry.context) != Some(log) {
                return None;
            }

            let command = command::decode(group, &committed.entry).ok()??;
            Append::of(at, command).filter(|append| append.owner.is_none() || version >= OWNERS_VERSION)
        });

        let appends: Vec<_> = appends.collect();
        if appends.is_empty() {
            return None;
        }

        let mut applied = Vec::with_capacity(appends.len());
        let expected = appends.len();
        let result = logs.append_all(log, appends, &mut applied);
        debug_assert!(
            logs.is_open(log) || applied.iter().all(|outcome| matches!(outcome, Outcome::Refused(_))),
            "a batch is appended only to the log that its entry names"
        );
        let count = applied.len();
        if let (Ok(()), Err(found)) = (&result, equal(GroupInvariant::OutcomePerAppend, count, expected)) {
            return Some((0, Err(found.of(group, state.applied.index).into())));
        }
        if let Some(last) = entries.get(..count).and_then(<[_]>::last) {
            state.applied = EntryId { index: last.index, term: last.term };
        }

        outcomes.extend(entries.iter().map(|committed| committed.token).zip(applied));
        Some((count, result))
    }

    fn apply_entry(
        &mut self,
        group: GroupId,
        committed: &CommittedEntry,
    ) -> Result<Option<Outcome>, ApplyError> {
        let state = self.groups.get_mut(&group).ok_or(ApplyError::UnknownGroup { group })?;
        if state.has_stopped {
            return Err(ApplyError::Stopped { group, at: state.applied.index });
        }

        let expected = RaftIndex(state.applied.index.get().saturating_add(1));
        if committed.index != expected || committed.term < state.applied.term {
            return Err(ApplyError::OutOfOrder { group, expected, found: committed.index });
        }

        let at = EntryId { index: committed.index, term: committed.term };
        if let Machine::Logs(logs) = &mut state.machine
            && at.term > state.applied.term
        {
            logs.begin_term(at)?;
        }
        if let Some(members) = &committed.members {
            let voters = members.voters.len();
            check(voters > 0, GroupInvariant::HasVoter, 0, voters)
                .map_err(|found| found.of(group, at.index))?;
            state.members = members.clone();
            state.reconfigured = at.index;
            state.applied = at;
            return Ok(None);
        }

        let command = command::decode(group, &committed.entry)?;
        if let Some(found) = command.as_ref().map(versions::needed).filter(|found| *found > self.known) {
            return Err(ApplyError::UnknownApplyVersion { group, found, known: self.known });
        }

        let outcome = match (command, &mut state.machine) {
            (None, Machine::Catalogue | Machine::Logs(_)) => None,
            (Some(Command::RaiseApplyVersion { version }), _) => {
                state.apply_version = state.apply_version.max(version);
                state.reconfigured = at.index;
                self.readers.publish_version(group, state.apply_version);
                Some(Outcome::ApplyVersionRaised { version: state.apply_version })
            }
            (Some(command), _) if state.apply_version < command.since() => {
                let current = state.apply_version;
                let needed = command.since();
                Some(Outcome::Refused(Refusal::ApplyVersionTooLow { group, current, needed }))
            }
            (Some(Command::Meta(command)), Machine::Catalogue) => {
                let refusal = versions::refuse_old(&self.catalogue, state.apply_version, &command);
                let before = self.catalogue.next_ids();
                let outcome = refusal
                    .map_or_else(|| Arc::make_mut(&mut self.catalogue).apply(command), Outcome::Refused);
                self.catalogue.check_ids(before).map_err(|found| found.of(group, at.index))?;
                Some(outcome)
            }
            (Some(_), Machine::Catalogue) => Some(Outcome::Refused(Refusal::WrongGroup { group })),
            (Some(Command::Split(plan)), Machine::Logs(logs)) => {
                Some(logs.split(at, plan, &state.members, state.apply_version)?)
            }
            (Some(command), Machine::Logs(logs)) => Some(logs.apply(at, command)?),
        };
        state.applied = at;
        Ok(outcome)
    }

    /// Writes the frames of a request's batches before their entries are committed, and adds them to `written`. Does
    /// nothing in a group with one voter, which could not replace a damaged batch. Returns the most bytes that a
    /// checkpoint would allow a log to write ahead.
    ///
    /// # Errors
    /// A bug. The group is stopped.
    pub fn write_ahead(
        &mut self,
        request: &WriteAheadRequest,
        written: &mut UnsyncedFrames,
    ) -> Result<u64, ApplyError> {
        let WriteAheadRequest { group, logs, unapplied } = request;
        // A checkpoint on disk must already have the current apply version and voters. That version keeps
        // release 0.1 from starting, and offline tools learn that segments may end in uncommitted frames.
        let is_able = |state: &&mut GroupMachine| {
            !state.has_stopped
                && state.apply_version >= Checkpoint::REFERENCES_VERSION
                && state.members.voters.len() > 1
                && state.checkpointed.index >= state.reconfigured
        };

        let Some(state) = self.groups.get_mut(group).filter(is_able) else { return Ok(0) };
        let next = state.applied.index.get().saturating_add(1);
        let unapplied =
            unapplied.iter().position(|entry| entry.index == next).and_then(|at| unapplied.get(at..));
        let (Machine::Logs(machine), Some(unapplied)) = (&mut state.machine, unapplied) else { return Ok(0) };
        let after_checkpoint = contain(*group, || {
            let mut most = 0;
            for log in logs {
                if written.admits(*log, LOGS_AHEAD_MAX)
                    && let SpaceAhead::AfterCheckpoint(bytes) = machine.write_ahead(*log, unapplied, written)
                {
                    most = bytes.max(most);
                }
            }
            Ok(most)
        });
        after_checkpoint.inspect_err(|error| self.stop(*group, error))
    }

    /// Whether the task only appends to existing segments that have enough space, and changes work queues. Then it
    /// creates no file and syncs nothing.
    #[must_use]
    pub fn is_quick(&self, task: &ApplyTask) -> bool {
        let Some(logs) = self.logs_of(task.group) else { return false };
        // The first entry of a term may cut frames.
        if task.entries.last().map(|last| last.term) > self.applied(task.group).map(|applied| applied.term) {
            return false;
        }
        task.entries.iter().all(|committed| {
            let entry = &committed.entry;
            let bytes = u64::try_from(entry.data.len()).unwrap_or(u64::MAX);
            entry.data.is_empty() && entry.context.is_empty()
                || command::is_of_queues(&entry.context) && bytes <= QUICK_QUEUE_BYTES
                || command::plain_log(&entry.context).is_some_and(|log| logs.has_space(log, bytes))
                || command::bundled_appends(&entry.context).is_some_and(|appends| {
                    appends.iter().all(|append| logs.has_space(append.log, append.batch_bytes.into()))
                })
        })
    }

    /// The last applied entry of a group.
    #[must_use]
    pub fn applied(&self, group: GroupId) -> Option<EntryId> {
        self.groups.get(&group).map(|state| state.applied)
    }

    /// The last applied entry of each group that has a machine.
    #[must_use]
    pub fn all_applied(&self) -> Vec<(GroupId, EntryId)> {
        self.groups.iter().map(|(group, state)| (*group, state.applied)).collect()
    }

    /// The catalogue as applied here. It is immutable; a later change creates a new one.
    #[must_use]
    pub fn catalogue(&self) -> Arc<Catalogue> {
        Arc::clone(&self.catalogue)
    }

    /// The readers of all open logs. Usable from any thread.
    #[must_use]
    pub fn readers(&self) -> LogReaders {
        self.readers.clone()
    }

    /// The commands that this node should propose now as the leader of the groups `leading`, to
    /// bring the groups closer to the catalogue's intent. See [`channels::reconcile()`].
    #[must_use]
    pub fn reconcile(&self, leading: &BTreeSet<GroupId>) -> Vec<(GroupId, Command)> {
        // The versions come first, so that a new log takes no record by the old rules.
        let mut commands = Vec::new();
        for group in leading {
            let version = self.in_force(*group);
            // The meta group is upgraded first. Every node has a replica of it, so from then on no
            // node that is too old for any group can join. While the meta group installs a
            // snapshot, its apply version is unknown here.
            let of_meta = self.groups.get(&GroupId::META).map_or(0, |meta| meta.apply_version);
            let agreed = if *group == GroupId::META { self.known } else { of_meta };
            let known = versions::known(&self.catalogue, *group).min(agreed);
            if version < known {
                commands.push((*group, Command::RaiseApplyVersion { version: known }));
            }
        }

        commands.extend(leading.iter().filter_map(|group| self.step_of_split(*group)));
        let of_channels = channels::reconcile(&self.catalogue, self, leading).into_iter();
        commands.extend(of_channels.map(|(group, command)| (group, self.catalogue.with_modes(command))));
        commands.extend(self.steps_of_modes(leading));
        commands
    }

    /// The report of a split that the catalogue lacks, or else the planned split.
    fn step_of_split(&self, group: GroupId) -> Option<(GroupId, Command)> {
        let mut splits = self.logs_of(group)?.splits.all().iter();
        match splits.find(|split| self.catalogue.group(split.plan.child).is_none()).cloned() {
            Some(split) => Some((GroupId::META, Command::Meta(MetaCommand::ReportSplit { group, split }))),
            None => Some((group, Command::Split(self.catalogue.planned_split(group)?.clone()))),
        }
    }

    /// The apply version of a group, as far as this node knows.
    fn in_force(&self, group: GroupId) -> u16 {
        self.groups.get(&group).map_or(self.known, |state| state.apply_version)
    }
}

impl GroupProgress for Machines {
    fn is_open(&self, group: GroupId, log: LogId) -> bool {
        self.logs_of(group).is_some_and(|logs| logs.is_open(log))
    }

    fn closed(&self, group: GroupId, generation: Generation) -> Option<LeaderEpoch> {
        self.logs_of(group).and_then(|logs| logs.closed(generation))
    }

    fn ends(&self, group: GroupId, generation: Generation) -> Ends {
        self.logs_of(group).and_then(|logs| logs.ends(generation)).cloned().unwrap_or_default()
    }
}

impl Machines {
    /// Logs of the groups in `leading` with producers to remove, each with the command that removes them.
    pub(crate) fn expiring(
        &self,
        leading: &BTreeSet<GroupId>,
    ) -> impl Iterator<Item = (GroupId, LogId, LogCommand)> {
        let logs = leading.iter().filter_map(|group| Some((*group, self.logs_of(*group)?)));
        logs.flat_map(|(group, logs)| logs.expiring().map(move |(log, command)| (group, log, command)))
    }

    pub(crate) fn logs_of(&self, group: GroupId) -> Option<&DataMachine> {
        match &self.groups.get(&group)?.machine {
            Machine::Catalogue => None,
            Machine::Logs(logs) => Some(logs),
        }
    }
}
