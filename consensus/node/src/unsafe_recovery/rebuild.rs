//! A raft group cannot start without a checkpoint. If only this node has the group, and all its checkpoints
//! are unreadable or missing, this module rebuilds the newest checkpoint from the segments.
//!
//! The name of the checkpoint file has its last entry; without a file, [`synced_entry`] takes its place. Each
//! frame (a batch as stored in a segment) has the index of the entry that carried it. So the state of the
//! logs is complete, and the raft log continues from there as usual. These are lost: cursors and offsets of
//! consumer groups from before the checkpoint, and trims. Records that were trimmed within a file are back,
//! and a log that was trimmed to its end starts at its first offset again.
//!
//! If the node has an archive, a log may have records that only the archive has. So the log starts at its
//! first offset again, and nothing in the archive is removed. If retention had removed records there, reading
//! them is an error that names the first record that exists. Then an operator sets the log start.
//!
//! **Transactions.** The open transactions are found in the frames and aborted. Later entries of transactions
//! need the lost state. Without that state they would write other control batches, and so move acknowledged
//! records to other offsets. If the raft log has such an entry, the checkpoint therefore takes all frames,
//! and skips all entries. The checkpoint does the same if the rebuilt producers would judge a later batch
//! differently ([`DryRun`]), or if a later batch is for a log that may not have been writable.
//!
//! The catalogue (the cluster's replicated metadata) has the list of the group's logs, and the first offset
//! of each. So an empty log that continues an earlier generation of its channel still continues it. The
//! catalogue also has the splits, by which the group has given logs to new groups. Without the splits, a
//! repeated entry would split the group again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_consensus::core::lets_another_count;
use tidelog_consensus::raft_log::{GroupLog, RaftLog, RaftLogError};
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, Members};
use tidelog_state::archived::ARCHIVE_CACHE;
use tidelog_state::channels::{Channel, ChannelState};
use tidelog_state::checkpoint::{follow_producers, follow_transactions, group_genesis, rebuilt_state};
use tidelog_state::cluster::GroupPlacement;
use tidelog_state::command::{self, Command};
use tidelog_state::logs::EXPIRY_MS;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::follow_modes;
use tidelog_state::splits::{first_entry, split_checkpoint};
use tidelog_state::versions::TRANSACTIONS_VERSION;
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, ReplicaId, Term};

use super::intact::{Reach, covered, load_readable, unless_damaged};
use super::remains::{later, salvage};
use super::replay::DryRun;
use super::{RecoverError, WHY};

/// The replica on `node`, if it is the only surviving voter of the group.
pub(crate) fn only_voter(catalogue: &Catalogue, group: GroupId, node: NodeId) -> Option<ReplicaId> {
    let replicas = &catalogue.group(group)?.replicas;
    catalogue.only_voter(group).filter(|only| replicas.get(only).is_some_and(|known| known.node == node))
}

/// The groups whose replica in the raft log has had data, and has no checkpoint file at all.
///
/// # Errors
/// The disk refuses a read.
pub(super) fn without_checkpoint(
    engine: &Engine,
    raft_log: &dyn RaftLog,
) -> Result<Vec<(GroupId, ReplicaId)>, RecoverError> {
    let mut found = Vec::new();
    for group in raft_log.groups() {
        if let Some(Some(replica)) = unless_damaged(raft_log.replica(group))?
            && engine.oldest_checkpoint(group)?.is_none()
            && unless_damaged(load_readable(raft_log, group, covered(engine, group)))?
                .is_none_or(|log| log.had_data() && log.install.is_none())
        {
            found.push((group, replica));
        }
    }
    Ok(found)
}

/// The last entry that the segments of a group without checkpoint files are known to have durably. `None` if its raft log is damaged.
///
/// A checkpoint syncs the segments. Only then does the replica compact its raft log, or a child of it start.
///
/// # Errors
/// The disk refuses a read.
pub(super) fn synced_entry(
    engine: &Engine,
    catalogue: &Catalogue,
    raft_log: &dyn RaftLog,
    group: GroupId,
) -> Result<Option<EntryId>, RecoverError> {
    let is_whole = |log: &GroupLog| log.damaged.is_none() && log.hard_state.term > 0;
    let Some(log) = unless_damaged(load_readable(raft_log, group, covered(engine, group)))?.filter(is_whole)
    else {
        return Ok(None);
    };
    let index = log.span.map_or(log.hard_state.commit, |span| span.first.get().saturating_sub(1));
    let term = log.terms.first().map_or(Term(log.hard_state.term), |run| run.term);
    let mut synced = EntryId { index: RaftIndex(index), term };

    for split in catalogue.splits_of(group) {
        let child = split.plan.child;
        if engine.oldest_checkpoint(child)?.is_some()
            || unless_damaged(raft_log.replica(child))? != Some(None)
            || catalogue.group(child).is_some_and(|known| known.on(engine.identity().node).is_none())
        {
            synced = synced.max(split.entry);
        }
    }
    Ok(Some(synced))
}

