//! Finds a channel in the data directories of an import, and chooses the files from which each log is read.
//!
//! The directories of several nodes have replicas of the same log, which may end at different offsets. The
//! import reads the replica with the newest segment, and then the records that other replicas have after its
//! end. It fails if two replicas have different records that no checkpoint proves to be committed, because only
//! their raft logs could tell which records count. The operator can then choose to omit such records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_engine::directory::lock;
use tidelog_engine::encryption::WrappedKey;
use tidelog_engine::offline::{self, DumpItem, Durability, LogFiles, OfflineError};
use tidelog_engine::replica::{Checkpoint, EntryId, LogState};
use tidelog_engine::storage::{DirectoryLock, Storage};
use tidelog_state::audit::is_audit_log;
use tidelog_state::channels::ChannelState;
use tidelog_state::checkpoint::{Positions, UncoveredChanges};
use tidelog_state::command::LOGS_PER_ENTRY_MAX;
use tidelog_state::machine::{ApplyError, Catalogue};
use tidelog_state::splits::{split_checkpoint, splits_in};
use tidelog_wire::batch::{BatchHeader, BatchLimits, StoredBatch};
use tidelog_wire::ids::{Chain, Generation, GroupId, LogId, Offset, Partition, RaftIndex};
use tidelog_wire::lengths::narrow;

use super::reading::SkippedPart;
use super::{Choices, UnprovenPolicy};
use crate::copy::by_master;
use crate::error::{OperationError, Result};

/// Data directories that no process uses.
pub struct Source {
    pub(super) storage: Arc<dyn Storage>,
    dirs: Vec<PathBuf>,
    logs: Vec<LogFiles>,
    /// What the newest checkpoints know. An embedded engine has neither channels nor cursors.
    states: BTreeMap<LogId, LogState>,
    /// For the same logs: the last entry of that checkpoint, and the leader epoch of term 0.
    covered: BTreeMap<LogId, (RaftIndex, i32)>,
    pub(super) catalogue: Option<Catalogue>,
    pub(super) positions: Vec<Positions>,
    /// What only the raft log may have, for the directory of each node.
    uncovered: Vec<(PathBuf, UncoveredChanges)>,
    _held: Vec<Box<dyn DirectoryLock>>,
}

/// Where a log of the source begins.
pub(super) struct LogBeginning {
    pub(super) log: LogId,
    pub(super) offset: Offset,
    /// The chain there.
    pub(super) chain: Chain,
    /// Whether the chain is unknown, because the beginning is damaged.
    pub(super) is_broken: bool,
    /// The end in the newest checkpoint.
    pub(super) known_end: Offset,
    /// In the order of their offsets. Empty if the log has no records, or if no directory has them.
    pub(super) stretches: Vec<Stretch>,
}

/// The offsets of a log that are read from one of its copies.
pub(super) struct Stretch {
    pub(super) files: LogFiles,
    offsets: Range<Offset>,
}

impl Stretch {
    /// All that a copy has from the offset `from` on.
    pub(super) fn new(files: &LogFiles, from: Offset) -> Self {
        Self { files: files.clone(), offsets: from..Offset(u64::MAX) }
    }

