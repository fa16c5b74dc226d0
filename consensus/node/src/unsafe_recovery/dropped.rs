//! A node with a full disk may drop obsolete records to make space for a snapshot. If the node stops before
//! the snapshot is installed, an unsafe recovery finds these records missing.
//!
//! In the files, the dropped records look like damage. Only a note in the staging directory, where the
//! snapshot was being received, shows that the raft group had removed them before.
//!
//! A recovery names the trims (removals of a log's oldest records) that the node has missed, and the operator
//! decides whether to run them. The note does not distinguish a trim from local retention. After local
//! retention, the archive has the only copy of these records, and a trim would delete that copy.
//!
//! Not here: how a node drops the records (`tidelog_consensus::snapshot`).

use std::ops::Range;
use std::sync::Arc;

use tidelog_consensus::snapshot::{obsolete_ends, trimmed_ends};
use tidelog_engine::offline::{self, Detail, Finding, LogFiles, Target};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::Storage;
use tidelog_wire::ids::{LogId, Offset};

use super::state::RecoveryState;

/// A trim that removes dropped records from a recovered log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The name of the channel.
    pub channel: String,
    /// The log.
    pub log: LogId,
    /// The new log start. The group had removed all records before it from its nodes.
    pub to: Offset,
}

/// Removes the findings about dropped records from the `damage` of `target`, and returns them.
pub fn take_dropped(storage: &Arc<dyn Storage>, target: &Target, damage: &mut Vec<Finding>) -> Vec<Finding> {
    let Some(data_dir) = &target.data_dir else { return Vec::new() };
    let ends = obsolete_ends(storage, data_dir);
    let is_dropped = |found: &mut Finding| {
        let end = found.log.and_then(|log| ends.get(&log));
        found.offsets.as_ref().zip(end).is_some_and(|(offsets, end)| offsets.end <= *end)
    };
    damage.extract_if(.., is_dropped).collect()
}

/// The trims for the groups that continue here alone. Call it before [`RecoveryState::write`], which removes the record.
pub(super) fn trims(engine: &Engine, state: &RecoveryState) -> Vec<Trim> {
    let ends = obsolete_ends(engine.storage(), engine.dir());
    if ends.is_empty() {
        return Vec::new();
    }

    let trimmed = trimmed_ends(engine.storage(), engine.dir());
    let storage = engine.storage().as_ref();
    let on_disk = offline::find(storage, engine.dir()).map(|target| target.logs).unwrap_or_default();
    let alone = state.checkpoints.values().filter(|known| state.is_alone(known.group));
    let trims = alone.flat_map(|known| &known.logs).filter_map(|known| {
        let log = known.log;
        let end = *ends.get(&log).filter(|end| **end > known.state.start)?;
        let channel = state.catalogue.channel_of(log.generation).filter(|channel| channel.is_live())?;
        let files = on_disk.iter().find(|files| files.log == Some(log));
        let needed = files.map_or(end, |files| past_the_hole(storage, files, end));
        // Replicas may cut their segments differently, so the rest of that segment may be live.
        let to = needed.min(*trimmed.get(&log)?);
        Some(Trim { channel: channel.name.clone(), log, to: to.min(known.state.end) })
    });
    trims.collect()
}

/// Raises `end` to the end of the segment with the last obsolete record, if that has a hole. No snapshot can have such a segment.
fn past_the_hole(storage: &dyn Storage, files: &LogFiles, end: Offset) -> Offset {
    let Some(last) = files.segments.iter().rfind(|segment| segment.base < end) else { return end };
    let damage = offline::verify_log(storage, files, Detail::Runs, &mut |_| {}).damage;
    let is_hole = |offsets: &Range<Offset>| offsets.start < end && last.base < offsets.end;
    if !damage.iter().filter_map(|found| found.offsets.as_ref()).any(is_hole) {
        return end;
    }

    let next = files.segments.iter().find(|segment| segment.base >= end);
    next.map_or(Offset(u64::MAX), |segment| segment.base)
}
