//! Compares a log with a model. After any sequence of appends, syncs, trims and reopenings, reads
//! by offset and by time must match a plain list.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use tidelog_engine::embedded::BatchLog;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::log::{AppendStamp, AppendedBatch, LogReader, LogWriter, ReadError, Visibility};
use tidelog_engine::replica::{Engine, LogConfig, LogState};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_testkit::sized;
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::{Chain, LeaderEpoch, Offset, RaftIndex, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::world::{LOG, embedded_engine, engine, formatted, make_checkpoint};

#[derive(Clone, Debug)]
enum Step {
    /// Appends a batch whose records have these timestamps.
    Append { times: Vec<i64>, value_bytes: usize, codec: Codec },
    /// Makes everything durable.
    Sync,
    /// Raises the log start to this percentage of the durable records. 100 is a purge.
    Trim { percent: u64 },
    /// Closes the log and the engine, and opens both again.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let codec = prop_oneof![2 => Just(Codec::None), 1 => Just(Codec::Lz4)];
    prop_oneof![
        12 => (prop::collection::vec(0..60_i64, 1..5), 0..9_000_usize, codec)
            .prop_map(|(times, value_bytes, codec)| Step::Append { times, value_bytes, codec }),
        3 => Just(Step::Sync),
        1 => (0..=110_u64).prop_map(|percent| Step::Trim { percent: percent.min(100) }),
        1 => Just(Step::Reopen),
    ]
}

fn batch_at(times: &[i64], value_bytes: usize, codec: Codec) -> Batch {
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for (number, time) in times.iter().enumerate() {
        let value = vec![b'a' + u8::try_from(number).unwrap(); value_bytes / times.len()];
        assert_eq!(builder.push(TimestampMs(*time), None, Some(&value), &[]), Ok(PushOutcome::Taken));
    }
    builder.build(None).unwrap()
}

enum Log {
    Embedded(BatchLog),
    Consensus(Box<LogWriter>, Arc<Engine>),
}

/// A log and its expected content.
struct World {
    disk: SimDisk,
    mode: Mode,
    config: LogConfig,
    /// `None` only during a reopening.
    open: Option<Log>,
    batches: Vec<(AppendedBatch, Bytes, Vec<i64>)>,
    start: u64,
    durable: u64,
    entry: u64,
}

impl World {
    fn new(mode: Mode, segment_bytes: u64) -> Self {
        let config = LogConfig { segment_bytes, epoch_base: 0 };
        let disk = formatted(3);
        let batches = Vec::new();
        let mut world = Self { disk, mode, config, open: None, batches, start: 0, durable: 0, entry: 0 };
        world.open_at(None);
        world
    }

    fn open_at(&mut self, state: Option<&LogState>) {
        self.open = Some(match self.mode {
            Mode::Embedded => {
                Log::Embedded(embedded_engine(&self.disk).open_log(LOG, self.config).unwrap().0)
            }
            Mode::Consensus => {
                let engine = engine(&self.disk);
                let writer = engine.open_log(LOG, self.config, state).unwrap().0;
                Log::Consensus(Box::new(writer), engine)
            }
        });
    }

    fn log(&self) -> &Log {
        self.open.as_ref().unwrap()
    }

    fn log_mut(&mut self) -> &mut Log {
        self.open.as_mut().unwrap()
    }

    fn reader(&self) -> LogReader {
        match self.log() {
            Log::Embedded(log) => log.reader(),
            Log::Consensus(writer, _) => writer.reader(),
        }
    }

    fn end(&self) -> u64 {
        self.batches.last().map_or(0, |(appended, ..)| appended.last_offset.get() + 1)
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::Append { times, value_bytes, codec } => {
                let batch = batch_at(times, *value_bytes, *codec);
                self.entry += 1;
                let now = TimestampMs(i64::try_from(self.entry).unwrap());
                let entry = self.entry;
                let appended = match self.log_mut() {
                    Log::Embedded(log) => log.append(&batch, now).unwrap(),
                    Log::Consensus(writer, _) => {
                        let raft_index = RaftIndex(entry);
                        let leader_epoch = LeaderEpoch(1);
                        writer
                            .append(
                                &batch,
                                AppendStamp { raft_index, append_time: now, leader_epoch, chain: None },
                            )
                            .unwrap()
                    }
                };

                assert_eq!(appended.base_offset.get(), self.end());
                self.batches.push((appended, batch.body(), times.clone()));
                // Ending a segment syncs it too.
                self.durable = self.reader().durable_end().get();
            }
            Step::Sync => self.sync(),
            Step::Trim { percent } => {
                self.sync();
                let to = self.start + (self.end() - self.start) * percent / 100;
                match self.log_mut() {
                    Log::Embedded(log) => log.trim(Offset(to)).unwrap(),
                    Log::Consensus(writer, _) => writer.set_log_start(Offset(to)).unwrap(),
                }
                self.start = to;
            }
            Step::Reopen => self.reopen(),
        }
    }

    fn sync(&mut self) {
        match self.log() {
            Log::Embedded(log) => log.sync().unwrap(),
            Log::Consensus(writer, _) => writer.sync_target().run().unwrap(),
        }
        self.durable = self.end();
    }

    fn reopen(&mut self) {
        self.sync();
        let log = self.open.take().unwrap();
        let state = match &log {
            Log::Embedded(log) => {
                log.idle().unwrap();
                None
            }
            Log::Consensus(writer, engine) => Some(make_checkpoint(engine, self.entry + 1, writer)),
        };
        drop(log);
        self.open_at(state.as_ref());
    }

    fn check(&self) {
        for visible in [Visibility::Durable, Visibility::Appended] {
            let reader = self.reader().seeing(visible);
            let end = match visible {
                Visibility::Durable => self.durable,
                Visibility::Appended | Visibility::Stable => self.end(),
            };
            assert_eq!((reader.start(), reader.end()), (Offset(self.start), Offset(end)));
            self.check_times(&reader, end);
            self.check_reads(&reader, end);
        }
        self.check_chains();
        assert_eq!(self.reader().damage(), []);
    }

    fn check_times(&self, reader: &LogReader, end: u64) {
        let all = self
            .batches
            .iter()
            .flat_map(|(appended, _, times)| (appended.base_offset.get()..).zip(times.iter().copied()));
        let visible: Vec<(u64, i64)> = all.filter(|(offset, _)| (self.start..end).contains(offset)).collect();
        for time in [i64::MIN, -1, 0, 7, 20, 33, 45, 58, 59, 60, i64::MAX] {
            let first = visible.iter().find(|(_, found)| *found >= time);
            let expected = first.map(|(offset, found)| (Offset(*offset), TimestampMs(*found)));
            assert_eq!(reader.offset_at_time(TimestampMs(time)).unwrap(), expected, "at or after {time}");
            let until = visible.iter().take_while(|(_, found)| *found <= time).last();
            let expected = until.map(|(offset, _)| Offset(*offset));
            assert_eq!(reader.offset_until_time(TimestampMs(time)).unwrap(), expected, "until {time}");
        }
    }

    fn check_reads(&self, reader: &LogReader, end: u64) {
        for from in self.start..=end {
            for max_bytes in [1, 1_000, 40_000] {
                let read = reader.read(Offset(from), max_bytes).unwrap();
                let mut holding =
                    self.batches.iter().skip_while(|(appended, ..)| appended.last_offset.get() < from);
                let mut next = from;
                let mut sum = 0;

                for (number, bytes) in read.batches.iter().enumerate() {
                    let (appended, body, _) = holding.next().unwrap();
                    let batch = Batch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
                    assert_eq!(batch.base_offset(), Some(appended.base_offset));
                    assert_eq!(&batch.body(), body);
                    sum += bytes.len();
                    assert!(number == 0 || sum <= max_bytes, "the result must respect the byte limit");
                    next = appended.last_offset.get() + 1;
                }

                assert_eq!(read.next, Offset(next));
                assert_eq!(read.batches.is_empty(), from == end, "at least one if any is visible");
            }
        }

        let below = self.start.checked_sub(1).map(Offset);
        for outside in below.into_iter().chain([Offset(end + 1)]) {
            assert!(matches!(reader.read(outside, 1), Err(ReadError::OutOfRange { .. })));
        }
    }

    fn check_chains(&self) {
        let reader = self.reader();
        let mut before = Chain::ZERO;
        for (appended, ..) in &self.batches {
            if appended.base_offset.get() > self.start {
                assert_eq!(reader.chain_at(appended.base_offset).unwrap(), before);
            }
            before = appended.chain;
        }
        assert_eq!(reader.end_and_chain().1, before);
    }
}

