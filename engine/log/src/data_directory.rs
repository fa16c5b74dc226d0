//! An open data directory: its lock, its identity, its files and the report of its recovery.
//!
//! Nodes, and programs that embed a log without raft, open a data directory in the same way. The opening
//! takes the lock, raises the boot epoch (a counter of starts), and lists the logs and checkpoints.
//!
//! One of two engines then opens the logs. The engines differ in where an acknowledged batch is durable:
//! - [`embedded::Engine`](crate::embedded::Engine): in the segment files.
//! - [`replica::Engine`](crate::replica::Engine): in a raft log. Checkpoints say up to where the segment
//!   files are durable too.
//!
//! Not here: what is in `DATA/raft` and `DATA/votes`.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{ClusterId, GroupId, Incarnation, LogId, NodeId, Offset, TimestampMs};

use crate::checkpoint::EntryId;
use crate::classifier::table::Mode;
use crate::clock::Clock;
use crate::core::Core;
use crate::directory::disk_reserve::{DiskReserve, DiskSpace};
use crate::directory::error::OpenError;
use crate::directory::identity::Identity;
use crate::directory::lock;
use crate::directory::quarantine::{self, Quarantine};
use crate::directory::raft_volume::{self, RaftVolume};
use crate::directory::retention::FileRetention;
use crate::directory::start_check::take_identity;
use crate::locks::atomic::{AtomicU64, Ordering};
use crate::locks::{Arc, Mutex};
use crate::log::SuspectLogs;
use crate::log::reading::tail_cache::TailCache;
use crate::log::sessions::LogSessions;
use crate::report::file::ReportFile;
use crate::report::progress::{OpenProgress, Progress, Tally};
use crate::report::reporter::Reporter;
use crate::report::{Laps, RecoveryCounts, RecoveryReport};
use crate::storage::handle_retry::HandleRetry;
use crate::storage::moving::tree;
use crate::storage::open_files::OpenFiles;
use crate::storage::parallel::OPEN_THREADS_DEFAULT;
use crate::storage::writer_files::WriterFiles;
use crate::storage::{EntryKind, Storage, is_gone};

/// Segment files open for reading at once, unless configured otherwise.
pub const OPEN_FILES_DEFAULT: usize = 512;

/// Segment files that are read may use a quarter of the file handles of the process, and segment files that
/// take appends another quarter. The rest is for sockets, the raft log and other files of the program.
const HANDLES_SHARE: usize = 4;

/// Most segment files that an engine with the default options keeps open, in a process that may have `handles`.
#[must_use]
pub fn segment_handles_max(handles: usize) -> usize {
    let share = handles / HANDLES_SHARE;
    share + OPEN_FILES_DEFAULT.min(share)
}

/// Bytes of the disk reserve, unless configured otherwise.
pub const RESERVE_BYTES_DEFAULT: u64 = 32 << 20;

/// How to open a data directory.
#[derive(Clone, Debug)]
pub struct Options {
    /// The time of the opening. Dates quarantined files if there is no [`Options::clock`].
    pub now: TimestampMs,
    /// Most segment files open for reading. The engine never uses more than a quarter of the file
    /// handles of the process.
    pub open_files_max: usize,
    /// Most segment files open for appending, with the same limit. The engine syncs and closes
    /// files that were not used for a while; the next append opens them again.
    pub writer_files_max: usize,
    /// Bytes of the disk reserve; 0 for none. On a full disk the engine frees the reserve, so that
    /// trims and recovery still work.
    pub reserve_bytes: u64,
    /// Most bytes of new batches that readers share: see [`LogReader::read_cached`](crate::log::LogReader::read_cached).
    /// 0, the default, keeps none.
    pub tail_cache_bytes: usize,
    /// The limit on the size of quarantined files.
    pub quarantine: quarantine::Limits,
    /// Measures how long recovery takes, and dates quarantined files and the records of a
    /// [`Log`](crate::Log). `None`: the report says zero, and all dates are [`Options::now`].
    pub clock: Option<Arc<dyn Clock>>,
    /// Threads that open and sync several logs at once. 1: the calling thread does everything, in
    /// the order given.
    pub open_threads: usize,
    /// Is told how many logs have been opened.
    pub progress: Option<Arc<dyn Progress>>,
}

