//! Unsafe recovery of a single node whose raft log is lost, completely or for some raft groups. It is
//! *unsafe* because it may discard acknowledged records.
//!
//! No other voter can supply the lost entries, so these groups cannot start. After the recovery they continue
//! with what their files still have (`remains`), and later entries are discarded.
//!
//! An operator decides this, never the node. The raft log was the only record of the discarded entries, so
//! nothing shows exactly what is lost. Therefore every counter is raised above all values that those entries
//! may have used: replica ids, generations (the numbers of channels), producer ids, raft group ids, terms and
//! indexes. So no later id repeats an earlier id, and no client mistakes a new generation for an old
//! generation.
//!
//! 1. If a replica on another node is a voter of the meta group (the raft group that replicates the cluster's
//!    metadata), the recovery is refused, because the other nodes can add this node again. Learners do not
//!    prevent the recovery, because they cannot lead.
//! 2. Groups whose raft log is intact lose nothing: the entries after their checkpoints are applied
//!    (`intact`). If all groups are intact and have a readable checkpoint, the recovery is refused, because
//!    nothing is lost.
//! 3. The raft log and the votes file are quarantined, that is, moved to `DATA/quarantine`. So are logs that
//!    belong to no channel or to no checkpoint; `tidelog import` can read them from there.
//! 4. Each group whose only voter is on this node gets a checkpoint with one voter, whose id is new. A group
//!    with other voters gets its missing entries from these voters (`action`). Groups without a replica here
//!    do not change. The checkpoint of the meta group is written last. Until that write, the recovery can be
//!    repeated.
//! 5. A new raft log names the replicas.
//!
//! If no checkpoint of a group is readable, and its only voter is on this node, the newest checkpoint is
//! first rebuilt from the group's log files (`rebuild`). Often nothing else is lost then, and the raft log
//! and the votes file stay. But another group may rely on what the rebuilt group has lost: with an open
//! transaction, or with an offset beyond a log's end. Then steps 3 to 5 follow.
//!
//! The checkpoints may disagree about whether a split has given some logs of a group to a new group
//! (`splits`).
//!
//! A recovery that may lose something first notes that loss, so that the cluster's health report shows it
//! later (`unreported`).
//!
//! **Limit.** After the last checkpoint of a group, a replica on another node may have become a voter. A node
//! takes a checkpoint as soon as that happens, so this is missed only if the raft log was lost at that very
//! moment.
//!
//! Not here: the command and its confirmation (`tidelog cluster recover --accept-loss`).

mod action;
pub mod dropped;
pub mod evidence;
mod intact;
pub mod majority;
mod rebuild;
mod remains;
mod replay;
mod splits;
mod state;
pub mod survey;
#[cfg(test)]
mod tests;
pub(crate) mod unreported;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_consensus::raft_log::{
    AbortOnSyncFailure, EngineLog, EngineLogOptions, RaftLogError, ResolvingLog, begin_after_damage,
};
use tidelog_consensus::snapshot::SnapshotError;
use tidelog_consensus::votes::{Votes, VotesError};
use tidelog_engine::directory::quarantine::QuarantineError;
use tidelog_engine::directory::{OpenError, Options, quarantine};
use tidelog_engine::log::LogError;
use tidelog_engine::replica::{CheckpointError, Engine, EntryId};
use tidelog_engine::storage::moving::move_to;
use tidelog_engine::storage::{Storage, create_dir_durably, is_gone, parent};
use tidelog_state::audit::is_audit_log;
use tidelog_state::machine::ApplyError;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, TimestampMs};

use evidence::{Condition, ReplicaEvidence};
use intact::{Reach, unless_damaged};
pub(crate) use rebuild::only_voter;
pub(crate) use remains::Remains;
use state::RecoveryState;
use tidelog_wire::codes::Coded;

/// The reason in the notes of quarantined files.
const WHY: &str = "`tidelog cluster recover --accept-loss` recovered the node from its checkpoints";

/// Directory that collects logs before they are quarantined.
const GATHERED: &str = "given-up";

