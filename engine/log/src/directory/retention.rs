//! Decides when a segment file may be deleted.
//!
//! A trim (a request to remove the records below an offset) or the removal of a log releases files: the log
//! no longer uses them. But somebody else may still need them. A restart may fall back to an older checkpoint
//! that has these files, and a snapshot may be copying them. So **no file is unlinked while a kept checkpoint
//! or a pin names it**. A pin is a guard that a caller holds as long as it needs the files.
//!
//! The disk has no list of released files. They are the files below the start of their log, and on a node
//! also the files of removed logs. After a restart, the engine derives them again from the checkpoints and
//! the directories.
//!
//! The raft log may only refer to a batch in a segment file instead of storing the batch itself
//! (`crate::log::writing::ahead`). A restart from a checkpoint then needs such batches too, although they are
//! newer than the checkpoint. So if a checkpoint is older than the last reference in the raft log of its raft
//! group, it names all files of its logs from their start on.
//!
//! There is one exception: a checkpoint does not keep files whose records the raft group has removed while
//! this replica was behind (`crate::replica::obsolete`).
//!
//! Files are never unlinked with the lock held. They are first recorded as being unlinked. Operations that
//! rely on the existing files (opening a log, pinning files, moving a fetched file into a log) wait until the
//! unlinking has ended. Appends, reads, trims and checkpoints do not wait.
//!
//! Not here: the unlinking (`super::unlinking`), and removed embedded logs (`crate::embedded::removal`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeBounds, RangeInclusive};

use tidelog_wire::ids::{GroupId, LogId, Offset, RaftIndex};

use crate::checkpoint::store::KEPT;
use crate::checkpoint::{Checkpoint, EntryId, LogState};
use crate::locks::{Condvar, Mutex, MutexGuard, PoisonError, locked};
use crate::storage::Position;
use crate::storage::open_files::SegmentKey;

/// What one kept checkpoint names.
#[derive(Clone, Debug)]
struct KeptCheckpoint {
    entry: EntryId,
    logs: BTreeMap<LogId, (Offset, Offset)>,
    covered: BTreeMap<LogId, CoveredPart>,
}

/// The part of a log that a checkpoint covers. A later checkpoint has a greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CoveredPart {
    /// The offset below which all segments were sealed.
    pub(crate) sealed_end: Offset,
    /// The end of the frames in the segment that begins there. Zero if there was none.
    pub(crate) active_position: Position,
    /// The log end.
    pub(crate) end: Offset,
}

impl CoveredPart {
    fn of(state: &LogState) -> Self {
        Self { sealed_end: state.sealed_end(), active_position: state.active_position, end: state.end }
    }
}

/// What a pin names.
#[derive(Clone, Debug)]
pub(crate) enum PinTarget {
    /// Single files.
    Files(Vec<SegmentKey>),
    /// For each log, every file that overlaps this range.
    Ranges(BTreeMap<LogId, (Offset, Offset)>),
    /// For each log, the segment and the position of the last frame that its recovery must keep.
    Frames(BTreeMap<LogId, (Offset, Position)>),
}

impl PinTarget {
    /// The files that a checkpoint names.
    pub(crate) fn by_checkpoint(checkpoint: &Checkpoint) -> Self {
        Self::Ranges(ranges(checkpoint))
    }

    fn names(&self, (log, base): SegmentKey, end: Offset) -> bool {
        match self {
            Self::Files(keys) => keys.contains(&(log, base)),
            Self::Ranges(logs) => reaches_into(logs, (log, base), end),
            Self::Frames(_) => false,
        }
    }

    fn names_log(&self, log: LogId) -> bool {
        match self {
            Self::Files(keys) => keys.iter().any(|(pinned, _)| *pinned == log),
            Self::Ranges(logs) => logs.contains_key(&log),
            Self::Frames(logs) => logs.contains_key(&log),
        }
    }

    fn frame_of(&self, log: LogId) -> Option<(Offset, Position)> {
        match self {
            Self::Files(_) | Self::Ranges(_) => None,
            Self::Frames(logs) => logs.get(&log).copied(),
        }
    }
}

/// The logs in a checkpoint with their start and end offsets.
fn ranges(checkpoint: &Checkpoint) -> BTreeMap<LogId, (Offset, Offset)> {
    checkpoint.logs.iter().map(|log| (log.log, (log.state.start, log.state.end))).collect()
}

