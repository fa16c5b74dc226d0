//! An unsafe recovery restarts raft groups that have lost entries, so it cannot rely on the raft log. So it
//! reads the state of a data directory from the checkpoints and the votes, and decides from that state how
//! each raft group continues.
//!
//! The recovery then writes the groups: first all checkpoints, with the checkpoint of the meta group (the
//! raft group that replicates the cluster's metadata) last, then the raft log of all groups in one batch.
//! Until that batch is durable, the recovery can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft::eraftpb::HardState;
use tidelog_consensus::raft_log::{GroupWrite, RaftLog};
use tidelog_consensus::snapshot::forget_obsolete;
use tidelog_consensus::votes::Vote;
use tidelog_engine::replica::{Checkpoint, CheckpointError, Engine, EntryId, Members};
use tidelog_state::checkpoint::{continue_after_loss, keep_logs, relies_on_lost_state};
use tidelog_state::cluster::{INDEXES_JUMPED, NodeState};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::{ApplyError, Catalogue};
use tidelog_state::splits::{Parent, TERMS_SKIPPED, first_entry, split_checkpoint, splits_in};
use tidelog_wire::ids::{
    Generation, GroupId, Incarnation, LogId, NodeId, Offset, RaftIndex, ReplicaId, Term,
};

use super::action::Action;
use super::intact::{Reach, continues};
use super::rebuild::{only_voter, skipped_to, synced_entry, without_checkpoint};
use super::remains::salvage;
use super::splits::has_split;
use super::{Loss, RecoverError};

/// How far terms are raised: more than a node can use between two checkpoints, also if lost splits have moved a log 8 times. The term
/// is limited, because a leader epoch is a log's epoch base plus the term, in 31 bits.
const TERMS_JUMPED: u64 = 1_000 + 8 * TERMS_SKIPPED;

/// The state according to the checkpoints and votes.
pub(super) struct RecoveryState {
    pub(super) node: NodeId,
    pub(super) catalogue: Catalogue,
    pub(super) checkpoints: BTreeMap<GroupId, Checkpoint>,
    /// Groups that only this node has and whose checkpoints are all unreadable, with the last entry
    /// of the newest one.
    pub(super) unreadable: BTreeMap<GroupId, EntryId>,
    /// Other groups without a readable checkpoint: they are on other nodes, or no longer in the
    /// catalogue.
    pub(super) unusable: Vec<GroupId>,
    /// Groups of `unreadable` whose raft log continues from that entry.
    pub(super) continuing: BTreeSet<GroupId>,
    /// Groups of `unreadable` whose later entries cannot be applied without the lost state, with the last of them.
    pub(super) skipped: BTreeMap<GroupId, EntryId>,
    /// Groups whose raft log has lost nothing.
    pub(super) intact: BTreeSet<GroupId>,
    /// The children whose checkpoints this recovery has made.
    pub(super) new_children: BTreeSet<GroupId>,
    /// Whether all groups with checkpoints are intact.
    pub(super) is_whole: bool,
    /// The recovery action of each group with a checkpoint.
    actions: BTreeMap<GroupId, Action>,
    /// Groups whose intended replica on this node has voted but has no checkpoint any more. They
    /// have moved to other nodes since, and must not start here again.
    moved: Vec<GroupId>,
    /// The highest known term of each group.
    terms: BTreeMap<GroupId, Term>,
    /// Nodes whose disks are lost permanently. The catalogue removes them.
    pub(super) lost_nodes: BTreeSet<NodeId>,
    /// The replicas in the raft log. If the meta group continues on other nodes, a group keeps its
    /// replica id, because only the meta group can assign a new one.
    pub(super) named: BTreeMap<GroupId, ReplicaId>,
}

impl RecoveryState {
    /// Reads the state of a single node.
    ///
    /// # Errors
    /// [`RecoverError::NotAlone`] and others.
    pub(super) fn read(engine: &Engine, votes: &BTreeMap<GroupId, Vote>) -> Result<Self, RecoverError> {
        let node = engine.identity().node;
        let mut state = Self::read_with(engine, votes, |catalogue, group, members| {
            Action::of(group, members, node, |other| catalogue.is_lost(group, other))
        })?;
        state.add_missing_children(votes);
        Ok(state)
    }