/// The result of a recovery, or of its dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The node.
    pub node: NodeId,
    /// The other members of the cluster. Their learners may have more than this node.
    pub others: Vec<NodeId>,
    /// The last kept entry of each group that only this node has. All later entries are discarded.
    pub kept: BTreeMap<GroupId, EntryId>,
    /// Groups that only this node has and whose checkpoints are all unreadable. Their newest
    /// checkpoint is rebuilt from the log files, without cursors and the offsets of consumer groups.
    pub by_files: Vec<GroupId>,
    /// Whether the recovery replaces the raft log, fences transactional ids, and sets offsets beyond a log's end back.
    /// For rebuilt checkpoints, a dry run may not know that yet.
    pub restarts_groups: bool,
    /// Groups with other voters. These have all entries and send them to this node.
    pub shared: Vec<GroupId>,
    /// Logs on disk that no kept checkpoint or channel names. Their channels were created later.
    pub unknown_logs: Vec<LogId>,
    /// The directory in quarantine to which these logs were moved. They are below `logs`, as in a
    /// data directory.
    pub moved_to: Option<PathBuf>,
}

impl Loss {
    /// A replica on another node that has more of a kept group, or already leads it.
    #[must_use]
    pub fn overtaken_by<'a>(&self, evidence: &'a [ReplicaEvidence]) -> Option<&'a ReplicaEvidence> {
        evidence.iter().filter(|other| other.node != self.node).find(|other| {
            let kept = self.kept.get(&other.group);
            kept.is_some_and(|kept| other.condition == Condition::Leads || other.last.index > kept.index)
        })
    }
}

/// The recovery has failed. Unless the variant says otherwise, nothing was changed.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum RecoverError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A newer release has written the data directory.
    #[error(transparent)]
    Downgrade(#[from] crate::downgrade::DowngradeRefused),
    /// A checkpoint cannot be read or written. If it was a write, run the command again.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The votes file cannot be read.
    #[error(transparent)]
    Votes(#[from] VotesError),
    /// The files of a log without a checkpoint cannot be read. Run the command again.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A file could not be quarantined. Run the command again.
    #[error(transparent)]
    Quarantine(#[from] QuarantineError),
    /// The raft log of an intact group cannot be read, or the new one cannot be written. Run the
    /// command again.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// An entry of an intact group cannot be applied. Fix the cause in the message and run the
    /// command again.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A file in staging cannot be removed.
    #[error(transparent)]
    Staging(#[from] SnapshotError),
    /// The meta group has no usable checkpoint.
    #[error(
        "E1140 {dir}: the meta group has no usable checkpoint, so this node cannot be recovered: keep the directory, and copy \
         its records into a new one with `tidelog import`"
    )]
    NoCatalogue { dir: PathBuf },
    /// A data group has lost its checkpoint files, and entries too.
    #[error(
        "E1175 {dir}: raft group {group} has no checkpoint file, and its raft log has lost entries, so it cannot be rebuilt: nothing \
         was changed; keep the directory, and copy the records of its channels with `tidelog import`"
    )]
    NoCheckpoint { dir: PathBuf, group: GroupId },
    /// Other nodes have voters.
    #[error(
        "E1141 {dir}: raft group {group} has voters on other nodes, which may have acknowledged records that this node lost: start \
         this node; it recovers automatically as soon as its groups have a majority without it; if replicas on other nodes \
         are halted too, give --profile or --compare-with; if their disks are lost permanently, name them with --lost-node"
    )]
    NotAlone { dir: PathBuf, group: GroupId },
    /// A halted replica on another node may have more, or may run again.
    #[error(
        "E1161 {dir}: the replica of raft group {group} on node {node} is halted, and does not tell what it has: nothing was \
         changed; repeat the command in a minute; if that does not help, stop node {node} and name its data directory with \
         --compare-with"
    )]
    Unexamined { dir: PathBuf, group: GroupId, node: NodeId },
    /// Replicas on other nodes may repair their entries, and then have a majority without this node.
    #[error(
        "E1168 {dir}: other replicas of raft group {group} have damaged entries, but may still repair them and continue the group: \
         nothing was changed; start all nodes that are left; repeat the command only if the group stays without a leader"
    )]
    MayRepair { dir: PathBuf, group: GroupId },
    /// The catalogue here lacks a group or a log of this node, and the meta group continues elsewhere.
    #[error(
        "E1165 {dir}: {newer} is newer than this node's catalogue, so its records would be lost: nothing was changed; stop \
         a node that has the current catalogue, and name its data directory with --compare-with"
    )]
    OldCatalogue { dir: PathBuf, newer: String },
    /// The named nodes are not a majority of any group.
    #[error(
        "E1144 {dir}: without the nodes named by --lost-node, every group of this node still has a majority: nothing was \
         changed; start the remaining nodes, then replace the lost ones"
    )]
    MajorityLeft { dir: PathBuf },
    /// The meta group has a majority elsewhere and has not retired the lost nodes yet.
    #[error(
        "E1146 {dir}: the meta group still has a majority and has not retired the other voters of raft group {group}: nothing was \
         changed; start this node, replace the lost nodes, then run this command again without --lost-node"
    )]
    StillCounted { dir: PathBuf, group: GroupId },
    /// A node named as lost is this node or unknown.
    #[error(
        "E1147 {dir}: node {node} is not another node of this cluster: nothing was changed; name the nodes with lost disks \
         with --lost-node"
    )]
    NotAnotherNode { dir: PathBuf, node: NodeId },
    /// Nothing is lost.
    #[error(
        "E1142 {dir}: the raft log is complete for all replicas of this node: nothing is lost; start the node"
    )]
    NothingLost { dir: PathBuf },
}

