//! The engine of a node: opens, syncs and removes its logs, and keeps the checkpoints of its raft groups.
//!
//! It can also derive the state of a log from the segment files alone. A node needs that if it has lost its
//! checkpoints or entries of its raft log.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidelog_wire::batch::{BatchHeader, HEADER_BYTES};
use tidelog_wire::ids::{GroupId, Incarnation, LeaderEpoch, LogId, Offset, ProducerId, RaftIndex};

use crate::checkpoint::{
    Checkpoint, CheckpointError, CheckpointFault, EntryId, LoadedCheckpoint, LogCheckpoint, LogConfig,
    LogState, VerifiedCheckpoints, store,
};
use crate::classifier::table::Mode;
use crate::data_directory::{self, DataDirectory, NewIdentity, Options};
use crate::directory::error::OpenError;
use crate::directory::identity::Identity;
use crate::directory::lock;
use crate::directory::quarantine::QuarantineError;
use crate::directory::raft_volume;
use crate::directory::retention::PinTarget;
use crate::directory::unlinking::Pin;
use crate::locks::Arc;
use crate::locks::atomic::Ordering;
use crate::log::error::{LogError, SyncError};
use crate::log::opening::OpenedLog;
use crate::log::recovery::consensus::recover_under_consensus;
use crate::log::recovery::report::QuarantinedPiece;
use crate::log::writing::sync::SyncJob;
use crate::log::{BatchPlace, SuspectLogs};
use crate::producers::{ProducerStamp, ProducerTable};
use crate::segment;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::walk::{Depth, VerifiedFrame, Walk};
use crate::segment::{LogTag, read_header};
use crate::storage::moving::{UnreadablePolicy, copy_to, kind_of, remove_tree};
use crate::storage::parallel::in_parallel;
use crate::storage::{File, OpenMode, Position, Storage, is_gone, preallocated_below};
use crate::transactions::{LogTransactions, TransactionStep};

/// A log to open: see [`Engine::open_log`].
#[derive(Clone, Copy, Debug)]
pub struct LogToOpen<'a> {
    /// The id of the log.
    pub log: LogId,
    /// The configuration, fixed when the log was created.
    pub config: LogConfig,
    /// State of the log in the checkpoint, or [`LogState::starting_at`] for a new log. `None`: a new
    /// log that begins at offset 0.
    pub state: Option<&'a LogState>,
}

/// The open data directory of a node, for its replicas.
#[derive(Debug)]
pub struct Engine {
    data: DataDirectory,
}

impl std::ops::Deref for Engine {
    type Target = DataDirectory;

    fn deref(&self) -> &DataDirectory {
        &self.data
    }
}

impl Engine {
    /// Makes `dir` the data directory of a node. Durable on return. If a crash interrupted an
    /// earlier call, this one finishes its work.
    ///
    /// # Errors
    /// - [`OpenError::NotEmpty`]: `dir` holds more than a lock file, an unfinished identity and
    ///   directories without files. Nothing was changed.
    /// - [`OpenError::Lock`], [`OpenError::Identity`], [`OpenError::Io`]: the directory may be
    ///   partly formatted. Call again.
    pub fn format(storage: &Arc<dyn Storage>, dir: &Path, new: NewIdentity) -> Result<(), OpenError> {
        data_directory::format(storage, dir, new)
    }

    /// Gives a new incarnation to a directory that is not open: see [`Identity::renew`].
    ///
    /// # Errors
    /// [`OpenError::Lock`], [`OpenError::Identity`], [`OpenError::RaftVolume`], [`OpenError::Io`].
    pub fn renew(storage: &dyn Storage, dir: &Path, incarnation: Incarnation) -> Result<(), OpenError> {
        let lock = lock::take(storage, dir)?;
        raft_volume::renew(storage, dir, incarnation)?;
        Identity::renew(storage, dir, incarnation)?;
        drop(lock);
        Ok(())
    }

