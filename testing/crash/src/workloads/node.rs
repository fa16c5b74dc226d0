//! Raft log, segments and checkpoints of one raft group together, as in a node without a network.
//!
//! The workload writes entries to the raft log in synced batches and applies them to the segments.
//! Only checkpoints sync the segments. After a checkpoint, the raft log can be compacted up to the
//! older of the two kept checkpoints, and files that neither checkpoint names can be deleted. Votes
//! have their own file. After any crash, checkpoint and raft log together must allow a replay
//! without a gap, and the replay must produce the state that the entries define.
//!
//! The index of an entry determines its content. So it also determines the content of every log
//! after the entry was applied.
//!
//! With [`Node::writes_once`], frames are written ahead and the raft log stores references, in the order of a node's
//! log writer. Each leader also leaves an uncommitted entry, which the next leader replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use ::raft::eraftpb::{Entry, HardState};
use bytes::Bytes;
use tidelog_consensus::core::SnapshotInstallation;
use tidelog_consensus::raft_log::{GroupWrite, RaftLog, ResolvingLog, Span, UnsyncedFrames, store_batches};
use tidelog_consensus::votes::{Vote, Votes};
use tidelog_engine::directory::Options;
use tidelog_engine::log::{AppendStamp, LogWriter};
use tidelog_engine::replica::{
    Checkpoint, Engine, EntryId, LogCheckpoint, LogConfig, Members, ProducerTable,
};
use tidelog_engine::storage::Storage;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, RaftIndex, ReplicaId, Term, TimestampMs};

use super::embedded::{is_steady, log};
use super::records::{LogGuarantee, batch};
use super::{install, raft};
use crate::raft_files::{self, RecordedLog};
use crate::scenario::{Breach, Result, Scenario, data, holds};

pub(super) const GROUP: GroupId = GroupId(1);
const CONFIG: LogConfig = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };
/// Frames are written ahead only into a segment that has space for them.
const CONFIG_ONCE: LogConfig = LogConfig { segment_bytes: 4 << 10, ..CONFIG };
const A: LogId = log(7, 0);
const B: LogId = log(7, 1);
/// Next generation of the name of A.
const A_AGAIN: LogId = log(9, 0);
/// The entry that closes A. The next entry opens the new generation.
const CLOSES: u64 = 19;
/// A term begins at each multiple of this index.
const TERM_ENTRIES: u64 = 12;

enum Command {
    Open(LogId),
    Append(LogId, Box<Batch>, AppendStamp),
    Trim(LogId),
    Close(LogId),
}

pub(super) fn term(index: u64) -> Term {
    Term(index.div_euclid(TERM_ENTRIES).saturating_add(1))
}

fn command(index: u64) -> Result<Command> {
    let a = if index > CLOSES { A_AGAIN } else { A };
    Ok(match index {
        1 => Command::Open(A),
        2 => Command::Open(B),
        CLOSES => Command::Close(A),
        _ if index == CLOSES.saturating_add(1) => Command::Open(A_AGAIN),
        _ if index.is_multiple_of(9) => Command::Trim(a),
        _ if index.is_multiple_of(14) => Command::Trim(B),
        _ => {
            let bytes = usize::try_from(index.wrapping_mul(937).wrapping_rem(2_300)).unwrap_or(0);
            append(if index.is_multiple_of(3) { B } else { a }, index, term(index), bytes)?
        }
    })
}

fn append(log: LogId, index: u64, term: Term, bytes: usize) -> Result<Command> {
    let stamp = AppendStamp {
        raft_index: RaftIndex(index),
        append_time: TimestampMs(i64::try_from(index).unwrap_or(0)),
        leader_epoch: LeaderEpoch(i32::try_from(term.get()).unwrap_or(0)),
        chain: None,
    };
    Ok(Command::Append(log, Box::new(batch(index, 1, bytes)?), stamp))
}

/// The entry as the raft log returns it.
fn entry(index: u64, term: Term, command: &Command) -> Entry {
    let data = match command {
        Command::Append(_, batch, _) => Batch::clone(batch).into_bytes(),
        Command::Open(_) | Command::Trim(_) | Command::Close(_) => Bytes::from(format!("entry {index}")),
    };
    Entry { index, term: term.get(), data, ..Entry::default() }
}

/// The uncommitted entry of the leader before the one whose term begins at `index`.
fn replaced(index: u64) -> Result<(Entry, Command)> {
    let term = term(index.saturating_sub(1));
    let command = append(B, index, term, 700)?;
    Ok((entry(index, term, &command), command))
}

