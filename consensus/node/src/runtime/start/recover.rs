//! Recovers the state of a node from its data directory: identity, engine, raft log and replicas. A replica
//! that has forgotten a vote or an entry could break raft's guarantees, so only replicas that have lost
//! nothing may run.
//!
//! The raft log shows which replicas there are. It names this node's replica of each raft group, in the batch
//! that cleared the data of the previous replica. So there are four cases for a group:
//! - **The raft log names a replica that is a member in the checkpoint.** The replica continues, unless the
//!   core finds evidence of a loss. Damaged entries are repaired first (`crate::entry_repair`).
//! - **The raft log names a replica that is not in the checkpoint.** The replica has no data yet and gets a
//!   snapshot, which can reuse existing files. If it is an initial member of the group and a crash prevented
//!   its first checkpoint, it writes that checkpoint now.
//! - **The raft log names a replica, and the rest of its data cannot be read.** This replica is lost, and the
//!   cluster replaces it. The other groups are not affected, because their data was read.
//! - **The raft log names no replica, but the checkpoint has one on this node.** The raft log was lost or
//!   moved to quarantine. So votes and entries of any replica may be lost, and **no** replica of this node
//!   starts. The directory needs a new incarnation (`directory`): a new random id, with which the node joins
//!   again. The directory gets it as soon as an answer shows that a majority of each of its groups runs
//!   without this node (`crate::runtime::cluster::registration_step`). A single node stays readable up to its
//!   checkpoints.
//!
//! There are five special cases:
//! - A bad block keeps the raft log closed. That counts as the last case above, but the logs stay closed too.
//!   The raft log may be readable later, and some of its entries may have their batches only in segments.
//!   Opening a log could cut these batches.
//! - A split of another group has left the checkpoint, and its replica has never voted. It starts once the
//!   catalogue (the cluster's replicated metadata) has the group.
//! - The directory has noted that the cluster has removed or replaced it. None of its replicas starts.
//! - The catalogue lists another incarnation than that of the directory: the node has joined again. Nothing
//!   of the older incarnation is started or served. Snapshots can reuse its files.
//! - The directory was started before, and has lost even the meta group (the raft group that replicates the
//!   catalogue). It gets a new incarnation at once. It has nothing left to lose, and must not run a replica
//!   whose votes it no longer knows. The exception is a directory that has recorded that it never ran a
//!   replica (`crate::runtime::founding`).
//!
//! Not here: whether the raft log continues a replica's checkpoint (`tidelog_consensus::core`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft::eraftpb::HardState;
use tidelog_consensus::core::{
    CheckpointFacts, CoreConfig, GroupStatus, HaltReason, Members, NodeCore, Remedy, ReplicaStart,
};
use tidelog_consensus::raft_log::{GroupLog, GroupWrite, RaftLog, RaftLogError, protect_references};
use tidelog_consensus::votes::{RecoveredVotes, Vote, Votes, VotesError};
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::replica::{Checkpoint, CheckpointError, Engine};
use tidelog_engine::seeded;
use tidelog_engine::storage::is_full;
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::cluster::UNBOUND;
use tidelog_state::command::routed_log;
use tidelog_state::machine::{Catalogue, Machines};
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId, ReplicaId, Term};

use super::{directory, raft_log};
use crate::entry_repair::{awaits_repair, closed_status};
use crate::runtime::cluster::retirement;
use crate::runtime::config::{NodeConfig, Start, StartError};
use crate::runtime::founding::{self, FoundingState, Stage};
use crate::runtime::replicas::beginning::{ReplicaSetup, StoredGroup};
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::replicas::splits::keep_logs_of_children;
use crate::runtime::snapshots::finish_installs;
use crate::unsafe_recovery::only_voter;

/// What to do about a lost replica if its group cannot continue without it.
const ALONE: &str = "no other node can replace it: the group is readable up to its last checkpoint; to \
                     write again, stop the node and run `tidelog cluster recover --accept-loss`, which \
                     lists what is lost";

