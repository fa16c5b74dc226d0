//! Measures what the hardware needs for a durable append: it writes the same bytes to an existing file and
//! syncs the file.
//!
//! The time of an append says little about the engine unless the speed of the disk is known.
//!
//! No log can make a batch durable with less work than this baseline. The file is filled with zeros and
//! synced in advance, so a sync has no metadata to write. Writes run through the file and wrap around at its
//! end. Every measured durable append is compared with this baseline, on the same file system and in the same
//! run.
//!
//! Not here: clocks. The caller measures the time.

use std::io;
use std::path::Path;

use super::{File, OpenMode, Position, Storage};
use crate::locks::Arc;

/// Length of the file: larger than the cache of a disk controller, but small enough to fill
/// quickly.
const FILE_BYTES: u64 = 64 << 20;

/// Measures the time of a write and a sync on this disk.
#[derive(Debug)]
pub struct SyncBaseline {
    file: Arc<dyn File>,
    position: u64,
}

impl SyncBaseline {
    /// Creates the file at `path`, fills it and syncs it.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn prepare(storage: &dyn Storage, path: &Path) -> io::Result<Self> {
        let file = storage.open(path, OpenMode::CreateNew)?;
        file.prefill(Position(0), FILE_BYTES)?;
        file.sync()?;
        Ok(Self { file, position: 0 })
    }

    /// Writes `bytes` and syncs them. Durable on return.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write_and_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if self.position + length > FILE_BYTES {
            self.position = 0;
        }
        self.file.write_at(Position(self.position), &[bytes])?;
        self.position += length;
        self.file.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::SimDisk;

    /// Writes beyond the end would change the file length, which a sync would then have to write
    /// too.
    #[test]
    fn writes_begin_again_at_the_end_and_never_make_the_file_longer() {
        let disk = SimDisk::new(1);
        let mut floor = SyncBaseline::prepare(&disk, Path::new("/floor")).unwrap();
        let bytes = vec![7; 40 << 20];
        for _ in 0..3 {
            floor.write_and_sync(&bytes).unwrap();
        }
        assert_eq!((floor.file.len().unwrap(), floor.position), (FILE_BYTES, 40 << 20));
    }
}
