//! A split gives some logs of a parent raft group to a new child group. So a snapshot of the parent from
//! after the split lacks the logs of the child. Installing that snapshot must not take the child's records
//! from a node.
//!
//! The replicas that have committed the split are the majority that has these records. So each of these
//! replicas applies the split first, and stores the first checkpoint of the child. Any other replica keeps
//! the files that it has, until a snapshot of the child reuses them.

use tidelog_consensus::core::Input;
use tidelog_consensus::snapshot::{SnapshotError, staged_checkpoint};
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, Members, Pin};
use tidelog_engine::seeded;
use tidelog_state::splits::{Splits, split_checkpoint, splits_in};
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::{SnapshotManager, SnapshotResources};
use crate::runtime::threads::apply_queue::ApplyInput;

impl SnapshotManager {
    /// Fails if the staged snapshot with this digest would skip a split in the raft log. The replica then applies that split.
    pub(in crate::runtime) fn check_splits(&self, group: GroupId, digest: u64) -> Result<(), SnapshotError> {
        let Some(SnapshotResources { engine, raft_log, .. }) =
            self.files().filter(|_| group != GroupId::META)
        else {
            return Ok(());
        };
        // The installation reports a manifest that is lost or invalid.
        let staged = staged_checkpoint(&engine, group, digest)?;
        let splits = staged.and_then(|staged| Splits::of_checkpoint(&staged.state).ok()).unwrap_or_default();
        let mut skipped: Vec<EntryId> = splits.all().iter().map(|split| split.entry).collect();
        skipped.retain(|entry| own_entry(&engine, group).is_none_or(|own| entry.index > own.index));
        if skipped.is_empty() || seeded!(SnapshotSkipsSplit) {
            return Ok(());
        }

        let log = raft_log.load(group).map_err(SnapshotError::Unread)?;
        // The log has no terms before a refused entry, so it may have these splits.
        let before_splits =
            skipped.iter().map(|entry| entry.index.get().saturating_sub(1)).min().unwrap_or(0);
        log.check_readable_after(RaftIndex(before_splits)).map_err(SnapshotError::Unread)?;

        let Some(entry) = skipped.into_iter().find(|entry| log.term(entry.index) == Some(entry.term)) else {
            return Ok(());
        };
        self.inbox.push_input(Input::Proven { group, entry });
        self.apply.push(ApplyInput::CheckpointSoon(vec![group]));
        Err(SnapshotError::Unavailable { group, reason: "this replica applies a split first" })
    }
}

/// The entry of the newest readable checkpoint. The engine knows none that the disk has refused at the start.
fn own_entry(engine: &Engine, group: GroupId) -> Option<EntryId> {
    engine.newest_checkpoint(group).or_else(|| Some(engine.load_checkpoint(group).ok()??.newest.applied))
}

/// Call this before the staged snapshot with this digest replaces the checkpoint of a closed group, and keep the pin until it has.
///
/// For each split that the snapshot skips, a checkpoint of the child names the older files of its logs. It has no members, so the
/// child starts blank. The pin keeps the new files from an ancestor that still takes them for its own.
pub(super) fn keep_files(engine: &Engine, group: GroupId, digest: u64) -> Result<Option<Pin>, SnapshotError> {
    if group == GroupId::META {
        return Ok(None);
    }

    let Some(staged) = staged_checkpoint(engine, group, digest)? else { return Ok(None) };
    let mut skipped = splits_in(&staged);
    skipped.retain(|split| {
        own_entry(engine, group).is_some_and(|own| split.entry.index > own.index)
            // A new checkpoint would replace one that the disk only refuses to read.
            && matches!(engine.oldest_checkpoint(split.plan.child), Ok(None))
    });

    if !skipped.is_empty()
        && let Ok(Some(mut own)) = engine.load_checkpoint(group)
    {
        for child in skipped.iter().filter_map(|split| split_checkpoint(&mut own.newest, split).ok()) {
            let written = engine.write_checkpoint(&Checkpoint { members: Members::default(), ..child });
            written.map_err(|error| SnapshotError::Adopt { group, message: error.to_string() })?;
        }
    }
    Ok(Some(engine.pin_checkpoint(&staged)))
}
