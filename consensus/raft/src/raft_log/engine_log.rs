//! The raft log of a server: one [raft-engine](https://github.com/tikv/raft-engine) for all raft groups of
//! the node.
//!
//! raft-engine stores the entries of many raft groups in shared files, and writes them in atomic **batches**.
//! But after a crash, on a full disk or with damaged files, raft-engine alone could lose synced data, restore
//! dropped entries or panic. This file adds the rules that prevent that:
//!
//! - Opening makes everything durable before it is used. It removes files that a full disk left behind
//!   (`left_files`), and syncs the directory. It writes the last batches again and syncs them before it reads
//!   them (`super::watched_files`). raft-engine truncates a tail that does not verify; if that tail was once
//!   synced, opening fails (`super::torn_tail`). Finally, opening forces a sync by writing a small batch,
//!   because raft-engine does not sync an empty batch.
//! - A write puts all pending changes into one batch, so they are atomic and share one sync. A batch with
//!   entries is always synced before the next batch is written. At a start, raft-engine checks the entries of a
//!   file's last batch only, so it would not notice an earlier torn batch.
//! - raft-engine panics on gaps, on writes below the compacted entries, and on some damage. So this file
//!   checks for gaps first, and converts a panic while opening to an error (`super::engine_error`).
//! - Compaction stores the first kept index, and opening enforces that index again. Otherwise raft-engine
//!   might restore compacted or even overwritten entries after a restart.
//! - raft-engine records only in memory that all data of a raft group was deleted (*cleared*), and may forget
//!   that if the disk is full. So a cleared raft group stores a first kept index of 0, and its other values are
//!   overwritten.
//! - raft-engine cannot read past a batch whose header or items are damaged. So each checkpoint writes a
//!   **summary**: a batch that repeats the votes and other values of all raft groups. With a summary, the raft
//!   log can begin after such damage (`summary`, `damaged_batches`).
//! - raft-engine does not compress, because record batches are already compressed. Files are small and reused.
//!   Some files are filled with zeros in advance, so that a sync does not have to write a file's block map too.
//!
//! Not here: how old files are freed (`purging`), and when to compact and purge (`tidelog_node::runtime`).

pub(super) mod damaged_batches;
mod left_files;
mod opening;
mod purging;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{FairMutex, FairMutexGuard, Mutex, RwLock};
use protobuf::Message;
use raft::eraftpb::{Entry, HardState};
use raft_engine::env::{DefaultFileSystem, FileSystem};
use raft_engine::{Command, Engine, LogBatch, MessageExt};
use tidelog_engine::replica::EntryId;
use tidelog_engine::storage::{Storage, bytes_below, create_dir_durably, parent};
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId};

use self::left_files::{free_reusable, remove_passed_over, remove_unbegun};
use self::opening::{OpenEngine, open_engine};
use super::engine_error::{disk_error, engine_error};
use super::engine_options::EngineLogOptions;
use super::placed::marked_damage;
use super::torn_tail::{Queue, SummaryMark};
use super::values::{
    decode_hard_state, decode_index, decode_install_mark, decode_replica, encode_hard_state, encode_index,
    encode_install_mark, encode_replica, load_entries, span_after,
};
use super::watched_files::{CloseSignal, QuietClose, Tail, WatchedFiles, WatchedHandle};
use super::{GroupLog, GroupWrite, InstallChange, InstallMark, RaftLog, RaftLogError, Span, SyncPolicy};