    /// Passes what it has from the offset `from` on to `out`.
    pub(super) fn dump(
        &self,
        storage: &dyn Storage,
        from: Offset,
        out: &mut dyn FnMut(DumpItem<'_>) -> ControlFlow<()>,
    ) -> Result<(), OfflineError> {
        let wanted = from.max(self.offsets.start)..self.offsets.end;
        if wanted.is_empty() {
            return Ok(());
        }
        offline::dump(storage, &self.files, &wanted, &mut |_| {}, out)
    }
}

impl Source {
    /// Locks the directories with these absolute paths, and reads their checkpoints. For the directory of a node,
    /// `read_raft_log` returns [`uncovered`](tidelog_node::unsafe_recovery::survey::uncovered), or why it cannot.
    ///
    /// # Errors
    /// A process uses one, or it is no data directory.
    pub fn open(
        storage: Arc<dyn Storage>,
        dirs: Vec<PathBuf>,
        read_raft_log: impl Fn(&Path) -> Result<UncoveredChanges, String>,
    ) -> Result<Self> {
        let mut held = Vec::new();
        let mut uncovered = Vec::new();
        let mut logs = Vec::<LogFiles>::new();
        let mut checkpoints = Vec::new();
        for dir in &dirs {
            let refused = |why: String| OperationError::BadSource { path: dir.clone(), why };
            held.push(lock::take(storage.as_ref(), dir).map_err(|error| refused(error.to_string()))?);
            let found = offline::find(storage.as_ref(), dir)?;
            let is_node = found.logs.iter().any(|files| files.consensus && files.is_identified)
                || found.checkpoints.iter().any(|checkpoint| !checkpoint.state.is_empty());
            if is_node {
                let unread = |why| UncoveredChanges { unread: Some(why), ..UncoveredChanges::default() };
                uncovered.push((dir.clone(), read_raft_log(dir).unwrap_or_else(unread)));
            }

            // Logs that only a checkpoint has are listed without files. The file of a new log is empty until its first
            // record.
            let has_records = |files: &LogFiles| files.segments.iter().any(|segment| segment.len > 0);
            logs.extend(found.logs.into_iter().filter(has_records));
            checkpoints.extend(found.checkpoints);
        }

        let mut source = Self {
            storage,
            dirs,
            logs,
            states: BTreeMap::new(),
            covered: BTreeMap::new(),
            catalogue: None,
            positions: Vec::new(),
            uncovered,
            _held: held,
        };

        for checkpoint in
            newest_of_each_group(checkpoints).map_err(|error| source.refused(error.to_string()))?
        {
            source.add(checkpoint.group, checkpoint)?;
        }
        Ok(source)
    }

    fn add(&mut self, group: GroupId, checkpoint: Checkpoint) -> Result<()> {
        let unread = |why: String| format!("its checkpoint of raft group {group} cannot be read: {why}");
        let applied = checkpoint.applied.index;
        self.covered.extend(checkpoint.logs.iter().map(|log| (log.log, (applied, log.config.epoch_base))));
        if checkpoint.logs.iter().any(|log| self.states.contains_key(&log.log)) {
            let moved: BTreeSet<LogId> = checkpoint.logs.iter().map(|log| log.log).collect();
            for ancestor in &mut self.positions {
                ancestor.retain_logs(|log| !moved.contains(&log));
            }
        }

        self.states.extend(checkpoint.logs.into_iter().map(|log| (log.log, log.state)));
        if checkpoint.state.is_empty() {
            // An embedded engine has neither channels nor cursors.
        } else if group == GroupId::META {
            let decoded = Catalogue::decode(&checkpoint.state);
            self.catalogue = Some(decoded.map_err(|fault| self.refused(unread(fault.to_string())))?);
        } else {
            let decoded = Positions::decode(&checkpoint.state);
            self.positions.push(decoded.map_err(|fault| self.refused(unread(fault.to_string())))?);
        }
        Ok(())
    }

    fn refused(&self, why: String) -> OperationError {
        OperationError::BadSource { path: self.dirs.first().cloned().unwrap_or_default(), why }
    }

    /// The channel to import: the one that was named, that the nodes called `channel`, or the only one of a client.
    pub(super) fn generation(&self, channel: &str, wanted: Option<Generation>) -> Result<Generation> {
        let found: BTreeSet<Generation> =
            self.logs.iter().filter_map(|files| files.log).map(|log| log.generation).collect();
        let catalogue = self.catalogue.as_ref();
        let named = catalogue.and_then(|catalogue| catalogue.channel(channel));
        let named = named.filter(|channel| channel.state == ChannelState::Active);
        let describe = |generation: &Generation| {
            let name = catalogue.and_then(|catalogue| catalogue.name_of(*generation));
            name.map_or_else(|| generation.to_string(), |name| format!("{generation} ({name})"))
        };
        let all = || found.iter().map(describe).collect::<Vec<_>>().join(", ");
        let of_clients: Vec<Generation> = found.iter().copied().filter(|one| !is_audit_log(*one)).collect();

        match (wanted.or(named.map(|channel| channel.generation)), found.first()) {
            (_, None) => Err(self.refused("it has no log".to_owned())),
            (Some(chosen), _) if found.contains(&chosen) => Ok(chosen),
            (Some(chosen), _) => {
                Err(self.refused(format!("it has no log of generation {chosen}; it has: {}", all())))
            }
            (None, _) if let [only] = of_clients.as_slice() => Ok(*only),
            (None, _) => {
                Err(self.refused(format!("it has several channels, name one with --generation: {}", all())))
            }
        }
    }

