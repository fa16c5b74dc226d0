//! A replica that has lost entries or votes may still have the only copy of acknowledged records. This module
//! finds what its files still have, and builds a checkpoint that keeps all of it.
//!
//! Three sources have committed entries, whatever else is lost:
//! 1. The newest checkpoint.
//! 2. The entries that follow the checkpoint in the raft log, up to the first damaged entry and up to the
//!    commit index.
//! 3. The frames (stored batches) in the segments. Each frame names its entry. Large batches are written
//!    before their commit, so their frames may be uncommitted. As for the last entries of an intact log, a
//!    recovery keeps them unless a later term has a committed entry.
//!
//! Frames keep records, the state of their producers, and the ends of transactions. The other entries between
//! the frames are lost: cursors, offsets of consumer groups, and trims. So the resulting checkpoint is not
//! the state of any other replica. It must be written only together with the new members of a recovery, never
//! for a replica that could run with it.
//!
//! Not here: which replica continues a raft group (`super::evidence`).

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_consensus::raft_log::{RaftLog, RaftLogError, Span};
use tidelog_engine::log::LogError;
use tidelog_engine::log::compaction::CompactionProgress;
use tidelog_engine::replica::{
    Checkpoint, CheckpointError, Engine, EntryId, LogCheckpoint, LogState, ProducerTable,
};
use tidelog_state::channels::ChannelState;
use tidelog_state::checkpoint::{follow_producers, follow_transactions};
use tidelog_state::machine::{Catalogue, Machines};
use tidelog_state::mirrors::follow_modes;
use tidelog_state::splits::splits_in;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, ReplicaId, Term};

use super::RecoverError;
use super::evidence::is_superseded;
use super::intact::{self, IntactGroup, Reach, load_readable, unless_damaged};
use super::rebuild::channel_logs;

/// The first entry of every group. A replica that has nothing else has this one.
const FIRST: EntryId = EntryId { index: RaftIndex(1), term: Term(1) };

/// What the files of a replica that has lost state still have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Remains {
    /// The last committed entry in its checkpoint, its readable entries or its segments.
    pub(crate) last: EntryId,
    /// The last entry up to which it has all entries. Of later ones it has only frames, and a power cut may have
    /// taken more of them from one log than from another.
    pub(crate) gapless: RaftIndex,
    /// The last entry that it knows to be committed.
    pub(crate) committed: RaftIndex,
}

