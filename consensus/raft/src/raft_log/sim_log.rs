//! The raft log of the simulator and of tests: one file with checksums, on the engine's storage trait.
//!
//! raft-engine uses the operating system's files and its own threads, so the simulator cannot control it.
//! This raft log keeps the same contract on a simulated disk:
//!
//! 1. A write appends one record. After a crash it exists completely or not at all.
//!    A record with entries is always synced.
//! 2. Opening reads the records, and truncates the file at the first one that does not verify. If two records
//!    with entries follow the bad record, that record was synced, so opening reports damage instead, as on a
//!    server (`super::torn_tail`). An unreadable block fails the opening, and is never cut off. Opening then
//!    syncs file and directory, so that all recovered data is durable before it is used.
//! 3. All data is also in memory. [`RaftLog::purge`] rewrites a large file from memory: it writes a
//!    new file, syncs it and renames it.
//! 4. If the disk is full, a write or a rewrite changes nothing, and may be repeated.
//!
//! The simulator can damage the data of one replica, or make the disk refuse to read it. For that, each read of
//! a raft group first opens the file `group-GROUP-REPLICA` beside the log. Normally that file does not exist.
//! If it exists, the data counts as damaged until the log belongs to another replica. The file
//! `entries-GROUP-REPLICA` lists single damaged entries, each as a little-endian index of 8 bytes. With the bit
//! [`SimLog::UNREADABLE`], the disk refuses the entry instead. A write that replaces an entry removes it from
//! that list. The file `spare` stands for the space that raft-engine allocates in advance. Writes to a full
//! disk use it up.
//!
//! Deterministic: the same calls on the same disk give the same bytes.
//!
//! Not here: performance and server features (`super::engine_log`).

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use protobuf::Message;
use raft::eraftpb::{Entry, HardState};
use tidelog_engine::seeded;
use tidelog_engine::storage::{
    File, OpenMode, Position, Storage, create_dir_durably, parent, read_whole, replace_file, write_again,
};
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId};
use tidelog_wire::lengths::{narrow, wide};

use super::bad_blocks::SalvagedFile;
use super::engine_error::disk_error;
use super::sim_record::{Change, decode_record, encode_record};
use super::values::{load_entries, span_after};
use super::{GroupLog, GroupWrite, InstallChange, InstallMark, RaftLog, RaftLogError, Span, check_range};

