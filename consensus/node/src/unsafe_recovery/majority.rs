//! A raft group that has permanently lost a majority of its voters can never elect a leader again. This
//! unsafe recovery lets the replica on this node continue as the only voter.
//!
//! An operator decides this, because no node can know that the other voters never return. If the raft log
//! here is intact, all its entries are kept, including entries that are not known to be committed, because
//! they may have been acknowledged.
//!
//! 1. **Which groups**: the groups without a majority in every configuration that may be committed
//!    (`evidence`). A voter is lost if the operator names its node, if the cluster has retired (removed or
//!    replaced) its data directory, or if it no longer runs because it has lost votes or entries. A voter
//!    with damaged entries counts as lost too, unless its repair could give the other nodes a majority. The
//!    group would then continue twice.
//! 2. All entries in their raft logs are applied, and a checkpoint is taken. If the replica here has lost
//!    state, it keeps what its files still have (`remains`).
//! 3. If the meta group (the raft group that replicates the cluster's metadata) is one of these groups, that
//!    metadata, the catalogue, removes the lost nodes, and their data directories can never rejoin. Every
//!    recovered group gets a replica with a new id, so that no message of an old voter reaches it. All id
//!    counters are raised, because the lost nodes may have used higher values. If the meta group continues
//!    elsewhere, it must have retired the lost directories before. Then no other replica has a vote, and the
//!    replica keeps its id. If its replacement is pending, its first report after the next start cancels
//!    that.
//! 4. The raft log names the replicas, as the last step. Until then, the recovery can be repeated.
//!
//! If the meta group continues elsewhere, the catalogue here may lack the newest groups and logs of this
//! node. The recovery then reads the catalogue of another stopped node, or is refused.
//!
//! Groups that still have a majority do not change, because this node's replica may be part of that majority.
//!
//! Not here: whether the log is complete (`evidence`), and a single node that lost its raft log (`super`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::{EntryType, HardState};
use tidelog_consensus::core::members_after;
use tidelog_consensus::raft_log::{GroupWrite, RaftLog, RaftLogError, ResolvingLog};
use tidelog_consensus::votes::{Vote, Votes};
use tidelog_engine::replica::{Checkpoint, Engine, Members};
use tidelog_engine::storage::Storage;
use tidelog_state::cluster::events::listed;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::{TERMS_SKIPPED, is_first_checkpoint};
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, ReplicaId, TimestampMs};

use super::action::Action;
use super::dropped::{Trim, trims};
use super::evidence::{Condition, ReplicaEvidence, SurvivingReplica, has_majority};
use super::intact::{self, IntactGroup, Reach, unless_damaged};
use super::splits::{has_run_elsewhere, placed_replica};
use super::state::RecoveryState;
use super::{RecoverError, Remains, gather, open_engine, open_raft_log, unreported};
use crate::entry_repair::DamagedLog;
use crate::runtime::StoredGroup;

/// Maximum size of entries read in one step, in bytes.
const BYTES_AT_ONCE: u64 = 16 << 20;

/// The reason in the notes of quarantined files.
const WHY: &str = "no group here has these logs after `tidelog cluster recover` restored a lost majority";

/// The reason in the note of a copied raft log.
const WHY_COPIED: &str = "`tidelog cluster recover` discarded entries of this raft log that follow lost ones";

/// The state of the surviving node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurvivingNode {
    /// The node.
    pub node: NodeId,
    /// Other cluster members that are neither lost nor removed. Each may have entries that this
    /// node lacks.
    pub others: Vec<NodeId>,
    /// The groups that lost their majority and have a replica here, the meta group first.
    pub groups: Vec<SurvivingReplica>,
    /// Groups that lost their majority and have no replica here, with the nodes that still have
    /// one.
    pub elsewhere: BTreeMap<GroupId, Vec<NodeId>>,
    /// Channels that lost all replicas of a partition.
    pub lost_channels: Vec<String>,
    /// Logs on disk without a group: the entry that created their channel is lost, or a split gave them to a child
    /// that cannot continue here. Set only after the recovery.
    pub unknown_logs: Vec<LogId>,
    /// The directory in quarantine to which these logs were moved. They are below `logs`, as in a
    /// data directory.
    pub moved_to: Option<PathBuf>,
    /// The old raft log in quarantine, if the recovery has discarded entries of it.
    pub old_raft_log: Option<PathBuf>,
    /// The trims that the operator must run, because this node has dropped these records. Set only after the recovery.
    pub trims: Vec<Trim>,
}

