//! The log of records that most programs use: appended, read, followed, trimmed, closed and
//! crashed.

mod conditions;
mod reading;
mod retention;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use tidelog_engine::directory::NewIdentity;
use tidelog_engine::embedded::{EmbeddedError, Engine};
use tidelog_engine::log::AppendError;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::{Codec, Error, Log, NewRecord, Retention};
use tidelog_testkit::eventually;

use crate::concurrency::watched_embedded;
use crate::world::{LOG, data, embedded_engine, formatted, options};

pub(crate) fn open(disk: &SimDisk) -> Log {
    open_in(&embedded_engine(disk), Retention::All)
}

fn open_in(engine: &Arc<Engine>, keep: Retention) -> Log {
    Log::open_in(engine, LOG, keep).unwrap()
}

/// The offsets and values from `from` on.
fn values(log: &Log, from: u64) -> Vec<(u64, String)> {
    let records = log.read(from).map(Result::unwrap);
    records.map(|record| (record.offset, String::from_utf8(record.value.to_vec()).unwrap())).collect()
}

fn numbered(values: &[&str]) -> Vec<(u64, String)> {
    (0..).zip(values.iter().copied().map(str::to_owned)).collect()
}

/// What one run appended, the next one reads: with keys, headers and times.
#[test]
fn records_are_there_after_the_log_is_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let log = Log::open(dir.path().join("orders"), Retention::All).unwrap();
    assert_eq!(log.append(["paid", "sent"]).unwrap(), 0);

    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_234);
    let headers: [(&[u8], &[u8]); 1] = [(b"by", b"post")];
    let record = NewRecord { key: Some(b"7"), value: b"delivered", headers: &headers, time: Some(time) };
    assert_eq!(log.append_records(&[record]).unwrap(), 2);
    log.close().unwrap();

    let log = Log::open(dir.path().join("orders"), Retention::All).unwrap();
    assert!(log.recovery().notes().is_empty());
    assert_eq!((log.start(), log.end()), (0, 3));
    assert_eq!(values(&log, 0), numbered(&["paid", "sent", "delivered"]));
    let last = log.read(2).next().unwrap().unwrap();
    assert_eq!((last.time, last.key.as_deref()), (time, Some(b"7".as_slice())));
    assert_eq!(last.headers, [("by".into(), "post".into())]);
}

/// A program that opened its directory twice was told that another process had it.
#[test]
fn the_process_that_has_a_directory_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let log = Log::open(dir.path(), Retention::All).unwrap();
    let error = Log::open(dir.path(), Retention::All).unwrap_err().to_string();
    assert!(error.starts_with("E0207 ") && error.contains("in use by this process"), "{error}");
    drop(log);
    Log::open(dir.path(), Retention::All).unwrap();
}

/// A directory of other files is neither used nor changed.
#[test]
#[expect(clippy::disallowed_methods, reason = "puts a file of another program into the directory")]
fn a_directory_of_other_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("letter.txt"), "dear reader").unwrap();
    let error = Log::open(dir.path(), Retention::All).unwrap_err().to_string();
    assert!(error.starts_with("E0222 ") && error.contains("letter.txt"), "{error}");
}

/// Regression: a program opened the data directory of a stopped node. The checkpoints of its trims
/// replaced those of the node.
#[test]
fn the_data_directory_of_a_node_is_refused() {
    let disk = formatted(7);
    disk.storage().create_dir(&data().join("raft")).unwrap();
    let before = disk.fingerprint();
    let error = Engine::open(disk.storage(), data(), options()).unwrap_err().to_string();
    assert!(error.starts_with("E0226 ") && error.contains("`raft`"), "{error}");
    assert_eq!(disk.fingerprint(), before);
}

/// Regression: the parents of a new directory were created too, but their names were not synced. A
/// power cut removed the directory with all acknowledged records.
#[test]
fn a_directory_with_new_parents_survives_a_power_cut() {
    let disk = SimDisk::new(7);
    let dir = Path::new("/srv/shop/orders");
    let open = || {
        let engine = Engine::open_or_format(disk.storage(), dir, NewIdentity::random(), options()).unwrap();
        open_in(&engine, Retention::All)
    };
    open().append(["paid"]).unwrap();
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(open().end(), 1);
}

/// Regression: a program opened its log by a relative path and then changed its working directory,
/// as a daemon does. The log looked for its files in the new one.
#[test]
fn a_relative_path_is_resolved_once() {
    let dir = tempfile::tempdir().unwrap();
    let here = std::env::current_dir().unwrap();
    let up: PathBuf = here.components().skip(1).map(|_| "..").collect();
    let log = Log::open(up.join(dir.path().strip_prefix("/").unwrap()), Retention::All).unwrap();
    assert!(log.engine().dir().is_absolute());
}

/// Regression: a destructor appended while its thread panicked for another reason. The append
/// reported an unknown outcome, and the log took no more appends from any thread.
#[test]
fn a_destructor_may_append_during_a_panic() {
    struct Notes<'a>(&'a Log);
    impl Drop for Notes<'_> {
        fn drop(&mut self) {
            drop(self.0.append(["aborted"]));
        }
    }

    let log = open(&formatted(7));
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _notes = Notes(&log);
        assert_eq!(log.end(), 9, "a bug of the program");
    }));
    assert!(panicked.is_err());
    assert_eq!(log.append(["next"]).unwrap(), 1);
}