impl Options {
    /// The defaults, at the time `now`.
    #[must_use]
    pub fn new(now: TimestampMs) -> Self {
        Self {
            now,
            open_files_max: OPEN_FILES_DEFAULT,
            writer_files_max: usize::MAX,
            reserve_bytes: RESERVE_BYTES_DEFAULT,
            tail_cache_bytes: 0,
            quarantine: quarantine::Limits::default(),
            clock: None,
            open_threads: OPEN_THREADS_DEFAULT,
            progress: None,
        }
    }
}

/// The identity that formatting gives to a data directory. It is part of every file, so that no
/// file of another directory or of an earlier formatting is taken for one of this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Random, drawn for this formatting.
    pub incarnation: Incarnation,
}

impl NewIdentity {
    /// An identity for a directory that belongs to no cluster, drawn from the randomness that the
    /// operating system gave to this process.
    #[must_use]
    pub fn random() -> Self {
        // Each `RandomState` has keys of its own, so each hash is another random number.
        let random =
            || u128::from(RandomState::new().hash_one(0)) << 64 | u128::from(RandomState::new().hash_one(1));
        Self { cluster: ClusterId(random()), node: NodeId(0), incarnation: Incarnation(random()) }
    }
}

/// An open data directory: what both engines have in common. Both dereference to it.
#[derive(Debug)]
pub struct DataDirectory {
    pub(crate) core: Arc<Core>,
}

/// Writes the identity `new` into the directory `dir`, and creates it if needed. Durable on return.
/// If a crash interrupted an earlier call, this one finishes its work.
///
/// # Errors
/// - [`OpenError::NotEmpty`]: `dir` holds more than a lock file, an unfinished identity and
///   directories without files. Nothing was changed.
/// - [`OpenError::Lock`], [`OpenError::Identity`], [`OpenError::Io`]: the directory may be partly
///   formatted. Call again.
pub(crate) fn format(storage: &Arc<dyn Storage>, dir: &Path, new: NewIdentity) -> Result<(), OpenError> {
    let io = |action| move |source| OpenError::Io { path: dir.to_path_buf(), action, source };
    create_with_parents(storage.as_ref(), dir).map_err(io("make the directory"))?;
    let lock = lock::take(storage.as_ref(), dir)?;
    for entry in storage.list(dir).map_err(io("list"))? {
        let begun = ["lock", "identity"].contains(&entry.name.as_str());
        if !begun && holds_a_file(storage.as_ref(), &dir.join(&entry.name), entry.kind) {
            return Err(OpenError::NotEmpty { dir: dir.to_path_buf(), name: entry.name });
        }
    }

    Identity::format(storage.as_ref(), dir, new.cluster, new.node, new.incarnation)?;
    storage.sync_dir(dir).map_err(io("sync"))?;
    storage.sync_dir(crate::storage::parent(dir)).map_err(io("sync the parent of"))?;
    drop(lock);
    Ok(())
}

/// Creates `dir` and its missing parents. The names of the parents are durable on return. That of
/// `dir` follows at the end of the formatting.
fn create_with_parents(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    let parents: Vec<&Path> = dir.ancestors().skip(1).collect();
    let is_missing = |path: &&&Path| storage.facts(path).is_err_and(|error| is_gone(&error));
    let missing = parents.iter().take_while(is_missing).count();
    storage.create_dir(dir)?;

    // Each parent has its name in the next one. An interrupted call may have created some of them,
    // so all are synced, but the system need not allow that for those that were there before.
    for (number, holder) in parents.iter().skip(1).enumerate() {
        let synced = storage.sync_dir(holder);
        if number < missing {
            synced?;
        }
    }
    Ok(())
}