/// The last readable entry of the raft log, if one of those after `newest` needs the lost state.
///
/// # Errors
/// The disk refuses a read, or one of these entries gives another node a vote.
pub(super) fn skipped_to(
    engine: &Engine,
    catalogue: &Catalogue,
    raft_log: &dyn RaftLog,
    group: GroupId,
    replica: ReplicaId,
    newest: EntryId,
) -> Result<Option<EntryId>, RecoverError> {
    let Some(span) =
        unless_damaged(load_readable(raft_log, group, covered(engine, group)))?.and_then(|log| log.span)
    else {
        return Ok(None);
    };
    let Some(placement) = catalogue.group(group) else { return Ok(None) };
    let mut dry_run = DryRun::after(engine, checkpoint(engine, catalogue, group, placement, newest)?)?;
    let mut last = newest;
    let mut needs_state = false;
    let mut has_voter = false;

    for index in newest.index.get().saturating_add(1)..=span.last.get() {
        let found = match raft_log.entries(group, RaftIndex(index), RaftIndex(index.saturating_add(1)), 0) {
            Err(error @ (RaftLogError::Io { .. } | RaftLogError::Full { .. })) => return Err(error.into()),
            read => read.ok().and_then(|mut entries| entries.pop()),
        };
        let Some(found) = found else { break };
        let command = command::decode(group, &found).ok().flatten();
        needs_state |= command.into_iter().flat_map(Command::into_parts).any(|command| {
            let has_mode = command.batch().is_some_and(|(LogId { generation, .. }, _)| {
                !catalogue.is_writable(generation) || !catalogue.is_mode_settled(generation)
            });
            has_mode || command.is_of_transactions() || !dry_run.matches(RaftIndex(index), &command)
        });
        has_voter |= lets_another_count(&found, replica);
        last = EntryId { index: RaftIndex(index), term: Term(found.term) };
    }

    if needs_state && has_voter {
        return Err(RecoverError::NotAlone { dir: engine.dir().to_path_buf(), group });
    }
    Ok(needs_state.then_some(last))
}

/// Rebuilds the newest checkpoint of each group in `unreadable`, which has the checkpoint's last
/// entry. A group in `skipped` gets all of its frames instead of the entries up to that one.
///
/// # Errors
/// The disk refuses an operation. The damaged checkpoints are in place or in quarantine, and the
/// call can be repeated.
pub(super) fn restore(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    apply_version: u16,
    unreadable: &BTreeMap<GroupId, EntryId>,
    skipped: &BTreeMap<GroupId, EntryId>,
) -> Result<(), RecoverError> {
    let node = engine.identity().node;
    for (group, newest) in unreadable {
        let (Some(placement), Some(replica)) = (catalogue.group(*group), only_voter(catalogue, *group, node))
        else {
            continue;
        };
        let mut known = checkpoint(engine, catalogue, *group, placement, *newest)?;
        known.apply_version = apply_version;

        if apply_version >= TRANSACTIONS_VERSION {
            let first = |(channel, log, _): (&Channel, LogId, _)| (log, channel.begin(log.partition).start);
            let firsts = channel_logs(catalogue, *group, newest.index).map(first).collect();
            follow_modes(&mut known, catalogue)?;
            follow_producers::<RecoverError>(engine, &mut known, &firsts)?;
            follow_transactions::<RecoverError>(engine, &mut known, &firsts)?;
        }
        if let Some(last) = skipped.get(group) {
            known = salvage(engine, None, catalogue, Reach::Alone, &known)?;
            known.applied = later(*last, Some(known.applied));
            known.last_durable = known.applied;
        }

        let applied = known.applied.index;
        for split in catalogue.splits_of(*group).iter().filter(|split| split.entry.index <= applied) {
            let child = split_checkpoint(&mut known, split)?;
            if split.entry.index > newest.index && engine.oldest_checkpoint(child.group)?.is_none() {
                engine.write_checkpoint(&Checkpoint {
                    applied: first_entry(split.entry),
                    last_durable: split.entry,
                    ..child
                })?;
            }
        }

        let members = Members::of_voters(vec![(replica, node)]);
        engine.replace_damaged::<RecoverError>(&Checkpoint { members, ..known }, WHY)?;
    }
    Ok(())
}

fn checkpoint(
    engine: &Engine,
    catalogue: &Catalogue,
    group: GroupId,
    placement: &GroupPlacement,
    newest: EntryId,
) -> Result<Checkpoint, RecoverError> {
    let on_disk = engine.logs_on_disk()?;
    let is_closed = |channel: &Channel| {
        channel.state == ChannelState::Deleting && !channel.pending_reports.contains(&group)
    };
    let has_archive = engine.storage().list(&engine.dir().join(ARCHIVE_CACHE)).is_ok();
    let mut logs = Vec::new();
    let mut archived_from = BTreeMap::new();

    for (channel, log, config) in channel_logs(catalogue, group, newest.index) {
        let mut known = engine.log_as_of(log, config, newest.index, EXPIRY_MS)?;
        let begin = channel.begin(log.partition);
        let first = begin.start;
        // The child will open it. It may be newer than the split, whose entry would then leave it here.
        let is_pending = |owner: GroupId| owner != group && channel.pending_reports.contains(&owner);
        if channel.group(log.partition).is_some_and(is_pending) && !on_disk.contains(&log) {
            continue;
        }
        if known.state.end < begin.end {
            known.state = begin;
        }

        if has_archive && known.state.start > first {
            archived_from.insert(log, first);
        }
        logs.push(LogCheckpoint { closed: is_closed(channel), ..known });
    }

    logs.sort_unstable_by_key(|known| known.log);
    let state = rebuilt_state(archived_from);
    Ok(Checkpoint { applied: newest, last_durable: newest, logs, state, ..group_genesis(group, placement) })
}

/// The logs of a group after its entry `applied`, according to the catalogue. They include those of later children.
pub(super) fn channel_logs(
    catalogue: &Catalogue,
    group: GroupId,
    applied: RaftIndex,
) -> impl Iterator<Item = (&Channel, LogId, LogConfig)> {
    let is_here = move |(_, owner): &(LogId, GroupId)| {
        *owner == group
            || catalogue.ancestors(*owner).any(|parent| parent.group == group && parent.entry.index > applied)
    };
    catalogue.channels().flat_map(move |channel| {
        let config = LogConfig { segment_bytes: channel.segment_bytes, epoch_base: channel.epoch_base };
        channel.logs().filter(is_here).map(move |(log, _)| (channel, log, config))
    })
}