/// The same, if its group has other voters.
const REPLACED: &str =
    "a majority of the other voters replaces it; if there is none, see `tidelog cluster recover`";

/// The same, for a replica without a readable checkpoint.
const BY_FILES: &str = "; no other node has the group: stop the node and run \
                        `tidelog cluster recover --accept-loss`, which rebuilds the newest checkpoint from \
                        the group's log files";

/// The recovered state of a node.
pub(super) struct RecoveredNode {
    pub(super) engine: Arc<Engine>,
    pub(super) identity: Identity,
    pub(super) raft_log: Arc<dyn RaftLog>,
    pub(super) votes: Votes,
    /// The votes file as found, for replicas that start later.
    pub(super) found: BTreeMap<GroupId, Vote>,
    pub(super) machines: Machines,
    pub(super) core: NodeCore,
    /// Status of each replica that does not start.
    pub(super) absent: Vec<GroupStatus>,
    /// Why the directory needs a new incarnation, if it does.
    pub(super) loss: Option<String>,
    pub(super) notes: Vec<String>,
    pub(super) founding: FoundingState,
}

/// What a start finds of one group.
#[derive(Debug)]
pub(super) enum GroupStart {
    /// A replica that may run.
    Replica(Box<ReplicaStart>),
    /// A replica that must not run, and the reason. The cluster can replace it.
    Lost(ReplicaId, HaltReason),
    /// A replica with damaged entries, whose logs stay closed.
    Damaged(Box<GroupStatus>),
    /// A replica that the raft log no longer names. Votes and entries of the other replicas may be
    /// lost too, so no replica of this directory may run.
    Forgotten(ReplicaId, String),
    /// No replica. There may be files of an earlier one.
    Nothing,
}

pub(super) fn recover(config: &NodeConfig) -> Result<RecoveredNode, StartError> {
    let mut notes = Vec::new();
    directory::prepare(config, &mut notes)?;
    let (engine, raft_log) = open(config, &mut notes)?;
    let identity = engine.identity();
    let open_votes = || Votes::open(engine.storage().as_ref(), &config.data_dir);
    let (mut votes, found) = engine.with_reserve(open_votes, lacks_space)?;
    notes.extend(found.damage.iter().map(ToString::to_string));

    let founding = begin_cluster(&engine, raft_log.as_ref(), &found, config)?;
    let groups = groups(&engine, raft_log.as_ref())?;
    config.metrics.groups.set(u64::try_from(groups.len()).unwrap_or(u64::MAX));

    let unfinished = finish_installs(&engine, raft_log.as_ref(), &groups, &mut notes);
    let mut machines = Machines::open(Arc::clone(&engine), &[])
        .map_err(|error| StartError::Interrupted { reason: error.to_string() })?
        .knowing(config.tuning.apply_version_max);
    let mut starts = Vec::new();
    let mut absent = Vec::new();
    let mut loss = None;
    let disk = Disk { engine: &engine, raft_log: raft_log.as_ref(), votes_file: &found, identity };

    for group in &groups {
        match disk.find(&mut machines, *group) {
            GroupStart::Replica(start) => starts.push(*start),
            GroupStart::Lost(replica, reason) => absent.push(GroupStatus::halted(*group, replica, reason)),
            GroupStart::Damaged(status) => absent.push(*status),
            GroupStart::Forgotten(replica, message) => {
                loss.get_or_insert_with(|| message.clone());
                absent.push(lost_status(*group, replica, message));
            }
            GroupStart::Nothing => {}
        }
        config.metrics.recovered_groups.inc();
    }

    let behind = votes_behind(&starts);
    engine.with_reserve(|| votes.record(&behind), |error| matches!(error, VotesError::DiskFull { .. }))?;
    if let Some(why) = &loss {
        halt_all(&mut starts, &mut absent, |group, replica| lost_status(group, replica, why.clone()));
    }
    if retirement::is_noted(&engine)? {
        let retired = |group, replica| GroupStatus::halted(group, replica, HaltReason::Retired);
        halt_all(&mut starts, &mut absent, retired);
    }

    notes.extend(engine.report().notes());
    engine.keep_report();
    config.metrics.set_recovered(engine.recovery_counts());
    notes.extend(absent.iter().filter_map(|status| Some(status.halted.as_ref()?.to_string())));
    notes.dedup();

    // The logs of a replica without its checkpoint may be all that is left of it. No checkpoint names
    // them, so the engine would delete them.
    if starts.iter().any(ReplicaStart::lacks_checkpoint) {
        engine.keep_unopened();
    }

    let core = core(config, identity, starts, &raft_log)?;
    // If a replica does not run, the files of all unopened logs stay until all replicas run.
    let halted = !absent.is_empty() || core.statuses().iter().any(|status| status.halted.is_some());
    engine.hold_unopened((unfinished || halted) && !seeded!(DeleteLogsOfHaltedReplica));
    for note in &notes {
        tracing::warn!("{note}");
    }

    let found = found.votes;
    Ok(RecoveredNode {
        engine,
        identity,
        raft_log,
        votes,
        found,
        machines,
        core,
        absent,
        loss,
        notes,
        founding,
    })
}