/// Dry run: returns what a recovery would discard. Locks the directory and raises its boot epoch.
/// Intact groups may get a checkpoint, as on a running node. Nothing else changes.
///
/// # Errors
/// [`RecoverError`].
pub fn examine(storage: &Arc<dyn Storage>, dir: &Path, now: TimestampMs) -> Result<Loss, RecoverError> {
    let (engine, state) = open(storage, dir, now)?;
    state.loss(&engine)
}

/// Continues with what the files still have, and discards all later entries. On return the node can be
/// started.
///
/// # Errors
/// [`RecoverError`].
pub fn accept_loss(storage: &Arc<dyn Storage>, dir: &Path, now: TimestampMs) -> Result<Loss, RecoverError> {
    let (engine, state) = open(storage, dir, now)?;
    note_loss(&engine, &state, now)?;
    if state.unreadable.is_empty() {
        return recover_groups(storage, dir, &engine, state);
    }

    rebuild::restore(&engine, &state.catalogue, state.apply_version(), &state.unreadable, &state.skipped)?;
    let found =
        Loss { node: state.node, kept: state.skipped.clone(), by_files: state.by_files(), ..Loss::default() };
    drop((engine, state));
    match open(storage, dir, now).and_then(|(engine, state)| recover_groups(storage, dir, &engine, state)) {
        Ok(loss) => {
            let kept = found.kept.into_iter().chain(loss.kept).collect();
            Ok(Loss { by_files: found.by_files, kept, ..loss })
        }
        Err(RecoverError::NothingLost { .. }) => Ok(found),
        Err(error) => Err(error),
    }
}

/// The file that marks this incarnation as retired.
pub(crate) fn retirement_path(engine: &Engine) -> PathBuf {
    engine.dir().join(format!("retired-{}", engine.identity().incarnation))
}

/// Lets a retired directory run again, because the catalogue that has retired it is given up.
fn end_retirement(engine: &Engine) -> Result<(), RecoverError> {
    let path = retirement_path(engine);
    if !engine.storage().facts(&path).is_err_and(|error| is_gone(&error)) {
        engine.quarantine(&path, WHY)?;
    }
    Ok(())
}

/// Notes the loss, unless other voters have all entries.
fn note_loss(engine: &Engine, state: &RecoveryState, now: TimestampMs) -> Result<(), RecoverError> {
    let Loss { kept, by_files, .. } = state.loss(engine)?;
    let cut =
        kept.into_keys().filter(|group| !state.intact.contains(group) && !state.skipped.contains_key(group));
    let mut groups: BTreeSet<GroupId> = cut.collect();
    let mut parts = Vec::new();
    if groups.contains(&GroupId::META) {
        parts.push("the newest changes of channels, users and permissions may be lost");
    }
    if groups.iter().any(|group| *group != GroupId::META) {
        parts.push("its raft log was lost, so the newest records and commits may be lost");
    }

    if !by_files.is_empty() {
        parts.push("checkpoints were rebuilt, without cursors and the offsets of consumer groups");
    }
    if !state.skipped.is_empty() {
        parts.push("transactions may be torn, and records that had not reached a segment are lost");
    }

    groups.extend(by_files);
    if !parts.is_empty() {
        unreported::add(engine, now, &state.catalogue, &groups, &parts.join("; "))?;
    }
    Ok(())
}