    /// Counts checkpoints as unreadable if only the raft log shows that they are missing, and no other node votes.
    ///
    /// # Errors
    /// [`RecoverError::NoCheckpoint`]: the raft log of such a group has lost entries too.
    pub(super) fn add_missing(
        &mut self,
        engine: &Engine,
        raft_log: &dyn RaftLog,
        votes: &BTreeMap<GroupId, Vote>,
    ) -> Result<(), RecoverError> {
        let catalogue = &self.catalogue;
        for (group, replica) in without_checkpoint(engine, raft_log)? {
            if only_voter(catalogue, group, self.node) != Some(replica)
                || self.unreadable.contains_key(&group)
            {
                continue;
            }
            match synced_entry(engine, catalogue, raft_log, group)? {
                Some(synced)
                    if continues(
                        raft_log,
                        votes.get(&group).copied(),
                        group,
                        replica,
                        self.node,
                        synced,
                    )? =>
                {
                    // Without a replay, only the last entry finds all frames: a trim may have left a gap behind `synced`.
                    let last = skipped_to(engine, catalogue, raft_log, group, replica, synced)?;
                    self.skipped.extend(last.map(|last| (group, last)));
                    self.unreadable.insert(group, last.unwrap_or(synced));
                }
                Some(_) | None => {
                    return Err(RecoverError::NoCheckpoint { dir: engine.dir().to_path_buf(), group });
                }
            }
        }
        Ok(())
    }

    /// Like [`RecoveryState::read`], but `action` decides about each group. It returns `None` if this node
    /// must not decide.
    pub(super) fn read_with(
        engine: &Engine,
        votes: &BTreeMap<GroupId, Vote>,
        action: impl Fn(&Catalogue, GroupId, &Members) -> Option<Action>,
    ) -> Result<Self, RecoverError> {
        let node = engine.identity().node;
        let dir = engine.dir();
        let no_catalogue = || RecoverError::NoCatalogue { dir: dir.to_path_buf() };
        let mut checkpoints = BTreeMap::new();
        let mut unreadable = BTreeMap::new();

        for group in engine.groups_with_checkpoints()? {
            match engine.load_checkpoint(group) {
                Ok(loaded) => checkpoints.extend(loaded.map(|loaded| (group, loaded.newest))),
                Err(CheckpointError::AllBad { newest, refused: false, .. }) => {
                    unreadable.insert(group, newest);
                }
                Err(error) => return Err(error.into()),
            }
        }

        let meta = checkpoints.get(&GroupId::META).ok_or_else(no_catalogue)?;
        let mut catalogue = Catalogue::decode(&meta.state).map_err(|_| no_catalogue())?;
        catalogue.learn_splits(&checkpoints);

        let unusable = |group: &GroupId, _: &mut EntryId| only_voter(&catalogue, *group, node).is_none();
        let unusable = unreadable.extract_if(.., unusable).map(|(group, _)| group).collect();
        let action = |(group, known): (&GroupId, &Checkpoint)| {
            let not_alone = || RecoverError::NotAlone { dir: dir.to_path_buf(), group: *group };
            Ok((*group, action(&catalogue, *group, &known.members).ok_or_else(not_alone)?))
        };
        let actions = checkpoints.iter().map(action).collect::<Result<_, RecoverError>>()?;
        let wanted =
            |group| catalogue.group(group).and_then(|placement| placement.on(node)).map(|(id, _)| id);
        let moved =
            |vote: &&Vote| !checkpoints.contains_key(&vote.group) && wanted(vote.group) == Some(vote.replica);
        let moved = votes.values().filter(moved).map(|vote| vote.group).collect();
        let voted = |group: &GroupId| votes.get(group).map_or(Term::ZERO, |vote| vote.term);
        let term = |(group, checkpoint): (&GroupId, &Checkpoint)| {
            (*group, checkpoint.applied.term.max(checkpoint.last_durable.term).max(voted(group)))
        };
        let terms = checkpoints.iter().map(term).collect();

        Ok(Self {
            node,
            catalogue,
            checkpoints,
            unreadable,
            unusable,
            continuing: BTreeSet::new(),
            skipped: BTreeMap::new(),
            intact: BTreeSet::new(),
            new_children: BTreeSet::new(),
            is_whole: false,
            actions,
            moved,
            terms,
            lost_nodes: BTreeSet::new(),
            named: BTreeMap::new(),
        })
    }

    /// Lets these groups continue here alone.
    pub(super) fn continue_alone(&mut self, continues: impl Fn(&Catalogue, GroupId) -> bool) {
        for (_, action) in self.actions.iter_mut().filter(|(group, _)| continues(&self.catalogue, **group)) {
            *action = Action::Alone;
        }
    }

    /// Takes a newer catalogue than that of the checkpoint.
    pub(super) fn set_catalogue(&mut self, catalogue: Catalogue) {
        self.catalogue = catalogue;
        self.catalogue.learn_splits(&self.checkpoints);
    }