    /// The checkpoint files of each raft group, with their contents. Takes no lock and changes nothing, so a
    /// caller can look before [`Engine::open`] writes. Leaves out folders that cannot be listed.
    pub fn peek_checkpoints<'a>(
        storage: &'a dyn Storage,
        dir: &'a Path,
    ) -> impl Iterator<Item = (PathBuf, Result<Checkpoint, CheckpointFault>)> + 'a {
        store::peek(storage, dir)
    }

    /// Locks the directory for this engine, raises its boot epoch durably, and lists its logs and
    /// checkpoints.
    ///
    /// # Errors
    /// [`OpenError`]. The boot epoch may have been raised.
    pub fn open(storage: Arc<dyn Storage>, dir: &Path, options: Options) -> Result<Arc<Self>, OpenError> {
        let (data, laps) = DataDirectory::open(storage, dir, options, Mode::Consensus)?;
        data.opened(laps);
        Ok(Arc::new(Self { data }))
    }

    /// Moves a damaged file or directory that the engine does not use itself, such as a raft log,
    /// to quarantine, durably. One quarantine serves the data directory, and one a raft volume. Neither
    /// deletes what one start moved there before the next start.
    ///
    /// # Errors
    /// [`QuarantineError`]: the file is in its old place, or whole in quarantine.
    pub fn quarantine(&self, path: &Path, why: &str) -> Result<QuarantinedPiece, QuarantineError> {
        self.core.quarantine_file(path, why)
    }

    /// Copies a file or directory to quarantine. The original stays.
    ///
    /// # Errors
    /// [`QuarantineError`]: call again.
    pub fn quarantine_copy(&self, path: &Path, why: &str) -> Result<QuarantinedPiece, QuarantineError> {
        let storage = self.core.storage.as_ref();
        let copy = path.with_extension("copy");
        // A crash may have left a partial copy.
        let cleared = kind_of(storage, &copy).map_or(Ok(()), |kind| remove_tree(storage, &copy, kind));
        cleared
            .and_then(|()| copy_to(storage, path, &copy, UnreadablePolicy::Fill))
            .map_err(|source| QuarantineError { path: path.to_path_buf(), action: "write a copy", source })?;
        self.quarantine(&copy, why)
    }

    /// Runs `attempt`, which must succeed on a full disk too. If the
    /// disk is full, the engine frees the disk reserve and runs it once more.
    ///
    /// # Errors
    /// Those of the last attempt.
    pub fn with_reserve<T, E>(
        &self,
        attempt: impl FnMut() -> Result<T, E>,
        is_full: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        self.core.reserve.with_reserve(attempt, is_full)
    }

    /// Frees the disk reserve, for work that found the disk full and cannot use [`Engine::with_reserve`]. Returns false
    /// if the reserve was not allocated, or stays.
    #[must_use]
    pub fn release_reserve(&self) -> bool {
        self.core.reserve.release()
    }

    /// Measures the space that the file system has [preallocated](Storage::preallocates) for segments. It counts as free
    /// until the next call. Reads the metadata of each segment, so it may block.
    pub fn measure_preallocation(&self) {
        let storage = self.core.storage.as_ref();
        if storage.preallocates(&self.core.data_dir) {
            self.core.reserve.set_preallocated(preallocated_below(storage, &self.core.logs_dir()));
        }
    }

    /// As [`Engine::with_reserve`], with the reserve of the disk that has the raft log.
    ///
    /// # Errors
    /// Those of the last attempt.
    pub fn with_raft_reserve<T, E>(
        &self,
        attempt: impl FnMut() -> Result<T, E>,
        is_full: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        self.raft_volume().map_or(&self.core.reserve, |volume| &volume.reserve).with_reserve(attempt, is_full)
    }

    /// Keeps the files of all logs that are not open, whatever the checkpoints say, until it is
    /// called with `false`. For installations that a crash interrupted: their files are in place,
    /// and no checkpoint names them yet.
    pub fn hold_unopened(&self, held: bool) {
        self.core.retention.hold_unopened(held);
    }

    /// Keeps the segments that the raft log of `group` refers to, until both checkpoints cover the entry `index`. Call
    /// it before that entry is applied, and again at each start before the logs are opened.
    pub fn keep_referred(&self, group: GroupId, index: RaftIndex) {
        self.core.retention.refer(group, index);
    }

    /// Keeps the files of all logs that are not open until the next start. For a lost checkpoint
    /// that named some of them.
    pub fn keep_unopened(&self) {
        self.core.retention.mark_unreadable_checkpoint();
    }

    /// Writes a checkpoint, durably, and removes all but the two newest of its raft group. The segments
    /// that it names must be synced: see
    /// [`LogWriter::sync_target`](crate::log::LogWriter::sync_target).
    ///
    /// # Errors
    /// [`CheckpointError::Io`]: the older checkpoints are unchanged. Also if the sync of an idle
    /// segment has failed since the start.
    pub fn write_checkpoint(&self, checkpoint: &Checkpoint) -> Result<(), CheckpointError> {
        if self.core.writer_files.has_failed_sync() {
            let source = io::Error::other("an earlier sync of a segment failed");
            return Err(CheckpointError::Io {
                path: self.core.logs_dir(),
                action: "write a checkpoint",
                source,
            });
        }

        let kept = self.core.place_checkpoint(checkpoint)?;
        let dir = store::group_dir(&self.core.data_dir, checkpoint.group);
        store::remove_others(self.core.storage.as_ref(), &dir, &kept)?;
        for log in self.core.retention.orphans() {
            match self.files_of(log) {
                Ok(files) => self.core.retention.release_orphan(log, &files),
                Err(error) => tracing::warn!(%log, %error, "cannot remove a log that no checkpoint names"),
            }
        }

        self.core.unlink_unnamed();
        Ok(())
    }

    /// Writes the checkpoint of another replica, durably, and removes all newer ones of its raft group. Those
    /// checkpoints are from an earlier replica on this node, which had more entries than the snapshot.
    ///
    /// # Errors
    /// As [`Engine::write_checkpoint`]. Newer checkpoints may remain, so call it again before the raft group
    /// is opened.
    pub fn adopt_checkpoint(&self, checkpoint: &Checkpoint) -> Result<(), CheckpointError> {
        self.core.retention.retain(checkpoint.group, |entry| entry <= checkpoint.applied);
        self.write_checkpoint(checkpoint)
    }

    /// Removes the checkpoints of a raft group that do not cover the entry `index`, durably. Call it after
    /// one that does is written.
    ///
    /// # Errors
    /// [`CheckpointError::Io`]: they may remain.
    pub fn remove_checkpoints_before(&self, group: GroupId, index: RaftIndex) -> Result<(), CheckpointError> {
        let is_kept = |entry: &EntryId| entry.index >= index;
        let (kept, older): (Vec<_>, Vec<_>) = self.core.retention.kept(group).into_iter().partition(is_kept);
        if !kept.is_empty() && !older.is_empty() {
            store::remove_others(
                self.core.storage.as_ref(),
                &store::group_dir(&self.core.data_dir, group),
                &kept,
            )?;
            self.core.retention.retain(group, |entry| is_kept(&entry));
        }
        Ok(())
    }

    /// The entry of the oldest checkpoint that a start may find for a raft group, readable or not.
    ///
    /// # Errors
    /// [`CheckpointError::Io`].
    pub fn oldest_checkpoint(&self, group: GroupId) -> Result<Option<EntryId>, CheckpointError> {
        let files = store::list(self.core.storage.as_ref(), &store::group_dir(&self.core.data_dir, group))?;
        // A removal is durable only once the checkpoint is no longer kept.
        Ok(files.into_iter().chain(self.core.retention.kept(group)).min())
    }

    /// The entry of the newest valid checkpoint of a raft group. Reads no file.
    #[must_use]
    pub fn newest_checkpoint(&self, group: GroupId) -> Option<EntryId> {
        self.core.retention.kept(group).first().copied()
    }

    /// Copies damaged checkpoints of a raft group to quarantine and writes `checkpoint` in their place.
    ///
    /// # Errors
    /// [`QuarantineError`], [`CheckpointError`]: call again.
    pub fn replace_damaged<E: From<QuarantineError> + From<CheckpointError>>(
        &self,
        checkpoint: &Checkpoint,
        why: &str,
    ) -> Result<(), E> {
        let dir = store::group_dir(&self.core.data_dir, checkpoint.group);
        for entry in store::list(self.core.storage.as_ref(), &dir)? {
            let path = dir.join(store::file_name(entry));
            self.core.quarantine_range(&path, Position::ZERO, Position(u64::MAX), why)?;
        }
        Ok(self.write_checkpoint(checkpoint)?)
    }

    /// Loads the newest valid checkpoint of a raft group; `None` if the group has no checkpoint.
    ///
    /// # Errors
    /// [`CheckpointError::AllBad`]: the group has checkpoints, and none is valid.
    /// [`CheckpointError::Io`].
    pub fn load_checkpoint(&self, group: GroupId) -> Result<Option<LoadedCheckpoint>, CheckpointError> {
        Ok(store::load(self.core.storage.as_ref(), &self.core.data_dir, group)?.map(LoadedCheckpoint::from))
    }

    /// Reads the kept checkpoints of a raft group from the disk, not from the page cache, and verifies them.
    /// The caller replaces a damaged one with a new checkpoint.
    ///
    /// # Errors
    /// [`CheckpointError::Io`]: the checkpoints cannot be listed.
    pub fn verify_checkpoints(&self, group: GroupId) -> Result<VerifiedCheckpoints, CheckpointError> {
        store::verify(self.core.storage.as_ref(), &self.core.data_dir, group)
    }

    /// The raft groups that have checkpoints.
    ///
    /// # Errors
    /// [`CheckpointError::Io`].
    pub fn groups_with_checkpoints(&self) -> Result<Vec<GroupId>, CheckpointError> {
        store::groups(self.core.storage.as_ref(), &self.core.data_dir)
    }

    /// Removes all checkpoints of a raft group that this node no longer serves, durably. The caller
    /// removes the group's logs.
    ///
    /// # Errors
    /// [`CheckpointError::Io`]: some of them may remain.
    pub fn forget_group(&self, group: GroupId) -> Result<(), CheckpointError> {
        let dir = store::group_dir(&self.core.data_dir, group);
        store::remove_others(self.core.storage.as_ref(), &dir, &[])?;
        self.core.retention.forget(group);
        self.core.unlink_unnamed();
        Ok(())
    }

    /// Lets up to `logs` logs have a write buffer of [`WRITE_BUFFER_BYTES`](crate::log::WRITE_BUFFER_BYTES) at a time. The caller
    /// must [flush](crate::log::LogWriter::flush_buffer) them before each checkpoint. A lower number ends no buffer.
    pub fn allow_write_buffers(&self, logs: usize) {
        self.core.buffers.allowed.store(logs, Ordering::Relaxed);
    }

    /// Writes the frames of all buffers to their files, without a sync. From now on, each append writes at once. Any thread may
    /// call this, also while logs append. A failed write is only logged: the next write of its log repeats it.
    pub fn end_write_buffers(&self) {
        self.core.buffers.have_ended.store(true, Ordering::SeqCst);
        for log in self.core.sessions.all().iter().filter(|log| !log.is_fenced()) {
            if let Some(Err(error)) =
                self.core.sessions.while_open(log.id, log.session, || log.buffer.write_copy())
            {
                tracing::warn!(log = %log.id, %error, "cannot write the last frames; only the raft log has them");
            }
        }
    }

    /// Number of logs that have a write buffer now.
    #[must_use]
    pub fn write_buffers(&self) -> usize {
        self.core.buffers.used.load(Ordering::Relaxed)
    }

    /// The logs that may have damage. The list follows later changes.
    #[must_use]
    pub fn suspect_logs(&self) -> SuspectLogs {
        self.core.suspects.clone()
    }

    /// Bytes of batches that readers have got from the tail cache since the opening.
    #[must_use]
    pub fn tail_cache_served_bytes(&self) -> u64 {
        self.core.tail_cache.served_bytes()
    }

    /// Bytes that appends have copied into write buffers since the opening.
    #[must_use]
    pub fn bytes_buffered(&self) -> u64 {
        self.core.buffers.copied_bytes.load(Ordering::Relaxed)
    }

    /// Prevents the engine from deleting segment files as long as the pin exists.
    pub fn pin(&self, files: Vec<(LogId, Offset)>) -> Pin {
        Pin::new(&self.core, PinTarget::Files(files))
    }

    /// Pins these files. Returns `None` if one of them was deleted before it was pinned.
    #[must_use]
    pub fn pin_existing(&self, files: Vec<(LogId, Offset)>) -> Option<Pin> {
        let pin = self.pin(files.clone());
        let is_deleted = |(log, base): (LogId, Offset)| {
            let facts = self.core.storage.facts(&self.core.segment_path(log, base));
            facts.is_err_and(|error| is_gone(&error))
        };
        (!files.into_iter().any(is_deleted)).then_some(pin)
    }

    /// While the pin is held, a log fails to open ([`LogError::FramesNeeded`]) rather than lose one of these frames.
    /// The frames of each log must be in order.
    pub fn pin_frames(&self, places: &[BatchPlace]) -> Pin {
        Pin::new(&self.core, PinTarget::Frames(places.iter().map(BatchPlace::frame).collect()))
    }

    /// Prevents the unlinking of every file that `checkpoint` names while the pin is held. Needed
    /// before the checkpoint is written, since a trim could otherwise remove these files.
    pub fn pin_checkpoint(&self, checkpoint: &Checkpoint) -> Pin {
        Pin::new(&self.core, PinTarget::by_checkpoint(checkpoint))
    }
}

