//! References: raft entries whose batch is stored only in a segment.
//!
//! Normally a record batch reaches the disk twice: in the raft log, and later in a segment. For large batches,
//! that halves the throughput of the disk. So a replica writes a large batch to its segment first, and the raft
//! log stores only a reference to that place:
//!
//! 1. Apply writes the *frames* of new entries (their batches as a segment stores them) ahead, before the
//!    entries are committed (`tidelog_engine::log::LogWriter::write_ahead`).
//! 2. [`UnsyncedFrames::refer`] syncs these frames. Only **then** does it replace the entries of a write by
//!    references.
//! 3. [`ResolvingLog`] reads the batches back. So raft, apply and other nodes see whole entries.
//!
//! A reference is therefore durable only after its batch. If the batch does not verify, the entry counts as
//! damaged. The engine keeps the segment until both of the replica's kept checkpoints cover the entry.
//!
//! Opening or repairing a partition log may cut or replace frames above the checkpoint. So the batches of
//! these frames go back into the raft log first ([`store_batches`]). If that is impossible, a partition log
//! opens only if it loses none of these frames ([`protect_references`]).
//!
//! The idea is CockroachDB's "sideloading" of large payloads. `docs/design/write-once.md` has the reasons.
//!
//! Not here: which batches are written ahead (`tidelog_state::logs`).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use tidelog_engine::log::{BatchPlace, LogWriter, SyncError, SyncJob};
use tidelog_engine::replica::{Engine, Pin};
use tidelog_engine::seeded;
use tidelog_engine::storage::{Storage, is_gone};
use tidelog_wire::batch::{BatchLimits, PREFIX_BYTES, StoredBatch};
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, ReplicaId, Term};
use tidelog_wire::lengths::wide;

use super::{GroupLog, GroupWrite, RaftLog, RaftLogError, read_patiently};

/// The `context` of a reference: entry version 1, and a kind that no command has.
const CONTEXT: [u8; 4] = [1, 0, 255, 0];
/// Length of an encoded [`BatchPlace`].
const PLACE_BYTES: usize = 32;
/// Most bytes that [`store_batches`] writes: several times what a group applies between two checkpoints by default.
pub const STORED_BYTES_MAX: u64 = 256 << 20;

/// Whether a stored entry has its batch in a segment.
#[must_use]
pub fn is_reference(entry: &Entry) -> bool {
    entry.context == CONTEXT.as_slice() && entry.get_entry_type() == EntryType::EntryNormal
}

/// Encodes the reference for `entry`. Its `data`:
///
/// | at | size | field        | meaning                                                 |
/// |---:|-----:|--------------|---------------------------------------------------------|
/// |  0 |    8 | `generation` | of the log                                              |
/// |  8 |    4 | `partition`  | of the log                                              |
/// | 12 |    8 | `base`       | base offset of the segment                              |
/// | 20 |    8 | `position`   | of the frame in that file                               |
/// | 28 |    4 | `frame_len`  | length of the frame                                     |
/// | 32 |   21 | `prefix`     | the first bytes of the batch, with the CRC of the rest  |
/// | 53 |   .. | `context`    | the context of the entry                                |
fn reference(entry: &Entry, place: BatchPlace) -> Option<Entry> {
    let mut encoded = FieldWriter::new();
    encoded.put(&place);
    let data = [&encoded.into_bytes(), entry.data.get(..PREFIX_BYTES)?, &entry.context].concat();
    Some(Entry { context: Bytes::from_static(&CONTEXT), data: data.into(), ..entry.clone() })
}

/// The place, the prefix of the batch and the context of its entry.
fn decode(data: &[u8]) -> Option<(BatchPlace, &[u8], &[u8])> {
    let (place, rest) = data.split_at_checked(PLACE_BYTES)?;
    let (prefix, context) = rest.split_at_checked(PREFIX_BYTES)?;
    Some((FieldReader::new(place).get("place").ok()?, prefix, context))
}

/// A `stored` entry with its own context. Of the batch of a reference it has only the prefix, so it needs no segment.
#[must_use]
pub fn without_batch(stored: Entry) -> Entry {
    let Some((_, prefix, context)) = decode(&stored.data).filter(|_| is_reference(&stored)) else {
        return stored;
    };
    Entry { context: Bytes::copy_from_slice(context), data: Bytes::copy_from_slice(prefix), ..stored }
}

/// Frames that are written ahead, and not synced yet.
#[derive(Debug, Default)]
pub struct UnsyncedFrames {
    places: BTreeMap<(GroupId, RaftIndex, Term), BatchPlace>,
    syncs: BTreeMap<LogId, SyncJob>,
}

