//! The checkpointer. Syncing segments and deleting files can take seconds, and no append should wait for
//! that. So this thread does such disk work:
//!
//! - It syncs the segments that a checkpoint names, then writes the checkpoint.
//! - It compacts the raft log as far as the core allows, and deletes old files of the raft log. If entries of
//!   idle raft groups prevent that, it requests checkpoints of these groups.
//! - It measures the free disk space.
//! - It takes space back from the raft log if a checkpoint or a write buffer does not fit, or if a large dead
//!   letter (the copy of a job that a work queue has given up) would not. These writes must succeed, because
//!   they free space: removed segments stay until two checkpoints are written, and retention may keep a job
//!   until its letter is stored.
//! - Each second it checks that the data directory is still the directory that was opened. If somebody has
//!   deleted or moved it, the node ends, because its writes would be lost
//!   (`tidelog_consensus::raft_log::NotInPlace`). The node also ends if a file system takes no more writes.
//!   Otherwise an idle node would count as a replica until its first write.
//!
//! A failed sync of a segment ends the process: the content on disk is unknown, and a second sync could
//! report success although data was lost. So does any other error that leaves the content on disk unknown. A
//! broken invariant stops the replica. After the remaining errors, only this checkpoint is missing. The older
//! checkpoints are still valid, and the raft log has all later entries.
//!
//! Not here: when to take a checkpoint (`super::checkpoint_pace`), and how far to compact
//! (`tidelog_consensus::core`).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};
use tidelog_consensus::core::{Compaction, SnapshotInstallation};
use tidelog_consensus::raft_log::{NotInPlace, RaftLog, RaftLogError};
use tidelog_consensus::transport::Fullness;
use tidelog_engine::directory::raft_volume::RaftVolume;
use tidelog_engine::directory::{Clock, lock};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::bytes_below;
use tidelog_state::checkpoint::{CheckpointJob, EarlySync};
use tidelog_state::machine::{ApplyError, Catalogue};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::LogId;
use tokio::sync::{oneshot, watch};

use super::apply_queue::{ApplyInput, ApplyQueue};
use crate::metrics::NodeMetrics;
use crate::runtime::disk_forecast::DiskForecast;
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::runtime::executor::watchdog::note_progress;
use crate::runtime::executor::{NextStep, NodeThread, wait_for_input};
use crate::runtime::fatal::FatalHook;
use crate::runtime::full_disks::FullDisks;
use crate::runtime::snapshots::SnapshotManager;

#[cfg(test)]
mod tests;

/// Interval of the measurements if there are no inputs.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Interval of adding up the sizes of all segments.
const WALK_EVERY: Duration = Duration::from_secs(30);

/// An input of the checkpointer.
pub(in crate::runtime) enum CheckpointerInput {
    /// Write this checkpoint, durably.
    Checkpoint(Box<CheckpointJob>),
    /// Install a staged snapshot, after all earlier inputs. The group is closed.
    Install(SnapshotInstallation),
    /// Sync a log before the checkpoint of its group is due.
    Sync(EarlySync),
    /// Drop old entries of a group from the raft log.
    Compact(Compaction),
    /// Give the spare space of the raft log to the segments.
    MakeSpace,
    /// Answer once all earlier inputs are processed.
    Barrier(oneshot::Sender<()>),
}

/// The content of the disk is unknown, so the process must end.
#[derive(Debug, thiserror::Error, Coded)]
enum DiskUnknown {
    /// A sync of a segment or a write of a checkpoint failed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The raft log could not be changed.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// The data directory is gone.
    #[error(transparent)]
    NotInPlace(NotInPlace),
    /// The data directory or the raft volume takes no writes.
    #[error(
        "E1293 {path}: the file system takes no writes any more: {source}; this node can store nothing, so it \
         stops: check the disk, mount it again, then restart the node"
    )]
    Unwritable { path: PathBuf, source: io::Error },
}

