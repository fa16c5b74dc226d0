//! Detects that the volume of an archive is not mounted.
//!
//! Without its volume, a mount point is an empty directory. A node must not take that directory for an empty
//! archive, and upload to it.
//!
//! A node stores the marker of its cluster (a small file) in the folder `clusters` before it uploads, and
//! nothing removes that folder. A node that has seen the folder notes the path of the archive in its data
//! directory. If the same path later lacks the folder, the node does not accept it as the archive. A
//! different path counts as a new archive. A new node learns from its cluster that other nodes have seen the
//! folder.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_engine::storage::{Storage, is_gone, read_whole, replace_file};

use crate::names::CLUSTERS;

/// Name of the note in the data directory.
const NOTE: &str = "archive-path";

/// Longer than any path.
const NOTE_BYTES_MAX: u64 = 1 << 16;

/// What a node remembers of the directory of its archive.
#[derive(Debug)]
pub(super) struct Binding {
    note: PathBuf,
    /// This process or another node has seen the folder.
    is_seen: AtomicBool,
    /// The note is durable, or a thread writes it.
    is_noted: AtomicBool,
}

impl Binding {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { note: data_dir.join(NOTE), is_seen: AtomicBool::new(false), is_noted: AtomicBool::new(false) }
    }

    pub(super) fn expect_archive(&self) {
        self.is_seen.store(true, Ordering::SeqCst);
    }

    /// Whether `root` had an archive and has none now. Notes an archive that it finds.
    pub(super) fn has_vanished(&self, storage: &dyn Storage, root: &Path) -> io::Result<bool> {
        let root: PathBuf = root.components().collect();
        let path = root.as_os_str().as_encoded_bytes();
        // This comes first, because another thread may create the folder and note it at any time.
        let was_used = if self.is_seen.load(Ordering::SeqCst) {
            Ok(true)
        } else {
            match read_whole(storage, &self.note, NOTE_BYTES_MAX) {
                Err(error) if is_gone(&error) => Ok(false),
                read => read.map(|noted| noted == path),
            }
        };

        match storage.list(&root.join(CLUSTERS)) {
            Err(error) if is_gone(&error) => return storage.list(&root).and(was_used),
            listed => drop(listed?),
        }

        self.is_seen.store(true, Ordering::SeqCst);
        if !self.is_noted.swap(true, Ordering::SeqCst) {
            // A full disk must not stop the uploads that free it. The next operation tries again.
            let written = storage.sync_dir(&root).and_then(|()| replace_file(storage, &self.note, path));
            self.is_noted.store(written.is_ok(), Ordering::SeqCst);
        }
        Ok(false)
    }
}
