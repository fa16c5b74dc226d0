//! Shared parts of the scenarios: the disk, the appended records, and conditions that must always
//! hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use shuttle::sync::{Condvar, Mutex};
use tidelog_engine::directory::Options;
use tidelog_engine::embedded::{BatchLog, Engine, LogConfig};
use tidelog_engine::log::{AppendStamp, AppendedBatch, LogReader, LogWriter, ReadError, Visibility};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, RaftIndex, TimestampMs};

use crate::world::{LOG, batch, data, formatted};

pub(crate) const NOW: TimestampMs = TimestampMs(5);

/// Segments of two frames.
pub(crate) const TINY: LogConfig = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };

/// A small batch with one record that contains its number.
pub(crate) fn small(number: u64) -> Batch {
    batch(number, 1, 40)
}

/// Appends entry `index` as a small batch, so that a segment holds two.
pub(crate) fn append_small(writer: &mut LogWriter, index: u64) {
    let stamp = AppendStamp {
        raft_index: RaftIndex(index),
        append_time: NOW,
        leader_epoch: LeaderEpoch(5),
        chain: None,
    };
    writer.append(&small(index), stamp).unwrap();
}

pub(crate) fn embedded(disk: &SimDisk) -> Arc<Engine> {
    let options = Options { reserve_bytes: 0, ..Options::new(NOW) };
    Engine::open(disk.storage(), data(), options).unwrap()
}

pub(crate) fn disk() -> SimDisk {
    formatted(7)
}

pub(crate) fn shared_log(disk: &SimDisk) -> (Arc<Engine>, BatchLog) {
    let engine = embedded(disk);
    let (log, _) = engine.open_log(LOG, TINY).unwrap();
    (engine, log)
}

/// The appended records by offset.
#[derive(Default)]
pub(crate) struct SentBatches {
    batches: Mutex<BTreeMap<Offset, Bytes>>,
}

impl SentBatches {
    pub(crate) fn note(&self, appended: &AppendedBatch, batch: &Batch) {
        let before = self.batches.lock().unwrap().insert(appended.base_offset, batch.body());
        assert_eq!(before, None, "{} was assigned twice", appended.base_offset);
    }

    /// Compares the read records with the appended ones.
    pub(crate) fn check(&self, read: &[(Offset, Bytes)]) {
        let batches = self.batches.lock().unwrap();
        for (base, bytes) in read {
            let batch = Batch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
            assert_eq!(batches.get(base), Some(&batch.body()), "batch at {base}");
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.batches.lock().unwrap().len()
    }
}

/// Checks repeatedly that `start <= durable_end <= end`, and that none of them ever falls.
#[derive(Default)]
pub(crate) struct Watcher {
    last: (Offset, Offset, Offset),
}

impl Watcher {
    pub(crate) fn look(&mut self, reader: &LogReader) {
        // Each value may rise between two reads, so the lower one is read first.
        let start = reader.start();
        let durable = reader.durable_end();
        let end = reader.seeing(Visibility::Appended).end();
        assert!(start <= durable && durable <= end, "{start} {durable} {end}");
        let (last_start, last_durable, last_end) = self.last;
        assert!(last_start <= start && last_durable <= durable && last_end <= end);
        self.last = (start, durable, end);
    }
}

/// Lets a callback wake a thread.
#[derive(Default)]
pub(crate) struct Waker {
    rung: Mutex<bool>,
    heard: Condvar,
}

impl Waker {
    pub(crate) fn wake(&self) {
        *self.rung.lock().unwrap() = true;
        self.heard.notify_all();
    }

    pub(crate) fn wait(&self) {
        let mut rung = self.rung.lock().unwrap();
        while !*rung {
            rung = self.heard.wait(rung).unwrap();
        }
    }
}

/// Waits until a record at `offset` is visible to `reader`, or the log was removed.
pub(crate) fn wait_for(reader: &LogReader, offset: Offset) {
    let waker = Arc::new(Waker::default());
    let callback = Arc::clone(&waker);
    let subscription = reader.on_advance(offset, Box::new(move || callback.wake()));
    waker.wait();
    drop(subscription);
}

/// Reads whole batches in order from `at`, and only visible ones. Waits for more at the end, until
/// `enough` is reached or the log is removed. Skips trimmed records.
pub(crate) fn tail(reader: &LogReader, enough: Offset) -> (Vec<(Offset, Bytes)>, bool) {
    let mut watcher = Watcher::default();
    let mut all = Vec::new();
    let mut at = Offset::ZERO;
    while at < enough {
        watcher.look(reader);
        match reader.read(at, 300) {
            Ok(read) if read.batches.is_empty() => {
                assert_eq!(read.next, at);
                wait_for(reader, at);
                // A callback must not run before the record is visible.
                let there = reader.end() > at || matches!(reader.read(at, 1), Err(ReadError::Removed { .. }));
                assert!(there, "woken without a new record at {at}");
            }
            Ok(read) => {
                for bytes in read.batches {
                    let batch = Batch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
                    assert_eq!(batch.base_offset(), Some(at), "no gap and no overlap");
                    all.push((at, bytes));
                    at = batch.last_offset().unwrap().plus(1);
                }
                assert_eq!(read.next, at);
                assert!(at <= reader.end(), "only visible records are read");
            }
            Err(ReadError::OutOfRange { start, .. }) => {
                assert!(start > at, "trimmed");
                at = start;
            }
            Err(ReadError::Removed { .. }) => return (all, true),
            Err(error) => panic!("{error}"),
        }
    }
    (all, false)
}

/// A copy of the disk as after a power cut at this moment, with the last acknowledged append.
pub(crate) struct PowerCut {
    disk: SimDisk,
    acknowledged: AppendedBatch,
}

impl PowerCut {
    pub(crate) fn now(disk: &SimDisk, acknowledged: AppendedBatch) -> Self {
        let copy = disk.fork();
        copy.crash(Crash::LoseUnsynced);
        Self { disk: copy, acknowledged }
    }

    /// Checks that all acknowledged records are there or were trimmed.
    pub(crate) fn check(&self, log: LogId, sent: &SentBatches) {
        let engine = embedded(&self.disk);
        let (log, recovery) = engine.open_log(log, TINY).unwrap();
        assert_eq!(recovery.damage, []);
        let reader = log.reader();
        assert!(reader.end() > self.acknowledged.last_offset, "acknowledged and lost");
        let start = reader.start();
        sent.check(&crate::world::read_all(&reader, start).unwrap());
    }
}