const HARD_STATE: &[u8] = b"hard-state";
const INSTALL: &[u8] = b"install";
/// Replaces a removed install mark.
const NO_MARK: &[u8] = &[0];
/// The first valid entry: the first one kept by the last compaction, or written after the group was
/// cleared. 0: the group has no entries.
const FIRST_KEPT: &[u8] = b"first-kept";
/// The replica that owns the log.
const REPLICA: &[u8] = b"replica";
/// A raft-engine region that is no raft group. It takes the batch that makes an opening durable.
const NO_GROUP: u64 = u64::MAX;
const OPENED: &[u8] = b"opened";
const NO_ENTRIES: RaftIndex = RaftIndex::ZERO;
/// The log reaches at least this entry.
const LAST: &[u8] = b"last";
/// The first entry of each write that replaced entries, the oldest first.
const OVERWRITES: &[u8] = b"overwrites";
/// The key of the last item in a summary.
const SUMMARY: &[u8] = b"summary";
/// Most bytes that raft-engine allocates behind the last batch of a queue.
const AHEAD_BYTES_MAX: u64 = 2 << 20;
/// The memory of a larger batch is freed after its write.
const SPARE_BYTES_MAX: usize = 16 << 20;

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// The raft log of a server. Uses the operating system's files unless another `FileSystem` is
/// given. See the module.
pub struct EngineLog<F: FileSystem = DefaultFileSystem> {
    /// The first field, so that it is dropped before the engine.
    _closing: CloseSignal,
    engine: Engine<WatchedFiles<F>>,
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    mark: SummaryMark,
    /// Held from reading a group's state until the resulting batch is written, and synced if it has
    /// entries. So no two batches with entries are written at the same time. `super::torn_tail`
    /// relies on that, and on no batch being written between a summary and the sync before it.
    ///
    /// The lock is fair, because a busy writer asks for it again at once.
    turn: FairMutex<()>,
    /// The emptied batch of the last write. It keeps its memory, so that a write needs no new pages.
    spare: Mutex<Option<LogBatch>>,
    /// Number of purges. Locked during a purge.
    purges: Mutex<u64>,
    /// Shared by the reads that may still use a purged file. raft-engine panics if that is emptied meanwhile.
    reads: RwLock<()>,
    tail: Arc<Tail<WatchedHandle<F>>>,
    /// More than a shrink leaves besides the entries, because both queues allocate space in advance.
    slack_bytes: u64,
    /// Whether a read has failed in one of the current files.
    has_bad_block: AtomicBool,
}

impl<F: FileSystem> fmt::Debug for EngineLog<F> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("EngineLog").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl EngineLog {
    /// Opens the log in `dir`, or creates it. `storage` must be the operating system's, because
    /// raft-engine opens its files itself.
    ///
    /// On return, the whole content is durable.
    ///
    /// # Errors
    /// - [`RaftLogError::Damaged`]: synced data does not verify, or recovery panicked. Nothing was
    ///   changed except for a truncated torn tail.
    /// - [`RaftLogError::Unreadable`]: a bad block may hide a batch. It was not cut.
    /// - [`RaftLogError::Io`]: the disk failed.
    /// - [`RaftLogError::Full`]: the disk is full.
    pub fn open(
        storage: Arc<dyn Storage>,
        dir: &Path,
        options: EngineLogOptions,
        policy: Arc<dyn SyncPolicy>,
    ) -> Result<Self, RaftLogError> {
        Self::open_over(DefaultFileSystem, storage, dir, options, policy)
    }
}

