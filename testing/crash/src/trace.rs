//! The recorded file operations of a workload, and its guarantees at each point.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{DirectoryLock, File, OpenMode, Position, Storage};

/// An open file of the recorded process. A trace never reuses a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handle(pub(crate) u64);

/// A file operation. Reads are not recorded. Open and close are, because other operations refer to
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// A file was opened or created.
    Open {
        handle: Handle,
        path: PathBuf,
        mode: OpenMode,
    },
    Close(Handle),
    Write {
        handle: Handle,
        position: Position,
        bytes: Arc<[u8]>,
    },
    /// The length of a file was set.
    Truncate {
        handle: Handle,
        len: u64,
    },
    Sync(Handle),
    /// The cache dropped a range of a file.
    DropCached {
        handle: Handle,
        range: Range<u64>,
    },
    /// A directory was created, together with missing parents.
    CreateDir(PathBuf),
    /// An empty directory was removed.
    RemoveDir(PathBuf),
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Remove(PathBuf),
    SyncDir(PathBuf),
    /// A lock file was locked, and created if it was missing.
    Lock(PathBuf),
}

impl Operation {
    /// Whether the operation can affect a crash. Only such an operation creates a new point.
    pub(crate) const fn changes(&self) -> bool {
        if let Self::Open { mode, .. } = self {
            return matches!(mode, OpenMode::CreateNew);
        }
        !matches!(self, Self::Close(_) | Self::DropCached { .. })
    }
}

/// The operations of a workload, and its guarantees over time.
#[derive(Clone, Debug)]
pub(crate) struct Trace<P> {
    /// The disk before the first operation.
    pub(crate) start: SimDisk,
    pub(crate) operations: Vec<Operation>,
    /// Guarantees, each with the number of operations after which it applies. In ascending order,
    /// starting at 0.
    pub(crate) guarantees: Vec<(usize, P)>,
}

impl<P> Trace<P> {
    /// The points at which the machine may crash: the numbers of operations that changed the disk.
    pub(crate) fn points(&self) -> Vec<usize> {
        let changing = (1..).zip(&self.operations).filter(|(_, operation)| operation.changes());
        std::iter::once(0).chain(changing.map(|(number, _)| number)).collect()
    }

    /// Whether the next change after `point` operations is the sync of a file.
    pub(crate) fn syncs_after(&self, point: usize) -> bool {
        let next = self.operations.iter().skip(point).find(|operation| operation.changes());
        matches!(next, Some(Operation::Sync(_)))
    }

    /// Returns the guarantee after `point` operations. If several guarantees follow one operation,
    /// the last one applies, because it is the strongest.
    pub(crate) fn guarantee_at(&self, point: usize) -> Option<&P> {
        self.guarantees.iter().rev().find(|(from, _)| *from <= point).map(|(_, guarantee)| guarantee)
    }

    /// Returns the disk after `point` operations, including unsynced data.
    ///
    /// # Errors
    /// An operation fails that succeeded when it was recorded. This is a bug of the recorder.
    pub(crate) fn disk_at(&self, point: usize) -> io::Result<SimDisk> {
        let mut player = Player::new(self.start.fork());
        for operation in self.operations.iter().take(point) {
            player.play(operation)?;
        }
        Ok(player.disk)
    }

    /// Describes an operation and its file as text.
    pub(crate) fn describe(&self, number: usize) -> String {
        let Some(operation) = number.checked_sub(1).and_then(|at| self.operations.get(at)) else {
            return "before the first operation".to_owned();
        };
        let path = |handle: &Handle| {
            let opened = self.operations.iter().find_map(|operation| {
                let Operation::Open { handle: known, path, .. } = operation else { return None };
                (known == handle).then_some(path)
            });
            opened.map_or_else(|| "?".to_owned(), |path| path.display().to_string())
        };
        match operation {
            Operation::Open { path, mode, .. } => format!("open {} as {mode:?}", path.display()),
            Operation::Close(handle) => format!("close {}", path(handle)),
            Operation::Write { handle, position, bytes } => {
                format!("write {} bytes at {position} of {}", bytes.len(), path(handle))
            }
            Operation::Truncate { handle, len } => format!("set the length of {} to {len}", path(handle)),
            Operation::Sync(handle) => format!("sync {}", path(handle)),
            Operation::DropCached { handle, range } => {
                format!("drop {range:?} of {} from the cache", path(handle))
            }
            Operation::CreateDir(dir) => format!("create directory {}", dir.display()),
            Operation::RemoveDir(dir) => format!("remove directory {}", dir.display()),
            Operation::Rename { from, to } => format!("rename {} to {}", from.display(), to.display()),
            Operation::Remove(path) => format!("remove {}", path.display()),
            Operation::SyncDir(dir) => format!("sync directory {}", dir.display()),
            Operation::Lock(path) => format!("lock {}", path.display()),
        }
    }
}

/// Repeats recorded operations.
struct Player {
    disk: SimDisk,
    files: BTreeMap<Handle, Arc<dyn File>>,
    locks: Vec<Box<dyn DirectoryLock>>,
}

impl Player {
    const fn new(disk: SimDisk) -> Self {
        Self { disk, files: BTreeMap::new(), locks: Vec::new() }
    }

    fn file(&self, handle: Handle) -> io::Result<&Arc<dyn File>> {
        self.files.get(&handle).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn play(&mut self, operation: &Operation) -> io::Result<()> {
        match operation {
            Operation::Open { handle, path, mode } => {
                let file = self.disk.open(path, *mode)?;
                self.files.insert(*handle, file);
                Ok(())
            }
            Operation::Close(handle) => {
                self.files.remove(handle);
                Ok(())
            }
            Operation::Write { handle, position, bytes } => self.file(*handle)?.write_at(*position, &[bytes]),
            Operation::Truncate { handle, len } => self.file(*handle)?.truncate(*len),
            Operation::Sync(handle) => self.file(*handle)?.sync(),
            Operation::DropCached { handle, range } => {
                self.file(*handle).map(|file| file.drop_cached(range.clone()))
            }
            Operation::CreateDir(dir) => self.disk.create_dir(dir),
            Operation::RemoveDir(dir) => self.disk.remove_dir(dir),
            Operation::Rename { from, to } => self.disk.rename(from, to),
            Operation::Remove(path) => self.disk.remove(path),
            Operation::SyncDir(dir) => self.disk.sync_dir(dir),
            // Releasing a lock is not recorded, so the old lock may still be held.
            Operation::Lock(path) => {
                self.locks.clear();
                self.locks.push(self.disk.lock(path)?);
                Ok(())
            }
        }
    }
}