    /// Where the partitions of a channel begin. If damage may be skipped, also those of which nothing is left, which
    /// it adds to `skipped`.
    pub(super) fn begins(
        &self,
        generation: Generation,
        choices: Choices,
        skipped: &mut Vec<SkippedPart>,
    ) -> Result<Vec<LogBeginning>> {
        let known = self.catalogue.as_ref().and_then(|catalogue| catalogue.channel_of(generation));
        let in_raft_logs = self.uncovered.iter().flat_map(|(_, found)| found.last_frames.keys().copied());
        let logs = self.logs.iter().filter_map(|files| files.log).chain(in_raft_logs);
        let last = logs.filter(|log| log.generation == generation).max();
        let seen = last.map_or(0, |last| narrow(u64::from(last.partition.get())).saturating_add(1));
        let partitions = seen.max(known.map_or(0, |channel| channel.groups.len()));
        if partitions > LOGS_PER_ENTRY_MAX {
            return Err(self.refused(format!("generation {generation} has {partitions} partitions")));
        }

        let mut begins = Vec::with_capacity(partitions);
        for partition in (0_u32..).map(Partition).take(partitions) {
            let log = LogId { generation, partition };
            let (begin, missing) = self.begin(log, choices)?;
            skipped.extend(missing);
            skipped.extend(self.only_in_raft_log(&begin, choices)?);
            begins.push(begin);
        }
        Ok(begins)
    }

    /// The keys of a channel, from the catalogue and from the intact key files of all directories.
    pub(super) fn keys(&self, generation: Generation) -> Result<Vec<WrappedKey>> {
        let mut keys: BTreeSet<_> =
            self.catalogue.iter().flat_map(|known| known.keys_of(generation)).copied().collect();
        for files in
            self.logs.iter().filter(|files| files.log.is_some_and(|log| log.generation == generation))
        {
            keys.extend(files.key_files(self.storage.as_ref())?.keys);
        }
        Ok(by_master(&keys))
    }

    /// What the copy may lack, because only a raft log has it.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.uncovered.iter().flat_map(|(dir, UncoveredChanges { moves_readers, unread, .. })| {
            let dir = dir.display();
            let next = "start it and stop it cleanly";
            let readers = moves_readers.then(|| {
                format!(
                    "the node of {dir} has moved cursors, consumer groups or queues since its last checkpoint, so readers \
                     of the copy may get records again: {next}"
                )
            });

