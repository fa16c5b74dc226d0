//! An unsafe recovery replaces the raft log that all raft groups of a node share. Groups whose part of that
//! log is intact must lose nothing by that replacement.
//!
//! The only voter of a group commits everything that it has synced. So all entries in an intact raft log are
//! applied, as at a start, and a checkpoint is taken. The group continues from there like the other groups.
//! This is refused if an entry shows that a replica on another node has become a voter.
//!
//! In a group with other voters, only known committed entries are applied. The other voters have the rest.
//!
//! Each group is checked by the rules of a start (`tidelog_consensus::core`). If a checkpoint names a replica
//! that the raft log does not have, the raft log is not the newest raft log of this node, and no group is
//! intact. The exception is a new group that a split has created, and whose replica has not started yet.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::EntryType;
use tidelog_consensus::core::{
    ApplyTask, CheckpointFacts, CommittedEntry, Members, lets_another_count, members_after, vouch,
};
use tidelog_consensus::raft_log::{GroupLog, RaftLog, RaftLogError, Span, protect_references};
use tidelog_consensus::votes::Vote;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, Pin};
use tidelog_state::machine::Machines;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId, Term};

use super::RecoverError;
use super::splits::is_unstarted;
use crate::runtime::StoredGroup;

/// Maximum size of entries applied in one step, in bytes.
const BYTES_AT_ONCE: u64 = 16 << 20;

/// A group that lost nothing.
pub(super) struct IntactGroup {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    /// The range of entries in its raft log.
    pub(super) span: Option<Span>,
    /// Its last entry.
    pub(super) last: EntryId,
    /// The last entry that is known to be committed.
    pub(super) commit: RaftIndex,
    /// Its term.
    pub(super) term: Term,
    pub(super) members: Members,
    pub(super) reach: Reach,
}

/// The entries of a raft log to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The known committed entries.
    Committed,
    /// All entries, unless one makes a replica on another node a voter.
    Alone,
    /// All entries. The members are replaced afterwards.
    Everything,
}

/// The intact groups among those with `checkpoints`, the meta group first.
///
/// # Errors
/// The disk refuses a read. This is not a loss and may be temporary.
pub(super) fn groups(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    votes: &BTreeMap<GroupId, Vote>,
    checkpoints: &BTreeMap<GroupId, Checkpoint>,
) -> Result<Vec<IntactGroup>, RaftLogError> {
    let mut intact = Vec::new();
    if lacks_replicas(raft_log, votes, checkpoints)? {
        return Ok(intact);
    }

    for (group, Checkpoint { members, .. }) in checkpoints {
        let group = *group;
        let members = members.clone();
        if members.is_empty() {
            // A checkpoint from an earlier incarnation. The group has no data to lose.
            let replica = ReplicaId::ZERO;
            let commit = RaftIndex::ZERO;
            let term = Term::ZERO;
            let span = None;
            let last = EntryId::default();
            let reach = Reach::Committed;
            intact.push(IntactGroup { group, replica, span, last, commit, term, members, reach });
            continue;
        }

        let Some(replica) = raft_log.replica(group)? else { continue };
        let held = StoredGroup::load(engine, raft_log, votes.get(&group), group, replica);
        let Some(held) = unless_damaged(held)? else { continue };
        held.log.check_readable_after(covered(engine, group))?;

        let start = held.start_of(group, replica);
        if !start.is_blank() && vouch(&start).is_ok() {
            let state = &start.log.hard_state;
            let span = start.log.span;
            let last =
                span.and_then(|span| Some(EntryId { index: span.last, term: start.log.term(span.last)? }));
            let alone = members.voters.iter().chain(&members.outgoing).all(|voter| *voter == replica);
            intact.push(IntactGroup {
                group,
                replica,
                span,
                last: last.unwrap_or(start.checkpoint.applied),
                commit: RaftIndex(state.commit).max(start.checkpoint.applied.index),
                term: Term(state.term),
                members,
                reach: if alone { Reach::Alone } else { Reach::Committed },
            });
        }
    }

    add_children(engine, raft_log, votes, checkpoints, &mut intact)?;
    Ok(intact)
}

/// Adds the children that have not started, unless no group is `intact`. [`keep`] may leave new ones.
///
/// # Errors
/// As for [`groups`].
pub(super) fn add_children(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    votes: &BTreeMap<GroupId, Vote>,
    checkpoints: &BTreeMap<GroupId, Checkpoint>,
    intact: &mut Vec<IntactGroup>,
) -> Result<(), RaftLogError> {
    for (&group, first) in checkpoints {
        if !intact.is_empty()
            && intact.iter().all(|known| known.group != group)
            && is_unstarted(raft_log, votes, first)?
        {
            let members = first.members.clone();
            let last = first.applied;
            let reach = Reach::Committed;
            let replica = members.replica_on(engine.identity().node).unwrap_or_default();
            intact.push(IntactGroup {
                group,
                replica,
                span: None,
                last,
                commit: last.index,
                term: last.term,
                members,
                reach,
            });
        }
    }
    Ok(())
}

