//! Records the log start of each embedded log (a log in a user's own program, without raft). The log start is
//! the oldest offset that the log keeps.
//!
//! A trim (a request to remove the records below an offset) may raise the log start to the middle of a
//! segment, or remove every record, which is called a purge. The segment files alone do not show where the
//! log starts then. So each trim writes a checkpoint with the starts of all logs before it deletes a file.
//! These checkpoints have the raft group number 0, although no raft runs here.
//!
//! Two checkpoints are kept. **If both are damaged, recovery takes the positions of the logs from their
//! files:**
//! 1. The newest file of a log says where the log ends: by its batches, or by a header alone, which a purge
//!    leaves for this purpose (`LogWriter::record_log_end`). That file is durable before a trim is recorded,
//!    and no trim deletes it. So no offset is assigned twice, not even in a log whose records were all
//!    purged. A log without files has assigned no offset.
//! 2. Nothing says where the log starts. Recovery takes the lowest file name in its directory. So it deletes
//!    no file just because the recorded start is lost. Trimmed records whose file still exists return, and
//!    the gap above such a file reads as damaged. The report names both, and the next trim removes them. A
//!    trim frees space; it does not promise that its records are never seen again.
//! 3. If a header does not verify, recovery uses the file name, unless the file belongs to another log or
//!    contains only zeros, as after a crash while the file was created. An end that is too high costs
//!    offsets; an end that is too low would assign offsets again.
//! 4. Recovery records the result at once, for all logs, in a new checkpoint. Then it moves the damaged
//!    checkpoints to quarantine (a directory that keeps such data for the operator) and writes a second
//!    checkpoint. After a crash, the next start uses the first new checkpoint if that was durable, and else
//!    repeats all steps from the same files. If no checkpoint can be written, the result holds for this
//!    start, and the next start repeats the work.
//! 5. A disk that refused a read may succeed later, so recovery reads all checkpoints once more before it
//!    uses the files. It records nothing while a log cannot be listed: that log would seem never to have been
//!    trimmed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, GroupId, LogId, Offset, RaftIndex, Term, TimestampMs};

use super::error::EmbeddedError;
use crate::checkpoint::store::{self, KEPT};
use crate::checkpoint::table::{self, CheckpointAction, CheckpointObservation};
use crate::checkpoint::{
    Checkpoint, CheckpointError, CheckpointFault, EntryId, LogCheckpoint, LogConfig, LogState, Members,
};
use crate::core::Core;
use crate::locks::{Arc, Mutex, locked};
use crate::log::{LogError, LogRecovery, LogWriter};
use crate::segment;
use crate::storage::{EntryKind, OpenMode, Position, is_zeros};

/// Where the logs start, as recorded.
#[derive(Debug, Default)]
struct Starts {
    index: u64,
    logs: BTreeMap<LogId, LogCheckpoint>,
    loaded: bool,
    /// Removed logs whose removal is not finished: see `super::removal`.
    leaving: BTreeSet<LogId>,
    /// Only one checkpoint exists, so damage of one file would lose everything.
    alone: bool,
    /// Damaged checkpoints that are still in place. They go to quarantine and are not deleted.
    bad: Vec<(EntryId, CheckpointFault)>,
    /// Directories that could not be listed when the starts were taken from files. Their logs may
    /// be missing here.
    unlisted: Vec<(PathBuf, String)>,
}

/// Records where the embedded logs of an engine start.
#[derive(Debug)]
pub(super) struct LogStarts {
    core: Arc<Core>,
    state: Mutex<Starts>,
}

/// What a segment file says about its log.
struct Evidence {
    base: Offset,
    chain: Chain,
    append_time: TimestampMs,
}

impl LogStarts {
    pub(super) fn new(core: &Arc<Core>) -> Self {
        Self { core: Arc::clone(core), state: Mutex::default() }
    }

    /// Registers that the removal of a log has begun or ended.
    pub(super) fn set_leaving(&self, log: LogId, leaving: bool) {
        let mut starts = locked(&self.state);
        if leaving {
            starts.leaving.insert(log)
        } else {
            starts.leaving.remove(&log)
        };
    }

