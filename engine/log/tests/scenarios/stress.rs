//! Real threads and real files, with tiny segments. Eight threads append and wait, three read, one
//! raises the log start, one checks chains, and one creates and removes logs. `cargo xtask
//! soak-engine` is the long version.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::embedded::{BatchLog, Engine, LogConfig};
use tidelog_engine::log::{AppendedBatch, LogReader, ReadError};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{Generation, LogId, Offset, TimestampMs};

use crate::world::{LOG, batch, read_all};

const NOW: TimestampMs = TimestampMs(5);
const TINY: LogConfig = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };
const WRITERS: u64 = 8;
const BATCHES: u64 = 40;
/// Number of records kept between log start and log end.
const KEPT: u64 = 60;

/// Waits until a record at `offset` is readable, or a read fails permanently.
fn wait_for(reader: &LogReader, offset: Offset) {
    let waker = Arc::new((Mutex::new(false), Condvar::new()));
    let callback = Arc::clone(&waker);
    let wake = move || {
        *callback.0.lock().unwrap() = true;
        callback.1.notify_all();
    };
    let subscription = reader.on_advance(offset, Box::new(wake));
    let woken = waker.0.lock().unwrap();
    drop(waker.1.wait_while(woken, |woken| !*woken).unwrap());
    drop(subscription);
}

/// Reads the log up to `enough`, beginning at its current start.
fn follow(reader: &LogReader, enough: u64) -> BTreeMap<Offset, bytes::Bytes> {
    let mut read = BTreeMap::new();
    let mut at = Offset::ZERO;
    while at.get() < enough {
        match reader.read(at, 2_000) {
            Ok(found) if found.batches.is_empty() => wait_for(reader, at),
            Ok(found) => {
                for bytes in found.batches {
                    let batch = Batch::parse(bytes, BatchLimits::CAP).unwrap();
                    assert_eq!(batch.base_offset(), Some(at), "no gap, no overlap");
                    read.insert(at, batch.body());
                    at = batch.last_offset().unwrap().plus(1);
                }
            }
            Err(ReadError::OutOfRange { start, .. }) => {
                assert!(start > at);
                at = start;
            }
            Err(error) => panic!("{error}"),
        }
    }
    read
}

/// Raises the log start repeatedly, at a fixed distance from the end.
fn trim_behind(log: &BatchLog, enough: u64) {
    let reader = log.reader();
    for waited_for in (KEPT..enough).step_by(16) {
        wait_for(&reader, Offset(waited_for));
        let to = Offset(reader.end().get() - KEPT);
        log.trim(to).unwrap();
        assert_eq!(reader.start(), to);
        assert!(matches!(reader.read(Offset(0), 1), Err(ReadError::OutOfRange { .. })));
    }
}

/// Compares the chain at the ends of batches with the values returned to the appenders.
fn check_chains(
    reader: &LogReader,
    sent: &Mutex<BTreeMap<Offset, (AppendedBatch, bytes::Bytes)>>,
    done: &AtomicBool,
) {
    while !done.load(Ordering::SeqCst) {
        let some: Vec<AppendedBatch> =
            sent.lock().unwrap().values().rev().step_by(7).map(|(one, _)| *one).collect();
        for appended in some {
            match reader.chain_at(appended.last_offset.plus(1)) {
                Ok(chain) => assert_eq!(chain, appended.chain),
                Err(ReadError::OutOfRange { start, .. }) => assert!(start > appended.base_offset),
                Err(error) => panic!("{error}"),
            }
        }
        thread::yield_now();
    }
}

/// Creates logs under successive names and removes each while it is read. Creates at least one.
fn make_and_remove(engine: &Arc<Engine>, done: &AtomicBool) {
    for generation in 100.. {
        let id = LogId { generation: Generation(generation), ..LOG };
        let (log, _) = engine.open_log(id, TINY).unwrap();
        for number in 0..4 {
            log.append(&batch(number, 1, 40), NOW).unwrap();
        }

        log.sync().unwrap();
        let reader = log.reader();
        thread::scope(|scope| {
            let reading = scope.spawn(|| {
                let mut at = Offset::ZERO;
                loop {
                    match reader.read(at, 1) {
                        Ok(read) if read.batches.is_empty() => wait_for(&reader, at),
                        Ok(read) => at = read.next,
                        Err(error) => return error,
                    }
                }
            });

            drop(log);
            engine.remove_log(id).unwrap();
            let told = reading.join().unwrap();
            assert!(matches!(told, ReadError::Removed { .. }), "{told}");
        });
        if done.load(Ordering::SeqCst) {
            break;
        }
    }
}

fn append_all(log: &BatchLog, writer: u64, sent: &Mutex<BTreeMap<Offset, (AppendedBatch, bytes::Bytes)>>) {
    for number in 0..BATCHES {
        let batch = batch(writer * 1_000 + number, 1, 30 + usize::try_from(number % 5).unwrap() * 40);
        let appended = log.append_durable(&batch, NOW).unwrap();
        assert!(log.reader().durable_end() > appended.last_offset);
        let before = sent.lock().unwrap().insert(appended.base_offset, (appended, batch.body()));
        assert!(before.is_none(), "an offset was assigned twice");
    }
}

fn open(dir: &Path) -> Arc<Engine> {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    // A low limit of open files, so that files are closed and reopened all the time.
    let options = Options { reserve_bytes: 0, open_files_max: 8, ..Options::new(NOW) };
    Engine::open_or_format(storage, dir, NewIdentity::random(), options).unwrap()
}

#[test]
fn eight_writers_readers_trims_and_removals_on_real_files() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let engine = open(&data);
    let (log, _) = engine.open_log(LOG, TINY).unwrap();
    let sent = Mutex::new(BTreeMap::new());
    let done = AtomicBool::new(false);
    let enough = WRITERS * BATCHES;
    let read = thread::scope(|scope| {
        let readers: Vec<_> = (0..3)
            .map(|_| {
                let reader = log.reader();
                scope.spawn(move || follow(&reader, enough))
            })
            .collect();

        let trimmer = scope.spawn(|| trim_behind(&log, enough));
        let checker = scope.spawn(|| check_chains(&log.reader(), &sent, &done));
        let maker = scope.spawn(|| make_and_remove(&engine, &done));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let log = &log;
                let sent = &sent;
                scope.spawn(move || append_all(log, writer, sent))
            })
            .collect();

        for writer in writers {
            writer.join().unwrap();
        }

        done.store(true, Ordering::SeqCst);
        checker.join().unwrap();
        maker.join().unwrap();
        trimmer.join().unwrap();
        readers.into_iter().map(|reader| reader.join().unwrap()).collect::<Vec<_>>()
    });

    let sent = sent.into_inner().unwrap();
    for (base, body) in read.iter().flatten() {
        assert_eq!(sent.get(base).map(|(_, sent)| sent), Some(body));
    }

    assert!(engine.open_files() <= 8);
    assert_eq!(log.reader().damage(), []);
    log.idle().unwrap();
    let start = log.reader().start();
    drop((log, engine));

    let engine = open(&data);
    let (log, recovery) = engine.open_log(LOG, TINY).unwrap();
    assert!(recovery.is_clean(), "{recovery:?}");
    let left = read_all(&log.reader(), start).unwrap();
    assert!(start > Offset(0) && left.len() == sent.range(start..).count());
    let logs = engine.logs_on_disk().unwrap();
    assert!(logs.contains(&LOG) && logs.len() == 1, "nothing must remain of removed logs: {logs:?}");
}