pub(super) fn all_of(log: LogId) -> RangeInclusive<SegmentKey> {
    (log, Offset::ZERO)..=(log, Offset(u64::MAX))
}

fn reaches_into(logs: &BTreeMap<LogId, (Offset, Offset)>, (log, base): SegmentKey, end: Offset) -> bool {
    logs.get(&log).is_some_and(|(start, named_end)| *start < end && base < *named_end)
}

#[derive(Debug, Default)]
struct RetentionState {
    /// Kept checkpoints of each raft group, newest first.
    named: BTreeMap<GroupId, Vec<KeptCheckpoint>>,
    /// The last entry of each raft group whose batch only a segment has.
    referred: BTreeMap<GroupId, RaftIndex>,
    /// The offset below which no replica needs the records of a log, whatever the checkpoints of this one say.
    obsolete: BTreeMap<LogId, Offset>,
    pins: BTreeMap<u64, PinTarget>,
    next_pin: u64,
    /// Files to unlink as soon as nothing names them, with their end offset.
    released: BTreeMap<SegmentKey, Offset>,
    /// Logs found on disk that have not been opened.
    unopened: BTreeSet<LogId>,
    /// A checkpoint could not be read, so the files that it names are unknown.
    has_unreadable_checkpoint: bool,
    /// Raft groups with a checkpoint that failed to be written but may exist on disk. The files that it names
    /// may have no other reference.
    writes_in_doubt: BTreeSet<GroupId>,
    /// Files that are being unlinked.
    unlinking: BTreeMap<SegmentKey, Offset>,
    /// Keeps all logs that were not opened, because a snapshot installation is unfinished.
    unopened_held: bool,
}

/// File retention of an engine.
#[derive(Debug, Default)]
pub(crate) struct FileRetention {
    state: Mutex<RetentionState>,
    /// Notified when files were unlinked.
    unlinked: Condvar,
}

impl FileRetention {
    /// Locks the state. Waits first until no file for which `concern` returns true is being
    /// unlinked.
    fn after_unlinking(
        &self,
        concern: impl Fn(SegmentKey, Offset) -> bool,
    ) -> MutexGuard<'_, RetentionState> {
        let mut state = locked(&self.state);
        while state.unlinking.iter().any(|(key, end)| concern(*key, *end)) {
            state = self.unlinked.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state
    }

    /// Registers a kept checkpoint that was found or written. Returns the entries of the
    /// checkpoints to keep, newest first.
    pub(crate) fn named(&self, checkpoint: &Checkpoint, kept: usize) -> Vec<EntryId> {
        let logs = ranges(checkpoint);
        let mut state = locked(&self.state);
        state.writes_in_doubt.remove(&checkpoint.group);

        let known = state.named.entry(checkpoint.group).or_default();
        known.retain(|named| named.entry != checkpoint.applied);
        let covered = checkpoint.logs.iter().map(|log| (log.log, CoveredPart::of(&log.state))).collect();
        known.push(KeptCheckpoint { entry: checkpoint.applied, logs, covered });
        known.sort_by_key(|named| Reverse(named.entry));
        known.truncate(kept);
        known.iter().map(|named| named.entry).collect()
    }

    /// The offset below which every kept checkpoint has only sealed segments of the log. `None` if one of them
    /// does not have the log, or cannot be read.
    pub(crate) fn sealed_end(&self, log: LogId) -> Option<Offset> {
        self.covered(log).map(|covered| covered.sealed_end)
    }

    /// The part of the log that every kept checkpoint covers. `None` as for [`FileRetention::sealed_end`].
    pub(crate) fn covered(&self, log: LogId) -> Option<CoveredPart> {
        locked(&self.state).covered(log)
    }

    /// Whether a pin names the file that ends at `end`.
    pub(crate) fn is_pinned(&self, key: SegmentKey, end: Offset) -> bool {
        locked(&self.state).is_pinned(key, end)
    }

    /// The offset below which the newest checkpoint has only sealed segments of the log. `None` if it lacks the log.
    pub(crate) fn newest_sealed_end(&self, log: LogId) -> Option<Offset> {
        let state = locked(&self.state);
        state.named.values().find_map(|kept| Some(kept.first()?.covered.get(&log)?.sealed_end))
    }

