//! Decides whether the disk has space to fetch a snapshot.
//!
//! A replica that is behind learns trims and deletions only from its snapshot, so it needs the snapshot most
//! when its disk is full. If little space would remain, the replica first drops the records that the snapshot
//! has made obsolete. Then the fetch may even take a part of the disk reserve, which a node keeps for a full
//! disk. It must leave the last part of that reserve. A repair frees nothing, so it runs only if the disk has
//! ample space.
//!
//! Not here: how records are dropped (`tidelog_consensus::snapshot`).

use std::collections::BTreeSet;

use tidelog_consensus::core::SnapshotFetch;
use tidelog_consensus::snapshot::{SnapshotError, remove_obsolete, staged_checkpoint};
use tidelog_engine::directory::DiskSpace;
use tidelog_engine::replica::Engine;
use tidelog_state::splits::Splits;
use tidelog_wire::ids::LogId;

use super::Purpose;

/// The space is ample if so much stays free after the fetch.
const AMPLE_BYTES: u64 = 64 << 20;

/// Succeeds if the fetch may write `needed` bytes. Its manifest must be staged.
pub(super) fn find(
    engine: &Engine,
    offer: &SnapshotFetch,
    purpose: &Purpose,
    needed: u64,
) -> Result<(), SnapshotError> {
    let group = offer.group;
    let ample = needed.saturating_add(AMPLE_BYTES);
    let free = measure(engine).free_bytes;
    if ample <= free {
        return Ok(());
    }
    if matches!(purpose, Purpose::Repair(_)) {
        return Err(SnapshotError::DiskFull { group, needed: ample, free });
    }

    remove_obsolete(engine, group, offer.digest, &deleted_logs(engine, offer)?)?;
    let spare = measure(engine).spare_bytes;
    if needed > spare {
        return Err(SnapshotError::DiskFull { group, needed, free: spare });
    }
    tracing::warn!(%group, needed, spare, "the disk is almost full: dropped the records that a snapshot has made obsolete, if any");
    Ok(())
}

fn measure(engine: &Engine) -> DiskSpace {
    engine.measure_preallocation();
    engine.disk_space()
}

/// The logs of this replica that the group has deleted before the snapshot. The snapshot also lacks the logs that a split has
/// given to another group, and those that are newer than it.
fn deleted_logs(engine: &Engine, offer: &SnapshotFetch) -> Result<Vec<LogId>, SnapshotError> {
    let Some(staged) = staged_checkpoint(engine, offer.group, offer.digest)? else { return Ok(Vec::new()) };
    let Ok(splits) = Splits::of_checkpoint(&staged.state) else { return Ok(Vec::new()) };
    let own = engine.load_checkpoint(offer.group).ok().flatten().map(|loaded| loaded.newest);
    let Some(own) = own.filter(|own| own.applied.index < staged.applied.index) else { return Ok(Vec::new()) };
    let kept: BTreeSet<LogId> = staged.logs.iter().map(|known| known.log).collect();
    let logs = own.logs.iter().map(|known| known.log);
    Ok(logs.filter(|log| !kept.contains(log) && splits.child_with(*log).is_none()).collect())
}