impl<F: FileSystem + 'static> EngineLog<F> {
    /// The same with another file system, so that tests can record its operations. raft-engine
    /// itself lists and locks `dir` in the operating system, so a directory with the same file
    /// names must exist there. `storage` must refer to the same directories as `files`, and must
    /// also remove names there.
    ///
    /// # Errors
    /// As [`EngineLog::open`].
    pub fn open_over(
        files: F,
        storage: Arc<dyn Storage>,
        dir: &Path,
        options: EngineLogOptions,
        policy: Arc<dyn SyncPolicy>,
    ) -> Result<Self, RaftLogError> {
        let at = |action| move |source| disk_error(dir, action, source);
        create_dir_durably(storage.as_ref(), parent(dir), dir).map_err(at("make the directory"))?;
        if let Some(damage) = marked_damage(storage.as_ref(), dir).map_err(at("look for a mark of damage"))? {
            return Err(damage);
        }

        remove_unbegun(storage.as_ref(), dir).map_err(at("read the newest files"))?;
        // After a killed process, a file's name may exist in the cache only. Make it durable before
        // anything is written to the file and acknowledged.
        policy.run(dir, &mut || storage.sync_dir(dir)).map_err(at("sync the directory"))?;

        let mark = SummaryMark::of(storage.as_ref(), dir, options.secret)
            .map_err(at("read or write summary-mark"))?;
        // The prefill only saves time, so a disk that does not tell its free space gets none.
        let options = options.for_free_space(storage.free_bytes(dir).unwrap_or(0));
        if options.prefill_bytes == 0 {
            // raft-engine would delete them only after the first writes, which may need their space.
            free_reusable(storage.as_ref(), dir, None).map_err(at("delete unused files"))?;
        }

        let (policy, _closing) = QuietClose::around(policy);
        let OpenEngine { engine, tail, has_bad_block } =
            open_engine(files, &storage, dir, options, mark, &policy)?;
        let dir = dir.to_path_buf();
        let turn = FairMutex::new(());
        let purges = Mutex::new(0);
        let reads = RwLock::new(());
        let slack_bytes = 3 * options.file_bytes.min(AHEAD_BYTES_MAX);
        let spare = Mutex::default();
        let has_bad_block = AtomicBool::new(has_bad_block);
        let log = Self {
            _closing,
            engine,
            storage,
            dir,
            mark,
            turn,
            spare,
            purges,
            reads,
            tail,
            slack_bytes,
            has_bad_block,
        };

        log.compact_again()?;
        log.write_marker()?;
        let left = |queue| log.first_file_left(queue);
        if let Err(error) = remove_passed_over(log.storage.as_ref(), &log.dir, left) {
            tracing::warn!(dir = %log.dir.display(), %error, "cannot remove old files of the raft log");
        }

        log.lower_first_files()?;
        Ok(log)
    }

    /// Removes compacted entries that a restart has restored. Skips a group whose log does not
    /// reach its first kept entry, or whose first kept index is damaged. [`RaftLog::load`] reports
    /// it, so that the other groups can open.
    fn compact_again(&self) -> Result<(), RaftLogError> {
        let mut batch = LogBatch::default();
        for group in self.groups() {
            let (Ok(Some(first_kept)), Some(span)) =
                (self.value(group, FIRST_KEPT, decode_index), self.span(group))
            else {
                continue;
            };
            let index = if first_kept == NO_ENTRIES {
                RaftIndex(span.last.get().saturating_add(1))
            } else {
                first_kept
            };
            if span.first < index && first_kept <= span.last {
                batch.add_command(group.get(), Command::Compact { index: index.get() });
            }
        }
        if batch.is_empty() { Ok(()) } else { self.commit(&mut batch, true) }
    }

    /// Whether a group has more data than the record that it was cleared.
    fn has_anything(&self, group: GroupId) -> bool {
        let is =
            |key, nothing: &[u8]| self.engine.get(group.get(), key).is_some_and(|value| value != nothing);
        self.span(group).is_some()
            || is(REPLICA, &[])
            || is(INSTALL, NO_MARK)
            || is(HARD_STATE, &encode_hard_state(&HardState::default()))
    }

    /// Checks that the log of `group` reaches the first entry kept by the last compaction.
    fn check_first_kept(&self, group: GroupId, span: Option<Span>) -> Result<(), RaftLogError> {
        let Some(first_kept) = self.value(group, FIRST_KEPT, decode_index)? else { return Ok(()) };
        let found = match span {
            None if first_kept == NO_ENTRIES => return Ok(()),
            Some(span) if span.last >= first_kept => return Ok(()),
            Some(span) => format!("a log that ends with entry {}", span.last),
            None => "no entries".to_owned(),
        };
        let expected = format!("entry {first_kept}, the first kept entry");
        Err(self.damaged(format!("raft group {group}"), expected, found))
    }

    /// Writes and syncs a small batch without entries. raft-engine does not sync an empty one.
    fn write_marker(&self) -> Result<(), RaftLogError> {
        let mut batch = LogBatch::default();
        batch
            .put(NO_GROUP, OPENED.to_vec(), vec![1])
            .map_err(|error| self.failed("prepare a batch", error))?;
        self.commit(&mut batch, true)
    }

    fn commit(&self, batch: &mut LogBatch, sync: bool) -> Result<(), RaftLogError> {
        self.engine.write(batch, sync).map(drop).map_err(|error| self.failed("write a batch", error))
    }

    /// Returns the result of `read`, or `None` if a purge ran at the same time. raft-engine first
    /// looks up the position of entries and then reads them. A purge in between may have replaced
    /// or deleted the data.
    fn unless_purged<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let purges = || self.purges.try_lock().map(|purges| *purges);
        let _reading = self.reads.read();
        let before = purges()?;
        let found = read();
        (purges()? == before).then_some(found)
    }

    /// Reads entries one at a time. A purge cannot move an entry during its read.
    fn one_by_one(
        &self,
        group: GroupId,
        indexes: Range<u64>,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        let mut entries = Vec::new();
        let mut bytes = 0_u64;
        for index in indexes {
            let entry = self.entry(group, RaftIndex(index))?;
            bytes = bytes.saturating_add(u64::from(entry.compute_size()));
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn turn(&self) -> FairMutexGuard<'_, ()> {
        self.turn.lock()
    }

    fn failed(&self, action: &'static str, error: raft_engine::Error) -> RaftLogError {
        engine_error(&self.dir, action, error)
    }

    fn span(&self, group: GroupId) -> Option<Span> {
        let first = RaftIndex(self.engine.first_index(group.get())?);
        let last = RaftIndex(self.engine.last_index(group.get())?);
        Some(Span { first, last })
    }

    fn damaged(&self, place: String, expected: impl Into<String>, found: impl Into<String>) -> RaftLogError {
        RaftLogError::Damaged {
            path: self.dir.clone(),
            place,
            expected: expected.into(),
            found: found.into(),
        }
    }

    fn value<T>(
        &self,
        group: GroupId,
        key: &[u8],
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, RaftLogError> {
        let Some(bytes) = self.engine.get(group.get(), key) else { return Ok(None) };
        decode(&bytes).map(Some).ok_or_else(|| {
            let place = format!("raft group {group}, {}", String::from_utf8_lossy(key));
            self.damaged(place, "a value of format 1", format!("bytes {bytes:02x?}"))
        })
    }

    fn entry(&self, group: GroupId, index: RaftIndex) -> Result<Entry, RaftLogError> {
        let place = || format!("raft group {group}, entry {index}");
        match self.engine.get_entry::<Entries>(group.get(), index.get()) {
            Ok(Some(entry)) => Ok(entry),
            Ok(None) => Err(self.damaged(place(), "an entry", "none")),
            Err(raft_engine::Error::Io(source)) => {
                self.has_bad_block.store(true, Ordering::Relaxed);
                Err(RaftLogError::Io { path: self.dir.clone(), action: "read an entry", source })
            }
            Err(
                error @ (raft_engine::Error::InvalidArgument(_)
                | raft_engine::Error::Corruption(_)
                | raft_engine::Error::Codec(_)
                | raft_engine::Error::Protobuf(_)
                | raft_engine::Error::TryAgain(_)
                | raft_engine::Error::EntryCompacted
                | raft_engine::Error::EntryNotFound
                | raft_engine::Error::Full
                | raft_engine::Error::Other(_)),
            ) => Err(self.damaged(place(), "an entry that verifies", error.to_string())),
        }
    }

    fn add(
        &self,
        batch: &mut LogBatch,
        write: &GroupWrite,
        replica: Option<ReplicaId>,
        held: Option<Span>,
        overwrites: &mut BTreeMap<GroupId, Vec<EntryId>>,
    ) -> raft_engine::Result<()> {
        let region = write.group.get();
        if write.clear {
            batch.add_command(region, Command::Clean);
            // Also overwritten, because raft-engine may lose the information that the group was
            // cleared.
            let state = HardState::default();
            batch.put(region, HARD_STATE.to_vec(), encode_hard_state(&state))?;
            batch.put(region, INSTALL.to_vec(), NO_MARK.to_vec())?;
        }

        self.note_changed_end(batch, write, held, overwrites)?;
        if write.clear || (held.is_none() && !write.entries.is_empty()) {
            let first = write.entries.first().map_or(NO_ENTRIES, |entry| RaftIndex(entry.index));
            batch.put(region, FIRST_KEPT.to_vec(), encode_index(first))?;
        }
        if let Some(replica) = replica {
            batch.put(region, REPLICA.to_vec(), encode_replica(replica))?;
        }

        batch.add_entries::<Entries>(region, &write.entries)?;
        if let Some(state) = &write.hard_state {
            batch.put(region, HARD_STATE.to_vec(), encode_hard_state(state))?;
        }

        match &write.install {
            InstallChange::Keep => {}
            InstallChange::Set(mark) => {
                batch.put(region, INSTALL.to_vec(), encode_install_mark(mark))?;
            }
            // Overwritten, not deleted: raft-engine may restore a deleted value after a restart.
            InstallChange::Remove => batch.put(region, INSTALL.to_vec(), NO_MARK.to_vec())?,
        }
        Ok(())
    }
}

impl<F: FileSystem + 'static> RaftLog for EngineLog<F> {
    fn write(&self, writes: &[GroupWrite], sync: bool) -> Result<(), RaftLogError> {
        let _turn = self.turn();
        let sync = sync || writes.iter().any(|write| !write.entries.is_empty());
        let mut spans = BTreeMap::new();
        let mut replicas = BTreeMap::new();
        let mut overwrites = BTreeMap::new();
        let mut spare = self.spare.lock();
        let mut batch = spare.take().unwrap_or_default();

        for write in writes {
            let held = match spans.get(&write.group) {
                _ if write.clear => None,
                Some(span) => *span,
                None => self.span(write.group).filter(|_| self.lost_end(write.group).is_none()),
            };
            spans.insert(write.group, span_after(write.group, held, &write.entries)?);

            let replica = match write.replica {
                Some(replica) => Some(replica),
                // `clear` removed it too, so it is written again.
                None if write.clear => match replicas.get(&write.group) {
                    Some(replica) => Some(*replica),
                    None => self.value(write.group, REPLICA, decode_replica)?,
                },
                None => None,
            };

            replicas.extend(replica.map(|replica| (write.group, replica)));
            self.add(&mut batch, write, replica, held, &mut overwrites)
                .map_err(|error| self.failed("prepare a batch", error))?;
        }

        let is_kept = batch.approximate_size() <= SPARE_BYTES_MAX;
        match (batch.is_empty(), sync) {
            (true, true) => self.write_marker()?,
            (true, false) => {}
            (false, _) => self.commit(&mut batch, sync)?,
        }

        *spare = Some(batch).filter(|batch| is_kept && batch.is_empty());
        Ok(())
    }

    fn load(&self, group: GroupId) -> Result<GroupLog, RaftLogError> {
        let mut log = GroupLog {
            span: self.span(group),
            terms: Vec::new(),
            references: Vec::new(),
            damaged: None,
            refused: None,
            hard_state: self.value(group, HARD_STATE, decode_hard_state)?.unwrap_or_default(),
            install: self.value(group, INSTALL, decode_optional_mark)?.flatten(),
            replica: self.value(group, REPLICA, decode_replica)?,
        };

        self.check_overwrites(group)?;
        if let Some(last) = self.lost_end(group) {
            let lost = self.damaged(format!("raft group {group}, entry {last}"), "an entry", "none");
            return Ok(GroupLog { span: None, damaged: Some((last, lost.to_string())), ..log });
        }

        self.check_first_kept(group, log.span)?;
        load_entries(&mut log, &self.dir, group, |index| self.entry(group, index))?;
        Ok(log)
    }

    fn replica(&self, group: GroupId) -> Result<Option<ReplicaId>, RaftLogError> {
        self.value(group, REPLICA, decode_replica)
    }

    fn commit_index(&self, group: GroupId) -> Result<Option<RaftIndex>, RaftLogError> {
        let hard_state = self.value(group, HARD_STATE, decode_hard_state)?.unwrap_or_default();
        let install = self.value(group, INSTALL, decode_optional_mark)?.flatten();
        Ok(install.is_none().then_some(RaftIndex(hard_state.commit)))
    }

    fn entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        if high <= low {
            return Ok(Vec::new());
        }

        let Some(span) = self.span(group) else {
            return Err(RaftLogError::Missing { group, asked: low, end: RaftIndex::ZERO });
        };
        super::check_range(group, span, low, high)?;

        let low = low.get();
        let high = high.get();
        let limit = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let fetched = self.unless_purged(|| {
            let mut entries = Vec::new();
            let read =
                self.engine.fetch_entries_to::<Entries>(group.get(), low, high, Some(limit), &mut entries);
            read.map(|_| entries)
        });

        let entries = match fetched {
            Some(fetched) => fetched.map_err(|error| self.failed("read entries", error))?,
            None => self.one_by_one(group, low..high, bytes_max)?,
        };
        for (entry, index) in entries.iter().zip(low..) {
            if entry.index != index {
                let place = format!("raft group {group}, entry {index}");
                return Err(self.damaged(place, format!("index {index}"), format!("index {}", entry.index)));
            }
        }
        Ok(entries)
    }

    fn compact(&self, group: GroupId, first_kept: RaftIndex) -> Result<(), RaftLogError> {
        // Without the lock, a clear could happen between the read and the batch. It would leave a
        // group without entries but with a first kept index, and the next start would report
        // damage.
        let _turn = self.turn();
        let Some(span) = self.span(group) else { return Ok(()) };
        let index = first_kept.get().min(span.last.get());
        if index <= span.first.get() {
            return Ok(());
        }

        let mut batch = LogBatch::default();
        batch.add_command(group.get(), Command::Compact { index });
        batch
            .put(group.get(), FIRST_KEPT.to_vec(), encode_index(RaftIndex(index)))
            .map_err(|error| self.failed("prepare a batch", error))?;
        self.commit(&mut batch, false)
    }

    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
        self.leave_bad_blocks()?;
        let turn = self.turn();
        self.write_marker()?;
        drop(turn);

        let before = self.first_files();
        let purged = self.purging(|| self.engine.purge_expired_files());
        let noted = self.note_first_files(before);
        let groups = purged?;
        noted?;

        let mut groups: Vec<_> = groups.into_iter().filter(|id| *id != NO_GROUP).map(GroupId).collect();
        groups.sort_unstable();
        Ok(groups)
    }

    fn release_spare(&self) -> Result<(), RaftLogError> {
        let _turn = self.turn();
        self.tail.cut().map_err(|source| disk_error(&self.dir, "truncate the newest file", source))?;
        self.free_files(self.first_file_left(Queue::Append))
    }

    fn shrink(&self, copy_bytes_max: u64) -> Result<(), RaftLogError> {
        // A forced purge would also delete the file of a write that is under way.
        let turn = self.turn();
        // First, because the forced purge would continue in one of these files, which keeps its whole size.
        self.free_files(self.first_file_left(Queue::Append))?;
        if !self.is_worth_copying(copy_bytes_max)? {
            return Ok(());
        }
        self.move_entries(turn)
    }

    fn confirm_entries(&self) -> Result<(), RaftLogError> {
        self.write_summary()
    }

    fn groups(&self) -> Vec<GroupId> {
        let regions = self.engine.raft_groups().into_iter().filter(|id| *id != NO_GROUP);
        let mut groups: Vec<_> = regions.map(GroupId).filter(|group| self.has_anything(*group)).collect();
        groups.sort_unstable();
        groups
    }

    fn disk_bytes(&self) -> u64 {
        bytes_below(self.storage.as_ref(), &self.dir)
    }
}

fn decode_optional_mark(bytes: &[u8]) -> Option<Option<InstallMark>> {
    if bytes == NO_MARK { Some(None) } else { decode_install_mark(bytes).map(Some) }
}
