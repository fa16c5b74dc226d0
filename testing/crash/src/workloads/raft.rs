//! The raft log of a server on raft-engine: synced and unsynced batches for several raft groups,
//! replaced suffixes, compaction, deleted and reused files, a cleared group, a full disk, and shrinks.
//!
//! Every write is one atomic batch, and the writes are ordered. So after a crash, the raft log must
//! equal its state after some write, at least after the last synced one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft::eraftpb::{Entry, HardState};
use tidelog_consensus::raft_log::{
    EngineLogOptions, GroupLog, GroupWrite, InstallChange, InstallMark, RaftLog, RaftLogError, Span,
};
use tidelog_engine::storage::Storage;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use crate::raft_files::{self, RecordedLog};
use crate::scenario::{Breach, Result, Scenario, holds};

const GROUPS: [GroupId; 3] = [GroupId(0), GroupId(1), GroupId(2)];

/// Small files, so that the workload creates, reuses and deletes several. One recovery thread,
/// because two threads could truncate torn tails in either order. The name of a state counts
/// operations, so the order must not change.
pub(super) const OPTIONS: EngineLogOptions = EngineLogOptions {
    file_bytes: 4 << 10,
    purge_bytes: 8 << 10,
    prefill_bytes: 0,
    recovery_threads: 1,
    secret: Some(1),
};

pub(super) fn dir() -> &'static Path {
    Path::new("/data/raft")
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Writes entries of the given size for a group.
    Write { group: usize, entries: u64, bytes: usize, sync: bool },
    /// Replaces the last `back` entries with entries of a new term.
    Replace { group: usize, back: u64, entries: u64, sync: bool },
    /// Writes entries for all groups in one batch.
    All { bytes: usize, sync: bool },
    /// Sets or removes an install mark.
    Mark { group: usize, set: bool },
    /// Compacts a group to its last `left` entries.
    Compact { group: usize, left: u64 },
    /// Deletes unused files.
    Purge,
    /// Copies the kept entries to a new file, and frees all other files. It must have enough to free.
    Shrink,
    /// Removes all data of a group.
    Clear { group: usize },
    /// Writes an entry to a full disk. The write must fail. Afterwards the disk has free space
    /// again.
    Full { group: usize, bytes: usize },
    /// A clean shutdown and a new start.
    Restart,
}

/// A workload of the raft log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Raft {
    pub(super) name: &'static str,
    pub(super) steps: &'static [Step],
    pub(super) options: EngineLogOptions,
}

/// Content of the raft log for one group.
#[derive(Clone, Debug, Default, PartialEq)]
struct GroupContents {
    entries: Vec<Entry>,
    hard_state: HardState,
    install: Option<InstallMark>,
}

type Model = BTreeMap<GroupId, GroupContents>;

/// Reports a new guarantee.
type GuaranteeSink<'a> = &'a dyn Fn(Guarantee);

/// The possible contents of the raft log: the state after each write.
#[derive(Clone, Debug)]
pub(super) struct Guarantee {
    /// Starts with the state after the last durable write.
    row: Vec<Arc<Model>>,
    writes: u64,
}

impl Default for Guarantee {
    fn default() -> Self {
        Self { row: vec![Arc::new(Model::new())], writes: 0 }
    }
}

impl Guarantee {
    fn last(&self) -> Model {
        self.row.last().map_or_else(Model::new, |model| Model::clone(model))
    }

    fn asked(&mut self, model: Model) {
        self.writes = self.writes.saturating_add(1);
        self.row.push(Arc::new(model));
    }

    fn durable(&mut self) {
        let before = self.row.len().saturating_sub(1);
        self.row.drain(..before);
    }
}

fn entry(group: GroupId, index: u64, term: u64, bytes: usize) -> Entry {
    let text = format!("entry {index} of term {term} in group {group};");
    let data: Vec<u8> = text.bytes().cycle().take(bytes.max(text.len())).collect();
    Entry { index, term, data: data.into(), ..Entry::default() }
}