/// After a power cut every acknowledged group is there, and the next append follows it.
#[test]
fn acknowledged_groups_survive_a_power_cut() {
    for seed in 0..20 {
        let disk = formatted(seed);
        let log = open(&disk);
        log.append(["paid", "sent"]).unwrap();
        log.append(["delivered"]).unwrap();
        disk.crash(Crash::PowerCut { seed });
        drop(log);
        let log = open(&disk);
        assert_eq!(values(&log, 0), numbered(&["paid", "sent", "delivered"]));
        assert_eq!(log.append(["returned"]).unwrap(), 3);
    }
}

/// Sixteen threads append at the same time. Returns the number of syncs.
fn syncs_of_sixteen_threads() -> usize {
    let disk = formatted(7);
    let (engine, moments) = watched_embedded(&disk);
    let log = open_in(&engine, Retention::All);
    log.append(["the segment exists"]).unwrap();

    let appending = Arc::new(AtomicUsize::new(0));
    let others = Arc::clone(&appending);
    *moments.after_sync.lock().unwrap() = Some(Box::new(move || {
        eventually("all threads append", || others.load(Ordering::SeqCst) >= 16);
        // Each of them has only a short way to the queue from there.
        for _ in 0..10_000 {
            std::thread::yield_now();
        }
    }));
    disk.note_calls();
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                appending.fetch_add(1, Ordering::SeqCst);
                log.append(["paid"]).unwrap();
            });
        }
    });

    let syncs = disk.calls().iter().filter(|call| call.operation == Operation::Sync).count();
    assert_eq!(log.end(), 17);
    syncs
}

/// While the first thread syncs, the others gather and share the next syncs. On a busy machine some
/// threads may come too late for that, but not again and again.
#[test]
fn sixteen_threads_share_a_few_syncs() {
    assert!((0..20).any(|_| syncs_of_sixteen_threads() <= 5));
}

/// A loop that ignored a full batch kept 4,993 of 100,000 records. Now the group is refused as a
/// whole.
#[test]
fn a_group_that_is_too_large_is_refused_whole() {
    let disk = formatted(7);
    let log = open(&disk);
    let megabyte = vec![b'x'; 1 << 20];
    let error = log.append(vec![megabyte.as_slice(); 17]).unwrap_err();
    assert!(matches!(error, Error::GroupTooLarge { records: 16, .. }), "{error}");

    let error = log.append([vec![b'x'; 17 << 20]]).unwrap_err();
    assert!(matches!(error, Error::GroupTooLarge { records: 1, .. }), "{error}");
    assert_eq!(log.append((0..100_000).map(|number| number.to_string())).unwrap(), 0);
    assert_eq!(log.append(Vec::<&str>::new()).unwrap(), 100_000, "an empty group appends nothing");
    assert_eq!((log.end(), log.read(0).count()), (100_000, 100_000));
}

/// After a failed sync the caller hears that the group may be there, and later appends that nothing
/// was appended.
#[test]
fn errors_tell_doubt_from_refusal() {
    let disk = formatted(7);
    let log = open(&disk);
    log.append(["paid"]).unwrap();
    disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path(".seg"));

    let in_doubt = log.append(["sent"]).unwrap_err();
    assert!(matches!(in_doubt, Error::InDoubt(EmbeddedError::Sync(_))), "{in_doubt}");
    let refused = log.append(["delivered"]).unwrap_err();
    assert!(
        matches!(refused, Error::Refused(EmbeddedError::Append(AppendError::Fenced { .. }))),
        "{refused}"
    );
    assert_eq!(values(&log, 0), numbered(&["paid"]));
    assert!(log.close().is_err());
}

/// A log whose disk fails is dropped without a panic, and with all that was acknowledged.
#[test]
fn dropping_a_log_with_a_failing_disk_does_not_panic() {
    let disk = formatted(7);
    let log = open(&disk);
    log.append(["paid"]).unwrap();
    disk.inject(Fault { lasting: Recurrence::Always, ..Fault::next(Operation::Write, Failure::Io) });
    drop(log);
    disk.clear_faults();
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(values(&open(&disk), 0), numbered(&["paid"]));
}

/// Dropping a log writes the end mark. So damage of the last group is reported, and its offsets are
/// not assigned again.
#[test]
fn damage_of_the_last_group_is_noticed_after_a_drop() {
    let disk = formatted(7);
    let log = open(&disk);
    log.append(["paid"]).unwrap();
    drop(log);
    disk.flip_bit(&crate::world::segment_path(0), tidelog_engine::storage::Position(80 + 48 + 70), 1)
        .unwrap();
    let log = open(&disk);
    assert!(!log.recovery().notes().is_empty());
    assert_eq!(log.append(["sent"]).unwrap(), 1);
}

/// A codec is compiled in or named by the error; never is a record stored that this program cannot
/// read.
#[test]
fn a_codec_works_or_says_that_it_is_not_compiled_in() {
    let many = || (0..1_000).map(|_| "the same again");
    for codec in Codec::ALL {
        let disk = formatted(7);
        let log = open(&disk).with_codec(codec);
        match log.append(many()) {
            Ok(_) => assert_eq!(log.read(0).map(Result::unwrap).count(), 1_000),
            Err(error) => {
                assert!(error.to_string().starts_with("E1531 ") && codec != Codec::Lz4, "{error}");
                assert_eq!(log.end(), 0);
            }
        }
        assert!(codec != Codec::Lz4 || log.bytes() < 12_000);
    }
}

/// A log in a directory that cannot be created says which one.
#[test]
fn a_path_that_cannot_be_a_directory_is_named() {
    let error = Log::open(Path::new("/dev/null/orders"), Retention::All).unwrap_err().to_string();
    assert!(error.starts_with("E0") && error.contains("/dev/null/orders"), "{error}");
}