/// Opening, syncing and removing logs.
impl Engine {
    /// Opens a log with the state from a checkpoint, or at offset 0 if there is none.
    ///
    /// Valid frames above that state stay on disk. They are compared when their entries are applied
    /// again; until then the log ends where the state does. The kept data is durable on return.
    ///
    /// # Errors
    /// [`LogError`]: the log is not open. Bytes were cut only if the quarantine has a durable copy.
    pub fn open_log(&self, log: LogId, config: LogConfig, state: Option<&LogState>) -> OpenedLog {
        self.core.tally.asked_for(1);
        self.recover_log(LogToOpen { log, config, state })
    }

    /// Opens several logs like [`Engine::open_log`], on
    /// [`Options::open_threads`](crate::directory::Options::open_threads) threads. Returns the
    /// results in the given order. A log that fails to open does not affect the others.
    #[must_use]
    pub fn open_logs(&self, logs: &[LogToOpen<'_>]) -> Vec<OpenedLog> {
        self.core.tally.asked_for(logs.len());
        in_parallel(self.core.open_threads, logs, |log| self.recover_log(*log))
    }

    fn recover_log(&self, LogToOpen { log, config, state }: LogToOpen<'_>) -> OpenedLog {
        let state = state.cloned().unwrap_or_default();
        self.start_log(log, config, || recover_under_consensus(&self.core, log, &state))
    }

    /// Runs the jobs of many logs in parallel, so that one flush of the disk serves several of
    /// them.
    ///
    /// # Errors
    /// The error of one log that was not synced, see [`SyncJob::run`]. Other logs may have been
    /// synced. If any sync failed, that error is returned.
    pub fn sync_logs(&self, jobs: &[(LogId, SyncJob)]) -> Result<(), (LogId, SyncError)> {
        let synced = in_parallel(self.core.open_threads, jobs, |(_, job)| job.carry_out());
        let results = jobs.iter().map(|(log, _)| *log).zip(synced);
        let errors = results.filter_map(|(log, synced)| synced.err().map(|error| (log, error)));
        errors.max_by_key(|(_, error)| error.leaves_disk_unknown()).map_or(Ok(()), Err)
    }

    /// Removes a log and invalidates all of its handles.
    ///
    /// Readers get [`ReadError::Removed`](crate::log::ReadError::Removed), including those that
    /// wait for new records. A writer gets
    /// [`AppendError::Removed`](crate::log::AppendError::Removed). The log cannot be opened again
    /// before its writer is dropped. A new channel of the same name has a new generation and
    /// therefore other logs.
    ///
    /// The engine deletes the files as soon as no kept checkpoint and no pin names them.
    ///
    /// # Errors
    /// Either the log is unchanged, or it is removed and its files are not deleted yet. Its handles
    /// are invalid in both cases. Repeat the call.
    /// - [`LogError::AlreadyOpen`]: another thread is opening the log. Nothing was changed.
    /// - [`LogError::Io`].
    pub fn remove_log(&self, log: LogId) -> Result<(), LogError> {
        let removal = self.begin_removal(log)?;
        let files = self.files_of(log)?;
        self.core.retention.release_files(log, &files);
        self.core.unlink_unnamed_of(log);
        drop(removal);
        Ok(())
    }

    /// As [`Engine::remove_log`], unless a split has given the log of `group` to a later raft group of this
    /// node.
    ///
    /// # Errors
    /// Those of [`Engine::remove_log`].
    pub fn remove_log_of(&self, group: GroupId, log: LogId) -> Result<(), LogError> {
        let has_moved = self.core.retention.naming(log).iter().any(|(other, _)| *other > group);
        if has_moved { Ok(()) } else { self.remove_log(log) }
    }

    /// The segment files in the directory of a log: base offset of each and of the next one.
    pub(super) fn files_of(&self, log: LogId) -> Result<Vec<(Offset, Offset)>, LogError> {
        let dir = self.core.log_dir(log);
        let entries = match self.core.storage.list(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|source| LogError::Io { path: dir, action: "list", source })?,
        };
        let bases: Vec<Offset> =
            entries.iter().filter_map(|entry| segment::parse_file_name(&entry.name)).collect();
        let ends = bases.iter().copied().skip(1).chain([Offset(u64::MAX)]);
        Ok(bases.iter().copied().zip(ends).collect())
    }
}

