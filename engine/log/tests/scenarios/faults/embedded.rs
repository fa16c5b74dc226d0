//! The reference workload of an embedded node. Like an application it continues after failures as
//! well as possible: it reopens a fenced log and waits while the disk is full.

use std::sync::Arc;

use tidelog_engine::embedded::{BatchLog, EmbeddedError, Engine};
use tidelog_engine::log::{AppendError, Visibility};
use tidelog_engine::replica;
use tidelog_engine::storage::OpenMode;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk, WrittenPart};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};

use super::enumeration::RunResult;
use super::outcome::{Outcome, Outcomes};
use super::promise::{Harm, Promise, Tolerance};
use super::world::{CONFIG, NEIGHBOUR, NOW, VICTIM, batch, data, log_dir, new_identity, try_embedded};

/// Two generations of one channel. The first is removed.
const FIRST_GENERATION: LogId = LogId { generation: Generation(8), partition: Partition(3) };
const SECOND_GENERATION: LogId = LogId { generation: Generation(11), partition: Partition(3) };

/// A log that should have been removed.
struct RemovedLog {
    promise: Promise,
    /// Whether the removal succeeded.
    is_removed: bool,
}

struct Log {
    promise: Promise,
    handle: Option<BatchLog>,
    read_only: bool,
}

/// One run of the workload.
struct Run<'a> {
    disk: &'a SimDisk,
    engine: Option<Arc<Engine>>,
    logs: Vec<Log>,
    first_generation: Option<RemovedLog>,
    number: u64,
    /// The results that callers got for the neighbor log, and for all other logs.
    told: Outcomes,
    neighbour_told: Outcomes,
    now: Tolerance,
    violations: Vec<String>,
    /// Number of calls before each phase.
    phases: Vec<(&'static str, usize)>,
}

/// Runs the workload on a disk, repairs the disk and checks the result.
pub(crate) fn run(disk: &SimDisk, harm: Harm, start_may_fall: bool, lasting: Recurrence) -> RunResult {
    let mut run = Run::new(disk, harm, start_may_fall);
    run.all();
    let calls = disk.calls();
    run.heal(lasting);
    let Run { told, neighbour_told, violations, phases, .. } = run;
    RunResult { told, neighbour_told, violations, phases, calls }
}

impl<'a> Run<'a> {
    fn new(disk: &'a SimDisk, harm: Harm, start_may_fall: bool) -> Self {
        Self {
            disk,
            engine: None,
            logs: Vec::new(),
            first_generation: None,
            number: 0,
            told: Outcomes::new(),
            neighbour_told: Outcomes::new(),
            now: Tolerance { harm, disk_is_bad: true, start_may_fall, end_may_be_low: false },
            violations: Vec::new(),
            phases: Vec::new(),
        }
    }

    /// The whole workload.
    fn all(&mut self) {
        self.phase("format");
        let formatted = replica::Engine::format(&self.disk.storage(), data(), new_identity());
        if formatted.is_err() {
            self.told.insert(Outcome::NoStart);
            // Formatting is repeated after the disk is repaired.
            self.disk.clear_faults();
            let again = replica::Engine::format(&self.disk.storage(), data(), new_identity());
            if let Err(error) = again
                && !error.to_string().starts_with("E0204")
            {
                self.violations.push(format!("formatting again: {error}"));
            }
        }

        self.phase("first start");
        self.start();
        for log in [VICTIM, NEIGHBOUR, FIRST_GENERATION] {
            self.logs.push(Log { promise: Promise::new(log), handle: None, read_only: false });
        }

        self.open_all();
        self.phase("append, roll and sync");
        for round in 0..4 {
            for log in 0..self.logs.len() {
                self.append(log);
                self.append(log);
                self.append_durable(log);
            }
            self.append(round % 3);
            self.sync(round % 3);
        }

        self.idle(0);
        self.phase("read");
        self.read_all();
        self.read_by_time();
        self.phase("trim and checkpoint");
        self.trim(0, 9);
        self.trim(1, 2);
        self.append_durable(0);
        self.trim(0, 11);
        self.phase("delete and recreate");
        self.recreate();
        for log in 0..self.logs.len() {
            self.idle(log);
        }

        self.phase("stop and start");
        self.leave_a_torn_tail();
        self.restart();
        self.read_all();
        self.append_durable(0);
        self.append_durable(1);
        self.phase("full disk");
        self.fill_up();
        self.phase("end");
        for log in 0..self.logs.len() {
            self.append_durable(log);
            self.idle(log);
        }
    }

    fn phase(&mut self, name: &'static str) {
        self.phases.push((name, self.disk.calls().len()));
        // Without the cache, writes that never reached the disk become visible.
        self.disk.drop_caches();
    }

    fn tell(&mut self, log: LogId, outcome: Outcome) {
        if log == NEIGHBOUR { &mut self.neighbour_told } else { &mut self.told }.insert(outcome);
    }