/// Opening the votes writes them again. On btrfs, that needs free space.
fn lacks_space(error: &VotesError) -> bool {
    matches!(error, VotesError::Io { source, .. } if is_full(source))
}

/// Halts the replicas that would start, now or after their repair.
fn halt_all(
    starts: &mut Vec<ReplicaStart>,
    absent: &mut Vec<GroupStatus>,
    halted: impl Fn(GroupId, ReplicaId) -> GroupStatus,
) {
    for status in absent.iter_mut().filter(|status| awaits_repair(status)) {
        *status = halted(status.group, status.replica);
    }
    absent.extend(starts.drain(..).map(|start| halted(start.group, start.replica)));
}

/// Writes what a node of a new cluster needs before its replicas start.
fn begin_cluster(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    votes: &RecoveredVotes,
    config: &NodeConfig,
) -> Result<FoundingState, StartError> {
    match &config.start {
        Start::ByRule(plan) => return Ok(FoundingState::open(engine, raft_log, plan, config.data_groups)?),
        Start::Bootstrap { voters } => write_genesis(engine, raft_log, votes, voters, config)?,
        Start::Resume | Start::Join | Start::Rejoin { .. } => {}
    }
    Ok(FoundingState::of_member())
}

fn core(
    config: &NodeConfig,
    identity: Identity,
    groups: Vec<ReplicaStart>,
    raft_log: &Arc<dyn RaftLog>,
) -> Result<NodeCore, StartError> {
    let ticks = config.tuning.ticks;
    let limits = config.tuning.limits;
    let boot = identity.boot_epoch;
    let seed = config.seed;
    Ok(NodeCore::new(CoreConfig { boot, groups, ticks, limits, seed, routed_log }, raft_log)?)
}

/// Opens the engine and the raft log. If the directory was started before and has lost everything,
/// it first gets a new incarnation.
fn open(config: &NodeConfig, notes: &mut Vec<String>) -> Result<(Arc<Engine>, Arc<dyn RaftLog>), StartError> {
    let open = |notes: &mut Vec<String>| -> Result<_, StartError> {
        let options = directory::engine_options(config);
        let engine = Engine::open(Arc::clone(&config.storage), &config.data_dir, options)?;
        let raft_log = raft_log::open(config, &engine, notes)?;
        Ok((engine, raft_log))
    };

    let (engine, raft_log) = open(notes)?;
    let Identity { boot_epoch, incarnation, .. } = engine.identity();
    let nothing = raft_log.load(GroupId::META).is_ok_and(|log| log.replica.is_none())
        && matches!(engine.load_checkpoint(GroupId::META), Ok(None));
    if boot_epoch <= BootEpoch(1) || incarnation == config.incarnation || !nothing {
        return Ok((engine, raft_log));
    }

    // No replica has run, and a genesis may name this incarnation already.
    if matches!(config.start, Start::ByRule(_))
        && matches!(founding::read(&engine)?, Some(Stage::Empty | Stage::Chosen(_) | Stage::Duplicate))
    {
        return Ok((engine, raft_log));
    }

    drop((engine, raft_log));
    Engine::renew(config.storage.as_ref(), &config.data_dir, config.incarnation)?;
    notes.push(format!(
        "the data of incarnation {incarnation} of this directory is lost; the node continues as {}",
        config.incarnation
    ));
    open(notes)
}