    /// Whether the removal of a log is not finished.
    pub(super) fn is_leaving(&self, log: LogId) -> bool {
        locked(&self.state).leaving.contains(&log)
    }

    /// Loads the recorded starts when the engine opens. If that fails, opening a log tries again
    /// and returns the error.
    pub(super) fn look(&self) {
        if let Err(error) = self.are_known() {
            tracing::warn!(%error, "cannot read yet where the logs start");
        }
    }

    /// Loads the recorded starts unless that was done.
    pub(super) fn are_known(&self) -> Result<(), CheckpointError> {
        self.load(&mut locked(&self.state))
    }

    /// The state that the last trim recorded. The caller has reserved the log: until then its last
    /// writer may still trim.
    pub(super) fn known(&self, log: LogId) -> Result<LogState, LogError> {
        let mut starts = locked(&self.state);
        if !starts.unlisted.is_empty() && !starts.logs.contains_key(&log) {
            let failed = |source| LogError::Io { path: self.core.log_dir(log), action: "list", source };
            self.take_from_files(&mut starts, log).map_err(failed)?;
        }
        Ok(starts.logs.get(&log).map(|known| known.state.clone()).unwrap_or_default())
    }

    fn load(&self, starts: &mut Starts) -> Result<(), CheckpointError> {
        if starts.loaded {
            return Ok(());
        }
        match self.load_recorded(starts) {
            Err(CheckpointError::AllBad { .. }) => self.restore(starts)?,
            loaded => loaded?,
        }
        starts.loaded = true;
        Ok(())
    }

    fn load_recorded(&self, starts: &mut Starts) -> Result<(), CheckpointError> {
        starts.alone = true;
        let loaded = store::load(self.core.storage.as_ref(), &self.core.data_dir, GroupId::META)?;
        let Some(loaded) = loaded else { return Ok(()) };
        // The disk may have refused them when the directory was opened.
        for checkpoint in loaded.older.iter().chain([&loaded.newest]) {
            self.core.retention.named(checkpoint, KEPT);
        }

        starts.alone = loaded.older.is_none();
        let entries = loaded.bad.iter().map(|(entry, _)| *entry).chain([loaded.newest.applied]);
        starts.index = newest_index(entries);
        starts.bad = loaded.bad;
        starts.logs = loaded.newest.logs.into_iter().map(|log| (log.log, log)).collect();
        Ok(())
    }

    /// No checkpoint is valid: takes the starts from the segment files.
    fn restore(&self, starts: &mut Starts) -> Result<(), CheckpointError> {
        let storage = self.core.storage.as_ref();
        let dir = store::group_dir(&self.core.data_dir, GroupId::META);
        let entries = store::list(storage, &dir)?;
        let read = |entry: &EntryId| Some((*entry, store::read(storage, &dir, GroupId::META, *entry).err()?));
        let bad: Vec<_> = entries.iter().filter_map(read).collect();
        let is_lost = |(_, fault): &(EntryId, CheckpointFault)| {
            table::of_fault(*fault).verdict == CheckpointAction::PassOver
        };

        if bad.iter().filter(|bad| is_lost(bad)).count() < entries.len() {
            // The disk gives a checkpoint now that it refused before.
            return self.load_recorded(starts);
        }

        self.take_all_from_files(starts)?;
        // Above the damaged ones: they must not be overwritten, and must not be the newest
        // afterwards.
        starts.index = newest_index(entries);
        starts.bad = bad;
        for (path, said) in &starts.unlisted {
            self.core.reporter.note("unlisted", path.clone(), said.clone());
        }

        match self.write(starts).and_then(|()| self.write(starts)) {
            Ok(()) => starts.alone = false,
            Err(error) => {
                tracing::warn!(%error, "cannot record where the logs start; the next start tries again");
            }
        }
        Ok(())
    }

