//! Looks at every byte that an encrypted cluster writes to a disk or to the object store.
//!
//! So it also sees files that exist only for a moment, and writes that a crash undoes. It checks two properties:
//! nothing contains [`MARKER`], and the archive has a key file before the first segment that needs it. It also
//! collects the key files, with which the checkers decrypt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::encryption::key_file;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Position, Storage};
use tidelog_wire::ids::Generation;
use tidelog_wire::keys::{KeyId, WrappedKey};

use crate::keys::{CONTROL, MARKER, contains};
use crate::oracle::Violation;
use crate::oracle::encryption::{ARCHIVED, HIDDEN};
use crate::oracle::segments::intact_batches;

/// What the disks and the store of one cluster have received.
#[derive(Debug, Default)]
pub(crate) struct Scanner(Mutex<ScanFindings>);

#[derive(Debug, Default)]
struct ScanFindings {
    /// The first one.
    violation: Option<Violation>,
    has_control: bool,
    on_disks: BTreeMap<(Generation, KeyId), WrappedKey>,
    archived: BTreeSet<KeyId>,
}

impl ScanFindings {
    fn search(&mut self, bytes: &[u8], place: impl FnOnce() -> String) {
        self.has_control = self.has_control || contains(bytes, CONTROL);
        if contains(bytes, MARKER) {
            self.violation
                .get_or_insert_with(|| Violation::of(HIDDEN, format!("{} gets the marker", place())));
        }
    }
}

impl Scanner {
    fn found(&self) -> MutexGuard<'_, ScanFindings> {
        self.0.lock()
    }

    /// The disk of `owner`, with all writes passing this scanner.
    pub(crate) fn watch(self: &Arc<Self>, owner: &str, disk: &SimDisk) -> Arc<dyn Storage> {
        Arc::new(ScannedDisk { scanner: Arc::clone(self), owner: owner.into(), disk: disk.clone() })
    }

    /// The store gets an object.
    pub(super) fn stored(&self, name: &str, content: &Bytes) {
        let mut found = self.found();
        found.search(content, || format!("object {name}"));
        found.archived.extend(key_file::decode(content).map(|key| key.id));
        // A simulated segment is one piece.
        let mut keys = intact_batches(content).filter_map(|batch| batch.key_id());
        if let Some(key) = keys.find(|key| !found.archived.contains(key)) {
            found.violation.get_or_insert_with(|| Violation::of(ARCHIVED, format!("{name} needs {key:?}")));
        }
    }

    /// # Errors
    /// The first violation so far.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        self.found().violation.clone().map_or(Ok(()), Err)
    }

    /// Whether the search has found [`CONTROL`].
    pub(crate) fn has_control(&self) -> bool {
        self.found().has_control
    }

    /// A key that any node has written to the directory of this channel.
    pub(crate) fn key(&self, generation: Generation, id: KeyId) -> Option<WrappedKey> {
        self.found().on_disks.get(&(generation, id)).copied()
    }
}

#[derive(Clone, Debug)]
struct ScannedDisk {
    scanner: Arc<Scanner>,
    owner: Arc<str>,
    disk: SimDisk,
}

impl Storage for ScannedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ScannedFile {
            file: self.disk.open(path, mode)?,
            on: self.clone(),
            path: path.to_owned(),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        self.disk.facts(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        self.disk.lock(path)
    }
}

#[derive(Debug)]
struct ScannedFile {
    file: Arc<dyn File>,
    on: ScannedDisk,
    path: PathBuf,
}

impl File for ScannedFile {
    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        let bytes = parts.concat();
        let mut found = self.on.scanner.found();
        found.search(&bytes, || format!("{} of {}", self.path.display(), self.on.owner));
        found.on_disks.extend(key_file::decode(&bytes).and_then(|key| {
            let generation = self.path.parent()?.file_name()?.to_str()?.parse().ok()?;
            Some(((Generation(generation), key.id), key))
        }));
        self.file.write_at(position, parts)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_at(position, buf)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        self.file.punch_hole(range)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn drop_cached(&self, range: Range<u64>) {
        self.file.drop_cached(range);
    }

    fn prefill(&self, position: Position, bytes: u64) -> io::Result<()> {
        self.file.prefill(position, bytes)
    }
}
