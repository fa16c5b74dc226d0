//! What all logs of one engine share: the storage, the caches, the quarantine (which keeps the bytes that
//! recovery cuts off), the disk reserve (space that is freed when the disk is full), and the rules for when a
//! file may be deleted.
//!
//! Each log holds a reference to the [`Core`], which only combines these parts. Each part owns its state and
//! does not know [`Core`].

use std::path::{Path, PathBuf};

use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::checkpoint::store::{self, KEPT};
use crate::checkpoint::{Checkpoint, CheckpointError, EntryId};
use crate::classifier::table::Mode;
use crate::clock::Clock;
use crate::directory::disk_reserve::DiskReserve;
use crate::directory::identity::Identity;
use crate::directory::quarantine::{NewPiece, Quarantine, QuarantineError};
use crate::directory::raft_volume::RaftVolume;
use crate::directory::retention::FileRetention;
use crate::locks::Arc;
use crate::locks::atomic::{AtomicU64, Ordering};
use crate::log::SuspectLogs;
use crate::log::reading::tail_cache::TailCache;
use crate::log::recovery::report::QuarantinedPiece;
use crate::log::sessions::LogSessions;
use crate::log::writing::buffer::BufferCounts;
use crate::report::progress::Tally;
use crate::report::reporter::Reporter;
use crate::segment;
use crate::storage::io_errors::is_full;
use crate::storage::open_files::OpenFiles;
use crate::storage::writer_files::{WriterFile, WriterFiles};
use crate::storage::{DirectoryLock, Position, Storage};

/// The data directory of one engine.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) data_dir: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) mode: Mode,
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) writer_files: Arc<WriterFiles>,
    pub(crate) buffers: Arc<BufferCounts>,
    pub(crate) tail_cache: TailCache,
    pub(crate) suspects: SuspectLogs,
    /// Bytes of all checkpoints that were written.
    pub(crate) checkpoint_bytes: AtomicU64,
    pub(crate) quarantine: Quarantine,
    /// Time of opening, given by the caller.
    pub(crate) opened_at: TimestampMs,
    pub(crate) retention: FileRetention,
    pub(crate) reserve: DiskReserve,
    pub(crate) sessions: LogSessions,
    /// Given by the caller. Used for reports and to date quarantined files.
    pub(crate) clock: Option<Arc<dyn Clock>>,
    pub(crate) reporter: Reporter,
    pub(crate) open_threads: usize,
    /// Progress of opening logs.
    pub(crate) tally: Tally,
    /// Dropped before `lock`, so that the next owner of the directory can lock the volume.
    pub(crate) raft_volume: Option<RaftVolume>,
    pub(crate) lock: Box<dyn DirectoryLock>,
}

impl Core {
    /// `DATA/logs/<generation>/<partition>`.
    pub(crate) fn log_dir(&self, log: LogId) -> PathBuf {
        self.generation_dir(log).join(log.partition.to_string())
    }

    pub(crate) fn generation_dir(&self, log: LogId) -> PathBuf {
        self.logs_dir().join(log.generation.to_string())
    }

    pub(crate) fn logs_dir(&self) -> PathBuf {
        self.data_dir.join("logs")
    }

    pub(crate) fn segment_path(&self, log: LogId, base: Offset) -> PathBuf {
        self.log_dir(log).join(segment::file_name(base))
    }

    /// The file that appends to the segment `base` in the directory `dir` of a log.
    pub(crate) fn writer_file(&self, dir: &Arc<PathBuf>, base: Offset) -> Arc<WriterFile> {
        WriterFile::new(&self.writer_files, &self.storage, dir, base)
    }

    /// Current time, used to date quarantined files. Without a clock this is the time of opening.
    pub(crate) fn now(&self) -> TimestampMs {
        self.clock.as_ref().map_or(self.opened_at, |clock| clock.wall())
    }

    /// Copies a range of a file to quarantine. The copy is durable on return, so the range may be
    /// cut.
    pub(crate) fn quarantine_range(
        &self,
        path: &Path,
        from: Position,
        to: Position,
        why: &str,
    ) -> Result<QuarantinedPiece, QuarantineError> {
        let storage = self.storage.as_ref();
        self.quarantined(path, why, |quarantine| {
            quarantine.quarantine_range(storage, path, from, to, why, self.now())
        })
    }

    /// Moves a file to quarantine. Durable on return.
    pub(crate) fn quarantine_file(
        &self,
        path: &Path,
        why: &str,
    ) -> Result<QuarantinedPiece, QuarantineError> {
        let storage = self.storage.as_ref();
        self.quarantined(path, why, |quarantine| quarantine.quarantine_file(storage, path, why, self.now()))
    }

    /// Runs `attempt` with the quarantine for `path`: files of a raft volume stay on that volume.
    fn quarantined(
        &self,
        path: &Path,
        why: &str,
        attempt: impl Fn(&Quarantine) -> Result<NewPiece, QuarantineError>,
    ) -> Result<QuarantinedPiece, QuarantineError> {
        let (quarantine, reserve) = match &self.raft_volume {
            Some(volume) if path.starts_with(volume.dir()) => (&volume.quarantine, &volume.reserve),
            Some(_) | None => (&self.quarantine, &self.reserve),
        };
        let NewPiece { path: piece, bytes, evicted } =
            reserve.with_reserve(|| attempt(quarantine), |error| is_full(&error.source))?;
        tracing::warn!(path = %path.display(), piece = %piece.display(), bytes, "moved to quarantine: {why}");
        for evicted in &evicted {
            tracing::warn!(path = %evicted.path.display(), bytes = evicted.bytes, "removed from quarantine");
        }
        Ok(QuarantinedPiece { from: path.to_path_buf(), piece, bytes })
    }

    /// Moves an entry that does not belong in the data directory to quarantine and reports it.
    pub(crate) fn displace(&self, row: &'static str, path: &Path, why: &str) {
        let done = match self.quarantine_file(path, why) {
            Ok(quarantined) => format!("moved to quarantine as {}", quarantined.piece.display()),
            Err(error) => format!("it was not moved: {error}"),
        };
        self.reporter.note(row, path.to_path_buf(), format!("{why}; {done}"));
    }

    /// Writes a checkpoint, durably, and removes none. Returns the checkpoints to keep, newest
    /// first.
    pub(crate) fn place_checkpoint(&self, checkpoint: &Checkpoint) -> Result<Vec<EntryId>, CheckpointError> {
        for known in &checkpoint.logs {
            if let Err(found) = known.check() {
                let open = self.sessions.latest(known.log);
                open.map_or_else(|| Err(found.of(known.log)), |open| open.holds(Err(found)))?;
            }
        }

        let write = || {
            let bytes = store::write(self.storage.as_ref(), &self.data_dir, checkpoint)?;
            self.checkpoint_bytes.fetch_add(bytes, Ordering::Relaxed);
            Ok(())
        };

        if let Err(error) = self.reserve.with_reserve(write, CheckpointError::is_full) {
            // The file may have got its name all the same. Then the next start needs what it names.
            if store::may_be_there(self.storage.as_ref(), &self.data_dir, checkpoint) {
                self.retention.mark_write_in_doubt(checkpoint.group);
            }
            return Err(error);
        }
        Ok(self.retention.named(checkpoint, KEPT))
    }
}
