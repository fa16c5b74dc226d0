//! Checks a data directory after recovery from any damage.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::embedded::{self, BatchLog};
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::log::{LogReader, LogWriter, ReadError, Visibility};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::work::{self, Entry, Model};
use crate::{CONFIG, LOGS, open};

/// Most batches to read from a log. No input creates more, so a higher number means an endless
/// loop.
const BATCHES_MAX: usize = 100_000;

/// How strictly the directory must match the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Not damaged: all durable data must be there.
    Sound,
    /// Damaged, but no checksum was forged: only written data may be readable.
    Model,
    /// Checksums were forged: readable data must pass its own checks and stay the same.
    Itself,
}

/// Readable content of a log.
#[derive(Clone, PartialEq, Eq)]
pub struct LogContents {
    start: Offset,
    end: Offset,
    batches: Vec<(Offset, Bytes)>,
}

impl std::fmt::Debug for LogContents {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bases: Vec<u64> = self.batches.iter().map(|(base, _)| base.get()).collect();
        write!(out, "{}..{} with batches at {bases:?}", self.start, self.end)
    }
}

/// Opens the directory, opens it again, and opens it after a power failure. Checks the rules from
/// the crate's documentation.
pub fn recovered(disk: &SimDisk, mode: Mode, model: &mut Model, trust: Trust) {
    match mode {
        Mode::Embedded => embedded(disk, model, trust),
        Mode::Consensus => consensus(disk, model, trust),
    }
}

fn embedded(disk: &SimDisk, model: &mut Model, trust: Trust) {
    let opened = open_embedded(disk, trust);
    assert!(opened.is_some() || trust != Trust::Sound, "an undamaged directory opens");
    let Some(first) = opened else { return };
    let seen = inspect_all(&first.1, model, trust);
    drop(first);

    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced] {
        disk.crash(crash);
        let Some(again) = open_again(open_embedded(disk, trust), trust) else { return };
        goes_on(&seen, &inspect_all(&again.1, model, trust), crash);
    }

    disk.crash(Crash::ProcessOnly);
    let Some((engine, logs, read_only)) = open_again(open_embedded(disk, trust), trust) else { return };
    let mut ends = Vec::new();
    for (log, id) in logs.iter().zip(LOGS) {
        let batch = model.batch(1, 100);
        match log.append_durable(&batch, TimestampMs(9)) {
            Ok(appended) => {
                model.appended(id, &batch, work::stamp_embedded(), appended);
                ends.push((id, appended.base_offset, batch));
            }
            // A forged offset may be the last possible one. If a file of another log replaced the
            // last segment, the engine does not know which offsets were assigned.
            Err(error) => {
                let excused = trust == Trust::Itself || read_only.contains(&id);
                assert!(excused, "a recovered log accepts appends: {error}");
            }
        }
    }

    drop((engine, logs));
    disk.crash(Crash::LoseUnsynced);
    let Some((_engine, logs, _)) = open_again(open_embedded(disk, trust), trust) else { return };
    for (id, base, batch) in ends {
        let log = logs.iter().zip(LOGS).find(|(_, log)| *log == id).map(|(log, _)| log);
        let read = log.expect("the log is open").reader().read(base, 1 << 20);
        let first = read.map(|read| read.batches.into_iter().next().map(|bytes| bytes.slice(16..)));
        let is_there = first.is_ok_and(|first| first == Some(batch.bytes().slice(16..)));
        assert!(is_there || trust == Trust::Itself, "durable data is there");
    }
}

/// The engine, its logs, and the logs that accept no appends.
type OpenedEngine = (Arc<embedded::Engine>, Vec<BatchLog>, Vec<LogId>);

fn open_embedded(disk: &SimDisk, trust: Trust) -> Option<OpenedEngine> {
    let engine = crate::open_embedded(disk).ok()?;
    let mut logs = Vec::new();
    let mut read_only = Vec::new();
    for id in LOGS {
        match engine.open_log(id, CONFIG) {
            Ok((log, recovery)) => {
                logs.push(log);
                read_only.extend(recovery.read_only.map(|_| id));
            }
            Err(error) => {
                assert_eq!(trust, Trust::Itself, "damage affects only its own log: {error}");
                return None;
            }
        }
    }
    Some((engine, logs, read_only))
}

fn inspect_all(logs: &[BatchLog], model: &Model, trust: Trust) -> Vec<LogContents> {
    logs.iter().map(|log| look(&log.reader(), model, trust)).collect()
}

fn consensus(disk: &SimDisk, model: &mut Model, trust: Trust) {
    let opened = open_replayed(disk, model, trust);
    assert!(opened.is_some() || trust != Trust::Sound, "an undamaged directory opens");
    let Some((_engine, writers)) = opened else { return };
    let seen = look_at_writers(&writers, model, trust);
    drop(writers);
    drop(_engine);

    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced] {
        disk.crash(crash);
        let Some(again) = open_again(open_replayed(disk, model, trust), trust) else { return };
        goes_on(&seen, &look_at_writers(&again.1, model, trust), crash);
    }

    disk.crash(Crash::ProcessOnly);
    if trust == Trust::Itself {
        return;
    }

    let (engine, mut writers) =
        open_replayed(disk, model, trust).expect("a directory that opened once opens again");
    for writer in &mut writers {
        let batch = model.batch(1, 100);
        let stamp = work::stamp(model.entries.len() as u64 + 1);
        model.entries.push(Entry::Append(writer.log(), batch.clone(), stamp));
        let appended = writer.append(&batch, stamp).expect("a recovered log accepts appends");
        model.appended(writer.log(), &batch, stamp, appended);
    }

    let seen = look_at_writers(&writers, model, trust);
    work::checkpoint(&engine, &writers, model.entries.len() as u64);
    drop(writers);
    drop(engine);
    disk.crash(Crash::LoseUnsynced);
    let last = open_replayed(disk, model, trust).expect("a directory that opened once opens again");
    assert_eq!(look_at_writers(&last.1, model, trust), seen, "opened at a new checkpoint");
}