fn run(mode: Mode, segment_bytes: u64, steps: &[Step]) {
    let mut world = World::new(mode, segment_bytes);
    world.check();
    for (number, step) in steps.iter().enumerate() {
        world.apply(step);
        // Checks are slow, so they run only after some steps and after the last one.
        if number % 7 == 0 || number + 1 == steps.len() || matches!(step, Step::Reopen | Step::Trim { .. }) {
            world.check();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(2, 24)))]

    /// Segments of a few frames, so most of the log is sealed.
    #[test]
    fn a_log_of_small_segments_reads_as_a_list(
        embedded: bool,
        steps in prop::collection::vec(step(), 1..40),
    ) {
        run(if embedded { Mode::Embedded } else { Mode::Consensus }, 6_000, &steps);
    }

    /// One long segment whose index has several entries. The index is in memory and is built again
    /// after each opening.
    #[test]
    fn a_log_of_one_long_segment_reads_as_a_list(
        embedded: bool,
        steps in prop::collection::vec(step(), 20..60),
    ) {
        run(if embedded { Mode::Embedded } else { Mode::Consensus }, 1 << 20, &steps);
    }
}

/// Regression: a reopened embedded log kept the largest timestamp found at its opening. A search
/// for the time of a later record then found nothing. A log under consensus had the same bug once a
/// reader had summarized its segment.
#[test]
fn records_appended_since_a_start_are_found_by_their_time() {
    for mode in [Mode::Embedded, Mode::Consensus] {
        let mut world = World::new(mode, 1 << 20);
        let append = |time| Step::Append { times: vec![time], value_bytes: 10, codec: Codec::None };
        world.apply(&append(10));
        world.reopen();
        assert_eq!(world.reader().offset_at_time(TimestampMs(11)).unwrap(), None);
        world.apply(&append(20));
        world.sync();
        let found = world.reader().offset_at_time(TimestampMs(11)).unwrap();
        assert_eq!(found, Some((Offset(1), TimestampMs(20))));
    }
}
