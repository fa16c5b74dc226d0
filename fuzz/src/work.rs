//! Creates a data directory with the engine, and keeps a model of its content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use tidelog_engine::embedded::{self, BatchLog};
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::log::{AppendStamp, AppendedBatch, LogWriter};
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, LogCheckpoint, Members, ProducerTable};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::{Chain, GroupId, LeaderEpoch, LogId, Offset, RaftIndex, Term, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::{CONFIG, LOGS, open, open_embedded};

/// Most steps per input.
const STEPS_MAX: usize = 40;
/// The raft group of the logs, in consensus mode.
pub const GROUP: GroupId = GroupId(1);

/// One step in the creation of a directory.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub enum Step {
    /// Appends a batch.
    Append { log: bool, records: u8, bytes: u16 },
    /// Syncs appended data (embedded), or writes a checkpoint (consensus).
    Save { log: bool },
    /// Tells the engine that the log is idle (embedded).
    Idle { log: bool },
    /// Trims this many records.
    Trim { log: bool, by: u8 },
    /// Kills the process and starts it again.
    Restart,
}

/// How the creation ends.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub enum ShutdownKind {
    /// The process is killed.
    Killed,
    /// The power fails.
    PowerCut(u8),
}

impl From<ShutdownKind> for Crash {
    fn from(ending: ShutdownKind) -> Self {
        match ending {
            ShutdownKind::Killed => Self::ProcessOnly,
            ShutdownKind::PowerCut(seed) => Self::PowerCut { seed: u64::from(seed) },
        }
    }
}

/// An entry of the raft log.
#[derive(Clone, Debug)]
pub enum Entry {
    /// Append a batch.
    Append(LogId, Batch, AppendStamp),
    /// Moves the log start.
    Start(LogId, Offset),
}

/// The expected content of the directory.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// All batches that were ever written at an offset, as stored on disk. After a lost tail there
    /// may be several.
    pub batches: BTreeMap<(LogId, Offset), BTreeSet<Bytes>>,
    /// All chains that the log ever had at an offset.
    pub chains: BTreeMap<(LogId, Offset), BTreeSet<Chain>>,
    /// End of the durable records of each log (embedded).
    pub durable: BTreeMap<LogId, Offset>,
    /// Highest requested log start.
    pub start: BTreeMap<LogId, Offset>,
    /// The raft log, starting at index 1 (consensus).
    pub entries: Vec<Entry>,
    number: u64,
}

impl Model {
    /// A batch with a unique number in its records.
    pub fn batch(&mut self, records: u8, bytes: u16) -> Batch {
        self.number += 1;
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for record in 0..=records % 4 {
            let mut value = format!("{}.{record}", self.number).into_bytes();
            value.resize(value.len() + usize::from(bytes % 1500), b'x');
            let time = TimestampMs(1_000 + self.number as i64);
            let pushed = builder.push(time, None, Some(&value), &[]);
            assert_eq!(pushed, Ok(PushOutcome::Taken), "a small record");
        }
        builder.build(None).expect("a batch of records")
    }

    /// Adds the result of an append to the model.
    pub fn appended(&mut self, log: LogId, batch: &Batch, stamp: AppendStamp, appended: AppendedBatch) {
        let bytes = batch.stamped_bytes(appended.base_offset, stamp.leader_epoch);
        self.batches.entry((log, appended.base_offset)).or_default().insert(bytes);
        let end = appended.last_offset.plus(1);
        self.chains.entry((log, end)).or_default().insert(appended.chain);
    }

    /// The highest requested log start. An undamaged log starts there.
    #[must_use]
    pub fn start_of(&self, log: LogId) -> Offset {
        self.start.get(&log).copied().unwrap_or(Offset::ZERO)
    }

    /// End of the log after all entries were applied (consensus).
    #[must_use]
    pub fn end_of_entries(&self, log: LogId) -> Offset {
        let records = self.entries.iter().map(|entry| match entry {
            Entry::Append(of, batch, _) if *of == log => u64::from(batch.count()),
            Entry::Append(..) | Entry::Start(..) => 0,
        });
        Offset(records.sum())
    }
}

/// The stamp of the entry with this index.
pub fn stamp(index: u64) -> AppendStamp {
    let append_time = TimestampMs(index as i64);
    AppendStamp { raft_index: RaftIndex(index), append_time, leader_epoch: LeaderEpoch(2), chain: None }
}

/// The stamp of embedded appends.
pub fn stamp_embedded() -> AppendStamp {
    AppendStamp {
        raft_index: RaftIndex::ZERO,
        append_time: TimestampMs(0),
        leader_epoch: LeaderEpoch::ZERO,
        chain: None,
    }
}

/// Creates a directory and ends with `ending`.
pub fn make(disk: &SimDisk, mode: Mode, steps: &[Step], ending: ShutdownKind) -> Model {
    let mut model = Model::default();
    let steps: Vec<Step> = steps.iter().copied().take(STEPS_MAX).collect();
    for run in steps.split(|step| matches!(step, Step::Restart)) {
        disk.crash(Crash::ProcessOnly);
        match mode {
            Mode::Embedded => embedded(disk, run, &mut model),
            Mode::Consensus => consensus(disk, run, &mut model),
        }
    }

    disk.crash(ending.into());
    model
}