    /// Adds what their replicas still have to the checkpoints of the groups that continue here alone and are
    /// `lost`. Then it finishes their splits; `continues` decides about each new child. Only [`RecoveryState::write`] writes them.
    pub(super) fn salvage(
        &mut self,
        engine: &Arc<Engine>,
        raft_log: Option<&dyn RaftLog>,
        reach: Reach,
        lost: impl Fn(GroupId) -> bool,
        continues: impl Fn(&Catalogue, GroupId) -> bool,
    ) -> Result<(), RecoverError> {
        // The meta group comes first, because its catalogue lists the logs of the others. A child follows its parent.
        let mut waiting: BTreeSet<GroupId> = self.checkpoints.keys().copied().collect();
        while let Some(group) = waiting.pop_first() {
            let is_alone = self.is_alone(group);
            if let Some(checkpoint) = self.checkpoints.get(&group).filter(|_| is_alone && lost(group)) {
                let kept = salvage(engine, raft_log, &self.catalogue, reach, checkpoint)?;
                if group == GroupId::META {
                    let no_catalogue = |_| RecoverError::NoCatalogue { dir: engine.dir().to_path_buf() };
                    self.set_catalogue(Catalogue::decode(&kept.state).map_err(no_catalogue)?);
                }
                self.note_term(group, kept.applied.term);
                self.checkpoints.insert(group, kept);
            }

            if !is_alone && !self.new_children.contains(&group) {
                continue;
            }

            for child in self.finish_splits(engine, group)? {
                let action =
                    if continues(&self.catalogue, child.group) { Action::Alone } else { Action::Unchanged };
                self.actions.insert(child.group, action);
                self.note_term(child.group, child.applied.term);
                self.new_children.insert(child.group);
                waiting.insert(child.group);
                self.checkpoints.insert(child.group, child);
            }
        }
        Ok(())
    }

    /// Gives the checkpoint of `group` and the catalogue the same splits. Returns the checkpoints of the children that had none.
    fn finish_splits(&mut self, engine: &Engine, group: GroupId) -> Result<Vec<Checkpoint>, RecoverError> {
        let (Some(mut parent), mut children) = (self.checkpoints.remove(&group), Vec::new()) else {
            return Ok(Vec::new());
        };
        for split in splits_in(&parent) {
            self.catalogue.apply(MetaCommand::ReportSplit { group, split });
        }

        for mut split in self.catalogue.splits_of(group) {
            let child = split.plan.child;
            let known = self.checkpoints.get(&child);
            // The catalogue no longer lists those of deleted channels.
            split.plan.logs.extend(known.iter().flat_map(|known| &known.logs).map(|known| known.log));
            if !has_split(&parent, child) {
                let derived = split_checkpoint(&mut parent, &split)?;
                children
                    .extend((known.is_none() && !self.unreadable.contains_key(&child)).then_some(derived));
            } else if known.is_none() && engine.newest_checkpoint(child).is_some() {
                children.extend(engine.load_checkpoint(child)?.map(|loaded| loaded.newest));
            }
            self.note_term(group, split.entry.term);
        }

        self.checkpoints.insert(group, parent);
        Ok(children)
    }

    /// Whether the group continues here as the only voter.
    pub(super) fn is_alone(&self, group: GroupId) -> bool {
        self.action(group) == Some(Action::Alone)
    }

    /// The ends of the logs of the groups that continue here alone. A child's entry replaces that of its parent.
    fn log_ends(&self) -> BTreeMap<LogId, Offset> {
        let alone = self.checkpoints.values().filter(|known| self.is_alone(known.group));
        alone.flat_map(|known| &known.logs).map(|known| (known.log, known.state.end)).collect()
    }

    /// Whether this node alone votes in all groups, and one of them relies on something that a rebuilt one may have lost.
    pub(super) fn relies_on_lost_state(&self) -> Result<bool, ApplyError> {
        let mut relies = false;
        let ends = self.log_ends();
        for checkpoint in self.checkpoints.values() {
            relies |= relies_on_lost_state(checkpoint, &ends)?;
        }
        Ok(relies && self.checkpoints.keys().all(|group| self.is_alone(*group)))
    }

    /// Adds a term of the group from the raft log.
    pub(super) fn note_term(&mut self, group: GroupId, term: Term) {
        self.terms.entry(group).and_modify(|known| *known = term.max(*known)).or_insert(term);
    }

    /// The apply version of the meta group. No other group has a newer one.
    pub(super) fn apply_version(&self) -> u16 {
        self.checkpoints.get(&GroupId::META).map_or(0, |meta| meta.apply_version)
    }

