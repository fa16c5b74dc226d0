//! The reference workload under consensus: two groups of one log each, whose raft logs lose
//! nothing. After a failure of its log, a replica is opened again at its newest checkpoint and its
//! entries are applied again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_engine::log::{AppendError, AppendStamp, LogWriter};
use tidelog_engine::replica::{
    Checkpoint, CheckpointVerdict, Engine, EntryId, LogCheckpoint, Members, ProducerTable, SegmentFile,
    verify_file,
};
use tidelog_engine::segment;
use tidelog_engine::storage::sim_disk::{Crash, Recurrence, SimDisk};
use tidelog_engine::storage::{OpenMode, Position, create_dir_durably};
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, Offset, RaftIndex, Term, TimestampMs};

use super::enumeration::RunResult;
use super::outcome::Outcome;
use super::promise::{Harm, Promise, Tolerance};
use super::world::{CONFIG, NEIGHBOUR, VICTIM, batch, data, new_identity, try_engine};

#[derive(Clone, Copy)]
enum Entry {
    Append(u64),
    Trim(u64),
}

struct Group {
    id: GroupId,
    entries: Vec<Entry>,
    applied: usize,
    writer: Option<LogWriter>,
    promise: Promise,
}

struct Run<'a> {
    disk: &'a SimDisk,
    engine: Option<Arc<Engine>>,
    groups: Vec<Group>,
    number: u64,
    now: Tolerance,
    ran: RunResult,
}

/// Runs the workload on a disk, repairs the disk and checks the result.
pub(crate) fn run(disk: &SimDisk, harm: Harm, start_may_fall: bool, lasting: Recurrence) -> RunResult {
    let group = |id, log| Group {
        id: GroupId(id),
        entries: Vec::new(),
        applied: 0,
        writer: None,
        promise: Promise::new(log),
    };

    let now = Tolerance { harm, disk_is_bad: true, start_may_fall, end_may_be_low: false };
    let groups = vec![group(1, VICTIM), group(2, NEIGHBOUR)];
    let mut run = Run { disk, engine: None, groups, number: 0, now, ran: RunResult::default() };
    run.all();
    run.ran.calls = disk.calls();
    run.heal(lasting);
    run.ran
}

fn staging() -> &'static Path {
    Path::new("/data/staging")
}