// Derives the state of a log after a given raft entry from its segment files. For a single-node
// cluster whose checkpoints are lost, and for replicas that have lost entries of their raft log.
//
// Under consensus each frame contains the raft index of its entry. The state after an entry is
// therefore the position after the last frame with the same or a lower index. Later entries are in
// the raft log. They are applied again and compared with the existing frames, as after any start.
//
// Nothing is changed. A frame that does not verify is skipped; opening the log finds it later. If
// it was the last frame in question, the result is as if it never existed.
//
// Some facts are only in checkpoints: the start of a log that was trimmed inside its oldest file,
// and the end of a log whose files were all trimmed.
impl Engine {
    /// Returns the state of `log` in a checkpoint at entry `last`, except for the facts that only a
    /// checkpoint has: see the comment above this block. A log without files is at offset 0. The
    /// producer table contains the producers that appended within the last `kept_ms` of the log.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read.
    pub fn log_as_of(
        &self,
        log: LogId,
        config: LogConfig,
        last: RaftIndex,
        kept_ms: i64,
    ) -> Result<LogCheckpoint, LogError> {
        let mut bases: Vec<Offset> = self.files_of(log)?.into_iter().map(|(base, _)| base).collect();
        bases.sort_unstable();
        let mut state = LogState::default();
        if let Some(first) = bases.first() {
            state.start = *first;
            state.end = *first;
            state.active_base = *first;
            state.chain = self.header_of(log, *first)?.map(|header| header.chain_start).unwrap_or_default();
        }

        while let Some(base) = bases.last().copied() {
            self.frames_up_to(log, base, last, |frame| stand_behind(&mut state, base, frame))?;
            if state.active_base == base && state.active_position > FIRST_FRAME {
                break;
            }
            // This segment was created after entry `last`.
            bases.pop();
        }

        let since = state.append_time.0.saturating_sub(kept_ms);
        let mut from = bases.len().saturating_sub(1);
        while let Some(base) = bases.get(from).filter(|_| from > 0) {
            if self.header_of(log, *base)?.is_some_and(|header| header.append_time.0 < since) {
                break;
            }
            from -= 1;
        }

        let mut producers = ProducerTable::after_loss();
        for base in bases.iter().skip(from) {
            self.frames_up_to(log, *base, last, |frame| {
                if let Some(batch) = frame.batch
                    && let Some(stamp) = &producer_of(frame)
                {
                    let chain = frame.header.chain;
                    let append_time = frame.header.append_time;
                    producers.record(stamp, batch.base_offset, chain, append_time);
                }
            })?;
        }
        Ok(LogCheckpoint { producers, ..LogCheckpoint::new(log, config, state) })
    }

