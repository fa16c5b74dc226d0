//! An embedded log (a log in a user's own program, without raft) that takes record batches from any thread.
//!
//! A log has only one writer, but the threads of a program append at the same time. [`BatchLog`] keeps the
//! writer behind a lock. Threads that wait until their batches are durable share one write and one sync
//! (`super::group_commit`).

#[cfg(test)]
mod tests;

use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, RaftIndex, TimestampMs};

use super::engine::Engine;
use super::error::EmbeddedError;
use super::group_commit::{CommitRequest, Group, Queue};
use super::{removal, starts};
use crate::checkpoint::{LogCheckpoint, LogConfig};
use crate::locks::{Arc, Mutex, MutexGuard, locked};
use crate::log::recovery::embedded::recover_embedded;
use crate::log::shared::SharedLog;
use crate::log::{
    AppendError, AppendManyError, AppendStamp, AppendedBatch, LogError, LogReader, LogRecovery, LogWriter,
    SyncError,
};
use crate::storage::parallel::in_parallel;

/// Bytes appended between two checks of the free disk space.
const CHECK_SPACE_EVERY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) writer: LogWriter,
    until_space_check: usize,
}

#[derive(Debug)]
struct BatchLogParts {
    engine: Arc<Engine>,
    state: Mutex<State>,
    queue: Queue,
    reader: LogReader,
    /// Held during a trim. Taken before `state`.
    trimming: Mutex<()>,
}

/// An embedded log, and the report of its recovery.
pub type OpenedBatchLog = Result<(BatchLog, LogRecovery), EmbeddedError>;

/// An embedded log that takes record batches. Clones are handles to the same log and may be used
/// from any thread.
#[derive(Clone, Debug)]
pub struct BatchLog {
    inner: Arc<BatchLogParts>,
}

/// Fences a log if it is dropped by a panic that began after its creation. A destructor may append
/// while its thread panics for another reason.
struct PanicFence<'a> {
    log: &'a SharedLog,
    was_panicking: bool,
}

impl Drop for PanicFence<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.was_panicking {
            self.log.fence();
        }
    }
}

impl Engine {
    /// Opens a log and recovers it, or creates it. Every record that it contains is durable on
    /// return.
    ///
    /// # Errors
    /// [`EmbeddedError::Log`], [`EmbeddedError::Checkpoint`]: the log is not open.
    pub fn open_log(self: &Arc<Self>, log: LogId, config: LogConfig) -> OpenedBatchLog {
        self.core.tally.asked_for(1);
        self.recover_log(log, config)
    }

    /// Opens several logs as [`Engine::open_log`] does, [`Options::open_threads`](crate::directory::Options::open_threads) of them at
    /// once. The results come in the order of the arguments. An error of one log does not affect
    /// the others.
    pub fn open_logs(self: &Arc<Self>, logs: &[(LogId, LogConfig)]) -> Vec<OpenedBatchLog> {
        self.core.tally.asked_for(logs.len());
        in_parallel(self.core.open_threads, logs, |(log, config)| self.recover_log(*log, *config))
    }

    fn recover_log(self: &Arc<Self>, log: LogId, config: LogConfig) -> OpenedBatchLog {
        self.starts.are_known().inspect_err(|_| self.core.tally.log_done(0))?;
        // Damage recorded in a checkpoint is not marked again here: the disk may have become
        // readable, and data that is still damaged fails its checksum.
        let (mut writer, recovery) = self.start_log(log, config, || {
            if self.starts.is_leaving(log) {
                removal::finish(&self.core, &self.starts, log)?;
            }
            recover_embedded(&self.core, log, &self.starts.known(log)?)
        })?;

        starts::mark_known_end(&mut writer, &recovery);
        self.starts.record_damage(&writer, &recovery)?;
        Ok((BatchLog::new(Arc::clone(self), writer), recovery))
    }
}

impl BatchLog {
    fn new(engine: Arc<Engine>, writer: LogWriter) -> Self {
        let reader = writer.reader();
        let state = Mutex::new(State { writer, until_space_check: 0 });
        let queue = Queue::new(reader.log(), Arc::clone(&reader.shared.path));
        let inner = BatchLogParts { engine, state, queue, reader, trimming: Mutex::default() };
        Self { inner: Arc::new(inner) }
    }