/// Expected content of the logs after the entries up to `applied`.
fn logs_at(applied: u64) -> Result<BTreeMap<LogId, LogGuarantee>> {
    let mut logs: BTreeMap<LogId, LogGuarantee> = BTreeMap::new();
    for index in 1..=applied {
        match command(index)? {
            Command::Open(log) => drop(logs.insert(log, LogGuarantee::default())),
            Command::Append(log, batch, stamp) => {
                logs.entry(log).or_default().send(&batch, stamp.leader_epoch);
            }
            Command::Trim(log) => {
                let log = logs.entry(log).or_default();
                log.ask_start(log.middle());
                log.start_raised();
            }
            Command::Close(log) => drop(logs.remove(&log)),
        }
    }

    for log in logs.values_mut() {
        log.all_durable();
    }
    Ok(logs)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) name: &'static str,
    /// Number of batches of entries.
    pub(super) rounds: u64,
    /// After this batch, the node installs a snapshot with this many entries.
    pub(super) installs: Option<(u64, u64)>,
    /// Whether the raft log gets references to frames that are written ahead.
    pub(super) writes_once: bool,
}

/// Reports a new guarantee.
type GuaranteeSink<'a> = &'a dyn Fn(Guarantee);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Guarantee {
    /// Written entries, and synced ones.
    asked: u64,
    durable: u64,
    /// Last entry of the newest acknowledged checkpoint.
    checkpoint: u64,
    vote_asked: u64,
    vote: u64,
    /// Last entry of a snapshot that the node may have switched to. 0 if there is none.
    installed: u64,
}

impl Guarantee {
    /// The node is about to mark a snapshot up to `to`. The next start may find it installed.
    pub(super) fn installing(&mut self, to: u64) {
        self.installed = to;
        self.asked = self.asked.max(to);
    }

    /// The snapshot is marked, so the installation can no longer be undone.
    pub(super) fn marked(&mut self, to: u64) {
        self.durable = to;
        self.checkpoint = to;
    }
}

pub(super) struct RunningNode {
    // Must be closed before the engine.
    writers: BTreeMap<LogId, LogWriter>,
    pub(super) engine: Arc<Engine>,
    pub(super) raft: RecordedLog,
    votes: Votes,
    applied: u64,
    /// Last entries of the kept checkpoints, oldest first.
    checkpoints: Vec<u64>,
    /// Bytes of the batches that were written once since the start. `None` if all are written twice.
    written_once_bytes: Option<u64>,
}

impl RunningNode {
    const fn config(&self) -> LogConfig {
        if self.written_once_bytes.is_some() { CONFIG_ONCE } else { CONFIG }
    }

    /// Opens the logs of a checkpoint at the positions in it.
    fn open_logs(&mut self, newest: Option<&Checkpoint>) -> Result<()> {
        for log in newest.iter().flat_map(|newest| &newest.logs) {
            let opened = self.engine.open_log(log.log, log.config, Some(&log.state));
            let (writer, _) = opened.map_err(Breach::by(&format!("open log {}", log.log)))?;
            self.writers.insert(log.log, writer);
        }
        Ok(())
    }

    /// Reopens the node at its newest checkpoint.
    fn reopened(self) -> Result<Self> {
        let mut running = self;
        let loaded = running.engine.load_checkpoint(GROUP).map_err(Breach::by("load the checkpoint"))?;
        let newest = loaded.map(|loaded| loaded.newest);
        running.open_logs(newest.as_ref())?;
        running.applied = newest.map_or(0, |newest| newest.applied.index.get());
        running.checkpoints.push(running.applied);
        Ok(running)
    }

    fn apply(&mut self, index: u64) -> Result<()> {
        let failed = |doing: &str| format!("apply entry {index}: {doing}");
        if index.is_multiple_of(TERM_ENTRIES) {
            let epoch = LeaderEpoch(i32::try_from(term(index).get()).unwrap_or(0));
            for writer in self.writers.values_mut() {
                writer.begin_epoch(epoch).map_err(Breach::by(&failed("begin the term")))?;
            }
        }

        match command(index)? {
            Command::Open(log) => {
                let (writer, _) = self
                    .engine
                    .open_log(log, self.config(), None)
                    .map_err(Breach::by(&failed("open the log")))?;
                self.writers.insert(log, writer);
            }
            Command::Append(log, batch, stamp) => {
                let writer = self.writer(log)?;
                writer.append(&batch, stamp).map_err(Breach::by(&failed("append")))?;
            }
            Command::Trim(log) => {
                let to = logs_at(index)?.get(&log).map(LogGuarantee::start).unwrap_or_default();
                self.writer(log)?.set_log_start(to).map_err(Breach::by(&failed("trim")))?;
            }
            Command::Close(log) => {
                self.writers.remove(&log);
                self.engine.remove_log(log).map_err(Breach::by(&failed("remove the log")))?;
            }
        }

        self.applied = index;
        Ok(())
    }