    /// Moves `known`, a log in a checkpoint at entry `applied`, behind the frames of later entries that
    /// continue it without a gap. Returns the entry and the leader epoch of the last one, if there is one.
    ///
    /// Frames that were written ahead may be uncommitted. The frames may not be durable before the log was opened.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read. `known` may have some of the frames.
    pub fn follow_frames(
        &self,
        known: &mut LogCheckpoint,
        applied: RaftIndex,
    ) -> Result<Option<(RaftIndex, LeaderEpoch)>, LogError> {
        self.follow_frames_with(known, applied, &mut |_| {})
    }

    /// As [`Engine::follow_frames`], and calls `each` with the entry of each frame.
    ///
    /// # Errors
    /// As [`Engine::follow_frames`].
    pub fn follow_frames_with(
        &self,
        known: &mut LogCheckpoint,
        applied: RaftIndex,
        each: &mut dyn FnMut(RaftIndex),
    ) -> Result<Option<(RaftIndex, LeaderEpoch)>, LogError> {
        let LogCheckpoint { log, state, producers, .. } = known;
        let tag = LogTag::of(self.core.identity.cluster, *log);
        let mut newest = None;
        let mut bases: Vec<Offset> = self.files_of(*log)?.into_iter().map(|(base, _)| base).collect();
        bases.retain(|base| *base >= state.active_base);
        bases.sort_unstable();

        for base in bases {
            let is_active = base == state.active_base;
            let from = if is_active { state.active_position.max(FIRST_FRAME) } else { FIRST_FRAME };
            self.inspect_file(*log, base, "walk", |file| {
                let mut walk = Walk::new(file, tag, Depth::Full, from, file.len()?.max(from.get()), None);
                while let Some(frame) = walk.next_valid()? {
                    let Some(batch) = frame.batch.filter(|batch| batch.base_offset == state.end) else {
                        break;
                    };
                    // An earlier recovery has discarded such an entry.
                    if frame.header.raft_index <= applied {
                        break;
                    }

                    stand_behind(state, base, &frame);
                    if let Some(stamp) = &producer_of(&frame) {
                        producers.record(stamp, batch.base_offset, state.chain, state.append_time);
                    }
                    each(frame.header.raft_index);
                    newest = Some((frame.header.raft_index, batch.leader_epoch));
                }
                Ok(())
            })?;
        }
        Ok(newest)
    }