/// All groups on the disk. The meta group comes first, because its catalogue is needed for the
/// others.
fn groups(engine: &Engine, raft_log: &dyn RaftLog) -> Result<Vec<GroupId>, StartError> {
    let mut groups: BTreeSet<GroupId> = raft_log.groups().into_iter().collect();
    match engine.groups_with_checkpoints() {
        Ok(found) => groups.extend(found),
        Err(_) if seeded!(MistakeLossForOldFiles) => {}
        // An empty raft log may be a lost one, and only checkpoints would show that.
        Err(error) if groups.is_empty() => return Err(error.into()),
        // Each group in the raft log reports the error.
        Err(_) => {}
    }
    Ok(groups.into_iter().collect())
}

/// Writes the first checkpoint of each group of a new cluster. The meta group comes last. If it has
/// no data yet, a crash has interrupted the bootstrapping, and it is repeated. Otherwise nothing is
/// written.
fn write_genesis(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    votes: &RecoveredVotes,
    voters: &[NodeId],
    config: &NodeConfig,
) -> Result<(), StartError> {
    let own = ReplicaId(config.node.get().saturating_add(1));
    let untouched = |group: GroupId| -> Result<bool, StartError> {
        let log = raft_log.load(group)?;
        let empty = log.span.is_none() && log.hard_state == HardState::default() && log.install.is_none();
        let unnamed = log.replica.is_none_or(|replica| replica == own);
        Ok(empty && unnamed && !votes.votes.contains_key(&group) && engine.load_checkpoint(group)?.is_none())
    };

    if !untouched(GroupId::META).unwrap_or(false) {
        return Ok(());
    }

    let data_groups: Vec<_> = (1..=u64::from(config.data_groups)).map(GroupId).collect();
    for group in data_groups.iter().copied().chain([GroupId::META]) {
        raft_log.write(&[GroupWrite { clear: true, replica: Some(own), ..GroupWrite::new(group) }], true)?;
        let mut first = genesis_checkpoint(group, voters, &data_groups);
        if seeded!(BeginWithNewestRules) {
            first.apply_version = config.tuning.apply_version_max;
        }
        engine.write_checkpoint(&first)?;
    }
    Ok(())
}

/// The content of a data directory. A starting node and the simulator use it.
#[derive(Debug)]
pub(super) struct Disk<'a> {
    /// The open engine.
    pub engine: &'a Engine,
    /// The raft log.
    pub raft_log: &'a dyn RaftLog,
    /// The votes file as found.
    pub votes_file: &'a RecoveredVotes,
    /// The identity of the node.
    pub identity: Identity,
}

