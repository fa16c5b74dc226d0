//! Rebuilds the newest checkpoint of a group from its log files. This is for groups that only this
//! node has and whose checkpoints are all unreadable.
//!
//! The name of the checkpoint file has its last entry, and each frame has the entry that carried
//! it. So the state of the logs is complete, and the raft log continues from there as usual. These
//! are lost: cursors and offsets of consumer groups from before the checkpoint, and trims. Records that were
//! trimmed within a file are back, and a log that was trimmed to its end starts at its first offset
//! again.
//!
//! If the node has an archive, a log may have records that only the archive has. So the log starts at its
//! first offset again, and nothing in the archive is removed. If retention had removed records there, reading
//! them is an error that names the first one that exists. Then an operator sets the log start.
//!
//! The catalogue has the list of the group's logs, and the first offset of each. So an empty log that
//! continues an earlier generation of its channel still does.

use std::collections::BTreeMap;

use tidelog_engine::log::LogError;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, Members};
use tidelog_wire::ids::{GroupId, LogId, NodeId, ReplicaId};

use super::{RecoverError, WHY};
use crate::apply::catalogue::channel::{Channel, ChannelState};
use crate::apply::catalogue::group_placement::GroupPlacement;
use crate::apply::{Catalogue, EXPIRY_MS, group_genesis, rebuilt_state};
use crate::archived::ARCHIVE_CACHE;

/// The replica on `node`, if it is the only surviving voter of the group.
pub(crate) fn only_voter(catalogue: &Catalogue, group: GroupId, node: NodeId) -> Option<ReplicaId> {
    let replicas = &catalogue.group(group)?.replicas;
    catalogue.only_voter(group).filter(|only| replicas.get(only).is_some_and(|known| known.node == node))
}

/// Rebuilds the newest checkpoint of each group in `unreadable`, which has the checkpoint's last
/// entry.
///
/// # Errors
/// The disk refuses an operation. The damaged checkpoints are in place or in quarantine, and the
/// call can be repeated.
pub(super) fn restore(
    engine: &Engine,
    (catalogue, apply_version): (&Catalogue, u16),
    unreadable: &BTreeMap<GroupId, EntryId>,
) -> Result<(), RecoverError> {
    let node = engine.identity().node;
    for (group, newest) in unreadable {
        let (Some(placement), Some(replica)) = (catalogue.group(*group), only_voter(catalogue, *group, node))
        else {
            continue;
        };
        let known = checkpoint(engine, catalogue, (*group, placement), *newest)?;
        let members = Members::of_voters(vec![(replica, node)]);
        engine.replace_damaged::<RecoverError>(&Checkpoint { members, apply_version, ..known }, WHY)?;
    }
    Ok(())
}

fn checkpoint(
    engine: &Engine,
    catalogue: &Catalogue,
    (group, placement): (GroupId, &GroupPlacement),
    newest: EntryId,
) -> Result<Checkpoint, LogError> {
    let is_closed = |channel: &Channel| {
        channel.state == ChannelState::Deleting && !channel.pending_reports.contains(&group)
    };
    let has_archive = engine.storage().list(&engine.dir().join(ARCHIVE_CACHE)).is_ok();
    let (mut logs, mut archived_from) = (Vec::new(), BTreeMap::new());
    for (channel, log, config) in channel_logs(catalogue, group) {
        let mut known = engine.log_as_of(log, config, newest.index, EXPIRY_MS)?;
        let begin = channel.begin(log.partition);
        let first = begin.start;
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

/// The logs of a group according to the catalogue.
pub(super) fn channel_logs(
    catalogue: &Catalogue,
    group: GroupId,
) -> impl Iterator<Item = (&Channel, LogId, LogConfig)> {
    catalogue.channels().flat_map(move |channel| {
        let config = LogConfig { segment_bytes: channel.segment_bytes, epoch_base: channel.epoch_base };
        channel.logs_on(group).map(move |log| (channel, log, config))
    })
}