    /// Adds the batches in `offsets` to the transactions of `log`. If frames are missing or damaged, `known` no longer
    /// proves the outcomes before them. `gap` gets the ranges in which no frame has records.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read. `known` may have some of the batches.
    pub fn follow_transactions(
        &self,
        log: LogId,
        offsets: Range<Offset>,
        known: &mut LogTransactions,
        mut gap: impl FnMut(Range<Offset>),
    ) -> Result<(), LogError> {
        let mut next = offsets.start;
        self.frames_in(log, &offsets, |frame, batch| {
            if frame.begins() > next {
                known.skip_to(frame.begins());
                gap(next..frame.begins());
            }

            next = frame.ends();
            let header = BatchHeader::parse(batch).ok();
            if frame.batch.is_none() || batch.len() <= HEADER_BYTES {
                gap(frame.begins()..next);
            }
            if let Some(step) = header.and_then(|header| TransactionStep::of(&header, batch)) {
                known.note(frame.begins(), step);
            }
        })?;
        if next < offsets.end {
            known.skip_to(offsets.end);
            gap(next..offsets.end);
        }
        Ok(())
    }

    /// Visits the intact batches of idempotent producers in `offsets`, with the base offset and the stored bytes.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read.
    pub fn produced_batches(
        &self,
        log: LogId,
        offsets: &Range<Offset>,
        mut take: impl FnMut(ProducerId, Offset, &[u8]),
    ) -> Result<(), LogError> {
        self.frames_in(log, offsets, |frame, batch| {
            if let Some(stamp) = producer_of(frame) {
                take(stamp.id, frame.begins(), batch);
            }
        })
    }