impl Run<'_> {
    fn all(&mut self) {
        self.phase("format");
        if Engine::format(&self.disk.storage(), data(), new_identity()).is_err() {
            self.ran.told.insert(Outcome::NoStart);
            self.disk.clear_faults();
            drop(Engine::format(&self.disk.storage(), data(), new_identity()));
        }

        self.phase("first start");
        self.start();
        self.phase("append, roll and checkpoint");
        for round in 0..5 {
            for group in 0..2 {
                (0..6).for_each(|_| self.append(group));
                if round % 2 == 1 {
                    self.checkpoint(group);
                }
            }
        }

        self.read_all();
        self.phase("trim");
        self.propose(0, Entry::Trim(17));
        self.propose(1, Entry::Trim(3));
        self.checkpoint(0);
        self.checkpoint(1);
        self.phase("stop and start");
        (0..8).for_each(|_| self.append(0));
        self.start();
        self.read_all();
        self.phase("transfer and adopt");
        self.checkpoint(0);
        self.transfer();
        self.phase("full disk");

        // Too little for the appends, but enough for a checkpoint of the other log.
        self.disk.set_free_bytes(8 << 10);
        (0..20).for_each(|_| self.append(0));
        self.read_all();
        self.checkpoint(1);
        self.disk.set_free_bytes(1 << 30);
        (0..2).for_each(|group| self.append(group));
        self.phase("end");
        (0..2).for_each(|group| self.checkpoint(group));
    }

    fn phase(&mut self, name: &'static str) {
        self.ran.phases.push((name, self.disk.calls().len()));
        self.disk.drop_caches();
    }

    fn tell(&mut self, log: LogId, outcome: Outcome, error: &dyn std::fmt::Display) {
        if !self.now.disk_is_bad {
            self.ran.violations.push(format!("{log}: {error}"));
        }
        if log == NEIGHBOUR { &mut self.ran.neighbour_told } else { &mut self.ran.told }.insert(outcome);
    }

    /// Starts the node, or restarts it.
    fn start(&mut self) {
        self.groups.iter_mut().for_each(|group| group.writer = None);
        self.engine = None;
        match try_engine(self.disk) {
            Ok(engine) => self.engine = Some(engine),
            Err(error) => return self.tell(VICTIM, Outcome::NoStart, &error),
        }
        (0..2).for_each(|group| self.open(group));
    }

    /// Opens the log of a group at its newest checkpoint and applies the later entries.
    fn open(&mut self, at: usize) {
        let Some(engine) = self.engine.clone() else { return };
        let group = &mut self.groups[at];
        let log = group.promise.log;
        group.writer = None;

        let loaded = match engine.load_checkpoint(group.id) {
            Ok(loaded) => loaded,
            Err(error) => return self.tell(log, Outcome::NotOpen, &error),
        };
        let state = loaded.as_ref().map(|loaded| &loaded.newest.logs[0].state);
        group.applied =
            loaded.as_ref().map_or(0, |loaded| usize::try_from(loaded.newest.applied.index.get()).unwrap());
        match engine.open_log(log, CONFIG, state) {
            Ok((writer, _)) => group.writer = Some(writer),
            Err(error) => return self.tell(log, Outcome::NotOpen, &error),
        }

        self.apply(at);
        self.check(at);
    }

    fn append(&mut self, at: usize) {
        let number = self.number;
        self.number += 1;
        self.propose(at, Entry::Append(number));
    }

    fn propose(&mut self, at: usize, entry: Entry) {
        self.groups[at].entries.push(entry);
        if !self.apply(at) && self.groups[at].writer.is_none() {
            self.open(at);
        }
    }

    /// Applies the committed entries. Returns false if it had to stop because the disk is full or
    /// the log is fenced.
    fn apply(&mut self, at: usize) -> bool {
        loop {
            let group = &mut self.groups[at];
            let log = group.promise.log;
            let Some(entry) = group.entries.get(group.applied).copied() else { return true };
            let Some(writer) = &mut group.writer else { return false };
            let failed = match entry {
                Entry::Append(number) => {
                    let index = RaftIndex(u64::try_from(group.applied + 1).unwrap());
                    let stamp = AppendStamp {
                        raft_index: index,
                        append_time: TimestampMs(5),
                        leader_epoch: LeaderEpoch(1),
                        chain: None,
                    };

                    let base = writer.state().end;
                    group.promise.sends(base, number);
                    match writer.append(&batch(number), stamp) {
                        Ok(_) => {
                            group.promise.wrote(base, number);
                            group.promise.keeps_all();
                            None
                        }
                        Err(error @ AppendError::DiskFull { .. }) => {
                            self.tell(log, Outcome::DiskFull, &error);
                            return false;
                        }
                        Err(error) => Some(error.to_string()),
                    }
                }
                Entry::Trim(to) => {
                    group.promise.asks_start(to);
                    let outcome = writer.set_log_start(Offset(to));
                    outcome.map(|()| group.promise.keeps_start(to)).err().map(|error| error.to_string())
                }
            };

            if let Some(error) = failed {
                group.writer = None;
                self.tell(log, Outcome::Fenced, &error);
                return false;
            }
            group.applied += 1;
        }
    }

    /// Reads a log that has applied everything.
    fn check(&mut self, at: usize) {
        let group = &mut self.groups[at];
        let Some(reader) = group.writer.as_ref().map(LogWriter::reader) else { return };
        if group.applied < group.entries.len() {
            return;
        }

        let log = group.promise.log;
        match group.promise.check(&reader, self.disk, self.now) {
            Ok(told) => {
                let all = if log == NEIGHBOUR { &mut self.ran.neighbour_told } else { &mut self.ran.told };
                all.extend(told);
            }
            Err(violation) => self.ran.violations.push(violation),
        }
    }

    fn read_all(&mut self) {
        (0..2).for_each(|group| self.check(group));
    }

    fn checkpoint(&mut self, at: usize) {
        let Some(engine) = self.engine.clone() else { return };
        let group = &mut self.groups[at];
        let log = group.promise.log;
        let Some(writer) = &group.writer else { return self.open(at) };
        let applied = EntryId { index: RaftIndex(u64::try_from(group.applied).unwrap()), term: Term(1) };
        let checkpoint = Checkpoint {
            group: group.id,
            applied,
            last_durable: applied,
            apply_version: 1,
            members: Members::default(),
            logs: vec![LogCheckpoint {
                log,
                config: CONFIG,
                state: writer.state(),
                producers: ProducerTable::new(),
                damage: writer.damage(),
                compacted: tidelog_engine::log::compaction::CompactionProgress::default(),
                closed: false,
            }],
            state: bytes::Bytes::new(),
        };

        let pin = engine.pin_checkpoint(&checkpoint);
        if let Err(error) = writer.sync_target().run() {
            drop(pin);
            self.tell(log, Outcome::Fenced, &error);
            return self.open(at);
        }
        if let Err(error) = engine.write_checkpoint(&checkpoint) {
            self.tell(log, Outcome::Refused, &error);
        }
        drop(pin);
    }

    /// Copies the files of the victim as for a peer, verifies them, and adopts them in place of its
    /// own.
    fn transfer(&mut self) {
        let Some(engine) = self.engine.clone() else { return };
        let Ok(Some(loaded)) = engine.load_checkpoint(self.groups[0].id) else { return };
        // A snapshot that is older than the replica's state is not installed.
        if loaded.verdict != CheckpointVerdict::Newest {
            return;
        }

        self.groups[0].writer = None;
        let adopted = self.copied(&engine, &loaded.newest).and_then(|files| {
            files.iter().try_for_each(|file| {
                let path = staged(file.base);
                let opened =
                    engine.storage().open(&path, OpenMode::Read).map_err(|error| error.to_string())?;
                verify_file(opened.as_ref(), &path, engine.identity().cluster, file)
                    .map_err(|error| error.to_string())?;
                drop(opened);
                engine.adopt_segment(VICTIM, file.base, &path).map_err(|error| error.to_string())
            })
        });

        if let Err(error) = adopted {
            self.tell(VICTIM, Outcome::Refused, &error);
        }
        self.open(0);
    }

    fn copied(&self, engine: &Engine, newest: &Checkpoint) -> Result<Vec<SegmentFile>, String> {
        let files = engine.segment_files(VICTIM, &newest.logs[0].state).map_err(|error| error.to_string())?;
        let storage = self.disk.storage();
        create_dir_durably(storage.as_ref(), data(), staging()).map_err(|error| error.to_string())?;
        for file in &files {
            let len = usize::try_from(file.len).unwrap();
            let io = |error: std::io::Error| error.to_string();
            let original =
                storage.open(&engine.segment_path(VICTIM, file.base), OpenMode::Read).map_err(io)?;
            let bytes = original.read(Position::ZERO, len).map_err(io)?;
            let copy = storage.open(&staged(file.base), OpenMode::CreateNew).map_err(io)?;
            copy.write_at(Position::ZERO, &[&bytes]).map_err(io)?;
            copy.sync().map_err(io)?;
        }
        Ok(files)
    }

    fn heal(&mut self, lasting: Recurrence) {
        self.disk.clear_faults();
        self.disk.set_free_bytes(1 << 30);
        self.now.disk_is_bad = false;
        for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::LoseUnsynced] {
            if crash != Crash::ProcessOnly || lasting == Recurrence::Once {
                self.disk.crash(crash);
            }
            self.start();
            for group in 0..2 {
                self.append(group);
                self.checkpoint(group);
                self.check(group);
                let done = self.groups[group].applied;
                let all = self.groups[group].entries.len();
                if done < all {
                    self.ran.violations.push(format!("group {group} applied {done} of {all}"));
                }
            }
        }
    }
}

fn staged(base: Offset) -> PathBuf {
    staging().join(segment::file_name(base))
}