    /// The other members of the cluster that are not removed.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let is_other = |node: &NodeId| {
            *node != self.node && self.catalogue.node_state(*node) != Some(NodeState::Removed)
        };
        self.catalogue.members().map(|(node, _)| node).filter(is_other).collect()
    }

    pub(super) fn by_files(&self) -> Vec<GroupId> {
        self.unreadable.keys().copied().collect()
    }

    /// Whether the kept catalogue has the group. If not, the group was created later and is
    /// discarded completely.
    pub(super) fn knows(&self, group: GroupId) -> bool {
        self.catalogue.group(group).is_some()
    }

    /// The recovery action of the group, if the catalogue has it.
    fn action(&self, group: GroupId) -> Option<Action> {
        self.actions.get(&group).copied().filter(|_| self.knows(group))
    }

    pub(super) fn loss(&self, engine: &Engine) -> Result<Loss, RecoverError> {
        let by_files = self.by_files();
        let others = self.others();
        let lost_too = self.unreadable.iter().filter(|(group, _)| !self.continuing.contains(group));
        let lost_too = lost_too.map(|(group, newest)| (*group, *self.skipped.get(group).unwrap_or(newest)));
        if self.is_whole {
            return Ok(Loss {
                node: self.node,
                others,
                by_files,
                kept: lost_too.collect(),
                restarts_groups: self.unreadable.is_empty(),
                ..Loss::default()
            });
        }

        // An older checkpoint may name logs that were deleted later; their files are deleted as
        // usual. A newer checkpoint may name logs whose channel the catalogue does not have; no
        // client could reach them.
        let created = |log: LogId| self.catalogue.was_minted(log.generation);
        let keeps = |log: LogId, group| match self.action(group) {
            Some(Action::Alone) => created(log),
            Some(Action::Replaced | Action::Unchanged) => true,
            None => false,
        };
        let carrier = |log: &LogId| self.catalogue.channel_of(log.generation)?.group(log.partition);
        let logs = |(group, known): (&GroupId, &Checkpoint)| {
            known.logs.iter().map(|log| (log.log, *group)).collect::<Vec<_>>()
        };
        let salvaged: BTreeMap<LogId, GroupId> = self.checkpoints.iter().flat_map(logs).collect();
        let is_unsplit = |parent: Parent| {
            self.unreadable.get(&parent.group).is_some_and(|newest| newest.index < parent.entry.index)
        };
        let is_rebuilt = |group: GroupId| {
            self.unreadable.contains_key(&group) || self.catalogue.ancestors(group).any(is_unsplit)
        };
        let named = |log: &LogId| {
            engine.checkpoints_naming(*log).iter().any(|(group, _)| keeps(*log, *group))
                || salvaged.get(log).is_some_and(|group| keeps(*log, *group))
                || carrier(log).is_some_and(is_rebuilt)
        };
        let unknown_logs = engine.logs_on_disk()?.into_iter().filter(|log| !named(log)).collect();
        let alone = self.checkpoints.iter().filter(|(group, _)| self.action(**group) == Some(Action::Alone));
        let kept = alone.map(|(group, checkpoint)| (*group, checkpoint.applied)).chain(lost_too).collect();
        let wanted =
            |group: &GroupId| self.catalogue.group(*group).is_some_and(|known| known.on(self.node).is_some());
        let shared = self.actions.iter().filter(|(group, action)| **action != Action::Alone && wanted(group));
        let shared = shared.map(|(group, _)| *group).collect();

        Ok(Loss {
            node: self.node,
            others,
            kept,
            by_files,
            restarts_groups: true,
            shared,
            unknown_logs,
            moved_to: None,
        })
    }

    /// Updates the catalogue and the checkpoints for the recovered groups. `newest` is the newest
    /// generation found on disk. Returns the replica of each group that continues on this node
    /// alone.
    fn settle(
        &mut self,
        incarnation: Incarnation,
        newest: Option<Generation>,
    ) -> Result<BTreeMap<GroupId, ReplicaId>, ApplyError> {
        if self.action(GroupId::META) == Some(Action::Unchanged) {
            let alone = |group: &GroupId| self.action(*group) == Some(Action::Alone);
            return Ok(self.named.iter().filter(|(group, _)| alone(group)).map(|(g, r)| (*g, *r)).collect());
        }

        let mut alone = BTreeMap::new();
        for (group, mut checkpoint) in std::mem::take(&mut self.checkpoints) {
            let Some(action) = self.action(group) else { continue };
            if action == Action::Alone {
                if group != GroupId::META {
                    checkpoint =
                        keep_logs(checkpoint, |log| self.catalogue.channel_of(log.generation).is_some())?;
                }

                let open = checkpoint.logs.iter().filter(|log| !log.closed).map(|log| log.log);
                alone.insert(group, open.collect::<BTreeSet<LogId>>());
            }
            self.checkpoints.insert(group, checkpoint);
        }

        self.catalogue.remove_lost_nodes(&self.lost_nodes);
        let replicas = self.catalogue.recover_on(self.node, incarnation, newest, &alone);
        let succeeded =
            self.actions.iter().filter(|(_, action)| **action == Action::Replaced).map(|(group, _)| group);
        for group in succeeded.chain(&self.moved) {
            self.catalogue.replace_lost_replica(*group, self.node);
        }
        Ok(replicas)
    }

    pub(super) fn write(
        mut self,
        engine: &Engine,
        raft_log: &dyn RaftLog,
        newest: Option<Generation>,
    ) -> Result<(), RecoverError> {
        forget_obsolete(engine)?;
        let replicas = self.settle(engine.identity().incarnation, newest)?;
        self.name_children(raft_log, &replicas)?;

        let mut named = Vec::new();
        let ends = self.log_ends();
        // The meta group has the lowest id, so the reverse order writes it last.
        for (group, mut checkpoint) in std::mem::take(&mut self.checkpoints).into_iter().rev() {
            let replica = match (self.action(group), replicas.get(&group)) {
                (_, Some(replica)) => {
                    let splits = splits_in(&checkpoint).into_iter().map(|split| split.entry);
                    let splits = splits.chain(self.catalogue.parent(group).map(|parent| parent.entry));
                    let last = splits.fold(checkpoint.applied, EntryId::max);
                    let index = RaftIndex(last.index.get().saturating_add(INDEXES_JUMPED));
                    checkpoint.applied = EntryId { index, term: self.term_after(group) };
                    checkpoint.members = Members::of_voters(vec![(*replica, self.node)]);

                    // A producer whose batches were all in lost entries must be able to continue.
                    for log in &mut checkpoint.logs {
                        log.producers.note_loss();
                    }
                    continue_after_loss(&mut checkpoint, &ends)?;
                    *replica
                }
                (Some(Action::Unchanged), None) => continue,
                (_, None) => {
                    // The checkpoint no longer names members. Its files are reused for the snapshot
                    // of the new replica.
                    engine.write_checkpoint(&Checkpoint { members: Members::default(), ..checkpoint })?;
                    continue;
                }
            };
            if group == GroupId::META {
                checkpoint.state = self.catalogue.encode().into();
            }
            named.push(self.write_group(engine, replica, checkpoint)?);
        }
        Ok(raft_log.write(&named, true)?)
    }

    /// Names the children that have not started. Otherwise a repetition would take their new checkpoints for the sign of a lost
    /// raft log, and give up the entries of all groups.
    fn name_children(
        &self,
        raft_log: &dyn RaftLog,
        replicas: &BTreeMap<GroupId, ReplicaId>,
    ) -> Result<(), RecoverError> {
        for (&group, &replica) in replicas {
            if self.catalogue.parent(group).is_some() && matches!(raft_log.replica(group), Ok(None)) {
                raft_log.write(
                    &[GroupWrite { clear: true, replica: Some(replica), ..GroupWrite::new(group) }],
                    true,
                )?;
            }
        }
        Ok(())
    }

    /// A term in which no replica here can have voted.
    fn term_after(&self, group: GroupId) -> Term {
        let first = self.catalogue.parent(group).map(|parent| first_entry(parent.entry).term);
        let term = self.terms.get(&group).copied().max(first).unwrap_or_default();
        Term(term.get().saturating_add(TERMS_JUMPED))
    }

    /// Writes the checkpoint of `replica`, and returns its write to the raft log.
    fn write_group(
        &self,
        engine: &Engine,
        replica: ReplicaId,
        checkpoint: Checkpoint,
    ) -> Result<GroupWrite, RecoverError> {
        let group = checkpoint.group;
        let applied = checkpoint.applied;
        let is_parent = !splits_in(&checkpoint).is_empty();
        engine.write_checkpoint(&Checkpoint { last_durable: applied, ..checkpoint })?;

        // No start may fall back to a checkpoint with the logs of a child.
        if is_parent {
            engine.remove_checkpoints_before(group, applied.index)?;
        }

        for parent in self.catalogue.ancestors(group) {
            engine.remove_checkpoints_before(parent.group, parent.entry.index)?;
        }

        let term = self.term_after(group).get();
        let commit = applied.index.get();
        Ok(GroupWrite {
            clear: true,
            replica: Some(replica),
            hard_state: Some(HardState { term, commit, ..HardState::default() }),
            ..GroupWrite::new(group)
        })
    }
}