fn recover_groups(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    engine: &Arc<Engine>,
    state: RecoveryState,
) -> Result<Loss, RecoverError> {
    let mut loss = state.loss(engine)?;
    let newest = newest_generation(engine)?;
    let listed = storage.list(dir).map_err(|source| OpenError::Io {
        path: dir.to_path_buf(),
        action: "list",
        source,
    })?;
    let old_log = engine.raft_log_dir();

    if !storage.facts(&old_log).is_err_and(|error| is_gone(&error)) {
        engine.quarantine(&old_log, WHY)?;
    }

    // If they stayed, they would name replicas of this node that the raft log does not have.
    let unknown = state.checkpoints.keys().filter(|group| !state.knows(**group));
    for group in unknown.chain(&state.unusable) {
        engine.quarantine(&dir.join("checkpoints").join(group.to_string()), WHY)?;
    }

    if !loss.unknown_logs.is_empty() || listed.iter().any(|found| found.name == GATHERED) {
        let gathered = gather(storage.as_ref(), dir, &loss.unknown_logs)?;
        loss.moved_to = Some(engine.quarantine(&gathered, WHY)?.piece);
    }

    let raft_log = open_raft_log(storage, engine)?;
    state.write(engine, &raft_log, newest)?;
    // Until now, the votes file showed which groups were here, in case the recovery is repeated.
    if listed.iter().any(|found| found.name == "votes") {
        engine.quarantine(&dir.join("votes"), WHY)?;
    }
    Ok(loss)
}

/// Moves logs into a directory with the layout of a data directory, so that `tidelog import` can
/// read it, also with its keys. If a crash left such a directory, the logs are added to it.
fn gather(storage: &dyn Storage, dir: &Path, logs: &[LogId]) -> Result<PathBuf, RecoverError> {
    let gathered = dir.join(GATHERED);
    for log in logs {
        let from = dir.join("logs").join(log.to_string());
        let to = gathered.join("logs").join(log.to_string());
        let moved = create_dir_durably(storage, dir, parent(&to))
            .and_then(|()| crate::keys::copy_keys(storage, dir, &gathered, log.generation))
            .and_then(|()| move_to(storage, &from, &to))
            .and_then(|()| storage.sync_dir(parent(&to)))
            .and_then(|()| storage.sync_dir(parent(&from)));
        moved.map_err(|source| OpenError::Io { path: from, action: "move", source })?;
    }
    Ok(gathered)
}

/// Opens the engine so that it deletes nothing: neither files that no checkpoint names, nor pieces in quarantine.
/// New pieces may be the only copy of their records, so no later start evicts them either.
fn open_engine(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    now: TimestampMs,
) -> Result<Arc<Engine>, RecoverError> {
    crate::downgrade::check(storage.as_ref(), dir, tidelog_state::versions::TEST_APPLY_VERSION)?;
    let options = Options { quarantine: quarantine::Limits::PERMANENT, ..Options::new(now) };
    let engine = Engine::open(Arc::clone(storage), dir, options)?;
    engine.hold_unopened(true);
    Ok(engine)
}

/// Opens the raft log as a start does: it may use the disk reserve, and may begin after damage.
fn open_raft_log(storage: &Arc<dyn Storage>, engine: &Engine) -> Result<ResolvingLog, RaftLogError> {
    open_raft_log_with(storage, engine, engine.dir())
}

