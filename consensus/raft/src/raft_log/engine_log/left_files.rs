//! Removes files without needed data that raft-engine, the library that stores the raft log, leaves behind.
//!
//! Such files waste disk space, or even keep the raft log from opening. There are three kinds:
//!
//! 1. **Files without any batch** (raft-engine's unit of writing). On a full disk raft-engine creates the next
//!    file and cannot write to it. It later continues in the previous file. At the next start the unfinished
//!    end of that file looks like damage, because another file follows. So a newest file without a batch is
//!    removed before raft-engine reads the directory.
//! 2. **Purged files**, whose data raft-engine no longer needs, keep their names until they are reused. After a
//!    kill raft-engine ignores all files before a gap in the numbers, and never removes them.
//! 3. **Files that wait for their reuse** keep their disk space, which a full disk needs.
//!
//! Not here: truncation of files with batches (`crate::raft_log::torn_tail`).

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_engine::storage::{OpenMode, Storage};

use crate::raft_log::bad_blocks::SalvagedFile;
use crate::raft_log::torn_tail::{FileNumber, Queue, TAIL_BYTES_MAX, is_begun};

type NumberedFile = (FileNumber, PathBuf);

/// Removes the newest file of each queue if it has no batch and another file precedes it. Not
/// synced.
pub(super) fn remove_unbegun(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    for queue in Queue::BOTH {
        let (_, followed) = files(storage, dir, queue)?;
        if let [.., _, (number, newest)] = followed.as_slice()
            && !holds_batch(storage, *number, newest)?
        {
            tracing::info!(file = %newest.display(), "removed an empty file of the raft log");
            storage.remove(newest)?;
        }
    }
    Ok(())
}

/// Removes files that raft-engine ignores, if they are older than the first file after the last
/// purge. Any other gap means that a file was lost. It may be found again, and needs the files
/// before it. Not synced: the next start removes files that a crash restores.
pub(super) fn remove_passed_over(
    storage: &dyn Storage,
    dir: &Path,
    first_left: impl Fn(Queue) -> Option<FileNumber>,
) -> io::Result<()> {
    for queue in Queue::BOTH {
        let (passed_over, _) = files(storage, dir, queue)?;
        let left = first_left(queue);
        for (_, file) in passed_over.into_iter().filter(|(number, _)| left.is_some_and(|left| *number < left))
        {
            tracing::info!(file = %file.display(), "removed a purged file of the raft log");
            storage.remove(&file)?;
        }
    }
    Ok(())
}

/// Removes the prefilled files, and the purged ones before `first_left`. raft-engine keeps them open, so they are also
/// truncated. Their removal is durable before that, because a start would take an empty file for damage.
pub(super) fn free_reusable(
    storage: &dyn Storage,
    dir: &Path,
    first_left: Option<FileNumber>,
) -> io::Result<()> {
    let is_purged = |name: &str| {
        FileNumber::of(name, Queue::Append).zip(first_left).is_some_and(|(file, left)| file < left)
    };
    let mut names: Vec<String> = storage.list(dir)?.into_iter().map(|entry| entry.name).collect();
    names.retain(|name| is_purged(name) || name.ends_with(".raftlog.reserved"));
    names.sort_unstable();

    for path in names.iter().map(|name| dir.join(name)) {
        let file = storage.open(&path, OpenMode::ReadWrite)?;
        storage.remove(&path)?;
        storage.sync_dir(dir)?;
        file.truncate(0)?;
    }
    Ok(())
}

/// The files of a queue by number: those before the last gap, and those after it.
pub(super) fn files(
    storage: &dyn Storage,
    dir: &Path,
    queue: Queue,
) -> io::Result<(Vec<NumberedFile>, Vec<NumberedFile>)> {
    let names = storage.list(dir)?.into_iter().map(|entry| entry.name);
    let numbered = names.filter_map(|name| Some((FileNumber::of(&name, queue)?, dir.join(name))));
    let mut files: Vec<NumberedFile> = numbered.collect();
    files.sort_unstable();

    let gap = files.windows(2).rposition(|pair| match pair {
        [(one, _), (next, _)] => !next.follows(*one),
        _ => false,
    });
    let from_there_on = files.split_off(gap.map_or(0, |gap| gap.saturating_add(1)));
    Ok((files, from_there_on))
}

fn holds_batch(storage: &dyn Storage, number: FileNumber, path: &Path) -> io::Result<bool> {
    let file = storage.open(path, OpenMode::Read)?;
    match SalvagedFile::read(&file, path, u64::try_from(TAIL_BYTES_MAX).unwrap_or(u64::MAX)) {
        Ok(found) if is_begun(&found.bytes, number) => Ok(true),
        // A bad block may hide the only batch.
        Ok(found) => found.whole().map(|_| false),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Ok(true),
        Err(error) => Err(error),
    }
}