/// The state and the connections of the checkpointer.
pub(in crate::runtime) struct Checkpointer {
    /// At most one checkpoint and one compaction for each group, and one sync for each written MiB.
    pub(in crate::runtime) inputs: Receiver<CheckpointerInput>,
    pub(in crate::runtime) apply: Arc<ApplyQueue>,
    pub(in crate::runtime) raft_log: Arc<dyn RaftLog>,
    pub(in crate::runtime) engine: Arc<Engine>,
    pub(in crate::runtime) catalogue: watch::Receiver<Arc<Catalogue>>,
    pub(in crate::runtime) full_disks: Arc<FullDisks>,
    /// With less free space, the data disk counts as full.
    pub(in crate::runtime) free_bytes_min: u64,
    pub(in crate::runtime) snapshots: Arc<SnapshotManager>,
    pub(in crate::runtime) metrics: Arc<NodeMetrics>,
    pub(in crate::runtime) clock: Arc<dyn Clock>,
    pub(in crate::runtime) fatal: FatalHook,
    pub(in crate::runtime) measured: DiskMeasurements,
}

/// What the measurements of the disk remember.
#[derive(Debug, Default)]
pub(in crate::runtime) struct DiskMeasurements {
    forecast: DiskForecast,
    /// When the sizes of all segments were last added up.
    walked_at: Option<Duration>,
    /// The free bytes on the disk of the raft log, while it has no space for a large dead letter.
    scarce_bytes: Option<u64>,
    /// What the raft log may still take before the node refuses appends.
    spare_bytes: u64,
}

impl NodeThread for Checkpointer {
    /// Processes all inputs, then measures.
    fn step(&mut self) -> NextStep {
        let mut inputs = Vec::new();
        let end = loop {
            match self.inputs.try_recv() {
                Ok(input) => inputs.push(input),
                Err(end) => break end,
            }
        };

        if inputs.is_empty() && end == TryRecvError::Disconnected {
            return NextStep::Never;
        }
        if let Some(lost) = self.lost_disk() {
            self.fatal.end(&lost.to_string());
            return NextStep::Never;
        }
        if let Err(error) = self.work(inputs) {
            let error = self.not_in_place().map_or(error, DiskUnknown::NotInPlace);
            self.fatal.end(&error.to_string());
            return NextStep::Never;
        }

        self.measure();
        NextStep::Within(MEASURE_EVERY)
    }

    fn wait(&mut self, limit: Duration) -> bool {
        wait_for_input(&self.inputs, limit)
    }
}

impl Checkpointer {
    /// Processes all `inputs`. The syncs come last. Only the newest sync of each log is done,
    /// because it covers the earlier ones. So a busy disk gets fewer and larger syncs.
    fn work(&self, inputs: Vec<CheckpointerInput>) -> Result<(), DiskUnknown> {
        let mut compacted = false;
        let mut syncs = BTreeMap::new();
        for input in inputs {
            note_progress();
            match input {
                CheckpointerInput::Checkpoint(job) => self.checkpoint(*job)?,
                CheckpointerInput::Install(install) => {
                    self.sync(std::mem::take(&mut syncs))?;
                    self.snapshots.begin_install(install);
                }
                CheckpointerInput::Sync(sync) => drop(syncs.insert(sync.log(), sync)),
                CheckpointerInput::Compact(compaction) => {
                    compacted = true;
                    self.compact(compaction)?;
                }
                CheckpointerInput::MakeSpace => drop(self.make_space()),
                CheckpointerInput::Barrier(done) => {
                    self.sync(std::mem::take(&mut syncs))?;
                    // The caller may no longer wait.
                    done.send(()).unwrap_or_default();
                }
            }
        }

        self.sync(syncs)?;
        if compacted { self.purge() } else { Ok(()) }
    }

    /// Returns an error if the node can no longer store anything in its data directory or on its raft volume.
    fn lost_disk(&self) -> Option<DiskUnknown> {
        if let Some(gone) = self.not_in_place() {
            return Some(DiskUnknown::NotInPlace(gone));
        }

        let mut dirs =
            std::iter::once(self.engine.dir()).chain(self.engine.raft_volume().map(RaftVolume::dir));
        dirs.find_map(|dir| {
            let source = lock::check_writable(self.engine.storage().as_ref(), dir).err()?;
            Some(DiskUnknown::Unwritable { path: dir.to_path_buf(), source })
        })
    }