/// The state of a stopped node's replicas, for the comparison with another node. Locks the
/// directory and raises its boot epoch.
///
/// # Errors
/// [`RecoverError`].
pub fn replica_evidence(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    now: TimestampMs,
) -> Result<Vec<ReplicaEvidence>, RecoverError> {
    let opened = OpenDirectory::new(storage, dir, now)?;
    let node = opened.state.node;
    let mut groups: BTreeSet<GroupId> = opened.engine.groups_with_checkpoints()?.into_iter().collect();
    groups.extend(opened.raft_log().map(RaftLog::groups).unwrap_or_default());

    let mut evidence = Vec::new();
    for group in groups {
        let (replica, last, committed, condition) =
            match opened.intact.iter().find(|known| known.group == group) {
                Some(known) if known.replica == ReplicaId::ZERO => match opened.state.skipped_split(group) {
                    Some((_, applied)) => (ReplicaId::ZERO, applied, applied.index, Condition::Intact),
                    None => continue,
                },
                Some(known) => (known.replica, known.last, known.commit, Condition::Intact),
                None => {
                    let Remains { last, committed, .. } = opened.remains(group)?;
                    let replica = opened.replica(group)?.unwrap_or_default();
                    (replica, last, committed, opened.condition(group, replica)?)
                }
            };
        evidence.push(ReplicaEvidence { node, group, replica, last, committed, condition });
    }
    Ok(evidence)
}

/// Dry run: returns the groups that would continue here if the nodes `lost` never return. `evidence`
/// is that of the other nodes, and `stopped` has the data directories of those that do not run. Locks the
/// directories and raises their boot epochs. Groups may get a checkpoint, and a raft log may begin after
/// damage or store batches, as on a node that starts. Nothing else changes.
///
/// # Errors
/// [`RecoverError`].
pub fn examine(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    now: TimestampMs,
    lost: &BTreeSet<NodeId>,
    evidence: &[ReplicaEvidence],
    stopped: &[PathBuf],
) -> Result<SurvivingNode, RecoverError> {
    OpenDirectory::new(storage, dir, now)?.examine(storage, now, lost, evidence, stopped)
}