    /// Registers that the raft log of `group` refers to the frame of this entry.
    pub(crate) fn refer(&self, group: GroupId, index: RaftIndex) {
        let mut state = locked(&self.state);
        let last = state.referred.entry(group).or_default();
        *last = index.max(*last);
    }

    /// Registers that no replica needs the records of `log` below `end`.
    pub(crate) fn declare_obsolete(&self, log: LogId, end: Offset) {
        let mut state = locked(&self.state);
        let known = state.obsolete.entry(log).or_default();
        *known = end.max(*known);
    }

    /// Registers that no record of `log` is obsolete any more.
    pub(crate) fn end_obsolete(&self, log: LogId) {
        locked(&self.state).obsolete.remove(&log);
    }

    /// The part of `range` that is not obsolete. It may be empty.
    pub(crate) fn without_obsolete(&self, log: LogId, range: Range<Offset>) -> Range<Offset> {
        let obsolete_end = locked(&self.state).obsolete.get(&log).copied().unwrap_or_default();
        range.start.max(obsolete_end).min(range.end)..range.end
    }

    /// Begins to replace a segment by a compacted one. `None` if a pin names it, or if a kept checkpoint has it
    /// as the segment that takes appends.
    pub(crate) fn begin_replacement(&self, (log, base): SegmentKey, end: Offset) -> Option<Replacement<'_>> {
        let mut state = locked(&self.state);
        let key = (log, base);
        let is_busy = state.is_pinned(key, end)
            || state.unlinking.contains_key(&key)
            || state.released.contains_key(&key)
            || state.covered(log).is_none_or(|covered| end > covered.sealed_end);
        if is_busy {
            return None;
        }