    /// Returns an error if the data directory or the raft volume is no longer where it was opened.
    fn not_in_place(&self) -> Option<NotInPlace> {
        let volume = self.engine.raft_volume().filter(|volume| matches!(volume.is_in_place(), Ok(false)));
        match self.engine.is_in_place() {
            Ok(false) => Some(NotInPlace { path: self.engine.dir().to_path_buf() }),
            // If the directory cannot be read now, that does not prove that it is gone.
            Ok(true) | Err(_) => volume.map(|volume| NotInPlace { path: volume.dir().to_path_buf() }),
        }
    }

    fn checkpoint(&self, job: CheckpointJob) -> Result<(), DiskUnknown> {
        let group = job.checkpoint().group;
        let begun = self.clock.now();
        self.metrics.checkpoints_running.set(1);

        let written = self.apply.while_syncing(|| job.run_with(|| self.make_space()));
        self.metrics.checkpoints_running.set(0);
        note_attempt("checkpoints", format_args!("raft group {group}"), written.as_ref().err());
        match written {
            Ok(done) => {
                self.metrics.checkpoint_time.observe(self.clock.now().saturating_sub(begun));
                unless_full(self.raft_log.confirm_entries())?;
                self.apply.push(ApplyInput::Checkpointed(done, self.measured.spare_bytes));
                self.snapshots.checkpointed(group);
                Ok(())
            }
            Err(error) if error.leaves_disk_unknown() => Err(error.into()),
            Err(error) => {
                tracing::error!("{error}");
                let bug = Some(Box::new(error)).filter(|error| error.is_bug());
                self.apply.push(ApplyInput::CheckpointFailed(group, bug));
                Ok(())
            }
        }
    }

    /// Gives the spare space of the raft log to a checkpoint. Returns false if they are on different volumes.
    fn make_space(&self) -> bool {
        let shares_disk = self.engine.raft_volume().is_none();
        if shares_disk && let Err(error) = self.raft_log.release_spare() {
            tracing::warn!("cannot free the spare space of the raft log: {error}");
        }
        shares_disk
    }

