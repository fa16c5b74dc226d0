//! Shared code of the fuzz targets: creates valid data directories, damages them, and checks the
//! recovery.
//!
//! 1. [`work`] creates a directory with the engine on the simulated disk, and keeps a model of its
//!    content.
//! 2. [`damage`] damages the directory. It simulates disk faults: flipped bits, zeroed sectors,
//!    truncated, missing or copied files. It also changes fields and corrects the checksums
//!    ([`checksums`]), so that the input reaches the code after the checksum test.
//! 3. [`check`] opens the directory and checks these rules: No panic. Every readable batch is valid
//!    and was written before, unless checksums were forged. Offsets have no gaps. The logs accept
//!    appends. Another start, also after a power failure, gives the same result. A log starts at
//!    its last trim. It ends where its entries say, or at least at its last durable offset.

pub mod check;
pub mod checksums;
pub mod damage;
pub mod work;

use std::path::Path;
use std::sync::Arc;

use tidelog_engine::directory::{NewIdentity, OpenError, Options};
use tidelog_engine::embedded;
use tidelog_engine::replica::{Engine, LogConfig};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{OpenMode, Position, Storage, parent};
use tidelog_wire::ids::{ClusterId, Generation, Incarnation, LogId, NodeId, Partition, TimestampMs};

/// Cluster id of all directories.
pub const CLUSTER: ClusterId = ClusterId(1);
/// The logs in each directory.
pub const LOGS: [LogId; 2] = [
    LogId { generation: Generation(7), partition: Partition(3) },
    LogId { generation: Generation(8), partition: Partition(0) },
];
/// Small segments, so that each log has several.
pub const CONFIG: LogConfig = LogConfig { segment_bytes: LogConfig::SEGMENT_BYTES_MIN, epoch_base: 0 };

/// Path of the data directory.
pub fn data() -> &'static Path {
    Path::new("/data")
}

/// A disk with a formatted data directory.
pub fn formatted() -> SimDisk {
    let disk = SimDisk::new(1);
    let new = NewIdentity { cluster: CLUSTER, node: NodeId(0), incarnation: Incarnation(2) };
    Engine::format(&disk.storage(), data(), new).expect("an empty directory can be formatted");
    disk
}

/// Opens the directory as a replica does.
pub fn open(disk: &SimDisk) -> Result<Arc<Engine>, OpenError> {
    Engine::open(disk.storage(), data(), options())
}

/// Opens the directory for embedded logs.
pub fn open_embedded(disk: &SimDisk) -> Result<Arc<embedded::Engine>, OpenError> {
    embedded::Engine::open(disk.storage(), data(), options())
}

fn options() -> Options {
    Options { reserve_bytes: 0, ..Options::new(TimestampMs(1_000)) }
}

/// The bytes of a file.
pub fn read(disk: &SimDisk, path: &Path) -> Option<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
    file.read_at(Position::ZERO, &mut bytes).ok()?;
    Some(bytes)
}

/// Replaces the content of the file at `path` by `bytes`, durably. Does nothing if the path cannot
/// be a file.
pub fn write(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    let file = match disk.open(path, OpenMode::ReadWrite) {
        Ok(file) => file,
        Err(_) => match disk.create_dir(parent(path)).and_then(|()| disk.open(path, OpenMode::CreateNew)) {
            Ok(file) => file,
            Err(_) => return,
        },
    };
    file.truncate(0).and_then(|()| file.write_at(Position::ZERO, &[bytes])).expect("the disk has free space");
}

/// Syncs everything, so that a later crash does not undo the damage.
pub fn settle(disk: &SimDisk) {
    for path in disk.files() {
        disk.open(&path, OpenMode::ReadWrite).and_then(|file| file.sync()).expect("the file exists");
    }

    let mut open = vec![Path::new("/").to_path_buf()];
    while let Some(dir) = open.pop() {
        disk.sync_dir(&dir).expect("the directory exists");
        for entry in disk.list(&dir).expect("the directory exists") {
            if entry.kind == tidelog_engine::storage::EntryKind::Directory {
                open.push(dir.join(entry.name));
            }
        }
    }
}