impl UnsyncedFrames {
    /// Adds the frames that a log of `group` has written ahead.
    pub fn add(&mut self, group: GroupId, writer: &LogWriter) {
        for frame in writer.ahead() {
            let term = frame.leader_epoch.get().saturating_sub(writer.config().epoch_base);
            self.places.insert((group, frame.raft_index, Term(term.unsigned_abs().into())), frame.place);
        }
        if !writer.ahead().is_empty() {
            self.syncs.insert(writer.log(), writer.sync_target());
        }
    }

    /// Whether a log of `group` has written ahead.
    #[must_use]
    pub fn has_frames_of(&self, group: GroupId) -> bool {
        self.places.keys().any(|(of, ..)| *of == group)
    }

    /// Whether `log` can be added without exceeding `logs_max` logs.
    #[must_use]
    pub fn admits(&self, log: LogId, logs_max: usize) -> bool {
        self.syncs.len() < logs_max || self.syncs.contains_key(&log)
    }

    /// Makes the frames durable, and replaces their entries in `writes` by references. Returns the bytes of their
    /// batches.
    ///
    /// # Errors
    /// [`SyncError`]. `writes` is unchanged.
    pub fn refer(self, engine: &Engine, writes: &mut [GroupWrite]) -> Result<u64, SyncError> {
        let syncs = if seeded!(ReferBeforeSync) { Vec::new() } else { self.syncs.into_iter().collect() };
        engine.sync_logs(&syncs).map_err(|(_, error)| error)?;
        let mut bytes = 0_u64;
        for write in writes {
            for entry in &mut write.entries {
                let place = self.places.get(&(write.group, RaftIndex(entry.index), Term(entry.term)));
                if let Some(reference) = place.and_then(|place| reference(entry, *place)) {
                    bytes = bytes.saturating_add(wide(entry.data.len()));
                    engine.keep_referred(write.group, RaftIndex(entry.index));
                    *entry = reference;
                }
            }
        }
        Ok(bytes)
    }
}

/// Call this before the logs of `group` are opened at the checkpoint `covered`, and keep the pin until they are open.
/// Then opening them destroys no batch that the raft log needs: either it has the batches now ([`store_batches`]),
/// or the pin makes a log fail that would lose one.
///
/// # Errors
/// The entries cannot be read or written. The logs must stay closed.
pub fn protect_references(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    group: GroupId,
    log: &GroupLog,
    covered: RaftIndex,
) -> Result<Option<Pin>, RaftLogError> {
    if store_batches(engine, raft_log, group, log, covered)? {
        return Ok(None);
    }

    let mut places = Vec::new();
    for index in intact_references(raft_log, group, log, covered)? {
        let stored = raft_log.stored_entries(group, index, next(index), 0)?;
        let references = stored.iter().filter(|entry| is_reference(entry));
        places.extend(references.filter_map(|entry| decode(&entry.data)).map(|(place, ..)| place));
    }
    Ok(Some(engine.pin_frames(&places)))
}

/// Makes the intact entries after `covered` independent of segments, in one durable write. `log` is what `raft_log`
/// has of the group, whose replica does not run. Returns false, and changes nothing, if that is too much for one
/// write or for the disk, or if the write would drop a damaged entry. In any case, `engine` keeps the segments of all
/// references.
///
/// # Errors
/// The entries cannot be read or written.
pub fn store_batches(
    engine: &Engine,
    raft_log: &dyn RaftLog,
    group: GroupId,
    log: &GroupLog,
    covered: RaftIndex,
) -> Result<bool, RaftLogError> {
    let references = intact_references(raft_log, group, log, covered)?;
    if let Some(last) = references.last().or(log.references.last()) {
        engine.keep_referred(group, *last);
    }

    let Some(first) = references.first() else { return Ok(true) };
    // A write replaces all later entries, so it must have them too.
    let write = entries_from(raft_log, group, log, *first)?
        .map(|entries| GroupWrite { entries, ..GroupWrite::new(group) });

    // The write changes no entry. So after an error, it does not matter whether the disk has it.
    match write.map(|write| raft_log.write(&[write], true)) {
        None | Some(Err(RaftLogError::Full { .. })) => {
            tracing::warn!(%group, "the raft log cannot store the batches that only segments have");
            Ok(false)
        }
        Some(written) => written.map(|()| true),
    }
}

