//! The formats against an independent implementation, and against changed bytes.

use std::path::Path;

use bytes::Bytes;
use tidelog_wire::batch::{Batch, BatchError, BatchLimits, CHAIN_FROM, PREFIX_BYTES};
use tidelog_wire::ids::{LeaderEpoch, Offset};
use tidelog_wire::records::{Records, instead_of_removed};

use super::*;
use crate::storage::sim_disk::{Crash, SimDisk};
use crate::storage::{OpenMode, Position};

/// A line that `vectors.py` has printed. Stored data depends on these bytes, so they never change.
fn vector(name: &str) -> Bytes {
    let hex = include_str!("vectors.txt").lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
    hex.as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

fn masters() -> MasterKeys {
    MasterKeys::from_bytes(&[[1; 32], [2; 32]])
}

fn wrapped() -> WrappedKey {
    key_file::decode(&vector("file")).unwrap()
}

fn keys() -> (ChannelKey, ChannelKeys) {
    (masters().open(&wrapped()).unwrap(), masters().open_all(&[wrapped()]).unwrap())
}

fn plain() -> AnyBatch {
    AnyBatch::parse(vector("plain"), BatchLimits::CAP).unwrap()
}

#[test]
fn all_formats_have_the_bytes_of_another_implementation() {
    let (key, keys) = keys();
    assert_eq!(key_file::encode(&masters().wrap(&key, masters().ids()[0]).unwrap()), vector("file"));
    for (name, stored) in
        [("given", key.encrypt(&plain(), [5; 24])), ("computed", key.encrypt_computed(&plain()))]
    {
        assert_eq!(StoredBatch::parse(vector(name), BatchLimits::CAP).as_ref(), Ok(&stored));
        assert_eq!(
            (keys.decrypt(stored), keys.decrypt_bytes(vector(name))),
            (Ok(plain()), Ok(vector("plain")))
        );
    }

    assert_eq!(keys.checksum(42).unwrap().to_be_bytes(), vector("checksum")[..]);
    assert_eq!(key.seal(b"alice", b"secret"), vector("sealed"));
    assert_eq!(*keys.unseal(b"alice", &vector("sealed")).unwrap(), b"secret");
    assert!(keys.unseal(b"bob", &vector("sealed")).is_err());
}

#[test]
fn no_changed_or_shortened_bytes_are_accepted() {
    let (_, keys) = keys();
    let stored = vector("given");
    let file = vector("file");
    let flipped = |bytes: &Bytes, at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 1;
        Bytes::from(bytes)
    };

    for at in PREFIX_BYTES..stored.len() {
        let error = keys.decrypt_bytes(flipped(&stored, at)).unwrap_err().to_string();
        assert!(error.starts_with(if (61..69).contains(&at) { "E1902" } else { "E1903" }), "{at}: {error}");
        assert!(keys.decrypt_bytes(stored.slice(..at.max(23))).is_err());
    }

    for at in 0..file.len() {
        assert_eq!((key_file::decode(&flipped(&file, at)), key_file::decode(&file[..at])), (None, None));
    }

    let promoted = WrappedKey { number: 9, ..wrapped() };
    assert_eq!(masters().open_all(&[promoted]).unwrap_err(), KeyError::KeyDamaged { key: promoted.id });
}

#[test]
fn no_producer_sends_ciphertext_and_no_reader_takes_it_for_records() {
    let bytes = vector("given");
    let refusal = BatchError::Attributes { bits: 1 << 15 };
    assert_eq!(Batch::parse(bytes.clone(), BatchLimits::CAP), Err(refusal));
    assert_eq!(AnyBatch::parse(bytes.clone(), BatchLimits::CAP), Err(refusal));

    let batch =
        Batch::parse_stored(bytes, BatchLimits { batch_bytes_max: vector("plain").len() }, false).unwrap();
    assert!(batch.producer().is_some() && Records::of(&batch).is_err());
    assert_eq!(StoredBatch::from(batch).without_records(), plain().without_records());
    for batch in [AnyBatch::removed(3), AnyBatch::parse(instead_of_removed(0), BatchLimits::CAP).unwrap()] {
        assert_eq!(keys().0.encrypt_computed(&batch).plain(), Some(&batch));
    }
}

#[test]
fn a_salt_repeats_only_for_the_same_batch() {
    let (key, _) = keys();
    let batch = Batch::copied(plain());
    let random = || key.encrypt_random(&plain(), &SystemEntropy).unwrap().salt();
    assert_ne!(random(), random());
    assert_ne!(
        key.encrypt_computed(batch.in_transaction().as_ref()).salt(),
        key.encrypt_computed(&plain()).salt()
    );

    let moved = AnyBatch::parse(batch.stamped_bytes(Offset(99), LeaderEpoch(4)), BatchLimits::CAP).unwrap();
    assert_eq!(key.encrypt_computed(&moved).bytes()[CHAIN_FROM..], vector("computed")[CHAIN_FROM..]);
}

#[test]
fn after_a_rotation_the_new_master_key_alone_reads_old_batches() {
    let new = MasterKeys::from_bytes(&[[2; 32]]);
    let fresh = new.new_key(new.ids()[0], 4, &SystemEntropy).unwrap();
    let missing = KeyError::MasterKeyMissing { needed: vec![wrapped().master], given: new.ids() };
    assert_eq!(new.open_all(&[fresh, wrapped()]).unwrap_err(), missing);
    let rotated =
        new.open_all(&[fresh, wrapped(), masters().rewrap(&wrapped(), fresh.master).unwrap()]).unwrap();
    assert_eq!((rotated.newest().unwrap().id(), rotated.checksum(42)), (fresh.id, keys().1.checksum(42)));
    assert_eq!(rotated.decrypt_bytes(vector("given")), Ok(vector("plain")));
}

#[test]
fn master_keys_are_lines_of_base64_that_no_message_repeats() {
    let line = MasterKeys::generate_line(&SystemEntropy).unwrap().to_string();
    let parsed = MasterKeys::parse(format!("# new\r\n\r\n {line}\r\n{line}").as_bytes()).unwrap();
    assert_eq!(format!("{parsed:?}"), format!("MasterKeys([{}])", parsed.ids()[0]));
    for (text, line) in [(String::new(), 1), (format!("{line}\nc2hvcnQ="), 2), (format!("{line}!"), 1)] {
        assert_eq!(MasterKeys::parse(text.as_bytes()), Err(KeyError::MasterKeyText { line }));
    }
}

/// Regression: an operator copied a key file into its directory, and the disk failed to write it. The key counted as
/// durable after one more sync, and a power cut then destroyed it.
#[test]
fn a_key_file_that_a_failed_sync_has_left_is_written_again() {
    let disk = SimDisk::new(1);
    let dir = Path::new("/");
    let key = wrapped();
    let copy = disk.storage().open(&dir.join(key_file::name(&key)), OpenMode::CreateNew).unwrap();
    copy.write_at(Position::ZERO, &[&key_file::encode(&key)]).unwrap();
    disk.crash(Crash::FailedSyncs);

    key_file::write(disk.storage().as_ref(), dir, &key).unwrap();
    disk.crash(Crash::LoseUnsynced);

    assert_eq!(key_file::read_all(disk.storage().as_ref(), dir).unwrap().keys, [key]);
}