    fn sync(&self, syncs: BTreeMap<LogId, EarlySync>) -> Result<(), DiskUnknown> {
        if syncs.is_empty() {
            return Ok(());
        }
        match self.apply.while_syncing(|| EarlySync::run_all(&self.engine, syncs.into_values())) {
            Err(error) if error.leaves_disk_unknown() => Err(error.into()),
            // Without free file descriptors the checkpoint syncs the log later.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn compact(&self, compaction: Compaction) -> Result<(), DiskUnknown> {
        unless_full(self.raft_log.compact(compaction.group, compaction.first_kept))
    }

    /// Deletes old files of the raft log. For that, the raft log reads the entries that are left in
    /// them and writes them again. An error there usually concerns the entries of a halted replica,
    /// and it only costs disk space: the files stay, and a refused write is truncated. (A failed
    /// sync ends the process by itself. So does the log writer after a refused write.)
    fn purge(&self) -> Result<(), DiskUnknown> {
        // A shrink stalls all writes, and only dead letters need it.
        let has_queues = self.catalogue.borrow().share_groups().subscriptions() > 0;
        let scarce_bytes = self.measured.scarce_bytes.filter(|_| has_queues);
        if let Some(Err(error)) = scarce_bytes.map(|free| self.raft_log.shrink(free / 2)) {
            tracing::warn!("cannot shrink the raft log yet: {error}");
        }

        let purged = self.raft_log.purge();
        note_attempt("deleting files", "the raft log", purged.as_ref().err());
        match purged {
            Ok(groups) if groups.is_empty() => Ok(()),
            Ok(groups) => {
                self.apply.push(ApplyInput::CheckpointSoon(groups));
                Ok(())
            }
            Err(error @ (RaftLogError::Damaged { .. } | RaftLogError::Io { .. })) => {
                tracing::warn!(
                    "cannot delete old files of the raft log yet; if a group's entries are unreadable, the \
                     files stay until its replica is replaced or recovered: {error}"
                );
                Ok(())
            }
            Err(error) => unless_full(Err(error)),
        }
    }

    /// Measures disk space and sizes.
    fn measure(&mut self) {
        let now = self.clock.now();
        let is_walk_due =
            self.measured.walked_at.is_none_or(|walked_at| now.saturating_sub(walked_at) >= WALK_EVERY);
        // Near the limit, an old figure would refuse records too early or too late.
        let reported = self.engine.storage().free_bytes(self.engine.dir());
        if is_walk_due || reported.is_ok_and(|free| free < self.free_bytes_min) {
            self.engine.measure_preallocation();
        }

        let space = self.engine.disk_space();
        let raft_space = self.engine.raft_volume().map_or(space, RaftVolume::space);
        let is_low = space.free_bytes < self.free_bytes_min;
        let refused = is_low || space.refuses_writes || raft_space.refuses_writes;
        self.metrics.raft_log_free_bytes.set(raft_space.free_bytes);
        self.metrics.raft_log_bytes.set(self.raft_log.disk_bytes());
        self.metrics.free_bytes.set(space.free_bytes);

        let written = [
            ("segments", self.engine.segment_bytes_written()),
            ("checkpoints", self.engine.checkpoint_bytes_written()),
        ];
        for (kind, bytes) in written {
            let counter = self.metrics.written_bytes.get_or_create(&[("kind", kind)]);
            counter.inc_by(bytes.saturating_sub(counter.get()));
        }

        let buffered = &self.metrics.buffered_bytes;
        buffered.inc_by(self.engine.bytes_buffered().saturating_sub(buffered.get()));
        let served = &self.metrics.tail_cache_served_bytes;
        served.inc_by(self.engine.tail_cache_served_bytes().saturating_sub(served.get()));
        self.metrics.set_recovered(self.engine.recovery_counts());

        let open_files = self.engine.open_files().saturating_add(self.engine.writer_files());
        self.metrics.open_files.set(u64::try_from(open_files).unwrap_or(u64::MAX));
        // The raft log and a segment each get a letter.
        let letter_bytes = space.spare_bytes.min(raft_space.spare_bytes) / 2;

        // The largest letter has a quarter of `free_bytes_min`.
        let is_scarce = raft_space.spare_bytes < self.free_bytes_min / 2;
        self.measured.scarce_bytes = is_scarce.then_some(raft_space.free_bytes);

        let is_exhausted = space.is_exhausted || raft_space.is_exhausted;
        let fullness = if is_exhausted { Fullness::Exhausted } else { Fullness::Full { letter_bytes } };
        if self.full_disks.set_full(refused.then_some(fullness)) {
            tracing::warn!(
                refused,
                is_exhausted,
                free = space.free_bytes,
                free_for_raft_log = raft_space.free_bytes,
                "free disk space has crossed the limit for appends"
            );
        }

        let full_in = self.measured.forecast.update(now, space.free_bytes);
        self.metrics.set_disk_full_in(full_in);
        if self.measured.forecast.is_warning_due(now, full_in) {
            let hours = full_in.unwrap_or_default().as_secs() / 3600;
            tracing::warn!(
                free = space.free_bytes,
                hours,
                "the disk will be full soon if usage keeps growing"
            );
        }

        self.snapshots.expire(now);
        self.measured.spare_bytes = raft_space.free_bytes.saturating_sub(self.free_bytes_min);
        if refused {
            self.measured.spare_bytes = 0;
            self.snapshots.expire_old();
        }
        if is_walk_due {
            let logs = self.engine.dir().join("logs");
            self.metrics.segment_bytes.set(bytes_below(self.engine.storage().as_ref(), &logs));
            self.measured.walked_at = Some(now);
        }
    }
}

/// Ignores a full disk: the next compaction drops the same entries.
fn unless_full(result: Result<(), RaftLogError>) -> Result<(), DiskUnknown> {
    match result {
        Ok(()) => Ok(()),
        Err(error @ RaftLogError::Full { .. }) => {
            tracing::warn!("{error}");
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