            let unread = unread.as_ref().map(|why| {
                format!(
                    "unless the node of {dir} was stopped cleanly, the copy may lack its newest acknowledged records: \
                     {next}, or name the directories of other nodes too. Its raft log cannot be read: {why}"
                )
            });
            readers.into_iter().chain(unread)
        })
    }

    /// The end of a log that is missing, if a raft log has a later batch or commit than the copies that are read.
    fn only_in_raft_log(&self, begin: &LogBeginning, choices: Choices) -> Result<Option<SkippedPart>> {
        let log = begin.log;
        let covered = self.covered.get(&begin.log);
        let lasts =
            self.uncovered.iter().filter_map(|(dir, found)| Some((*found.last_frames.get(&log)?, dir)));
        let lasts = lasts.filter(|(last, _)| covered.is_none_or(|(applied, _)| *applied < last.index));
        let Some((last, dir)) = lasts.max_by_key(|(last, _)| (last.term, last.index)) else {
            return Ok(None);
        };
        let last_copied = self.uncovered.iter().filter_map(|(_, found)| found.last_copied.get(&log)).max();
        let mut is_reached = false;

        for Stretch { files, .. } in &begin.stretches {
            let mut take = |dumped: DumpItem<'_>| {
                if let DumpItem::Batch { raft_index, bytes, .. } = dumped
                    && let Ok(header) = BatchHeader::parse(&bytes)
                    && let Ok(to) =
                        u64::try_from(header.base_offset.saturating_add(header.last_offset_delta.into()))
                    && Some(&Offset(to)) >= last_copied
                {
                    is_reached |=
                        reaches(raft_index, header.leader_epoch, covered.map(|(_, base)| *base), last);
                }
                ControlFlow::Continue(())
            };
            let wanted = checkpoint_end(files).map_or(Offset::ZERO, |(end, _)| end)..Offset(u64::MAX);
            offline::dump(self.storage.as_ref(), files, &wanted, &mut |_| {}, &mut take)?;
        }

        if is_reached {
            return Ok(None);
        }

        let may_skip = choices.skip_damaged || choices.unproven == Some(UnprovenPolicy::Omit);
        let why = format!(
            "only the raft log of {} has entry {last}, a batch or a commit that may have been acknowledged: start the node, \
             let it catch up and stop it cleanly, or name the directories of other nodes too",
            dir.display()
        );
        self.missing(log, None, &why, may_skip).map(Some)
    }

    /// Refuses if one of these logs has a record whose commit its files cannot prove.
    pub(super) fn refuse_unproven(&self, begins: &[LogBeginning]) -> Result<()> {
        let mut found = Vec::new();
        for LogBeginning { log, offset, stretches, .. } in begins {
            for stretch in stretches {
                let Some(from) = stretch.files.unproven_from else { continue };
                let from = from.max(*offset).max(stretch.offsets.start);
                let mut take = |dumped: DumpItem<'_>| match dumped {
                    DumpItem::Batch { .. } => {
                        found.push(format!("{log:#} from offset {from} on"));
                        ControlFlow::Break(())
                    }
                    DumpItem::Removed { .. } | DumpItem::Damage(_) => ControlFlow::Continue(()),
                };
                stretch.dump(self.storage.as_ref(), from, &mut take)?;
            }
        }

        if found.is_empty() {
            return Ok(());
        }

        Err(self.refused(format!(
            "no checkpoint proves that its last records were committed ({}): stop the node cleanly before you copy it, \
             or choose `--unproven take` or `--unproven omit`",
            found.join(", ")
        )))
    }

    /// Where a log begins, and which records before that are missing.
    fn begin(&self, log: LogId, choices: Choices) -> Result<(LogBeginning, Option<SkippedPart>)> {
        let skip_missing = choices.skip_damaged;
        let state = self.states.get(&log).cloned().unwrap_or_default();
        let begin = LogBeginning {
            log,
            offset: state.end,
            chain: state.chain,
            is_broken: false,
            known_end: state.end,
            stretches: self.stretches(log, choices)?,
        };

        let Some(Stretch { files, .. }) = begin.stretches.first() else {
            let is_known = self.states.contains_key(&log);
            // An embedded engine writes nothing for a log without records.
            let is_embedded = self.catalogue.is_none() && !self.logs.iter().any(|files| files.consensus);
            let is_empty = if is_known { state.start == state.end } else { is_embedded };
            if is_empty {
                return Ok((begin, None));
            }

            let offsets = is_known.then_some([state.start.get(), state.end.get()]);
            let why = "no directory has its records: name those of other nodes too";
            // With another chain than in the source, nobody takes the copy for a whole one.
            let begin = LogBeginning { chain: Chain(0), ..begin };
            return Ok((begin, Some(self.missing(log, offsets, why, skip_missing)?)));
        };

        let Some((offset, chain)) = files.begin(self.storage.as_ref(), state.start) else {
            let why = "its first segment has no valid header: repair it from a copy";
            self.missing(log, None, why, skip_missing)?;
            // Reading reports the damage.
            let offset = files.segments.first().map_or(Offset::ZERO, |first| first.base);
            return Ok((LogBeginning { offset, chain: Chain(0), is_broken: true, ..begin }, None));
        };

        let archived =
            self.positions.iter().find_map(|positions| positions.marks.get(&log)?.archived_from.as_ref());
        let missing = match archived.filter(|from| **from < offset) {
            Some(from) => {
                let why = "only the archive has its oldest records: copy the channel with `tidelog restore`";
                Some(self.missing(log, Some([from.get(), offset.get()]), why, skip_missing)?)
            }
            None => None,
        };
        Ok((LogBeginning { offset, chain, ..begin }, missing))
    }

    fn copies(&self, log: LogId) -> impl Iterator<Item = &LogFiles> {
        self.logs.iter().filter(move |files| files.log == Some(log))
    }

    /// The newest copy of a log, and what other copies have after its end. A node with an older checkpoint may have more.
    ///
    /// Fails if two copies have different unproven records. Only their raft logs could tell which are committed. Also fails
    /// if a copy has later records, but no chain proves that they continue the known ones.
    fn stretches(&self, log: LogId, choices: Choices) -> Result<Vec<Stretch>> {
        let Some(newest) = self.newest(log) else { return Ok(Vec::new()) };
        let mut stretches = Vec::new();
        let mut last = Stretch::new(newest, Offset::ZERO);
        let counts = |other: &&LogFiles| {
            let are_proven = newest.unproven_from.is_none() && other.unproven_from.is_none();
            other.dir != newest.dir && (are_proven || choices.unproven != Some(UnprovenPolicy::Omit))
        };
        let others: Vec<_> = self.copies(log).filter(counts).collect();

        if others.is_empty() {
            return Ok(vec![last]);
        }

        let storage = self.storage.as_ref();
        let checkpoint = checkpoint_end(newest);
        let proven = checkpoint.map_or(Offset::ZERO, |(end, _)| end);
        let mut known = self.tail(newest, proven)?;
        for other in others {
            let tail = self.tail(other, proven)?;
            let one = last.files.dir.display();
            let another = other.dir.display();
            match compare(&known, &tail, proven) {
                Comparison::NothingNew => continue,
                Comparison::Longer => {}
                Comparison::Differs(offset) => {
                    return Err(self.refused(format!(
                        "{one} and {another} have different records at offset {offset}, and no checkpoint proves which \
                         were committed: name only one of their nodes, or choose `--unproven omit`"
                    )));
                }
            }

            let end =
                known.values().next_back().copied().or(checkpoint).or_else(|| newest.begin(storage, proven));
            let is_shared = |end: &(Offset, Chain)| {
                tail.values().any(|found| found == end) || other.begin(storage, end.0) == Some(*end)
            };
            let Some((from, _)) = end.filter(is_shared) else {
                return Err(self.refused(format!(
                    "{another} has later records than {one}, but no intact batch proves that they continue its log: \
                     repair them with `tidelog segment repair`, or name only one of their nodes"
                )));
            };

            last.offsets.end = from;
            stretches.push(std::mem::replace(&mut last, Stretch::new(other, from)));
            known.extend(tail);
        }

        stretches.push(last);
        Ok(stretches)
    }

    /// The valid batches of a copy, from the last one before the offset `proven` on.
    fn tail(&self, files: &LogFiles, proven: Offset) -> Result<Tail> {
        let mut tail = Tail::new();
        let wanted = Offset(proven.get().saturating_sub(1))..Offset(u64::MAX);
        let mut take = |dumped: DumpItem<'_>| {
            if let DumpItem::Batch { bytes, chain, .. } = dumped
                && let Ok(batch) = StoredBatch::parse(bytes, BatchLimits::CAP)
                && let Some(base) = batch.base_offset()
                && let Some(last) = batch.last_offset()
            {
                tail.insert(base, (last.plus(1), chain));
            }
            ControlFlow::Continue(())
        };
        offline::dump(self.storage.as_ref(), files, &wanted, &mut |_| {}, &mut take)?;
        Ok(tail)
    }

    /// The copy of a log with the newest segment, and then with the newest checkpoint.
    fn newest(&self, log: LogId) -> Option<&LogFiles> {
        self.copies(log).max_by_key(|files| {
            let known = checkpoint_end(files).map_or(Offset::ZERO, |(end, _)| end);
            files.segments.last().map(|last| (last.base, known, last.len))
        })
    }

    /// Records that are missing, unless that is an error.
    fn missing(
        &self,
        log: LogId,
        offsets: Option<[u64; 2]>,
        why: &str,
        may_skip: bool,
    ) -> Result<SkippedPart> {
        if !may_skip {
            return Err(self.refused(format!("{log:#}: {why}, or skip it with --skip-damaged")));
        }

        let file = self.dirs.first().cloned().unwrap_or_default();
        Ok(SkippedPart { log: log.to_string(), offsets, file, why: why.to_owned() })
    }

    /// The log start, if a checkpoint has it. Older records may still be in the files.
    pub(super) fn start(&self, log: LogId) -> Option<Offset> {
        self.states.get(&log).map(|state| state.start)
    }
}