impl Remains {
    /// Reads the files of `group`, and changes nothing. `raft_log` is `None` if it cannot be opened.
    ///
    /// # Errors
    /// The disk refuses a read, so the replica may have more.
    pub(crate) fn of<E>(
        engine: &Engine,
        raft_log: Option<&dyn RaftLog>,
        catalogue: &Catalogue,
        group: GroupId,
    ) -> Result<Self, E>
    where
        E: From<CheckpointError> + From<LogError> + From<RaftLogError>,
    {
        let checkpoint = match engine.load_checkpoint(group) {
            Ok(loaded) => loaded.map(|loaded| loaded.newest),
            Err(CheckpointError::AllBad { refused: false, .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let applied = checkpoint.as_ref().map_or(FIRST, |known| known.applied);
        let (mut last, committed) = readable(raft_log, group, applied)?;
        let gapless = last;

        for mut log in logs(catalogue, group, checkpoint.as_ref()) {
            if checkpoint.is_none() {
                // Older segments may be gone, and the newest one has the last frame.
                let newest = engine.log_as_of(log.log, log.config, RaftIndex(u64::MAX), 0)?;
                log.state = LogState::starting_at(newest.state.active_base);
            }

            let found = follow(engine, catalogue, &mut log, applied.index)?;
            last = later(last, found.filter(|found| !is_superseded(*found, gapless)));
        }
        Ok(Self { last, gapless: gapless.index, committed: committed.max(last.index) })
    }
}

/// Returns `checkpoint` with everything that the replica still has. Its files are durable on return. The
/// checkpoint itself is not written, but the first one of a child is. `reach` says which member changes are refused.
///
/// # Errors
/// [`RecoverError`]. The checkpoints of the group are unchanged.
pub(super) fn salvage(
    engine: &Arc<Engine>,
    raft_log: Option<&dyn RaftLog>,
    catalogue: &Catalogue,
    reach: Reach,
    checkpoint: &Checkpoint,
) -> Result<Checkpoint, RecoverError> {
    let group = checkpoint.group;
    let mut kept = checkpoint.clone();
    let (last, commit) = readable(raft_log, group, checkpoint.applied)?;
    let _pin = raft_log.map(|raft_log| intact::protect(engine, raft_log, group)).transpose()?;
    if let Some(raft_log) = raft_log.filter(|_| last != checkpoint.applied) {
        let replica = raft_log.replica(group)?.unwrap_or(ReplicaId::ZERO);
        let span = Span { first: last.index, last: last.index };
        let members = checkpoint.members.clone();
        let known =
            IntactGroup { group, replica, span: Some(span), last, commit, term: last.term, members, reach };
        let mut machines = Machines::open(Arc::clone(engine), &[group])?;
        intact::apply(engine.dir(), &mut machines, raft_log, &known, span)?;
        if let Some(job) = machines.checkpoint_job(group, last) {
            job.store_children()?;
            kept = job.checkpoint().clone();
        }
    }

    let durable: BTreeMap<LogId, LogState> =
        logs(catalogue, group, Some(checkpoint)).into_iter().map(|known| (known.log, known.state)).collect();
    kept.logs = logs(catalogue, group, Some(&kept));

    let applied = kept.applied.index;
    let ends = kept.logs.iter().map(|log| (log.log, log.state.end)).collect();
    for log in kept.logs.iter_mut().filter(|log| !log.closed) {
        // Opening cuts a torn tail, and syncs the frames before it.
        drop(engine.open_log(log.log, log.config, durable.get(&log.log))?);
        kept.applied = later(kept.applied, follow(engine, catalogue, log, applied)?);
    }

    follow_modes(&mut kept, catalogue)?;
    follow_producers::<RecoverError>(engine, &mut kept, &ends)?;
    follow_transactions::<RecoverError>(engine, &mut kept, &ends)?;
    Ok(kept)
}

pub(super) fn later(known: EntryId, other: Option<EntryId>) -> EntryId {
    other.filter(|other| other.index > known.index).unwrap_or(known)
}

/// The last committed entry up to which the raft log continues `applied`, and its commit index.
fn readable(
    raft_log: Option<&dyn RaftLog>,
    group: GroupId,
    applied: EntryId,
) -> Result<(EntryId, RaftIndex), RaftLogError> {
    let Some(raft_log) = raft_log else { return Ok((applied, applied.index)) };
    // During the installation of a snapshot, the commit index belongs to other entries.
    let log =
        unless_damaged(load_readable(raft_log, group, applied.index))?.filter(|log| log.install.is_none());
    let commit = log.map_or(0, |log| log.hard_state.commit);
    let mut last = applied;

    for index in applied.index.get().saturating_add(1)..=commit {
        match raft_log.entries(group, RaftIndex(index), RaftIndex(index.saturating_add(1)), 0) {
            Ok(entries) => {
                last = EntryId {
                    index: RaftIndex(index),
                    term: Term(entries.first().map_or(0, |entry| entry.term)),
                }
            }
            Err(
                error @ (RaftLogError::Io { .. } | RaftLogError::Unreadable(_) | RaftLogError::Full { .. }),
            ) => return Err(error),
            Err(
                RaftLogError::Damaged { .. }
                | RaftLogError::Compacted { .. }
                | RaftLogError::Missing { .. }
                | RaftLogError::Gap { .. },
            ) => break,
        }
    }
    Ok((last, RaftIndex(commit)))
}

/// The logs of the checkpoint, and those that the group has opened since, each at its beginning. Sorted.
fn logs(catalogue: &Catalogue, group: GroupId, checkpoint: Option<&Checkpoint>) -> Vec<LogCheckpoint> {
    let known = checkpoint.into_iter().flat_map(|checkpoint| &checkpoint.logs);
    let mut logs: BTreeMap<LogId, LogCheckpoint> = known.map(|known| (known.log, known.clone())).collect();
    let applied = checkpoint.map_or(RaftIndex(u64::MAX), |known| known.applied.index);
    let splits = checkpoint.map(splits_in).unwrap_or_default();
    for (channel, log, config) in channel_logs(catalogue, group, applied) {
        if channel.state != ChannelState::Deleting
            && !splits.iter().any(|split| split.plan.logs.contains(&log))
        {
            logs.entry(log).or_insert_with(|| LogCheckpoint {
                log,
                config,
                state: channel.begin(log.partition),
                producers: ProducerTable::new(),
                damage: Vec::new(),
                compacted: CompactionProgress::default(),
                closed: false,
            });
        }
    }
    logs.into_values().collect()
}

/// Moves `log` behind its frames after entry `applied`. Returns the entry of the last one, with term 0 for a copy.
fn follow(
    engine: &Engine,
    catalogue: &Catalogue,
    log: &mut LogCheckpoint,
    applied: RaftIndex,
) -> Result<Option<EntryId>, LogError> {
    // A mirror may have raised the base since the checkpoint.
    let raised = catalogue.mode_change(log.log).map_or(0, |change| change.epoch_base);
    let epoch_base = log.config.epoch_base.max(raised);
    Ok(engine.follow_frames(log, applied)?.map(|(index, epoch)| {
        let term = u64::try_from(epoch.0.saturating_sub(epoch_base)).unwrap_or(0);
        EntryId { index, term: Term(term) }
    }))
}
