//! The key file, which keeps one [`WrappedKey`] beside the records, on a disk or in the archive.
//!
//! Encrypted records are useless without their channel key. So that key is stored with them, wrapped
//! (encrypted) by a master key.
//!
//! The name of the file has the id of the channel key and the id of the master key. These two keys determine
//! its bytes. So a file never changes, and a rotation (a change to a new master key) writes files with new
//! names. A checksum lets a reader distinguish a damaged file from a wrong master key.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::Generation;
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use crate::storage::io_errors::{if_there, is_refusal};
use crate::storage::{OpenMode, Storage, read_whole, replace_file, write_again};

/// The magic and the version of the format.
const START: &[u8; 8] = b"TLOGKEY1";
/// Bytes of a key file.
pub const FILE_BYTES: u64 = 104;

/// The key files of one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFiles {
    /// The intact files.
    pub keys: Vec<WrappedKey>,
    /// The ids in the names of the other files.
    pub damaged: Vec<(KeyId, MasterKeyId)>,
}

/// Where a node keeps the key files of a channel.
#[must_use]
pub fn directory(data_dir: &Path, generation: Generation) -> PathBuf {
    data_dir.join("logs").join(generation.to_string())
}

/// The name of the file of `key`.
#[must_use]
pub fn name(key: &WrappedKey) -> String {
    name_of(key.id, key.master)
}

/// The name of the file with these ids.
#[must_use]
pub fn name_of(key: KeyId, master: MasterKeyId) -> String {
    format!("{key}-{master}.key")
}

/// The ids in the name of a key file. `None` for any other name.
#[must_use]
pub fn parse_name(name: &str) -> Option<(KeyId, MasterKeyId)> {
    let (key, master) = name.strip_suffix(".key")?.split_once('-')?;
    let key = key.parse().ok()?;
    let master = master.parse().ok()?;
    (name == name_of(key, master)).then_some((key, master))
}

/// Whether this is the name of a key file, or of one that a crash left unfinished.
#[must_use]
pub fn is_name(name: &str) -> bool {
    parse_name(name.strip_suffix(".tmp").unwrap_or(name)).is_some()
}

/// The bytes of the file of `key`.
#[must_use]
pub fn encode(key: &WrappedKey) -> Vec<u8> {
    let mut out = FieldWriter::new();
    out.bytes(START).put(key);
    let crc = crc32c::crc32c(out.as_slice());
    out.put(&crc);
    out.into_bytes()
}

/// The key in the bytes of a file. `None` if they are damaged.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<WrappedKey> {
    let key = FieldReader::new(bytes.strip_prefix(START)?).get("key").ok()?;
    (encode(&key) == bytes).then_some(key)
}

/// Reads the file with these ids. `None` if it is damaged.
fn read(storage: &dyn Storage, dir: &Path, ids: (KeyId, MasterKeyId)) -> io::Result<Option<WrappedKey>> {
    match read_whole(storage, &dir.join(name_of(ids.0, ids.1)), FILE_BYTES) {
        Ok(bytes) => Ok(decode(&bytes).filter(|key| (key.id, key.master) == ids)),
        Err(error) if error.kind() == ErrorKind::FileTooLarge || is_refusal(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads all key files in `dir`, which need not exist. Changes nothing.
///
/// # Errors
/// The error of the system, unless it means that one file is damaged.
pub fn read_all(storage: &dyn Storage, dir: &Path) -> io::Result<KeyFiles> {
    let mut files = KeyFiles::default();
    let entries = match storage.list(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
        entries => entries?,
    };

    for ids in entries.iter().filter_map(|entry| parse_name(&entry.name)) {
        match if_there(read(storage, dir, ids))? {
            Some(Some(key)) => files.keys.push(key),
            Some(None) => files.damaged.push(ids),
            None => {}
        }
    }

    files.keys.sort_by_key(|key| (key.number, key.id, key.master));
    Ok(files)
}

/// Makes the file of `key` durable in the existing directory `dir`. Replaces only a damaged file.
///
/// # Errors
/// The error of the system. [`ErrorKind::AlreadyExists`] if an intact file of this name has other bytes.
pub fn write(storage: &dyn Storage, dir: &Path, key: &WrappedKey) -> io::Result<()> {
    let path = dir.join(name(key));
    match if_there(read(storage, dir, (key.id, key.master)))?.flatten() {
        None => replace_file(storage, &path, &encode(key)),
        // An operator may have copied the file here, or a crash came before the sync of its name.
        Some(found) if found == *key => {
            let file = storage.open(&path, OpenMode::ReadWrite)?;
            write_again(file.as_ref(), 0..file.len()?)?;
            file.sync()?;
            storage.sync_dir(dir)
        }
        Some(_) => {
            Err(io::Error::new(ErrorKind::AlreadyExists, format!("{} has another key", path.display())))
        }
    }
}

/// Removes a key file durably, if it exists, and also an unfinished one.
///
/// # Errors
/// The error of the system.
pub fn remove(storage: &dyn Storage, dir: &Path, key: KeyId, master: MasterKeyId) -> io::Result<()> {
    let name = name_of(key, master);
    if_there(storage.remove(&dir.join(format!("{name}.tmp"))))?;
    if_there(storage.remove(&dir.join(name)))?;
    if_there(storage.sync_dir(dir)).map(drop)
}