impl DataDirectory {
    /// The kept checkpoints that name a log.
    #[must_use]
    pub fn checkpoints_naming(&self, log: LogId) -> Vec<(GroupId, EntryId)> {
        self.core.retention.naming(log)
    }

    /// Whether a log that is not open may have files: a checkpoint names it, or the start has found it. Reads no file.
    #[must_use]
    pub fn may_have_files(&self, log: LogId) -> bool {
        self.core.retention.is_unopened(log) || !self.checkpoints_naming(log).is_empty()
    }

    /// Locks the directory, raises its boot epoch durably and lists its contents. The engine that
    /// opens it recovers what is its own and then calls [`DataDirectory::opened`] with the
    /// stopwatch.
    pub(crate) fn open(
        storage: Arc<dyn Storage>,
        dir: &Path,
        options: Options,
        mode: Mode,
    ) -> Result<(Self, Laps), OpenError> {
        let share = storage.handles_max().map_or(usize::MAX, |max| max / HANDLES_SHARE);
        let readers = Arc::new(OpenFiles::new(options.open_files_max.min(share)));
        let writers = Arc::new(WriterFiles::new(options.writer_files_max.min(share), options.open_threads));
        let open_files = Arc::clone(&readers);
        let writer_files = Arc::clone(&writers);
        let storage: Arc<dyn Storage> = Arc::new(HandleRetry { storage, readers, writers });
        let lock = lock::take(storage.as_ref(), dir)?;
        sync_name(storage.as_ref(), dir)?;

        let raft_volume = RaftVolume::open(&storage, dir, &options)?;
        let mut laps = Laps::new(options.clock.clone());
        let quarantine = Quarantine::new(dir, options.quarantine);
        let (opened, findings) = take_identity(storage.as_ref(), dir, &quarantine, options.now)?;
        if let Some(volume) = &raft_volume {
            volume.advance(storage.as_ref(), dir, opened.identity.boot_epoch)?;
        }

        laps.lap("identity");
        let report_file = ReportFile {
            storage: Arc::clone(&storage),
            data_dir: dir.to_path_buf(),
            identity: opened.identity,
            mode,
            opened_at: options.now,
            state: Mutex::default(),
        };

        let core = Core {
            checkpoint_bytes: AtomicU64::new(0),
            data_dir: dir.to_path_buf(),
            identity: opened.identity,
            mode,
            open_files,
            writer_files,
            buffers: Arc::default(),
            tail_cache: TailCache::new(options.tail_cache_bytes),
            suspects: SuspectLogs::default(),
            quarantine,
            opened_at: options.now,
            retention: FileRetention::default(),
            reserve: DiskReserve::new(Arc::clone(&storage), dir, options.reserve_bytes),
            sessions: LogSessions::default(),
            clock: options.clock,
            reporter: Reporter::new(RecoveryReport::of_identity(&opened, findings), report_file),
            open_threads: options.open_threads,
            tally: Tally::new(options.progress),
            raft_volume,
            lock,
            storage,
        };

        core.scan_checkpoints()?;
        laps.lap("checkpoints");
        match core.logs_on_disk(true) {
            Ok(logs) => core.retention.found_on_disk(&logs),
            Err(error) => core.reporter.note("unlisted", core.logs_dir(), error.to_string()),
        }

        laps.lap("names");
        Ok((Self { core: Arc::new(core) }, laps))
    }

    /// Reports what opening found and how long it took, and takes the disk reserve.
    pub(crate) fn opened(&self, laps: Laps) {
        self.core.reporter.opened(laps.finish());
        self.core.reserve.look();
        if let Some(volume) = self.raft_volume() {
            volume.reserve.look();
        }
    }