/// Makes the groups continue on this node, except those of which another node has more according to
/// `evidence`. The recovery is complete once the node has started and leads them.
///
/// # Errors
/// [`RecoverError`]. After a failed write, run the command again.
pub fn accept(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    now: TimestampMs,
    lost: &BTreeSet<NodeId>,
    evidence: &[ReplicaEvidence],
    stopped: &[PathBuf],
) -> Result<SurvivingNode, RecoverError> {
    let mut opened = OpenDirectory::new(storage, dir, now)?;
    let mut left = opened.examine(storage, now, lost, evidence, stopped)?;
    let continuing: Vec<_> =
        left.groups.iter().filter(|group| group.judge(evidence).longer.is_none()).collect();
    let named: BTreeMap<GroupId, ReplicaId> =
        continuing.iter().map(|left| (left.group, left.replica)).collect();
    let continues = |group: GroupId| named.contains_key(&group);
    let forgotten = opened.forgotten()?;
    let OpenDirectory { engine, raft_log, votes, intact, state: examined } = opened;

    if !named.is_empty() {
        let groups = named.keys().copied().collect();
        unreported::add(&engine, now, &examined.catalogue, &groups, &what_is_lost(&groups, lost))?;
    }
    if forgotten.is_empty() && raft_log.is_some() && continuing.iter().any(|group| !group.is_whole) {
        // Entries after a damaged one may be the only copy of their records.
        left.old_raft_log = Some(engine.quarantine_copy(&engine.raft_log_dir(), WHY_COPIED)?.piece);
    }

    let all: Vec<IntactGroup> = intact
        .into_iter()
        .filter(|known| continues(known.group) && !known.members.is_empty())
        .map(|known| IntactGroup { reach: Reach::Everything, ..known })
        .collect();
    if let Some(raft_log) = &raft_log {
        intact::keep(&engine, raft_log, &all)?;
    }

    let mut state = RecoveryState::read_with(&engine, &votes, |_, _, _| Some(Action::Unchanged))?;
    if !continues(GroupId::META) {
        // It may be that of another node. It is not written here.
        state.set_catalogue(examined.catalogue.clone());
    }

    state.new_children =
        state.checkpoints.keys().copied().filter(|group| !examined.checkpoints.contains_key(group)).collect();
    // Only the entries that were just applied show such a child.
    let with_children = |catalogue: &Catalogue, group: GroupId| {
        let is_new = !examined.knows(group) && !examined.checkpoints.contains_key(&group);
        let has_id = continues(GroupId::META) || placed_replica(catalogue, group, examined.node).is_some();
        continues(group) || is_new && has_id && !has_run_elsewhere(catalogue, group, evidence)
    };

    state.continue_alone(with_children);
    let old_log = raft_log.as_ref().map(|raft_log| -> &dyn RaftLog { raft_log });
    let is_lost = |group| all.iter().all(|known| known.group != group);
    state.salvage(&engine, old_log, Reach::Everything, is_lost, with_children)?;
    state.lost_nodes.clone_from(lost);
    for known in &all {
        state.note_term(known.group, known.term);
    }

    state.named.clone_from(&named);
    let newest = super::newest_generation(&engine)?;
    if continues(GroupId::META) {
        super::end_retirement(&engine)?;
        left.unknown_logs = state.loss(&engine)?.unknown_logs;
    }

    settle_children(&engine, &mut state, evidence, &mut left.unknown_logs)?;
    if !left.unknown_logs.is_empty() {
        let gathered = gather(storage.as_ref(), dir, &left.unknown_logs)?;
        left.moved_to = Some(engine.quarantine(&gathered, WHY)?.piece);
    }

    let raft_log = if let Some(raft_log) = raft_log.filter(|_| forgotten.is_empty()) {
        raft_log
    } else {
        left.old_raft_log = Some(engine.quarantine(&engine.raft_log_dir(), super::WHY)?.piece);
        renew_raft_log(storage, &engine, &forgotten)?
    };

    left.trims = trims(&engine, &state);
    state.write(&engine, &raft_log, newest)?;
    Ok(left)
}

/// Names the replicas of the new children that continue here. The others lose their checkpoints, because their splits may be
/// uncommitted. Adds their logs to `unknown`, unless another node has them.
fn settle_children(
    engine: &Engine,
    state: &mut RecoveryState,
    evidence: &[ReplicaEvidence],
    unknown: &mut Vec<LogId>,
) -> Result<(), RecoverError> {
    let mut on_disk: BTreeSet<LogId> = engine.logs_on_disk()?.into_iter().collect();
    on_disk.retain(|log| !unknown.contains(log));
    for child in state.new_children.clone() {
        if state.is_alone(child) {
            state
                .named
                .extend(placed_replica(&state.catalogue, child, state.node).map(|replica| (child, replica)));
            continue;
        }
        if engine.newest_checkpoint(child).is_some() {
            engine.forget_group(child)?;
        }
        if !evidence.iter().any(|other| other.group == child && other.last.index > RaftIndex(1)) {
            let logs = state.checkpoints.get(&child).into_iter().flat_map(|known| &known.logs);
            unknown.extend(logs.map(|known| known.log).filter(|log| on_disk.contains(log)));
        }
    }
    Ok(())
}

/// The text of the loss if `groups` continue without the nodes `lost`.
fn what_is_lost(groups: &BTreeSet<GroupId>, lost: &BTreeSet<NodeId>) -> String {
    let nodes = listed(lost.iter().map(|node| format!("node {node}")));
    let without = if lost.is_empty() { "their other voters" } else { &nodes };
    let catalogue = if groups.contains(&GroupId::META) {
        ", and changes of channels, users and permissions,"
    } else {
        ""
    };
    format!(
        "raft groups lost their majority and continue without {without}, so the newest records{catalogue} may be lost"
    )
}