    /// The engine that opened the log.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine> {
        &self.inner.engine
    }

    /// Appends `batch` at the time `now` and returns once it is durable. One sync serves all
    /// threads that wait.
    ///
    /// # Errors
    /// - [`EmbeddedError::Append`]: see [`AppendError`]; the batch is not in the log, except after
    ///   [`AppendError::Io`]: then the log is fenced, and the next recovery may or may not find the
    ///   batch.
    /// - [`EmbeddedError::Sync`]: the log is fenced, and the next recovery may or may not find the
    ///   batch. After [`SyncError::NotYet`] the log is not fenced and contains the batch, and the
    ///   next sync makes it durable. To append it again would duplicate it.
    pub fn append_durable(&self, batch: &Batch, now: TimestampMs) -> Result<AppendedBatch, EmbeddedError> {
        let log = self.inner.reader.log();
        let outcome = self.inner.queue.submit(Some((batch, now)), |group| self.commit(group));
        self.run_callbacks();
        let outcome = outcome?;
        debug_assert!(
            outcome.is_none_or(|appended| appended.last_offset < self.inner.reader.durable_end()),
            "an append is acknowledged only after its batch is durable"
        );

        // A request with a batch ends with the offsets of the batch or with an error.
        outcome.ok_or(AppendError::Fenced { log }.into())
    }

    /// Appends `batch` without waiting for the disk. After [`BatchLog::sync`] it is durable and
    /// visible to readers.
    ///
    /// # Errors
    /// [`EmbeddedError::Append`].
    pub fn append(&self, batch: &Batch, now: TimestampMs) -> Result<AppendedBatch, EmbeddedError> {
        let appended = {
            let mut state = self.state();
            let _fencing = self.fences_on_panic();
            self.write(&mut state, batch, now)
        };
        self.run_callbacks();
        appended
    }

    /// As [`BatchLog::append`], if the log ends at `expected`. Otherwise the inner error is its end. Batches that wait for
    /// their sync count as a part of the log.
    pub(crate) fn append_if(
        &self,
        expected: Offset,
        batch: &Batch,
        now: TimestampMs,
    ) -> Result<Result<AppendedBatch, Offset>, EmbeddedError> {
        let appended = {
            let mut state = self.state();
            let _fencing = self.fences_on_panic();
            let end = state.writer.state().end;
            // A fenced log does not know its end, and the write reports that.
            if end != expected && !state.writer.is_fenced() {
                return Ok(Err(end));
            }
            self.write(&mut state, batch, now)
        };
        self.run_callbacks();
        appended.map(Ok)
    }

    /// Appends several batches in order, without waiting for the disk: see [`BatchLog::append`].
    /// One write serves all batches that go into the same segment.
    ///
    /// # Errors
    /// As [`LogWriter::append_many`]: for the first batch that was not appended; those before it
    /// were.
    pub fn append_many(
        &self,
        batches: &[Batch],
        now: TimestampMs,
    ) -> Result<Vec<AppendedBatch>, AppendManyError> {
        let appended = self.write_all(batches, now);
        self.run_callbacks();
        appended
    }

    fn write_all(&self, batches: &[Batch], now: TimestampMs) -> Result<Vec<AppendedBatch>, AppendManyError> {
        let mut state = self.state();
        let _fencing = self.fences_on_panic();
        let bytes = batches.iter().map(|batch| batch.bytes().len()).sum();
        self.check_space(&mut state, bytes).map_err(|error| AppendManyError { done: Vec::new(), error })?;

        let stamped: Vec<_> = batches.iter().map(|batch| (batch, stamp(now))).collect();
        let appended = state.writer.append_many(&stamped);
        if appended.is_err() {
            state.until_space_check = 0;
        }
        appended
    }

    /// Makes everything appended so far durable.
    ///
    /// # Errors
    /// [`EmbeddedError::Sync`]: the log is fenced, except after [`SyncError::NotYet`]: call again.
    pub fn sync(&self) -> Result<(), EmbeddedError> {
        let synced = self.make_durable();
        self.run_callbacks();
        synced
    }

    fn make_durable(&self) -> Result<(), EmbeddedError> {
        let end = self.inner.reader.end_and_chain().0;
        if self.inner.reader.durable_end() < end {
            self.inner.queue.submit(None, |group| self.commit(group))?;
            debug_assert!(end <= self.inner.reader.durable_end(), "a sync covers all earlier appends");
        }
        Ok(())
    }

    /// Makes everything durable and writes an end mark, unless that was done already. Call it when
    /// nothing was appended for a while (100 ms, say) and before the log is dropped, which writes
    /// no mark.
    ///
    /// The mark proves that the last group was synced. Without a mark or a later append, recovery
    /// takes damage of that group for a write that a crash tore.
    ///
    /// # Errors
    /// As [`BatchLog::append_durable`].
    pub fn idle(&self) -> Result<(), EmbeddedError> {
        let marked = self.mark_end();
        self.run_callbacks();
        self.inner.engine.core.reserve.take_back();
        marked
    }

    fn mark_end(&self) -> Result<(), EmbeddedError> {
        self.make_durable()?;
        let mut state = self.state();
        let _fencing = self.fences_on_panic();
        if state.writer.write_mark()? {
            let job = state.writer.sync_target();
            drop(state);
            job.run()?;
        }
        Ok(())
    }

    /// Raises the log start to `to`, durably, and deletes the segments below it.
    ///
    /// # Errors
    /// [`EmbeddedError::Log`] if `to` lies outside the log, [`EmbeddedError::Checkpoint`],
    /// [`EmbeddedError::Sync`]. Nothing was removed.
    pub fn trim(&self, to: Offset) -> Result<(), EmbeddedError> {
        let trimmed = self.raise_start(to);
        self.run_callbacks();
        let core = &self.inner.engine.core;
        core.unlink_unnamed();
        core.reserve.take_back();
        trimmed
    }

    fn raise_start(&self, to: Offset) -> Result<(), EmbeddedError> {
        // One trim at a time, or a recorded start could be recorded lower again.
        let trimming = locked(&self.inner.trimming);
        self.make_durable()?;

        // Other threads append while this writes and syncs the record.
        let known = self.known_with_start(to)?;
        self.inner.engine.starts.record(known)?;

        let mut state = self.state();
        let _fencing = self.fences_on_panic();
        state.writer.raise_start(to)?;
        drop((state, trimming));
        Ok(())
    }

    /// The checkpoint of this log with its start raised to `to`. If that removes every record,
    /// creates the next segment file first.
    fn known_with_start(&self, to: Offset) -> Result<LogCheckpoint, EmbeddedError> {
        let mut state = self.state();
        let _fencing = self.fences_on_panic();
        // The checkpoint must name durable records only, and other threads may have appended since
        // the last sync. They cannot while the lock is held.
        if self.inner.reader.durable_end() < state.writer.state().end {
            state.writer.sync_target().run()?;
        }

        let mut known = state.writer.state();
        if to > known.end {
            let asked = to;
            let start = known.start;
            let end = known.end;
            return Err(LogError::OutOfRange { log: state.writer.log(), asked, start, end }.into());
        }
        if to == known.end && to > known.start {
            // Before the start is recorded: this may fail, and a recorded start is final.
            let rolled = state.writer.roll().and_then(|()| state.writer.record_log_end());
            rolled.map_err(|error| state.writer.as_log_error(error))?;
            known = state.writer.state();
        }

        debug_assert!(
            known.end <= self.inner.reader.durable_end(),
            "a checkpoint names only durable records"
        );
        known.start = known.start.max(to);
        let known = LogCheckpoint::new(state.writer.log(), state.writer.config(), known);
        Ok(LogCheckpoint { damage: state.writer.damage(), ..known })
    }

    /// A handle for reading what is durable.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.inner.reader.clone()
    }

    /// Runs the callbacks of readers that wait for newly visible records. Each public call does
    /// this last, without any lock.
    fn run_callbacks(&self) {
        self.inner.reader.shared.watch.deliver();
    }

    /// Created inside the log's lock: a panic may leave the writer half changed, so no later append
    /// may use it.
    fn fences_on_panic(&self) -> PanicFence<'_> {
        PanicFence { log: &self.inner.reader.shared, was_panicking: std::thread::panicking() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.inner.state)
    }

    fn write(
        &self,
        state: &mut State,
        batch: &Batch,
        now: TimestampMs,
    ) -> Result<AppendedBatch, EmbeddedError> {
        self.check_space(state, batch.bytes().len())?;
        let appended = state.writer.append(batch, stamp(now));
        if appended.is_err() {
            state.until_space_check = 0;
        }
        Ok(appended?)
    }

    /// Checks from time to time whether the disk has space for appends, and at each append while
    /// the disk reserve is in use: appends may not use it. Does not take the reserve back, which
    /// would delay the append, if there is space for both.
    fn check_space(&self, state: &mut State, bytes: usize) -> Result<(), AppendError> {
        let core = &self.inner.engine.core;
        let held = core.reserve.holds();
        match state.until_space_check.checked_sub(bytes).filter(|_| held) {
            Some(left) => state.until_space_check = left,
            None => {
                // A fenced log reports that it is fenced, whatever the disk has.
                if !state.writer.is_fenced() && core.reserve.measure_for_append().refuses_writes {
                    return Err(AppendError::DiskFull { path: self.inner.engine.dir().to_path_buf() });
                }
                state.until_space_check = CHECK_SPACE_EVERY_BYTES;
            }
        }
        Ok(())
    }

    /// Writes and syncs a group, and gives an outcome to each of its requests.
    fn commit(&self, group: &mut Group<'_>) {
        let mut state = self.state();
        let _fencing = self.fences_on_panic();
        self.write_group(&mut state, &mut group.pending);

        let zeros = state.writer.prefill_ahead();
        let job = state.writer.sync_target();
        drop(state);

        let mut failed = match zeros {
            Ok(()) if job.is_empty() => None,
            Ok(()) => job.run().err().map(EmbeddedError::from),
            // The frames were written before.
            Err(AppendError::Io { path, action, source }) => {
                Some(SyncError::Failed { path, action, source }.into())
            }
            Err(_) => Some(self.inner.queue.unknown()),
        };

        let any_failed = failed.is_some();
        let for_others =
            if let Some(EmbeddedError::Sync(error)) = &failed { error.for_another() } else { None };
        for pending in &mut group.pending {
            if any_failed && pending.outcome.as_ref().is_none_or(Result::is_ok) {
                let for_others =
                    || for_others.as_ref().and_then(SyncError::for_another).map(EmbeddedError::from);
                let error = failed.take().or_else(for_others).unwrap_or_else(|| self.inner.queue.unknown());
                pending.outcome = Some(Err(error));
            }
            pending.outcome.get_or_insert(Ok(None));
        }
    }

    /// Writes the batches of a group in order: with one call, and one more after each failure.
    fn write_group(&self, state: &mut State, group: &mut [CommitRequest]) {
        let batches = group.iter().filter_map(|pending| pending.batch.as_ref());
        let bytes = batches.map(|(batch, _)| batch.bytes().len()).sum();
        let space = self.check_space(state, bytes);
        if let (Ok(()), [CommitRequest { batch: Some((batch, now)), outcome, .. }]) = (&space, &mut *group) {
            *outcome = Some(state.writer.append(batch, stamp(*now)).map(Some).map_err(EmbeddedError::from));
        } else if let Err(AppendError::DiskFull { path }) = &space {
            for pending in group.iter_mut().filter(|pending| pending.batch.is_some()) {
                pending.outcome = Some(Err(AppendError::DiskFull { path: path.clone() }.into()));
            }
        } else {
            write_many(&mut state.writer, group, &self.inner.queue);
        }

        if group.iter().any(|pending| pending.outcome.as_ref().is_some_and(Result::is_err)) {
            state.until_space_check = 0;
        }
    }
}