    /// Takes the starts of all unknown logs from their files. Puts those that cannot be listed into
    /// `unlisted`.
    fn take_all_from_files(&self, starts: &mut Starts) -> Result<(), CheckpointError> {
        let dir = self.core.logs_dir();
        starts.unlisted.clear();
        let logs = self.core.logs_on_disk(false).or_else(|error| {
            starts.unlisted.push((dir.clone(), error.to_string()));
            self.core.logs_on_disk(true)
        });
        let logs = logs.map_err(|error| CheckpointError::Io {
            path: dir,
            action: "list the logs",
            source: io::Error::other(error),
        })?;

        for log in logs {
            if starts.logs.contains_key(&log) {
                continue;
            }
            if let Err(error) = self.take_from_files(starts, log) {
                starts.unlisted.push((self.core.log_dir(log), error.to_string()));
            }
        }
        Ok(())
    }

    fn take_from_files(&self, starts: &mut Starts, log: LogId) -> io::Result<()> {
        let Some(state) = self.state_by_files(log)? else { return Ok(()) };
        let row = table::decide(0, CheckpointObservation::StartsLost).name;
        let said = format!("taken to start at {}, and to end at {} or above", state.start, state.end);
        self.core.reporter.note(row, self.core.log_dir(log), said);
        starts.logs.insert(log, LogCheckpoint::new(log, LogConfig::default(), state));
        Ok(())
    }

    /// The state of a log according to its files; `None` if no file says anything.
    fn state_by_files(&self, log: LogId) -> io::Result<Option<LogState>> {
        let entries = match self.core.storage.list(&self.core.log_dir(log)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            entries => entries?,
        };
        let files = entries.iter().filter(|entry| entry.kind == EntryKind::File);
        let mut bases: Vec<Offset> =
            files.filter_map(|entry| segment::parse_file_name(&entry.name)).collect();
        bases.sort_unstable();

        let newest = bases.iter().rev().find_map(|base| self.evidence_of(log, *base));
        Ok(bases.first().zip(newest).map(|(start, newest)| LogState {
            start: *start,
            end: newest.base,
            active_base: newest.base,
            active_position: Position::ZERO,
            chain: newest.chain,
            epochs: Vec::new(),
            append_time: newest.append_time,
        }))
    }

    /// What the segment file `base` says about `log`. `None`: nothing.
    fn evidence_of(&self, log: LogId, base: Offset) -> Option<Evidence> {
        let by_name = || Some(Evidence { base, chain: Chain::ZERO, append_time: TimestampMs::default() });
        let path = self.core.segment_path(log, base);
        let Ok(file) = self.core.storage.open(&path, OpenMode::Read) else { return by_name() };
        let cluster = self.core.identity.cluster;
        match segment::header_of(file.as_ref()) {
            Ok(Ok(header)) if header.log == log && header.base == base && header.cluster == cluster => {
                Some(Evidence { base, chain: header.chain_start, append_time: header.append_time })
            }
            Ok(Ok(_)) => None,
            Ok(Err(_)) => {
                let zeros = file.len().and_then(|len| is_zeros(file.as_ref(), Position::ZERO, len));
                if zeros.is_ok_and(|zeros| zeros) { None } else { by_name() }
            }
            Err(_) => by_name(),
        }
    }

    /// Records newly found damage and where the log ends. The evidence may be in quarantine now,
    /// and without the record the next start would assign the same offsets again.
    pub(super) fn record_damage(
        &self,
        writer: &LogWriter,
        recovery: &LogRecovery,
    ) -> Result<(), EmbeddedError> {
        let damage = writer.damage();
        if damage.is_empty() || recovery.read_only.is_some() {
            return Ok(());
        }

        let known = {
            let starts = locked(&self.state);
            starts.logs.get(&writer.log()).is_some_and(|known| known.damage == damage)
        };
        if known {
            return Ok(());
        }

        let known = LogCheckpoint::new(writer.log(), writer.config(), writer.state());
        self.record(LogCheckpoint { damage, ..known })
    }