/// Replaces a raft log that is damaged as a whole, or lacks replicas. The new one names the `forgotten`
/// replicas, each as one that has lost entries. So the cluster replaces them one by one, and the node does not
/// join again, which would give up the recovered groups too.
fn renew_raft_log(
    storage: &Arc<dyn Storage>,
    engine: &Engine,
    forgotten: &BTreeMap<GroupId, ReplicaId>,
) -> Result<ResolvingLog, RecoverError> {
    let raft_log = open_raft_log(storage, engine)?;
    // No checkpoint fits this: the first one lacks entry 2, and all others have a term.
    let hard_state = Some(HardState { commit: 2, ..HardState::default() });
    let name = |(group, replica): (&GroupId, &ReplicaId)| GroupWrite {
        clear: true,
        replica: Some(*replica),
        hard_state: hard_state.clone(),
        ..GroupWrite::new(*group)
    };
    raft_log.write(&forgotten.iter().map(name).collect::<Vec<_>>(), true)?;
    Ok(raft_log)
}

/// An open data directory.
struct OpenDirectory {
    engine: Arc<Engine>,
    /// `None` if it is damaged as a whole.
    raft_log: Option<ResolvingLog>,
    votes: BTreeMap<GroupId, Vote>,
    intact: Vec<IntactGroup>,
    state: RecoveryState,
}

impl OpenDirectory {
    fn new(storage: &Arc<dyn Storage>, dir: &Path, now: TimestampMs) -> Result<Self, RecoverError> {
        let engine = open_engine(storage, dir, now)?;
        let (_, found) = Votes::open(storage.as_ref(), dir)?;
        let votes = found.votes;
        let raft_log = unless_damaged(open_raft_log(storage, &engine))?;
        let read = || RecoveryState::read_with(&engine, &votes, |_, _, _| Some(Action::Unchanged));
        let mut intact = Vec::new();

        if let Some(raft_log) = &raft_log {
            let found = intact::groups(&engine, raft_log, &votes, &read()?.checkpoints)?;
            intact.extend(found.into_iter().map(|known| IntactGroup { reach: Reach::Committed, ..known }));
            // Now the catalogue is as new as possible.
            intact::keep(&engine, raft_log, &intact)?;
        }

        let state = read()?;
        if let Some(raft_log) = &raft_log {
            intact::add_children(&engine, raft_log, &votes, &state.checkpoints, &mut intact)?;
        }
        Ok(Self { engine, raft_log, votes, intact, state })
    }

    fn raft_log(&self) -> Option<&dyn RaftLog> {
        self.raft_log.as_ref().map(|raft_log| -> &dyn RaftLog { raft_log })
    }

    fn remains(&self, group: GroupId) -> Result<Remains, RecoverError> {
        Remains::of(&self.engine, self.raft_log(), &self.state.catalogue, group)
    }

    /// Whether a replica that is not intact may run again.
    fn condition(&self, group: GroupId, replica: ReplicaId) -> Result<Condition, RaftLogError> {
        let Some(raft_log) = self.raft_log() else { return Ok(Condition::Lost) };
        let held = StoredGroup::load(&self.engine, raft_log, self.votes.get(&group), group, replica);
        let Some(held) = unless_damaged(held)? else { return Ok(Condition::Lost) };
        held.log.check_readable_after(intact::covered(&self.engine, group))?;

        // Its next start may finish the installation of a snapshot.
        if held.log.install.is_some() {
            return Ok(Condition::Unknown);
        }

        let is_repairable = !intact::lacks_replicas(raft_log, &self.votes, &self.state.checkpoints)?
            && DamagedLog::read(raft_log, &held.start_of(group, replica))?.is_some();
        Ok(if is_repairable { Condition::Damaged } else { Condition::Lost })
    }