/// The references after `covered` whose batches verify, in order. `log` lists only those after all damage.
fn intact_references(
    raft_log: &dyn RaftLog,
    group: GroupId,
    log: &GroupLog,
    covered: RaftIndex,
) -> Result<Vec<RaftIndex>, RaftLogError> {
    let mut found = Vec::new();
    let damaged = log.damaged.as_ref().map_or(0, |(index, _)| index.get());
    let mut index = next(covered);
    while index.get() < damaged {
        let whole = raft_log.entries(group, index, next(index), 0);
        match whole.and_then(|_| raft_log.stored_entries(group, index, next(index), 0)) {
            Ok(stored) => found.extend(stored.iter().any(is_reference).then_some(index)),
            Err(RaftLogError::Damaged { .. }) => {}
            // A log that has lost its oldest files begins after the checkpoint.
            Err(RaftLogError::Compacted { first, .. }) if first > index => {
                index = first;
                continue;
            }
            // The log has no later entry.
            Err(RaftLogError::Missing { .. }) => break,
            Err(error) => return Err(error),
        }
        index = next(index);
    }

    found.extend(log.references.iter().copied().filter(|index| *index > covered));
    Ok(found)
}

/// The entries from `first` to the end of `log`. A reference whose batch is damaged stays one, so the log stays as
/// damaged as it is. `None` after other damage, or if they are too large for one write.
fn entries_from(
    raft_log: &dyn RaftLog,
    group: GroupId,
    log: &GroupLog,
    first: RaftIndex,
) -> Result<Option<Vec<Entry>>, RaftLogError> {
    let damaged = log.damaged.as_ref().map(|(index, _)| *index);
    let last = log.span.map(|span| span.last).or(damaged).unwrap_or(first);
    let mut entries = Vec::new();
    let mut bytes = 0_u64;
    for index in (first.get()..=last.get()).map(RaftIndex) {
        let read = match raft_log.entries(group, index, next(index), 0) {
            Err(RaftLogError::Damaged { .. }) => raft_log.stored_entries(group, index, next(index), 0),
            Ok(_) if Some(index) == damaged => return Ok(None),
            read => read,
        };
        let entry = match read {
            Ok(read) => read.into_iter().next(),
            Err(
                RaftLogError::Damaged { .. } | RaftLogError::Compacted { .. } | RaftLogError::Missing { .. },
            ) => None,
            Err(error) => return Err(error),
        };

        bytes = bytes.saturating_add(entry.as_ref().map_or(0, |entry| wide(entry.data.len())));
        let Some(entry) = entry.filter(|_| bytes <= STORED_BYTES_MAX) else { return Ok(None) };
        entries.push(entry);
    }
    Ok(Some(entries))
}

const fn next(index: RaftIndex) -> RaftIndex {
    RaftIndex(index.0.saturating_add(1))
}

/// The whole entry for a stored one. The batch of a reference is read from the segments in `data_dir`. Those of any
/// replica will do, because the reference has the CRC of the batch.
///
/// # Errors
/// [`RaftLogError::Damaged`] if the batch is missing or does not verify, [`RaftLogError::Io`] if the disk refuses.
pub fn resolve(
    storage: &dyn Storage,
    data_dir: &Path,
    group: GroupId,
    entry: Entry,
) -> Result<Entry, RaftLogError> {
    if !is_reference(&entry) {
        return Ok(entry);
    }

    let damaged = |path, found: String| RaftLogError::Damaged {
        path,
        place: format!("the batch of raft group {group}, entry {}", entry.index),
        expected: "the batch that the raft log refers to".to_owned(),
        found,
    };

    let Some((place, prefix, context)) = decode(&entry.data) else {
        return Err(damaged(data_dir.to_path_buf(), format!("a reference of {} bytes", entry.data.len())));
    };
    let path = place.path(data_dir);
    let data = match place.read(storage, data_dir, prefix) {
        Ok(batch) => Bytes::from(batch),
        Err(error) if is_gone(&error) || error.kind() == ErrorKind::UnexpectedEof => {
            return Err(damaged(path, error.to_string()));
        }
        Err(source) => return Err(RaftLogError::Io { path, action: "read a batch", source }),
    };
    StoredBatch::parse(data.clone(), BatchLimits::CAP).map_err(|error| damaged(path, error.to_string()))?;
    Ok(Entry { context: Bytes::copy_from_slice(context), data, ..entry.clone() })
}

/// A raft log that returns whole entries for its references.
#[derive(Debug)]
pub struct ResolvingLog {
    stored: Arc<dyn RaftLog>,
    storage: Arc<dyn Storage>,
    data_dir: PathBuf,
}