fn embedded(disk: &SimDisk, steps: &[Step], model: &mut Model) {
    let engine = open_embedded(disk).expect("the directory is valid");
    let logs = shared(&engine);
    let of = |log: bool| &logs[usize::from(log)];
    for step in steps {
        match *step {
            Step::Append { log, records, bytes } => {
                let batch = model.batch(records, bytes);
                let now = TimestampMs(model.number as i64);
                let appended = of(log).append(&batch, now).expect("the disk works");
                model.appended(LOGS[usize::from(log)], &batch, stamp_embedded(), appended);
            }
            Step::Save { log } => of(log).sync().expect("the disk works"),
            Step::Idle { log } => of(log).idle().expect("the disk works"),
            Step::Trim { log, by } => {
                let reader = of(log).reader();
                let id = LOGS[usize::from(log)];
                of(log).sync().expect("the disk works");
                let to = Offset((reader.start().get() + u64::from(by)).min(reader.end().get()));
                of(log).trim(to).expect("the offset is in the log");
                model.start.insert(id, to);
            }
            Step::Restart => {}
        }
    }

    for (log, id) in logs.iter().zip(LOGS) {
        model.durable.insert(id, log.reader().durable_end());
    }
}

/// Opens the embedded logs.
pub fn shared(engine: &Arc<embedded::Engine>) -> Vec<BatchLog> {
    LOGS.iter().map(|log| engine.open_log(*log, CONFIG).expect("the directory is valid").0).collect()
}

fn consensus(disk: &SimDisk, steps: &[Step], model: &mut Model) {
    let engine = open(disk).expect("the directory is valid");
    let mut writers = replayed(&engine, model).expect("the directory is valid");
    for step in steps {
        match *step {
            Step::Append { log, records, bytes } => {
                let batch = model.batch(records, bytes);
                let stamp = stamp(model.entries.len() as u64 + 1);
                model.entries.push(Entry::Append(LOGS[usize::from(log)], batch.clone(), stamp));
                let appended = writers[usize::from(log)].append(&batch, stamp).expect("the disk works");
                model.appended(LOGS[usize::from(log)], &batch, stamp, appended);
            }
            Step::Trim { log, by } => {
                let writer = &mut writers[usize::from(log)];
                let state = writer.state();
                let to = Offset((state.start.get() + u64::from(by)).min(state.end.get()));
                model.entries.push(Entry::Start(writer.log(), to));
                writer.set_log_start(to).expect("the offset is in the log");
                model.start.insert(LOGS[usize::from(log)], to);
            }
            Step::Save { .. } => checkpoint(&engine, &writers, model.entries.len() as u64),
            Step::Idle { .. } | Step::Restart => {}
        }
    }
}

/// Opens the logs at the newest checkpoint and replays the later entries, like a restart. Returns
/// `None` if the checkpoints or a log cannot be opened.
pub fn replayed(engine: &Arc<Engine>, model: &Model) -> Option<Vec<LogWriter>> {
    let loaded = engine.load_checkpoint(GROUP).ok()?.map(|loaded| loaded.newest);
    let applied = loaded.as_ref().map_or(0, |newest| newest.applied.index.get());
    let mut writers = Vec::new();
    for id in LOGS {
        let known = loaded.as_ref().and_then(|newest| newest.logs.iter().find(|log| log.log == id));
        let (writer, _) = engine.open_log(id, CONFIG, known.map(|log| &log.state)).ok()?;
        if let Some(known) = known {
            writer.restore_damage(&known.damage);
        }
        writers.push(writer);
    }

    for entry in model.entries.iter().skip(usize::try_from(applied).unwrap_or(usize::MAX)) {
        let of = |log: LogId| usize::from(log == LOGS[1]);
        match entry {
            Entry::Append(log, batch, stamp) => {
                writers[of(*log)].append(batch, *stamp).expect("the entry can be replayed");
            }
            Entry::Start(log, to) => {
                writers[of(*log)].set_log_start(*to).expect("the entry can be replayed");
            }
        }
    }
    Some(writers)
}

/// Syncs the logs and writes a checkpoint for entry `index`.
pub fn checkpoint(engine: &Engine, writers: &[LogWriter], index: u64) {
    let logs = writers
        .iter()
        .map(|writer| {
            let state = writer.state();
            let job = writer.sync_target();
            job.run().expect("the disk works");
            LogCheckpoint {
                log: writer.log(),
                config: writer.config(),
                state,
                producers: ProducerTable::new(),
                damage: writer.damage(),
                compacted: tidelog_engine::log::compaction::CompactionProgress::default(),
                closed: false,
            }
        })
        .collect();

    let entry = EntryId { index: RaftIndex(index), term: Term(1) };
    let checkpoint = Checkpoint {
        group: GROUP,
        applied: entry,
        last_durable: entry,
        apply_version: 1,
        members: Members::default(),
        logs,
        state: Bytes::new(),
    };
    engine.write_checkpoint(&checkpoint).expect("the disk works");
}