/// The same, but the batches of references come from the segments in `data_dir`.
fn open_raft_log_with(
    storage: &Arc<dyn Storage>,
    engine: &Engine,
    data_dir: &Path,
) -> Result<ResolvingLog, RaftLogError> {
    let dir = engine.raft_log_dir();
    let attempt =
        || EngineLog::open(Arc::clone(storage), &dir, EngineLogOptions::SERVER, Arc::new(AbortOnSyncFailure));
    let open = || engine.with_raft_reserve(attempt, |error| matches!(error, RaftLogError::Full { .. }));
    let stored = open().or_else(|error| {
        let is_shorter = matches!(error, RaftLogError::Damaged { .. })
            && begin_after_damage(engine, &dir, &error.to_string()).is_ok_and(|pieces| !pieces.is_empty());
        if is_shorter { open() } else { Err(error) }
    })?;
    Ok(ResolvingLog::new(Arc::new(stored), Arc::clone(storage), data_dir))
}

/// Opens the data directory. Before that, intact groups get a checkpoint with all their entries.
fn open(
    storage: &Arc<dyn Storage>,
    dir: &Path,
    now: TimestampMs,
) -> Result<(Arc<Engine>, RecoveryState), RecoverError> {
    let engine = open_engine(storage, dir, now)?;
    let (_, found) = Votes::open(storage.as_ref(), dir)?;
    let mut state = RecoveryState::read(&engine, &found.votes)?;
    let Some(raft_log) = unless_damaged(open_raft_log(storage, &engine))? else {
        state.salvage(&engine, None, Reach::Alone, |_| true, |_, _| true)?;
        return Ok((engine, state));
    };
    let mut intact = intact::groups(&engine, &raft_log, &found.votes, &state.checkpoints)?;
    let is_whole = intact.len() == state.checkpoints.len();
    let lacks_checkpoint =
        !state.unreadable.is_empty() || !rebuild::without_checkpoint(&engine, &raft_log)?.is_empty();

    // A recovery has noted its loss, and the node has not run since. So it may have rebuilt checkpoints.
    let has_begun = unreported::exists(&engine).map_err(|source| OpenError::Io {
        path: dir.to_path_buf(),
        action: "list",
        source,
    })?;

    if !intact.is_empty() && (!is_whole || lacks_checkpoint || has_begun) {
        // These entries may create such a group. A split among them also replaces an unreadable checkpoint of its child.
        match intact::keep(&engine, &raft_log, &intact) {
            // A start applies the entries that change the voters.
            Err(RecoverError::NotAlone { dir, .. }) if is_whole && !lacks_checkpoint => {
                return Err(RecoverError::NothingLost { dir });
            }
            kept => kept?,
        }
        state = RecoveryState::read(&engine, &found.votes)?;
    }

    state.add_missing(&engine, &raft_log, &found.votes)?;
    if is_whole && state.unreadable.is_empty() && !(has_begun && state.relies_on_lost_state()?) {
        return Err(RecoverError::NothingLost { dir: dir.to_path_buf() });
    }

    intact::add_children(&engine, &raft_log, &found.votes, &state.checkpoints, &mut intact)?;
    let is_lost = |group| intact.iter().all(|known| known.group != group);
    state.salvage(&engine, Some(&raft_log), Reach::Alone, is_lost, |_, _| true)?;

    let mut continuing = BTreeSet::new();
    for (group, newest) in &state.unreadable {
        let vote = found.votes.get(group).copied();
        let node = state.node;
        let replica = only_voter(&state.catalogue, *group, node);
        let Some(replica) = replica.filter(|_| !state.skipped.contains_key(group)) else { continue };
        if let Some(last) =
            rebuild::skipped_to(engine.as_ref(), &state.catalogue, &raft_log, *group, replica, *newest)?
        {
            state.skipped.insert(*group, last);
        } else if intact::continues(&raft_log, vote, *group, replica, node, *newest)? {
            continuing.insert(*group);
        }
    }

    state.is_whole = is_whole;
    state.continuing = continuing;
    state.intact = intact.iter().map(|known| known.group).collect();
    Ok((engine, state))
}

/// The newest generation of a client's channel that has files here.
fn newest_generation(engine: &Engine) -> Result<Option<Generation>, RecoverError> {
    let generations = engine.logs_on_disk()?.into_iter().map(|log| log.generation);
    Ok(generations.filter(|generation| !is_audit_log(*generation)).max())
}
