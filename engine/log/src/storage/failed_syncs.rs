//! Makes bytes durable that a failed sync may have left only in the page cache.
//!
//! Linux marks the pages of a failed sync as clean. They stay readable, also for the next process, but no
//! sync writes them. On ext4 of Linux 6.12, writing them again is not enough either: the sync succeeds, and
//! new blocks still read as zeros after a reboot (`findings/ext4-rewrite-after-failed-sync.sh`).
//!
//! So these bytes are read, dropped from the cache, and only then written again.

use std::io;
use std::ops::Range;

use tidelog_wire::lengths::{narrow, wide};

use super::salvage::BLOCK;
use super::{File, Position};

/// Bytes that are read, dropped and written at a time. The cache drops only whole folios, which are aligned and at most
/// this large.
const WINDOW_BYTES: u64 = 2 << 20;
/// Longest write. Each later write into the folio of a longer one would be slower.
const WRITE_BYTES_MAX: u64 = 64 << 10;

/// Writes the bytes in `range` of `file` again, so that the next sync makes them durable even after a failed one.
///
/// Changes no durable byte, also at a crash. `range` must have all needed bytes that may not be durable, because others
/// may vanish. Leaves out the blocks that a [`Salvage`](super::salvage::Salvage) cannot read, because their pattern
/// must never be written.
///
/// # Errors
/// Those of the file operations used. A file system that copies on write may be full. Bytes that were not durable may
/// have vanished, so read the file again.
pub fn write_again(file: &dyn File, range: Range<u64>) -> io::Result<()> {
    write_again_with(file, range, |write| write())
}

/// Like [`write_again`], but `attempt` runs each write, and may repeat it after it has made space.
///
/// A repetition of the whole function would be wrong. It would read the file again, and take vanished bytes for the
/// right ones. A single write still has its bytes in memory.
pub(crate) fn write_again_with(
    file: &dyn File,
    range: Range<u64>,
    attempt: impl Fn(&dyn Fn() -> io::Result<()>) -> io::Result<()>,
) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }

    // The cache keeps pages that were changed after the failed sync until they are clean again.
    file.sync()?;
    for part in split_at_multiples(range, WINDOW_BYTES) {
        let bytes = file.read(Position(part.start), narrow(part.end - part.start))?;
        let window = part.start - part.start % WINDOW_BYTES;
        file.drop_cached(window..window.saturating_add(WINDOW_BYTES));
        attempt(&|| write_readable(file, part.start, &bytes))?;
    }
    Ok(())
}

/// Writes the `bytes` that were read at `start`, except for those that the disk has refused.
fn write_readable(file: &dyn File, start: u64, bytes: &[u8]) -> io::Result<()> {
    let range = start..start + wide(bytes.len());
    let step = if file.refused(range.clone()).is_some() { BLOCK } else { WRITE_BYTES_MAX };
    let mut rest = bytes;
    for piece in split_at_multiples(range, step) {
        let (piece_bytes, behind) = rest.split_at(narrow(piece.end - piece.start));
        rest = behind;
        if file.refused(piece.clone()).is_none() {
            file.write_at(Position(piece.start), &[piece_bytes])?;
        }
    }
    Ok(())
}

fn split_at_multiples(range: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    let numbers = range.start / step..range.end.div_ceil(step);
    numbers
        .map(move |number| (number * step).max(range.start)..(number + 1).saturating_mul(step).min(range.end))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::salvage::Salvage;
    use crate::storage::sim_disk::{Crash, SimDisk};
    use crate::storage::{OpenMode, Storage as _, read_whole};

    const PATH: &str = "/file";

    /// A disk on which the sync of a file with these bytes has failed.
    fn after_failed_sync(bytes: &[u8]) -> SimDisk {
        let disk = SimDisk::new(1);
        let file = disk.open(Path::new(PATH), OpenMode::CreateNew).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        file.write_at(Position::ZERO, &[bytes]).unwrap();
        disk.crash(Crash::FailedSyncs);
        disk
    }

    fn after_power_cut(disk: &SimDisk) -> Vec<u8> {
        disk.crash(Crash::LoseUnsynced);
        read_whole(disk, Path::new(PATH), u64::MAX).unwrap()
    }

    /// Regression: recovery wrote its kept frames again and synced them. ext4 of Linux 6.12.122 reported success, and had
    /// zeros there after the next mount.
    #[test]
    fn bytes_of_a_failed_sync_become_durable_also_if_they_were_changed_since() {
        let bytes = vec![7; narrow(WINDOW_BYTES) + 5_000];
        let disk = after_failed_sync(&bytes);
        let file = disk.open(Path::new(PATH), OpenMode::ReadWrite).unwrap();
        file.write_at(Position(10_000), &[&[7]]).unwrap();

        write_again(file.as_ref(), 0..wide(bytes.len())).unwrap();
        file.sync().unwrap();

        assert!(after_power_cut(&disk) == bytes);
    }

    #[test]
    fn an_unreadable_block_is_not_written_but_its_neighbours_are() {
        let disk = after_failed_sync(&[7; 12_288]);
        disk.spoil(Path::new(PATH), 5_000..5_001).unwrap();
        let file = Salvage::new(disk.open(Path::new(PATH), OpenMode::ReadWrite).unwrap());

        write_again(&file, 0..12_288).unwrap();
        file.sync().unwrap();

        disk.crash(Crash::LoseUnsynced);
        let file = disk.open(Path::new(PATH), OpenMode::Read).unwrap();
        let blocks = [0, BLOCK, 2 * BLOCK].map(|start| file.read(Position(start), narrow(BLOCK)).ok());
        assert!(blocks == [Some(vec![7; 4_096]), None, Some(vec![7; 4_096])]);
    }
}