    /// The identity of the directory, with the boot epoch of this opening.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.core.identity
    }

    /// The path of the directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.core.data_dir
    }

    /// The volume of the raft log, if it has one of its own.
    #[must_use]
    pub fn raft_volume(&self) -> Option<&RaftVolume> {
        self.core.raft_volume.as_ref()
    }

    /// The directory of the raft log. It need not exist.
    #[must_use]
    pub fn raft_log_dir(&self) -> PathBuf {
        self.raft_volume().map_or(self.dir(), RaftVolume::dir).join(raft_volume::LOG)
    }

    /// The storage through which the engine uses its files. When the process has no free file
    /// handle, it closes idle segment files.
    #[must_use]
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.core.storage
    }

    /// What recovery has found so far.
    #[must_use]
    pub fn report(&self) -> RecoveryReport {
        self.core.reporter.report()
    }

    /// The totals of [`DataDirectory::report`], for metrics.
    #[must_use]
    pub fn recovery_counts(&self) -> RecoveryCounts {
        self.core.reporter.counts()
    }

    /// Appends the sums of the recovery so far to the report file and syncs it. Call it after all
    /// existing logs were opened, and whenever the file should be up to date.
    ///
    /// Returns the path, or `None` if the file cannot be written. That is logged and has no other
    /// effect.
    #[expect(clippy::must_use_candidate, reason = "the effect is the file")]
    pub fn keep_report(&self) -> Option<PathBuf> {
        self.core.reporter.keep()
    }

    /// Progress of opening logs.
    #[must_use]
    pub fn open_progress(&self) -> OpenProgress {
        self.core.tally.read()
    }

    /// The free space of the disk and the state of the reserve. Asks the operating system each
    /// time.
    #[must_use]
    pub fn disk_space(&self) -> DiskSpace {
        self.core.reserve.look()
    }

    /// Segment files open for reading.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.core.open_files.len()
    }

    /// Segment files open for appending.
    #[must_use]
    pub fn writer_files(&self) -> usize {
        self.core.writer_files.len()
    }

    /// Bytes that appends have written to segments since the opening.
    #[must_use]
    pub fn segment_bytes_written(&self) -> u64 {
        self.core.writer_files.written_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the checkpoints since the opening.
    #[must_use]
    pub fn checkpoint_bytes_written(&self) -> u64 {
        self.core.checkpoint_bytes.load(Ordering::Relaxed)
    }

    /// Whether the path of the directory still leads to the directory that was opened. If not, it
    /// was deleted or moved, or a file system was mounted over it, and new files may be
    /// unreachable. Asks the operating system each time.
    ///
    /// # Errors
    /// The error of the operating system, if it cannot tell.
    pub fn is_in_place(&self) -> io::Result<bool> {
        self.core.lock.is_in_place()
    }

    /// The logs that have a directory, opened or not.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn logs_on_disk(&self) -> Result<Vec<LogId>, OpenError> {
        self.core.logs_on_disk(false)
    }

    /// The path of the segment file that begins at `base`.
    #[must_use]
    pub fn segment_path(&self, log: LogId, base: Offset) -> PathBuf {
        self.core.segment_path(log, base)
    }
}

/// Whether there is a file at `path` or below it. A node that ended while its data directory was
/// being deleted leaves directories without files. A directory that cannot be listed may hold
/// files.
fn holds_a_file(storage: &dyn Storage, path: &Path, kind: EntryKind) -> bool {
    kind != EntryKind::Directory || tree(storage, path).map_or(true, |found| !found.files.is_empty())
}

/// Makes the name of the data directory durable. An interrupted formatting may not have done so.
pub(crate) fn sync_name(storage: &dyn Storage, dir: &Path) -> Result<(), OpenError> {
    let parent = crate::storage::parent(dir);
    match storage.sync_dir(parent) {
        // A process that may not read the parent cannot sync it, and did not create the name
        // either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        done => done.map_err(|source| OpenError::Io { path: parent.to_path_buf(), action: "sync", source }),
    }
}