impl ResolvingLog {
    /// Wraps the raft log of the node with this data directory.
    #[must_use]
    pub fn new(stored: Arc<dyn RaftLog>, storage: Arc<dyn Storage>, data_dir: &Path) -> Self {
        Self { stored, storage, data_dir: data_dir.to_path_buf() }
    }
}

impl RaftLog for ResolvingLog {
    fn load(&self, group: GroupId) -> Result<GroupLog, RaftLogError> {
        let mut log = self.stored.load(group)?;
        let damaged = log.references.iter().rev().find_map(|index| {
            match read_patiently(|| self.entries(group, *index, next(*index), 0)) {
                Err(error) if error.needs_repair() => Some((*index, error)),
                Ok(_) | Err(_) => None,
            }
        });

        if let Some((index, error)) = damaged {
            log.begin_after(index, &error);
        }
        Ok(log)
    }

    fn entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        let stored = self.stored.entries(group, low, high, bytes_max)?;
        let mut entries = Vec::with_capacity(stored.len());
        let mut bytes = 0_u64;
        for entry in stored {
            let entry = resolve(self.storage.as_ref(), &self.data_dir, group, entry)?;
            bytes = bytes.saturating_add(wide(entry.data.len()));
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn stored_entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        self.stored.entries(group, low, high, bytes_max)
    }

    fn write(&self, writes: &[GroupWrite], sync: bool) -> Result<(), RaftLogError> {
        self.stored.write(writes, sync)
    }

    fn replica(&self, group: GroupId) -> Result<Option<ReplicaId>, RaftLogError> {
        self.stored.replica(group)
    }

    fn commit_index(&self, group: GroupId) -> Result<Option<RaftIndex>, RaftLogError> {
        self.stored.commit_index(group)
    }

    fn compact(&self, group: GroupId, first_kept: RaftIndex) -> Result<(), RaftLogError> {
        self.stored.compact(group, first_kept)
    }

    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
        self.stored.purge()
    }

    fn release_spare(&self) -> Result<(), RaftLogError> {
        self.stored.release_spare()
    }

    fn shrink(&self, copy_bytes_max: u64) -> Result<(), RaftLogError> {
        self.stored.shrink(copy_bytes_max)
    }

    fn confirm_entries(&self) -> Result<(), RaftLogError> {
        self.stored.confirm_entries()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.stored.groups()
    }

    fn disk_bytes(&self) -> u64 {
        self.stored.disk_bytes()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
    use crate::raft_log::tests::{append, entry, new_disk, open_sim};

    /// Regression: a raft log had lost the entries after the checkpoint, and a later one was damaged. The references
    /// between them were neither stored nor pinned.
    #[test]
    fn references_between_lost_entries_and_a_damaged_one_are_found() {
        let disk = new_disk();
        let raft_log = open_sim(&disk);
        let referring = |index| Entry { context: Bytes::from_static(&CONTEXT), ..entry(index, 1, b"place") };
        raft_log.write(&[append(1, (5..=8).map(referring).collect())], true).unwrap();
        let damaged = Some((RaftIndex(7), String::new()));
        let log = GroupLog { damaged, references: vec![RaftIndex(8)], ..GroupLog::default() };

        let found = intact_references(&raft_log, GroupId(1), &log, RaftIndex(2)).unwrap();

        assert_eq!(found, [5, 6, 8].map(RaftIndex));
    }

    /// Stored raft logs have these bytes, so they never change.
    #[test]
    fn a_reference_has_the_documented_bytes() {
        let generation = 7_u64.to_le_bytes();
        let partition = 3_u32.to_le_bytes();
        let base = 9_u64.to_le_bytes();
        let position = 64_u64.to_le_bytes();
        let frame_len = 500_u32.to_le_bytes();
        let stored =
            [&generation[..], &partition, &base, &position, &frame_len, &[0xAB; 21], b"context"].concat();
        let (place, prefix, context) = decode(&stored).unwrap();

        assert_eq!((prefix, context), (&[0xAB; 21][..], &b"context"[..]));
        let folder = place.path(Path::new("/data")).parent().unwrap().to_path_buf();
        let log = LogId { generation: Generation(7), partition: Partition(3) };
        assert_eq!(folder, Path::new("/data/logs").join(log.to_string()));

        let entry = Entry {
            context: Bytes::from_static(b"context"),
            data: vec![0xAB; 450].into(),
            ..Entry::default()
        };
        let written = reference(&entry, place).unwrap();
        assert_eq!((&written.context[..], &written.data[..]), (&[1, 0, 255, 0][..], &stored[..]));
        assert!(is_reference(&written) && !is_reference(&entry));
        assert!(decode(&stored[..52]).is_none());
    }
}