/// The newest checkpoint of each raft group, by raft index. So a raft group that a split has created (a child)
/// follows each ancestor whose checkpoint still has the child's logs. An older checkpoint of a parent also
/// counts for its later children, because no directory may have one of their own.
fn newest_of_each_group(mut all: Vec<Checkpoint>) -> Result<Vec<Checkpoint>, ApplyError> {
    let mut chosen: Vec<Checkpoint> = Vec::new();
    while let Some(group) = all.iter().map(|known| known.group).min() {
        let mut older: Vec<_> = all.extract_if(.., |known| known.group == group).collect();
        older.sort_by_key(|known| known.applied.index);
        let Some(newest) = older.pop() else { break };
        for split in splits_in(&newest).iter().filter(|split| split.plan.child > group) {
            if let Some(before) = older.iter_mut().rfind(|known| known.applied.index < split.entry.index) {
                all.push(split_checkpoint(before, split)?);
            }
        }
        chosen.insert(chosen.partition_point(|known| known.applied.index <= newest.applied.index), newest);
    }
    Ok(chosen)
}

/// Whether a frame is that of the entry `last` or of a later one. A replaced leader may have written frames ahead for
/// higher indexes. Only a log in a checkpoint, which has its `epoch_base`, can have those. Copies have no epoch above it.
fn reaches(index: RaftIndex, leader_epoch: i32, epoch_base: Option<i32>, last: EntryId) -> bool {
    let term = epoch_base.filter(|base| leader_epoch > *base).and_then(|base| leader_epoch.checked_sub(base));
    index >= last.index
        && term.is_none_or(|term| u64::try_from(term).is_ok_and(|term| term >= last.term.get()))
}