    /// Visits the valid frames in `offsets`, each with its batch.
    fn frames_in(
        &self,
        log: LogId,
        offsets: &Range<Offset>,
        mut take: impl FnMut(&VerifiedFrame, &Bytes),
    ) -> Result<(), LogError> {
        let tag = LogTag::of(self.core.identity.cluster, log);
        let mut next = offsets.start;
        let mut bases: Vec<Offset> = self.files_of(log)?.into_iter().map(|(base, _)| base).collect();
        bases.sort_unstable();

        let first = bases.partition_point(|base| *base <= offsets.start).saturating_sub(1);
        for base in bases.into_iter().skip(first).take_while(|base| *base < offsets.end) {
            self.inspect_file(log, base, "walk", |file| {
                let mut walk = Walk::new(file, tag, Depth::Full, FIRST_FRAME, file.len()?, None);
                while let Some(frame) = walk.next_valid()?.filter(|frame| frame.begins() < offsets.end) {
                    if frame.ends() > next {
                        next = frame.ends();
                        take(&frame, &walk.batch_bytes(&frame)?);
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn header_of(&self, log: LogId, base: Offset) -> Result<Option<SegmentHeader>, LogError> {
        self.inspect_file(log, base, "read the header of", read_header)
    }

    /// Visits the valid frames of a segment whose entries are not after `last`.
    fn frames_up_to(
        &self,
        log: LogId,
        base: Offset,
        last: RaftIndex,
        mut take: impl FnMut(&VerifiedFrame),
    ) -> Result<(), LogError> {
        let tag = LogTag::of(self.core.identity.cluster, log);
        self.inspect_file(log, base, "walk", |file| {
            let mut walk = Walk::new(file, tag, Depth::Full, FIRST_FRAME, file.len()?, None);
            // A gap has no raft index. Compacted records are older than all entries of the raft log.
            let is_known = |frame: &VerifiedFrame| frame.batch.is_none() || frame.header.raft_index <= last;
            while let Some(frame) = walk.next_valid()?.filter(is_known) {
                take(&frame);
            }
            Ok(())
        })
    }

    fn inspect_file<T>(
        &self,
        log: LogId,
        base: Offset,
        action: &'static str,
        look: impl FnOnce(&dyn File) -> io::Result<T>,
    ) -> Result<T, LogError> {
        let path = self.segment_path(log, base);
        let looked = self.core.storage.open(&path, OpenMode::Read).and_then(|file| look(file.as_ref()));
        looked.map_err(|source| LogError::Io { path, action, source })
    }
}

/// The producer that has sent the batch of `frame` to this log. A copy has leader epoch 0, and a producer id of its source.
fn producer_of(frame: &VerifiedFrame) -> Option<ProducerStamp> {
    frame.batch.filter(|batch| batch.leader_epoch > LeaderEpoch::ZERO)?.producer
}

/// Sets the state to the position after `frame` of the segment at `base`.
fn stand_behind(state: &mut LogState, base: Offset, frame: &VerifiedFrame) {
    if let Some(batch) = frame.batch
        && state.epochs.last().is_none_or(|(epoch, _)| *epoch < batch.leader_epoch)
    {
        state.epochs.push((batch.leader_epoch, batch.base_offset));
    }

    state.end = frame.ends();
    state.chain = frame.header.chain;
    state.append_time = frame.header.append_time;
    state.active_base = base;
    state.active_position = frame.end();
}
