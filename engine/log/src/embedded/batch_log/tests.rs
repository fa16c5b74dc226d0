use std::io;
use std::path::Path;

use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{ClusterId, Generation, Incarnation, LogId, NodeId, Partition};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;
use crate::data_directory::{NewIdentity, Options, format};
use crate::embedded::group_commit::Outcome;
use crate::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk, WrittenPart};
use crate::storage::{File, Position};

const LOG: LogId = LogId { generation: Generation(7), partition: Partition(3) };
const NOW: TimestampMs = TimestampMs(5);
/// A segment takes one batch.
const CONFIG: LogConfig = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };

/// The outcome of a request: the offset of its batch, if it had one, or the text of its error.
type Answer = Option<Result<Option<Offset>, String>>;

fn batch(number: u8) -> Batch {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(NOW, None, Some(&[number; 300]), &[]), Ok(PushOutcome::Taken));
    builder.build(None).unwrap()
}

fn open(disk: &SimDisk) -> BatchLog {
    let options = Options { reserve_bytes: 0, ..Options::new(NOW) };
    let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
    engine.open_log(LOG, CONFIG).unwrap().0
}

/// The numbers of the batches in the log.
fn numbers(log: &BatchLog) -> Vec<u8> {
    let mut numbers = Vec::new();
    let reader = log.reader();
    let mut at = reader.start();
    while at < reader.end() {
        let read = reader.read(at, 1 << 20).unwrap();
        numbers.extend(read.batches.iter().filter_map(|bytes| bytes.last_chunk::<2>().map(|last| last[0])));
        at = read.next;
    }
    numbers
}

/// Commits a group of three durable appends and one sync request. A segment takes one batch, so the
/// group needs three files, and the disk fails while the second is created.
fn outcomes_of_a_group(fault: Fault) -> (SimDisk, BatchLog, Vec<Answer>) {
    let disk = SimDisk::new(1);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
    format(&disk.storage(), Path::new("/data"), new).unwrap();

    let log = open(&disk);
    let queue = Queue::new(LOG, Arc::default());
    let batches = [1, 2, 3].map(batch);
    let [first, second, third] = batches.each_ref().map(|batch| Some((batch, NOW)));
    let mut group = queue.group_of(&[first, second, third, None]);
    disk.inject(fault);
    log.commit(&mut group);
    disk.clear_faults();

    let answer = |outcome: &Outcome| match outcome {
        Ok(appended) => Ok(appended.map(|appended| appended.base_offset)),
        Err(error) => Err(error.to_string()),
    };
    let answers = group.pending.iter().map(|pending| pending.outcome.as_ref().map(answer)).collect();
    drop(group);
    (disk, log, answers)
}

/// The disk is full for the second of three batches only. Each thread gets the outcome of its own
/// batch, and the third batch follows the first.
#[test]
fn a_batch_that_finds_the_disk_full_fails_alone_in_its_group() {
    let second = Fault::next(Operation::Write, Failure::NoSpace).on_path("00000000000000000001.seg");
    let (disk, log, answers) = outcomes_of_a_group(second);
    let [first, second, third, synced] = answers.try_into().unwrap();
    assert_eq!(first, Some(Ok(Some(Offset(0)))));
    assert!(second.unwrap().unwrap_err().starts_with("E01"), "the disk is full");
    assert_eq!(third, Some(Ok(Some(Offset(1)))));
    assert_eq!(synced, Some(Ok(None)));
    assert_eq!(numbers(&log), [1, 3]);

    drop(log);
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(numbers(&open(&disk)), [1, 3], "what was acknowledged is durable");
}

/// The same, but the disk fails for good. No thread gets a success for a batch that may be lost.
#[test]
fn a_group_in_which_a_write_failed_promises_nothing_that_may_be_gone() {
    let second = Fault::next(Operation::Write, Failure::Io).on_path("00000000000000000001.seg");
    let (disk, log, answers) = outcomes_of_a_group(Fault { lasting: Recurrence::Always, ..second });
    let kept: Vec<u8> = (1..)
        .zip(&answers)
        .filter_map(|(number, answer)| matches!(answer, Some(Ok(Some(_)))).then_some(number))
        .collect();
    assert!(answers.iter().skip(1).all(|answer| matches!(answer, Some(Err(_)))), "{answers:?}");
    assert!(log.append_durable(&batch(4), NOW).is_err(), "fenced");

    drop(log);
    disk.crash(Crash::LoseUnsynced);
    let there = numbers(&open(&disk));
    assert!(kept.iter().all(|number| there.contains(number)), "{there:?}, answers {answers:?}");
}

/// One write carried the batches of a group and failed after its bytes had reached the disk. Only
/// the first thread got the error "unknown". The others got "nothing was written", and found their
/// batches after a restart.
#[test]
fn after_a_failed_write_no_thread_of_the_group_hears_that_nothing_was_written() {
    let disk = SimDisk::new(1);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
    format(&disk.storage(), Path::new("/data"), new).unwrap();

    let options = Options { reserve_bytes: 0, ..Options::new(NOW) };
    let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
    let log = engine.open_log(LOG, LogConfig { segment_bytes: 1 << 20, ..CONFIG }).unwrap().0;
    let queue = Queue::new(LOG, Arc::default());
    let batches = [1, 2, 3].map(batch);
    let mut group = queue.group_of(&batches.each_ref().map(|batch| Some((batch, NOW))));
    let write = Fault::next(Operation::Write, Failure::Io).on_path(".seg");
    disk.inject(Fault { written: WrittenPart::All, ..write });
    log.commit(&mut group);

    for pending in &group.pending {
        let answer = pending.outcome.as_ref().unwrap();
        assert!(
            matches!(answer, Err(EmbeddedError::Sync(_) | EmbeddedError::Append(AppendError::Io { .. }))),
            "{answer:?}"
        );
    }

    drop((group, log, engine));
    disk.crash(Crash::ProcessOnly);
    assert_eq!(numbers(&open(&disk)), [1, 2, 3], "they are there");
}

/// A file on which every write panics.
#[derive(Debug)]
struct PanickingFile;

impl File for PanickingFile {
    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn read_at(&self, _position: Position, _buf: &mut [u8]) -> io::Result<()> {
        Ok(())
    }

    fn write_at(&self, _position: Position, _parts: &[&[u8]]) -> io::Result<()> {
        panic!("a bug")
    }

    fn truncate(&self, _len: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A panic during an append left the writer half changed. Waiting threads heard that the log is
/// fenced, but the next append used that writer.
#[test]
fn a_panic_within_an_append_fences_the_log() {
    type Append = fn(&BatchLog);
    let appends: [Append; 4] = [
        |log| drop(log.append(&batch(2), NOW)),
        |log| drop(log.append_many(&[batch(2)], NOW)),
        |log| drop(log.append_durable(&batch(2), NOW)),
        |log| drop(log.idle()),
    ];
    for (number, append) in appends.into_iter().enumerate() {
        let disk = SimDisk::new(1);
        let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
        format(&disk.storage(), Path::new("/data"), new).unwrap();

        let options = Options { reserve_bytes: 0, ..Options::new(NOW) };
        let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
        let log = engine.open_log(LOG, LogConfig::default()).unwrap().0;
        log.append_durable(&batch(1), NOW).unwrap();
        log.state().writer.active.as_mut().unwrap().file = Arc::new(PanickingFile);

        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| append(&log)));
        assert!(panicked.is_err(), "way {number} writes");
        let next = log.append_durable(&batch(2), NOW);
        assert!(matches!(next, Err(EmbeddedError::Append(AppendError::Fenced { .. }))), "{number}: {next:?}");
    }
}