    fn start(&mut self) {
        match try_embedded(self.disk) {
            Ok(engine) => self.engine = Some(engine),
            Err(error) if !self.now.disk_is_bad => {
                self.violations.push(format!("the engine does not start: {error}"));
            }
            Err(_) => {
                self.told.insert(Outcome::NoStart);
            }
        }
    }

    fn open_all(&mut self) {
        for log in 0..self.logs.len() {
            self.open(log);
        }
    }

    fn open(&mut self, log: usize) {
        let Some(engine) = &self.engine else { return };
        let id = self.logs[log].promise.log;
        match engine.open_log(id, CONFIG) {
            Ok((handle, recovery)) => {
                self.logs[log].handle = Some(handle);
                self.logs[log].read_only = recovery.read_only.is_some();
                if self.logs[log].read_only {
                    self.tell(id, Outcome::ReadOnly);
                }
                if !recovery.damage.is_empty() {
                    self.tell(id, Outcome::Damaged);
                }
                self.check(log);
            }
            Err(error) if !self.now.disk_is_bad => {
                self.violations.push(format!("{id} does not open: {error}"));
            }
            Err(_) => self.tell(id, Outcome::NotOpen),
        }
    }

    /// Reads the whole log.
    fn check(&mut self, log: usize) {
        let id = self.logs[log].promise.log;
        let Some(handle) = self.logs[log].handle.clone() else { return };
        let now = Tolerance { end_may_be_low: self.logs[log].read_only && self.now.disk_is_bad, ..self.now };
        match self.logs[log].promise.check(&handle.reader(), self.disk, now) {
            Ok(told) => told.into_iter().for_each(|outcome| self.tell(id, outcome)),
            Err(violation) => self.violations.push(violation),
        }
    }

    fn read_all(&mut self) {
        for log in 0..self.logs.len() {
            self.check(log);
        }
    }

    fn read_by_time(&mut self) {
        let Some(handle) = &self.logs[0].handle else { return };
        let reader = handle.reader();
        let at = reader.offset_at_time(TimestampMs(9_000));
        let chain = reader.chain_at(reader.end());
        if at.is_err() || chain.is_err() {
            self.tell(VICTIM, Outcome::ReadFailed);
        }
    }

    /// The reaction of an application to an error: it reopens a fenced log.
    fn failed(&mut self, log: usize, error: &EmbeddedError) {
        let id = self.logs[log].promise.log;
        match error {
            EmbeddedError::Append(AppendError::DiskFull { .. }) => return self.tell(id, Outcome::DiskFull),
            EmbeddedError::Append(_) | EmbeddedError::Sync(_) => {}
            EmbeddedError::Log(_) | EmbeddedError::Checkpoint(_) | _ => {
                return self.tell(id, Outcome::Refused);
            }
        }

        if !self.now.disk_is_bad {
            self.violations.push(format!("{id}: {error}"));
        }

        self.tell(id, Outcome::Fenced);
        if let Some(handle) = self.logs[log].handle.take() {
            let again = handle.append(&batch(self.number), NOW);
            if !matches!(again, Err(EmbeddedError::Append(AppendError::Fenced { .. }))) {
                self.violations.push(format!("{id}: after `{error}` an append says {again:?}"));
            }
        }

        self.logs[log].promise.reopens();
        self.open(log);
    }

    fn append(&mut self, log: usize) -> bool {
        let Some(handle) = self.logs[log].handle.clone() else { return false };
        let number = self.number;
        self.number += 1;

        let base = handle.reader().seeing(Visibility::Appended).end();
        self.logs[log].promise.sends(base, number);
        match handle.append(&batch(number), NOW) {
            Ok(appended) => {
                assert_eq!(appended.base_offset, base);
                self.logs[log].promise.wrote(base, number);
                true
            }
            Err(error) => {
                drop(handle);
                self.failed(log, &error);
                false
            }
        }
    }

    fn sync(&mut self, log: usize) {
        let Some(handle) = self.logs[log].handle.clone() else { return };
        let outcome = handle.sync();
        drop(handle);
        match outcome {
            Ok(()) => self.logs[log].promise.keeps_all(),
            Err(error) => self.failed(log, &error),
        }
    }

    fn append_durable(&mut self, log: usize) {
        if self.append(log) {
            self.sync(log);
        }
    }

    fn idle(&mut self, log: usize) {
        let Some(handle) = self.logs[log].handle.clone() else { return };
        let outcome = handle.idle();
        drop(handle);
        match outcome {
            Ok(()) => self.logs[log].promise.keeps_all(),
            Err(error) => self.failed(log, &error),
        }
    }

    fn trim(&mut self, log: usize, to: u64) {
        let Some(handle) = self.logs[log].handle.clone() else { return };
        self.logs[log].promise.asks_start(to);
        let outcome = handle.trim(Offset(to));
        drop(handle);
        match outcome {
            Ok(()) => {
                self.logs[log].promise.keeps_all();
                self.logs[log].promise.keeps_start(to);
            }
            Err(error) => self.failed(log, &error),
        }
    }