fn apply(model: &mut Model, write: &GroupWrite) {
    let held = model.entry(write.group).or_default();
    if write.clear {
        *held = GroupContents::default();
    }
    if let Some(first) = write.entries.first() {
        held.entries.retain(|entry| entry.index < first.index);
        held.entries.extend(write.entries.iter().cloned());
    }
    if let Some(state) = &write.hard_state {
        held.hard_state = state.clone();
    }

    match write.install {
        InstallChange::Keep => {}
        InstallChange::Set(mark) => held.install = Some(mark),
        InstallChange::Remove => held.install = None,
    }
}

fn group(number: usize) -> GroupId {
    GROUPS.get(number).copied().unwrap_or(GroupId(0))
}

/// The next entries of a group, which replace its last `back` entries.
fn next(model: &Model, group: GroupId, back: u64, entries: u64, bytes: usize) -> GroupWrite {
    let held = model.get(&group);
    let last = held.and_then(|held| held.entries.last());
    let (last, term) = last.map_or((0, 1), |entry| (entry.index, entry.term));
    let term = if back > 0 { term.saturating_add(1) } else { term };
    let first = last.saturating_sub(back).saturating_add(1);
    let entries: Vec<Entry> =
        (first..first.saturating_add(entries)).map(|index| entry(group, index, term, bytes)).collect();
    let hard_state = HardState { term, vote: 1, commit: first.saturating_sub(1), ..HardState::default() };
    GroupWrite { entries, hard_state: Some(hard_state), ..GroupWrite::new(group) }
}

fn write(
    log: &dyn RaftLog,
    guarantee: &mut Guarantee,
    writes: &[GroupWrite],
    sync: bool,
    tell: GuaranteeSink<'_>,
) -> Result<()> {
    let mut model = guarantee.last();
    for write in writes {
        apply(&mut model, write);
    }

    guarantee.asked(model);
    tell(guarantee.clone());
    log.write(writes, sync).map_err(Breach::by("write the raft log"))?;
    if sync {
        guarantee.durable();
        tell(guarantee.clone());
    }
    Ok(())
}

fn step(log: &dyn RaftLog, guarantee: &mut Guarantee, step: Step, tell: GuaranteeSink<'_>) -> Result<()> {
    let model = guarantee.last();
    match step {
        Step::Write { group: number, entries, bytes, sync } => {
            let next = next(&model, group(number), 0, entries, bytes);
            write(log, guarantee, &[next], sync, tell)
        }
        Step::Replace { group: number, back, entries, sync } => {
            let next = next(&model, group(number), back, entries, 60);
            write(log, guarantee, &[next], sync, tell)
        }
        Step::All { bytes, sync } => {
            let all = GROUPS.map(|group| next(&model, group, 0, 1, bytes));
            write(log, guarantee, &all, sync, tell)
        }
        Step::Mark { group: number, set } => {
            let mark = InstallMark { index: RaftIndex(3), term: Term(1), digest: 7 };
            let install = if set { InstallChange::Set(mark) } else { InstallChange::Remove };
            let mark = GroupWrite { install, ..GroupWrite::new(group(number)) };
            write(log, guarantee, &[mark], true, tell)
        }
        Step::Compact { group: number, left } => {
            // A compaction follows a checkpoint.
            log.confirm_entries().map_err(Breach::by("write a summary"))?;
            guarantee.durable();

            let group = group(number);
            let mut model = model;
            let held = model.entry(group).or_default();
            let last = held.entries.last().map_or(0, |entry| entry.index);
            let first_kept = last.saturating_sub(left).saturating_add(1);
            held.entries.retain(|entry| entry.index >= first_kept);
            guarantee.asked(model);
            tell(guarantee.clone());
            log.compact(group, RaftIndex(first_kept)).map_err(Breach::by("compact the raft log"))
        }
        Step::Purge => {
            log.purge().map_err(Breach::by("purge the raft log"))?;
            // The purge syncs all written data before it deletes a file.
            guarantee.durable();
            tell(guarantee.clone());
            Ok(())
        }
        Step::Shrink => {
            log.shrink(u64::MAX).map_err(Breach::by("shrink the raft log"))?;
            // A shrink that copies the entries also syncs them.
            guarantee.durable();
            tell(guarantee.clone());
            let left = log.disk_bytes();
            holds(left < 3 * OPTIONS.file_bytes, || format!("a shrink has left {left} bytes"))
        }
        Step::Clear { group: number } => {
            let clear = GroupWrite { clear: true, ..GroupWrite::new(group(number)) };
            write(log, guarantee, &[clear], true, tell)
        }
        Step::Full { .. } | Step::Restart => Ok(()),
    }
}

