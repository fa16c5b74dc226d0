//! Maintenance: the background work on stored data, for which no client waits.
//!
//! Without maintenance, logs would grow forever, the archive would get no copies, and damage in old segments
//! would stay unnoticed.
//!
//! | task | runs on | work |
//! |---|---|---|
//! | `retention` | leaders | removes old records, within the `limits` of their channel |
//! | `segment_sizes` | leaders | applies a changed `segment.bytes` |
//! | `unused` | all nodes | records which channels are in use; the leader of the meta group deletes unused channels |
//! | `compaction` | leaders | sets the goal of each log: the offset up to which it is compacted |
//! | `compactor` | all replicas | keeps only the last record of each key, up to that goal |
//! | `merging` | damaged replicas | a step of the compactor: repairs segments that the replicas have compacted up to different offsets |
//! | `archiving` | leaders | copies segments and checkpoints to an object store, and makes backups |
//! | `scrubbing` | all nodes | verifies all data once per interval |
//!
//! Each task that removes old records from a log first asks [`NodeHandle::holds`] for the *holds*: the
//! reasons why some records must stay, such as an open transaction. `starts` shows these holds to operators.
//! `removals` reports the removed records, and `stricter` shows what new limits would remove.
//!
//! The tasks run independently of each other, and the `scheduler` has what they share. So a slow store or a
//! long compaction delays no other kind of work. The exception is that scrubs and compactions take turns at
//! reading the disk.
//!
//! Maintenance uses a node only through the methods of [`NodeHandle`]. The state behind these methods is
//! private to the runtime, and the runtime knows nothing of this module.

mod archiving;
mod compaction;
mod compactor;
mod full_groups;
mod limits;
mod merging;
mod removals;
mod retention;
mod scheduler;
mod scrubbing;
mod segment_sizes;
mod starts;
pub(crate) mod stricter;
#[cfg(test)]
mod test_catalogue;
#[cfg(test)]
mod test_log;
mod unused;

use tidelog_state::archived::ARCHIVE_CACHE;

use crate::runtime::{NodeConfig, NodeHandle, Pace};
use archiving::Archives;
use compaction::CompactionGoals;
use compactor::Compactor;
use retention::Retention;
use scheduler::Scheduler;
use scrubbing::RegularScrubs;
use segment_sizes::SegmentSizes;
use unused::UnusedChannels;

/// Starts all tasks. They end with the node.
pub(crate) fn start(node: &NodeHandle, config: &NodeConfig) {
    let scheduler = Scheduler::new(node.clone());
    let tuning = &config.tuning;
    let archives = Archives::start(&scheduler, config.storage.clone(), config.data_dir.join(ARCHIVE_CACHE));
    let pause = tuning.retention_pause;
    scheduler.repeat("segment sizes", pause, SegmentSizes::new(scheduler.clone()));
    scheduler.repeat("retention", pause, Retention::new(scheduler.clone(), archives));
    scheduler.repeat("unused channels", pause, UnusedChannels::new(node.clone()));
    scheduler.repeat("compaction goals", pause, CompactionGoals::new(scheduler.clone(), pause));
    scheduler.repeat("compaction", pause, Compactor::new(scheduler.clone(), tuning));
    if !tuning.scrub_interval.is_zero() && !node.needs_rejoin() && !node.is_retired() {
        node.spawn("scrubbing", Pace::Regular, RegularScrubs::new(node.clone(), tuning).run());
    }
}