    /// Records where a log starts, unless the log is being removed.
    pub(super) fn record(&self, mut log: LogCheckpoint) -> Result<(), EmbeddedError> {
        let mut starts = locked(&self.state);
        if self.core.sessions.latest(log.log).is_some_and(|latest| latest.is_removed()) {
            return Err(LogError::Removed { log: log.log }.into());
        }

        self.load(&mut starts)?;
        let id = log.log;
        let index = starts.index;
        // A read-only log ends where the disk stopped giving data. The older record may be the only
        // one of its true end.
        if let Some(before) = starts.logs.get(&id).filter(|before| before.state.end > log.state.end) {
            log.state = LogState { start: log.state.start, ..before.state.clone() };
        }

        let before = starts.logs.insert(id, log);
        if let Err(error) = self.write(&mut starts) {
            // Otherwise the next record, for another log, would contain it.
            starts.index = index;
            match before {
                Some(before) => starts.logs.insert(id, before),
                None => starts.logs.remove(&id),
            };
            return Err(error.into());
        }

        if starts.alone {
            match self.write(&mut starts) {
                Ok(()) => starts.alone = false,
                // The start is recorded. The next record is written twice again.
                Err(error) => tracing::warn!(%error, "only one checkpoint records the log starts for now"),
            }
        }
        Ok(())
    }

    /// Removes a log from every kept checkpoint.
    pub(crate) fn forget(&self, log: LogId) -> Result<(), CheckpointError> {
        let mut starts = locked(&self.state);
        self.load(&mut starts)?;
        let known = starts.logs.remove(&log).is_some() || !self.core.retention.naming(log).is_empty();
        (0..if known { KEPT } else { 0 }).try_for_each(|_| self.write(&mut starts))
    }

    /// Writes a checkpoint. Deletes no segment, because that is slow and other trims wait for the lock that
    /// the caller holds.
    fn write(&self, starts: &mut Starts) -> Result<(), CheckpointError> {
        if !starts.unlisted.is_empty() {
            self.take_all_from_files(starts)?;
        }
        if let Some((path, said)) = starts.unlisted.first() {
            let path = path.clone();
            let source = io::Error::other(said.clone());
            return Err(CheckpointError::Io { path, action: "list every log", source });
        }

        let checkpoint = next_checkpoint(starts);
        let mut kept = self.core.place_checkpoint(&checkpoint)?;
        self.displace_bad(starts);
        kept.extend(starts.bad.iter().map(|(entry, _)| *entry));
        let dir = store::group_dir(&self.core.data_dir, GroupId::META);
        store::remove_others(self.core.storage.as_ref(), &dir, &kept)
    }

    /// Moves damaged checkpoints to quarantine, once a valid one is durable. A failed move is
    /// repeated with the next checkpoint.
    fn displace_bad(&self, starts: &mut Starts) {
        if starts.bad.is_empty() {
            return;
        }

        let dir = store::group_dir(&self.core.data_dir, GroupId::META);
        for (entry, fault) in &starts.bad {
            let row = table::of_fault(*fault).name;
            self.core.displace(row, &dir.join(store::file_name(*entry)), &fault.to_string());
        }

        if let Ok(there) = store::list(self.core.storage.as_ref(), &dir) {
            starts.bad.retain(|(entry, _)| there.contains(entry));
        }
    }
}

/// If only a checkpoint says where the log ends, writes a header that says it too.
pub(super) fn mark_known_end(writer: &mut LogWriter, recovery: &LogRecovery) {
    if recovery.read_only.is_some() || !writer.lacks_recorded_end() {
        return;
    }
    if let Err(error) = writer.record_log_end() {
        let log = writer.log();
        if writer.is_fenced() {
            tracing::warn!(%log, %error, "the log is fenced, and only the checkpoints say where it ends");
        } else {
            tracing::warn!(%log, %error, "only the checkpoints say where the log ends for now");
        }
    }
}

fn newest_index(entries: impl IntoIterator<Item = EntryId>) -> u64 {
    entries.into_iter().map(|entry| entry.index.get()).max().unwrap_or_default()
}

fn next_checkpoint(starts: &mut Starts) -> Checkpoint {
    starts.index = starts.index.saturating_add(1);
    let entry = EntryId { index: RaftIndex(starts.index), term: Term::ZERO };
    Checkpoint {
        group: GroupId::META,
        applied: entry,
        last_durable: entry,
        apply_version: 1,
        members: Members::default(),
        logs: starts.logs.values().cloned().collect(),
        state: Bytes::new(),
    }
}
