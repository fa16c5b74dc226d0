//! Embedded logs: batches of many sizes, new segments, marks, trims, a clean restart, and a removed
//! log with a new generation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::defects::{Defect, play};
use tidelog_engine::directory::Options;
use tidelog_engine::embedded::{BatchLog, Engine, LogConfig};
use tidelog_engine::storage::Storage;
use tidelog_wire::ids::{Generation, LeaderEpoch, LogId, Offset, Partition, TimestampMs};

use super::records::{LogGuarantee, batch};
use crate::scenario::{Breach, Result, Scenario, data, holds};

/// Small, so that creating the disk reserve takes only a few operations.
const RESERVE_BYTES: u64 = 4 << 10;

/// Whether a further start must not change the file.
pub(super) fn is_steady(path: &Path) -> bool {
    let is_file = path.extension().is_some_and(|extension| extension != "tmp");
    is_file && (path.starts_with("/data/logs") || path.starts_with("/data/checkpoints"))
}

pub(super) const fn log(generation: u64, partition: u32) -> LogId {
    LogId { generation: Generation(generation), partition: Partition(partition) }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Opens or creates a log.
    Open(LogId),
    /// Appends a batch with this many records of this many bytes each, without waiting.
    Append(LogId, u32, usize),
    /// Appends like `Append`, and waits until the batch is durable.
    Durable(LogId, u32, usize),
    /// Syncs all appended data and confirms it with a mark.
    Idle(LogId),
    /// Trims the log to the middle of its records.
    Trim(LogId),
    /// Trims all records.
    Purge(LogId),
    Remove(LogId),
    /// A clean shutdown and a new start.
    Restart,
}

/// A workload of embedded logs.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmbeddedWorkload {
    pub(super) name: &'static str,
    pub(super) steps: &'static [Step],
    pub(super) segment_bytes: u64,
    /// Recovery does not sync the tail that it keeps.
    pub(super) skips_recovered_sync: bool,
}

/// Reports a new guarantee.
type GuaranteeSink<'a> = &'a dyn Fn(Guarantee);

#[derive(Clone, Debug, Default)]
pub(super) struct Guarantee {
    logs: BTreeMap<LogId, LogGuarantee>,
    /// Logs with a requested removal: each is either complete or removed.
    leaving: BTreeMap<LogId, LogGuarantee>,
    removed: BTreeSet<LogId>,
    /// Number of batches sent so far, over all logs. Each batch has its own number.
    sent: u64,
}

pub(super) struct RunningEngine {
    engine: Arc<Engine>,
    logs: BTreeMap<LogId, BatchLog>,
}

impl EmbeddedWorkload {
    /// A workload with segments of the smallest size.
    pub(super) const fn small(name: &'static str, steps: &'static [Step]) -> Self {
        Self { name, steps, segment_bytes: LogConfig::SEGMENT_BYTES_MIN, skips_recovered_sync: false }
    }

    fn start(&self, storage: &Arc<dyn Storage>) -> Result<RunningEngine> {
        let options = Options { reserve_bytes: RESERVE_BYTES, ..Options::new(TimestampMs(1)) };
        let engine =
            Engine::open(Arc::clone(storage), data(), options).map_err(Breach::by("open the engine"))?;
        Ok(RunningEngine { engine, logs: BTreeMap::new() })
    }

    fn open_log(&self, running: &mut RunningEngine, log: LogId) -> Result<BatchLog> {
        let config = LogConfig { segment_bytes: self.segment_bytes, epoch_base: 0 };
        play(self.skips_recovered_sync.then_some(Defect::SkipKeptDataSync));
        let opened = running.engine.open_log(log, config);
        play(None);
        let (shared, _) = opened.map_err(Breach::by(&format!("open log {log}")))?;
        running.logs.insert(log, shared.clone());
        Ok(shared)
    }

    /// Checks that nothing is left of a removed log, and that a new log starts empty.
    fn is_gone(&self, running: &mut RunningEngine, storage: &Arc<dyn Storage>, log: LogId) -> Result<()> {
        let names = storage.list(data()).map_err(Breach::by("list the data directory"))?;
        let there = running.engine.logs_on_disk().map_err(Breach::by("list the logs"))?;
        let is_left = there.contains(&log) || names.iter().any(|entry| entry.name.starts_with("removed-"));
        holds(!is_left, || format!("files of the removed log {log} are left"))?;
        LogGuarantee::default().check(&self.open_log(running, log)?.reader())?;
        running.logs.remove(&log);
        Ok(())
    }

    /// Appends one batch. Reports that it may be there, and later that it must be.
    fn append(
        running: &RunningEngine,
        guarantee: &mut Guarantee,
        log: LogId,
        records: u32,
        bytes: usize,
        durable: bool,
        tell: GuaranteeSink<'_>,
    ) -> Result<()> {
        let failed = || format!("append to log {log}");
        let shared = running.logs.get(&log).ok_or_else(|| Breach(format!("log {log} is not open")))?;
        guarantee.sent = guarantee.sent.saturating_add(1);

        let batch = batch(guarantee.sent, records, bytes)?;
        let of_log = guarantee.logs.entry(log).or_default();
        let base = of_log.send(&batch, LeaderEpoch::ZERO);
        tell(guarantee.clone());

        let now = TimestampMs(i64::try_from(guarantee.sent).unwrap_or(i64::MAX));
        let appended = if durable { shared.append_durable(&batch, now) } else { shared.append(&batch, now) };
        let appended = appended.map_err(Breach::by(&failed()))?;
        if appended.base_offset != base {
            return Err(Breach(format!("{}: offset {} instead of {base}", failed(), appended.base_offset)));
        }
        if durable {
            guarantee.logs.entry(log).or_default().all_durable();
            tell(guarantee.clone());
        }
        Ok(())
    }