/// Writes to a full disk, and expects an error.
fn refuse(running: &RecordedLog, write: GroupWrite) -> Result<()> {
    running.full.store(true, Ordering::Relaxed);
    let answer = running.log.write(&[write], true);
    running.full.store(false, Ordering::Relaxed);
    holds(matches!(answer, Err(RaftLogError::Full { .. })), || {
        format!("a write on a full disk was answered with {answer:?}")
    })
}

fn read(log: &dyn RaftLog, group: GroupId) -> Result<GroupContents> {
    let GroupLog { span, hard_state, install, .. } =
        log.load(group).map_err(Breach::by(&format!("load group {group}")))?;
    let entries = match span {
        None => Vec::new(),
        Some(Span { first, last }) => {
            let end = RaftIndex(last.get().saturating_add(1));
            log.entries(group, first, end, u64::MAX)
                .map_err(Breach::by(&format!("read the entries of group {group}")))?
        }
    };
    Ok(GroupContents { entries, hard_state, install })
}

fn shown(model: &Model) -> String {
    let groups = model.iter().map(|(group, held)| {
        let ends = held.entries.first().zip(held.entries.last());
        let ends = ends.map(|(first, last)| (first.index, last.index, last.term));
        format!("group {group}: (first, last, term) {ends:?}, {:?}", held.install)
    });
    groups.collect::<Vec<_>>().join("; ")
}

impl Raft {
    fn start(&self, storage: &Arc<dyn Storage>) -> Result<RecordedLog> {
        raft_files::open(storage, dir(), self.options)
    }
}

impl Scenario for Raft {
    type Guarantee = Guarantee;
    type Process = RecordedLog;

    fn name(&self) -> &'static str {
        self.name
    }

    fn work(&self, storage: &Arc<dyn Storage>, tell: GuaranteeSink<'_>) -> Result<()> {
        let mut guarantee = Guarantee::default();
        let mut running = self.start(storage)?;
        for one in self.steps {
            if let Step::Full { group: number, bytes } = *one {
                refuse(&running, next(&guarantee.last(), group(number), 0, 1, bytes))?;
            } else if matches!(one, Step::Restart) {
                (running, guarantee) = self.restart(running, storage, &guarantee, tell)?;
            } else {
                step(running.log.as_ref(), &mut guarantee, *one, tell)?;
            }
        }
        Ok(())
    }

    fn open(&self, storage: &Arc<dyn Storage>, guarantee: &Guarantee) -> Result<(RecordedLog, Guarantee)> {
        let running = self.start(storage)?;
        let mut found = Model::new();
        for group in GROUPS {
            let held = read(running.log.as_ref(), group)?;
            if held != GroupContents::default() {
                found.insert(group, held);
            }
        }

        let is_it = |model: &Model| {
            model.iter().filter(|(_, held)| **held != GroupContents::default()).eq(found.iter())
        };
        holds(guarantee.row.iter().any(|model| is_it(model)), || {
            let last = guarantee.row.last().map_or_else(String::new, |model| shown(model));
            let durable = guarantee.row.first().map_or_else(String::new, |model| shown(model));
            format!(
                "the raft log matches no state since the last synced write: {}; synced: {durable}; \
                 last written: {last}",
                shown(&found)
            )
        })?;
        Ok((running, Guarantee { row: vec![Arc::new(found)], writes: guarantee.writes }))
    }

    fn continue_work(
        &self,
        held: &mut RecordedLog,
        guarantee: &Guarantee,
        tell: GuaranteeSink<'_>,
    ) -> Result<Guarantee> {
        let mut guarantee = guarantee.clone();
        step(held.log.as_ref(), &mut guarantee, Step::All { bytes: 30, sync: false }, tell)?;
        step(
            held.log.as_ref(),
            &mut guarantee,
            Step::Write { group: 1, entries: 2, bytes: 300, sync: true },
            tell,
        )?;
        Ok(guarantee)
    }

    /// Each start writes a new batch, so no file of raft-engine stays unchanged.
    fn is_steady(&self, _path: &Path) -> bool {
        false
    }
}