    fn writer(&mut self, log: LogId) -> Result<&mut LogWriter> {
        self.writers.get_mut(&log).ok_or_else(|| Breach(format!("log {log} is not open")))
    }

    /// Writes ahead the appends to each log, up to the first other command for it.
    fn write_ahead(&mut self, commands: &[Command]) -> Result<UnsyncedFrames> {
        let mut written = UnsyncedFrames::default();
        let mut changed = BTreeSet::new();
        let mut batches: BTreeMap<LogId, Vec<(&Batch, AppendStamp)>> = BTreeMap::new();
        for command in commands {
            match command {
                Command::Append(log, ..) if changed.contains(log) => {}
                Command::Append(log, batch, stamp) => {
                    batches.entry(*log).or_default().push((&**batch, *stamp));
                }
                Command::Open(log) | Command::Trim(log) | Command::Close(log) => {
                    changed.insert(*log);
                }
            }
        }

        for (log, batches) in batches {
            let writer = self.writer(log)?;
            // The frame of a replaced entry stays until apply cuts it.
            if writer.ahead().is_empty() {
                writer.write_ahead(&batches).map_err(Breach::by("write frames ahead"))?;
                written.add(GROUP, writer);
            }
        }
        Ok(written)
    }

    /// Makes the `entries` of these `commands` durable.
    fn persist(&mut self, entries: Vec<Entry>, commands: &[Command]) -> Result<()> {
        let term = entries.last().map_or(0, |last| last.term);
        let hard_state = HardState { term, vote: 1, commit: self.applied, ..HardState::default() };
        let mut writes = [GroupWrite { entries, hard_state: Some(hard_state), ..GroupWrite::new(GROUP) }];
        if let Some(before) = self.written_once_bytes {
            let written = self.write_ahead(commands)?;
            let bytes = written.refer(&self.engine, &mut writes).map_err(Breach::by("refer to frames"))?;
            self.written_once_bytes = Some(before.saturating_add(bytes));
        }
        self.raft.log.write(&writes, true).map_err(Breach::by("write the raft log"))
    }

    /// The raft log with whole entries for its references.
    fn resolved(&self) -> ResolvingLog {
        let stored = Arc::clone(&self.raft.log);
        ResolvingLog::new(stored, Arc::clone(self.engine.storage()), data())
    }

    /// Replaces the references above the checkpoint by whole entries, as a node does before it opens its logs.
    fn store_batches(&self) -> Result<()> {
        let log = self.resolved();
        let held = log.load(GROUP).map_err(Breach::by("load the raft log"))?;
        let stored = store_batches(&self.engine, &log, GROUP, &held, RaftIndex(self.applied));
        holds(stored.map_err(Breach::by("store batches"))?, || "no space for the batches".to_owned())
    }

    /// Writes the next `count` entries with one sync, and applies them.
    pub(super) fn entries(
        &mut self,
        guarantee: &mut Guarantee,
        count: u64,
        tell: GuaranteeSink<'_>,
    ) -> Result<()> {
        let first = self.applied.saturating_add(1);
        let last = self.applied.saturating_add(count);
        guarantee.asked = guarantee.asked.max(last);
        tell(*guarantee);

        let commands = (first..=last).map(command).collect::<Result<Vec<_>>>()?;
        let entries =
            (first..=last).zip(&commands).map(|(index, command)| entry(index, term(index), command));
        self.persist(entries.collect(), &commands)?;
        guarantee.durable = last;
        tell(*guarantee);
        (first..=last).try_for_each(|index| self.apply(index))
    }

    fn vote(&mut self, guarantee: &mut Guarantee, tell: GuaranteeSink<'_>) -> Result<()> {
        let now = term(self.applied);
        guarantee.vote_asked = now.get();
        tell(*guarantee);
        let vote = Vote { group: GROUP, replica: ReplicaId(1), term: now, vote: Some(ReplicaId(1)) };
        self.votes.record(&[vote]).map_err(Breach::by("record a vote"))?;
        guarantee.vote = now.get();
        tell(*guarantee);
        Ok(())
    }