    /// The newest replica of the group that the raft log or the checkpoint names for this node.
    fn replica(&self, group: GroupId) -> Result<Option<ReplicaId>, RaftLogError> {
        let named = self.raft_log().map(|raft_log| unless_damaged(raft_log.replica(group))).transpose()?;
        let member =
            self.state.checkpoints.get(&group).and_then(|known| known.members.replica_on(self.state.node));
        Ok(named.flatten().flatten().max(member))
    }

    /// All replicas of this node, if the raft log does not name all of them. Otherwise none.
    fn forgotten(&self) -> Result<BTreeMap<GroupId, ReplicaId>, RaftLogError> {
        let RecoveryState { node, catalogue, checkpoints, .. } = &self.state;
        let mut replicas = BTreeMap::new();
        if self
            .raft_log()
            .map_or(Ok(true), |raft_log| intact::lacks_replicas(raft_log, &self.votes, checkpoints))?
        {
            let wanted = catalogue.groups().filter_map(|(group, known)| Some((group, known.on(*node)?.0)));
            replicas.extend(wanted);
            for group in checkpoints.keys() {
                replicas.extend(self.replica(*group)?.map(|replica| (*group, replica)));
            }
        }
        Ok(replicas)
    }

    /// Finds the groups that lost their majority. Unless the meta group is one of them, it takes the newest
    /// catalogue of this node and the `stopped` ones.
    fn examine(
        &mut self,
        storage: &Arc<dyn Storage>,
        now: TimestampMs,
        lost: &BTreeSet<NodeId>,
        evidence: &[ReplicaEvidence],
        stopped: &[PathBuf],
    ) -> Result<SurvivingNode, RecoverError> {
        let left = self.left(lost, evidence)?;
        if left.groups.iter().any(|left| left.group == GroupId::META) {
            return Ok(left);
        }

        let applied =
            |state: &RecoveryState| state.checkpoints.get(&GroupId::META).map(|meta| meta.applied.index);
        let mut newest = applied(&self.state);
        for dir in stopped.iter().filter(|dir| dir.as_path() != self.engine.dir()) {
            let Self { engine, state, .. } = Self::new(storage, dir, now)?;
            if engine.identity().cluster == self.engine.identity().cluster && applied(&state) > newest {
                newest = applied(&state);
                self.state.set_catalogue(state.catalogue);
            }
        }

        let left = self.left(lost, evidence)?;
        if left.groups.iter().any(|group| group.judge(evidence).longer.is_none()) {
            self.check_catalogue(newest, evidence)?;
        }
        Ok(left)
    }

    /// Refuses if this node has a group or a log that was created after the catalogue's state. The new
    /// checkpoints would lack it, and the next start would delete its files. It also refuses if another node has the child of a
    /// split after the entry `applied` of the catalogue. A group here may still have its logs.
    fn check_catalogue(
        &self,
        applied: Option<RaftIndex>,
        evidence: &[ReplicaEvidence],
    ) -> Result<(), RecoverError> {
        let RecoveryState { catalogue, checkpoints, .. } = &self.state;
        let log = self.engine.logs_on_disk()?.into_iter().find(|log| catalogue.predates_log(*log));
        let group = checkpoints.keys().find(|group| catalogue.predates_group(**group));
        let is_behind =
            evidence.iter().any(|other| other.group == GroupId::META && Some(other.committed) > applied);
        let is_child = |other: &&ReplicaEvidence| {
            other.last.term.get() > TERMS_SKIPPED && !self.state.knows(other.group)
        };
        let group = group.or(evidence.iter().find(is_child).filter(|_| is_behind).map(|other| &other.group));
        let newer =
            log.map(|log| format!("{log:#}")).or_else(|| group.map(|group| format!("raft group {group}")));

        newer.map_or(Ok(()), |newer| {
            Err(RecoverError::OldCatalogue { dir: self.engine.dir().to_path_buf(), newer })
        })
    }

