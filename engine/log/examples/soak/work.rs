//! The threads of a round.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidelog_engine::embedded::{BatchLog, Engine, LogConfig};
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

use crate::child::ChildEvent;
use crate::clock::{Stopwatch, pause};
use crate::model::{Follower, Rng, Violation, batch};

/// Threads that append.
pub(crate) const WRITERS: usize = 8;
/// Threads that read the logs while they grow.
const READERS: u64 = 3;
/// Approximate number of records kept in a log. The rest is trimmed.
const RECORDS_KEPT: u64 = 4_000;
/// Limit of violations that are printed.
const TOLD_MAX: usize = 20;

/// A log in its current generation.
#[derive(Debug)]
pub(crate) struct OpenLog {
    pub(crate) id: LogId,
    pub(crate) log: BatchLog,
}

/// One of the logs.
#[derive(Debug)]
pub(crate) struct Slot {
    /// Index of the slot.
    pub(crate) index: usize,
    pub(crate) config: LogConfig,
    /// Writers lock it shared during appends, so that a generation ends only between appends.
    pub(crate) open: RwLock<Option<OpenLog>>,
    pub(crate) answered: Mutex<Acknowledgements>,
}

/// The acknowledgements of one generation of a log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Acknowledgements {
    pub(crate) generation: u64,
    /// Number of durable records of each writer.
    pub(crate) durable: [u64; WRITERS],
    /// Number of appended records of each writer.
    pub(crate) appended: [u64; WRITERS],
    /// Highest durable end.
    pub(crate) durable_end: u64,
    /// Highest end returned by an append.
    pub(crate) appended_end: u64,
    /// Highest start requested by a trim.
    pub(crate) trimmed_to: u64,
    /// The last process was killed, so more may have happened than it reported.
    pub(crate) was_killed: bool,
}

impl Acknowledgements {
    /// Records an acknowledgement: the writer's next number and the end of the log. Returns the
    /// previous next number.
    pub(crate) fn note(&mut self, writer: usize, number: u64, end: u64, durable: bool) -> u64 {
        let before = self.appended.get(writer).copied().unwrap_or(number);
        self.appended_end = self.appended_end.max(end);
        if let Some(known) = self.appended.get_mut(writer) {
            *known = number;
        }
        if durable {
            self.durable_end = self.durable_end.max(end);
            if let Some(known) = self.durable.get_mut(writer) {
                *known = number;
            }
        }
        before
    }

    /// Records that a trim is about to be requested.
    pub(crate) fn note_trim(&mut self, to: u64) {
        self.trimmed_to = self.trimmed_to.max(to);
    }
}

/// Counters.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) appended: AtomicU64,
    pub(crate) verified: AtomicU64,
    pub(crate) trims: AtomicU64,
    pub(crate) generations: AtomicU64,
    pub(crate) scans: AtomicU64,
}

/// State shared by all threads.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) slots: Vec<Slot>,
    pub(crate) counts: Counts,
    pub(crate) stop: AtomicBool,
    pub(crate) violations: Mutex<Vec<Violation>>,
    pub(crate) begun: Stopwatch,
    /// This process is a child that will be killed. It reports every acknowledgement and starts no
    /// new generation.
    is_child: bool,
}

impl World {
    pub(crate) fn new(begun: Stopwatch) -> Self {
        let sizes = [4 << 10, 4 << 10, 16 << 10, 64 << 10, 1 << 20, 8 << 20];
        let slots = sizes.into_iter().enumerate().map(|(index, segment_bytes)| Slot {
            index,
            config: LogConfig { segment_bytes, epoch_base: 0 },
            open: RwLock::default(),
            answered: Mutex::default(),
        });
        Self {
            slots: slots.collect(),
            counts: Counts::default(),
            stop: AtomicBool::new(false),
            violations: Mutex::default(),
            begun,
            is_child: false,
        }
    }

    /// The state of a child process, which reports its acknowledgements.
    pub(crate) fn of_child(begun: Stopwatch) -> Self {
        Self { is_child: true, ..Self::new(begun) }
    }

    fn tell(&self, told: ChildEvent) {
        if self.is_child {
            told.tell();
        }
    }

