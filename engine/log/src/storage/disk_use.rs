//! Measures the disk space that the files in a directory use.
//!
//! Metrics need this number, and a rough result is better for them than a slow result. So only a limited
//! number of files is examined.
//!
//! Not here: free space, which the operating system knows.

use std::path::{Path, PathBuf};

use super::{EntryKind, FileFacts, Storage};

/// Limit of files examined. The result for a larger directory covers only these.
const FILES_MAX: usize = 20_000;
/// The largest block of a file system.
const BLOCK_BYTES_MAX: u64 = 64 << 10;

/// Disk space used by the files below `dir`. Files that vanish meanwhile count as zero.
pub fn bytes_below(storage: &dyn Storage, dir: &Path) -> u64 {
    sum_below(storage, dir, |facts| facts.disk_bytes)
}

/// Disk space that the files below `dir` have behind their ends, without their last blocks.
pub(crate) fn preallocated_below(storage: &dyn Storage, dir: &Path) -> u64 {
    sum_below(storage, dir, |facts| {
        facts.disk_bytes.saturating_sub(facts.len).saturating_sub(BLOCK_BYTES_MAX)
    })
}

fn sum_below(storage: &dyn Storage, dir: &Path, count: fn(FileFacts) -> u64) -> u64 {
    let mut bytes: u64 = 0;
    let mut files: usize = 0;
    let mut dirs: Vec<PathBuf> = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in storage.list(&dir).unwrap_or_default() {
            let path = dir.join(&entry.name);
            match entry.kind {
                EntryKind::Directory => dirs.push(path),
                EntryKind::File => {
                    files += 1;
                    bytes = bytes.saturating_add(storage.facts(&path).map_or(0, count));
                }
                EntryKind::Other => {}
            }
            if files >= FILES_MAX {
                return bytes;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::os::OsStorage;
    use crate::storage::sim_disk::SimDisk;
    use crate::storage::{OpenMode, Position};

    #[test]
    fn all_files_below_a_directory_count() {
        let storage = SimDisk::new(1).storage();
        for (path, len) in [("/d/a", 10), ("/d/one/b", 20), ("/d/one/two/c", 30), ("/other", 99)] {
            storage.create_dir(Path::new(path).parent().unwrap()).unwrap();
            let file = storage.open(Path::new(path), OpenMode::CreateNew).unwrap();
            file.write_at(Position::ZERO, &[&vec![1; len]]).unwrap();
        }
        assert_eq!(bytes_below(storage.as_ref(), Path::new("/d")), 60);
        assert_eq!(bytes_below(storage.as_ref(), Path::new("/nowhere")), 0);
    }

    /// Regression: on XFS, 40 growing partitions of 663 MiB held 940 MiB, and the node refused records.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "only the file system itself preallocates")]
    fn space_behind_the_end_of_a_file_counts_as_preallocated() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("plain"), vec![1; 100_001]).unwrap();
        assert_eq!(preallocated_below(&OsStorage, dir.path()), 0);

        let growing = std::fs::File::create(dir.path().join("growing")).unwrap();
        rustix::fs::fallocate(&growing, rustix::fs::FallocateFlags::KEEP_SIZE, 0, 4 << 20).unwrap();
        let bytes = preallocated_below(&OsStorage, dir.path());
        assert!((3 << 20..=4 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn a_punched_hole_frees_its_space_and_keeps_the_other_bytes() {
        const BYTES: usize = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let simulated = SimDisk::new(1);
        simulated.create_dir(dir.path()).unwrap();

        let storages: [&dyn Storage; 2] = [&OsStorage, &simulated];
        for storage in storages {
            let file = storage.open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
            let mut expected = vec![1; BYTES];
            file.write_at(Position::ZERO, &[&expected]).unwrap();

            file.punch_hole(4096..(1 << 20) - 4096).unwrap();

            file.sync().unwrap();
            expected[4096..BYTES - 4096].fill(0);
            assert_eq!(file.len().unwrap(), 1 << 20, "{storage:?}");
            assert!(file.read(Position::ZERO, BYTES).unwrap() == expected, "{storage:?}");
            assert!(bytes_below(storage, dir.path()) <= 2 * BLOCK_BYTES_MAX, "{storage:?}");
        }
    }

    /// Regression: the metric for the size of the raft log counted 32 MiB per file, even where
    /// files were sparse.
    #[test]
    fn a_hole_takes_no_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsStorage.open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
        file.truncate(32 << 20).unwrap();
        file.write_at(Position::ZERO, &[&[1; 10_000]]).unwrap();
        file.sync().unwrap();
        let bytes = bytes_below(&OsStorage, dir.path());
        assert!((10_000..1 << 20).contains(&bytes), "{bytes}");
    }
}
