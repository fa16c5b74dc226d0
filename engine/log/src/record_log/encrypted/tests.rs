//! An encrypted log with wrong keys, damaged key files and crashes.

use std::path::PathBuf;

use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::limits::{BATCH_BYTES_CAP, STORED_BATCH_BYTES_MAX};

use super::*;
use crate::data_directory::{NewIdentity, Options};
use crate::offline;
use crate::storage::moving::tree;
use crate::storage::sim_disk::{Crash, SimDisk};
use crate::storage::{Position, read_whole};

const SECRET: &str = "a secret value";

fn masters(numbers: &[u8]) -> MasterKeys {
    MasterKeys::from_bytes(&numbers.iter().map(|number| [*number; 32]).collect::<Vec<_>>())
}

fn engine(disk: &SimDisk) -> Arc<Engine> {
    let options = Options { reserve_bytes: 0, open_threads: 1, ..Options::new(TimestampMs(5)) };
    Engine::open_or_format(disk.storage(), Path::new("/data"), NewIdentity::random(), options).unwrap()
}

fn open_in(engine: &Arc<Engine>, numbers: &[u8]) -> Result<Log, Error> {
    let retention = Retention::Bytes(1 << 16);
    match numbers {
        [] => Log::open_in(engine, ONLY_LOG, retention),
        numbers => Log::open_encrypted_in(engine, ONLY_LOG, retention, &masters(numbers)),
    }
}

fn open(disk: &SimDisk, numbers: &[u8]) -> Result<Log, Error> {
    open_in(&engine(disk), numbers)
}

/// A log with the record `first`.
fn written(numbers: &[u8]) -> SimDisk {
    let disk = SimDisk::new(1);
    open(&disk, numbers).unwrap().append(["first"]).unwrap();
    disk
}

fn values(log: &Log) -> Vec<Bytes> {
    log.read(0).map(|record| record.unwrap().value).collect()
}

fn key_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "key")).collect()
}

fn contents(storage: &dyn Storage, dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |(path, _): (PathBuf, _)| (path.clone(), read_whole(storage, &path, u64::MAX).unwrap());
    tree(storage, dir).unwrap().files.into_iter().map(read).collect()
}

fn has_secret(disk: &SimDisk) -> bool {
    let files = contents(disk.storage().as_ref(), Path::new("/data"));
    files.iter().any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(SECRET))
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, code: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.starts_with(code), "{error}");
}

#[test]
fn a_missing_or_wrong_master_key_changes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let open = |number| Log::open_encrypted(dir.path(), Retention::All, &masters(&[number]));
    open(1).unwrap().append([SECRET]).unwrap();

    let before = contents(&OsStorage, dir.path());
    assert_fails(Log::open(dir.path(), Retention::All), "E1901");
    let error = open(2).unwrap_err().to_string();
    let ids = masters(&[1, 2]).ids();
    assert!(error.contains(&format!("Needed: {}. Given: {}.", ids[0], ids[1])), "{error}");
    assert!(contents(&OsStorage, dir.path()) == before);
    assert_eq!(values(&open(1).unwrap()), [SECRET]);
}

#[test]
fn a_crash_at_any_step_of_enabling_or_of_a_new_master_key_loses_nothing() {
    for before in [[].as_slice(), &[1]] {
        let clean = written(before);
        for point in 0.. {
            let stopped = clean.fork();
            let engine = engine(&stopped);
            stopped.stop_at(stopped.changes() + point);

            let is_acknowledged = open_in(&engine, &[2, 1]).and_then(|log| log.append([SECRET])).is_ok();
            drop(engine);
            for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: point }] {
                let disk = stopped.fork();
                disk.crash(crash);
                open(&disk, if is_acknowledged { &[2] } else { &[2, 1] }).unwrap().append([SECRET]).unwrap();
                disk.crash(Crash::LoseUnsynced);

                let found = values(&open(&disk, &[2]).unwrap());
                assert!(found == ["first", SECRET, SECRET] || !is_acknowledged && found == ["first", SECRET]);
                let old = masters(&[1]).ids()[0].to_string();
                assert!(!format!("{:?}", disk.files()).contains(&old), "{point}, {crash:?}");
                assert!(key_files(&disk).len() >= 2 * (before.len() + 1), "a new master key adds a key");
                assert!(!has_secret(&disk), "{point}, {crash:?}");
            }

            if is_acknowledged {
                assert!(point > 10);
                break;
            }
        }
    }
}