    fn trim(
        running: &RunningEngine,
        guarantee: &mut Guarantee,
        log: LogId,
        to: impl Fn(&LogGuarantee) -> Offset,
        tell: GuaranteeSink<'_>,
    ) -> Result<()> {
        let shared = running.logs.get(&log).ok_or_else(|| Breach(format!("log {log} is not open")))?;
        let of_log = guarantee.logs.entry(log).or_default();
        let to = to(of_log);
        of_log.ask_start(to);
        tell(guarantee.clone());
        shared.trim(to).map_err(Breach::by(&format!("trim log {log} to {to}")))?;

        let of_log = guarantee.logs.entry(log).or_default();
        // The engine syncs all data before it deletes a segment.
        of_log.all_durable();
        of_log.start_raised();
        tell(guarantee.clone());
        Ok(())
    }

    fn step(
        &self,
        running: &mut RunningEngine,
        guarantee: &mut Guarantee,
        step: Step,
        tell: GuaranteeSink<'_>,
    ) -> Result<()> {
        match step {
            Step::Open(log) => {
                guarantee.logs.entry(log).or_default();
                tell(guarantee.clone());
                self.open_log(running, log).map(drop)
            }
            Step::Append(log, records, bytes) => {
                Self::append(running, guarantee, log, records, bytes, false, tell)
            }
            Step::Durable(log, records, bytes) => {
                Self::append(running, guarantee, log, records, bytes, true, tell)
            }
            Step::Idle(log) => {
                let shared =
                    running.logs.get(&log).ok_or_else(|| Breach(format!("log {log} is not open")))?;
                shared.idle().map_err(Breach::by(&format!("idle of log {log}")))?;
                guarantee.logs.entry(log).or_default().all_durable();
                tell(guarantee.clone());
                Ok(())
            }
            Step::Trim(log) => Self::trim(running, guarantee, log, LogGuarantee::middle, tell),
            Step::Purge(log) => Self::trim(running, guarantee, log, LogGuarantee::end, tell),
            Step::Remove(log) => {
                guarantee.leaving.extend(guarantee.logs.remove_entry(&log));
                tell(guarantee.clone());
                running.logs.remove(&log);
                running.engine.remove_log(log).map_err(Breach::by(&format!("remove log {log}")))?;
                guarantee.leaving.remove(&log);
                guarantee.removed.insert(log);
                tell(guarantee.clone());
                Ok(())
            }
            Step::Restart => Ok(()),
        }
    }
}

impl Scenario for EmbeddedWorkload {
    type Guarantee = Guarantee;
    type Process = RunningEngine;

    fn name(&self) -> &'static str {
        self.name
    }

    fn work(&self, storage: &Arc<dyn Storage>, tell: GuaranteeSink<'_>) -> Result<()> {
        let mut guarantee = Guarantee::default();
        let mut running = self.start(storage)?;
        for step in self.steps {
            if matches!(step, Step::Restart) {
                for log in guarantee.logs.keys().copied().collect::<Vec<_>>() {
                    self.step(&mut running, &mut guarantee, Step::Idle(log), tell)?;
                }
                (running, guarantee) = self.restart(running, storage, &guarantee, tell)?;
            } else {
                self.step(&mut running, &mut guarantee, *step, tell)?;
            }
        }
        Ok(())
    }

    fn open(&self, storage: &Arc<dyn Storage>, guarantee: &Guarantee) -> Result<(RunningEngine, Guarantee)> {
        let mut running = self.start(storage)?;
        let there = running.engine.logs_on_disk().map_err(Breach::by("list the logs"))?;
        let (back, gone): (Vec<_>, Vec<_>) =
            guarantee.leaving.iter().partition(|(log, _)| there.contains(log));
        let mut shown =
            Guarantee { sent: guarantee.sent, removed: guarantee.removed.clone(), ..Guarantee::default() };
        shown.removed.extend(gone.into_iter().map(|(log, _)| *log));
        for log in &shown.removed {
            self.is_gone(&mut running, storage, *log)?;
        }

        for (log, of_log) in guarantee.logs.iter().chain(back) {
            let opened = self.open_log(&mut running, *log)?;
            shown.logs.insert(*log, of_log.check(&opened.reader())?);
        }
        Ok((running, shown))
    }

    fn continue_work(
        &self,
        held: &mut RunningEngine,
        guarantee: &Guarantee,
        tell: GuaranteeSink<'_>,
    ) -> Result<Guarantee> {
        let mut guarantee = guarantee.clone();
        for log in guarantee.logs.keys().copied().collect::<Vec<_>>() {
            Self::append(held, &mut guarantee, log, 1, 40, false, tell)?;
            Self::append(held, &mut guarantee, log, 2, 700, true, tell)?;
            let reader = held.logs.get(&log).map(BatchLog::reader);
            let reader = reader.ok_or_else(|| Breach(format!("log {log} is not open")))?;
            if let Some(of_log) = guarantee.logs.get(&log) {
                of_log.check(&reader)?;
            }
        }
        Ok(guarantee)
    }

    fn is_steady(&self, path: &Path) -> bool {
        is_steady(path)
    }
}
