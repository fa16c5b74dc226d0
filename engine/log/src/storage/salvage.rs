//! Reads as much as possible of a file whose disk returns errors for some blocks.
//!
//! One bad block makes a whole read fail, although the other blocks still have intact records.
//!
//! If a read fails, it is repeated block by block. Blocks that fail again, with any error, are recorded and
//! filled with a pattern. No frame, header or footer verifies over that pattern unless the original bytes
//! were the same. Callers can therefore treat unreadable blocks like corrupt blocks: the data around them is
//! used, and only their content is lost. [`File::refused`] tells whether a range was unreadable or corrupt.
//!
//! The repetition happens only if the first error concerns the medium. A read beyond the end of the file, or
//! a lack of memory, file descriptors or permissions, fails at once.

use std::io;
use std::ops::Range;

use tidelog_wire::lengths::{narrow, wide};

use super::io_errors::is_refusal;
use super::{File, Position};
use crate::locks::{Arc, Mutex, locked};

/// Unit in which a failed read is repeated: the smallest block that a device reports as readable or
/// not.
pub(crate) const BLOCK: u64 = 4 << 10;

/// Limit of recorded ranges per file. Beyond it, the last range is extended to cover new ones.
const RANGES_MAX: usize = 1_024;

/// Fills the blocks that could not be read.
const PATTERN: u8 = 0xa5;

/// A file whose unreadable blocks are replaced by a pattern.
#[derive(Debug)]
pub struct Salvage {
    file: Arc<dyn File>,
    refused: Mutex<RefusedRanges>,
}

#[derive(Debug, Default)]
struct RefusedRanges {
    /// In rising order, without touching ranges.
    ranges: Vec<Range<u64>>,
    error: Option<String>,
}

impl Salvage {
    /// Wraps `file`. No block is known to be unreadable yet.
    #[must_use]
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { file, refused: Mutex::default() }
    }

    /// All unreadable ranges, in rising order.
    pub(crate) fn all_refused(&self) -> Vec<Range<u64>> {
        locked(&self.refused).ranges.clone()
    }

    /// Writes the pattern over each unreadable block that lies completely in `range`, so that parts of it can be written.
    /// The caller must be able to do without these blocks. The file keeps its length.
    ///
    /// # Errors
    /// Those of the file operations used.
    pub fn overwrite_refused(&self, range: Range<u64>) -> io::Result<()> {
        let len = self.file.len()?;
        let end = if range.end < len { range.end / BLOCK } else { len.div_ceil(BLOCK) };
        for start in (range.start.div_ceil(BLOCK)..end).map(|block| block * BLOCK) {
            let readable = self.file.read(Position(start), narrow(BLOCK.min(len - start)));
            if readable.is_err_and(|error| is_refusal(&error)) {
                self.file.write_at(Position(start), &[&vec![PATTERN; narrow(BLOCK)]])?;
            }
        }
        if self.file.len()? > len { self.file.truncate(len) } else { Ok(()) }
    }

    fn read_in_blocks(&self, position: Position, buf: &mut [u8]) {
        let mut at = position.get();
        let mut rest = buf;
        while !rest.is_empty() {
            let step = (BLOCK - at % BLOCK).min(wide(rest.len()));
            let (block, behind) = rest.split_at_mut(narrow(step));
            if let Err(error) = self.file.read_at(Position(at), block) {
                block.fill(PATTERN);
                locked(&self.refused).add(at..at + step, error.to_string());
            }
            rest = behind;
            at += step;
        }
    }
}

impl RefusedRanges {
    fn add(&mut self, range: Range<u64>, error: String) {
        self.error.get_or_insert(error);
        let mut merged = range;
        self.ranges.retain(|known| {
            let apart = known.end < merged.start || merged.end < known.start;
            if !apart {
                merged = known.start.min(merged.start)..known.end.max(merged.end);
            }
            apart
        });

        let at = self.ranges.partition_point(|known| known.start < merged.start);
        self.ranges.insert(at, merged);
        if self.ranges.len() > RANGES_MAX
            && let Some(last) = self.ranges.pop()
            && let Some(before) = self.ranges.last_mut()
        {
            before.end = last.end;
        }
    }
}

impl File for Salvage {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        match self.file.read_at(position, buf) {
            Err(error) if is_refusal(&error) => {
                self.read_in_blocks(position, buf);
                Ok(())
            }
            done => done,
        }
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        match self.file.read(position, len) {
            Err(error) if is_refusal(&error) => {
                let mut bytes = vec![0; len];
                self.read_in_blocks(position, &mut bytes);
                Ok(bytes)
            }
            done => done,
        }
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        self.file.write_at(position, parts)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn drop_cached(&self, range: Range<u64>) {
        self.file.drop_cached(range);
    }

    fn refused(&self, range: Range<u64>) -> Option<String> {
        let refused = locked(&self.refused);
        let hit = refused.ranges.iter().any(|known| known.start < range.end && range.start < known.end);
        if hit { refused.error.clone() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;

    use super::*;
    use crate::storage::OpenMode;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn only_the_blocks_that_the_disk_refuses_are_lost() {
        let disk = SimDisk::new(1);
        let path = Path::new("/file");
        let file = disk.storage().open(path, OpenMode::CreateNew).unwrap();
        file.write_at(Position::ZERO, &[&[7; 40_000]]).unwrap();
        file.sync().unwrap();
        disk.spoil(path, 9_000..9_001).unwrap();
        disk.spoil(path, 13_000..13_001).unwrap();

        let salvage = Salvage::new(file);
        let mut bytes = vec![0; 30_000];
        salvage.read_at(Position(1_000), &mut bytes).unwrap();

        let lost: usize = bytes.iter().filter(|byte| **byte != 7).count();
        assert_eq!(lost, 2 * 4_096, "one block per fault");
        assert_eq!(salvage.all_refused(), vec![8_192..16_384]);
        assert!(salvage.refused(0..8_192).is_none());
        assert!(salvage.refused(8_191..8_193).is_some());
        assert_eq!(
            salvage.read_at(Position(39_999), &mut [0; 2]).unwrap_err().kind(),
            ErrorKind::UnexpectedEof
        );
    }
}