impl Disk<'_> {
    /// Finds this node's replica of `group`, and restores its machine. Call this for the meta group
    /// first.
    #[must_use]
    pub(super) fn find(&self, machines: &mut Machines, group: GroupId) -> GroupStart {
        let node = self.identity.node;
        let loaded = self.engine.load_checkpoint(group).map(|loaded| loaded.map(|loaded| loaded.newest));
        let log = match raft_log::load(self.raft_log, group) {
            Ok(log) => log,
            Err(error @ RaftLogError::Unreadable(_)) => return self.unknown(machines, group, loaded, &error),
            Err(error) => {
                let members = loaded.ok().flatten().map(|known| known.members).unwrap_or_default();
                return self.unreadable(machines, group, &members, &error.into());
            }
        };

        let loaded = match (loaded, log.replica) {
            (Ok(loaded), _) => loaded,
            (Err(error), Some(replica)) => {
                let node = self.identity.node;
                let meta = machines.checkpoint_facts(GroupId::META).map(|meta| meta.members);
                let alone = meta.is_some_and(|members| members.count_only_on(node))
                    && only_voter(&machines.catalogue(), group, node).is_some();
                return GroupStart::Lost(
                    replica,
                    halted(group, &error.into(), if alone { BY_FILES } else { "" }),
                );
            }
            // The child of a split has not run yet. Its start reads the checkpoint again.
            (Err(_), None)
                if machines.catalogue().parent(group).is_some()
                    && !self.votes_file.votes.contains_key(&group) =>
            {
                return GroupStart::Nothing;
            }
            (Err(error), None) if self.may_have(&machines.catalogue(), group) => {
                return GroupStart::Forgotten(ReplicaId::ZERO, error.to_string());
            }
            // The files are from an older incarnation.
            (Err(_), None) => return GroupStart::Nothing,
        };

        match (log.replica, loaded) {
            (Some(replica), loaded) => {
                let vote = self.votes_file.votes.get(&group).copied();
                self.named(
                    machines,
                    group,
                    replica,
                    StoredGroup { log, checkpoint: loaded.as_ref().map(CheckpointFacts::from), vote },
                )
            }
            (None, Some(checkpoint)) if seeded!(RunLostReplica) => {
                let replica = checkpoint.members.replica_on(node).unwrap_or_default();
                let log = GroupLog { replica: Some(replica), ..log };
                self.named(
                    machines,
                    group,
                    replica,
                    StoredGroup { log, checkpoint: Some(CheckpointFacts::from(&checkpoint)), vote: None },
                )
            }
            (None, Some(checkpoint)) => match checkpoint.members.replica_on(node) {
                Some(replica) if !self.is_unstarted_child(&checkpoint, replica) => {
                    self.unnamed(machines, replica, checkpoint)
                }
                Some(_) | None => GroupStart::Nothing,
            },
            (None, None) => GroupStart::Nothing,
        }
    }

    fn is_unstarted_child(&self, checkpoint: &Checkpoint, replica: ReplicaId) -> bool {
        let vote = self.votes_file.votes.get(&checkpoint.group).copied();
        StoredGroup { checkpoint: Some(checkpoint.into()), vote, ..StoredGroup::default() }
            .is_unstarted_child(replica)
    }

    fn named(
        &self,
        machines: &mut Machines,
        group: GroupId,
        replica: ReplicaId,
        held: StoredGroup,
    ) -> GroupStart {
        let catalogue = machines.catalogue();
        let placement = catalogue.group(group);
        let is_listed = placement.is_some_and(|known| known.replicas.contains_key(&replica));
        // A first member that was removed before it stored anything has the same files as a new one.
        let genesis = catalogue.genesis_of(group, replica, self.identity.node).filter(|_| is_listed);
        let ReplicaSetup { first, start, .. } = held.begin(group, replica, genesis);

        if let Some(first) = first {
            if let Err(error) = self.engine.write_checkpoint(&first) {
                return GroupStart::Lost(replica, halted(group, &error.into(), ""));
            }
        } else if start.is_blank()
            && start.log.span.is_none()
            && start.log.damaged.is_none()
            && start.log.install.is_none()
            && !is_listed
            && !is_empty(&catalogue)
        {
            // This may be a child that has lost its checkpoint, and is newer than this catalogue. Its parent may have left.
            if placement.is_none() && start.lacks_checkpoint() {
                self.engine.keep_unopened();
            }
            // Only the id and the votes of a removed replica are left. It does not start, so it
            // cannot break a promise. If the catalogue lists the replica later, the node starts it
            // then.
            return GroupStart::Nothing;
        }

        self.open(machines, start)
            .unwrap_or_else(|error| GroupStart::Lost(replica, halted(group, &error, "")))
    }

    /// Restores the machine of a replica, and opens its logs.
    fn open(&self, machines: &mut Machines, start: ReplicaStart) -> Result<GroupStart, ReplicaError> {
        let group = start.group;
        if let Some(status) = closed_status(self.raft_log, &start).transpose() {
            // The node needs its catalogue, and the meta group has no logs.
            if group == GroupId::META || seeded!(OpenLogsBeforeRepair) {
                machines.reopen(group)?;
            }
            return Ok(GroupStart::Damaged(Box::new(status?)));
        }

        let covered = start.checkpoint.applied.index;
        let _pin = protect_references(self.engine, self.raft_log, group, &start.log, covered)?;
        if !start.is_blank() {
            machines.reopen(group)?;
            let splits = machines.readers().splits(group).unwrap_or_default();
            keep_logs_of_children(self.engine, &machines.catalogue(), splits.all());
        }
        Ok(GroupStart::Replica(Box::new(start)))
    }

    /// Whether the node may have a replica of the group, according to the catalogue known so far.
    fn may_have(&self, catalogue: &Catalogue, group: GroupId) -> bool {
        let wanted = catalogue.group(group).and_then(|placement| placement.on(self.identity.node));
        let here = |incarnation| incarnation == UNBOUND || incarnation == self.identity.incarnation;
        group == GroupId::META || wanted.is_some_and(|(_, replica)| here(replica.incarnation))
    }

    /// Decides about a group while a bad block keeps the raft log closed. Changes no file.
    fn unknown(
        &self,
        machines: &mut Machines,
        group: GroupId,
        loaded: Result<Option<Checkpoint>, CheckpointError>,
        error: &RaftLogError,
    ) -> GroupStart {
        let replica = match loaded {
            Ok(Some(checkpoint)) => {
                let replica = checkpoint.members.replica_on(self.identity.node);
                // Without the raft log, only its vote shows that the child of a split has run.
                let may_be_unstarted = group != GroupId::META && self.votes_file.damage.is_empty();
                replica
                    .filter(|replica| !(may_be_unstarted && self.is_unstarted_child(&checkpoint, *replica)))
            }
            Ok(None) => None,
            Err(_) => self.may_have(&machines.catalogue(), group).then_some(ReplicaId::ZERO),
        };

        let Some(replica) = replica else { return GroupStart::Nothing };
        // The node needs its catalogue, and the meta group has no logs.
        let opened = if group == GroupId::META { machines.reopen(group) } else { Ok(()) };
        let opened = opened.map_or_else(|error| format!("; {error}"), |()| String::new());
        GroupStart::Forgotten(replica, format!("{error}{opened}"))
    }

    /// Decides about a group whose data in the raft log cannot be read. The data of the other
    /// groups can, so they have lost nothing.
    fn unreadable(
        &self,
        machines: &mut Machines,
        group: GroupId,
        members: &Members,
        error: &ReplicaError,
    ) -> GroupStart {
        if seeded!(GiveUpAllReplicas) {
            let replica = members.replica_on(self.identity.node).unwrap_or_default();
            return GroupStart::Forgotten(replica, error.to_string());
        }

        let Ok(Some(replica)) = self.raft_log.replica(group) else {
            let replica = members.replica_on(self.identity.node).unwrap_or_default();
            return GroupStart::Forgotten(replica, error.to_string());
        };
        if !members.contains(replica) {
            return GroupStart::Lost(replica, halted(group, error, ""));
        }

        // A restart may read the entries, and their references need frames that opening could cut.
        let may_refer = group != GroupId::META
            && error.remedy() == Remedy::Restart
            && !members.count_only_on(self.identity.node);

        // Otherwise the group stays readable up to its checkpoint.
        let opened = if may_refer { Ok(()) } else { machines.reopen(group) };
        let opened = opened.map_or_else(|error| format!("; {error}"), |()| String::new());
        let others = members.can_do_without(self.identity.node);
        let next = if others { REPLACED } else { ALONE };
        GroupStart::Lost(replica, halted(group, error, &format!("; {next}{opened}")))
    }

    /// Whether the catalogue of this directory was read. A directory with a new incarnation has none yet.
    fn has_read_catalogue(&self, machines: &Machines) -> bool {
        if seeded!(MistakeLossForOldFiles) {
            return true;
        }
        machines.applied(GroupId::META).is_some()
            || matches!(self.engine.load_checkpoint(GroupId::META), Ok(None))
    }

    /// Decides about a replica that the checkpoint has and the raft log does not name.
    fn unnamed(&self, machines: &mut Machines, replica: ReplicaId, checkpoint: Checkpoint) -> GroupStart {
        let group = checkpoint.group;
        // The group stays readable up to its checkpoint, unless that is from an older incarnation.
        let opened = machines.reopen(group);
        let known = machines.catalogue().member(self.identity.node).map(|known| known.incarnation);
        let is_older = self.has_read_catalogue(machines)
            && known.is_none_or(|known| known != UNBOUND && known != self.identity.incarnation);

        if is_older {
            machines.forget(group);
            self.clear_members(checkpoint);
            return GroupStart::Nothing;
        }

        // The members of the meta group matter for every group, because only the meta group can let
        // the node join again.
        let meta = machines.checkpoint_facts(GroupId::META).map(|meta| meta.members);
        let next = if meta.unwrap_or(checkpoint.members).count_only_on(self.identity.node) {
            ALONE
        } else {
            "the node joins again and gets its data from the other nodes, once each of its groups has a \
             majority without it; if one never has, see `tidelog cluster recover`"
        };

        let opened = opened.map_or_else(|error| format!("; {error}"), |()| String::new());
        GroupStart::Forgotten(
            replica,
            format!(
                "E1125 raft group {group}: the raft log no longer names replica {replica}, so votes and \
                 entries of the replica may be lost: {next}{opened}"
            ),
        )
    }
}