    fn left(
        &self,
        lost: &BTreeSet<NodeId>,
        evidence: &[ReplicaEvidence],
    ) -> Result<SurvivingNode, RecoverError> {
        let node = self.state.node;
        let catalogue = &self.state.catalogue;
        let dir = || self.engine.dir().to_path_buf();
        let is_known = |lost: &&NodeId| **lost != node && catalogue.member(**lost).is_some();
        if let Some(wrong) = lost.iter().find(|lost| !is_known(lost)) {
            return Err(RecoverError::NotAnotherNode { dir: dir(), node: *wrong });
        }

        let others = self.state.others().into_iter().filter(|other| !lost.contains(other)).collect();
        let mut left = SurvivingNode { node, others, ..SurvivingNode::default() };
        let mut still_counted = None;
        let groups: BTreeSet<GroupId> =
            self.state.checkpoints.keys().copied().chain(catalogue.data_groups()).collect();

        for group in &groups {
            let with = |condition| {
                evidence.iter().filter(move |other| other.group == *group && other.condition == condition)
            };
            if with(Condition::Leads).next().is_some() {
                continue;
            }

            let Some(remaining) = self.candidate(*group, &left.groups, evidence)? else { continue };
            if let Some(other) = with(Condition::Unknown).next() {
                return Err(RecoverError::Unexamined { dir: dir(), group: *group, node: other.node });
            }

            let configurations = &remaining.configurations;
            let node_of = |voter| configurations.iter().find_map(|members| members.node_of(voter));
            let is = |voter, condition| with(condition).any(|other| Some(other.node) == node_of(voter));
            let is_here = |voter| node_of(voter) == Some(node);
            let is_lost =
                |voter| catalogue.is_lost(*group, voter) || !is_here(voter) && is(voter, Condition::Lost);
            let is_damaged =
                |voter| if is_here(voter) { !remaining.is_whole } else { is(voter, Condition::Damaged) };
            let given_up = |voter| is_lost(voter) || is_damaged(voter);
            let named = |voter| node_of(voter).is_some_and(|node| lost.contains(&node));

            if has_majority(configurations, |voter| given_up(voter) || named(voter)) {
                continue;
            }
            if has_majority(configurations, |voter| is_here(voter) || is_lost(voter) || named(voter)) {
                return Err(RecoverError::MayRepair { dir: dir(), group: *group });
            }

            // A damaged replica may repair its entries from a named node that returns.
            if has_majority(configurations, given_up)
                || has_majority(configurations, |voter| is_here(voter) || is_lost(voter))
            {
                still_counted.get_or_insert(*group);
            }
            left.groups.push(remaining);
        }

        let meta = left.groups.first().is_some_and(|first| first.group == GroupId::META);
        match (left.groups.is_empty(), still_counted) {
            (true, _) if lost.is_empty() => return Err(RecoverError::NothingLost { dir: dir() }),
            (true, _) => return Err(RecoverError::MajorityLeft { dir: dir() }),
            (false, Some(group)) if !meta => return Err(RecoverError::StillCounted { dir: dir(), group }),
            (false, _) => {}
        }

        if meta {
            left.elsewhere = self.elsewhere(lost);
            left.elsewhere.retain(|group, _| left.groups.iter().all(|here| here.group != *group));
            let is_dead = |group: &GroupId| left.elsewhere.get(group).is_some_and(Vec::is_empty);
            let channels = catalogue.channels().filter(|channel| channel.groups.iter().any(is_dead));
            left.lost_channels = channels.map(|channel| channel.name.clone()).collect();
        }
        Ok(left)
    }

    /// What could continue `group` on this node. `earlier` has the groups with lower ids that have lost their majority.
    fn candidate(
        &self,
        group: GroupId,
        earlier: &[SurvivingReplica],
        evidence: &[ReplicaEvidence],
    ) -> Result<Option<SurvivingReplica>, RecoverError> {
        let continuing = |group: GroupId| {
            earlier.iter().find(|left| left.group == group && left.judge(evidence).longer.is_none())
        };
        let unsplit =
            self.state.unsplit_ancestor(group).map(|parent| (continuing(parent.group), parent.entry));
        let found = match (self.state.checkpoints.get(&group), unsplit) {
            (_, Some((None, _))) | (None, None) => None,
            (Some(checkpoint), _) => match self.state.skipped_split(group) {
                Some((split, applied)) => self.state.inherited(group, self.remains(group)?, applied, split),
                None => self.remaining(group, checkpoint)?,
            },
            (None, Some((Some(&SurvivingReplica { last, gapless, committed, applied, .. }), split))) => {
                self.state.inherited(group, Remains { last, gapless, committed }, applied, split)
            }
        };
        // Only the meta group can assign an id.
        Ok(found.filter(|found| found.replica != ReplicaId::ZERO || continuing(GroupId::META).is_some()))
    }