    /// Records a violation and ends the run.
    pub(crate) fn violated(&self, what: Violation) {
        let mut told = self.violations.lock().unwrap_or_else(PoisonError::into_inner);
        if told.len() < TOLD_MAX {
            eprintln!("VIOLATION: {what}");
            told.push(what);
        }
        self.stop.store(true, Ordering::SeqCst);
    }

    fn note(&self, outcome: Result<(), Violation>) {
        if let Err(what) = outcome {
            self.violated(what);
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    fn pick(&self, rng: &mut Rng) -> Option<&Slot> {
        let slots = u64::try_from(self.slots.len()).unwrap_or(0);
        self.slots.get(usize::try_from(rng.below(slots)).ok()?)
    }
}

impl Slot {
    pub(crate) fn answered(&self) -> std::sync::MutexGuard<'_, Acknowledgements> {
        self.answered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reader(&self) -> Option<(LogId, LogReader)> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().map(|open| (open.id, open.log.reader()))
    }
}

/// The log with this generation. Generations of different slots never collide.
pub(crate) const fn id(generation: u64) -> LogId {
    LogId { generation: Generation(generation), partition: Partition(0) }
}

/// Runs one round: all threads work until `length` is over or there is a violation.
pub(crate) fn round(world: &World, engine: &Arc<Engine>, length: Duration, seed: u64) {
    let begun = Stopwatch::now();
    world.stop.store(false, Ordering::SeqCst);
    std::thread::scope(|scope| {
        for (writer, place) in (0_u64..).zip(0..WRITERS) {
            scope.spawn(move || {
                world.note(write(world, writer, place, &mut Rng::new(seed ^ (writer << 32))));
            });
        }

        for reader in 0..READERS {
            scope.spawn(move || world.note(follow(world, &mut Rng::new(seed ^ (reader << 48) ^ 1))));
        }

        scope.spawn(move || world.note(maintain(world, engine, &mut Rng::new(seed ^ 2))));
        while begun.elapsed() < length && !world.is_stopping() {
            pause(Duration::from_millis(50));
        }
        world.stop.store(true, Ordering::SeqCst);
    });
}

/// Appends, mostly durably.
fn write(world: &World, writer: u64, place: usize, rng: &mut Rng) -> Result<(), Violation> {
    while !world.is_stopping() {
        let Some(slot) = world.pick(rng) else { continue };
        let guard = slot.open.read().unwrap_or_else(PoisonError::into_inner);
        let Some(open) = guard.as_ref() else { continue };
        let number = slot.answered().appended.get(place).copied().unwrap_or(0);
        let count = 1 + rng.below(4);
        let time = world.begun.time();
        let batch = batch(open.id.generation, writer, number, count, time)?;
        let failed = |error| format!("{}: an append failed: {error}", open.id);
        let durable = rng.below(4) > 0;
        let appended =
            if durable { open.log.append_durable(&batch, time) } else { open.log.append(&batch, time) };
        let appended = appended.map_err(failed)?;

        if appended.last_offset.get() + 1 != appended.base_offset.get() + count {
            return Err(format!("{}: {count} records got {appended:?}", open.id));
        }

        let end = appended.last_offset.plus(1);
        if durable && open.log.reader().durable_end() < end {
            return Err(format!("{}: acknowledged before {end} is durable", open.id));
        }

        let number = number + count;
        let end = end.get();
        slot.answered().note(place, number, end, durable);
        world.tell(ChildEvent::Appended { slot: slot.index, writer: place, number, end, durable });
        world.counts.appended.fetch_add(count, Ordering::Relaxed);
    }
    Ok(())
}

/// Follows logs for a while and verifies every record.
fn follow(world: &World, rng: &mut Rng) -> Result<(), Violation> {
    while !world.is_stopping() {
        let Some((id, reader)) = world.pick(rng).and_then(Slot::reader) else { continue };
        let mut follower = Follower::new(id.generation, reader.start());
        for _ in 0..200 {
            if world.is_stopping() || !step(id, &reader, &mut follower)? {
                break;
            }
        }
        world.counts.verified.fetch_add(follower.verified, Ordering::Relaxed);
    }
    Ok(())
}

/// Does one read. Returns false if the log was removed or trimmed beyond the position of the
/// follower.
pub(crate) fn step(id: LogId, reader: &LogReader, follower: &mut Follower) -> Result<bool, Violation> {
    match reader.read(follower.next, 64 << 10) {
        Ok(read) if read.batches.is_empty() => {
            pause(Duration::from_millis(1));
            Ok(true)
        }
        Ok(read) => follower.take(read.batches).map(|()| true).map_err(|what| format!("{id}: {what}")),
        Err(ReadError::Removed { .. }) => Ok(false),
        Err(ReadError::OutOfRange { start, .. }) if follower.next < start => Ok(false),
        // The file was unlinked after the segment was selected.
        Err(_)
            if follower.next < reader.start()
                || reader.read(follower.next, 1).is_err_and(|error| is_gone(&error)) =>
        {
            Ok(false)
        }
        Err(error) => Err(format!("{id}: reading at {}: {error}", follower.next)),
    }
}

fn is_gone(error: &ReadError) -> bool {
    matches!(error, ReadError::Removed { .. } | ReadError::OutOfRange { .. })
}

/// Trims, calls idle, reads complete logs, and sometimes starts the next generation of a log.
fn maintain(world: &World, engine: &Arc<Engine>, rng: &mut Rng) -> Result<(), Violation> {
    while !world.is_stopping() {
        let Some(slot) = world.pick(rng) else { continue };
        match rng.below(40) {
            0 if !world.is_child => renew(world, slot, engine)?,
            0..=4 => scan(world, slot)?,
            5..=9 => {
                let guard = slot.open.read().unwrap_or_else(PoisonError::into_inner);
                if let Some(open) = guard.as_ref() {
                    open.log.idle().map_err(|error| format!("{}: idle: {error}", open.id))?;
                }
            }
            _ => trim(world, slot, rng)?,
        }
        pause(Duration::from_millis(5));
    }
    Ok(())
}

fn trim(world: &World, slot: &Slot, rng: &mut Rng) -> Result<(), Violation> {
    let guard = slot.open.read().unwrap_or_else(PoisonError::into_inner);
    let Some(open) = guard.as_ref() else { return Ok(()) };
    let reader = open.log.reader();
    let kept = rng.below(RECORDS_KEPT);
    let to = Offset(reader.durable_end().get().saturating_sub(kept)).max(reader.start());
    slot.answered().note_trim(to.get());
    world.tell(ChildEvent::Trimming { slot: slot.index, to: to.get() });
    open.log.trim(to).map_err(|error| format!("{}: trim to {to}: {error}", open.id))?;
    world.counts.trims.fetch_add(1, Ordering::Relaxed);
    if open.log.reader().start() < to {
        return Err(format!("{}: trimmed to {to}, begins at {}", open.id, open.log.reader().start()));
    }
    Ok(())
}

/// Deletes a log and creates its next generation. Readers of the old generation must see nothing
/// more.
fn renew(world: &World, slot: &Slot, engine: &Arc<Engine>) -> Result<(), Violation> {
    let mut guard = slot.open.write().unwrap_or_else(PoisonError::into_inner);
    let Some(old) = guard.take() else { return Ok(()) };
    let reader = old.log.reader();
    drop(old.log);
    engine.remove_log(old.id).map_err(|error| format!("{}: delete: {error}", old.id))?;
    if !matches!(reader.read(reader.start(), 1), Err(ReadError::Removed { .. })) {
        return Err(format!("{}: a reader of a removed log can still read", old.id));
    }

    let next = id(old.id.generation.get() + u64::try_from(world.slots.len()).unwrap_or(1));
    let (log, _) = engine.open_log(next, slot.config).map_err(|error| format!("{next}: make: {error}"))?;
    *slot.answered() = Acknowledgements { generation: next.generation.get(), ..Acknowledgements::default() };
    *guard = Some(OpenLog { id: next, log });
    world.counts.generations.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Reads a log from its start up to the durable end at the time of the call.
fn scan(world: &World, slot: &Slot) -> Result<(), Violation> {
    let Some((id, reader)) = slot.reader() else { return Ok(()) };
    let end = reader.durable_end();
    let mut follower = Follower::new(id.generation, reader.start());
    while follower.next < end && !world.is_stopping() {
        if !step(id, &reader, &mut follower)? {
            break;
        }
    }

    world.counts.verified.fetch_add(follower.verified, Ordering::Relaxed);
    world.counts.scans.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Directory of a log.
pub(crate) fn log_dir(data: &Path, id: LogId) -> PathBuf {
    data.join("logs").join(id.generation.to_string()).join(id.partition.to_string())
}