        state.unlinking.insert(key, end);
        Some(Replacement { retention: self, key })
    }

    /// Forgets a raft group that has no checkpoints any more.
    pub(crate) fn forget(&self, group: GroupId) {
        let mut state = locked(&self.state);
        state.named.remove(&group);
        state.referred.remove(&group);
        state.writes_in_doubt.remove(&group);
    }

    /// The entries of the kept checkpoints of a raft group, newest first.
    pub(crate) fn kept(&self, group: GroupId) -> Vec<EntryId> {
        locked(&self.state).named.get(&group).into_iter().flatten().map(|named| named.entry).collect()
    }

    /// Forgets all checkpoints of a raft group but those that are `kept`.
    pub(crate) fn retain(&self, group: GroupId, kept: impl Fn(EntryId) -> bool) {
        if let Some(known) = locked(&self.state).named.get_mut(&group) {
            known.retain(|named| kept(named.entry));
        }
    }

    /// Registers that a checkpoint of the raft group failed to be written but may exist. Nothing is
    /// unlinked until one succeeds.
    pub(crate) fn mark_write_in_doubt(&self, group: GroupId) {
        locked(&self.state).writes_in_doubt.insert(group);
    }

    /// Registers that a checkpoint could not be read. It may name logs that were not opened, so
    /// these are kept.
    pub(crate) fn mark_unreadable_checkpoint(&self) {
        locked(&self.state).has_unreadable_checkpoint = true;
    }

    /// Sets whether all logs that were not opened are kept, whatever the checkpoints name.
    pub(crate) fn hold_unopened(&self, held: bool) {
        locked(&self.state).unopened_held = held;
    }

    /// The kept checkpoints that name `log`.
    pub(crate) fn naming(&self, log: LogId) -> Vec<(GroupId, EntryId)> {
        let state = locked(&self.state);
        let groups = state.named.iter();
        groups
            .flat_map(|(group, known)| known.iter().map(|named| (*group, named)))
            .filter(|(_, named)| named.logs.contains_key(&log))
            .map(|(group, named)| (group, named.entry))
            .collect()
    }

    /// Whether the log was found on disk and has not been opened.
    pub(crate) fn is_unopened(&self, log: LogId) -> bool {
        locked(&self.state).unopened.contains(&log)
    }

    pub(crate) fn found_on_disk(&self, logs: &[LogId]) {
        locked(&self.state).unopened.extend(logs);
    }

    /// Registers that a log is being opened. Its files are no longer released.
    pub(crate) fn opened(&self, log: LogId) {
        let mut state = self.after_unlinking(|(unlinking, _), _| unlinking == log);
        state.unopened.remove(&log);
        let of_log: Vec<SegmentKey> = state.released.range(all_of(log)).map(|(key, _)| *key).collect();
        for key in of_log {
            state.released.remove(&key);
        }
    }

    /// Releases files of a log, given by base and end offset. They are unlinked once nothing names
    /// them.
    pub(crate) fn release_files(&self, log: LogId, files: &[(Offset, Offset)]) {
        let mut state = locked(&self.state);
        state.released.extend(files.iter().map(|(base, end)| ((log, *base), *end)));
    }

    /// Registers that these files are in use again and that their logs are known.
    pub(crate) fn spare(&self, keys: &[SegmentKey]) {
        let mut state = self.after_unlinking(|unlinking, _| keys.contains(&unlinking));
        for key in keys {
            state.released.remove(key);
            state.unopened.remove(&key.0);
        }
    }

    /// Keeps the named files until [`FileRetention::unpin`] with the returned number.
    pub(super) fn pin(&self, pinned: PinTarget) -> u64 {
        let mut state = self.after_unlinking(|unlinking, end| pinned.names(unlinking, end));
        let number = state.next_pin;
        state.next_pin = number.wrapping_add(1);
        state.pins.insert(number, pinned);
        number
    }

    /// The segment and the position of the last pinned frame of a log.
    pub(crate) fn pinned_frame(&self, log: LogId) -> Option<(Offset, Position)> {
        locked(&self.state).pins.values().filter_map(|pinned| pinned.frame_of(log)).max()
    }

    pub(super) fn unpin(&self, number: u64) {
        let removed = locked(&self.state).pins.remove(&number);
        debug_assert!(removed.is_some(), "each pin ends once");
    }

    /// Logs on disk that were not opened and that no kept checkpoint and no pin names. Empty if
    /// this cannot be determined.
    pub(crate) fn orphans(&self) -> Vec<LogId> {
        let state = locked(&self.state);
        state.unopened.iter().filter(|log| state.is_orphan(**log)).copied().collect()
    }

    /// Takes the released files that nothing names. The caller unlinks them and reports each one.
    /// Skips files that another thread is unlinking, since a new file may get the same name before
    /// a second thread reaches it.
    pub(super) fn take_due(&self, keys: impl RangeBounds<SegmentKey>) -> FilesToUnlink<'_> {
        let mut state = locked(&self.state);
        let due: Vec<(SegmentKey, Offset)> = state
            .released
            .range(keys)
            .filter(|(key, end)| !state.unlinking.contains_key(*key) && !state.must_stay(**key, **end))
            .map(|(key, end)| (*key, *end))
            .collect();

        for (key, end) in &due {
            state.released.remove(key);
            state.unlinking.insert(*key, *end);
        }
        FilesToUnlink { retention: self, files: due }
    }

    /// Finishes the unlinking of a file. If it failed, `stays` is the end offset of the file, which
    /// is released again.
    pub(super) fn unlink_done(&self, key: SegmentKey, stays: Option<Offset>) {
        let mut state = locked(&self.state);
        let taken = state.unlinking.remove(&key);
        debug_assert!(taken.is_some(), "a file is unlinked or replaced only by the thread that has taken it");
        if let Some(end) = stays {
            state.released.insert(key, end);
        }
        drop(state);
        self.unlinked.notify_all();
    }

    /// Like [`FileRetention::release_files`], but only if the log is still an orphan. A thread that opens the log
    /// registers it first. It then finds a stable set of files: either all of them or those that
    /// remain.
    pub(crate) fn release_orphan(&self, log: LogId, files: &[(Offset, Offset)]) {
        let mut state = locked(&self.state);
        if state.is_orphan(log) {
            state.released.extend(files.iter().map(|(base, end)| ((log, *base), *end)));
        }
    }
}

/// The replacement of a segment file. Nobody can pin the file meanwhile.
pub(crate) struct Replacement<'a> {
    retention: &'a FileRetention,
    key: SegmentKey,
}

impl Drop for Replacement<'_> {
    fn drop(&mut self) {
        self.retention.unlink_done(self.key, None);
    }
}

/// Files taken for unlinking. If a panic drops this early, the remaining files are released again.
pub(super) struct FilesToUnlink<'a> {
    retention: &'a FileRetention,
    pub(super) files: Vec<(SegmentKey, Offset)>,
}