    /// The state of this node's replica, if there is one. A learner of a parent has the first checkpoint of the child, but perhaps no id.
    fn remaining(
        &self,
        group: GroupId,
        checkpoint: &Checkpoint,
    ) -> Result<Option<SurvivingReplica>, RecoverError> {
        let is_member = checkpoint.members.replica_on(self.state.node).is_some();
        let placed = placed_replica(&self.state.catalogue, group, self.state.node).unwrap_or_default();
        let placed = is_first_checkpoint(&checkpoint.into()).then_some(placed);
        let Some(replica) = self.replica(group)?.filter(|_| is_member).or(placed) else { return Ok(None) };
        let intact = self.intact.iter().find(|known| known.group == group);
        let Some((known, raft_log)) = intact.zip(self.raft_log()) else {
            // It has lost entries, or a crash interrupted an earlier recovery.
            let Remains { last, gapless, committed } = self.remains(group)?;
            let configurations = vec![checkpoint.members.clone()];
            return Ok(Some(SurvivingReplica {
                group,
                replica,
                last,
                gapless,
                committed,
                applied: checkpoint.applied,
                is_whole: false,
                configurations,
            }));
        };

        let replica = if known.replica == ReplicaId::ZERO { replica } else { known.replica };
        let last = known.last;
        let committed = known.commit;
        let configurations = configurations(raft_log, checkpoint, known)?;
        Ok(Some(SurvivingReplica {
            group,
            replica,
            last,
            gapless: last.index,
            committed,
            applied: checkpoint.applied,
            is_whole: true,
            configurations,
        }))
    }

    /// Groups that lost their majority and have no replica here.
    fn elsewhere(&self, lost: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
        let mut elsewhere = BTreeMap::new();
        for (group, placement) in self.state.catalogue.groups() {
            let voters: Vec<ReplicaId> = match &placement.reported {
                Some(reported) => reported.voters.clone(),
                None => placement.genesis.iter().map(|(id, _)| *id).collect(),
            };
            let node_of = |voter: &ReplicaId| placement.replicas.get(voter).map(|replica| replica.node);
            let is_left = |node: &NodeId| !lost.contains(node);
            let count = voters.iter().filter_map(node_of).filter(is_left).count();
            let is_here =
                self.state.checkpoints.contains_key(&group) && self.state.unsplit_ancestor(group).is_none();

            if !is_here && count.saturating_mul(2) <= voters.len() {
                let nodes = placement.replicas.values().map(|replica| replica.node).filter(is_left);
                elsewhere.insert(group, nodes.collect());
            }
        }
        elsewhere
    }
}

/// The possible member configurations: the last one that is known to be committed, and those after
/// each later change in the log.
fn configurations(
    raft_log: &dyn RaftLog,
    checkpoint: &Checkpoint,
    known: &IntactGroup,
) -> Result<Vec<Members>, RaftLogError> {
    let group = checkpoint.group;
    let mut members = checkpoint.members.clone();
    let mut found = vec![members.clone()];
    let after = |index: RaftIndex| RaftIndex(index.get().saturating_add(1));
    let mut next = after(checkpoint.applied.index);
    let end = after(known.last.index);

    while next < end {
        let entries = raft_log.entries(group, next, end, BYTES_AT_ONCE)?;
        let Some(last) = entries.last() else { break };
        next = after(RaftIndex(last.index));
        for entry in entries.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            // raft ignores a change that does not fit.
            let Some(changed) = members_after(group, &members, entry) else { continue };
            members = changed;
            if entry.index <= known.commit.get() {
                found.clear();
            }
            found.push(members.clone());
        }
    }
    Ok(found)
}