    /// Writes a checkpoint of all applied entries, and deletes data that no kept checkpoint needs.
    pub(super) fn checkpoint(
        &mut self,
        guarantee: &mut Guarantee,
        tell: GuaranteeSink<'_>,
    ) -> Result<Checkpoint> {
        let applied = EntryId { index: RaftIndex(self.applied), term: term(self.applied) };
        let logs = self.writers.iter().map(|(log, writer)| LogCheckpoint {
            log: *log,
            config: self.config(),
            state: writer.state(),
            producers: ProducerTable::new(),
            damage: writer.damage(),
            compacted: tidelog_engine::log::compaction::CompactionProgress::default(),
            closed: false,
        });

        let checkpoint = Checkpoint {
            group: GROUP,
            applied,
            last_durable: applied,
            apply_version: 1,
            members: Members::default(),
            logs: logs.collect(),
            state: Bytes::new(),
        };

        for writer in self.writers.values() {
            writer.sync_target().run().map_err(Breach::by("sync the segments"))?;
        }

        self.engine.write_checkpoint(&checkpoint).map_err(Breach::by("write the checkpoint"))?;
        guarantee.checkpoint = self.applied;
        tell(*guarantee);
        self.checkpoints.push(self.applied);

        let older = self.checkpoints.len().checked_sub(2).and_then(|at| self.checkpoints.get(at));
        if let Some(older) = older {
            let first_kept = RaftIndex(older.saturating_add(1));
            self.raft.log.compact(GROUP, first_kept).map_err(Breach::by("compact the raft log"))?;
            self.raft.log.purge().map(drop).map_err(Breach::by("purge the raft log"))?;
        }
        Ok(checkpoint)
    }

    /// Checks that no file is left of a removed log when no kept checkpoint names the log. A power
    /// failure may bring files back; the next checkpoint deletes them.
    fn check_removed(&self) -> Result<()> {
        let kept = self.checkpoints.iter().rev().take(2);
        if self.checkpoints.len() < 2 || kept.copied().any(|index| index < CLOSES) {
            return Ok(());
        }

        let dir = data().join(format!("logs/{}/{}", A.generation, A.partition));
        match self.engine.storage().list(&dir) {
            Ok(files) => holds(files.is_empty(), || format!("files of removed log {A} are left: {files:?}")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(Breach(format!("list what is left of log {A}: {error}"))),
        }
    }

    /// Checks the raft log and the checkpoints against the guarantee. Returns the last committed entry
    /// of the raft log.
    fn check_raft(&self, guarantee: &Guarantee, older: Option<u64>) -> Result<u64> {
        let log = self.resolved();
        let held = log.load(GROUP).map_err(Breach::by("load the raft log"))?;
        let Some(Span { first, last }) = held.span else {
            // Only the switch to a snapshot removes all entries.
            holds(self.applied == guarantee.installed && guarantee.durable <= self.applied, || {
                format!("the raft log is empty at a checkpoint at {}, after {guarantee:?}", self.applied)
            })?;
            return Ok(self.applied);
        };

        // A checkpoint from before the switch has no following entries.
        let older = older.filter(|older| *older >= guarantee.installed || self.applied < guarantee.installed);
        let needed = older.unwrap_or(self.applied).min(self.applied);
        holds(first.get() <= needed.saturating_add(1), || {
            format!(
                "a gap: the kept checkpoints are at {needed} and {}, the raft log begins at {first}",
                self.applied
            )
        })?;

        let end = RaftIndex(last.get().saturating_add(1));
        let mut entries =
            log.entries(GROUP, first, end, u64::MAX).map_err(Breach::by("read the raft log"))?;
        let is_replaced =
            last.get().is_multiple_of(TERM_ENTRIES) && entries.last() == Some(&replaced(last.get())?.0);
        if is_replaced {
            entries.pop();
        }

        let last = RaftIndex(last.get().saturating_sub(u64::from(is_replaced)));
        holds(last.get() >= guarantee.durable && last.get() <= guarantee.asked, || {
            format!("the raft log ends at {last}, expected {guarantee:?}")
        })?;
        holds(last.get() >= self.applied, || {
            format!("the checkpoint at {} is ahead of {last}", self.applied)
        })?;
        for (found, index) in entries.iter().zip(first.get()..) {
            let written = entry(index, term(index), &command(index)?);
            holds(*found == written, || format!("entry {index} differs from the written one"))?;
        }
        Ok(last.get())
    }
}

impl Scenario for Node {
    type Guarantee = Guarantee;
    type Process = RunningNode;

    fn name(&self) -> &'static str {
        self.name
    }