/// The end of a copy in its own checkpoint, and the chain there.
const fn checkpoint_end(files: &LogFiles) -> Option<(Offset, Chain)> {
    match &files.known {
        Durability::Checkpoint { state, .. } => Some((state.end, state.chain)),
        Durability::Nothing | Durability::Unnamed => None,
    }
}

/// The last batches of a copy: the base offset of each, its end, and the chain there.
type Tail = BTreeMap<Offset, (Offset, Chain)>;

/// What another copy of a log adds to a known one.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    /// It has no further batch, or it contradicts a record that is proven.
    NothingNew,
    /// It has later batches, and contradicts no known one.
    Longer,
    /// It has another batch at this offset.
    Differs(Offset),
}

/// Compares the tails of two copies. The records of `known` before the offset `proven` are committed.
fn compare(known: &Tail, other: &Tail, proven: Offset) -> Comparison {
    let last_proven = known.range(..proven).next_back().zip(other.range(..proven).next_back());
    if last_proven.is_some_and(|(one, another)| one != another) {
        return Comparison::NothingNew;
    }

    let differing = other.iter().find(|&(base, end)| known.get(base).is_some_and(|found| found != end));
    match differing {
        Some((base, _)) => Comparison::Differs(*base),
        None if other.range(proven..).next_back().map(|(base, _)| base) > known.keys().next_back() => {
            Comparison::Longer
        }
        None => Comparison::NothingNew,
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Term;

    use super::*;

    /// The longest copy may be that of a replaced leader.
    #[test]
    fn a_longer_copy_counts_only_if_it_continues_the_known_one() {
        let tail = |batches: &[(u64, u64)]| -> Tail {
            batches.iter().map(|&(base, chain)| (Offset(base), (Offset(base + 1), Chain(chain)))).collect()
        };
        let known = tail(&[(3, 30), (5, 50)]);
        let with = |other: &[(u64, u64)]| compare(&known, &tail(other), Offset(5));
        assert_eq!(with(&[(3, 30), (5, 50), (6, 60)]), Comparison::Longer);
        assert_eq!(with(&[(3, 30), (5, 51), (7, 71)]), Comparison::Differs(Offset(5)));
        assert_eq!(with(&[(4, 41), (7, 71)]), Comparison::NothingNew);
        assert_eq!(with(&[(3, 30), (5, 50)]), Comparison::NothingNew);
        assert_eq!(with(&[]), Comparison::NothingNew);
    }

    /// Regression: the frame of a replaced entry passed for a batch of the next leader that only the raft log had.
    #[test]
    fn a_frame_of_an_earlier_leader_does_not_reach_an_entry() {
        let last = EntryId { index: RaftIndex(11), term: Term(3) };
        let frames = [(12, 7), (11, 8), (10, 8), (11, 0)];
        let found = frames.map(|(index, epoch)| reaches(RaftIndex(index), epoch, Some(5), last));
        assert_eq!(found, [false, true, false, true]);
    }
}
