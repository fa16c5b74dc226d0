//! The master keys of simulated clusters, and the markers that show a plain record.
//!
//! A master key has a number, which determines its bytes. Each record of an encrypted run contains [`CONTROL`] until
//! encryption is enabled, and [`MARKER`] afterwards. The same search must find the first one, and never the second one.

use std::io::BufRead as _;
use std::path::PathBuf;

use tidelog_engine::encryption::{MasterKeys, key_file};
use tidelog_engine::storage::salvage::Salvage;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{File, OpenMode, Position, Storage};
use tidelog_wire::keys::MasterKeyId;
use tidelog_wire::lengths::narrow;

use crate::node::copy_of;

/// A text in the keys, values and headers of records.
pub type Marker = &'static [u8; 8];

/// No file or object may contain it.
pub const MARKER: Marker = b"~secret~";
/// Marks the records that may be stored plain.
pub const CONTROL: Marker = b"~public~";
/// No run needs more master keys.
pub(crate) const MASTERS_MAX: u8 = 4;

/// The master keys with these numbers.
#[must_use]
pub fn master_keys(numbers: impl IntoIterator<Item = u8>) -> MasterKeys {
    MasterKeys::from_bytes(&numbers.into_iter().map(|number| [!number; 32]).collect::<Vec<_>>())
}

/// The id of the master key with this number.
#[must_use]
pub fn master_id(number: u8) -> MasterKeyId {
    master_keys([number]).first().unwrap_or(MasterKeyId(0))
}

/// Whether `bytes` contain `marker`. The standard library searches quickly in debug builds too.
pub(crate) fn contains(mut bytes: &[u8], [first, rest @ ..]: Marker) -> bool {
    while bytes.skip_until(*first).is_ok_and(|skipped| skipped > 0) {
        if bytes.starts_with(rest) {
            return true;
        }
    }
    false
}

/// The files that contain [`MARKER`], or that cannot be searched. Nobody can read a bad block, so it does not count.
#[must_use]
pub fn marked_files(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    let disk = copy_of(disk, false);
    let read = |path: &PathBuf| {
        let file = Salvage::new(disk.open(path, OpenMode::Read)?);
        file.read(Position::ZERO, narrow(file.len()?))
    };
    files.retain(|path| !read(path).is_ok_and(|bytes| !contains(&bytes, MARKER)));
    files
}

/// The key files of all channels.
#[must_use]
pub fn key_files(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|path| path.file_name().and_then(|name| key_file::parse_name(name.to_str()?)).is_some());
    files
}