#[test]
fn one_copy_of_a_key_restores_the_other_and_no_new_key_replaces_both() {
    let flip: fn(&SimDisk, &Path) = |disk, path| disk.flip_bit(path, Position(40), 0).unwrap();
    let remove: fn(&SimDisk, &Path) = |disk, path| disk.storage().remove(path).unwrap();
    for (harm, findings, code) in [(flip, 1, "E1905"), (remove, 0, "E1902")] {
        let disk = written(&[1]);
        let files = key_files(&disk);
        for file in &files {
            harm(&disk, file);
            assert_eq!(
                offline::find(disk.storage().as_ref(), Path::new("/data")).unwrap().findings.len(),
                findings
            );
            assert_eq!(values(&open(&disk, &[1]).unwrap()), ["first"]);
            assert_eq!(key_files(&disk), files);
        }

        files.iter().for_each(|file| harm(&disk, file));
        assert_fails(open(&disk, &[1]), code);
        assert!(key_files(&disk).iter().all(|file| files.contains(file)));
    }
}

#[test]
fn a_reader_stops_at_a_forged_group_and_recovery_keeps_it() {
    let disk = written(&[1]);
    let log = open(&disk, &[1]).unwrap();
    let mut bytes = log.batches().reader().read(Offset(0), 1).unwrap().batches[0].to_vec();
    bytes[100] ^= 1;

    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let forged = Batch::copied(StoredBatch::parse(bytes.into(), BatchLimits::CAP).unwrap());
    log.batches().append_durable(&forged, TimestampMs(5)).unwrap();
    log.append(["last"]).unwrap();
    drop(log);

    let log = open(&disk, &[1]).unwrap();
    let mut records = log.read(1);
    assert_fails(records.next().unwrap(), "E1903");
    assert!(records.next().is_none() && log.recovery().notes().is_empty());
    assert_eq!(log.read(2).next().unwrap().unwrap().value, "last");
}

#[test]
fn a_removal_takes_the_keys_only_together_with_the_records() {
    let clean = written(&[1]);
    for point in 0.. {
        let disk = clean.fork();
        let stopped = engine(&disk);
        disk.stop_at(disk.changes() + point);

        let is_done = stopped.remove_log(ONLY_LOG).is_ok();
        drop(stopped);
        disk.crash(Crash::PowerCut { seed: point });
        match open(&disk, &[]) {
            Ok(log) => assert_eq!((log.end(), key_files(&disk).len()), (0, 0)),
            Err(_) => assert!(!is_done && values(&open(&disk, &[1]).unwrap()) == ["first"]),
        }

        if is_done {
            break;
        }
    }
}

/// Regression: release 0.1.0 opened an encrypted log, and appended plain records. It reads only format 1 of the identity.
#[test]
fn an_encrypted_log_closes_its_directory_to_release_0_1_for_good() {
    let disk = written(&[]);
    let copies = ["/data/identity/a", "/data/identity/b"].map(Path::new);
    let formats = || copies.map(|copy| read_whole(disk.storage().as_ref(), copy, 4096).unwrap()[12]);
    assert_eq!(formats(), [1, 1]);
    drop(open(&disk, &[1]).unwrap());
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(formats(), [2, 2]);

    for copy in copies {
        disk.flip_bit(copy, Position(12), 0).unwrap();
        drop(engine(&disk));
        assert_eq!(formats(), [2, 2]);
    }
}

#[test]
fn the_largest_batch_fits_its_frame_when_it_is_encrypted() {
    let dir = tempfile::tempdir().unwrap();
    let value = vec![7; BATCH_BYTES_CAP - 74];
    let open = || Log::open_encrypted(dir.path(), Retention::All, &masters(&[1])).unwrap();
    let log = open();
    log.append([&value]).unwrap();
    assert_eq!(log.batches().reader().read(Offset(0), 1).unwrap().batches[0].len(), STORED_BATCH_BYTES_MAX);
    drop(log);
    assert!(values(&open()) == [value]);
}

#[test]
fn a_start_leaves_the_key_files_of_a_channel_in_place() {
    let disk = written(&[]);
    let masters = masters(&[1]);
    let key = masters.new_key(masters.ids()[0], 0, &SystemEntropy).unwrap();
    let dir = key_file::directory(Path::new("/data"), ONLY_LOG.generation);
    key_file::write(disk.storage().as_ref(), &dir, &key).unwrap();
    assert!(engine(&disk).report().notes().is_empty());
    let target = offline::find(disk.storage().as_ref(), Path::new("/data")).unwrap();
    assert_eq!(target.logs[0].key_files(disk.storage().as_ref()).unwrap().keys, [key]);
}