impl Drop for FilesToUnlink<'_> {
    fn drop(&mut self) {
        for (key, end) in self.files.drain(..) {
            self.retention.unlink_done(key, Some(end));
        }
    }
}

impl RetentionState {
    fn is_pinned(&self, key: SegmentKey, end: Offset) -> bool {
        self.pins.values().any(|pinned| pinned.names(key, end))
    }

    fn covered(&self, log: LogId) -> Option<CoveredPart> {
        if !self.writes_in_doubt.is_empty() {
            return None;
        }

        let of_group = |kept: &&Vec<KeptCheckpoint>| kept.iter().any(|named| named.logs.contains_key(&log));
        // An unreadable checkpoint no longer matters once there are two newer ones.
        let kept = self
            .named
            .values()
            .find(of_group)
            .filter(|kept| !self.has_unreadable_checkpoint || kept.len() >= KEPT)?;
        kept.iter().map(|named| named.covered.get(&log).copied()).min().flatten()
    }

    fn is_orphan(&self, log: LogId) -> bool {
        let named = || self.named.values().flatten().any(|named| named.logs.contains_key(&log));
        let pinned = || self.pins.values().any(|pinned| pinned.names_log(log));
        let known = !self.has_unreadable_checkpoint && !self.unopened_held;
        known && self.unopened.contains(&log) && !named() && !pinned()
    }

    fn must_stay(&self, key: SegmentKey, end: Offset) -> bool {
        let is_obsolete = self.obsolete.get(&key.0).is_some_and(|obsolete_end| end <= *obsolete_end);
        let is_named = || self.named.values().flatten().any(|named| reaches_into(&named.logs, key, end));
        !self.writes_in_doubt.is_empty()
            || (!is_obsolete && (is_named() || self.may_be_referred(key.0, end)))
            || self.is_pinned(key, end)
    }

    /// Whether a kept checkpoint may need a file of `log` that ends at `end`, for a later reference.
    fn may_be_referred(&self, log: LogId, end: Offset) -> bool {
        self.referred.iter().any(|(group, last)| {
            let mut before =
                self.named.get(group).into_iter().flatten().filter(|named| named.entry.index < *last);
            before.any(|named| named.logs.get(&log).is_some_and(|(start, _)| *start < end))
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    /// Regression: two snapshot installations were interrupted. Finishing the first wrote a
    /// checkpoint. The engine then treated the files of the second as those of an unknown log.
    #[test]
    fn unopened_logs_stay_while_they_are_held() {
        let log = LogId { generation: Generation(7), partition: Partition(0) };
        let keep = FileRetention::default();
        keep.found_on_disk(&[log]);
        keep.hold_unopened(true);
        assert!(keep.orphans().is_empty());
        keep.hold_unopened(false);
        assert_eq!(keep.orphans(), [log]);
    }

    /// Regression: a slow trim was unlinking a list of files. Meanwhile a removal released one of
    /// them again, unlinked it, and the log was opened anew. The trim then unlinked the new file of
    /// the same name.
    #[test]
    fn a_file_that_is_being_unlinked_is_not_taken_again() {
        let log = LogId { generation: Generation(7), partition: Partition(0) };
        let keep = FileRetention::default();
        let file = (Offset(0), Offset(5));
        keep.release_files(log, &[file]);

        let mut first = keep.take_due(..);
        keep.release_files(log, &[file]);
        assert!(keep.take_due(..).files.is_empty(), "the first caller has not unlinked it yet");
        assert_eq!(first.files.pop(), Some(((log, file.0), file.1)));
        keep.unlink_done((log, file.0), None);

        let again = keep.take_due(..).files.len();
        assert_eq!(again, 1, "released again, so it is taken again");
        keep.opened(log);
        assert!(keep.take_due(..).files.is_empty(), "not after the log is opened");
    }

    /// Regression: after a panic during unlinking, opening the log waited forever.
    #[test]
    fn files_left_by_a_panic_do_not_block_an_opening() {
        let log = LogId { generation: Generation(7), partition: Partition(0) };
        let keep = FileRetention::default();
        keep.release_files(log, &[(Offset(0), Offset(5))]);
        drop(keep.take_due(..));
        keep.opened(log);
        assert!(locked(&keep.state).unlinking.is_empty());
    }
}