    fn recreate(&mut self) {
        let Some(engine) = self.engine.clone() else { return };
        let Some(mut gone) = self.logs.pop() else { return };
        let reader = gone.handle.as_ref().map(BatchLog::reader);
        gone.handle = None;

        let is_removed = engine.remove_log(FIRST_GENERATION).is_ok();
        if !is_removed {
            self.tell(FIRST_GENERATION, Outcome::Refused);
        }

        self.first_generation = Some(RemovedLog { promise: gone.promise, is_removed });
        if let Some(Ok(read)) = reader.map(|reader| reader.read(Offset::ZERO, 1_000))
            && !read.batches.is_empty()
        {
            // A reader of a removed log gets an error. If the removal failed, it may still read the
            // old records.
            self.tell(FIRST_GENERATION, Outcome::Refused);
        }

        self.logs.push(Log { promise: Promise::new(SECOND_GENERATION), handle: None, read_only: false });
        self.open(2);
        self.append_durable(2);
        self.append_durable(2);
    }

    /// A removed log must stay removed. If the removal failed, the log is complete or absent, and
    /// can be removed.
    fn check_first_generation(&mut self) {
        let (Some(engine), Some(gone)) = (self.engine.clone(), &mut self.first_generation) else { return };
        gone.promise.reopens();
        let found = match engine.open_log(FIRST_GENERATION, CONFIG) {
            Ok((log, recovery)) if log.reader().end() == Offset::ZERO && recovery.damage.is_empty() => Ok(()),
            Ok(_) if gone.is_removed => Err("it exists again".to_owned()),
            Ok((log, _)) => gone.promise.check(&log.reader(), self.disk, self.now).map(drop),
            Err(error) => Err(error.to_string()),
        };

        let removed = engine.remove_log(FIRST_GENERATION).map_err(|error| error.to_string());
        gone.is_removed = true;
        let left = self.disk.files().into_iter().find(|path| {
            path.starts_with(log_dir(FIRST_GENERATION)) || path.starts_with(data().join("removed-8-3"))
        });
        let left = left.map_or(Ok(()), |path| Err(format!("{} still exists", path.display())));
        for violation in [found, removed, left].into_iter().filter_map(Result::err) {
            self.violations.push(format!("{FIRST_GENERATION}, removed: {violation}"));
        }
    }

    /// Leaves half a frame at the end of the victim, and a foreign file in its directory.
    fn leave_a_torn_tail(&mut self) {
        let Some(handle) = self.logs[0].handle.take() else { return };
        let half = Fault { written: WrittenPart::Half, ..Fault::next(Operation::Write, Failure::Io) };
        self.disk.inject(half.on_path(&log_dir(VICTIM).to_string_lossy()));

        let base = handle.reader().seeing(Visibility::Appended).end();
        self.logs[0].promise.sends(base, self.number);
        if handle.append(&batch(self.number), NOW).is_ok() {
            self.logs[0].promise.wrote(base, self.number);
        }

        self.number += 1;
        let stray = log_dir(VICTIM).join("stray.txt");
        drop(self.disk.storage().open(&stray, OpenMode::CreateNew));
    }

    fn restart(&mut self) {
        for log in &mut self.logs {
            log.handle = None;
            log.promise.reopens();
        }
        self.engine = None;
        self.start();
        self.open_all();
    }

    /// Appends until the disk is full. Reads and trims must continue, and appends must resume once
    /// there is free space.
    fn fill_up(&mut self) {
        self.disk.set_free_bytes(12 << 10);
        let told_before = self.told.contains(&Outcome::DiskFull);
        for _ in 0..40 {
            if !self.append(0) {
                break;
            }
        }

        // Without a fault, appends must end with a full disk, because they may not use the reserve.
        if !told_before {
            self.told.remove(&Outcome::DiskFull);
        }

        self.read_all();
        self.trim(1, 4);
        self.disk.set_free_bytes(1 << 30);
        for log in 0..self.logs.len() {
            self.append_durable(log);
        }
    }

    /// Repairs the disk and cuts the power. All data must be there, and the logs must work.
    fn heal(&mut self, lasting: Recurrence) {
        self.disk.clear_faults();
        self.disk.set_free_bytes(1 << 30);
        self.now.disk_is_bad = false;
        for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::LoseUnsynced] {
            for log in &mut self.logs {
                log.handle = None;
            }

            self.engine = None;
            // After a permanent fault, the disk is also repaired while the process continues.
            if crash != Crash::ProcessOnly || lasting == Recurrence::Once {
                self.disk.crash(crash);
            }

            self.restart();
            self.check_first_generation();
            for log in 0..self.logs.len() {
                self.append_durable(log);
                self.idle(log);
                self.check(log);
            }
        }
    }
}