fn open_replayed(disk: &SimDisk, model: &Model, trust: Trust) -> Option<(Arc<Engine>, Vec<LogWriter>)> {
    let engine = open(disk).ok()?;
    // A replica without a valid checkpoint does not start.
    engine.load_checkpoint(work::GROUP).ok()?;
    let writers = work::replayed(&engine, model);
    assert!(writers.is_some() || trust == Trust::Itself, "damage affects only its own log");
    Some((engine, writers?))
}

/// Whatever files were lost, after replay each log must start and end where the entries say.
fn look_at_writers(writers: &[LogWriter], model: &Model, trust: Trust) -> Vec<LogContents> {
    let look = |writer: &LogWriter| {
        let seen = look(&writer.reader(), model, trust);
        let log = writer.log();
        if trust != Trust::Itself {
            let expected = (model.start_of(log), model.end_of_entries(log));
            assert_eq!((seen.start, seen.end), expected, "{log} after all entries");
        }
        seen
    };
    writers.iter().map(look).collect()
}

/// Checks that all batches are still there after another start. There may be more: after the
/// quarantine of a misplaced file, a batch that seemed to overlap it is complete.
fn goes_on(before: &[LogContents], again: &[LogContents], crash: Crash) {
    for (before, again) in before.iter().zip(again) {
        let same = (before.start, before.end) == (again.start, again.end);
        let all = before.batches.iter().all(|batch| again.batches.contains(batch));
        assert!(same && all, "{before:?}, and opened again after {crash:?}: {again:?}");
    }
}

/// A directory that opened once must open again. The exception is a forged format or cluster id
/// that the first start did not read.
fn open_again<T>(opened: Option<T>, trust: Trust) -> Option<T> {
    assert!(opened.is_some() || trust == Trust::Itself, "a directory that opened once opens again");
    opened
}

/// Reads a whole log and checks its rules.
pub fn look(reader: &LogReader, model: &Model, trust: Trust) -> LogContents {
    let reader = reader.seeing(Visibility::Appended);
    let start = reader.start();
    let end = reader.end();
    let log = reader.log();
    assert!(start <= end, "{start}..{end}");

    if trust == Trust::Sound {
        let durable = model.durable.get(&log).copied().unwrap_or(Offset::ZERO);
        assert!(end >= durable, "{log} ends at {end}, but was durable up to {durable}");
        assert_eq!(start, model.start_of(log), "{log} starts at its last trim");
    }

    let mut batches = Vec::new();
    let mut at = start;
    while at < end {
        match reader.read(at, 64 << 10) {
            Ok(read) => {
                assert!(!read.batches.is_empty(), "there is a batch at {at}");
                let mut next = None;
                for bytes in read.batches {
                    let batch = Batch::parse(bytes.clone(), BatchLimits::default());
                    let batch =
                        batch.unwrap_or_else(|error| panic!("a batch at {at} does not verify: {error}"));
                    let base = batch.base_offset().expect("a stored batch has an offset");
                    let last = batch.last_offset().expect("a stored batch has an offset");
                    assert!(
                        next.map_or(base <= at && at <= last, |next| next == base),
                        "{at}: {base}..={last}"
                    );

                    next = Some(last.plus(1));
                    if trust != Trust::Itself {
                        holds(model, log, base, &bytes);
                    }
                    batches.push((base, bytes));
                }

                assert_eq!(Some(read.next), next, "the next read continues after the last batch");
                at = read.next;
            }
            Err(ReadError::Damaged { range, .. }) => {
                assert_ne!(
                    trust,
                    Trust::Sound,
                    "{range:?} of {log} is reported as damaged, but nothing was damaged"
                );
                assert!(range.start <= at && at < range.end, "{at} is in {range:?}");
                at = range.end;
            }
            // A forged format or cluster id is rejected, now and later.
            Err(error) => {
                assert_eq!(trust, Trust::Itself, "{at} of {start}..{end} of {log}: {error}");
                return LogContents { start, end, batches };
            }
        }
        assert!(batches.len() < BATCHES_MAX, "the log has an end");
    }

    assert_eq!(at, end, "no batch reaches beyond the end");
    chains(&reader, &batches, model, trust);
    LogContents { start, end, batches }
}

fn holds(model: &Model, log: LogId, base: Offset, bytes: &Bytes) {
    let known = model.batches.get(&(log, base));
    assert!(
        known.is_some_and(|known| known.contains(bytes)),
        "a batch at {base} of {log} that was never written"
    );
}

/// The chain at the end of a batch must be one that the log had there, or be unknown.
fn chains(reader: &LogReader, batches: &[(Offset, Bytes)], model: &Model, trust: Trust) {
    for (base, _) in batches {
        if let Ok(chain) = reader.chain_at(*base)
            && trust != Trust::Itself
            && *base > Offset::ZERO
        {
            let known = model.chains.get(&(reader.log(), *base));
            assert!(
                known.is_some_and(|known| known.contains(&chain)),
                "a chain at {base} that the log never had there"
            );
        }
    }
}