/// Appends the batches of a group with one call up to the first that fails, and continues behind
/// it. After a failed write it stops: that write carried many batches, and how much of it is on the
/// disk is unknown.
fn write_many(writer: &mut LogWriter, group: &mut [CommitRequest], queue: &Queue) {
    let mut rest = group;
    loop {
        let batches = rest.iter().filter_map(|pending| pending.batch.as_ref());
        let batches: Vec<_> = batches.map(|(batch, now)| (batch, stamp(*now))).collect();
        if batches.is_empty() {
            return;
        }

        let (done, error) = match writer.append_many(&batches) {
            Ok(done) => (done, None),
            Err(AppendManyError { done, error }) => (done, Some(error)),
        };
        let unknown = matches!(error, Some(AppendError::Io { .. }));
        let failed = error.map(|error| Err(EmbeddedError::from(error)));
        let mut outcomes = done.into_iter().map(|appended| Ok(Some(appended))).chain(failed);
        let mut answered = 0_usize;

        for pending in rest.iter_mut() {
            if pending.batch.is_some() {
                pending.outcome = outcomes.next().or_else(|| unknown.then(|| Err(queue.unknown())));
                if pending.outcome.is_none() {
                    break;
                }
            }
            answered += 1;
        }
        rest = std::mem::take(&mut rest).get_mut(answered..).unwrap_or_default();
    }
}

fn stamp(now: TimestampMs) -> AppendStamp {
    AppendStamp {
        raft_index: RaftIndex::ZERO,
        append_time: now,
        leader_epoch: LeaderEpoch::ZERO,
        chain: None,
    }
}

// The segment files of an embedded log, as the retention of `Log` sees them.
impl BatchLog {
    /// How many segment files the log has.
    pub(crate) fn segments(&self) -> usize {
        self.inner.reader.shared.view().segments.len()
    }

    /// Whether the log takes no more appends.
    pub(crate) fn is_fenced(&self) -> bool {
        self.inner.reader.shared.is_fenced()
    }

    /// Ends the segment `base` if it is the newest, so that it can be removed as a whole later.
    ///
    /// # Errors
    /// [`EmbeddedError::Log`].
    pub(crate) fn end_segment(&self, base: Offset) -> Result<(), EmbeddedError> {
        let ended = {
            let mut state = self.state();
            let _fencing = self.fences_on_panic();
            state.writer.end_segment(base)
        };
        self.run_callbacks();
        Ok(ended?)
    }
}