const FILE: &str = "sim.log";
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Options of a [`SimLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimLogOptions {
    /// File length in bytes at which `purge` rewrites the file.
    pub rewrite_bytes: u64,
}

impl Default for SimLogOptions {
    fn default() -> Self {
        Self::rewriting_at(1 << 20)
    }
}

impl SimLogOptions {
    /// The defaults with another `rewrite_bytes`.
    #[must_use]
    pub const fn rewriting_at(rewrite_bytes: u64) -> Self {
        Self { rewrite_bytes }
    }
}

/// The raft log of the simulator. See the module.
#[derive(Debug)]
pub struct SimLog {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    options: SimLogOptions,
    state: Mutex<SimLogState>,
}

#[derive(Debug)]
struct SimLogState {
    file: Arc<dyn File>,
    end: u64,
    /// A write or sync failed, so the content on disk is unknown.
    fenced: bool,
    groups: BTreeMap<GroupId, GroupContent>,
}

#[derive(Clone, Debug, Default)]
struct GroupContent {
    entries: VecDeque<Entry>,
    hard_state: HardState,
    install: Option<InstallMark>,
    replica: Option<ReplicaId>,
}

impl GroupContent {
    fn span(&self) -> Option<Span> {
        let first = RaftIndex(self.entries.front()?.index);
        let last = RaftIndex(self.entries.back()?.index);
        Some(Span { first, last })
    }

    /// The entries from `low` on.
    fn from(&self, low: RaftIndex) -> impl Iterator<Item = &Entry> {
        self.entries.iter().skip_while(move |entry| entry.index < low.get())
    }
}

impl SimLog {
    /// Marks an index in the list of damaged entries as unreadable.
    pub const UNREADABLE: u64 = 1 << 63;

    /// Opens the log in `dir`, or creates it.
    ///
    /// On return, the whole content is durable.
    ///
    /// # Errors
    /// As [`EngineLog::open`](super::EngineLog::open).
    pub fn open(storage: Arc<dyn Storage>, dir: &Path, options: SimLogOptions) -> Result<Self, RaftLogError> {
        let path = dir.join(FILE);
        let opened = open_file(storage.as_ref(), &path);
        let (file, bytes) = opened.map_err(|source| disk_error(&path, "open the raft log", source))?;
        let mut state = SimLogState { file, end: 0, fenced: false, groups: BTreeMap::new() };
        let mut rest: &[u8] = &bytes;

        while let Some((changes, used)) = decode_record(Position(state.end), rest) {
            state.end = state.end.saturating_add(used);
            rest = rest.get(usize::try_from(used).unwrap_or(usize::MAX)..).unwrap_or_default();
            for change in changes {
                state.change(change);
            }
        }

        if was_synced(&bytes, state.end) {
            let place = format!("byte {}", state.end);
            let expected = "data that was synced".to_owned();
            return Err(RaftLogError::Damaged { path, place, expected, found: "no valid record".to_owned() });
        }

        let log = Self { storage, path, options, state: Mutex::new(state) };
        log.keep_recovered(&bytes).map_err(|source| RaftLogError::Io {
            path: log.path.clone(),
            action: "sync the recovered data",
            source,
        })?;
        Ok(log)
    }

    /// Truncates the torn tail, then writes and syncs the rest again. After a failed sync the page
    /// cache may hold data that no later sync would write.
    fn keep_recovered(&self, bytes: &[u8]) -> io::Result<()> {
        let state = self.locked();
        if state.end < wide(bytes.len()) {
            state.file.truncate(state.end)?;
        }
        if seeded!(SkipRecoveredTailSync) {
            return Ok(());
        }

        write_again(state.file.as_ref(), 0..state.end)?;
        state.file.sync()?;
        self.storage.sync_dir(parent(&self.path))
    }

    fn locked(&self) -> MutexGuard<'_, SimLogState> {
        self.state.lock()
    }

    /// Returns an error if the simulated disk refuses to read the data of the group's replica, or
    /// has damaged it.
    fn check_disk(&self, group: GroupId, held: &GroupContent) -> Result<(), RaftLogError> {
        let replica = held.replica.unwrap_or_default();
        let mark = parent(&self.path).join(format!("group-{group}-{replica}"));
        match self.storage.open(&mark, OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(self.io("read a group")(error)),
            Ok(_) => Err(RaftLogError::Damaged {
                path: self.path.clone(),
                place: format!("group {group}"),
                expected: "the entries of its replica".to_owned(),
                found: format!("the mark {}", mark.display()),
            }),
        }
    }

    /// The indexes of the entries that the simulator has damaged.
    fn damaged_entries(&self, group: GroupId, held: &GroupContent) -> Vec<u64> {
        let bytes =
            read_whole(self.storage.as_ref(), &self.marks(group, held), FILE_BYTES_MAX).unwrap_or_default();
        bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
    }

    fn marks(&self, group: GroupId, held: &GroupContent) -> PathBuf {
        parent(&self.path).join(format!("entries-{group}-{}", held.replica.unwrap_or_default()))
    }

    /// Ends the damage of the entries from `first` on. No entry has the index 0.
    fn heal(&self, group: GroupId, held: &GroupContent, first: u64) -> io::Result<()> {
        let damaged = self.damaged_entries(group, held);
        let stays = |mark: &u64| mark & !Self::UNREADABLE < first;
        if damaged.iter().all(stays) {
            return Ok(());
        }

        let left = damaged.into_iter().map(|mark| if stays(&mark) { mark } else { 0 });
        let bytes: Vec<u8> = left.flat_map(u64::to_le_bytes).collect();
        let file = self.storage.open(&self.marks(group, held), OpenMode::ReadWrite)?;
        file.write_at(Position::ZERO, &[&bytes])?;
        file.sync()
    }

    /// Fails if `marks` lists the entry.
    fn check_entry(&self, group: GroupId, index: u64, marks: &[u64]) -> Result<(), RaftLogError> {
        if marks.contains(&(index | Self::UNREADABLE)) {
            return Err(self.io("read an entry")(io::Error::other("the block is unreadable")));
        }
        if marks.contains(&index) { Err(self.damaged_entry(group, index)) } else { Ok(()) }
    }

    fn damaged_entry(&self, group: GroupId, index: u64) -> RaftLogError {
        RaftLogError::Damaged {
            path: self.path.clone(),
            place: format!("group {group}, entry {index}"),
            expected: "an entry that verifies".to_owned(),
            found: "a damaged one".to_owned(),
        }
    }

    fn io(&self, action: &'static str) -> impl FnOnce(io::Error) -> RaftLogError {
        let path = self.path.clone();
        move |source| disk_error(&path, action, source)
    }

    /// Frees up to `bytes` of the file `spare`. Returns whether there is such a file.
    fn take_spare(&self, bytes: u64) -> bool {
        let file = self.storage.open(&parent(&self.path).join("spare"), OpenMode::ReadWrite);
        file.and_then(|file| file.truncate(file.len()?.saturating_sub(bytes))).is_ok()
    }

    /// Replaces the file by one without the dropped entries.
    fn rewrite(&self, state: &mut SimLogState) -> Result<(), RaftLogError> {
        let changes = state.all();
        let record = match changes.is_empty() {
            // A record without changes does not verify.
            true => Some(Vec::new()),
            false => encode_record(Position::ZERO, &changes),
        };
        let record = record.ok_or(ErrorKind::FileTooLarge).map_err(|kind| self.io("rewrite")(kind.into()))?;
        let replaced = replace_file(self.storage.as_ref(), &self.path, &record).map_err(self.io("rewrite"));

        state.fenced = !matches!(replaced, Err(RaftLogError::Full { .. }));
        replaced?;
        state.file =
            self.storage.open(&self.path, OpenMode::ReadWrite).map_err(self.io("open the new file"))?;
        state.end = u64::try_from(record.len()).unwrap_or(u64::MAX);
        state.fenced = false;
        Ok(())
    }

    fn append(&self, state: &mut SimLogState, changes: Vec<Change>, sync: bool) -> Result<(), RaftLogError> {
        if state.fenced {
            return Err(self.io("write to a fenced log")(ErrorKind::Other.into()));
        }

        let record = encode_record(Position(state.end), &changes)
            .ok_or(ErrorKind::FileTooLarge)
            .map_err(|kind| self.io("write a record")(kind.into()))?;
        state.fenced = true;
        if !changes.is_empty() {
            let write =
                || state.file.write_at(Position(state.end), &[&record]).map_err(self.io("write a record"));
            let written = match write() {
                Err(RaftLogError::Full { .. }) if self.take_spare(wide(record.len())) => write(),
                written => written,
            };

            if matches!(written, Err(RaftLogError::Full { .. })) {
                let removed = state.file.truncate(state.end).and_then(|()| state.file.sync());
                removed.map_err(self.io("remove a part of a record"))?;
                state.fenced = false;
            }
            written?;
            state.end = state.end.saturating_add(u64::try_from(record.len()).unwrap_or(u64::MAX));
        }

        if (sync || has_entries(&changes)) && !seeded!(SkipSync) {
            state.file.sync().map_err(self.io("sync"))?;
        }

        state.fenced = false;
        for change in changes {
            state.change(change);
        }
        Ok(())
    }
}

fn open_file(storage: &dyn Storage, path: &Path) -> io::Result<(Arc<dyn File>, Vec<u8>)> {
    let dir = parent(path);
    create_dir_durably(storage, parent(dir), dir)?;
    let file = match storage.open(path, OpenMode::ReadWrite) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => storage.open(path, OpenMode::CreateNew)?,
        Err(error) => return Err(error),
    };
    let bytes = SalvagedFile::read(&file, path, FILE_BYTES_MAX)?.whole()?;
    Ok((file, bytes))
}

/// Whether two records with entries follow `position` in the `bytes` of the file.
fn was_synced(bytes: &[u8], position: u64) -> bool {
    let records = (position..wide(bytes.len()))
        .filter_map(|at| decode_record(Position(at), bytes.get(narrow(at)..).unwrap_or_default()));
    records.filter(|(changes, _)| has_entries(changes)).nth(1).is_some()
}

fn has_entries(changes: &[Change]) -> bool {
    changes.iter().any(|change| matches!(change, Change::Entry(..)))
}

impl SimLogState {
    fn change(&mut self, change: Change) {
        match change {
            Change::Clear(group) => {
                if let Some(held) = self.groups.remove(&group)
                    && held.replica.is_some()
                {
                    self.groups
                        .insert(group, GroupContent { replica: held.replica, ..GroupContent::default() });
                }
            }
            Change::Replica(group, replica) => self.groups.entry(group).or_default().replica = Some(replica),
            Change::Entry(group, entry) => {
                let held = self.groups.entry(group).or_default();
                while held.entries.back().is_some_and(|last| last.index >= entry.index) {
                    held.entries.pop_back();
                }
                held.entries.push_back(entry);
            }
            Change::HardState(group, state) => self.groups.entry(group).or_default().hard_state = state,
            Change::Install(group, mark) => self.groups.entry(group).or_default().install = mark,
            Change::Compact(group, first_kept) => {
                let held = self.groups.entry(group).or_default();
                while held.entries.front().is_some_and(|first| first.index < first_kept.get()) {
                    held.entries.pop_front();
                }
            }
        }
    }

    fn all(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (group, held) in &self.groups {
            changes.extend(held.entries.iter().map(|entry| Change::Entry(*group, entry.clone())));
            changes.push(Change::HardState(*group, held.hard_state.clone()));
            changes.push(Change::Install(*group, held.install));
            changes.extend(held.replica.map(|replica| Change::Replica(*group, replica)));
        }
        changes
    }
}

fn changes_of(write: &GroupWrite) -> impl Iterator<Item = Change> {
    let group = write.group;
    let clear = write.clear.then_some(Change::Clear(group));
    let replica = write.replica.map(|replica| Change::Replica(group, replica));
    let entries = write.entries.iter().map(move |entry| Change::Entry(group, entry.clone()));
    let hard_state = write.hard_state.clone().map(|state| Change::HardState(group, state));
    let install = match write.install {
        InstallChange::Keep => None,
        InstallChange::Set(mark) => Some(Change::Install(group, Some(mark))),
        InstallChange::Remove => Some(Change::Install(group, None)),
    };
    clear.into_iter().chain(replica).chain(entries).chain(hard_state).chain(install)
}

impl RaftLog for SimLog {
    fn write(&self, writes: &[GroupWrite], sync: bool) -> Result<(), RaftLogError> {
        let mut state = self.locked();
        let mut spans = BTreeMap::new();
        let mut changes = Vec::new();
        let mut replaced = Vec::new();
        for write in writes {
            let held = match spans.get(&write.group) {
                _ if write.clear => None,
                Some(span) => *span,
                None => state.groups.get(&write.group).and_then(GroupContent::span),
            };
            spans.insert(write.group, span_after(write.group, held, &write.entries)?);
            changes.extend(changes_of(write));

            let first = write.entries.first().map(|entry| entry.index);
            let first = first.filter(|first| held.is_some_and(|held| *first <= held.last.get()));
            replaced.extend(write.clear.then_some(1).or(first).map(|first| (write.group, first)));
        }

        self.append(&mut state, changes, sync)?;
        debug_assert!(
            spans.iter().all(|(group, span)| state.groups.get(group).and_then(GroupContent::span) == *span),
            "a write leaves each group with the entries that the check for gaps has assumed"
        );

        for (group, first) in replaced {
            if let Some(Err(error)) = state.groups.get(&group).map(|held| self.heal(group, held, first)) {
                tracing::warn!(%group, %error, "replaced entries stay damaged");
            }
        }
        Ok(())
    }

    fn load(&self, group: GroupId) -> Result<GroupLog, RaftLogError> {
        let state = self.locked();
        let Some(held) = state.groups.get(&group) else { return Ok(GroupLog::default()) };
        self.check_disk(group, held)?;

        let mut log = GroupLog {
            span: held.span(),
            terms: Vec::new(),
            references: Vec::new(),
            damaged: None,
            refused: None,
            hard_state: held.hard_state.clone(),
            install: held.install,
            replica: held.replica,
        };

        let first = log.span.map_or(0, |span| span.first.get());
        let damaged = self.damaged_entries(group, held);
        load_entries(&mut log, &self.path, group, |index| {
            let place = usize::try_from(index.get().saturating_sub(first)).unwrap_or(usize::MAX);
            self.check_entry(group, index.get(), &damaged)?;
            held.entries.get(place).ok_or_else(|| self.damaged_entry(group, index.get()))
        })?;
        Ok(log)
    }

    fn replica(&self, group: GroupId) -> Result<Option<ReplicaId>, RaftLogError> {
        Ok(self.locked().groups.get(&group).and_then(|held| held.replica))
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

        let state = self.locked();
        let held = state.groups.get(&group);
        let Some((held, span)) = held.and_then(|held| Some((held, held.span()?))) else {
            return Err(RaftLogError::Missing { group, asked: low, end: RaftIndex::ZERO });
        };
        self.check_disk(group, held)?;
        check_range(group, span, low, high)?;

        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0_u64;
        let damaged = self.damaged_entries(group, held);
        for entry in held.from(low).take_while(|entry| entry.index < high.get()) {
            bytes = bytes.saturating_add(u64::from(entry.compute_size()));
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            self.check_entry(group, entry.index, &damaged)?;
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn compact(&self, group: GroupId, first_kept: RaftIndex) -> Result<(), RaftLogError> {
        let mut state = self.locked();
        match state.groups.get(&group).and_then(GroupContent::span) {
            Some(span) if first_kept > span.first => {
                self.append(&mut state, vec![Change::Compact(group, first_kept.min(span.last))], false)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
        let mut state = self.locked();
        if state.end < self.options.rewrite_bytes {
            return Ok(Vec::new());
        }

        self.rewrite(&mut state)?;
        let large = |held: &&GroupContent| !held.entries.is_empty();
        if state.end < self.options.rewrite_bytes {
            return Ok(Vec::new());
        }
        Ok(state.groups.iter().filter(|(_, held)| large(held)).map(|(group, _)| *group).collect())
    }

    fn release_spare(&self) -> Result<(), RaftLogError> {
        self.take_spare(u64::MAX);
        Ok(())
    }

    fn shrink(&self, copy_bytes_max: u64) -> Result<(), RaftLogError> {
        let mut state = self.locked();
        let entries = state.groups.values().flat_map(|held| &held.entries);
        let bytes: u64 = entries.map(|entry| u64::from(entry.compute_size())).sum();
        if bytes <= copy_bytes_max { self.rewrite(&mut state) } else { Ok(()) }
    }

    fn groups(&self) -> Vec<GroupId> {
        self.locked().groups.keys().copied().collect()
    }

    fn disk_bytes(&self) -> u64 {
        self.locked().end
    }
}