/// Whether a checkpoint has members although the raft log names no replica of its group.
///
/// # Errors
/// As for [`groups`].
pub(super) fn lacks_replicas(
    raft_log: &dyn RaftLog,
    votes: &BTreeMap<GroupId, Vote>,
    checkpoints: &BTreeMap<GroupId, Checkpoint>,
) -> Result<bool, RaftLogError> {
    for (group, known) in checkpoints.iter().filter(|(_, known)| !known.members.is_empty()) {
        if unless_damaged(raft_log.replica(*group))?.flatten().is_none()
            && !is_unstarted(raft_log, votes, known)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the raft log of `replica` continues from a checkpoint at entry `newest`, on a single
/// node.
///
/// # Errors
/// As for [`groups`].
pub(super) fn continues(
    raft_log: &dyn RaftLog,
    vote: Option<Vote>,
    group: GroupId,
    replica: ReplicaId,
    node: NodeId,
    newest: EntryId,
) -> Result<bool, RaftLogError> {
    let named = unless_damaged(raft_log.replica(group))?.flatten();
    let Some(log) =
        unless_damaged(load_readable(raft_log, group, newest.index))?.filter(|_| named == Some(replica))
    else {
        return Ok(false);
    };
    let members = Members::of_voters(vec![(replica, node)]);
    let checkpoint = Some(CheckpointFacts { applied: newest, last_durable: newest, members });
    Ok(vouch(&StoredGroup { log, checkpoint, vote }.start_of(group, replica)).is_ok())
}

/// Returns `None` for damaged data, because another attempt would read the same.
///
/// # Errors
/// All other errors, because another attempt may succeed.
pub(super) fn unless_damaged<T>(read: Result<T, RaftLogError>) -> Result<Option<T>, RaftLogError> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(RaftLogError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The last entry in the newest checkpoint of a group.
pub(super) fn covered(engine: &Engine, group: GroupId) -> RaftIndex {
    engine.newest_checkpoint(group).unwrap_or_default().index
}

/// The raft log of a group. Fails if the disk refuses an entry after `covered`: a recovery would give it up, although it may be intact.
pub(super) fn load_readable(
    raft_log: &dyn RaftLog,
    group: GroupId,
    covered: RaftIndex,
) -> Result<GroupLog, RaftLogError> {
    let log = raft_log.load(group)?;
    log.check_readable_after(covered).map(|()| log)
}

/// Keeps the batches that the raft log of `group` refers to, as a start does. The caller has the pin while it opens
/// the group's logs.
pub(super) fn protect(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    group: GroupId,
) -> Result<Option<Pin>, RecoverError> {
    let Some(log) = unless_damaged(load_readable(raft_log, group, covered(engine, group)))? else {
        return Ok(None);
    };
    let covered =
        engine.load_checkpoint(group)?.map_or(RaftIndex::ZERO, |loaded| loaded.newest.applied.index);
    Ok(protect_references(engine, raft_log, group, &log, covered)?)
}

/// Gives each group a checkpoint with all entries of its raft log.
pub(super) fn keep(
    engine: &Arc<Engine>,
    raft_log: &dyn RaftLog,
    intact: &[IntactGroup],
) -> Result<(), RecoverError> {
    let mut machines = Machines::open(Arc::clone(engine), &[])?;
    for known in intact {
        let (group, Some(span)) = (known.group, known.span) else { continue };
        let _pin = protect(engine, raft_log, group)?;
        machines.reopen(group)?;
        apply(engine.dir(), &mut machines, raft_log, known, span)?;
        let applied = machines.applied(group).unwrap_or_default();
        if let Some(job) = machines.checkpoint_job(group, applied) {
            machines.checkpoint_done(&job.run()?)?;
        }
    }
    Ok(())
}

/// Applies the entries up to the end of `span`, as far as the group's reach allows.
pub(super) fn apply(
    dir: &Path,
    machines: &mut Machines,
    raft_log: &dyn RaftLog,
    known: &IntactGroup,
    span: Span,
) -> Result<(), RecoverError> {
    let IntactGroup { group, replica, commit, members, reach, .. } = known;
    let last = if *reach == Reach::Committed { span.last.min(*commit) } else { span.last };
    let group = *group;
    let end = RaftIndex(last.get().saturating_add(1));
    let mut members = machines.checkpoint_facts(group).map_or_else(|| members.clone(), |facts| facts.members);

    loop {
        let applied = machines.applied(group).unwrap_or_default().index;
        let next = RaftIndex(applied.get().saturating_add(1));
        if next >= end {
            return Ok(());
        }

        let entries = raft_log.entries(group, next, end, BYTES_AT_ONCE)?;
        if *reach == Reach::Alone && entries.iter().any(|entry| lets_another_count(entry, *replica)) {
            return Err(RecoverError::NotAlone { dir: dir.to_path_buf(), group });
        }

        let mut task = ApplyTask { group, entries: Vec::new() };
        for entry in entries {
            let is_change = entry.get_entry_type() != EntryType::EntryNormal;
            // Otherwise the members are replaced afterwards.
            if is_change && *reach == Reach::Committed {
                let Some(changed) = members_after(group, &members, &entry) else { break };
                members = changed;
            }

            let index = RaftIndex(entry.index);
            let term = Term(entry.term);
            let members = is_change.then(|| members.clone());
            task.entries.push(CommittedEntry { index, term, token: None, members, entry });
        }

        if task.entries.is_empty() {
            return Ok(());
        }
        if let Some(error) = machines.apply(task).stopped {
            return Err(error.into());
        }
    }
}