    fn work(&self, storage: &Arc<dyn Storage>, tell: GuaranteeSink<'_>) -> Result<()> {
        let mut guarantee = Guarantee::default();
        let (mut running, _) = self.open(storage, &guarantee)?;
        for round in 1..=self.rounds {
            let next = running.applied.saturating_add(1);
            if self.writes_once && next.is_multiple_of(TERM_ENTRIES) {
                let (entry, command) = replaced(next)?;
                running.persist(vec![entry], &[command])?;
            }

            running.entries(&mut guarantee, round.wrapping_rem(3).saturating_add(1), tell)?;
            if round.is_multiple_of(4) {
                running.vote(&mut guarantee, tell)?;
            }
            if round.is_multiple_of(3) {
                running.checkpoint(&mut guarantee, tell)?;
            }
            if let Some((_, to)) = self.installs.filter(|(after, _)| *after == round) {
                let marked = install::fetch_and_mark(&running, storage, &mut guarantee, to, tell)?;
                running.writers.clear();
                install::switch(&running.engine, &running.raft, &marked)?;
                running = running.reopened()?;
            }

            if round == 8 {
                holds(running.written_once_bytes != Some(0), || "no batch was written once".to_owned())?;
                (running, guarantee) = self.restart(running, storage, &guarantee, tell)?;
            }
        }
        Ok(())
    }

    fn open(&self, storage: &Arc<dyn Storage>, guarantee: &Guarantee) -> Result<(RunningNode, Guarantee)> {
        // With one thread, the syncs of several logs have the same order in every run.
        let options = Options { reserve_bytes: 0, open_threads: 1, ..Options::new(TimestampMs(1)) };
        let engine =
            Engine::open(Arc::clone(storage), data(), options).map_err(Breach::by("open the engine"))?;
        let (votes, found) = Votes::open(storage.as_ref(), data()).map_err(Breach::by("open the votes"))?;
        let raft = raft_files::open(storage, raft::dir(), raft::OPTIONS)?;
        let held = raft.log.load(GROUP).map_err(Breach::by("load the raft log"))?;
        if let Some(mark) = held.install {
            let marked = SnapshotInstallation { group: GROUP, mark, hard_state: held.hard_state };
            install::switch(&engine, &raft, &marked)?;
        }

        let loaded = engine.load_checkpoint(GROUP).map_err(Breach::by("load the checkpoint"))?;
        let (newest, older) = loaded.map_or((None, None), |loaded| (Some(loaded.newest), loaded.older));
        let applied = newest.as_ref().map_or(0, |newest| newest.applied.index.get());
        let older = older.map(|entry| entry.index.get());
        holds(applied >= guarantee.checkpoint, || {
            format!("the newest checkpoint is at {applied}, but one at {} was reported", guarantee.checkpoint)
        })?;

        let checkpoints = older.into_iter().chain([applied]).filter(|index| *index > 0).collect();
        let writers = BTreeMap::new();
        let written_once_bytes = self.writes_once.then_some(0);
        let mut running =
            RunningNode { writers, engine, raft, votes, applied, checkpoints, written_once_bytes };
        let last = running.check_raft(guarantee, older)?;
        let vote = found.votes.get(&GROUP).map_or(0, |vote| vote.term.get());
        holds(found.damage.is_empty() && vote >= guarantee.vote && vote <= guarantee.vote_asked, || {
            format!("a vote in term {vote}, damage {:?}, after {guarantee:?}", found.damage)
        })?;

        let known = running.raft.log.load(GROUP).map_err(Breach::by("load the raft log"))?.hard_state.term;
        holds(vote <= known, || format!("a vote in term {vote}; the raft log knows term {known} only"))?;
        running.store_batches()?;
        running.open_logs(newest.as_ref())?;
        (applied.saturating_add(1)..=last).try_for_each(|index| running.apply(index))?;
        for (log, expected) in logs_at(last)? {
            drop(expected.check(&running.writer(log)?.reader())?);
        }

        let shown = Guarantee {
            asked: last,
            durable: last,
            checkpoint: applied,
            vote_asked: vote,
            vote,
            ..*guarantee
        };
        Ok((running, shown))
    }

    fn continue_work(
        &self,
        held: &mut RunningNode,
        guarantee: &Guarantee,
        tell: GuaranteeSink<'_>,
    ) -> Result<Guarantee> {
        let mut guarantee = *guarantee;
        held.entries(&mut guarantee, 2, tell)?;
        held.checkpoint(&mut guarantee, tell).map(drop)?;
        held.check_removed()?;
        held.entries(&mut guarantee, 1, tell)?;
        Ok(guarantee)
    }

    /// Replay writes segments again without a sync. The entries define their final content.
    fn is_steady(&self, path: &Path) -> bool {
        is_steady(path)
    }
}