impl Disk<'_> {
    /// Removes the members from a checkpoint of an older incarnation. The checkpoint still
    /// describes files that snapshots can reuse. With members, it would look like evidence of a
    /// lost replica as soon as the catalogue lists the new incarnation.
    fn clear_members(&self, checkpoint: Checkpoint) {
        let group = checkpoint.group;
        let members = Members::default();
        if let Err(error) = self.engine.write_checkpoint(&Checkpoint { members, ..checkpoint }) {
            tracing::warn!(
                %group,
                "cannot clear the members in a checkpoint of an older incarnation: {error}"
            );
        }
    }
}

/// Whether the catalogue has no nodes yet.
fn is_empty(catalogue: &Catalogue) -> bool {
    catalogue.members().next().is_none()
}

/// The votes that the raft log has and the votes file lacks. A crash came between their two syncs,
/// or the votes file was lost. The raft log is durable, so its votes can be copied.
#[must_use]
pub(super) fn votes_behind(starts: &[ReplicaStart]) -> Vec<Vote> {
    let behind = |start: &&ReplicaStart| {
        let state = &start.log.hard_state;
        state.term > 0
            && start.vote.is_none_or(|vote| {
                let lacks_vote = vote.vote.is_none() && state.vote != 0;
                vote.term.get() < state.term || (vote.term.get() == state.term && lacks_vote)
            })
    };
    let vote = |start: &ReplicaStart| {
        let state = &start.log.hard_state;
        let voted = (state.vote != 0).then_some(ReplicaId(state.vote));
        Vote { group: start.group, replica: start.replica, term: Term(state.term), vote: voted }
    };
    starts.iter().filter(behind).map(vote).collect()
}

/// The reason of a replica that does not start: the error, then the next step.
fn halted(group: GroupId, error: &ReplicaError, next: &str) -> HaltReason {
    HaltReason::Outside { group, remedy: error.remedy(), message: format!("{error}{next}") }
}

/// Status of a replica that does not start because this directory has lost replicas.
fn lost_status(group: GroupId, replica: ReplicaId, message: String) -> GroupStatus {
    GroupStatus::halted(group, replica, HaltReason::Outside { group, remedy: Remedy::Replace, message })
}
